//! Conversations that wait in this process's memory.
//!
//! Invariant: whoever works on a chat holds its slot from before it looks until after it put back
//! what it leaves; so the next turn of the chat, granted by the very commit that ended this one,
//! never finds the slot empty for being early.
//!
//! Each chat that stays here has one date for a *review* by [`crate::bot::runtime::eviction`]: when it has been silent for a while,
//! and again each time that silence has doubled.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use foldhash::HashMap;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::OwnedMutexGuard;
use tokio::task::AbortHandle;

use crate::bot::conversation::code::Running;
use crate::bot::conversation::core::{Core, MidStep};
use crate::bot::conversation::flow::AnyFlow;
use crate::clock::BootInstant;
use crate::types::{ChatKey, Revision};
use crate::watch;

/// A conversation that waits for its next message. It is handed on boxed: each future on its way would hold a copy.
pub(crate) struct Live {
    pub(crate) flow: AnyFlow,
    pub(crate) core: Arc<Core>,
    pub(crate) running: Running,
    /// The stored row that matches it; `None` = it has none.
    pub(crate) row: Option<LiveRow>,
    /// The state it began with, where the fallback may want it.
    pub(crate) initial: Option<Value>,
    /// What its row says of a step under way.
    pub(crate) stored: Option<(u32, MidStep)>,
    /// Wakes it when its wait is due for something.
    pub(crate) sleeper: Option<Sleeper>,
}

/// See [`Live::row`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiveRow {
    pub(crate) revision: Revision,
    /// It is a note, which need not be written again.
    pub(crate) stub: bool,
    /// Whether it has a log if it needs one. The conversation's timers are then replicated.
    pub(crate) is_logged: bool,
}

impl Live {
    pub(crate) fn matching(&self) -> Matching {
        let revision = self.row.map(|row| row.revision);
        Matching { revision, may_end: !self.flow.plan.persistent }
    }

    /// Returns `true` if its checkpoint holds all of it: no timer and no answer exists only in memory.
    pub(crate) fn can_be_unloaded(&self) -> bool {
        let Some(row) = self.row.filter(|row| self.flow.plan.persistent && !row.stub) else {
            return false;
        };
        if row.is_logged {
            return self.core.is_logged();
        }
        let is_at_first = self.core.stand().waits.is_some_and(|wait| wait.question == 0);
        is_at_first && self.core.due_at().is_none()
    }

    /// Returns the cluster time of its replicated deadline.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.row.filter(|row| row.is_logged).and_then(|_| self.core.deadline_ms())
    }

    /// Whether it is still the chat's conversation, by what is stored and by who had the chat last.
    pub(crate) fn is_current(
        &self,
        stored: Option<Revision>,
        was_last_here: bool,
        fenced_store: bool,
    ) -> bool {
        match was_last_here {
            true => self.matching().with(stored),
            // Whoever had the chat since has not touched its conversation. Only fenced writes tell that.
            false => fenced_store && self.matching().is_exactly(stored),
        }
    }
}

/// What has to be stored for a memory to be the chat's conversation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Matching {
    revision: Option<Revision>,
    /// The row may have ended by itself.
    may_end: bool,
}

impl Matching {
    pub(crate) fn with(self, stored: Option<Revision>) -> bool {
        stored == self.revision || (stored.is_none() && self.may_end)
    }

    /// Whether this very row is stored.
    fn is_exactly(self, stored: Option<Revision>) -> bool {
        stored.is_some() && stored == self.revision
    }
}

type Slot = Arc<tokio::sync::Mutex<Option<Box<Live>>>>;

/// For how long a chat is silent before its first review.
const REVIEW_AFTER: Duration = Duration::from_secs(60);
/// The least time until a review.
pub(crate) const REVIEW_STEP: Duration = Duration::from_secs(1);
/// Reviews under way at once: each may wait for a disk or a node.
const REVIEWS_AT_ONCE: usize = 16;
/// A capacity up to which it is not worth giving memory back.
const ROOM_MIN: usize = 1_024;

struct Chat {
    slot: Slot,
    /// When it was last asked for.
    used_at: BootInstant,
    /// Its entry among the reviews. Most chats have no conversation, and are gone before they get one.
    review_at: Option<BootInstant>,
}

struct Chats {
    all: HashMap<ChatKey, Chat>,
    /// When each is next shown to [`crate::bot::runtime::eviction`].
    reviews: BTreeSet<(BootInstant, ChatKey)>,
    /// For how long a chat is silent before its first review.
    review_after: Duration,
}

impl Chats {
    fn remove(&mut self, key: &ChatKey) {
        if let Some((key, Chat { review_at: Some(at), .. })) = self.all.remove_entry(key) {
            self.reviews.remove(&(at, key));
        }
    }
}

/// All of them.
pub(crate) struct LiveChats {
    // Guards the map only; a slot has a lock of its own, held for a whole turn.
    chats: Arc<Mutex<Chats>>,
    // Signals that slots were given up to those who hold them: whoever waits for one takes a new one.
    left: watch::Sender<()>,
    unload_after: Option<Duration>,
}

/// A chat's slot, held.
pub(crate) struct Held {
    chat: ChatKey,
    chats: Arc<Mutex<Chats>>,
    // `None` only while it is dropped.
    guard: Option<OwnedMutexGuard<Option<Box<Live>>>>,
}

/// A chat that has been silent.
pub(crate) struct Review {
    pub(crate) held: Held,
    /// Whether that was long enough for its conversation to be unloaded.
    pub(crate) is_at_rest: bool,
}

impl LiveChats {
    /// See [`crate::bot::BotBuilder::unload_after`].
    pub(crate) fn new(unload_after: Option<Duration>) -> Self {
        let review_after = unload_after.unwrap_or(REVIEW_AFTER).clamp(REVIEW_STEP, REVIEW_AFTER);
        let chats = Chats { all: HashMap::default(), reviews: BTreeSet::new(), review_after };
        Self { chats: Arc::new(Mutex::new(chats)), left: watch::channel(()).0, unload_after }
    }

    /// The chat's slot, once nobody else holds it.
    pub(crate) async fn hold(&self, chat: &ChatKey, now: BootInstant) -> Held {
        let mut left = self.left.subscribe();
        let guard = loop {
            tokio::select! {
                biased;
                guard = self.slot(chat, now).lock_owned() => break guard,
                // The sender is `self`'s own.
                _ = left.changed() => {}
            }
        };
        Held { chat: chat.clone(), chats: self.chats.clone(), guard: Some(guard) }
    }

    /// Returns `true` if the chat has a conversation that its checkpoint does not describe completely.
    pub(crate) async fn is_only_in_memory(&self, chat: &ChatKey, now: BootInstant) -> bool {
        let held = self.hold(chat, now).await;
        held.guard.iter().flat_map(|slot| slot.iter()).any(|live| !live.can_be_unloaded())
    }

    fn slot(&self, key: &ChatKey, now: BootInstant) -> Slot {
        let Chats { all, reviews, review_after } = &mut *self.chats.lock();
        let Some(chat) = all.get_mut(key) else {
            let slot = Slot::default();
            all.insert(key.clone(), Chat { slot: slot.clone(), used_at: now, review_at: None });
            return slot;
        };
        chat.used_at = now;
        // After a long silence its review is far off.
        if let Some(at) = chat.review_at.take_if(|at| *at > now + *review_after) {
            reviews.remove(&(at, key.clone()));
        }
        chat.slot.clone()
    }

    /// When to ask for the next review, whichever chats speak until then.
    pub(crate) fn next_review_at(&self, now: BootInstant) -> BootInstant {
        let chats = self.chats.lock();
        let first = chats.reviews.first().map_or(BootInstant::never(), |(at, _)| *at);
        first.min(now + chats.review_after)
    }

    /// Takes some of the reviews that are due, and returns those whose chats have been silent and are not held.
    pub(crate) fn take_reviews(&self, now: BootInstant) -> Vec<Review> {
        let Chats { all, reviews, review_after } = &mut *self.chats.lock();
        if all.capacity() > ROOM_MIN.max(all.len() * 8) {
            all.shrink_to(all.len() * 2);
        }
        let mut taken = Vec::new();
        for _ in 0..REVIEWS_AT_ONCE {
            let is_due = reviews.first().is_some_and(|(at, _)| *at <= now);
            let Some((_, key)) = is_due.then(|| reviews.pop_first()).flatten() else { break };
            let chat = all.get_mut(&key).expect("a chat's review is removed with it");
            let silent = now - chat.used_at;
            let is_silent = silent >= *review_after;
            // So a chat that never speaks again is reviewed twenty times in a year.
            let next = if is_silent { silent * 2 } else { *review_after };
            let rests = self.unload_after.filter(|after| *after > silent);
            let at = chat.used_at + rests.map_or(next, |after| after.min(next));
            if is_silent && let Ok(guard) = chat.slot.clone().try_lock_owned() {
                let held =
                    Held { chat: key.clone(), chats: self.chats.clone(), guard: Some(guard) };
                let is_at_rest = self.unload_after.is_some_and(|after| silent >= after);
                taken.push(Review { held, is_at_rest });
            }
            chat.review_at = Some(at);
            reviews.insert((at, key));
        }
        taken
    }

    /// Leaves the chat's slot to whoever holds it: the chat's next turn gets another. For a turn
    /// that was taken from a step which does not let go.
    pub(crate) fn abandon(&self, chat: &ChatKey) {
        self.chats.lock().remove(chat);
        self.left.send_replace(());
    }

    /// How many chats are known here: conversations that wait, and turns at work.
    pub(crate) fn len(&self) -> usize {
        self.chats.lock().all.len()
    }

    /// Cuts every conversation that waits. What is worked on has lost its turn, and its slot is left
    /// to it: a step that does not let go must not keep the chat's later turns waiting.
    pub(crate) fn clear(&self) {
        let (all, _reviews) = {
            let mut chats = self.chats.lock();
            (std::mem::take(&mut chats.all), std::mem::take(&mut chats.reviews))
        };
        for chat in all.into_values() {
            if let Ok(mut live) = chat.slot.try_lock() {
                *live = None;
            }
        }
        self.left.send_replace(());
    }
}

impl Held {
    pub(crate) fn chat(&self) -> &ChatKey {
        &self.chat
    }

    pub(crate) fn take(&mut self) -> Option<Box<Live>> {
        self.guard.as_mut().and_then(|live| live.take())
    }

    pub(crate) fn put(&mut self, live: Box<Live>) {
        if let Some(guard) = &mut self.guard {
            **guard = Some(live);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        let Some(guard) = self.guard.take() else { return };
        let chats = &mut *self.chats.lock();
        // An abandoned slot is not the map's any more.
        let is_mine = |chat: &&mut Chat| Arc::ptr_eq(&chat.slot, OwnedMutexGuard::mutex(&guard));
        let Some(chat) = chats.all.get_mut(&self.chat).filter(is_mine) else { return };
        // One count is the map's, one is the guard's; more means that somebody waits for it.
        if guard.is_none() && Arc::strong_count(&chat.slot) == 2 {
            chats.remove(&self.chat);
        } else if chat.review_at.is_none() {
            let at = *chat.review_at.insert(chat.used_at + chats.review_after);
            chats.reviews.insert((at, self.chat.clone()));
        }
    }
}

/// Sleeps until a wait is due; dropped, it wakes nothing.
pub(crate) struct Sleeper(pub(crate) AbortHandle);

impl Drop for Sleeper {
    fn drop(&mut self) {
        self.0.abort();
    }
}
