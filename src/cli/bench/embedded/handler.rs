//! The cost of an HTTP handler: `botmesh bench handler`.
//!
//! The same echo bot runs first in this process, and then behind HTTP in a separate process. Each variant gets the
//! same cluster and the same load, and its own namespace.

use std::path::Path;
use std::time::Duration;

use axum::body::Bytes;
use axum::routing::post;
use axum::{Json, Router};
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::cluster::{Cluster, Who};
use super::messages::through_bot;
use super::turns::{IN_FLIGHT, MESSAGE_CHATS};
use super::{Fault, forms};
use crate::bot::{Bot, BotBuilder, Route};
use crate::cli::bench::args::HandlerBenchArgs;
use crate::cli::bench::report::Report;
use crate::cli::failure::Failure;
use crate::cli::handler::Handler;
use crate::cli::handler::process::{LISTEN_VARIABLE, Mode};
use crate::cli::output::quoted;
use crate::config::{HandlerSettings, HostPort};
use crate::http::listen;
use crate::tls;

/// Runs the measurements.
pub(crate) async fn run(
    program: &Path,
    tls: tls::Mode,
    args: &HandlerBenchArgs,
) -> Result<Report, Fault> {
    let mut title = format!("botmesh bench handler --seconds {}", args.seconds);
    let own = [&*program.to_string_lossy(), "bench", "echo"].map(str::to_owned);
    let mut commands = vec![("rust", own)];
    for (name, command) in &args.with {
        if name == "in_process" || commands.iter().any(|(known, _)| known == name) {
            return Err(format!("--with: the name `{name}` is in use; choose another").into());
        }
        title += &format!(" --with {}", quoted(&format!("{name}={command}")));
        commands.push((name, ["sh", "-c", command].map(str::to_owned)));
    }
    for (index, (name, command)) in args.forms.iter().enumerate() {
        if args.forms[..index].iter().any(|(known, _)| known == name) {
            return Err(format!("--forms: the name `{name}` is in use; choose another").into());
        }
        title += &format!(" --forms {}", quoted(&format!("{name}={command}")));
    }
    if !args.forms.is_empty() {
        title += &format!(" --size {}", args.size);
    }
    let mut report = Report::new(title, 1);
    let mut cluster = Cluster::start(program, tls).await?;
    let length = Duration::from_secs(args.seconds.into());

    let echo =
        Bot::builder().on(Route::Any, async |ctx| Ok(ctx.reply(ctx.text().to_owned()).await?));
    let (base_rate, base_p50) = measure(&cluster, "in_process", echo, length, &mut report).await?;
    for (name, command) in commands {
        let (bot, _running) = start(&command).await?;
        let (rate, p50) = measure(&cluster, name, bot, length, &mut report).await?;
        if base_rate > 0.0 {
            report.add(format!("{name}_relative_throughput"), "1", vec![rate / base_rate]);
        } else {
            report.note(format!(
                "{name} has no relative throughput, because no in-process message was completed \
                 in time; increase --seconds"
            ));
        }
        report.add(format!("{name}_added_latency"), "ms", vec![p50 - base_p50]);
    }
    for (name, command) in &args.forms {
        let (bot, _running) = start(&["sh", "-c", command].map(str::to_owned)).await?;
        cluster.lead(Who::Here).await?;
        let measured = forms::measure(&cluster, name, bot, args, &mut report).await;
        measured.map_err(|error| {
            format!("{name}: {error}; the handler must behave like clients/python/tests/forms.py")
        })?;
    }
    cluster.stop().await;
    Ok(report)
}

/// Starts a handler's process. Returns a bot that uses it, and a guard that stops it.
async fn start(command: &[String]) -> Result<(BotBuilder, impl Sized + use<>), Fault> {
    let handler = Handler::new(HandlerSettings::default(), command)?;
    let starting = handler.clone();
    let process = tokio::task::spawn_blocking(move || starting.start(Mode::Quiet, false)).await??;
    let any_port = HostPort { host: "127.0.0.1".to_owned(), port: 0 };
    let turns = handler.listen_for_turns(&any_port, &any_port.host)?;
    let manifest = handler.follow_manifest();
    Ok((handler.http.install(Bot::builder()), (manifest, turns, process, handler)))
}

/// Adds one variant to the report. Returns its mean messages per second, and its p50 at one client in milliseconds.
async fn measure(
    cluster: &Cluster,
    name: &str,
    bot: BotBuilder,
    length: Duration,
    report: &mut Report,
) -> Result<(f64, f64), Fault> {
    cluster.lead(Who::Here).await?;
    let measured = through_bot(cluster, name, bot, MESSAGE_CHATS, IN_FLIGHT, length).await;
    let mut measured = measured.map_err(|error| {
        format!("{name}: {error}; the handler must send exactly one reply to each message")
    })?;
    let rates = measured.many.per_second;
    let rate = rates.iter().sum::<f64>() / rates.len() as f64;
    measured.one.sort_by(f64::total_cmp);
    let p50 = measured.one[measured.one.len() / 2];
    report.add(format!("{name}_messages"), "1/s", rates);
    report.add(format!("{name}_message_to_reply_1_client"), "ms", measured.one);
    Ok((rate, p50))
}

/// Serves the Rust handler of the benchmark, which replies with the text of the first message.
pub(crate) async fn serve_echo() -> Result<String, Failure> {
    let fault = |error| Failure::Other(format!("cannot listen on {LISTEN_VARIABLE}: {error}"));
    let address = std::env::var(LISTEN_VARIABLE).unwrap_or_default();
    let listener = tokio::net::TcpListener::bind(address).await.map_err(fault)?;
    let echo = async |body: Bytes| {
        let turn: Value = serde_json::from_slice(&body).unwrap_or_default();
        Json(json!({ "say": turn["messages"][0]["text"] }))
    };
    let (app, never) = (Router::new().route("/", post(echo)), CancellationToken::new());
    listen::serve(listener, app, listen::Limits::default(), never).await.map_err(fault)?;
    Ok(String::new())
}
