//! A client for running a bot against a cluster in other processes, without embedding a node.
//!
//! Use it if the bot's machine should store no data, or to run many bots on a few nodes. A
//! [`RemoteGroup`] sends commands over one connection to a node, which responds after applying them
//! and pushes updates for this client's sessions in order. The store and coordinator follow the
//! same rules for leases and turns as on an embedded node, so the bot's code does not change.
//!
//! ```no_run
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! use botmesh::bot::Coordination;
//! use botmesh::coordinator::CoordinatorOptions;
//! use botmesh::provider::webhook::WebhookProvider;
//! use botmesh::raft::Secret;
//! use botmesh::remote::RemoteGroup;
//! use botmesh::store::RemoteStore;
//! use botmesh::types::Prefix;
//!
//! let nodes = ["10.0.0.1:9101", "10.0.0.2:9101", "10.0.0.3:9101"];
//! let group = RemoteGroup::connect(nodes, Secret::from_file("secret".as_ref())?).await?;
//! let store = RemoteStore::new(group.as_group(), Prefix::new("shop")?);
//! let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
//! let bot = botmesh::Bot::builder().provider(WebhookProvider::new("web"));
//! let bot = bot.store(store).coordination(coordination).build().await?;
//! # Ok(()) }
//! ```
//!
//! # Failure behavior
//!
//! - Sessions belong to the cluster, not to the connected node. If that node fails, the client
//!   connects to another one and the bot keeps its turns.
//! - The client measures its lease locally, starting just before it sends each renewal.
//! - A command that was sent but received no response has an unknown outcome, unless it is safe to
//!   resend.
//! - No supervisor watches a remote bot. If it crashes, its chats fail over after the
//!   [takeover](crate::bot::Coordination::takeover) wait if that is set, and otherwise when its
//!   lease expires.

mod connection;
mod credentials;
mod error;
mod files;
mod groups;
mod permits;
pub(crate) mod previews;
mod request_queue;
mod send_half;
mod session_cache;
mod state;
pub(crate) mod wire;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::clock::{BootInstant, Clock};
use crate::env;
use crate::group::{
    Blobs, ExecuteError, Group, PermitAnswer, Query, QueryResult, RemoteMachine, SessionReads,
    Unavailable, Wakeups,
};
use crate::machine::{Command, Machine, QueueKey, Reply};
use crate::raft::Secret;
use crate::task;
use crate::tls::client::{Client, Options};
use crate::tls::{Mode, Tls};
use crate::types::{Incarnation, NodeId, Prefix};
use error::listed;
use request_queue::{OnDisconnect, PendingRequest, WAITING_MAX};
use state::{ConnectionState, RemoteState};
use wire::{ClientMessage, ServerMessage, encode};

pub use error::RemoteError;
pub use groups::RemoteGroups;

/// How long [`RemoteGroup::connect`] tries.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take to accept a TCP connection and to encrypt it.
const LINK_TIMEOUT: Duration = Duration::from_secs(1);
/// The node itself answers when a deadline has passed, and says more; its answer needs time to come.
const ANSWER_GRACE: Duration = Duration::from_millis(100);
/// Between two attempts to wait for a change.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// After so much silence the kernel looks whether the node's machine is still there.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long a connection for permit requests may be idle. An older one may lead to a node that has since restarted.
const POOL_IDLE: Duration = Duration::from_secs(2);

/// A connection to a cluster that runs in other processes. Clones share the connection, which
/// closes when the last clone is dropped.
#[doc(alias("cluster", "client"))]
#[derive(Clone)]
pub struct RemoteGroup {
    state: Arc<RemoteState>,
    _keeper: Arc<Keeper>,
}

/// The task that keeps the connection.
struct Keeper(JoinHandle<std::convert::Infallible>);

impl Drop for Keeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl fmt::Debug for RemoteGroup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteGroup")
            .field("addresses", &self.state.addresses)
            .field("connected_to", &self.connected_to())
            .finish()
    }
}

impl RemoteGroup {
    /// Connects to a cluster through any of the given cluster listeners, such as `10.0.0.1:9101`.
    /// List all nodes so that the connection can fail over.
    ///
    /// The connection uses TLS if the node supports it, with the certificate authority derived from
    /// the cluster secret. To use a custom CA, see [`RemoteGroup::connect_with`].
    ///
    /// The connection follows a rotation of the cluster secret. A secret from [`Secret::from_file`] is reloaded
    /// when its file changes. For any other secret, call [`Secret::renew`] on a clone.
    ///
    /// # Errors
    ///
    /// Fails immediately if the address list is empty or invalid, or if every node rejects the
    /// connection permanently. Fails after 10 seconds if no node is reachable.
    pub async fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        secret: Secret,
    ) -> Result<Self, RemoteError> {
        let addresses = checked(addresses)?;
        let known = secret.accepted();
        let accepted = known.clone();
        // This takes some 30 ms of work.
        let tls = env::off_thread(move || {
            let accepted: Vec<&str> = accepted.iter().map(|secret| &**secret).collect();
            Tls::of_secrets(Mode::Prefer, &accepted, &[])
        });
        let tls = tls.await.map_err(encryption)?.map_err(encryption)?;
        Self::open(addresses, secret, known, tls).await
    }

    /// Connects like [`RemoteGroup::connect`], with a custom TLS configuration.
    pub async fn connect_with<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        secret: Secret,
        tls: Tls,
    ) -> Result<Self, RemoteError> {
        let known = secret.accepted();
        Self::open(checked(addresses)?, secret, known, tls).await
    }

    async fn open(
        addresses: Vec<String>,
        secret: Secret,
        known: Arc<[Arc<str>]>,
        tls: Tls,
    ) -> Result<Self, RemoteError> {
        let follow = credentials::follow(secret.clone(), known, tls.clone());
        let options = Options { idle_max: 0, alive: KEEPALIVE, ..Options::new(LINK_TIMEOUT) };
        let pooled = Options { idle: POOL_IDLE, ..Options::new(LINK_TIMEOUT) };
        let (http, pooled) = (Client::new(tls.clone(), options), Client::new(tls, pooled));
        let state = Arc::new(RemoteState::new(addresses, secret, http, pooled));
        let keep = connection::keep(state.clone());
        let previews = previews::keep(state.clone());
        let keeper = Arc::new(Keeper(task::spawn(async {
            tokio::select! {
                never = keep => never,
                never = follow => never,
                never = previews => never,
            }
        })));
        let group = Self { state, _keeper: keeper };
        group.wait_connected().await?;
        Ok(group)
    }

    async fn wait_connected(&self) -> Result<(), RemoteError> {
        let mut connection = self.state.connection.subscribe();
        let decided = connection.wait_for(|connection| match connection {
            ConnectionState::Connecting => false,
            ConnectionState::Connected(_) => true,
            ConnectionState::Refused(errors) => RemoteError::permanent(errors).is_some(),
        });
        // Decided or not, the state is read below.
        drop(tokio::time::timeout(CONNECT_TIMEOUT, decided).await);
        let connection = self.state.connection.borrow().clone();
        let permanent = match &connection {
            ConnectionState::Connected(_) => return Ok(()),
            ConnectionState::Refused(errors) => RemoteError::permanent(errors),
            ConnectionState::Connecting => None,
        };
        Err(permanent.unwrap_or_else(|| RemoteError::Unreachable {
            within: CONNECT_TIMEOUT,
            tried: connection.trouble(),
        }))
    }

    /// Returns the address of the connected node, or `None` while disconnected.
    pub fn connected_to(&self) -> Option<String> {
        match &*self.state.connection.borrow() {
            ConnectionState::Connected(address) => Some(address.clone()),
            ConnectionState::Connecting | ConnectionState::Refused(_) => None,
        }
    }

    /// Returns the cluster as the trait object that stores and coordinators are built from.
    pub fn as_group(&self) -> Arc<dyn Group> {
        Arc::new(self.clone())
    }

    /// Adds a request to the queue. Returns its id and where its answer comes.
    fn enqueue(
        &self,
        message: &ClientMessage,
        on_disconnect: OnDisconnect,
        deadline: BootInstant,
        takes: Option<(Incarnation, QueueKey)>,
    ) -> Result<(u64, oneshot::Receiver<ServerMessage>), Unavailable> {
        let body = encode(message);
        let bytes_max = wire::CLIENT_FRAME_BYTES_MAX - wire::HEAD_BYTES;
        if body.len() > bytes_max {
            let bytes = body.len();
            let why = format!(
                "the request of {bytes} bytes exceeds the limit of {bytes_max}; split it into \
                 smaller requests"
            );
            return Err(Unavailable::NotServing { why });
        }
        let (answer, answered) = oneshot::channel();
        let is_commit = matches!(message, ClientMessage::Execute(..) | ClientMessage::Barrier);
        let is_urgent =
            matches!(message, ClientMessage::Execute(command, _) if renews_lease(command));
        let request =
            PendingRequest { body, on_disconnect, deadline, takes, is_commit, is_urgent, answer };
        let mut requests = self.state.requests.lock();
        let id = requests.add(request).ok_or(Unavailable::Overloaded { waiting: WAITING_MAX })?;
        if let Some(writer) = &requests.writer {
            writer.ready.notify_one();
        }
        Ok((id, answered))
    }

    /// Sends a request and waits for its answer.
    async fn request(
        &self,
        message: &ClientMessage,
        on_disconnect: OnDisconnect,
        deadline: BootInstant,
        takes: Option<(Incarnation, QueueKey)>,
    ) -> ServerMessage {
        let state = &self.state;
        let began = state.clock.now();
        let not_executed = |why| ServerMessage::Executed(Err(ExecuteError::NotExecuted(why)));
        if began > deadline {
            return not_executed(Unavailable::Timeout { waited: Duration::ZERO });
        }
        let (id, answered) = match self.enqueue(message, on_disconnect, deadline, takes) {
            Ok(added) => added,
            Err(why) => return not_executed(why),
        };
        tokio::select! {
            biased;
            // A request leaves the queue with an answer, or below.
            answer = answered => answer.unwrap_or(ServerMessage::GoingAway),
            () = state.clock.sleep_until(deadline + ANSWER_GRACE) => {
                let was_sent = state.requests.lock().forget(id);
                let waited = state.clock.now() - began;
                let why = match &*state.connection.borrow() {
                    ConnectionState::Connected(_) => Unavailable::Timeout { waited },
                    connection => Unavailable::NotServing { why: connection.trouble() },
                };
                match was_sent {
                    true => ServerMessage::Executed(Err(ExecuteError::OutcomeUnknown(why))),
                    false => not_executed(why),
                }
            }
        }
    }

    async fn run_query(
        &self,
        query: Query,
        deadline: BootInstant,
    ) -> Result<QueryResult, Unavailable> {
        let message = ClientMessage::Query(query);
        match self.request(&message, OnDisconnect::Retry, deadline, None).await {
            ServerMessage::Result(result) => Ok(result),
            other => Err(reason(other)),
        }
    }

    async fn run_command(
        &self,
        command: Command,
        may_wait: Duration,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        let on_disconnect = OnDisconnect::of(&command);
        let takes = match &command {
            Command::TakeTicket { session, queue, .. } => Some((*session, queue.clone())),
            _ => None,
        };
        let may_wait_ms = u32::try_from(may_wait.as_millis()).unwrap_or(u32::MAX);
        let message = ClientMessage::Execute(command, may_wait_ms);
        match self.request(&message, on_disconnect, deadline, takes).await {
            ServerMessage::Executed(answer) => answer,
            other => Err(ExecuteError::OutcomeUnknown(reason(other))),
        }
    }
}

fn renews_lease(command: &Command) -> bool {
    matches!(
        command,
        Command::RenewSession { .. } | Command::RenewLock { .. } | Command::SetTakeover { .. }
    )
}

fn encryption(error: impl fmt::Display) -> RemoteError {
    RemoteError::Encryption { why: error.to_string() }
}

/// Why a request was not answered as it should be.
fn reason(answer: ServerMessage) -> Unavailable {
    match answer {
        ServerMessage::Barrier(Err(why))
        | ServerMessage::Executed(Err(
            ExecuteError::NotExecuted(why) | ExecuteError::OutcomeUnknown(why),
        )) => why,
        _ => {
            let why = "the node's response does not match the request; this is a bug in Botmesh"
                .to_owned();
            Unavailable::NotServing { why }
        }
    }
}

/// The addresses, if all can be some.
fn checked<A: Into<String>>(
    addresses: impl IntoIterator<Item = A>,
) -> Result<Vec<String>, RemoteError> {
    let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
    if addresses.is_empty() {
        return Err(RemoteError::NoAddress);
    }
    match addresses.iter().find(|address| !is_address(address)) {
        Some(address) => Err(RemoteError::Address { address: address.clone() }),
        None => Ok(addresses),
    }
}

fn is_address(text: &str) -> bool {
    let url = reqwest::Url::parse(&format!("http://{text}"));
    let port = text.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
    // Host and port alone: no path and no user.
    let bare = !text.contains(['/', '@', '?', '#']);
    bare && port.is_some_and(|port| port > 0) && url.is_ok_and(|url| url.has_host())
}

impl ConnectionState {
    /// Why there is no connection, in words.
    fn trouble(&self) -> String {
        match self {
            Self::Refused(errors) => format!("no node accepted the connection: {}", listed(errors)),
            Self::Connecting | Self::Connected(_) => "not connected to any node yet".to_owned(),
        }
    }
}

#[async_trait]
impl Group for RemoteGroup {
    fn outage(&self) -> Option<Unavailable> {
        let connection = self.state.connection.borrow();
        let is_refused = matches!(*connection, ConnectionState::Refused(_));
        is_refused.then(|| Unavailable::NotServing { why: connection.trouble() })
    }

    /// Returns a placeholder, because the client is not tied to any one node.
    fn node_id(&self) -> NodeId {
        0
    }

    fn clock(&self) -> &dyn Clock {
        &self.state.clock
    }

    async fn execute(
        &self,
        command: Command,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        self.run_command(command, Duration::ZERO, deadline).await
    }

    async fn execute_by(
        &self,
        command: Command,
        latest: BootInstant,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        self.run_command(command, latest - self.state.clock.now(), deadline).await
    }

    async fn barrier(&self, deadline: BootInstant) -> Result<(), Unavailable> {
        let message = ClientMessage::Barrier;
        match self.request(&message, OnDisconnect::Retry, deadline, None).await {
            ServerMessage::Barrier(Ok(())) => Ok(()),
            other => Err(reason(other)),
        }
    }

    async fn permit(
        &self,
        session: Incarnation,
        deadline: BootInstant,
    ) -> Result<PermitAnswer, Unavailable> {
        permits::request(&self.state, session, deadline).await
    }

    fn read(&self, look: &mut dyn FnMut(&Machine)) {
        look(&self.state.empty);
    }

    fn wakeups(&self) -> &Wakeups {
        &self.state.wakeups
    }

    fn is_durable(&self) -> bool {
        true
    }

    fn command_level(&self) -> u32 {
        self.state.level()
    }

    fn namespace_level(&self, prefix: &Prefix) -> u32 {
        self.state.sessions.lock().namespace_level(prefix)
    }

    fn time_ms(&self) -> u64 {
        self.state.time_ms()
    }

    fn blobs(&self) -> Option<&dyn Blobs> {
        Some(self)
    }

    fn remote_machine(&self) -> Option<&dyn RemoteMachine> {
        Some(self)
    }
}

/// A request that may be answered days later. If it is dropped before, the node stops looking.
struct Waiting<'a> {
    state: &'a RemoteState,
    id: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut requests = self.state.requests.lock();
        if requests.forget(self.id) {
            requests.notify_node(encode(&ClientMessage::Cancel(self.id)));
            if let Some(writer) = &requests.writer {
                writer.ready.notify_one();
            }
        }
    }
}

#[async_trait]
impl RemoteMachine for RemoteGroup {
    fn read_session(&self, read: &mut dyn FnMut(&dyn SessionReads)) {
        read(&*self.state.sessions.lock());
    }

    async fn query(&self, query: Query, deadline: BootInstant) -> Result<QueryResult, Unavailable> {
        let Query::Rows { mut from, mut after, mut limit } = query else {
            return self.run_query(query, deadline).await;
        };
        // A node ends a page where a frame would become too long.
        let mut all = Vec::new();
        loop {
            let page = Query::Rows { from: from.clone(), after, limit };
            let rows = match self.run_query(page, deadline).await? {
                QueryResult::Rows(rows) => rows,
                other => return Ok(other),
            };
            let bytes: usize = rows.iter().map(|(_, row)| row.value.len()).sum();
            limit = limit.saturating_sub(rows.len());
            if let Some((last, _)) = rows.last() {
                (from, after) = (last.clone(), true);
            }
            all.extend(rows);
            if limit == 0 || bytes < wire::PAGE_BYTES_MAX {
                return Ok(QueryResult::Rows(all));
            }
        }
    }

    async fn wait_for_change(&self, query: Query, seen: QueryResult) -> QueryResult {
        let message = ClientMessage::WaitForChange(query, seen);
        loop {
            let never = BootInstant::never();
            if let Ok((id, answered)) = self.enqueue(&message, OnDisconnect::Retry, never, None) {
                let waiting = Waiting { state: &self.state, id };
                let answer = answered.await;
                drop(waiting);
                if let Ok(ServerMessage::Result(result)) = answer {
                    return result;
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn l8_what_is_no_address_is_refused_by_name() {
        for wrong in ["", "10.0.0.1", "10.0.0.1:", ":9101", "http://a:1", "a:1/x", "u@a:1", "a:0"] {
            let refused = RemoteGroup::connect([wrong], Secret::random()).await.unwrap_err();
            assert_eq!(refused, RemoteError::Address { address: wrong.to_owned() });
        }
        assert!(is_address("10.0.0.1:9101") && is_address("n1.bots:9101") && is_address("[::1]:1"));
        let nobody: [&str; 0] = [];
        let refused = RemoteGroup::connect(nobody, Secret::random()).await.unwrap_err();
        assert_eq!(refused, RemoteError::NoAddress);
    }
}
