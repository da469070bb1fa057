//! Measures the CPU time of an idle cluster with the console closed, on its front page, and on a chat's page.
//!
//! The benchmark sends the requests that the page sends, at the page's interval. The three cases alternate, so that a
//! change in the machine's load affects all of them.

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt, stream};

use super::args::ConsoleBenchArgs;
use super::embedded::{Fault, process};
use super::group::{Group, Setup};
use super::net::{Net, Network};
use super::report::Report;
use super::sink::Sink;
use crate::cli::client::Client;

/// `POLL_MS` in the page's `api.js`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);
const POSTS_IN_FLIGHT: usize = 64;
/// Each case's name and the requests of one refresh.
const CASES: [(&str, &[&str]); 3] = [
    ("closed", &[]),
    ("front_page", &["/console/overview"]),
    ("chat_page", &["/console/overview", "/console/chat?key=demo:c0"]),
];

/// Runs the benchmark.
pub(crate) async fn run(program: &Path, args: &ConsoleBenchArgs) -> Result<Report, Fault> {
    let ConsoleBenchArgs { chats, refreshes, .. } = *args;
    let network = Network::open(Net::Loopback, 3)?;
    let sink = Sink::open(&network).await?;
    let group = Group::start(&Setup::new(program), &sink, network).await?;
    let post = async |number: u32| {
        let name = format!("c{number}");
        let posted = group.doors().post(&[0, 1, 2], &name, &name).await;
        posted.map(|_| sink.ledger(|ledger| ledger.taken(&name)))
    };
    stream::iter(0..chats).map(post).buffer_unordered(POSTS_IN_FLIGHT).try_collect::<()>().await?;
    sink.drained(REPLY_TIMEOUT).await;

    let client =
        Client::with(group.clusters().swap_remove(0), group.secret().clone(), group.tls().clone());
    let mut busy_us = [[0.0; 2]; CASES.len()];
    let mut elapsed = [Duration::ZERO; CASES.len()];
    let mut refresh_ms = CASES.map(|_| Vec::new());
    for _ in 0..refreshes {
        for (case, (_, paths)) in CASES.iter().enumerate() {
            let (began, before) = (Instant::now(), cpu_us(&group)?);
            for path in *paths {
                client.get(path).await?;
            }
            refresh_ms[case].push(began.elapsed().as_secs_f64() * 1_000.0);
            tokio::time::sleep(REFRESH_INTERVAL).await;
            for (part, after) in cpu_us(&group)?.into_iter().enumerate() {
                busy_us[case][part] += after - before[part];
            }
            elapsed[case] += began.elapsed();
        }
    }

    let command = format!("botmesh bench console --chats {chats} --refreshes {refreshes}");
    let mut report = Report::new(command, refreshes as usize);
    for (part, node) in ["serving_node", "other_node"].into_iter().enumerate() {
        for (case, (name, _)) in CASES.iter().enumerate() {
            let percent = 100.0 * busy_us[case][part] / elapsed[case].as_micros() as f64;
            report.add(format!("cpu_{node}_{name}"), "% of a core", vec![percent]);
        }
    }
    for ((name, paths), samples) in CASES.into_iter().zip(refresh_ms) {
        if !paths.is_empty() {
            report.add(format!("refresh_{name}"), "ms", samples);
        }
    }
    report.checked(sink.ledger(|ledger| ledger.checks()));
    group.stop().await;
    Ok(report)
}

/// Returns the CPU time of the node that serves the console, and the mean of the other two.
fn cpu_us(group: &Group) -> Result<[f64; 2], Fault> {
    let of = |node: usize| process::time_us(group.pid(node)?);
    Ok([of(0)?, (of(1)? + of(2)?) / 2.0])
}
