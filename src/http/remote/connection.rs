//! The connection of one bot that embeds no node.
//!
//! Problem: tens of thousands of small commands a second come on one connection, and an answer must not overtake
//! what was applied before. Idea: the body of the response does all the work. When the listener asks it for more,
//! it reads the bot's requests, drives those under way, and returns everything that is ready as one chunk. So a bot
//! that does not read is not read from either, many answers share a write, and when the connection ends,
//! everything of it is dropped.
//!
//! Invariants: commands begin in the order in which they came. What an apply did to the sessions of this connection
//! is written before the answer to any command of that apply.

use std::collections::{HashMap, HashSet};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures_util::future::{AbortHandle, Abortable};
use futures_util::stream::{FuturesUnordered, unfold};
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::sync::Semaphore;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::session_updates::SessionFeed;
use crate::clock::BootInstant;
use crate::codec;
use crate::group::{
    ExecuteError, Group, Query, QueryResult, SessionEvent, SessionEvents, Unavailable, fetch, look,
    wait_for_change,
};
use crate::machine::{Command, Effect, Reply, SessionKind};
use crate::remote::wire::{
    self, ClientMessage, Frame, FrameError, FrameReader, ServerMessage, SessionUpdate,
};
use crate::types::Incarnation;

/// Requests under way on one connection, besides those that wait for a change. Further ones wait in the socket.
const IN_FLIGHT_MAX: usize = 8_192;
/// Of those, queries that read from disk. Each takes a thread, and its result stays until the bot reads on.
const QUERIES_MAX: usize = 32;
/// About as much is written at once.
const CHUNK_BYTES: usize = 64 << 10;
/// Events of a session that are taken at once.
const EVENTS_MAX: usize = 512;
/// Rows that are read at once: applies wait meanwhile.
const ROWS_MAX: usize = 64;
/// A larger jump of the cluster's time is announced without waiting for the next heartbeat.
const TIME_JUMP_MS: u64 = 100;

type Answering = Pin<Box<dyn Future<Output = (u64, Option<ServerMessage>)> + Send>>;

struct Connection {
    group: Arc<dyn Group>,
    body: BodyDataStream,
    frames: FrameReader,
    in_flight: FuturesUnordered<Answering>,
    queries: Arc<Semaphore>,
    /// Ends the requests that wait for a change.
    waiting: HashMap<u64, AbortHandle>,
    /// Requests that open a session of the bot.
    opening: HashSet<u64>,
    sessions: Vec<(SessionFeed, SessionEvents)>,
    dead_letters: UnboundedReceiver<Effect>,
    heartbeat: Interval,
    /// The cluster's time in the last heartbeat, and when that was sent.
    announced: (u64, BootInstant),
    stopped: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Whether the bot knows that the node stops.
    going_away: bool,
    output: Vec<u8>,
    /// Whether this is the last chunk.
    done: bool,
}

/// The body of the response to a request with this body.
pub(super) fn serve(
    group: Arc<dyn Group>,
    body: Body,
    stop: CancellationToken,
) -> impl Stream<Item = Result<Bytes, FrameError>> + Send + 'static {
    let mut heartbeat = interval(Duration::from_millis(wire::HEARTBEAT_MS));
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let connection = Connection {
        dead_letters: group.wakeups().dead_letters(),
        announced: (group.time_ms(), group.clock().now()),
        group,
        body: body.into_data_stream(),
        frames: FrameReader::new(wire::CLIENT_FRAME_BYTES_MAX),
        in_flight: FuturesUnordered::new(),
        queries: Arc::new(Semaphore::new(QUERIES_MAX)),
        waiting: HashMap::new(),
        opening: HashSet::new(),
        sessions: Vec::new(),
        heartbeat,
        stopped: Box::pin(stop.cancelled_owned()),
        going_away: false,
        output: Vec::new(),
        done: false,
    };
    unfold(connection, |mut connection| async move {
        if connection.done {
            return None;
        }
        let chunk = connection.next_chunk().await;
        if let Err(error) = &chunk {
            tracing::warn!(%error, "closing the connection to a remote bot after an error");
            connection.done = true;
        }
        Some((chunk, connection))
    })
}

/// The next events of any session. Returns its place in the list.
async fn next_events(
    sessions: &mut [(SessionFeed, SessionEvents)],
    batch: &mut Vec<SessionEvent>,
) -> usize {
    poll_fn(|context| {
        for (index, (_, events)) in sessions.iter_mut().enumerate() {
            if let Poll::Ready(1..) = events.poll_recv_many(context, batch, EVENTS_MAX) {
                return Poll::Ready(index);
            }
        }
        Poll::Pending
    })
    .await
}

impl Connection {
    /// Everything that is ready, as soon as there is something.
    async fn next_chunk(&mut self) -> Result<Bytes, FrameError> {
        let mut batch = Vec::new();
        while self.output.len() < CHUNK_BYTES {
            let under_way = self.in_flight.len().saturating_sub(self.waiting.len());
            let accepts = under_way < IN_FLIGHT_MAX;
            tokio::select! {
                biased;
                _ = self.heartbeat.tick() => {
                    let heartbeat = self.heartbeat();
                    self.write(0, &heartbeat);
                }
                // What is under way is still answered.
                () = &mut self.stopped, if !self.going_away => {
                    self.going_away = true;
                    self.write(0, &ServerMessage::GoingAway);
                }
                index = next_events(&mut self.sessions, &mut batch) => {
                    self.write_updates(index, &mut batch);
                }
                Some(letter) = self.dead_letters.recv() => self.write_dead_letter(letter),
                Some((id, answer)) = self.in_flight.next(), if !self.in_flight.is_empty() => {
                    self.answer(id, answer);
                }
                received = self.body.next(), if accepts => match received {
                    Some(Ok(bytes)) => {
                        self.frames.push(&bytes);
                        self.begin_requests().await?;
                    }
                    // The bot has closed the connection, or is gone.
                    Some(Err(_)) | None => {
                        self.done = true;
                        break;
                    }
                },
                () = std::future::ready(()), if !self.output.is_empty() => break,
            }
        }
        self.announce_time_jump();
        Ok(std::mem::take(&mut self.output).into())
    }

    /// Puts a heartbeat in front of the output if the cluster's time has jumped ahead.
    ///
    /// A restarted node continues from the time of its last entry, until a new entry adds the
    /// downtime. A bot that acted on that entry with the old time would set its timers too early.
    fn announce_time_jump(&mut self) {
        let (time_ms, at) = self.announced;
        let passed = u64::try_from((self.group.clock().now() - at).as_millis()).unwrap_or(u64::MAX);
        if self.group.time_ms().saturating_sub(time_ms) > passed.saturating_add(TIME_JUMP_MS) {
            let rest = std::mem::take(&mut self.output);
            let heartbeat = self.heartbeat();
            self.write(0, &heartbeat);
            self.output.extend(rest);
        }
    }

    fn write(&mut self, id: u64, message: &ServerMessage) {
        let begin = self.output.len();
        wire::write_message(id, message, &mut self.output);
        let bytes = self.output.len() - begin;
        if bytes > wire::SERVER_FRAME_BYTES_MAX {
            self.output.truncate(begin);
            let why =
                format!("the response of {bytes} bytes is too large; request less data at once");
            let refused = ServerMessage::Barrier(Err(Unavailable::NotServing { why }));
            wire::write_message(id, &refused, &mut self.output);
        }
    }

    fn heartbeat(&mut self) -> ServerMessage {
        let time_ms = self.group.time_ms();
        self.announced = (time_ms, self.group.clock().now());
        ServerMessage::Heartbeat { level: self.group.command_level(), time_ms }
    }

    /// Writes what happened to a session.
    fn write_updates(&mut self, index: usize, batch: &mut Vec<SessionEvent>) {
        let Some((feed, _)) = self.sessions.get_mut(index) else { return };
        let mut updates = Vec::with_capacity(batch.len());
        if batch.contains(&SessionEvent::Resync) {
            // Effects may be missing.
            batch.clear();
            updates = feed.snapshot(&*self.group);
        } else {
            look(&*self.group, |machine| {
                let effects = batch.drain(..).filter_map(|event| match event {
                    SessionEvent::Effect(effect) => feed.update(machine, effect),
                    SessionEvent::Resync => None,
                });
                updates.extend(effects);
            });
        }
        let ended = updates.iter().any(|update| matches!(update, SessionUpdate::Ended(..)));
        for update in updates {
            self.write(0, &ServerMessage::Session(update));
        }
        if ended {
            let (feed, _) = self.sessions.swap_remove(index);
            self.group.wakeups().forget_session(feed.session);
        }
    }

    fn write_dead_letter(&mut self, letter: Effect) {
        if let Effect::DeadLettered { prefix, chat, ticket, id } = letter {
            let update = SessionUpdate::DeadLettered { prefix, chat, ticket, id };
            self.write(0, &ServerMessage::Session(update));
        }
    }

    /// Writes a snapshot of a session, and its updates from now on.
    fn subscribe(&mut self, session: Incarnation) {
        self.sessions.retain(|(feed, _)| feed.session != session);
        // Before the look, so that nothing falls between the two.
        let events = self.group.wakeups().session(session);
        let mut feed = SessionFeed::new(session);
        let updates = feed.snapshot(&*self.group);
        match updates.as_slice() {
            [SessionUpdate::Ended(..)] => self.group.wakeups().forget_session(session),
            _ => self.sessions.push((feed, events)),
        }
        for update in updates {
            self.write(0, &ServerMessage::Session(update));
        }
    }

    fn answer(&mut self, id: u64, answer: Option<ServerMessage>) {
        self.waiting.remove(&id);
        let Some(answer) = answer else { return };
        // The effects of the command's apply are there already.
        let mut batch = Vec::new();
        while let Some(index) = next_events(&mut self.sessions, &mut batch).now_or_never() {
            self.write_updates(index, &mut batch);
        }
        if self.opening.remove(&id)
            && let ServerMessage::Executed(Ok(Reply::Session { session, .. })) = &answer
        {
            self.subscribe(*session);
        }
        self.write(id, &answer);
    }

    /// Begins the requests that have arrived.
    async fn begin_requests(&mut self) -> Result<(), FrameError> {
        while let Some(Frame { id, timeout_ms, body }) = self.frames.next()? {
            let deadline = self.group.clock().now() + Duration::from_millis(timeout_ms.into());
            let group = self.group.clone();
            let mut answering = match codec::decode(&body)? {
                ClientMessage::Subscribe(session) => {
                    self.subscribe(session);
                    continue;
                }
                ClientMessage::Cancel(id) => {
                    if let Some(waiting) = self.waiting.get(&id) {
                        waiting.abort();
                    }
                    continue;
                }
                ClientMessage::Query(query) => {
                    let queries = self.queries.clone();
                    async move {
                        let _permit = queries.acquire().await;
                        (id, Some(ServerMessage::Result(run_query(&*group, query).await)))
                    }
                    .boxed()
                }
                ClientMessage::Execute(command, may_wait_ms) => {
                    if opens_replica(&command) {
                        self.opening.insert(id);
                    }
                    execute(group, id, command, may_wait_ms, deadline)
                }
                ClientMessage::Barrier => {
                    async move { (id, Some(ServerMessage::Barrier(group.barrier(deadline).await))) }
                        .boxed()
                }
                ClientMessage::WaitForChange(query, seen) => {
                    let (abort, registration) = AbortHandle::new_pair();
                    self.waiting.insert(id, abort);
                    let change = async move { wait_for_change(&*group, query, seen).await };
                    let change = Abortable::new(change, registration);
                    async move { (id, change.await.ok().map(ServerMessage::Result)) }.boxed()
                }
            };
            // Polled here once, so that commands of one chat keep their order.
            match futures_util::poll!(&mut answering) {
                Poll::Ready((id, answer)) => self.answer(id, answer),
                Poll::Pending => self.in_flight.push(answering),
            }
        }
        Ok(())
    }
}

/// Whether this opens a session whose updates the bot needs.
fn opens_replica(command: &Command) -> bool {
    matches!(
        command,
        Command::OpenSession { kind: SessionKind::Replica | SessionKind::DeclaredReplica(_), .. }
    )
}

/// Whether only nodes and operators may ask for this.
fn is_internal(command: &Command) -> bool {
    match command {
        Command::ExpireSession { .. }
        | Command::ForProcess { .. }
        | Command::DeclareDead { .. }
        | Command::RaiseLevel { .. }
        | Command::FireDeadlines
        | Command::TakeOver { .. }
        | Command::SetLimits { .. } => true,
        Command::Keyed { command, .. } => is_internal(command),
        Command::Admit { cursor, .. } => cursor.as_deref().is_some_and(is_internal),
        _ => false,
    }
}

fn execute(
    group: Arc<dyn Group>,
    id: u64,
    command: Command,
    may_wait_ms: u32,
    deadline: BootInstant,
) -> Answering {
    async move {
        if is_internal(&command) {
            let why = "only cluster nodes may submit this command".to_owned();
            let why = ExecuteError::NotExecuted(Unavailable::NotServing { why });
            return (id, Some(ServerMessage::Executed(Err(why))));
        }
        let answer = match may_wait_ms {
            0 => group.execute(command, deadline).await,
            _ => {
                let latest = group.clock().now() + Duration::from_millis(may_wait_ms.into());
                group.execute_by(command, latest, deadline).await
            }
        };
        (id, Some(ServerMessage::Executed(answer.and_then(explain_outdated))))
    }
    .boxed()
}

/// Replaces [`Reply::Outdated`] with an error that every released bot can decode and logs.
fn explain_outdated(reply: Reply) -> Result<Reply, ExecuteError> {
    let Reply::Outdated { needs } = reply else { return Ok(reply) };
    let why = format!(
        "this bot's namespace requires protocol version {needs}, and this bot is older and would \
         damage its conversations; rebuild the bot with the Botmesh version that the nodes run"
    );
    Err(ExecuteError::NotExecuted(Unavailable::NotServing { why }))
}

/// Runs a query. Of rows it returns one page.
async fn run_query(group: &dyn Group, query: Query) -> QueryResult {
    if let Query::Outbox { prefix, chat, after, limit } = &query {
        // Reading stops where the response is certain to be rejected as too large.
        let bytes = wire::SERVER_FRAME_BYTES_MAX + wire::PAGE_BYTES_MAX;
        let found = fetch(group, |m| m.fetch_outbox_within(prefix, chat, *after, *limit, bytes));
        return QueryResult::Outbox(found.await);
    }
    let Query::Rows { mut from, mut after, mut limit } = query else {
        return fetch(group, |machine| query.fetch(machine)).await;
    };
    let (mut all, mut bytes) = (Vec::new(), 0);
    while limit > 0 && bytes < wire::PAGE_BYTES_MAX {
        let some = limit.min(ROWS_MAX);
        let mut rows = fetch(group, |machine| machine.fetch_rows(&from, after, some)).await;
        let Some((last, _)) = rows.last() else { break };
        (from, after) = (last.clone(), true);
        let is_end = rows.len() < some;
        let fits = rows.iter().position(|(_, row)| {
            bytes += row.value.len();
            bytes >= wire::PAGE_BYTES_MAX
        });
        if let Some(last) = fits {
            rows.truncate(last + 1);
        }
        limit -= rows.len();
        all.extend(rows);
        if is_end {
            break;
        }
    }
    QueryResult::Rows(all)
}
