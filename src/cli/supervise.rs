//! `botmesh supervise -- COMMAND`: a bot's parent in production (guarantee E6).
//!
//! The command may be `botmesh run …` or any bot built with the library. Its output and its exit
//! code pass through; SIGINT and SIGTERM are passed on, the second one kills. As the first process
//! of a container it buries the orphans there (see [`crate::supervise`]).

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::ExitStatus;

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};

use crate::config::Settings;
use crate::json_log;
use crate::supervise::{self, Event, Options, Order, Output, Spec};

use super::failure::Failure;
use super::log::FORMAT_VARIABLE;
use super::up::{describe, grace};

/// Runs the verb on the calling thread, which has to be the main one (see [`crate::supervise`]).
pub(crate) fn supervise(
    settings: &Settings,
    command: &[String],
    own_name: &str,
) -> Result<(), Failure> {
    let Some((program, arguments)) = command.split_first() else {
        return Err(Failure::Usage("missing command: use `supervise -- COMMAND`".to_owned()));
    };
    let name = Path::new(program).file_name().map_or(program.clone(), |name| {
        // Lossy only for names nobody can type.
        name.to_string_lossy().into_owned()
    });
    let options = Options {
        children: vec![Spec {
            name,
            program: program.into(),
            arguments: arguments.to_vec(),
            output: Output::Inherited,
            pid_file: None,
        }],
        restart: settings.restart,
        grace: grace(settings),
        report: settings.supervise,
        hang_kill: settings.hang_kill,
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    crate::task::block_on(&runtime, watch_over(options, own_name))
}

async fn watch_over(options: Options, own_name: &str) -> Result<(), Failure> {
    let fault =
        |error: std::io::Error| Failure::Other(format!("cannot install signal handlers: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(fault)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(fault)?;
    let (orders, receiver) = watch::channel(Order::Run);
    let (sender, mut events) = mpsc::channel(1024);
    let format = json_log::is_on().then(|| (FORMAT_VARIABLE, Some("json".to_owned())));
    let child = supervise::run_with(options, format.as_slice(), receiver, sender);
    tokio::pin!(child);
    let mut last = None;
    loop {
        let asked = tokio::select! {
            () = &mut child => break,
            _ = interrupt.recv() => Order::Interrupt,
            _ = terminate.recv() => Order::Stop,
            Some(event) = events.recv() => {
                take(&event, *orders.borrow(), &mut last, own_name);
                continue;
            }
        };
        let first = *orders.borrow() == Order::Run;
        orders.send_replace(if first { asked } else { Order::Kill });
    }
    let order = *orders.borrow();
    while let Ok(event) = events.try_recv() {
        take(&event, order, &mut last, own_name);
    }
    outcome(last)
}

fn take(
    event: &Event,
    order: Order,
    last: &mut Option<Result<ExitStatus, String>>,
    own_name: &str,
) {
    match event {
        Event::Ended { status, .. } => *last = Some(Ok(*status)),
        Event::Failed { why, .. } => *last = Some(Err(why.clone())),
        _ => {}
    }
    if let Some(line) = describe(event, order) {
        // Standard output is the command's own.
        json_log::print(tracing::Level::WARN, &format!("{own_name}: {line}"));
    }
}

/// The command's own end.
fn outcome(last: Option<Result<ExitStatus, String>>) -> Result<(), Failure> {
    match last {
        None => Ok(()),
        Some(Err(why)) => Err(Failure::Other(why)),
        Some(Ok(status)) if status.success() => Ok(()),
        Some(Ok(status)) => {
            let signal = status.signal().unwrap_or(0);
            let code = status.code().unwrap_or(128 + signal);
            let code = u8::try_from(code).unwrap_or(1);
            Err(Failure::Child { code, how: status.to_string() })
        }
    }
}
