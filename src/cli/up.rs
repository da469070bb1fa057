//! `botmesh up`: a whole group on this machine (guarantees A5, L1, N1).
//!
//! Each node is this same program run as `botmesh run`, symmetric (`--bootstrap-expect`): whichever
//! of them finds no data waits for the others, and joins a group that exists rather than founding a
//! second one. So a first start, a start from data, one with a lost directory and one with more
//! nodes than before are all the same command.
//!
//! In order: one `up` a directory → ports free → secret → children → wait until every node is ready
//! and a member → `ready`. SIGINT or SIGTERM stops all in order, the second one kills.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{FlockOperation, flock};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{mpsc, watch};

use super::banner::banner;
use super::client::Client;
use super::failure::Failure;
use super::frame::Program;
use super::handler::process::Mode;
use super::handler::{Handler, SECRET_VARIABLE};
use super::output::{program, say};
use super::{encryption, ports, secret};
use crate::config::{HostPort, Layers, Settings};
use crate::permissions;
use crate::raft::{OpenError, Role};
use crate::supervise::{Event, Order, Output, Spec, Variable};
use crate::{raft, supervise};

/// How long a node may take to end beyond what it waits for steps: longer than its own bound.
const GRACE: Duration = Duration::from_secs(20);
/// Distance of two looks at a starting group.
const LOOK: Duration = Duration::from_millis(50);
/// After this long without `ready`, say what is missing.
const PATIENCE: Duration = Duration::from_secs(15);

/// How long a node that was told to stop is given before it is killed. It waits for its own steps, and then for
/// those of peers that stop with it.
pub(crate) fn grace(settings: &Settings) -> Duration {
    settings.settle.max(settings.stop_within.saturating_mul(2)).saturating_add(GRACE)
}

struct Plan {
    name: String,
    dir: PathBuf,
    public: HostPort,
    cluster: HostPort,
}

/// Runs the verb on the calling thread, which has to be the main one (see [`supervise`]).
pub(crate) fn up(
    settings: &Settings,
    layers: &Layers,
    config: Option<&Path>,
    own: &Program,
) -> Result<(), Failure> {
    let plans = plan(settings)?;
    permissions::create_dir_all(&settings.dir).map_err(|error| {
        Failure::Directory(format!("cannot create {}: {error}", settings.dir.display()))
    })?;
    let _only = lock(&settings.dir)?;
    permissions::restrict_data_dir(&settings.dir);
    write_gitignore(&settings.dir);
    copied(&plans).map_or(Ok(()), Err)?;
    for plan in &plans {
        // Bound and let go at once: what matters is to say so before anything starts.
        ports::bind(&format!("{}: public listener", plan.name), &plan.public)?;
        ports::bind(&format!("{}: cluster listener", plan.name), &plan.cluster)?;
    }
    let secret_path = secret::path(settings);
    secret::make(&secret_path)?;
    let secret = secret::read(&secret_path)?;
    let program = std::env::current_exe().map_err(|error| {
        Failure::Other(format!("cannot find this program's executable: {error}"))
    })?;
    let tls = encryption::of(settings, &secret)?;
    let client =
        |plan: &Plan| Client::with(plan.cluster.dialled_here(), secret.clone(), tls.clone());
    let clients: Vec<Client> = plans.iter().map(client).collect();
    let forwarded = forwarded_flags(layers, config);
    let mut children: Vec<Spec> =
        plans.iter().map(|plan| child(settings, &forwarded, &plans, plan, &program)).collect();
    let variables = match &own.handler {
        Some(handler) => pass_handler(handler, settings, &mut children)?,
        None => Vec::new(),
    };
    // It is dropped after the nodes have exited, so it serves their last turns.
    let _command = own.start_handler(Mode::Up, settings.restart)?;
    let options = supervise::Options {
        children,
        restart: settings.restart,
        grace: grace(settings),
        report: settings.supervise,
        hang_kill: settings.hang_kill,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    let banner = || banner(settings, own, &forwarded);
    crate::task::block_on(
        &runtime,
        watch_over(settings, &plans, &clients, options, &variables, &own.name, banner),
    )
}

fn plan(settings: &Settings) -> Result<Vec<Plan>, Failure> {
    let past = |what: &str| {
        Failure::Usage(format!(
            "--{what}: {} nodes would need ports above 65535; use a lower port",
            settings.nodes
        ))
    };
    for (what, base) in [("public", &settings.public), ("cluster", &settings.cluster)] {
        if base.port == 0 {
            return Err(Failure::Usage(format!(
                "--{what}: `up` needs a fixed port, because its nodes use consecutive ports"
            )));
        }
    }
    let beyond = settings.dir.join(format!("n{}", settings.nodes + 1));
    if beyond.exists() {
        return Err(Failure::Usage(format!(
            "{} exists, so this cluster has more than {} nodes. To shrink it, start all nodes, remove \
             one with `{} leave`, and delete that node's directory",
            beyond.display(),
            settings.nodes,
            program()
        )));
    }
    (0..settings.nodes)
        .map(|i| {
            let name = format!("n{}", i + 1);
            Ok(Plan {
                dir: settings.dir.join(&name),
                name,
                public: settings.public.nth(i).ok_or_else(|| past("public"))?,
                cluster: settings.cluster.nth(i).ok_or_else(|| past("cluster"))?,
            })
        })
        .collect()
}

/// Keeps a second `up` off this directory for as long as the file is open.
fn lock(dir: &Path) -> Result<File, Failure> {
    let path = dir.join("up.lock");
    let fault = |error: std::io::Error| Failure::Directory(format!("{}: {error}", path.display()));
    let mut file = permissions::open(File::options().read(true).write(true).create(true), &path);
    let file = file.as_mut().map_err(|error| fault(std::io::Error::from(error.kind())))?;
    if flock(&*file, FlockOperation::NonBlockingLockExclusive).is_err() {
        let mut pid = String::new();
        file.read_to_string(&mut pid).map_err(fault)?;
        return Err(Failure::Directory(format!(
            "{} is in use by another `up` process (pid {}); stop it, or use another --dir",
            dir.display(),
            pid.trim()
        )));
    }
    file.set_len(0).and_then(|()| file.rewind()).map_err(fault)?;
    writeln!(file, "{}", std::process::id()).map_err(fault)?;
    file.try_clone().map_err(fault)
}

/// Why this group must not run, once every node has found that its directory is a copy of one that is
/// in use. Starting them again cannot help.
fn copied(plans: &[Plan]) -> Option<Failure> {
    let refused = plans.iter().map(|plan| match raft::check_not_copied(&plan.dir) {
        Err(why @ OpenError::Copied { .. }) => Some(why.to_string()),
        _ => None,
    });
    let refused: Option<Vec<String>> = refused.collect();
    refused?.into_iter().next().map(Failure::Directory)
}

/// Keeps the secret and the chats out of version control. It lists only the files of `up`, because `dir`
/// may be a project's root, and for the same reason it never replaces an existing file.
fn write_gitignore(dir: &Path) {
    const PATTERNS: &str = "# Local cluster data, including the cluster secret. Do not commit it.\n\
                            /.gitignore\n/secret\n/up.lock\n/n[1-9]/\n/n[1-9].*/\n";
    let path = dir.join(".gitignore");
    if !path.exists()
        && let Err(error) = permissions::write(&path, PATTERNS)
    {
        tracing::warn!("cannot write {}: {error}; do not commit this directory", path.display());
    }
}

/// Returns the flags of `up` that also apply to its nodes. The nodes read the file and the environment
/// themselves, so every setting keeps its precedence over the defaults that the program sets in code.
fn forwarded_flags(layers: &Layers, config: Option<&Path>) -> Vec<String> {
    const NOT_FORWARDED: [&str; 7] =
        ["nodes", "dir", "public", "cluster", "restart", "supervise", "hang_timeout"];
    let flags = layers.flags().filter(|(key, _)| !NOT_FORWARDED.contains(&key.name));
    // See `pass_handler`.
    let flags = flags.filter(|(key, _)| !key.name.starts_with("handler_"));
    let flags = flags.map(|(key, value)| match key.default {
        "true" => key.flag().replacen("--", "--no-", 1),
        _ => format!("{}={value}", key.flag()),
    });
    config.map(|path| format!("--config={}", path.display())).into_iter().chain(flags).collect()
}

/// Adds the handler's settings to the nodes' arguments. Returns the variables for the nodes' environment, which has
/// the secret because other users can read arguments.
fn pass_handler(
    handler: &Handler,
    settings: &Settings,
    nodes: &mut [Spec],
) -> Result<Vec<Variable>, Failure> {
    for (offset, node) in (0..).zip(nodes) {
        if settings.demo_webhook {
            node.arguments.push("--demo-webhook".to_owned());
        }
        let Some(mut url) = handler.turn_url.clone() else { continue };
        let port = url.port_or_known_default().and_then(|port| port.checked_add(offset));
        if port.is_none() || url.set_port(port).is_err() {
            let why =
                "`handler_turn_url`: the nodes would need ports above 65535; use a lower port";
            return Err(Failure::Usage(why.to_owned()));
        }
        node.arguments.push(format!("--handler-turn-url={url}"));
    }
    let mut variables = vec![("BOTMESH_HANDLER_URL", Some(handler.url.to_string()))];
    if let Some(file) = &handler.secret_file {
        variables.push((SECRET_VARIABLE, None));
        variables.push(("BOTMESH_HANDLER_SECRET_FILE", Some(file.display().to_string())));
    } else if let Some(secret) = &handler.secret {
        variables.push((SECRET_VARIABLE, Some(secret.clone())));
        variables.push(("BOTMESH_HANDLER_SECRET_FILE", None));
    }
    Ok(variables)
}

fn child(
    settings: &Settings,
    forwarded: &[String],
    plans: &[Plan],
    plan: &Plan,
    program: &Path,
) -> Spec {
    let list = |address: fn(&Plan) -> HostPort| {
        let all: Vec<String> = plans.iter().map(|plan| address(plan).to_string()).collect();
        all.join(",")
    };
    let mut arguments = vec!["run".to_owned()];
    let mut add = |flag: &str, value: String| {
        arguments.push(flag.to_owned());
        arguments.push(value);
    };
    add("--name", plan.name.clone());
    add("--dir", plan.dir.display().to_string());
    add("--public", plan.public.to_string());
    add("--cluster", plan.cluster.to_string());
    add("--advertise", plan.cluster.dialled_here().to_string());
    add("--secret-file", secret::path(settings).display().to_string());
    add("--bootstrap-expect", plans.len().to_string());
    add("--peers", list(|plan| plan.cluster.dialled_here()));
    add("--public-peers", list(|plan| plan.public.clone()));
    arguments.extend_from_slice(forwarded);
    if settings.restart {
        arguments.push(super::run::UNDER_UP.to_owned());
    }
    Spec {
        name: plan.name.clone(),
        program: program.to_owned(),
        arguments,
        output: Output::Log(plan.dir.join("output.log")),
        pid_file: Some(plan.dir.join("pid")),
    }
}

async fn watch_over(
    settings: &Settings,
    plans: &[Plan],
    clients: &[Client],
    options: supervise::Options,
    variables: &[Variable],
    name: &str,
    banner: impl Fn() -> String,
) -> Result<(), Failure> {
    let fault =
        |error: std::io::Error| Failure::Other(format!("cannot install signal handlers: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(fault)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(fault)?;
    let (orders, receiver) = watch::channel(Order::Run);
    let (sender, mut events) = mpsc::channel(1024);
    let children = supervise::run_with(options, variables, receiver, sender);
    let ready = wait_ready(plans, clients, name);
    tokio::pin!(children, ready);
    let mut announced = false;
    let mut refused = None;
    loop {
        tokio::select! {
            () = &mut children => break,
            () = asked(&mut interrupt, &mut terminate) => {
                if *orders.borrow() == Order::Run {
                    say(&format!("{name}: stopping; press Ctrl-C again to kill the nodes"));
                    orders.send_replace(Order::Stop);
                } else {
                    orders.send_replace(Order::Kill);
                }
            }
            () = &mut ready, if !announced && *orders.borrow() == Order::Run => {
                announced = true;
                // The nodes logged these while their output was not shown yet.
                for warning in super::exposure::of_node(&clients[0]).await.unwrap_or_default() {
                    tracing::warn!("{warning}");
                }
                say(&banner());
                say("ready");
            }
            Some(event) = events.recv() => {
                if matches!(event, Event::Ended { .. }) && *orders.borrow() == Order::Run {
                    refused = copied(plans);
                    if refused.is_some() {
                        orders.send_replace(Order::Stop);
                    }
                }
                // While a group forms or stops, its members miss each other; that is no news.
                let settled = announced && *orders.borrow() == Order::Run;
                if settled || !is_mere_warning(&event) {
                    tell(&event, *orders.borrow());
                }
            }
        }
    }
    while let Ok(event) = events.try_recv() {
        if !is_mere_warning(&event) {
            tell(&event, *orders.borrow());
        }
    }
    if let Some(refused) = refused {
        return Err(refused);
    }
    let order = *orders.borrow();
    match order {
        Order::Run => {
            let log = settings.dir.join("n1/output.log");
            Err(Failure::Other(format!("all nodes have exited; see {}", log.display())))
        }
        Order::Interrupt | Order::Stop => Ok(()),
        Order::Kill => Err(Failure::Killed),
    }
}

/// Returns at either of the signals that stop a program.
async fn asked(interrupt: &mut Signal, terminate: &mut Signal) {
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// Returns once every node serves and all are members, voters where the number is odd (guarantee K1).
async fn wait_ready(plans: &[Plan], clients: &[Client], name: &str) {
    let since = tokio::time::Instant::now();
    let mut said = false;
    loop {
        let missing = missing(plans, clients).await;
        match missing {
            None => return,
            Some(what) if since.elapsed() >= PATIENCE && !said => {
                said = true;
                say(&format!(
                    "{name}: still waiting: {what}; see output.log in the node's directory"
                ));
            }
            Some(_) => {}
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn missing(plans: &[Plan], clients: &[Client]) -> Option<String> {
    for (plan, client) in plans.iter().zip(clients) {
        if !client.is_ready().await {
            return Some(format!("{} is not ready", plan.name));
        }
        let status = match client.status().await {
            Ok((status, _)) => status,
            Err(error) => return Some(format!("cannot get the status of {}: {error}", plan.name)),
        };
        let member = |plan: &&Plan| status.nodes.iter().any(|node| node.name == plan.name);
        if let Some(absent) = plans.iter().find(|plan| !member(plan)) {
            return Some(format!("{} has not joined yet, according to {}", absent.name, plan.name));
        }
        let voters = status.nodes.iter().filter(|node| node.role != Role::Learner).count();
        let wanted = voters_of(plans.len());
        if voters < wanted {
            return Some(format!(
                "only {voters} of {wanted} nodes are voters, according to {}",
                plan.name
            ));
        }
    }
    None
}

/// How many of so many members vote: 1, 3 or 5 (guarantee K1).
fn voters_of(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3..=4 => 3,
        _ => 5,
    }
}

/// Not an error, not a panic, not an end.
fn is_mere_warning(event: &Event) -> bool {
    matches!(event, Event::Warned { line, .. } if line.contains(" WARN ") || line.contains(r#""level":"WARN""#))
}

fn tell(event: &Event, order: Order) {
    if let Some(line) = describe(event, order) {
        say(&line);
    }
}

/// What people are told of an event; the rest goes to the log.
pub(crate) fn describe(event: &Event, order: Order) -> Option<String> {
    Some(match event {
        Event::Started { name, pid } => {
            tracing::debug!(%name, pid, "started");
            return None;
        }
        Event::Reported { name, took } => {
            tracing::debug!(%name, ?took, "reported the exit to the cluster");
            return None;
        }
        Event::Unreported { name, why } if order != Order::Run => {
            tracing::debug!(%name, %why, "could not report the exit to the cluster");
            return None;
        }
        Event::Unreported { name, why } => {
            format!(
                "{name} | could not report its exit to the cluster, so failover waits for its \
                 lease to expire: {why}"
            )
        }
        Event::Stranger { name, pid, child } => format!(
            "{name} | fast failover after a crash is disabled: the bot runs as process {pid}, \
             but the supervised process is {child}; if a shell script starts the bot, use `exec`"
        ),
        Event::Hangs { name, why } => format!("{name} is hung ({why}); killing it"),
        Event::Failed { name, why } => format!("{name} | {why}"),
        Event::Warned { name, line } => format!("{name} | {line}"),
        Event::Ended { name, status, again_in } => {
            let how = match (again_in, order) {
                (Some(pause), _) => {
                    format!("restarting it in {}", humantime::format_duration(*pause))
                }
                (None, Order::Run) => "it stays down (--no-restart)".to_owned(),
                (None, _) if status.success() => return None,
                (None, _) => "it was shutting down".to_owned(),
            };
            format!("{name} exited ({status}); {how}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(flags: &[(&'static str, &str)]) -> Settings {
        let mut layers = Layers::default();
        for (key, value) in flags {
            layers.flag(key, Some((*value).to_owned()));
        }
        Settings::from_layers(&layers).unwrap()
    }

    #[test]
    fn n1_node_i_listens_at_port_plus_i_minus_one() {
        let dir = tempfile::tempdir().unwrap();
        let at = dir.path().display().to_string();
        let plans = plan(&settings(&[("nodes", "4"), ("dir", &at)])).unwrap();
        let ports: Vec<(u16, u16)> =
            plans.iter().map(|plan| (plan.public.port, plan.cluster.port)).collect();
        assert_eq!(ports, [(8101, 9101), (8102, 9102), (8103, 9103), (8104, 9104)]);
        assert_eq!(plans[3].dir, dir.path().join("n4"));
        let past = plan(&settings(&[("public", "127.0.0.1:65534"), ("dir", &at)]));
        assert!(matches!(past, Err(Failure::Usage(text)) if text.contains("65535")));
    }

    #[test]
    fn n1_fewer_nodes_than_the_data_has_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("n3")).unwrap();
        let at = dir.path().display().to_string();
        assert!(plan(&settings(&[("dir", &at)])).is_ok());
        let fewer = plan(&settings(&[("dir", &at), ("nodes", "2")]));
        assert!(matches!(fewer, Err(Failure::Usage(text)) if text.contains(" leave`")));
    }

    #[test]
    fn a5_a_second_up_on_the_directory_is_told_the_first_ones_pid() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        let Err(Failure::Directory(text)) = lock(dir.path()) else { panic!("it is held") };
        assert!(text.contains(&format!("pid {}", std::process::id())), "{text}");
        drop(held);
        lock(dir.path()).unwrap();
    }
}
