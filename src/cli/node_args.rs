//! Arguments that several subcommands share: a node's settings, and how to reach a running node.
//!
//! A flag without a doc comment gets its help text from its setting in `config::KEYS`. Former names
//! are separate hidden flags, so that giving both names with different values can be rejected.

use clap::Args;

use crate::config::Layers;

/// `run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[arg(long)]
    name: Option<String>,
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    #[arg(long, value_name = "ADDR")]
    public: Option<String>,
    #[arg(long, value_name = "ADDR")]
    cluster: Option<String>,
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    #[arg(long, value_name = "URL")]
    reply_url: Option<String>,
    #[arg(long, value_name = "TIME")]
    lease: Option<String>,
    #[arg(long)]
    bootstrap: bool,
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,
    #[arg(long, value_name = "N")]
    bootstrap_expect: Option<String>,
    #[arg(long, value_name = "A,B,C")]
    peers: Option<String>,
    #[arg(long, value_name = "A,B,C")]
    public_peers: Option<String>,
    /// Release ownership of a chat after each message, even if no other replica needs it
    #[arg(long)]
    no_sticky: bool,
    #[arg(long)]
    witness: bool,
    /// Serve the unauthenticated webhook `/webhooks/demo` even with an HTTP handler
    #[arg(long, conflicts_with = "no_demo_webhook")]
    demo_webhook: bool,
    /// Passed by `up` if it restarts this process when it exits
    #[arg(long, hide = true)]
    under_up: bool,
    #[command(flatten)]
    tuning: TuningArgs,
}

/// Selects an HTTP handler, in the subcommands that run the bot.
#[derive(Debug, Args)]
pub(crate) struct HandlerArgs {
    #[arg(long, value_name = "URL")]
    pub(crate) handler_url: Option<String>,
    #[arg(long, value_name = "SECRET")]
    handler_secret: Option<String>,
    #[arg(long, value_name = "FILE")]
    handler_secret_file: Option<String>,
    #[arg(long, value_name = "URL")]
    pub(crate) handler_turn_url: Option<String>,
    /// Command that serves an HTTP handler on the port in its PORT variable, such as `python bot.py`
    #[arg(last = true, value_name = "COMMAND")]
    pub(crate) handler_command: Vec<String>,
}

/// How a node works, whichever verb starts it.
#[derive(Debug, Args)]
pub(crate) struct TuningArgs {
    #[arg(long, value_name = "TIME")]
    takeover: Option<String>,
    #[arg(long, value_name = "TIME")]
    turn_wait: Option<String>,
    #[arg(long, value_name = "TIME")]
    step_timeout: Option<String>,
    #[arg(long, hide = true)]
    settle: Option<String>,
    #[arg(long, value_name = "SIZE")]
    disk_low_water: Option<String>,
    #[arg(long, value_name = "TIME")]
    heartbeat_interval: Option<String>,
    #[arg(long, hide = true)]
    beat: Option<String>,
    #[arg(long, value_name = "TIME")]
    demote_after: Option<String>,
    /// Keep this node's vote when shutting down, even if the cluster then loses its quorum
    #[arg(long)]
    no_demote_on_stop: bool,
    #[arg(long, value_name = "MODE")]
    finalize_upgrade: Option<String>,
    #[arg(long, value_name = "TIME")]
    dedupe_window: Option<String>,
    #[arg(long, value_name = "N")]
    dedupe_ids: Option<String>,
    #[arg(long, value_name = "N")]
    snapshot_every: Option<String>,
    #[arg(long, value_name = "SIZE")]
    snapshot_every_bytes: Option<String>,
    #[arg(long, value_name = "DIR")]
    backup_dir: Option<String>,
    #[arg(long, value_name = "TIME")]
    backup_interval: Option<String>,
    #[arg(long, value_name = "N")]
    backup_keep: Option<String>,
    /// Disable the unauthenticated webhook `/webhooks/demo`
    #[arg(long)]
    no_demo_webhook: bool,
    #[arg(long, value_name = "MODE")]
    webchat: Option<String>,
    #[arg(long, value_name = "TEXT")]
    webchat_title: Option<String>,
    #[arg(long, value_name = "SIZE")]
    webchat_uploads: Option<String>,
    #[arg(long, value_name = "SIZE")]
    webchat_uploads_per_visitor: Option<String>,
    #[arg(long, value_name = "SIZE")]
    webchat_uploads_total: Option<String>,
    #[arg(long, value_name = "RATE")]
    webchat_identity_limit: Option<String>,
    #[arg(long, value_name = "NETWORKS")]
    trusted_proxies: Option<String>,
    #[arg(long, value_name = "RATE")]
    chat_rate_limit: Option<String>,
    #[arg(long, value_name = "ORIGINS")]
    webchat_embed: Option<String>,
    #[arg(long, value_name = "MODE")]
    webhook_replies: Option<String>,
    #[arg(long, value_name = "URL")]
    otlp_endpoint: Option<String>,
    #[arg(long, value_name = "TOKEN")]
    signal_token: Option<String>,
    #[arg(long, value_name = "TIME")]
    shutdown_timeout: Option<String>,
    #[arg(long, hide = true)]
    stop_within: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Encryption, of nodes and of who asks them.
#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    #[arg(long, value_name = "MODE")]
    tls: Option<String>,
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<String>,
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
}

/// What calls on a running node need.
#[derive(Debug, Args)]
pub(crate) struct CallArgs {
    /// Cluster address of the node to connect to [default: 127.0.0.1:9101]
    #[arg(long, value_name = "ADDR")]
    cluster: Option<String>,
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// Data directory that contains the cluster secret [default: .botmesh]
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

/// `leave`.
#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Id or name of the node [default: the node at --cluster]
    #[arg(value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) call: CallArgs,
}

impl RunArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        layers.flag("name", self.name.clone());
        layers.flag("dir", self.dir.clone());
        layers.flag("public", self.public.clone());
        layers.flag("cluster", self.cluster.clone());
        layers.flag("advertise", self.advertise.clone());
        layers.flag("secret_file", self.secret_file.clone());
        layers.flag("reply_url", self.reply_url.clone());
        layers.flag("lease", self.lease.clone());
        layers.flag("bootstrap", self.bootstrap.then(|| "true".to_owned()));
        layers.flag("join", self.join.clone());
        layers.flag("bootstrap_expect", self.bootstrap_expect.clone());
        layers.flag("peers", self.peers.clone());
        layers.flag("public_peers", self.public_peers.clone());
        layers.flag("witness", self.witness.then(|| "true".to_owned()));
        layers.flag("sticky", self.no_sticky.then(|| "false".to_owned()));
        layers.flag("demo_webhook", self.demo_webhook.then(|| "true".to_owned()));
        self.tuning.layer(layers);
    }
}

impl HandlerArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        layers.flag("handler_url", self.handler_url.clone());
        layers.flag("handler_secret", self.handler_secret.clone());
        layers.flag("handler_secret_file", self.handler_secret_file.clone());
        layers.flag("handler_turn_url", self.handler_turn_url.clone());
    }
}

impl TuningArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        layers.flag("takeover", self.takeover.clone());
        layers.flag("turn_wait", self.turn_wait.clone());
        layers.flag("step_timeout", self.step_timeout.clone());
        layers.flag("settle", self.settle.clone());
        layers.flag("disk_low_water", self.disk_low_water.clone());
        layers.flag("heartbeat_interval", self.heartbeat_interval.clone());
        layers.flag("beat", self.beat.clone());
        layers.flag("demote_after", self.demote_after.clone());
        layers.flag("demote_on_stop", self.no_demote_on_stop.then(|| "false".to_owned()));
        layers.flag("finalize_upgrade", self.finalize_upgrade.clone());
        layers.flag("dedupe_window", self.dedupe_window.clone());
        layers.flag("dedupe_ids", self.dedupe_ids.clone());
        layers.flag("snapshot_every", self.snapshot_every.clone());
        layers.flag("snapshot_every_bytes", self.snapshot_every_bytes.clone());
        layers.flag("backup_dir", self.backup_dir.clone());
        layers.flag("backup_interval", self.backup_interval.clone());
        layers.flag("backup_keep", self.backup_keep.clone());
        layers.flag("demo_webhook", self.no_demo_webhook.then(|| "false".to_owned()));
        layers.flag("webchat", self.webchat.clone());
        layers.flag("webchat_title", self.webchat_title.clone());
        layers.flag("webchat_uploads", self.webchat_uploads.clone());
        layers.flag("webchat_uploads_per_visitor", self.webchat_uploads_per_visitor.clone());
        layers.flag("webchat_uploads_total", self.webchat_uploads_total.clone());
        layers.flag("webchat_identity_limit", self.webchat_identity_limit.clone());
        layers.flag("trusted_proxies", self.trusted_proxies.clone());
        layers.flag("chat_rate_limit", self.chat_rate_limit.clone());
        layers.flag("webchat_embed", self.webchat_embed.clone());
        layers.flag("webhook_replies", self.webhook_replies.clone());
        layers.flag("otlp_endpoint", self.otlp_endpoint.clone());
        layers.flag("signal_token", self.signal_token.clone());
        layers.flag("shutdown_timeout", self.shutdown_timeout.clone());
        layers.flag("stop_within", self.stop_within.clone());
        self.tls.layer(layers);
    }
}

impl TlsArgs {
    fn layer(&self, layers: &mut Layers) {
        layers.flag("tls", self.tls.clone());
        layers.flag("tls_cert", self.tls_cert.clone());
        layers.flag("tls_key", self.tls_key.clone());
        layers.flag("tls_ca", self.tls_ca.clone());
    }
}

impl CallArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        self.tls.layer(layers);
        layers.flag("cluster", self.cluster.clone());
        layers.flag("secret_file", self.secret_file.clone());
        layers.flag("dir", self.dir.clone());
    }
}
