//! Settings from a TOML file, the environment and command-line flags.
//!
//! Every source is first read into [`Layers`], which stores each value as text together with its
//! source. [`Settings::from_layers`] then parses the values. All sources therefore follow the same
//! rules, and an error names the line, variable or flag that caused it.
//!
//! Flags override the environment, which overrides the file, one key at a time. An unknown key is
//! always an error.

mod address;
mod backup;
mod encryption;
mod error;
mod finalize;
mod handler;
mod keys;
mod layers;
mod providers;
mod takeover;
mod telemetry;
mod values;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

pub use address::HostPort;
pub(crate) use backup::BackupSettings;
pub use error::{Error, Place};
pub(crate) use finalize::is_finalization_manual;
pub(crate) use handler::{HandlerSettings, is_loopback, is_loopback_url};
pub use keys::{KEYS, Key, find};
pub use layers::Layers;
pub use providers::ProviderTable;
pub(crate) use takeover::TakeoverSetting;
pub(crate) use telemetry::{collector_url, logs_json, otlp_endpoint};
use values::{advertised, boolean, filter, name, number, path, peers, url};
pub(crate) use values::{bytes, origins, rate};

use crate::tls;
use crate::types::ChatAccess;

/// How a node with an empty data directory becomes part of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// Bootstrap a new cluster.
    Bootstrap,
    /// Join the cluster of the node at this address.
    Join(HostPort),
    /// Wait for this many of the peers. The first by name bootstraps, and the others join it.
    Expect(usize, Vec<HostPort>),
    /// Resume as an existing member. This is an error if the data directory is empty.
    Member,
}

/// The validated settings of a process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The name of this node.
    pub name: Option<String>,
    /// The data directory.
    pub dir: PathBuf,
    /// The address of the public listener.
    pub public: HostPort,
    /// The address of the cluster listener.
    pub cluster: HostPort,
    /// The address at which other nodes reach this one, if it differs from `cluster`.
    pub advertise: Option<HostPort>,
    /// The public addresses of all nodes, for the chat page.
    pub public_peers: Vec<HostPort>,
    /// The file that contains the cluster secret. Defaults to `secret` in the data directory.
    pub secret_file: Option<PathBuf>,
    /// The TLS mode of the cluster listener.
    pub tls: tls::Mode,
    /// Certificates from a custom CA. If `None`, they are derived from the cluster secret.
    pub tls_files: Option<tls::Files>,
    /// The URL to which the demo webhook posts replies.
    pub reply_url: Option<String>,
    /// The lease duration of this replica's session.
    pub lease: Duration,
    /// How long a message waits for its turn.
    pub turn_wait: Duration,
    /// The `step_timeout` setting.
    pub settle: Duration,
    /// Whether a chat stays on its replica while no other replica needs it.
    pub sticky: bool,
    /// How a node with an empty data directory becomes part of a cluster.
    pub beginning: Beginning,
    /// The number of nodes that `up` starts.
    pub nodes: usize,
    /// Whether the supervisor restarts a process that exits.
    pub restart: bool,
    /// Whether the supervisor reports exits to the cluster.
    pub supervise: bool,
    /// The `hang_timeout` setting, or `None` if it is off.
    pub hang_kill: Option<Duration>,
    /// The free space in bytes below which a node rejects writes. Zero disables the check.
    pub disk_low_water: u64,
    /// The `heartbeat_interval` setting.
    pub beat: Duration,
    /// How long a voter may be unresponsive before it is demoted, or `None` for no limit.
    pub demote_after: Option<Duration>,
    /// Whether a stopping node first gives up its vote if the cluster would lose its quorum.
    pub demote_on_stop: bool,
    /// How long message ids are remembered for deduplication.
    pub dedupe_window: Duration,
    /// The maximum number of message ids remembered for deduplication.
    pub dedupe_ids: u32,
    /// The number of log entries that triggers a snapshot.
    pub snapshot_every: u64,
    /// The log size in bytes that triggers a snapshot. Zero disables this trigger.
    pub snapshot_every_bytes: u64,
    /// Whether the demo webhook is enabled.
    pub demo_webhook: bool,
    /// Who may use the chat page.
    pub webchat: ChatAccess,
    /// Who may read the reply list of a signed webhook.
    pub webhook_replies: ChatAccess,
    /// Whether this node is a witness, which stores data and votes but runs no bot.
    pub witness: bool,
    /// The `shutdown_timeout` setting.
    pub stop_within: Duration,
    /// The log filter.
    pub log: String,
}

impl Settings {
    /// Parses and validates the settings, and fills in the defaults.
    pub fn from_layers(layers: &Layers) -> Result<Self, Error> {
        let or = |key, default: &str| -> Result<HostPort, Error> {
            let found = layers.read(key, HostPort::parse)?;
            // The defaults are addresses by the test below.
            Ok(found.unwrap_or_else(|| HostPort::parse(default).expect("a default is valid")))
        };
        let public_peers = layers.read("public_peers", origins)?.unwrap_or_default();
        let lease = duration(layers, "lease", "15s", LEASE)?;
        logs_json(layers)?;
        otlp_endpoint(layers)?;
        TakeoverSetting::read(layers, lease)?;
        is_finalization_manual(layers)?;
        BackupSettings::read(layers)?;
        Ok(Self {
            name: layers.read("name", name)?,
            dir: layers.read("dir", path)?.unwrap_or_else(|| PathBuf::from(".botmesh")),
            public: or("public", "127.0.0.1:8101")?,
            cluster: or("cluster", "127.0.0.1:9101")?,
            advertise: layers.read("advertise", advertised)?,
            public_peers: public_peers.into_iter().map(|(_, address)| address).collect(),
            secret_file: layers.read("secret_file", path)?,
            tls: layers.read("tls", str::parse)?.unwrap_or_default(),
            tls_files: encryption::files(layers)?,
            reply_url: layers.read("reply_url", url)?,
            lease,
            turn_wait: duration(layers, "turn_wait", "2m", WAIT)?,
            settle: duration(layers, "step_timeout", "1m", WAIT)?,
            sticky: layers.read("sticky", boolean)?.unwrap_or(true),
            beginning: beginning(layers)?,
            nodes: layers.read("nodes", |text| number(text, 1..=9))?.unwrap_or(3),
            restart: layers.read("restart", boolean)?.unwrap_or(true),
            supervise: layers.read("supervise", boolean)?.unwrap_or(true),
            hang_kill: match layers.read("hang_timeout", |text| Ok(text != "off"))? {
                Some(true) => Some(duration(layers, "hang_timeout", "1s", HANG)?),
                _ => None,
            },
            demote_after: match layers.read("demote_after", |text| Ok(text == "off"))? {
                Some(true) => None,
                _ => Some(duration(layers, "demote_after", "1m", GONE)?),
            },
            demote_on_stop: layers.read("demote_on_stop", boolean)?.unwrap_or(true),
            disk_low_water: layers.read("disk_low_water", bytes)?.unwrap_or(64 << 20),
            beat: duration(layers, "heartbeat_interval", "50ms", BEAT)?,
            dedupe_window: duration(layers, "dedupe_window", "7d", DEDUPE)?,
            dedupe_ids: layers
                .read("dedupe_ids", |text| number(text, 1..=100_000_000))?
                .map_or(1_000_000, |ids| ids as u32),
            snapshot_every: layers
                .read("snapshot_every", |text| number(text, 50..=1_000_000_000))?
                .unwrap_or(50_000) as u64,
            snapshot_every_bytes: layers.read("snapshot_every_bytes", bytes)?.unwrap_or(64 << 20),
            demo_webhook: layers.read("demo_webhook", boolean)?.unwrap_or(true),
            webchat: layers.read("webchat", str::parse)?.unwrap_or_default(),
            webhook_replies: layers.read("webhook_replies", str::parse)?.unwrap_or_default(),
            witness: layers.read("witness", boolean)?.unwrap_or(false),
            stop_within: duration(layers, "shutdown_timeout", "8s", WAIT)?,
            log: layers.read("log", filter)?.unwrap_or_else(|| "info,openraft=warn".to_owned()),
        })
    }
}

/// Below 500 ms a lease is shorter than an election (guarantee E2); above an hour a dead replica's
/// chats would be mute for longer than anybody waits.
const LEASE: RangeInclusive<Duration> = Duration::from_millis(500)..=Duration::from_secs(3600);
const BEAT: RangeInclusive<Duration> = Duration::from_millis(20)..=Duration::from_secs(5);
const DEDUPE: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(31_557_600);
const HANG: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);
/// A restart takes seconds, and is no reason to vote without a node.
const GONE: RangeInclusive<Duration> = Duration::from_secs(5)..=Duration::from_secs(30 * 86_400);
const WAIT: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(86_400);

fn beginning(layers: &Layers) -> Result<Beginning, Error> {
    let bootstrap = layers.read("bootstrap", boolean)?.unwrap_or(false);
    let join = layers.read("join", advertised)?;
    let expect = layers.read("bootstrap_expect", |text| number(text, 1..=9))?;
    let peers = layers.read("peers", peers)?;
    let asked = [
        ("bootstrap", bootstrap),
        ("join", join.is_some()),
        ("bootstrap_expect", expect.is_some()),
    ];
    let mut asked: Vec<&'static str> =
        asked.iter().filter(|(_, given)| *given).map(|(key, _)| *key).collect();
    // As with one key, a later layer wins over an earlier one: `up` founds its group by flags, whatever a
    // file says that it shares with single nodes.
    let rank = |key: &&'static str| layers.place(key).map_or(0, |place| place.rank());
    let newest = asked.iter().map(rank).max();
    asked.retain(|key| Some(rank(key)) == newest);
    let (bootstrap, join, expect) = (
        bootstrap && asked.contains(&"bootstrap"),
        join.filter(|_| asked.contains(&"join")),
        expect.filter(|_| asked.contains(&"bootstrap_expect")),
    );
    let peers = peers.filter(|_| expect.is_some() || asked.is_empty());
    if let [first, second, ..] = asked[..]
        && let (Some(place), Some(other_place)) = (layers.place(second), layers.place(first))
    {
        return Err(Error::Contradiction { place, key: second, other: first, other_place });
    }
    match (bootstrap, join, expect, peers) {
        (true, ..) => Ok(Beginning::Bootstrap),
        (_, Some(peer), ..) => Ok(Beginning::Join(peer)),
        (_, _, Some(count), Some(peers)) if peers.len() < count => Err(Error::Impossible {
            place: layers.place("peers").unwrap_or(Place::Flag("--peers".to_owned())),
            key: "peers",
            value: peers.iter().map(HostPort::to_string).collect::<Vec<_>>().join(","),
            why: format!(
                "`bootstrap_expect` is {count}, so list at least {count} peers, including this node"
            ),
        }),
        (_, _, Some(count), Some(peers)) => Ok(Beginning::Expect(count, peers)),
        (_, _, Some(_), None) => Err(Error::Missing {
            key: "peers",
            why: "`bootstrap_expect` needs the cluster addresses of all nodes; add --peers A,B,C",
        }),
        (_, _, None, Some(_)) => Err(Error::Missing {
            key: "bootstrap_expect",
            why: "`peers` has no effect without `bootstrap_expect`; add --bootstrap-expect N, or \
                 use --join instead",
        }),
        (_, _, None, None) => Ok(Beginning::Member),
    }
}

fn duration(
    layers: &Layers,
    key: &'static str,
    default: &'static str,
    range: RangeInclusive<Duration>,
) -> Result<Duration, Error> {
    let found = layers.read(key, |text| values::duration(text, &range))?;
    Ok(found.unwrap_or_else(|| humantime::parse_duration(default).expect("a default is valid")))
}

#[cfg(test)]
mod tests;
