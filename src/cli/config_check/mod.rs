//! `botmesh config check`: validates what `run` would start with, and starts nothing (guarantees BK8 and BK9).
//!
//! The command line treats this subcommand like `run` until the node would start. This module then calls the functions
//! that `run` calls, in the same order, and builds the bot on an in-memory hub. It leaves out the steps that need a
//! socket or write a file: resolving and binding addresses, and opening the data directory.

mod report;

use tokio_util::sync::CancellationToken;

use super::exposure::Exposure;
use super::failure::Failure;
use super::frame::{Entry, Program};
use super::handler::Handler;
use super::node_bot::Draft;
use super::output::say;
use super::run::{self, Keys};
use super::{backup_schedule, encryption, public_routes, secret};
use crate::bot::{Bot, BotBuilder};
use crate::config::{Beginning, HostPort, Layers, Settings};
use crate::group::MemoryHub;
use crate::http::descriptors::{self, Doors};
use crate::raft::Secret;
use crate::raft::node::preflight;
use report::Report;

/// Takes the place of the address that the public listener would get. The setting may have a host name or port 0.
const BOUND_ADDRESS: &str = "127.0.0.1:8101";

pub(crate) fn check(
    settings: &Settings,
    layers: &Layers,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    program: Program,
    json: bool,
) -> Result<(), Failure> {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_time();
    // The I/O driver opens a socket pair, so it is only enabled for a user's code, which may depend on it.
    if program.entry != Entry::Binary {
        runtime.enable_io();
    }
    let runtime = runtime
        .build()
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    let report =
        crate::task::block_on(&runtime, validate(settings.clone(), layers, flows, program));
    runtime.shutdown_background();
    let report = report?;
    say(&if json { report.to_json() } else { report.to_text() });
    Ok(())
}

async fn validate(
    mut settings: Settings,
    layers: &Layers,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    program: Program,
) -> Result<Report, Failure> {
    let mut report = Report::new(layers, &program);
    if let Some(handler) = &program.handler {
        handler.check_command()?;
    }
    let handler_address = program.handler.as_ref().and_then(Handler::command_address);
    run::check_ports(&settings, handler_address.as_ref())?;
    descriptors::raise().map_err(|error| Failure::Other(error.to_string()))?;
    let name = run::name(&settings)?;
    let advertise = run::advertised(&settings, settings.cluster.port)?;
    let keys = read_keys(&settings, &advertise)?;
    let options = run::node_options(&settings, &name, &advertise, &keys);
    preflight::check(&options).map_err(run::refused)?;
    if let Some(backups) = backup_schedule::options(&settings, layers)?
        && let Err(error) = preflight::check_writable(&backups.dir)
    {
        let dir = backups.dir.display();
        tracing::warn!(
            "backups will fail until `backup_dir` is a writable directory: {dir}: {error}"
        );
    }
    if !settings.witness {
        let mut draft = Draft::new(flows(Bot::builder()), &program, layers, &mut settings)?;
        report.resolve_bot(&mut draft);
        let bot = draft.build(&settings, MemoryHub::new().as_group()).await?;
        let app = public_routes::built_in(
            &settings,
            &bot,
            program.frame(settings.demo_webhook),
            public_routes::origins(layers, BOUND_ADDRESS)?,
            Doors::new().pages,
            CancellationToken::new(),
            &Exposure::default(),
        );
        drop(public_routes::add_custom(app, &bot, program.routes)?);
        if let Some(handler) = &program.handler {
            handler.set_turn_url(&settings.public, &advertise.host)?;
        }
    }
    report.resolve_node(&settings, &name, &advertise);
    Ok(report)
}

/// Reads the secret and the certificates. If `run` would generate the secret, a random one takes its place.
fn read_keys(settings: &Settings, advertise: &HostPort) -> Result<Keys, Failure> {
    let path = secret::path(settings);
    let secret = if settings.beginning == Beginning::Bootstrap && !path.exists() {
        preflight::check_creatable(&path).map_err(|error| secret::unwritable(&path, &error))?;
        if settings.secret_file.is_some() {
            let path = path.display();
            tracing::warn!("`run` would generate the cluster secret {path}, which does not exist");
        }
        Secret::random()
    } else {
        secret::read(&path)?
    };
    let settings = Settings { advertise: Some(advertise.clone()), ..settings.clone() };
    Ok(Keys { tls: encryption::of(&settings, &secret)?, secret })
}
