//! Requests that have no answer yet.
//!
//! Problem: the node at the other end may die with a command half-way, and then nobody here knows whether it was
//! executed. Idea: requests wait in one queue, in the order of the calls, whether there is a connection or not.
//! One that no node was sent goes to the next node. One that was sent and not answered is sent again only if that
//! cannot do anything twice; of the others the outcome is unknown, and the caller gets that as the answer.
//!
//! | sent again | because |
//! |---|---|
//! | a query, a barrier | it changes nothing |
//! | an admission without a cursor | the group knows the messages by their ids |
//! | the taking of a ticket | a granted ticket that no caller waits for is given back |
//!
//! Renewals of leases overtake everything else: whoever has so much to do that requests wait here needs its leases
//! most.
//!
//! Invariant: a request leaves this queue with exactly one answer, or when its caller is gone.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::send_half::SendHalf;
use super::wire::{self, ServerMessage};
use crate::clock::BootInstant;
use crate::group::{ExecuteError, Unavailable};
use crate::machine::{Command, QueueKey};
use crate::types::Incarnation;

/// Requests that may be under way on one connection. Further ones wait here.
const SENT_MAX: usize = 4_096;
/// Requests that may wait at all.
pub(super) const WAITING_MAX: usize = 65_536;
/// About as much is written at once.
const WRITE_BYTES: usize = 64 << 10;

/// What happens to a request when the connection ends before the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OnDisconnect {
    /// It is sent to the next node.
    Retry,
    /// The caller is told that the outcome is unknown.
    Unknown,
}

impl OnDisconnect {
    /// Of a command. See the module.
    pub(super) fn of(command: &Command) -> Self {
        match command {
            Command::Noop
            | Command::TakeTicket { if_free: false, .. }
            | Command::Admit { cursor: None, .. } => Self::Retry,
            _ => Self::Unknown,
        }
    }
}

/// A request without an answer.
#[derive(Debug)]
pub(super) struct PendingRequest {
    /// The encoded message.
    pub(super) body: Bytes,
    pub(super) on_disconnect: OnDisconnect,
    /// [`BootInstant::never`] if it waits for a change, which may take days.
    pub(super) deadline: BootInstant,
    /// Of a command that takes a ticket: for which session, in which queue.
    pub(super) takes: Option<(Incarnation, QueueKey)>,
    /// Whether only a node with a majority can answer it.
    pub(super) is_commit: bool,
    /// Of a renewal of a lease.
    pub(super) is_urgent: bool,
    pub(super) answer: oneshot::Sender<ServerMessage>,
}

/// One that may have been written to the connection.
#[derive(Debug)]
struct OpenRequest {
    request: PendingRequest,
    /// Whether it was written to the present connection.
    is_sent: bool,
    /// Whether it was written to an earlier one, whose node may have executed it.
    was_sent_before: bool,
}

impl OpenRequest {
    /// Turns "not executed" into "outcome unknown" if an earlier node may have executed the request.
    fn qualify(&self, answer: ServerMessage) -> ServerMessage {
        match answer {
            ServerMessage::Executed(Err(ExecuteError::NotExecuted(why)))
                if self.was_sent_before =>
            {
                ServerMessage::Executed(Err(ExecuteError::OutcomeUnknown(why)))
            }
            answer => answer,
        }
    }
}

impl PendingRequest {
    /// Whether it counts as under way. Those that wait for a change do not: they must not hold up the others.
    fn counts(&self) -> bool {
        self.deadline != BootInstant::never()
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct RequestQueue {
    last_id: u64,
    open: BTreeMap<u64, OpenRequest>,
    /// Those of `open` that were not sent on this connection yet, by their ids.
    unsent: VecDeque<u64>,
    /// The same of renewals. They are few: one for each session and lock of this process.
    urgent: VecDeque<u64>,
    /// How many count as under way.
    under_way: usize,
    /// How many of them only a node with a majority can answer.
    commits: usize,
    /// Messages without an answer. They are written before any request.
    notices: Vec<Bytes>,
    /// The connection, if it accepts requests.
    pub(super) writer: Option<Arc<SendHalf>>,
}

impl RequestQueue {
    /// Adds a request; `None` if the queue is full.
    pub(super) fn add(&mut self, request: PendingRequest) -> Option<u64> {
        let is_urgent = request.is_urgent;
        if self.open.len() >= WAITING_MAX && !is_urgent {
            self.drop_abandoned();
            if self.open.len() >= WAITING_MAX {
                return None;
            }
        }
        self.last_id += 1;
        self.open
            .insert(self.last_id, OpenRequest { request, is_sent: false, was_sent_before: false });
        let queue = if is_urgent { &mut self.urgent } else { &mut self.unsent };
        queue.push_back(self.last_id);
        Some(self.last_id)
    }

    /// Drops what was not sent and has no caller any more.
    fn drop_abandoned(&mut self) {
        let open = &mut self.open;
        self.unsent.retain(|id| {
            let waits = open.get(id).is_some_and(|open| !open.request.answer.is_closed());
            if !waits {
                open.remove(id);
            }
            waits
        });
    }

    /// The caller is gone. Returns whether a node may have the request.
    pub(super) fn forget(&mut self, id: u64) -> bool {
        let Some(OpenRequest { request, is_sent, was_sent_before }) = self.open.remove(&id) else {
            return false;
        };
        if is_sent {
            self.no_longer_under_way(&request);
        } else {
            let queue = if request.is_urgent { &mut self.urgent } else { &mut self.unsent };
            if let Ok(at) = queue.binary_search(&id) {
                queue.remove(at);
            }
        }
        is_sent || was_sent_before
    }

    fn no_longer_under_way(&mut self, request: &PendingRequest) {
        self.under_way -= usize::from(request.counts());
        self.commits -= usize::from(request.is_commit);
    }

    /// Sends a message that has no answer.
    pub(super) fn notify_node(&mut self, message: Bytes) {
        self.notices.push(message);
    }

    /// What has to be written next; empty if there is nothing, or enough is under way.
    pub(super) fn write(&mut self, now: BootInstant) -> Vec<u8> {
        let mut bytes = Vec::new();
        for notice in self.notices.drain(..) {
            wire::write_frame(0, 0, &notice, &mut bytes);
        }
        while bytes.len() < WRITE_BYTES {
            let Some(id) = self.next() else { break };
            let Some(OpenRequest { request, is_sent, .. }) = self.open.get_mut(&id) else {
                continue;
            };
            let left = request.deadline - now;
            if left.is_zero() {
                self.answer_late(id);
                continue;
            }
            let timeout_ms = u32::try_from(left.as_millis()).unwrap_or(u32::MAX).max(1);
            wire::write_frame(id, timeout_ms, &request.body, &mut bytes);
            *is_sent = true;
            self.under_way += usize::from(request.counts());
            self.commits += usize::from(request.is_commit);
        }
        bytes
    }

    /// Takes the next one out that may be sent.
    fn next(&mut self) -> Option<u64> {
        self.urgent.pop_front().or_else(|| {
            let has_room = self.under_way < SENT_MAX;
            has_room.then(|| self.unsent.pop_front()).flatten()
        })
    }

    /// Its deadline passed before it was sent on this connection.
    fn answer_late(&mut self, id: u64) {
        if let Some(open) = self.open.remove(&id) {
            let late = Unavailable::Timeout { waited: Duration::ZERO };
            let late = open.qualify(ServerMessage::Executed(Err(ExecuteError::NotExecuted(late))));
            // The caller may be gone.
            let _ = open.request.answer.send(late);
        }
    }

    /// Returns the answer to a request as its caller has to understand it.
    pub(super) fn qualify(&self, id: u64, answer: ServerMessage) -> ServerMessage {
        match self.open.get(&id) {
            Some(open) => open.qualify(answer),
            None => answer,
        }
    }

    /// Its answer came.
    pub(super) fn answered(&mut self, id: u64) -> Option<PendingRequest> {
        // What was not sent cannot be answered.
        if !self.open.get(&id)?.is_sent {
            return None;
        }
        let OpenRequest { request, .. } = self.open.remove(&id)?;
        self.no_longer_under_way(&request);
        Some(request)
    }

    /// Whether something is under way that only a node with a majority can answer.
    pub(super) fn waits_for_commits(&self) -> bool {
        self.commits > 0
    }

    /// Whether something can be written.
    pub(super) fn can_write(&self) -> bool {
        !self.urgent.is_empty() || (!self.unsent.is_empty() && self.under_way < SENT_MAX)
    }

    /// The requests that were sent on this connection.
    fn sent(&self) -> impl DoubleEndedIterator<Item = (&u64, &PendingRequest)> {
        let sent = self.open.iter().filter(|(_, open)| open.is_sent);
        sent.map(|(id, open)| (id, &open.request))
    }

    /// Whether the end of the connection would leave the outcome of some command unknown.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.sent().any(|(_, request)| request.on_disconnect == OnDisconnect::Unknown)
    }

    /// The connection ended: what may be sent again goes to the front of the queue, the rest is answered.
    pub(super) fn disconnected(&mut self, why: &str) {
        let sent: Vec<(u64, OnDisconnect)> =
            self.sent().rev().map(|(id, request)| (*id, request.on_disconnect)).collect();
        for (id, on_disconnect) in sent {
            match on_disconnect {
                // Of a renewal the outcome is unknown, so all of these were sent before what is in that queue.
                OnDisconnect::Retry => {
                    if let Some(open) = self.open.get_mut(&id) {
                        (open.is_sent, open.was_sent_before) = (false, true);
                        self.unsent.push_front(id);
                    }
                }
                OnDisconnect::Unknown => {
                    let Some(OpenRequest { request, .. }) = self.open.remove(&id) else { continue };
                    let why = Unavailable::NotServing { why: why.to_owned() };
                    let unknown = ServerMessage::Executed(Err(ExecuteError::OutcomeUnknown(why)));
                    // The caller may be gone.
                    let _ = request.answer.send(unknown);
                }
            }
        }
        (self.under_way, self.commits) = (0, 0);
        self.notices.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> BootInstant {
        BootInstant::from_boot(Duration::from_millis(ms))
    }

    fn request(
        on_disconnect: OnDisconnect,
        deadline: BootInstant,
    ) -> (PendingRequest, oneshot::Receiver<ServerMessage>) {
        let (answer, answered) = oneshot::channel();
        let request = PendingRequest {
            body: Bytes::from_static(b"x"),
            on_disconnect,
            deadline,
            takes: None,
            is_commit: on_disconnect == OnDisconnect::Unknown,
            is_urgent: false,
            answer,
        };
        (request, answered)
    }

    fn add(
        requests: &mut RequestQueue,
        on_disconnect: OnDisconnect,
        deadline: BootInstant,
    ) -> (u64, oneshot::Receiver<ServerMessage>) {
        let (request, answered) = request(on_disconnect, deadline);
        (requests.add(request).unwrap(), answered)
    }

    fn ids(written: &[u8]) -> Vec<u64> {
        let mut frames = wire::FrameReader::new(wire::CLIENT_FRAME_BYTES_MAX);
        frames.push(written);
        std::iter::from_fn(|| frames.next().unwrap()).map(|frame| frame.id).collect()
    }

    #[test]
    fn l8_only_what_can_do_nothing_twice_is_sent_again() {
        let mut requests = RequestQueue::default();
        let (first, _ticket) = add(&mut requests, OnDisconnect::Retry, at(100));
        let (_, mut commit) = add(&mut requests, OnDisconnect::Unknown, at(100));
        let (third, _other) = add(&mut requests, OnDisconnect::Retry, at(100));
        assert_eq!(ids(&requests.write(at(0))).len(), 3);
        let (fourth, mut unsent) = add(&mut requests, OnDisconnect::Unknown, at(100));
        assert!(requests.is_in_doubt());
        requests.disconnected("it is gone");
        let told = commit.try_recv().unwrap();
        let unknown = |told: &ServerMessage| {
            matches!(told, ServerMessage::Executed(Err(ExecuteError::OutcomeUnknown(_))))
        };
        assert!(unknown(&told), "{told:?}");
        assert!(unsent.try_recv().is_err(), "no node has it, so it goes to the next");
        assert_eq!(ids(&requests.write(at(0))), [first, third, fourth]);
        assert!(requests.answered(first).is_some() && requests.answered(first).is_none());
    }

    #[test]
    fn l8_what_is_late_before_it_is_sent_was_certainly_not_done() {
        let mut requests = RequestQueue::default();
        let (_, mut late) = add(&mut requests, OnDisconnect::Unknown, at(100));
        let (second, _waits) = add(&mut requests, OnDisconnect::Unknown, at(200));
        assert_eq!(ids(&requests.write(at(100))), [second]);
        let told = late.try_recv().unwrap();
        let refused =
            ServerMessage::Executed(Err(ExecuteError::NotExecuted(Unavailable::Timeout {
                waited: Duration::ZERO,
            })));
        assert_eq!(told, refused);
        let (third, _gone) = add(&mut requests, OnDisconnect::Unknown, at(200));
        assert!(!requests.forget(third), "it was not sent");
        assert!(requests.forget(second) && !requests.forget(second));
        assert!(!requests.is_in_doubt());
    }

    #[test]
    fn l8_a_request_that_an_earlier_node_received_never_ends_as_not_executed() {
        let mut requests = RequestQueue::default();
        let (_, mut late) = add(&mut requests, OnDisconnect::Retry, at(100));
        let (abandoned, _waits) = add(&mut requests, OnDisconnect::Retry, at(200));
        let (rejected, _also_waits) = add(&mut requests, OnDisconnect::Retry, at(200));
        assert_eq!(ids(&requests.write(at(0))).len(), 3);
        requests.disconnected("it is gone");
        assert!(requests.forget(abandoned), "the first node may have executed it");
        assert_eq!(ids(&requests.write(at(100))), [rejected]);
        let why = Unavailable::Timeout { waited: Duration::ZERO };
        let unknown = ServerMessage::Executed(Err(ExecuteError::OutcomeUnknown(why.clone())));
        assert_eq!(late.try_recv().unwrap(), unknown);
        let answer = ServerMessage::Executed(Err(ExecuteError::NotExecuted(why)));
        assert_eq!(requests.qualify(rejected, answer), unknown);
    }

    #[test]
    fn l8_a_renewal_overtakes_what_waits_and_is_never_turned_away() {
        let mut requests = RequestQueue::default();
        let waits: Vec<_> =
            (0..WAITING_MAX).map(|_| add(&mut requests, OnDisconnect::Unknown, at(100))).collect();
        assert!(requests.add(request(OnDisconnect::Unknown, at(100)).0).is_none(), "it is full");
        while !requests.write(at(0)).is_empty() {}
        assert_eq!(requests.under_way, SENT_MAX);
        let (renewal, _answer) = request(OnDisconnect::Unknown, at(100));
        let renewal = requests.add(PendingRequest { is_urgent: true, ..renewal }).unwrap();
        assert!(requests.can_write());
        assert_eq!(ids(&requests.write(at(0))), [renewal]);
        assert!(requests.answered(renewal).is_some() && requests.waits_for_commits());
        // An answer to what no node has is none.
        assert!(requests.answered(waits[SENT_MAX].0).is_none());
        assert!(!requests.forget(waits[SENT_MAX].0), "it was not sent");
    }

    #[test]
    fn l8_who_waits_for_a_change_holds_up_nobody() {
        let mut requests = RequestQueue::default();
        let waits: Vec<_> = (0..=SENT_MAX)
            .map(|_| add(&mut requests, OnDisconnect::Retry, BootInstant::never()))
            .collect();
        let (command, _answer) = add(&mut requests, OnDisconnect::Unknown, at(100));
        let written = std::iter::repeat_with(|| ids(&requests.write(at(0))));
        let written: Vec<u64> = written.take_while(|ids| !ids.is_empty()).flatten().collect();
        assert_eq!(written.last(), Some(&command));
        assert!(requests.forget(waits[0].0) && requests.answered(command).is_some());
        assert_eq!(requests.under_way, 0);
    }
}
