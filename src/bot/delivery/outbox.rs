//! How replies go out.
//!
//! The outbox of a room is replicated; whichever replica owns it sends its entries in order and
//! records each. One task a room that has something to send; the group's `OutboxReady` starts it. An
//! entry is recorded as sent only after the provider took it, and before the next goes out; so after
//! a crash one may have been in flight. Whoever takes the outbox over tells so, and sends it again
//! under the same id or not at all (guarantee G3, [`OnUnknown`]).
//!
//! The record of a room's last entry is in no hurry: it waits up to [`MARK_WITHIN`] for another
//! command of this replica to share a log entry with. So long a crash may come after the provider
//! took it: what is in doubt is still one entry a room, but more often than if it were recorded at
//! once.
//!
//! A room that has to wait for a rate limit holds only its [`Place`] at the gate. It reads its outbox again when its
//! slot comes or an entry is added, because a new reply raises the room's priority.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;

use super::drafts::Drafts;
use super::failures::notify_conversation;
use super::priority;
use super::send::{back_off, hand_over};
use super::transfer;
use super::undelivered;
use super::unsent::{self, Page};
use crate::bot::error::{ReplyError, RuntimeError};
use crate::bot::events::Event;
use crate::bot::options::OnUnknown;
use crate::bot::services::backlog::{Hold, LATE, TrackedRoom};
use crate::bot::services::gate::{Blocked, Place};
use crate::bot::services::send_state::{RoomTask, Sender};
use crate::bot::services::tries::Tries;
use crate::bot::services::{Phase, Services};
use crate::content::Content;
use crate::provider::{Body, ContentBody, Delivery, Priority, Provider, SendError};
use crate::store::OutboxEntry;
use crate::types::{ChatKey, Fence, Incarnation, hidden};

/// How long the record of a room's last entry may wait for another command.
const MARK_WITHIN: Duration = Duration::from_millis(200);

impl Sender {
    /// The room has something to send.
    pub(crate) fn ready(services: &Arc<Services>, room: String) {
        let mut rooms = services.sender.rooms.lock();
        if let Some(task) = rooms.get_mut(&room) {
            task.again = true;
            return task.wake.notify_one();
        }
        let wake = Arc::new(Notify::new());
        rooms.insert(room.clone(), RoomTask { again: true, wake: wake.clone() });
        drop(rooms);
        services.tasks.spawn(sending(services.clone(), room, wake));
    }

    /// Takes on the outboxes that others have left to this replica. `false` if only events tell of them.
    pub(crate) fn adopt(services: &Arc<Services>) -> bool {
        // Held over the taking: whoever finds nothing to take finds it here.
        let mut doubtful = services.sender.doubtful.lock();
        let Some(rooms) = services.coordinator.take_adopted_outboxes() else { return false };
        doubtful.extend(rooms.iter().cloned());
        drop(doubtful);
        rooms.into_iter().for_each(|room| Self::ready(services, room));
        true
    }
}

/// How a pass over a room's outbox ended.
enum Pass {
    /// Nothing is left to send here.
    Empty,
    /// There is more to send.
    More,
    /// Try again after this.
    Wait(Duration),
    /// The next entry is waiting for a rate limit.
    Queued,
    /// Not ours, or no session, or stopping.
    GiveUp,
}

async fn sending(services: Arc<Services>, room: String, wake: Arc<Notify>) {
    let chat = room.parse::<ChatKey>().ok();
    let provider = chat.as_ref().and_then(|chat| services.providers.get(&chat.channel));
    let Some((chat, provider)) = chat.zip(provider) else {
        services.sender.rooms.lock().remove(&room);
        return;
    };
    let (at_once, mut has_waited) = (services.sender.at_once(&room), false);
    let mut tries = services.sender.transferred.lock().remove(&room).unwrap_or_default();
    let backlog = services.sender.backlog.track(&chat.channel);
    let mut place = Place::new(Priority::Reply, wake);
    loop {
        let mut sessions = services.sender.sessions();
        services.sender.looking(&room);
        let heir = services.health.heir(&chat.channel);
        if transfer::if_due(&services, (&chat.channel, &room), &tries, has_waited).await {
            place.leave();
            if services.sender.done(&room) {
                return transfer::remember(&services, room, tries);
            }
            continue;
        }
        let pass = {
            // The semaphore is never closed.
            let _permit = at_once.acquire().await.ok();
            pass(&services, provider.as_ref(), (&room, &chat), (&mut tries, &mut place), &backlog)
                .await
        };
        // An heir that was passed over because the room had not waited yet ends the wait at once.
        let known = heir.filter(|_| has_waited);
        has_waited |= matches!(pass, Pass::Queued | Pass::Wait(_));
        match pass {
            Pass::Queued => {
                let is_leaving = tokio::select! {
                    biased;
                    () = left_to_others(&services, &chat.channel, place.priority) => true,
                    _ = sessions.changed() => false,
                    () = transfer::new_heir(&services, &chat.channel, known) => false,
                    () = place.woken() => false,
                };
                if is_leaving && services.sender.done(&room) {
                    return;
                }
            }
            Pass::Wait(wait) => {
                place.leave();
                backlog.warn_if_late(services.clock.now(), wait);
                let until = services.clock.now() + wait;
                tokio::select! {
                    biased;
                    // First: a wait of no length would come before it each time.
                    () = services.reached(Phase::Closing) => {
                        services.sender.rooms.lock().remove(&room);
                        return;
                    }
                    // Whoever has the outbox next may be this replica, and does not wait for this.
                    _ = sessions.changed() => {}
                    () = transfer::new_heir(&services, &chat.channel, known) => {}
                    () = services.clock.sleep_until(until) => {}
                }
            }
            Pass::More => {}
            // Named again meanwhile, perhaps for the next session: look again rather than lose it.
            Pass::Empty | Pass::GiveUp => {
                place.leave();
                if services.sender.done(&room) {
                    return;
                }
            }
        }
    }
}

/// Resolves when a queued message should be left to the next owner of its outbox. A backlog of reminders must not delay
/// a shutdown or a drain, because no replica receives the provider's messages in the meantime.
async fn left_to_others(services: &Services, provider: &str, priority: Priority) {
    if priority == Priority::Reply || !services.coordinated {
        services.reached(Phase::Leaving).await;
        if services.leaves_replies(provider) {
            return;
        }
        return services.reached(Phase::Cutting).await;
    }
    let is_elected = services.leads.borrow().contains_key(provider);
    tokio::select! {
        biased;
        () = services.reached(Phase::Closing) => {}
        () = services.drain.becomes(true), if is_elected => {}
    }
}

/// Sends a page of what the outbox holds, in order, and records how far it came.
///
/// An outbox that was sent to its end has no owner, and the next to commit into it becomes it. So
/// each page asks first: what this session owns stays its own until it marked the last entry.
async fn pass(
    services: &Arc<Services>,
    provider: &dyn Provider,
    (room, chat): (&str, &ChatKey),
    (tries, place): (&mut Tries, &mut Place),
    backlog: &TrackedRoom<'_>,
) -> Pass {
    let Some(me) = services.coordinator.incarnation() else { return Pass::GiveUp };
    // Asked before anything is read: that record may be applied during a read, which then shows a sent entry as
    // unsent, or an entry of the next owner.
    let unmarked = services.sender.unmarked(room, me);
    let Page { entries, in_doubt, is_all } = match unsent::read(services, room, me, unmarked).await
    {
        Ok(page) => page,
        Err(error) => {
            tracing::warn!(room = %hidden(room), %error, "failed to read the outbox; retrying");
            return Pass::Wait(tries.failed(services.clock.now()));
        }
    };
    backlog.read(&entries, services.clock.now());
    if let Some(number) = unmarked.filter(|_| !entries.is_empty()) {
        // Recorded before the next goes out: one at most is in doubt.
        return mark(services, room, number, me).await.unwrap_or(Pass::More);
    }
    place.priority = priority::of_outbox(&entries, is_all);
    let last = entries.last().filter(|_| is_all).map(|entry| entry.number);
    let (drafts, mut skipped) = (Drafts::new(services, chat, &entries), None);
    for (at, entry) in entries.iter().enumerate() {
        tries.at(entry.number);
        let doubtful = in_doubt.contains(&entry.number);
        if doubtful && tries.doubt(me) {
            unknown(services, chat, entry);
        }
        if drafts.is_obsolete(at).await {
            backlog.sent();
            skipped = Some(entry.number);
            continue;
        }
        // Recorded before the next goes out, because the first unrecorded entry is the one in doubt.
        if let Some(number) = skipped.take() {
            // The next page may supersede this entry too.
            let more = (!is_all).then_some(Pass::More);
            if let Some(pass) = mark(services, room, number, me).await.or(more) {
                return pass;
            }
        }
        let sent = match doubtful && services.on_unknown == OnUnknown::Drop {
            true => Sent::Yes,
            // Boxed: it is most of this future, and many passes find nothing to send.
            false => {
                Box::pin(send(services, provider, chat, entry, me, (tries, place), backlog)).await
            }
        };
        match sent {
            Sent::Yes => backlog.sent(),
            Sent::Later(wait) => return Pass::Wait(wait),
            Sent::Queued => return Pass::Queued,
            Sent::Lost => return Pass::GiveUp,
        }
        if Some(entry.number) == last {
            mark_later(services, room, entry.number, me);
            break;
        }
        // Each on its own, before the next goes out: one at most is in doubt when this replica dies.
        if let Some(pass) = mark(services, room, entry.number, me).await {
            return pass;
        }
    }
    // What was added since it was read names the room again.
    if is_all { Pass::Empty } else { Pass::More }
}

/// Tells that an entry may have arrived; what is to become of it.
fn unknown(services: &Services, chat: &ChatKey, entry: &OutboxEntry) -> OnUnknown {
    let participant = Body::decode(&entry.body).participant;
    let key = ChatKey { participant, ..chat.clone() }.to_string();
    services.events.emit(Event::SendUnknown { key, id: entry.id.clone() });
    services.on_unknown
}

/// Records what was sent last in a room, with whatever this replica commits next. A bot that stops
/// waits for no other command.
fn mark_later(services: &Arc<Services>, room: &str, up_to: u64, me: Incarnation) {
    services.sender.unmarked.lock().insert(room.to_owned(), (me, up_to));
    let (shared, room) = (services.clone(), room.to_owned());
    services.tasks.spawn(async move {
        let riding = async {
            shared.coordinator.incarnation().filter(|now| *now == me)?;
            shared.store.mark_sent(&room, up_to, me, MARK_WITHIN).await.ok()
        };
        let marked = tokio::select! {
            biased;
            marked = riding => marked,
            () = shared.reached(Phase::Closing) => None,
        };
        match marked {
            Some(true) => shared.sender.sent_up_to(&room, up_to),
            Some(false) => {}
            // No answer, or none in time.
            None => {
                // Whether it was refused changes nothing here.
                let _ = mark(&shared, &room, up_to, me).await;
            }
        }
        shared.sender.marked(&room, me, up_to);
    });
}

/// Records that the room was sent up to there; an end of the pass where that is refused.
async fn mark(services: &Services, room: &str, up_to: u64, me: Incarnation) -> Option<Pass> {
    for attempt in 0.. {
        // Recording is an act, too: whoever has the outbox now decides what becomes of the entry.
        if services.coordinator.incarnation() != Some(me) {
            return Some(Pass::GiveUp);
        }
        match services.store.mark_sent(room, up_to, me, Duration::ZERO).await {
            Ok(true) => {
                services.sender.sent_up_to(room, up_to);
                services.sender.marked(room, me, up_to);
                return None;
            }
            Ok(false) => return Some(Pass::GiveUp),
            // Recording it twice is harmless.
            Err(error) => {
                tracing::warn!(room = %hidden(room), %error, "failed to mark a reply as sent; retrying");
                let until = services.clock.now() + back_off(attempt);
                tokio::select! {
                    biased;
                    () = services.reached(Phase::Cutting) => {
                        services.sender.in_doubt.store(true, Ordering::Release);
                        return Some(Pass::GiveUp);
                    }
                    () = services.clock.sleep_until(until) => {}
                }
            }
        }
    }
    None
}

enum Sent {
    Yes,
    Later(Duration),
    Queued,
    Lost,
}

async fn send(
    services: &Arc<Services>,
    provider: &dyn Provider,
    chat: &ChatKey,
    entry: &OutboxEntry,
    me: Incarnation,
    (tries, place): (&mut Tries, &mut Place),
    backlog: &TrackedRoom<'_>,
) -> Sent {
    if services.phase() >= Phase::Cutting || services.leaves_replies(provider.id()) {
        return Sent::Lost;
    }
    let (participant, text, content) = ContentBody::decode(&entry.body).into_parts();
    let _permit = match place.enter(services, provider, chat, &content) {
        Ok(permit) => permit,
        Err(Blocked::Queued) => {
            backlog.held(chat, Hold::Queued);
            return Sent::Queued;
        }
        Err(Blocked::Closed(wait)) => {
            backlog.held(chat, Hold::Rejected);
            return Sent::Later(wait);
        }
    };
    // Asked at every act: a session that was given up sends nothing more, also where there is
    // another.
    let Some(deadline) = services.coordinator.valid_until(me) else { return Sent::Lost };
    let delivery = Delivery {
        id: entry.id.clone(),
        chat: ChatKey { participant, ..chat.clone() },
        in_reply_to: entry.in_reply_to.clone(),
        text,
        fence: Fence(entry.fence),
        turn_seq: entry.turn_seq,
        deadline,
    };
    let began = services.clock.now();
    // A platform that never responds causes no error before the provider's timeout.
    let unanswered = async {
        loop {
            services.clock.sleep_until(services.clock.now() + LATE).await;
            backlog.failed(began, "the platform has not responded yet", &delivery);
            backlog.held(chat, Hold::Failing);
            backlog.warn_if_late(services.clock.now(), Duration::ZERO);
        }
    };
    let sent = tokio::select! {
        biased;
        // First: it knows best whether anything was under way.
        sent = hand_over(services, provider, (&delivery, &content), me) => sent,
        // It was under way. Decided here, as long as the outbox is ours; the next to have it would
        // take it for one that was never tried.
        () = services.reached(Phase::Cutting) => {
            let why = "the bot stopped before the platform responded".to_owned();
            Err(SendError::OutcomeUnknown { why })
        }
        () = transfer::hopeless_send(services, provider.id()) => {
            let why = "this replica lost contact with the platform while sending".to_owned();
            Err(SendError::OutcomeUnknown { why })
        }
        never = unanswered => never,
    };
    if let Some(platform) = services.health.platforms.get(provider.id()) {
        let now = services.clock.now();
        platform.sent(sent.as_ref().err(), tries.failing_since().unwrap_or(now), now);
    }
    if let Err(error) = &sent {
        backlog.failed(began, &error.to_string(), &delivery);
        backlog.held(chat, Hold::after(error));
    }
    let key = || delivery.chat.to_string();
    match sent {
        Ok(_) => Sent::Yes,
        Err(SendError::OutcomeUnknown { why }) => {
            tracing::debug!(room = %chat, id = %entry.id, %why, "send outcome is unknown; the reply may have been delivered");
            match unknown(services, chat, entry) {
                OnUnknown::Drop => Sent::Yes,
                // Whoever has the outbox next decides.
                OnUnknown::Resend if services.coordinator.incarnation() != Some(me) => Sent::Lost,
                OnUnknown::Resend => match tries.unknown(services.clock.now()) {
                    Some(wait) => Sent::Later(wait),
                    None => {
                        let (id, times) = (entry.id.clone(), tries.unknowns());
                        services.events.emit(Event::SendGivenUp { key: key(), id, tries: times });
                        let error = SendError::OutcomeUnknown { why: why.clone() };
                        Box::pin(notify_conversation(services, &delivery.chat, &entry.id, &error))
                            .await;
                        given_up(services, entry, (&delivery, content), why, tries).await
                    }
                },
            }
        }
        Err(
            error @ (SendError::Transport { .. }
            | SendError::Misconfigured { .. }
            | SendError::RateLimited { .. }),
        ) if tries.is_hopeless(services.clock.now()) => {
            Box::pin(notify_conversation(services, &delivery.chat, &entry.id, &error)).await;
            given_up(services, entry, (&delivery, content), error.to_string(), tries).await
        }
        Err(SendError::RateLimited { retry_after }) => {
            tries.put_off(services.clock.now());
            Sent::Later(retry_after)
        }
        Err(error @ (SendError::ProviderNotLeader { .. } | SendError::Transport { .. })) => {
            tracing::debug!(room = %chat, id = %entry.id, %error, "send failed; retrying");
            Sent::Later(tries.failed(services.clock.now()))
        }
        Err(error @ SendError::Misconfigured { .. }) => {
            let pace = provider.pace(chat);
            if tries.tell() && services.sender.gates.tell(provider.id(), &pace) {
                let (chat, id) = (key(), entry.id.clone());
                let error = RuntimeError::Unsent { chat, id, source: error };
                services.events.error(Some(key()), error);
            }
            Sent::Later(tries.refused(services.clock.now()))
        }
        Err(error) => {
            Box::pin(notify_conversation(services, &delivery.chat, &entry.id, &error)).await;
            let (why, source) = (error.to_string(), ReplyError::Provider(error));
            let error = RuntimeError::Send { chat: key(), id: entry.id.clone(), source };
            services.events.error(Some(key()), error);
            given_up(services, entry, (&delivery, content), why, tries).await
        }
    }
}

/// Keeps what will not be sent by itself; the chat's next reply goes on after it.
async fn given_up(
    services: &Services,
    entry: &OutboxEntry,
    (delivery, content): (&Delivery, Content),
    why: String,
    tries: &mut Tries,
) -> Sent {
    // Boxed, since it is rare and would make every room's task large.
    match Box::pin(undelivered::keep(services, &delivery.chat, &entry.id, content, why)).await {
        Ok(()) => Sent::Yes,
        // It keeps its place until it has another.
        Err(error) => {
            tracing::debug!(id = %entry.id, %error, "failed to store an undelivered reply; retrying");
            Sent::Later(tries.failed(services.clock.now()))
        }
    }
}
