//! `botmesh doctor`: what of this machine a node would suffer from, each with the way out.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::client::{Client, pretty};
use super::failure::Failure;
use super::node_args::CallArgs;
use super::output::{escape_line, say};
use super::stored_files;
use crate::config::{HostPort, Settings};
use crate::http::descriptors;
use crate::http::health::rules::MemberHealth;
use crate::raft::Status;

/// Synced writes that are timed.
const WRITES: usize = 32;
/// A commit waits for two disks; from this on users notice.
const SYNC_SLOW: Duration = Duration::from_millis(10);
/// Connections, files and threads of a small bot.
const DESCRIPTORS: usize = 4_096;
/// Clocks say when jobs and reminders are due.
const CLOCK_OFF: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Good,
    /// It works, and worse than it could.
    Poor,
    Bad,
}

struct Finding {
    what: &'static str,
    verdict: Verdict,
    said: String,
}

fn finding(what: &'static str, verdict: Verdict, said: impl Into<String>) -> Finding {
    Finding { what, verdict, said: said.into() }
}

/// Looks at everything; an error where something is bad.
/// `exposed` is what the settings leave open; a running node's own report takes precedence.
pub(crate) async fn doctor(
    settings: &Settings,
    args: &CallArgs,
    mut exposed: Vec<String>,
) -> Result<String, Failure> {
    let mut found = vec![disk(&settings.dir), room(settings), files()];
    let client = Client::new(settings);
    let status = match &client {
        Ok(client) => client.status().await,
        Err(_) => {
            Err(Failure::NoAnswer("the cluster secret or certificates cannot be read".to_owned()))
        }
    };
    match (client, status) {
        (Ok(client), Ok((status, json))) => {
            exposed = super::exposure::of_node(&client).await.unwrap_or(exposed);
            found.push(finding(
                "node",
                Verdict::Good,
                format!("{} responds at {}", status.name, settings.cluster),
            ));
            for node in status.nodes.iter().filter(|node| Some(node.id) != status.node_id) {
                let (name, address) = (&node.name, &node.address);
                found.push(if node.reachable {
                    finding("peer", Verdict::Good, format!("{name} is reachable at {address}"))
                } else {
                    let fix = "start it, open the port, or correct its --advertise address";
                    finding(
                        "peer",
                        Verdict::Bad,
                        format!("{name} is unreachable at {address}: {fix}"),
                    )
                });
                found.extend(clock(&client, &node.name, &node.address).await);
            }
            found.extend(replication(&client, &status, &json).await);
            found.extend(bots(&client, &status).await);
            let pending = super::upgrade::pending(&json);
            found.extend(pending.map(|text| finding("upgrade", Verdict::Poor, text)));
        }
        (_, Err(why)) => {
            found.push(finding(
                "node",
                Verdict::Poor,
                format!("cannot query a node on this machine ({why})"),
            ));
            found.push(port("cluster", &settings.cluster));
            found.push(port("public", &settings.public));
        }
        (Err(why), Ok(_)) => return Err(why),
    }
    found.extend(exposed.into_iter().map(|warning| finding("access", Verdict::Poor, warning)));
    let bad = found.iter().filter(|one| one.verdict == Verdict::Bad).count();
    let shown = if args.json { as_json(&found) } else { as_text(&found) };
    if bad == 0 {
        return Ok(shown);
    }
    say(shown.trim_end());
    Err(Failure::Other(format!("{bad} of {} checks failed", found.len())))
}

/// Checks the handler and the providers of each reachable node.
async fn bots(client: &Client, status: &Status) -> Vec<Finding> {
    let nodes = match super::cluster_health::check(client, status).await {
        Ok(cluster) => cluster.nodes,
        Err(why) => {
            return vec![finding("bot", Verdict::Poor, format!("cannot check the bot: {why}"))];
        }
    };
    let mut found = Vec::new();
    for MemberHealth { name, health, .. } in nodes {
        let on_node = |verdict, text: &str| {
            finding("bot", verdict, format!("on {name}, {}", escape_line(text)))
        };
        let faults: Vec<String> = health.faults().into_iter().chain(health.outages()).collect();
        found.extend(faults.iter().map(|fault| on_node(Verdict::Bad, fault)));
        if faults.is_empty() {
            found.push(match health.doubt() {
                Some(doubt) => on_node(Verdict::Poor, &doubt),
                None => on_node(Verdict::Good, "no handler or provider reports a fault"),
            });
        }
    }
    found
}

/// Checks that the members accept entries and hold the stored files.
async fn replication(client: &Client, status: &Status, json: &Value) -> Vec<Finding> {
    let impaired = json["impaired"].as_array().into_iter().flatten();
    let impaired = impaired.filter(|one| one["reason"] != "missing_files");
    let impaired = impaired.filter_map(|one| one["message"].as_str());
    let mut found: Vec<_> = impaired.map(|why| finding("peer", Verdict::Bad, why)).collect();
    let report = match stored_files::check(client, status, json).await {
        Ok(Some(report)) => report,
        Ok(None) => return found,
        Err(why) => {
            found.push(finding(
                "files",
                Verdict::Poor,
                format!("cannot check stored files: {why}"),
            ));
            return found;
        }
    };
    let before = found.len();
    found.extend(stored_files::lost(&report).map(|lost| finding("files", Verdict::Bad, lost)));
    for node in status.nodes.iter().filter(|node| node.reachable) {
        let shortfall = report.shortfall(node.id).map(|what| format!("{} {what}", node.name));
        found.extend(shortfall.map(|text| finding("files", Verdict::Poor, text)));
    }
    if found.len() == before {
        let text = format!("every reachable node holds all {} stored files", report.own.referenced);
        found.push(finding("files", Verdict::Good, text));
    }
    found
}

fn as_text(found: &[Finding]) -> String {
    let line = |one: &Finding| {
        let verdict = match one.verdict {
            Verdict::Good => "good",
            Verdict::Poor => "poor",
            Verdict::Bad => "BAD ",
        };
        format!("{verdict}  {:<7}  {}\n", one.what, one.said)
    };
    found.iter().map(line).collect()
}

fn as_json(found: &[Finding]) -> String {
    let found = found.iter().map(|one| {
        let verdict = format!("{:?}", one.verdict).to_lowercase();
        json!({ "what": one.what, "verdict": verdict, "said": one.said })
    });
    pretty(&json!({ "findings": found.collect::<Vec<_>>() }))
}

/// The directory, or what is there of the way to it.
fn existing(dir: &Path) -> &Path {
    let there = dir.ancestors().find(|path| path.is_dir());
    there.unwrap_or(Path::new("."))
}

/// How long a synced write takes.
fn disk(dir: &Path) -> Finding {
    let path = existing(dir).join(format!(".botmesh-doctor-{}", std::process::id()));
    let timed = || -> std::io::Result<Vec<Duration>> {
        let mut file = File::create(&path)?;
        file.write_all(&[0; 4096 * WRITES])?;
        file.sync_all()?;
        let mut times = Vec::new();
        for n in 0..WRITES {
            let began = Instant::now();
            file.write_all_at(&[1; 4096], (n * 4096) as u64)?;
            file.sync_data()?;
            times.push(began.elapsed());
        }
        times.sort_unstable();
        Ok(times)
    };
    let times = timed();
    // It was made a moment ago, or could not be.
    let _ = std::fs::remove_file(&path);
    let at = existing(dir).display();
    match times {
        Err(error) => finding(
            "disk",
            Verdict::Bad,
            format!("cannot write to {at}: {error}; fix its permissions or use another --dir"),
        ),
        Ok(times) => {
            let (middle, worst) = (times[WRITES / 2], times[WRITES - 1]);
            let said = format!("a synced write in {at} takes {middle:.1?} (slowest: {worst:.1?})");
            match middle < SYNC_SLOW {
                true => finding("disk", Verdict::Good, said),
                false => finding(
                    "disk",
                    Verdict::Poor,
                    format!(
                        "{said}; every message has to wait for a synced write, so put --dir on a \
                         faster disk"
                    ),
                ),
            }
        }
    }
}

/// Free space against what a node wants to keep.
fn room(settings: &Settings) -> Finding {
    let at = existing(&settings.dir);
    let free = match rustix::fs::statvfs(at) {
        Ok(found) => found.f_bavail.saturating_mul(found.f_frsize),
        Err(error) => return finding("space", Verdict::Poor, format!("{}: {error}", at.display())),
    };
    let mib = |bytes: u64| format!("{} MiB", bytes >> 20);
    let low = settings.disk_low_water;
    let said = format!("{} free in {}", mib(free), at.display());
    match free {
        free if free < low => finding(
            "space",
            Verdict::Bad,
            format!(
                "{said}; a node rejects writes below {}, so free up space or lower --disk-low-water",
                mib(low)
            ),
        ),
        free if free < low.saturating_mul(4) => finding(
            "space",
            Verdict::Poor,
            format!("{said}; a node rejects writes below {}", mib(low)),
        ),
        _ => finding("space", Verdict::Good, said),
    }
}

fn files() -> Finding {
    let limit = descriptors::limit();
    let said = format!("the limit on open files and connections is {limit}");
    match limit >= DESCRIPTORS {
        true => finding("limits", Verdict::Good, said),
        false => finding(
            "limits",
            Verdict::Poor,
            format!("{said}; raise it to 65536 with `ulimit -n` or systemd's LimitNOFILE="),
        ),
    }
}

fn port(name: &'static str, address: &HostPort) -> Finding {
    match std::net::TcpListener::bind((address.host.as_str(), address.port)) {
        Ok(_) => finding("port", Verdict::Good, format!("{name} listener {address}: free")),
        Err(error) => finding(
            "port",
            Verdict::Bad,
            format!("{name} listener {address}: {error}; choose another address with --{name}"),
        ),
    }
}

/// How far another node's clock is from this one's; nothing where it does not say.
async fn clock(client: &Client, name: &str, address: &str) -> Option<Finding> {
    let there = client.time_at(address).await?;
    let here = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
    let off = here.abs_diff(there);
    // It is told in whole seconds.
    let said = format!("the clock of {name} differs from this one by {} s", off.as_secs());
    Some(match off <= CLOCK_OFF {
        true => finding("clock", Verdict::Good, said),
        false => finding(
            "clock",
            Verdict::Poor,
            format!(
                "{said}; jobs and reminders need synchronized clocks, so run chrony or systemd-timesyncd"
            ),
        ),
    })
}
