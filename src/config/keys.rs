//! The name, default and description of every setting. `--help` and the settings in
//! `docs/reference/configuration.md` are generated from this list.

/// Describes one setting.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The key in the TOML file, from which [`Key::flag`] and [`Key::variable`] are derived.
    pub name: &'static str,
    /// The default value, or a description of it.
    pub default: &'static str,
    /// The description. Its first sentence is the summary.
    pub meaning: &'static str,
}

/// Former names that are still accepted but not documented, each with its standard name.
const ALIASES: [(&str, &str); 4] = [
    ("beat", "heartbeat_interval"),
    ("hang_kill", "hang_timeout"),
    ("settle", "step_timeout"),
    ("stop_within", "shutdown_timeout"),
];

impl Key {
    /// Returns the name of the setting's environment variable.
    pub fn variable(&self) -> String {
        format!("BOTMESH_{}", self.name.to_ascii_uppercase())
    }

    /// Returns the setting's flag. A setting that defaults to `true` has the flag `--no-…` instead.
    pub fn flag(&self) -> String {
        format!("--{}", self.name.replace('_', "-"))
    }

    /// Returns the first sentence of the description, without its period.
    pub(crate) fn summary(&self) -> &'static str {
        let first = self.meaning.split_once(". ").map_or(self.meaning, |(first, _)| first);
        first.trim_end_matches('.')
    }

    /// Returns the standard name, followed by the alias if there is one.
    pub(super) fn names(&self) -> impl Iterator<Item = &'static str> {
        let alias = ALIASES.iter().find(|(_, name)| *name == self.name).map(|(alias, _)| *alias);
        std::iter::once(self.name).chain(alias)
    }
}

const fn key(name: &'static str, default: &'static str, meaning: &'static str) -> Key {
    Key { name, default, meaning }
}

/// All settings, in the order of the documentation.
pub const KEYS: &[Key] = &[
    key("name", "the host name", "Name of this node. It must be unique in the cluster."),
    key(
        "dir",
        ".botmesh",
        "Data directory. `up` stores its nodes in `DIR/n1`, `DIR/n2` and so on.",
    ),
    key(
        "public",
        "127.0.0.1:8101",
        "Address of the public listener, which serves webhooks and the chat page. `up` uses \
         consecutive ports, starting with this one.",
    ),
    key(
        "cluster",
        "127.0.0.1:9101",
        "Address of the cluster listener, which serves other nodes and operators. `up` uses \
         consecutive ports, starting with this one. Subcommands such as `status` connect to \
         this address.",
    ),
    key(
        "advertise",
        "the cluster address",
        "Address at which other nodes reach this node's cluster listener. Required if `cluster` \
         is a wildcard address such as `0.0.0.0:9101`.",
    ),
    key(
        "public_peers",
        "none",
        "Public addresses of all nodes, so that the chat page can fail over between them. Each \
         is `HOST:PORT`, or `https://HOST[:PORT]` if the node is behind a TLS proxy. Port 443 \
         implies HTTPS.",
    ),
    key(
        "secret_file",
        "DIR/secret",
        "File that contains the cluster secret. Its mode should be 0600.",
    ),
    key(
        "tls",
        "prefer",
        "TLS mode for cluster traffic: `off`, `prefer` or `require`. `prefer` encrypts if the \
         other side supports TLS, and `require` rejects plaintext.",
    ),
    key(
        "tls_cert",
        "derived from the secret",
        "TLS certificate of this node, if you use your own certificate authority (CA). Set it \
         together with `tls_key` and `tls_ca`.",
    ),
    key(
        "tls_key",
        "derived from the secret",
        "Private key file for `tls_cert`. Its mode should be 0600.",
    ),
    key("tls_ca", "derived from the secret", "File of trusted CA certificates."),
    key(
        "handler_url",
        "none",
        "URL of an HTTP handler, which replaces the demo bot. The node posts each turn to this \
         URL. If a command follows `--`, the URL must be on loopback, and defaults to a free port.",
    ),
    key(
        "handler_secret",
        "none",
        "Secret that signs the requests to the HTTP handler. It consists of `whsec_` and a key in \
         Base64, and is required unless `handler_url` is on loopback. Set it in the environment or \
         use `handler_secret_file`, because other users can read a flag. A command after `--` \
         gets a random secret by default.",
    ),
    key(
        "handler_secret_file",
        "none",
        "File that contains `handler_secret`, or two secrets on separate lines during a rotation. \
         It is reloaded, unless the node runs a command after `--`. Its mode should be 0600.",
    ),
    key(
        "handler_turn_url",
        "/turn on the public listener",
        "URL at which the HTTP handler reaches this node. It must lead to this node's public \
         listener, not to a load balancer. If `public` is a wildcard address, the default host is \
         `127.0.0.1` for a handler on loopback, and otherwise the host in `advertise`. `up` uses \
         consecutive ports, starting with this URL's.",
    ),
    key(
        "reply_url",
        "none",
        "URL to which the demo webhook posts its replies. Without it, clients fetch them from \
         `/webhooks/demo/replies`.",
    ),
    key(
        "takeover",
        "400ms, or off if lease is set",
        "How long a replica may be unresponsive before another one takes over its chats. This \
         is a minimum: the wait grows if the replica's host or link is slow. Use a duration of \
         at least 100ms that is shorter than `lease`, or `off` to wait for the lease to expire. \
         `on` selects the default, which is 400ms or 8 times `heartbeat_interval`, whichever is \
         longer.",
    ),
    key(
        "lease",
        "15s",
        "The longest time that an unresponsive replica keeps its chats. Setting it turns \
         `takeover` off, unless you set that too. Range: 500ms to 1h. A lease shorter than 3s \
         can expire during a leader election, so the replica temporarily loses its chats; a \
         warning is logged at startup.",
    ),
    key(
        "turn_wait",
        "2m",
        "How long a message may wait for exclusive access to its chat before an error is \
         reported. Range: 100ms to 1d.",
    ),
    key(
        "step_timeout",
        "1m",
        "How long one handler or step may run before it is canceled. Range: 100ms to 1d.",
    ),
    key(
        "sticky",
        "true",
        "Keep a chat on its replica between messages while no other replica needs it.",
    ),
    key(
        "bootstrap",
        "false",
        "Create a new single-node cluster. This applies only to the first start: a node that has \
         data does not need `bootstrap`, `join` or `bootstrap_expect`.",
    ),
    key("join", "none", "Join an existing cluster through the member at this cluster address."),
    key(
        "bootstrap_expect",
        "none",
        "Create a cluster once this many `peers` are running, or join it if it already exists. \
         Range: 1 to 9.",
    ),
    key(
        "peers",
        "none",
        "Cluster addresses of all initial nodes, including this one. Used with \
         `bootstrap_expect`.",
    ),
    key("nodes", "3", "Number of nodes that `up` starts. Range: 1 to 9."),
    key("restart", "true", "Restart a supervised process when it exits."),
    key(
        "supervise",
        "true",
        "Report the exit of a supervised process to the cluster, so that its chats fail over \
         immediately. Without this report, a crash is handled like a lost server: see `takeover`.",
    ),
    key(
        "hang_timeout",
        "off",
        "Kill a supervised process that is suspended or unresponsive for this long. Range: \
         100ms to 1h, or `off`.",
    ),
    key(
        "disk_low_water",
        "64MiB",
        "Free disk space below which a node rejects writes. The node resumes when space is \
         available again. `off` disables the check.",
    ),
    key(
        "heartbeat_interval",
        "50ms",
        "Time between Raft heartbeats. An election starts after 3 to 6 missed heartbeats, so use \
         the same value on all nodes. To change it by a factor of three or more, use several \
         rolling restarts. Range: 20ms to 5s.",
    ),
    key(
        "demote_after",
        "1m",
        "How long a voter may be unresponsive before it loses its vote. It is demoted only if \
         that lets the cluster tolerate more failures, and only until it responds again. The \
         leader's value applies. Range: 5s to 30d, or `off`.",
    ),
    key(
        "demote_on_stop",
        "true",
        "Give up this node's vote before shutting down, if the cluster would otherwise lose its \
         quorum.",
    ),
    key(
        "finalize_upgrade",
        "auto",
        "When an upgrade of Botmesh becomes irreversible: `auto` or `manual`. With `auto`, the \
         cluster switches to the new protocol version once every node supports it. If any node \
         uses `manual`, you can roll back until you run `upgrade finalize`.",
    ),
    key(
        "dedupe_window",
        "7d",
        "How long message ids are remembered for deduplication. Use the same value on all \
         nodes: the leader's value applies, and a node with a different one logs a warning. \
         Range: 1s to 1y.",
    ),
    key(
        "dedupe_ids",
        "1000000",
        "Maximum number of message ids remembered for deduplication. Each uses about 50 bytes \
         of memory. If more messages than this arrive within `dedupe_window`, the oldest ids \
         are forgotten early. As with `dedupe_window`, the leader's value applies. Range: 1 to \
         100000000.",
    ),
    key(
        "snapshot_every",
        "50000",
        "Take a snapshot after this many new Raft log entries. The minimum is 50.",
    ),
    key(
        "snapshot_every_bytes",
        "64MiB",
        "Take a snapshot after the Raft log has grown by this much. The threshold is never less \
         than a quarter of the last snapshot's size. With `off`, only `snapshot_every` applies.",
    ),
    key(
        "backup_dir",
        "off",
        "Directory to which this node writes scheduled backups of the cluster. It must exist, and \
         should be on a different disk than `dir`. Several nodes may share it.",
    ),
    key("backup_interval", "1d", "Time between scheduled backups. Range: 1s to 30d."),
    key(
        "backup_keep",
        "7",
        "Number of scheduled backups that this node retains. An older backup is deleted only after \
         a new one has been verified. Range: 1 to 10000.",
    ),
    key(
        "demo_webhook",
        "true",
        "Serve the unauthenticated webhook `/webhooks/demo`. Only the `botmesh` binary and \
         programs that call `main_with` have this webhook. With an HTTP handler, the default is \
         `true` for `up` and `false` for `run`.",
    ),
    key(
        "webchat",
        "open",
        "Access to the chat page: `off`, `open` or `signed`. With `open`, anyone who knows a chat's \
         id can read that chat and write to it. With `signed`, each visitor gets a private identity.",
    ),
    key("webchat_title", "Chat with the bot", "Title of the chat page."),
    key(
        "webchat_uploads",
        "off",
        "Largest file that a visitor can send on the chat page. The maximum is 20MiB. With `off`, \
         the page accepts no files.",
    ),
    key(
        "webchat_uploads_per_visitor",
        "200MiB if signed",
        "Bytes that one visitor can upload in a day. `off` removes the limit.",
    ),
    key(
        "webchat_uploads_total",
        "2GiB if signed",
        "Total size of the stored uploads. `off` removes the limit.",
    ),
    key(
        "webchat_identity_limit",
        "60/1h",
        "New identities that one address can get from a signed chat page. The limit applies only \
         if `trusted_proxies` is set. `off` removes it.",
    ),
    key(
        "trusted_proxies",
        "none",
        "Proxies whose `X-Forwarded-For` header is trusted. Use a comma-separated list of \
         addresses and networks such as `10.0.0.0/8`, or `direct` if there is no proxy.",
    ),
    key(
        "chat_rate_limit",
        "120/1m on a signed chat page",
        "Messages that one chat can send in a period. If you set it, it applies to every \
         provider. `off` removes the limit.",
    ),
    key(
        "webchat_embed",
        "any",
        "Sites that may embed the chat page. Use `any`, `off`, or a comma-separated list of \
         origins such as `https://shop.example`.",
    ),
    key(
        "webhook_replies",
        "open",
        "Who may read a signed webhook's replies: `off`, `open` or `signed`. With `open`, anyone \
         can read them unless the webhook has a `token`. `signed` requires the token or a \
         signature.",
    ),
    key(
        "signal_token",
        "none",
        "Bearer token that enables `POST /signals/NAME` on the public listener. Set it in the \
         environment or in the configuration file, because other users can read a flag.",
    ),
    key(
        "witness",
        "false",
        "Run as a witness: a node that votes and stores data, but does not run the bot. Use one \
         as the third node if the bot runs on two machines.",
    ),
    key(
        "shutdown_timeout",
        "8s",
        "How long a graceful shutdown waits for running handlers and steps. After that they are \
         canceled, and another replica runs them again. Range: 100ms to 1d.",
    ),
    key(
        "otlp_endpoint",
        "none",
        "URL of an OpenTelemetry collector that receives traces over OTLP/HTTP. An example is \
         `http://127.0.0.1:4318`. It overrides `OTEL_EXPORTER_OTLP_ENDPOINT`, and requires the \
         `otlp` feature.",
    ),
    key(
        "log_format",
        "text",
        "Format of the log: `text` or `json`. With `json`, each line is one JSON object.",
    ),
    key(
        "log",
        "info,openraft=warn",
        "Log level (`error`, `warn`, `info`, `debug` or `trace`) or filter. A filter sets \
         levels per module, as in `info,botmesh::raft=debug`.",
    ),
];

/// Returns the setting with this name or alias.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.names().any(|known| known == name))
}

/// Returns the setting whose name is closest to `name`, if it is close enough to be a typo.
pub(super) fn nearest(name: &str) -> Option<&'static str> {
    let near = KEYS.iter().map(|key| (distance(name, key.name), key.name)).min()?;
    (near.0 <= 2.max(name.len() / 4)).then_some(near.1)
}

/// Levenshtein distance in bytes.
fn distance(a: &str, b: &str) -> usize {
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let replace = diagonal + usize::from(x != y);
            diagonal = row[j + 1];
            row[j + 1] = replace.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}
