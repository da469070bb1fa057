//! What a bot tells (guarantee H1): closed enums, each value raised somewhere and tested there.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::Stream;
use tokio::sync::broadcast;
use tokio_stream::wrappers::BroadcastStream;

use super::error::RuntimeError;
use super::metrics::Counts;
use super::recent_failures::{FailedAttempt, RecentFailures};
use crate::coordinator::error::LostReason;
use crate::provider::Receipt;
use crate::types::{ChatKey, Fence, Incarnation, TicketId, hidden};

/// The reason that this replica is not the leader. See [`Event::Follower`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FollowReason {
    /// This replica is waiting to acquire the leader lease.
    Waiting,
    /// This replica lost the leader lease.
    Expired,
    /// This replica stepped down voluntarily.
    SteppedDown,
}

/// An event reported by [`Bot::events`](crate::Bot::events). Each event is also logged through
/// `tracing`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Event {
    /// This replica became the leader for a provider.
    Leader {
        /// The name of the leader lease, such as `provider:telegram`.
        name: String,
        /// The lease's fencing token.
        fence: Fence,
    },
    /// This replica is on standby for a provider.
    Follower {
        /// The name of the leader lease.
        name: String,
        /// The reason that this replica is not the leader.
        reason: FollowReason,
    },
    /// This replica lost a turn, a leader lease or its session.
    LeaseLost {
        /// The chat key, the name of the leader lease, or `session`.
        key: String,
        /// The reason that the lease was lost.
        reason: LostReason,
    },
    /// This replica took over a stored conversation.
    Handover {
        /// The chat key.
        key: String,
        /// The flow's or conversation's name.
        name: String,
        /// Whether and how the conversation resumed.
        outcome: HandoverOutcome,
    },
    /// A reply may or may not have been delivered, because the platform's response was lost or the
    /// sending replica crashed. [`OnUnknown`](super::options::OnUnknown) determines whether the
    /// reply is sent again.
    SendUnknown {
        /// The chat key.
        key: String,
        /// The reply's id.
        id: String,
    },
    /// A reply was abandoned because the outcome of every attempt to send it was unknown.
    SendGivenUp {
        /// The chat key.
        key: String,
        /// The reply's id.
        id: String,
        /// The number of attempts.
        tries: u32,
    },
    /// A reply will not be retried automatically, for example because the platform rejected it or
    /// was unreachable for a day. It is stored for 30 days; see
    /// [`BotHandle::undelivered`](super::handle::BotHandle::undelivered).
    Undelivered {
        /// The chat key.
        key: String,
        /// The reply's id.
        id: String,
        /// The error from the last attempt.
        why: String,
    },
    /// A message was dead-lettered after its last attempt.
    DeadLetter {
        /// The chat key.
        key: String,
        /// The ticket to pass to
        /// [`StoreExt::retry_dead_letter`](crate::store::StoreExt::retry_dead_letter).
        ticket: TicketId,
        /// The message's id.
        id: String,
    },
    /// Another live process uses this replica's id.
    ReplicaIdShared {
        /// The other process's session.
        other: Incarnation,
    },
    /// An occurrence of a job was abandoned after its last attempt. Later occurrences run as
    /// scheduled.
    JobGivenUp {
        /// The job's id.
        id: String,
        /// The scheduled time, in milliseconds since the Unix epoch.
        due_ms: u64,
        /// The number of attempts.
        attempts: u32,
    },
    /// [`BotHandle::enter`](super::BotHandle::enter) did not start its flow because the chat is
    /// already in a conversation. This event is also emitted if a handler tries to enter a flow
    /// while the conversation sleeps or waits for a signal.
    NotEntered {
        /// The chat key.
        key: String,
        /// The flow's name.
        flow: String,
    },
    /// An earlier run made a [recorded call](super::Once) that the final run of the handler, step or
    /// job did not use. If the call was renamed, it has been made twice.
    CallUnused {
        /// The chat key, or `job:` followed by the job's id.
        key: String,
        /// The call's name.
        name: String,
    },
    /// The platform reported that a reply was sent, delivered or read. Each status is reported
    /// once, by one replica, and statuses never go backward.
    Receipt {
        /// The reply and its new status.
        receipt: Receipt,
    },
    /// A provider reported that a chat's id changed.
    ChatMoved {
        /// The chat's old key.
        from: ChatKey,
        /// The chat's new key.
        to: ChatKey,
    },
    /// A resumed step asked a different question than before, so it could not use all stored answers.
    AnswersDropped {
        /// The chat key.
        key: String,
        /// The flow's name.
        flow: String,
        /// The step's name.
        step: String,
        /// The number of answers that were dropped.
        count: usize,
    },
    /// A conversation is held because its code no longer matches its history. It continues by
    /// itself when matching code is deployed.
    ConversationHeld {
        /// The chat key.
        key: String,
        /// The conversation's name.
        name: String,
        /// The difference, and how to fix it.
        why: String,
    },
    /// A conversation had no open question for a user's message, and no route handled the message.
    /// See [`Flow::busy_message`](super::Flow::busy_message).
    MessageUnhandled {
        /// The chat key.
        key: String,
        /// The flow's name.
        flow: String,
        /// The message's id.
        id: String,
    },
    /// A handler or step that ran again produced different content for a reply that was already
    /// sent. This event is emitted once per run.
    ReplyChanged {
        /// The chat key.
        key: String,
        /// The id of the first reply that differs.
        id: String,
    },
    /// An error occurred. The bot keeps running.
    Error {
        /// The chat key, if the error concerns a chat.
        key: Option<String>,
        /// The error that occurred.
        error: Arc<RuntimeError>,
    },
}

/// Where events come from inside the bot.
#[derive(Clone, Debug)]
pub(crate) struct Emitter {
    sender: broadcast::Sender<Event>,
    pub(crate) counts: Arc<Counts>,
    pub(crate) failures: Arc<RecentFailures>,
}

impl Emitter {
    pub(crate) fn new() -> Self {
        Self {
            sender: broadcast::channel(1024).0,
            counts: Arc::new(Counts::new()),
            failures: Arc::default(),
        }
    }

    pub(crate) fn subscribe(&self) -> Events {
        Events { stream: BroadcastStream::new(self.sender.subscribe()) }
    }

    /// Traces the event and hands it to whoever listens.
    pub(crate) fn emit(&self, event: Event) {
        self.counts.count(&event);
        trace(&event);
        // Nobody listens: the trace has it.
        let _ = self.sender.send(event);
    }

    pub(crate) fn error(&self, key: Option<String>, error: impl Into<RuntimeError>) {
        self.error_during(key, error.into(), FailedAttempt::default());
    }

    /// Emits the error that ended an attempt at a message.
    pub(crate) fn error_during(
        &self,
        key: Option<String>,
        error: RuntimeError,
        attempt: FailedAttempt<'_>,
    ) {
        self.failures.add(key.as_deref(), &error, attempt);
        self.emit(Event::Error { key, error: Arc::new(error) });
    }
}

/// Traces an event. Chats are named by [`hidden`]; the line at `debug` says which that is.
fn trace(event: &Event) {
    let shown = |key: &str| {
        tracing::debug!(%key, shown = %hidden(key), "the next log line shows this chat key as a hash");
        hidden(key)
    };
    // A reply's id begins with its chat.
    let id_of = |id: &str, key: &str| id.replace(key, &hidden(key));
    match event {
        Event::Leader { name, fence } => {
            tracing::info!(%name, %fence, "this replica became leader for a provider")
        }
        Event::Follower { name, reason } => {
            tracing::info!(%name, ?reason, "this replica is on standby for a provider")
        }
        Event::LeaseLost { key, reason: reason @ LostReason::Settled } => tracing::warn!(
            key = %shown(key), ?reason,
            "a handler or step lost its turn because it exceeded its step_timeout"
        ),
        Event::LeaseLost { key, reason } => {
            let named = ["session", "provider:", "job:", "broadcast:"];
            let plain = named.iter().any(|name| key.starts_with(name));
            let key = if plain { key.clone() } else { shown(key) };
            tracing::warn!(
                %key, ?reason,
                "this replica lost a lease and is stopping the work that depends on it"
            );
        }
        Event::Handover { key, name, outcome } => {
            tracing::info!(
                key = %shown(key), flow = %name, ?outcome,
                "this replica took over a conversation"
            );
        }
        Event::SendUnknown { key, id } => {
            let id = id_of(id, key);
            tracing::warn!(
                key = %shown(key), %id,
                "reply delivery outcome is unknown; the user may or may not have received it"
            );
        }
        Event::SendGivenUp { key, id, tries } => {
            let id = id_of(id, key);
            tracing::error!(
                key = %shown(key), %id, tries, "reply abandoned; its delivery outcome is unknown"
            );
        }
        Event::Undelivered { key, id, why } => {
            let (id, why) = (id_of(id, key), id_of(why, key));
            tracing::error!(key = %shown(key), %id, %why, "reply stored as undelivered; it will not be retried automatically, so use the \
                 `dead` subcommand to retry or drop it");
        }
        Event::DeadLetter { key, ticket, id } => {
            tracing::error!(
                key = %shown(key), %ticket, %id,
                "message dead-lettered after its last attempt; use the `dead` subcommand to retry \
                 or drop it"
            );
        }
        Event::ReplicaIdShared { other } => {
            tracing::error!(%other, "another live process uses this replica id; give each replica a unique id");
        }
        Event::JobGivenUp { id, due_ms, attempts } => {
            tracing::error!(job = %id, due_ms, attempts, "scheduled job run abandoned after its last attempt");
        }
        Event::NotEntered { key, flow } => {
            tracing::warn!(
                key = %shown(key), %flow,
                "cannot start the flow because the chat is already in a conversation"
            );
        }
        Event::CallUnused { key, name } => {
            let key = if key.starts_with("job:") { key.clone() } else { shown(key) };
            tracing::warn!(
                %key, call = %name,
                "an earlier run made a call that the last run did not ask for; check whether its \
                 effect has to be undone"
            );
        }
        Event::AnswersDropped { key, flow, step, count } => {
            tracing::warn!(
                key = %shown(key), %flow, %step, count,
                "a resumed step asked a different question, so stored answers were dropped"
            );
        }
        Event::ConversationHeld { key, name, why } => {
            tracing::error!(key = %shown(key), conversation = %name, %why, "a conversation is held");
        }
        Event::MessageUnhandled { key, flow, id } => {
            tracing::info!(
                key = %shown(key), %flow, %id,
                "the conversation has no open question, and no route handles the message"
            );
        }
        Event::ReplyChanged { key, id } => {
            let id = id_of(id, key);
            tracing::warn!(
                key = %shown(key), %id,
                "a retry produced different content for a reply that was already sent"
            );
        }
        Event::Receipt { receipt } => tracing::debug!(
            chat = %receipt.chat, sent = %receipt.sent, state = ?receipt.state, "receipt"
        ),
        Event::ChatMoved { from, to } => {
            let (from, to) = (shown(&from.to_string()), shown(&to.to_string()));
            tracing::info!(%from, %to, "chat id changed");
        }
        Event::Error { key: Some(key), error } => {
            let error = id_of(&error.to_string(), key);
            tracing::error!(key = %shown(key), %error, "an operation for a chat failed");
        }
        Event::Error { key: None, error } => {
            tracing::error!(%error, "an operation of the bot failed")
        }
    }
}

/// A stream of a bot's events. Created by [`Bot::events`](crate::Bot::events).
///
/// A listener that falls more than 1,024 events behind misses the oldest ones, and a warning is
/// logged.
#[derive(Debug)]
pub struct Events {
    stream: BroadcastStream<Event>,
}

impl Stream for Events {
    type Item = Event;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Event>> {
        loop {
            match Pin::new(&mut self.stream).poll_next(cx) {
                Poll::Ready(Some(Ok(event))) => return Poll::Ready(Some(event)),
                Poll::Ready(Some(Err(missed))) => {
                    tracing::warn!(%missed, "an event listener fell behind and missed events")
                }
                Poll::Ready(None) => return Poll::Ready(None),
                Poll::Pending => return Poll::Pending,
            }
        }
    }
}

impl Events {
    /// Waits for the next event. Returns `None` once the bot has been dropped.
    pub async fn next(&mut self) -> Option<Event> {
        std::future::poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

/// The reason that a conversation cannot be resumed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Interruption {
    /// The flow changed: the flow or step no longer exists, or its fingerprint or version differs.
    Changed,
    /// The stored state could not be deserialized or migrated.
    Undecodable,
    /// The conversation was not stored, because it was created from a single function or its flow
    /// is neither persistent nor forwarded.
    NotForwarded,
    /// The conversation's state could not be serialized.
    Unserialisable,
}

/// The result of taking over a conversation from another replica or from before a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum HandoverOutcome {
    /// The conversation resumed at its pending question, or continued with the stored answer. No
    /// question was repeated.
    Continued,
    /// The current step ran again from its start.
    Restarted,
    /// The conversation was dropped, and the message was routed as a new one.
    Dropped(Interruption),
    /// The user was notified of the interruption, and the message was consumed.
    Notified(Interruption),
    /// The conversation restarted with its initial state.
    Reentered(Interruption),
    /// A custom [`Fallback`](super::Fallback) function consumed the message.
    Handled(Interruption),
}
