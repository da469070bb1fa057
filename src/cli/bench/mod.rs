//! `botmesh bench`: figures people can repeat (guarantees L6, N7).
//!
//! `cargo bench` calls the same code. Figures of one machine say little about another, and a
//! debug build says little about a release: the report names the machine and the command.
//!
//! | verb | measures |
//! |---|---|
//! | `failover` | from a death, a freeze, a cut or a stop to the next act |
//! | `suspicions` | how often a healthy replica is taken over on a bad host or link |
//! | `leases` | whether a lease ends that is renewed |
//! | `webhook` | how soon a message is taken while handlers sleep |
//! | `turns` | throughput, latency, and where the time of a commit goes |
//! | `steps` | what recorded calls and waits with a timeout cost |
//! | `handler` | what an HTTP handler costs, compared with a handler in the node's process |
//! | `stream` | the latency, log entries, memory and failover of streamed answers |
//! | `size` | what many chats cost in memory, and in the time of backups, restarts and joins |
//! | `console` | the CPU time that an open console costs an idle node |
//! | `member` | nothing: it is what the groups of the others are made of |

pub(crate) mod args;
pub(crate) mod console;
pub(crate) mod embedded;
pub(crate) mod failover;
pub(crate) mod faulty;
pub(crate) mod group;
pub(crate) mod leases;
pub(crate) mod ledger;
pub(crate) mod load;
pub(crate) mod lost;
pub(crate) mod member;
pub(crate) mod mode;
pub(crate) mod net;
pub(crate) mod phases;
pub(crate) mod plot;
pub(crate) mod relay;
pub(crate) mod report;
pub(crate) mod sink;
pub(crate) mod stream;
pub(crate) mod suspicions;
pub(crate) mod webhook;

use std::path::PathBuf;

use tokio::signal::unix::{SignalKind, signal};

use super::failure::Failure;
use super::output::{call, say};
use crate::config::{Layers, Settings};
use args::{Measurement, OutputArgs};
use report::Report;

/// Runs the verb.
pub(crate) fn bench(
    settings: &Settings,
    layers: &Layers,
    what: &Measurement,
) -> Result<(), Failure> {
    if !crate::platform::current().supports_benchmarks() {
        return Err(group::needs_linux());
    }
    match what {
        Measurement::Member(args) => member::run(settings, layers, args),
        Measurement::Failover(args) => in_parallel(failover::run(&program()?, args), &args.output),
        Measurement::Suspicions(args) => {
            in_parallel(suspicions::run(&program()?, args), &args.output)
        }
        Measurement::Leases(args) => call(measure(leases::run(&program()?, args), &args.output)),
        Measurement::Webhook(args) => call(measure(webhook::run(&program()?, args), &args.output)),
        Measurement::Console(args) => as_a_node(console::run(&program()?, args), &args.output),
        Measurement::Turns(args) => {
            as_a_node(embedded::turns::run(&program()?, settings.tls, args), &args.output)
        }
        Measurement::Steps(args) => {
            as_a_node(embedded::steps::run(&program()?, settings.tls, args), &args.output)
        }
        Measurement::Handler(args) => {
            as_a_node(embedded::handler::run(&program()?, settings.tls, args), &args.output)
        }
        Measurement::Echo => call(embedded::handler::serve_echo()),
        Measurement::FaultyEcho { control } => call(faulty::handler::serve(control)),
        Measurement::Stream(args) => as_a_node(stream::run(&program()?, args), &args.output),
        Measurement::Size(args) => {
            as_a_node(embedded::size::run(&program()?, settings.tls, args), &args.output)
        }
    }
}

/// Measures with a node in this process, on the runtime that `run` has.
fn as_a_node(
    measuring: impl Future<Output = Result<Report, embedded::Fault>>,
    output: &OutputArgs,
) -> Result<(), Failure> {
    let measuring = async { measuring.await.map_err(|fault| Failure::Other(fault.to_string())) };
    in_parallel(measuring, output)
}

/// Measures on a multi-threaded runtime, so that the sink records times while the measurement waits for a command.
fn in_parallel(
    measuring: impl Future<Output = Result<Report, Failure>>,
    output: &OutputArgs,
) -> Result<(), Failure> {
    let runtime = super::run::runtime()?;
    say(crate::task::block_on(&runtime, measure(measuring, output))?.trim_end());
    Ok(())
}

fn program() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|error| Failure::Other(format!("cannot find this program's executable: {error}")))
}

/// Measures and writes the documents; the table.
async fn measure(
    measuring: impl Future<Output = Result<Report, Failure>>,
    output: &OutputArgs,
) -> Result<String, Failure> {
    // Whoever interrupts it finds no process, no file and no namespace left.
    let report = tokio::select! {
        // The signal handlers are installed before anything is created.
        biased;
        stopped = interrupted() => return Err(stopped),
        report = measuring => report?,
    };
    for (path, text) in [(&output.json, report.json()), (&output.plot, report.svg())] {
        let Some(path) = path else { continue };
        std::fs::write(path, text)
            .map_err(|error| Failure::Other(format!("{}: {error}", path.display())))?;
    }
    match report.fault() {
        None => Ok(report.table()),
        Some(fault) => Err(Failure::Other(format!("{}{fault}", report.table()))),
    }
}

async fn interrupted() -> Failure {
    let caught = |kind| {
        signal(kind)
            .map_err(|error| Failure::Other(format!("cannot install signal handlers: {error}")))
    };
    let (mut interrupt, mut terminate) =
        match (caught(SignalKind::interrupt()), caught(SignalKind::terminate())) {
            (Ok(interrupt), Ok(terminate)) => (interrupt, terminate),
            (Err(fault), _) | (_, Err(fault)) => return fault,
        };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Failure::Other("interrupted; nothing was measured".to_owned())
}
