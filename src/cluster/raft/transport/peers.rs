//! A node among its peers: who it is to them, whom it heard lately, and the connections to them.
//!
//! One HTTP client per kind of traffic, so that a large append or a snapshot delays no heartbeat
//! (HTTP/1.1 answers in order). Each request has a deadline of its own; connections idle for two
//! seconds are dropped, because a dead one in the pool starves a restarted peer.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::HeaderValue;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use reqwest::header::AUTHORIZATION;
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::commit_notice::Askers;
use super::frames::Notes;
use super::request_error::RequestError;
use super::secret::Secret;
use super::wire;
use super::wire::{Header, Refusal};
use crate::clock::{BootInstant, Clock};
use crate::codec::Kind;
use crate::raft::membership::claim_outcome::Claims;
use crate::raft::membership::condition::{self, Conditions};
use crate::raft::membership::levels::Levels;
use crate::raft::membership::liveness::Liveness;
use crate::raft::membership::{claim_outcome, levels, liveness};
use crate::raft::node::options::NodeOptions;
use crate::raft::storage::data_dir::DataDir;
use crate::raft::time::group_time::GroupTime;
use crate::raft::time::renewal_age;
use crate::raft::time::renewal_age::PeerClocks;
use crate::types::NodeId;
use crate::{env, tls, watch};

/// How long a connection may lie idle.
const IDLE: Duration = Duration::from_secs(2);
/// How long a stream on which nothing is said may be silent before the kernel looks whether the
/// other end is there.
const ALIVE: Duration = Duration::from_secs(10);

/// For how long somebody heard counts as reachable.
pub(crate) const REACHABLE: Duration = Duration::from_millis(1500);

/// Kinds of traffic; each has its own connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrafficClass {
    /// Heartbeats, votes, read indexes: small and urgent.
    Beat,
    /// Log entries.
    Append,
    /// Snapshots.
    Snapshot,
    /// Forwarded batches and administration.
    Forward,
    /// What is kept open, each on a connection of its own: streams that end with the leader's process, and
    /// those that carry log entries.
    Attend,
}

/// The HTTP clients of a node.
#[derive(Clone, Debug)]
pub(crate) struct Clients {
    secret: Secret,
    beat: tls::client::Client,
    append: tls::client::Client,
    snapshot: tls::client::Client,
    forward: tls::client::Client,
    attend: tls::client::Client,
    #[cfg(feature = "test-util")]
    simulated: Option<crate::raft::simulated::SimHost>,
}

impl Clients {
    /// Builds the clients. All show the secret.
    pub(crate) fn new(options: &NodeOptions) -> Self {
        let usual = tls::client::Options {
            idle: IDLE,
            hosts: options.hosts.clone().into(),
            ..tls::client::Options::new(options.timing.connect)
        };
        let client = |options: &tls::client::Options, tls: &tls::Tls| {
            tls::client::Client::new(tls.clone(), options.clone())
        };
        let attend = tls::client::Options { idle_max: 0, alive: ALIVE, ..usual.clone() };
        Self {
            secret: options.secret.clone(),
            beat: client(&usual, &options.tls),
            append: client(&usual, &options.tls),
            snapshot: client(&usual, &options.tls),
            forward: client(&usual, &options.tls),
            attend: client(&attend, &options.tls),
            #[cfg(feature = "test-util")]
            simulated: options.simulated.clone(),
        }
    }

    /// Makes requests.
    pub(crate) fn requests(&self) -> &Client {
        tls::client::requests()
    }

    /// Sends a request and returns once the head of the answer is there.
    pub(crate) async fn send(
        &self,
        lane: TrafficClass,
        request: RequestBuilder,
    ) -> Result<Response, RequestError> {
        let mut request = request.build()?;
        #[cfg(feature = "test-util")]
        if let Some(place) = &self.simulated {
            return place.send(request).await;
        }
        // A secret is printable ASCII: that is checked when it is taken.
        let mut bearer = HeaderValue::from_str(&self.secret.bearer())
            .expect("a checked secret is a valid header value");
        bearer.set_sensitive(true);
        request.headers_mut().insert(AUTHORIZATION, bearer);
        let client = match lane {
            TrafficClass::Beat => &self.beat,
            TrafficClass::Append => &self.append,
            TrafficClass::Snapshot => &self.snapshot,
            TrafficClass::Forward => &self.forward,
            TrafficClass::Attend => &self.attend,
        };
        Ok(client.execute(request).await?)
    }
}

/// Why a call to a peer has no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// No connection: it was certainly not executed.
    #[error("cannot connect to {address}: {why}")]
    Connect {
        /// Where to.
        address: String,
        /// Why.
        why: String,
    },
    /// The peer refused it: it was certainly not executed.
    #[error("{address} rejected the request: {refusal}")]
    Refused {
        /// Who.
        address: String,
        /// Why.
        refusal: Refusal,
    },
    /// It may have been executed.
    #[error("{address} did not respond within {within:?}")]
    Timeout {
        /// Who.
        address: String,
        /// How long was waited.
        within: Duration,
    },
    /// It may have been executed.
    #[error("no valid response from {address}: {why}")]
    Broken {
        /// Who.
        address: String,
        /// Why.
        why: String,
    },
}

impl CallError {
    /// Whether the peer runs a version that does not have the route.
    pub(crate) fn is_unknown_route(&self) -> bool {
        matches!(self, Self::Broken { why, .. } if why.ends_with(&StatusCode::NOT_FOUND.to_string()))
    }

    /// Whether the peer has certainly done nothing.
    pub(crate) fn not_executed(&self) -> bool {
        match self {
            Self::Connect { .. } => true,
            // A failure may have come half-way.
            Self::Refused { refusal, .. } => !matches!(refusal, Refusal::Failed { .. }),
            Self::Timeout { .. } | Self::Broken { .. } => false,
        }
    }
}

/// This node as its peers see it.
#[derive(Debug)]
pub(crate) struct Peers {
    /// The group.
    pub(crate) cluster: Uuid,
    /// This node's id.
    pub(crate) id: NodeId,
    dir: DataDir,
    clients: Clients,
    clock: Arc<dyn Clock>,
    /// What the wall clocks of this node and its peers show.
    pub(crate) time: GroupTime,
    /// How long ago it was what a peer names by its boot clock.
    pub(crate) clocks: PeerClocks,
    /// Which commands this node's program and those of its peers understand.
    pub(crate) levels: Levels,
    /// Who of the members answers, and what the group stands.
    pub(crate) liveness: Liveness,
    /// Which of them accept entries and hold the stored files.
    pub(crate) conditions: Conditions,
    /// Who of them has somebody waiting for commits.
    pub(crate) askers: Askers,
    /// When a checked message of each peer last came. A plain mutex: held for a map access.
    heard: Mutex<HashMap<NodeId, BootInstant>>,
    /// Where each peer is, as the membership or the peer itself said last.
    book: Mutex<HashMap<NodeId, String>>,
    /// Where this node is.
    address: String,
    /// Set once a peer said that this directory was restored or copied: from then on this node
    /// neither votes nor acknowledges.
    doubt: OnceLock<String>,
    /// Set once the directory is known to be a copy of one that is in use, and is marked as one.
    copied: watch::Sender<Option<String>>,
    /// Members that come from other addresses than the known ones.
    pub(crate) claims: Claims,
    /// One peer's boot is written at a time, and whoever waits for that holds no thread.
    recording: Arc<tokio::sync::Mutex<()>>,
    warned_of_other_cluster: Mutex<Option<BootInstant>>,
}

impl Peers {
    pub(crate) fn new(
        cluster: Uuid,
        id: NodeId,
        dir: DataDir,
        clients: Clients,
        clock: Arc<dyn Clock>,
        address: String,
        levels: Levels,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster,
            id,
            dir,
            clients,
            time: GroupTime::new(clock.clone()),
            clocks: PeerClocks::new(clock.clone()),
            clock,
            levels,
            liveness: Liveness::default(),
            conditions: Conditions::default(),
            askers: Askers::default(),
            heard: Mutex::default(),
            book: Mutex::default(),
            address,
            doubt: OnceLock::new(),
            copied: watch::channel(None).0,
            claims: Claims::default(),
            recording: Arc::default(),
            warned_of_other_cluster: Mutex::default(),
        })
    }

    /// The header of a message to `to`.
    pub(crate) fn header(&self, to: NodeId) -> Header {
        let boot = self.dir.boot();
        Header {
            cluster: self.cluster,
            from: self.id,
            to,
            boot: boot.counter,
            nonce: boot.nonce,
            address: self.address.clone(),
            wall_ms: self.time.own_ms(),
        }
    }

    /// Why this node must not take part, where that is so.
    pub(crate) fn doubt(&self) -> Option<&str> {
        self.doubt.get().map(String::as_str)
    }

    /// Why this node's directory is a copy of one that is in use, where that was found out.
    pub(crate) fn watch_copied(&self) -> watch::Receiver<Option<String>> {
        self.copied.subscribe()
    }

    /// Checks who a message is from and for. Answers whether the sender's process is known; a new one
    /// has to be [recorded](Peers::record) before anything of it is acted on.
    pub(crate) fn check(&self, header: &Header) -> Result<bool, Refusal> {
        if header.cluster != self.cluster {
            self.warn_of_other_cluster(header);
            return Err(Refusal::WrongCluster { ours: self.cluster, theirs: header.cluster });
        }
        if header.to != self.id {
            return Err(Refusal::WrongNode { ours: self.id, meant: header.to });
        }
        if let Some(doubt) = self.doubt() {
            return Err(Refusal::NotServing { why: doubt.to_owned() });
        }
        match self.dir.seen(header.from, header.boot, header.nonce) {
            Some(seen) => seen.map(|()| true).map_err(Refusal::from),
            None => Ok(false),
        }
    }

    /// After a restore or recovery, this is how a surviving node of the old cluster shows.
    fn warn_of_other_cluster(&self, header: &Header) {
        let (now, mut warned) = (self.clock.now(), self.warned_of_other_cluster.lock());
        if warned.is_none_or(|at| now - at >= Duration::from_secs(60)) {
            *warned = Some(now);
            warn!(
                address = header.address, cluster = %header.cluster,
                "a node of another cluster is contacting this node; if this cluster was restored \
                 from that one, stop its nodes, or both clusters will process messages"
            );
        }
    }

    /// Records the boot of a sender durably. The disk may hang: nothing else waits for it.
    pub(crate) fn record<'a>(&'a self, header: &'a Header) -> BoxFuture<'a, Result<(), Refusal>> {
        Box::pin(async move {
            let one_writer = self.recording.clone().lock_owned().await;
            let (dir, from, boot, nonce) =
                (self.dir.clone(), header.from, header.boot, header.nonce);
            // Whoever asked may have given up by the time it is written.
            let written = env::off_thread(move || {
                let _one_writer = one_writer;
                dir.meet(from, boot, nonce)
            });
            let failed = |why: String| Refusal::Failed { why };
            let met = written.await.map_err(|error| failed(error.to_string()))?;
            met.map_err(|error| failed(error.to_string()))?.map_err(Refusal::from)
        })
    }

    /// Takes note of the sender of a message that has passed every check.
    pub(crate) fn heard(&self, header: &Header) {
        self.heard.lock().insert(header.from, self.clock.now());
        self.time.heard(header.from, header.wall_ms);
        self.levels.met(header.from, header.nonce);
        self.liveness.met(header.from, header.nonce);
        self.note_address(header.from, &header.address);
    }

    /// Checks and takes note of who has answered. It was asked at the address where the peer is known,
    /// so it needs no further proof of being there.
    pub(crate) async fn answered(&self, header: &Header) -> Result<(), Refusal> {
        if !self.check(header)? {
            self.record(header).await?;
        }
        self.heard(header);
        Ok(())
    }

    /// Takes note of where a peer is.
    pub(crate) fn note_address(&self, peer: NodeId, address: &str) {
        let mut book = self.book.lock();
        if book.get(&peer).is_none_or(|known| known != address) {
            book.insert(peer, address.to_owned());
        }
    }

    /// Where a peer is, as far as anybody said.
    pub(crate) fn address(&self, peer: NodeId) -> Option<String> {
        self.book.lock().get(&peer).cloned()
    }

    /// Whether this peer was heard within `within`.
    pub(crate) fn heard_within(&self, peer: NodeId, within: Duration) -> bool {
        if peer == self.id {
            return true;
        }
        let heard = self.heard.lock().get(&peer).copied();
        heard.is_some_and(|at| self.clock.now() - at <= within)
    }

    /// See [`Clients::requests`].
    pub(crate) fn requests(&self) -> &Client {
        self.clients.requests()
    }

    /// See [`Clients::send`].
    pub(crate) async fn send(
        &self,
        lane: TrafficClass,
        request: RequestBuilder,
    ) -> Result<Response, RequestError> {
        self.clients.send(lane, request).await
    }

    /// Asks a peer and waits for its checked answer.
    pub(crate) async fn call<Q, A>(
        &self,
        lane: TrafficClass,
        to: (NodeId, &str),
        path: &str,
        question: &Q,
        within: Duration,
    ) -> Result<A, CallError>
    where
        Q: Serialize,
        A: DeserializeOwned,
    {
        self.call_with(lane, to, path, question, within, None).await
    }

    /// As [`Peers::call`], with a header of this name, which programs that do not know it pass over.
    pub(crate) async fn call_with<Q, A>(
        &self,
        lane: TrafficClass,
        (to, address): (NodeId, &str),
        path: &str,
        question: &Q,
        within: Duration,
        header: Option<(&'static str, HeaderValue)>,
    ) -> Result<A, CallError>
    where
        Q: Serialize,
        A: DeserializeOwned,
    {
        let body = wire::seal(Kind::Request, &self.header(to), question);
        let within = allowed(within, body.len());
        let mut request = self
            .requests()
            .post(format!("http://{address}{path}"))
            .timeout(within)
            .header(levels::HEADER, self.levels.announcement())
            .body(body);
        if let Some((name, value)) = header {
            request = request.header(name, value);
        }
        if let Some(said) = self.liveness.says() {
            request = request.header(liveness::HEADER, said);
            if let Some(verdict) = self.conditions.announcement() {
                request = request.header(condition::VERDICT_HEADER, verdict);
            }
        }
        let response = self.clients.send(lane, request).await;
        let response = response.map_err(|lost| failed(address, within, lost))?;
        self.answer(response, to, address, within).await
    }

    /// What is said with a question besides.
    pub(super) fn notes(&self) -> Notes {
        let level = Some(self.levels.announcement());
        Notes { level, tolerance: self.liveness.says(), ..Notes::default() }
    }

    /// Whether there are messages only, and no connections.
    #[cfg(feature = "test-util")]
    pub(super) fn are_simulated(&self) -> bool {
        self.clients.simulated.is_some()
    }

    /// Whether there are messages only, and no connections.
    #[cfg(not(feature = "test-util"))]
    pub(super) fn are_simulated(&self) -> bool {
        false
    }

    /// Reads and checks the answer of a peer.
    pub(crate) async fn answer<A: DeserializeOwned>(
        &self,
        response: Response,
        to: NodeId,
        address: &str,
        within: Duration,
    ) -> Result<A, CallError> {
        let status = response.status();
        let said = response.headers().get(levels::HEADER).cloned();
        let clock = response.headers().get(renewal_age::HEADER).cloned();
        let condition = response.headers().get(condition::HEADER).cloned();
        let body = response.bytes().await.map_err(|error| failed(address, within, error.into()))?;
        if status != StatusCode::OK {
            return Err(self.refused((to, address), status, &body).await);
        }
        let answer =
            self.read((to, address), within, (said.as_ref(), clock.as_ref()), &body).await?;
        self.conditions.reported(to, condition.as_ref());
        Ok(answer)
    }

    /// Checks who has answered, and reads what. With it came the words of these two headers.
    pub(super) async fn read<A: DeserializeOwned>(
        &self,
        (to, address): (NodeId, &str),
        within: Duration,
        (said, clock): (Option<&HeaderValue>, Option<&HeaderValue>),
        body: &[u8],
    ) -> Result<A, CallError> {
        let broken = |why: String| CallError::Broken { address: address.to_owned(), why };
        let (header, payload) =
            wire::open(Kind::Response, body).map_err(|error| broken(error.to_string()))?;
        if header.from != to {
            return Err(broken(format!("node {} responded instead of node {to}", header.from)));
        }
        let answered = tokio::time::timeout(within, self.answered(&header)).await;
        let answered = answered
            .map_err(|_| broken("timed out writing the peer's boot number to disk".to_owned()))?;
        answered.map_err(|refusal| broken(refusal.to_string()))?;
        self.levels.heard(header.from, header.nonce, said);
        self.clocks.heard(&header, clock);
        wire::message(payload).map_err(|error| broken(error.to_string()))
    }

    /// What a refusal means.
    pub(super) fn refused<'a>(
        &'a self,
        (to, address): (NodeId, &'a str),
        status: StatusCode,
        body: &'a [u8],
    ) -> BoxFuture<'a, CallError> {
        Box::pin(async move {
            let address = address.to_owned();
            match serde_json::from_slice::<Refusal>(body) {
                Ok(refusal) => {
                    if let Refusal::WrongNode { ours, .. } = refusal {
                        // Whoever was heard a moment ago is not there any more.
                        self.heard.lock().remove(&to);
                        self.liveness.answered_by(to, ours, self.clock.now());
                    }
                    if let Refusal::RestoredDirectory { why, copy } = &refusal {
                        if self.doubt.set(why.clone()).is_ok() {
                            error!(
                                %address, why,
                                "a peer rejected this data directory as an outdated or duplicate copy"
                            );
                        }
                        if *copy {
                            self.is_copy(why).await;
                        }
                    }
                    CallError::Refused { address, refusal }
                }
                Err(_) => CallError::Broken { address, why: format!("status {status}") },
            }
        })
    }

    /// A member has found that this node's directory is a copy of one that is in use.
    pub(crate) async fn is_copy(&self, why: &str) {
        let _ = self.doubt.set(why.to_owned());
        if self.copied.borrow().is_none() {
            let refused = claim_outcome::refused(&self.dir, why.to_owned()).await;
            self.copied.send_replace(Some(refused.to_string()));
        }
    }
}

/// How long a call may take that says so much: a megabyte takes its time on a slow link.
pub(super) fn allowed(within: Duration, bytes: usize) -> Duration {
    // 8 MiB/s is slow.
    within + Duration::from_millis(bytes as u64 >> 13)
}

/// What a failed request means.
pub(crate) fn failed(address: &str, within: Duration, lost: RequestError) -> CallError {
    let address = address.to_owned();
    match lost {
        RequestError::Refused(why) | RequestError::Connect(why) => {
            CallError::Connect { address, why }
        }
        RequestError::Timeout(_) => CallError::Timeout { address, within },
        RequestError::Broken(why) => CallError::Broken { address, why },
    }
}
