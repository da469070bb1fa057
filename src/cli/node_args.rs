//! Arguments that several verbs share: a node's settings, and how a running node is reached.

use clap::Args;

use crate::config::Layers;

/// `run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// What people call this node; unique in the group
    #[arg(long)]
    name: Option<String>,
    /// Its data directory
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// Listener for webhooks and the chat page
    #[arg(long, value_name = "ADDR")]
    public: Option<String>,
    /// Listener for peers and operators
    #[arg(long, value_name = "ADDR")]
    cluster: Option<String>,
    /// How peers reach the cluster listener, where that is not its own address
    #[arg(long, value_name = "HOST:PORT")]
    advertise: Option<String>,
    /// File with the cluster secret; DIR/secret by default
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// Where the demo webhook POSTs its replies
    #[arg(long, value_name = "URL")]
    reply_url: Option<String>,
    /// How long this replica keeps its chats when it falls silent
    #[arg(long, value_name = "TIME")]
    lease: Option<String>,
    /// Found a new group of one. A member that restarts needs none of these three
    #[arg(long)]
    bootstrap: bool,
    /// Join the group of this member
    #[arg(long, value_name = "HOST:PORT")]
    join: Option<String>,
    /// Found or join a group together with --peers, once N of them are there
    #[arg(long, value_name = "N")]
    bootstrap_expect: Option<String>,
    /// Cluster addresses of all that start together, the own included
    #[arg(long, value_name = "A,B,C")]
    peers: Option<String>,
    /// Public addresses of all nodes, for the chat page
    #[arg(long, value_name = "A,B,C")]
    public_peers: Option<String>,
    /// Give each message a turn of its own, also where nobody else wants its chat
    #[arg(long)]
    no_sticky: bool,
    /// Vote and keep the log, and run no bot: the third of two machines
    #[arg(long)]
    witness: bool,
    /// Said by `up`: whoever ends this process may count on its being started again
    #[arg(long, hide = true)]
    under_up: bool,
    #[command(flatten)]
    tuning: TuningArgs,
}

/// How a node works, whichever verb starts it.
#[derive(Debug, Args)]
pub(crate) struct TuningArgs {
    /// How long a message waits for its turn before an error is raised
    #[arg(long, value_name = "TIME")]
    turn_wait: Option<String>,
    /// How long one step may run
    #[arg(long, value_name = "TIME")]
    settle: Option<String>,
    /// Free space below which the node takes nothing more, or `off`
    #[arg(long, value_name = "SIZE")]
    disk_low_water: Option<String>,
    /// Time between two heartbeats, alike on all nodes
    #[arg(long, value_name = "TIME")]
    beat: Option<String>,
    /// How long a member may be silent before it loses its vote, or `off`
    #[arg(long, value_name = "TIME")]
    demote_after: Option<String>,
    /// Keep the vote at a stop, also where that costs the group its majority
    #[arg(long)]
    no_demote_on_stop: bool,
    /// How long a message id is recognised, alike on all nodes
    #[arg(long, value_name = "TIME")]
    dedupe_window: Option<String>,
    /// Message ids recognised at most, alike on all nodes
    #[arg(long, value_name = "N")]
    dedupe_ids: Option<String>,
    /// Log entries after which a snapshot is built
    #[arg(long, value_name = "N")]
    snapshot_every: Option<String>,
    /// Bytes of log after which a snapshot is built
    #[arg(long, value_name = "BYTES")]
    snapshot_every_bytes: Option<String>,
    /// Close `/webhooks/demo`, which takes what anybody posts who reaches it
    #[arg(long)]
    no_demo_webhook: bool,
    /// Access to the chat page: off, open or signed
    #[arg(long, value_name = "MODE")]
    webchat: Option<String>,
    /// Access to the reply list of a signed webhook: off, open or signed
    #[arg(long, value_name = "MODE")]
    webhook_replies: Option<String>,
    /// How long a stop waits for steps that run
    #[arg(long, value_name = "TIME")]
    stop_within: Option<String>,
    #[command(flatten)]
    tls: TlsArgs,
}

/// Encryption, of nodes and of who asks them.
#[derive(Debug, Args)]
pub(crate) struct TlsArgs {
    /// Encrypt what nodes and operators say: off, prefer or require
    #[arg(long, value_name = "MODE")]
    tls: Option<String>,
    /// Certificate of an authority of your own; by default one is made of the secret
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<String>,
    /// Its key
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,
    /// The authorities that are believed
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
}

/// What calls on a running node need.
#[derive(Debug, Args)]
pub(crate) struct CallArgs {
    /// Cluster listener of the node to ask
    #[arg(long, value_name = "ADDR")]
    cluster: Option<String>,
    /// File with the cluster secret; DIR/secret by default
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// The directory of `up`, to find the secret in
    #[arg(long, value_name = "DIR")]
    dir: Option<String>,
    /// Print the answer as JSON
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    tls: TlsArgs,
}

/// `leave`.
#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// Which node, by id or name; the one that is asked where not given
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
        self.tuning.layer(layers);
    }
}

impl TuningArgs {
    pub(crate) fn layer(&self, layers: &mut Layers) {
        layers.flag("turn_wait", self.turn_wait.clone());
        layers.flag("settle", self.settle.clone());
        layers.flag("disk_low_water", self.disk_low_water.clone());
        layers.flag("beat", self.beat.clone());
        layers.flag("demote_after", self.demote_after.clone());
        layers.flag("demote_on_stop", self.no_demote_on_stop.then(|| "false".to_owned()));
        layers.flag("dedupe_window", self.dedupe_window.clone());
        layers.flag("dedupe_ids", self.dedupe_ids.clone());
        layers.flag("snapshot_every", self.snapshot_every.clone());
        layers.flag("snapshot_every_bytes", self.snapshot_every_bytes.clone());
        layers.flag("demo_webhook", self.no_demo_webhook.then(|| "false".to_owned()));
        layers.flag("webchat", self.webchat.clone());
        layers.flag("webhook_replies", self.webhook_replies.clone());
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
