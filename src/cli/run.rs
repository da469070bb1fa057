//! `botmesh run`: one node and the bot on it (guarantees A5, A7, N2).
//!
//! In order of starting: tie to the parent → ports → data directory → cluster listener (peers find
//! each other by it) → group → bot → public listener. Stopping goes the other way round, so that
//! what stops later still serves what stops earlier: intake and running turns first, then the
//! public listener, then leadership and the disk, the cluster listener last.

use std::io;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::demo_guard::DemoGuard;
use super::exposure::Exposure;
use super::failure::Failure;
use super::frame::Program;
use super::health::Health;
use super::node_bot::{Draft, prefix};
use super::node_metrics::NodeMetrics;
use super::output::announce;
use super::{backup_schedule, encryption, ports, public_routes, secret, status, upgrade};
use crate::bot::{Bot, BotBuilder, BotError};
use crate::config::{Beginning, HostPort, Layers, Settings};
use crate::raft::backup::schedule::Schedule;
use crate::raft::{Node, NodeError, NodeLimits, NodeOptions, OpenError, Secret, Start, Timing};
use crate::task;
use crate::tls::{Mode, Tls};
use crate::{http, supervise};

/// Idempotency keys that each prefix has room for. They are kept for a quarter of an hour, and a program that handles
/// a message by the HTTP API uses two: this is enough for 500 messages a second. Each takes some 300 bytes.
const IDEMPOTENCY_KEYS_MAX: u32 = 1_000_000;
/// What `up` tells nodes that it starts again whenever they end.
pub(crate) const UNDER_UP: &str = "--under-up";
/// How long the bot may take to end what it does and give it back, beyond `stop_within`.
const BOT_STOP: Duration = Duration::from_secs(5);
/// How long a node stays, once its own bot has stopped, for peers that are being stopped too:
/// without its vote they could not close their sessions.
const LINGER: Duration = Duration::from_millis(500);
/// Signals that come within this time are one order.
const SAME_ORDER: Duration = Duration::from_secs(1);
/// Longer than any process runs.
const FOREVER: Duration = Duration::from_secs(u32::MAX as u64);
/// How long leadership and disk may take.
const NODE_STOP: Duration = Duration::from_secs(5);

pub(crate) fn run(
    settings: &Settings,
    layers: &Layers,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    program: Program,
) -> Result<(), Failure> {
    supervise::attach().map_err(|error| Failure::Other(error.to_string()))?;
    http::descriptors::raise().map_err(|error| Failure::Other(error.to_string()))?;
    let runtime = runtime()?;
    let done = crate::task::block_on(&runtime, life(settings, layers, flows, program));
    // What still blocks on a disk is not waited for: everything acknowledged is synced.
    runtime.shutdown_timeout(Duration::from_secs(1));
    done
}

/// The runtime of a process that is a node.
pub(crate) fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    // The allocator's regions in huge pages make an idle node 100 MiB instead of 43, and the kernel
    // frees a killed process's memory before it closes its sockets: lean is fast to fail over.
    crate::platform::current().disable_huge_pages();
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    crate::memory::give_back(&mut builder);
    let runtime = builder.enable_all().build();
    runtime.map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))
}

/// The listeners, bound before anything else: a port that is taken is the commonest mistake.
struct Ports {
    public: TcpListener,
    cluster: TcpListener,
    advertise: HostPort,
}

async fn life(
    settings: &Settings,
    layers: &Layers,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    program: Program,
) -> Result<(), Failure> {
    let mut signals = Signals::catch()?;
    let name = name(settings)?;
    let ports = bind(settings)?;
    let keys = Keys::read(settings, &ports.advertise)?;
    let options = node_options(settings, &name, &ports.advertise, &keys);
    let node = tokio::select! {
        node = Node::open_with(options, upgrade::mode(layers)?) => node.map_err(refused)?,
        // It may be waiting for room on its disk. It serves nobody yet.
        () = signals.next() => return Ok(()),
    };
    let member = node.clone();
    crate::trace::set_cluster(move || member.status().cluster_id);
    // The directory is ours now, and with it the file that says so.
    let pid_file = PidFile::write(&settings.dir)?;
    let mut settings = settings.clone();
    let draft = if settings.witness {
        None
    } else {
        Some(Draft::new(flows(Bot::builder()), &program, layers, &mut settings)?)
    };
    let settings = &settings;
    let mut parts = Parts::start(settings, layers, node, ports, keys, draft, program).await?;
    match settings.witness {
        true => announce(&format!("{name} runs as a witness: cluster {}", parts.cluster)),
        false => {
            announce(&format!(
                "{name} serves: public http://{}, cluster {}",
                parts.public, parts.cluster
            ));
        }
    }
    let ended = tokio::select! {
        () = signals.next() => Ok(()),
        ended = parts.ended() => Err(ended),
    };
    if ended.is_ok() {
        tracing::info!("stopping");
        // Whoever asks twice does not want to wait. But systemd tells parent and child, and the parent
        // passes it on: that is one order.
        task::spawn(async move {
            let same = async {
                loop {
                    signals.next().await
                }
            };
            let _ = tokio::time::timeout(SAME_ORDER, same).await;
            signals.next().await;
            std::process::exit(130);
        });
    }
    // Where the node cannot commit any more, waiting for what runs saves nothing.
    let halted = matches!(ended, Err(Failure::TooOld(_) | Failure::Directory(_)));
    parts.stop(if halted { BOT_STOP } else { settings.stop_within + BOT_STOP }).await;
    drop(pid_file);
    ended
}

pub(super) fn name(settings: &Settings) -> Result<String, Failure> {
    if let Some(name) = &settings.name {
        return Ok(name.clone());
    }
    let host = crate::platform::current().host_name();
    crate::types::check_name("name", &host).map_err(|error| {
        Failure::Usage(format!("cannot use the host name as the node's name: {error}; set --name"))
    })?;
    Ok(host)
}

/// Fails if two of the node's listeners and its handler's command need the same port.
pub(super) fn check_ports(settings: &Settings, handler: Option<&HostPort>) -> Result<(), Failure> {
    let mut listeners = Vec::from_iter(handler.map(|address| ("handler", address)));
    listeners.extend((!settings.witness).then_some(("public listener", &settings.public)));
    listeners.push(("cluster listener", &settings.cluster));
    ports::check_distinct(&listeners)
}

fn bind(settings: &Settings) -> Result<Ports, Failure> {
    check_ports(settings, None)?;
    // A witness has nobody to serve.
    let nowhere = HostPort { host: "127.0.0.1".to_owned(), port: 0 };
    let public = if settings.witness { &nowhere } else { &settings.public };
    let public = ports::bind("public listener", public)?;
    let cluster = ports::bind("cluster listener", &settings.cluster)?;
    let advertise = advertised(settings, local(&cluster)?.1)?;
    Ok(Ports { public, cluster, advertise })
}

/// Returns the address at which other nodes reach the cluster listener, which has this port.
pub(super) fn advertised(settings: &Settings, port: u16) -> Result<HostPort, Failure> {
    Ok(match &settings.advertise {
        Some(advertise) => advertise.clone(),
        None if settings.cluster.is_unspecified() => {
            return Err(Failure::Usage(format!(
                "cluster listener {}: other nodes cannot connect to a wildcard address; set \
                 --advertise HOST:PORT to the address at which they reach this node",
                settings.cluster
            )));
        }
        None => HostPort { port, ..settings.cluster.clone() },
    })
}

/// The address and port a listener got.
fn local(listener: &TcpListener) -> Result<(String, u16), Failure> {
    let address = listener.local_addr().map_err(|error| {
        Failure::Other(format!("cannot determine a listener's local address: {error}"))
    })?;
    Ok((address.to_string(), address.port()))
}

/// What the node shows its peers and asks of them.
pub(super) struct Keys {
    pub(super) secret: Secret,
    pub(super) tls: Tls,
}

impl Keys {
    fn read(settings: &Settings, advertise: &HostPort) -> Result<Self, Failure> {
        let path = secret::path(settings);
        if settings.beginning == Beginning::Bootstrap && !path.exists() {
            secret::make(&path)?;
            tracing::info!("generated the cluster secret {}", path.display());
        }
        let settings = Settings { advertise: Some(advertise.clone()), ..settings.clone() };
        let held = encryption::read(&settings);
        let secret = secret::read(&path)?;
        let tls = encryption::of(&settings, &secret)?;
        task::spawn(encryption::follow(settings, held, secret.clone(), tls.clone()));
        Ok(Self { secret, tls })
    }
}

pub(super) fn node_options(
    settings: &Settings,
    name: &str,
    advertise: &HostPort,
    keys: &Keys,
) -> NodeOptions {
    let start = match &settings.beginning {
        Beginning::Bootstrap => Start::Bootstrap,
        Beginning::Join(member) => Start::Join(vec![member.to_string()]),
        Beginning::Expect(count, peers) => {
            Start::Expect { count: *count, peers: peers.iter().map(HostPort::to_string).collect() }
        }
        Beginning::Member => Start::Member,
    };
    NodeOptions {
        start,
        timing: Timing::from_heartbeat_interval(settings.beat),
        demote_after: settings.demote_after,
        demote_on_stop: settings.demote_on_stop,
        limits: NodeLimits {
            disk_low_water: settings.disk_low_water,
            snapshot_every_bytes: settings.snapshot_every_bytes,
            ..NodeLimits::snapshots_every(settings.snapshot_every)
        },
        machine: crate::machine::Limits {
            dedupe_ids_max: settings.dedupe_ids,
            // At most a year.
            dedupe_ms: settings.dedupe_window.as_millis() as u64,
            idempotency_keys_max: IDEMPOTENCY_KEYS_MAX,
            ..crate::machine::Limits::default()
        },
        tls: keys.tls.clone(),
        ..NodeOptions::new(name, &settings.dir, advertise.to_string(), keys.secret.clone())
    }
}

pub(super) fn refused(error: NodeError) -> Failure {
    let text = error.to_string();
    match error {
        NodeError::Options(_) | NodeError::NotAMember { .. } => Failure::Usage(text),
        NodeError::Open(OpenError::Io { .. } | OpenError::InUse { .. }) => Failure::Directory(text),
        NodeError::Open(OpenError::Newer { .. }) | NodeError::Halted { .. } => {
            Failure::TooOld(text)
        }
        NodeError::Open(_) | NodeError::Unrecoverable { .. } => Failure::Directory(text),
        NodeError::NotJoined { .. } => Failure::Refused(text),
        _ => Failure::Other(text),
    }
}

/// What runs, and what stops it.
struct Parts {
    node: Node,
    bot: JoinHandle<Result<(), BotError>>,
    public_listener: JoinHandle<io::Result<()>>,
    cluster_listener: JoinHandle<io::Result<()>>,
    public: String,
    cluster: String,
    stop: Stop,
    stop_within: Duration,
}

/// In the order they are used.
#[derive(Default)]
struct Stop {
    bot: CancellationToken,
    public: CancellationToken,
    calls: CancellationToken,
    cluster: CancellationToken,
}

impl Parts {
    async fn start(
        settings: &Settings,
        layers: &Layers,
        node: Node,
        ports: Ports,
        Keys { secret, tls }: Keys,
        draft: Option<Draft>,
        program: Program,
    ) -> Result<Self, Failure> {
        let stop = Stop::default();
        let (public, public_port) = local(&ports.public)?;
        let (cluster, _) = local(&ports.cluster)?;
        let doors = http::descriptors::Doors::new();
        let metrics = NodeMetrics::new(&node, settings, &program);
        let census = metrics.census.clone();
        let health =
            Arc::new(Health::new(node.clone(), doors.clone(), program.handler.clone(), metrics));
        let backups = backup_schedule::options(settings, layers)?;
        let backups = backups.map(|options| Schedule::start(&node, options));
        if let Some(schedule) = &backups {
            health.watch_backups(schedule.clone());
        }
        let (operated, exposure) = (http::operate::Operated::default(), Exposure::default());
        let console = http::console::Console::new(
            node.clone(),
            operated.clone(),
            secret.clone(),
            std::env::args_os().any(|argument| argument == UNDER_UP),
        )
        .with_census(census)
        .watching_backups(backups)
        .describing(status::describer(&program, settings.witness));
        let bots = (!settings.witness).then(|| operated.clone());
        let drains = http::drain::Drains::new(node.clone(), bots);
        let app = http::cluster::router(http::cluster::Parts {
            group: node.as_group(),
            routes: node
                .router()
                .merge(http::operate::router(operated.clone()))
                .merge(http::conversations::router(operated.clone()))
                .merge(http::block::router(operated.clone()))
                .merge(drains.router())
                .merge(health.serve(program.bot_health(settings.witness), &drains))
                .merge(exposure.router())
                .merge(status::router(&program, settings.witness))
                .merge(console.router()),
            probe: health.clone(),
            secret,
            options: http::coordination::Options { stop: stop.calls.clone(), ..Default::default() },
            calls_max: doors.budget.calls,
        });
        let demo = DemoGuard::new(node.as_group(), &program, settings.witness, &stop.public);
        let app = demo.cluster(app);
        let app = if tls.mode() == Mode::Require { http::encrypted::require_tls(app) } else { app };
        // Peers have to reach this node before it can belong to a group.
        let cluster_listener = listen(ports.cluster, tls, app, doors.cluster, &stop.cluster)?;

        let frame = program.frame(settings.demo_webhook);
        // A witness has no bot.
        let Some(draft) = draft else {
            exposure.report(settings, frame, &Default::default());
            health.bot_is_ready();
            let waits = |stop: &CancellationToken| stop.clone().cancelled_owned();
            let (bot, listener) = (waits(&stop.bot), waits(&stop.public));
            return Ok(Self {
                node,
                bot: task::spawn(async {
                    bot.await;
                    Ok(())
                }),
                public_listener: task::spawn(async {
                    listener.await;
                    Ok(())
                }),
                cluster_listener,
                public: "nobody".to_owned(),
                cluster,
                stop,
                stop_within: settings.stop_within,
            });
        };
        let bot = draft.build(settings, node.as_group()).await?;
        console.follow(&bot);
        operated.set(bot.clone(), node.as_group(), prefix(&program)?);
        health.watch(bot.clone());
        let origins = public_routes::origins(layers, &public)?;
        let app = public_routes::built_in(
            settings,
            &bot,
            frame,
            origins,
            doors.pages,
            demo.pages.clone(),
            &exposure,
        );
        let mut app = public_routes::add_custom(demo.public(app), &bot, program.routes)?;
        if let Some(handler) = &program.handler {
            let listener = HostPort { port: public_port, ..settings.public.clone() };
            handler.set_turn_url(&listener, &ports.advertise.host)?;
            app = app.merge(handler.http.router());
        }
        let public_listener = listen(ports.public, Tls::off(), app, doors.public, &stop.public)?;
        let asked = stop.bot.clone();
        let (running, handler) = (bot.clone(), program.handler);
        let running = task::spawn(async move {
            match handler {
                Some(handler) => handler.run_bot(running, asked).await,
                None => demo.run(running, asked).await,
            }
        });
        task::spawn(async move {
            // Not `ready()`: a standby of a polled service is one that may be counted on.
            bot.started().await;
            health.bot_is_ready();
            tracing::info!("the bot is running");
        });
        let bot = running;
        let stop_within = settings.stop_within;
        Ok(Self {
            node,
            bot,
            public_listener,
            cluster_listener,
            public,
            cluster,
            stop,
            stop_within,
        })
    }

    /// Returns when something ended that should not have.
    async fn ended(&mut self) -> Failure {
        let fault = |what: &str, ended: Result<io::Result<()>, tokio::task::JoinError>| {
            let why = match ended {
                Ok(Ok(())) => "no error was reported".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
            Failure::Other(format!("the {what} listener stopped unexpectedly: {why}"))
        };
        tokio::select! {
            ended = &mut self.public_listener => fault("public", ended),
            ended = &mut self.cluster_listener => fault("cluster", ended),
            ended = &mut self.bot => match ended {
                Ok(Ok(())) => Failure::Other("the bot stopped unexpectedly".to_owned()),
                Ok(Err(error)) => Failure::Other(format!("the bot failed: {error}")),
                Err(error) => Failure::Other(format!("the bot failed: {error}")),
            },
            refused = never_joined(&self.node) => refused,
            why = halted(&self.node) => Failure::TooOld(why),
            why = copied(&self.node) => Failure::Directory(why),
        }
    }

    async fn stop(mut self, bot_within: Duration) {
        // While the bot ends its work, which may take longer than this process is given.
        let node = self.node.clone();
        let prepared = task::spawn(async move { node.prepare_stop().await });
        self.stop.bot.cancel();
        match tokio::time::timeout(bot_within, &mut self.bot).await {
            Ok(Ok(Ok(()))) => tracing::info!("the bot has stopped and released its chats"),
            Ok(Ok(Err(error))) => tracing::warn!(%error, "the bot did not stop cleanly"),
            Ok(Err(error)) => tracing::warn!(%error, "the bot did not stop cleanly"),
            Err(_) => tracing::warn!(
                "the bot did not stop in time; its chats fail over when its lease expires"
            ),
        }
        self.stop.public.cancel();
        self.stop.calls.cancel();
        self.linger().await;
        // It has an end of its own.
        let _ = prepared.await;
        if tokio::time::timeout(NODE_STOP, self.node.shutdown()).await.is_err() {
            tracing::warn!("the node did not shut down in time; exiting anyway");
        }
        self.stop.cluster.cancel();
        for listener in [self.public_listener, self.cluster_listener] {
            // The listeners' own grace bounds this.
            let _ = listener.await;
        }
    }

    /// See [`LINGER`].
    async fn linger(&self) {
        let others = || {
            let status = self.node.status();
            // Those of bots that embed no node stay.
            let mut others = status.sessions.iter().filter(|session| session.node_id != 0);
            others.any(|session| Some(session.node_id) != status.node_id)
        };
        let gone = async {
            while others() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let _ = tokio::time::timeout(LINGER, gone).await;
        let done = async {
            while self.node.is_needed_for_a_stop() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let _ = tokio::time::timeout(self.stop_within, done).await;
    }
}

/// Resolves when this node is certain never to belong to a group.
async fn never_joined(node: &Node) -> Failure {
    match node.joined(FOREVER).await {
        Ok(()) => std::future::pending().await,
        Err(error) => refused(error),
    }
}

/// Resolves when this node met what only a newer version understands.
async fn halted(node: &Node) -> String {
    if node.joined(FOREVER).await.is_err() {
        return std::future::pending().await;
    }
    node.halted().await
}

/// Resolves when this node's data directory turned out to be a copy of one that is in use.
async fn copied(node: &Node) -> String {
    if node.joined(FOREVER).await.is_err() {
        return std::future::pending().await;
    }
    node.copied().await
}

fn listen(
    listener: TcpListener,
    tls: Tls,
    app: axum::Router,
    places: http::connection_slots::ConnectionSlots,
    stop: &CancellationToken,
) -> Result<JoinHandle<io::Result<()>>, Failure> {
    let listener = listener
        .set_nonblocking(true)
        .and_then(|()| tokio::net::TcpListener::from_std(listener))
        .map_err(|error| Failure::Other(format!("cannot start a listener: {error}")))?;
    let limits = http::listen::Limits { grace: Duration::from_secs(1), ..Default::default() };
    Ok(task::spawn(http::listen::serve_with(tls, places, listener, app, limits, stop.clone())))
}

/// The process id, for scripts; gone with a clean end (and removed by `up` otherwise).
struct PidFile(PathBuf);

impl PidFile {
    fn write(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join("pid");
        // Renamed into place: a reader sees the whole number or none.
        let draft = dir.join("pid.new");
        crate::permissions::write(&draft, format!("{}\n", std::process::id()))
            .and_then(|()| std::fs::rename(&draft, &path))
            .map_err(|error| Failure::Directory(format!("{}: {error}", path.display())))?;
        Ok(Self(path))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}

struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    fn catch() -> Result<Self, Failure> {
        let catch = |kind| {
            signal(kind)
                .map_err(|error| Failure::Other(format!("cannot install signal handlers: {error}")))
        };
        Ok(Self {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
