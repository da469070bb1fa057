//! Which chats are being sent to, and how far each was sent.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use foldhash::{HashMap, HashSet};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use super::backlog::Backlog;
use super::gate::Gates;
use super::recent::Recent;
use super::tries::Tries;
use crate::types::Incarnation;
use crate::watch;

/// Rooms of which it is remembered how far they were sent.
const SENT_KNOWN_MAX: usize = 50_000;
/// Rooms sent to at once, of each provider: one whose sends hang keeps no other back.
const ROOMS_AT_ONCE_MAX: usize = 1024;
/// Posts that are being committed at once, and posts whose turn is running at once. Further posts wait outside the
/// queues that users' messages pass through.
const POSTS_AT_ONCE_MAX: usize = 512;

/// The task that sends a room's replies.
pub(crate) struct RoomTask {
    /// Whether the room became ready again since the task last read it.
    pub(crate) again: bool,
    /// Wakes the task while it waits for a rate limit.
    pub(crate) wake: Arc<Notify>,
}

/// The rooms being sent to.
pub(crate) struct Sender {
    pub(crate) rooms: Mutex<HashMap<String, RoomTask>>,
    // One permit for each post that is being committed, and for each running turn of a post.
    pub(crate) post_commits: Semaphore,
    pub(crate) post_turns: Arc<Semaphore>,
    // Room → how far it was sent, so that a search need not go through what stays listed. Only rooms that
    // were searched are here. Bounded: emptied when full, which costs the next searches a longer look.
    sent: Mutex<HashMap<String, u64>>,
    // Room → what was sent in it and is not recorded yet, and as whom.
    pub(crate) unmarked: Mutex<HashMap<String, (Incarnation, u64)>>,
    // Rooms whose first unsent entry may have gone out already: whoever was to send it died.
    pub(crate) doubtful: Mutex<HashSet<String>>,
    /// The state of the replies that this replica has transferred, in case they return.
    pub(crate) transferred: Mutex<HashMap<String, Tries>>,
    // Whether a stop came before the record of something that was sent.
    pub(crate) in_doubt: AtomicBool,
    // Channel → the places of those that send there.
    at_once: Mutex<HashMap<String, Arc<Semaphore>>>,
    pub(crate) gates: Gates,
    pub(crate) backlog: Backlog,
    pub(crate) recent: Recent,
    // Raised when a session is lost.
    sessions: watch::Sender<u64>,
}

impl Default for Sender {
    fn default() -> Self {
        let (rooms, sent, unmarked) = (Mutex::default(), Mutex::default(), Mutex::default());
        let (doubtful, in_doubt) = (Mutex::default(), AtomicBool::new(false));
        let (at_once, sessions) = (Mutex::default(), watch::channel(0).0);
        let (gates, backlog) = (Gates::default(), Backlog::default());
        let post_commits = Semaphore::new(POSTS_AT_ONCE_MAX);
        let post_turns = Arc::new(Semaphore::new(POSTS_AT_ONCE_MAX));
        Self {
            rooms,
            post_commits,
            post_turns,
            sent,
            unmarked,
            doubtful,
            transferred: Mutex::default(),
            in_doubt,
            at_once,
            gates,
            backlog,
            recent: Recent::default(),
            sessions,
        }
    }
}

impl Sender {
    /// The room's sender died or lost its lease, perhaps while it sent.
    pub(crate) fn doubt(&self, room: String) {
        self.doubtful.lock().insert(room);
    }

    /// Whether events have put the room in doubt since the last call.
    pub(crate) fn take_doubt(&self, room: &str) -> bool {
        self.doubtful.lock().remove(room)
    }

    /// A session is lost: what is sent under it ends.
    pub(crate) fn session_lost(&self) {
        self.sessions.send_modify(|lost| *lost += 1);
    }

    /// Changes when a session is lost.
    pub(crate) fn sessions(&self) -> watch::Receiver<u64> {
        self.sessions.subscribe()
    }

    /// The places of those that send by the provider of this room.
    pub(crate) fn at_once(&self, room: &str) -> Arc<Semaphore> {
        let channel = room.split(':').next().unwrap_or(room);
        let mut at_once = self.at_once.lock();
        if let Some(places) = at_once.get(channel) {
            return places.clone();
        }
        let places = Arc::new(Semaphore::new(ROOMS_AT_ONCE_MAX));
        at_once.insert(channel.to_owned(), places.clone());
        places
    }

    /// Whether something went out that could not be recorded before the bot's end.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.in_doubt.load(Ordering::Acquire)
    }

    /// Returns `true` if a room of this provider has a running task, or a sent reply that is not recorded yet.
    pub(crate) fn is_sending(&self, provider: &str) -> bool {
        let is_its = |room: &String| room.split(':').next() == Some(provider);
        // In this order, because a task notes its last reply before it ends.
        let has_task = self.rooms.lock().keys().any(is_its);
        has_task || self.unmarked.lock().keys().any(is_its)
    }

    /// Returns the number of this provider's rooms that have a running task.
    pub(crate) fn rooms_of(&self, provider: &str) -> usize {
        self.rooms.lock().keys().filter(|room| room.split(':').next() == Some(provider)).count()
    }

    /// Like [`Sender::is_sending`], but ignores the replies that wait for a retry or a rate limit.
    pub(crate) fn has_unrecorded(&self, provider: &str) -> bool {
        self.at_once(provider).available_permits() < ROOMS_AT_ONCE_MAX
            || self.unmarked.lock().keys().any(|room| room.split(':').next() == Some(provider))
    }

    /// The task is about to look: what becomes ready after this makes it look again.
    pub(crate) fn looking(&self, room: &str) {
        if let Some(task) = self.rooms.lock().get_mut(room) {
            task.again = false;
        }
    }

    /// How far the room is known to be sent. It is kept track of from now on.
    pub(crate) fn sent(&self, room: &str) -> u64 {
        let mut sent = self.sent.lock();
        if sent.len() >= SENT_KNOWN_MAX {
            sent.clear();
        }
        *sent.entry(room.to_owned()).or_insert(0)
    }

    pub(crate) fn sent_up_to(&self, room: &str, number: u64) {
        if let Some(sent) = self.sent.lock().get_mut(room) {
            *sent = number;
        }
    }

    /// What this session sent last in a room, where that is not recorded yet.
    pub(crate) fn unmarked(&self, room: &str, me: Incarnation) -> Option<u64> {
        let mut unmarked = self.unmarked.lock();
        match unmarked.get(room) {
            Some((by, number)) if *by == me => Some(*number),
            // Of a session that is gone: whoever has the outbox now judges by what is recorded.
            Some(_) => {
                unmarked.remove(room);
                None
            }
            None => None,
        }
    }

    pub(crate) fn marked(&self, room: &str, me: Incarnation, number: u64) {
        let mut unmarked = self.unmarked.lock();
        if unmarked.get(room) == Some(&(me, number)) {
            unmarked.remove(room);
        }
    }

    /// Ends the room's task unless the room became ready again.
    pub(crate) fn done(&self, room: &str) -> bool {
        let mut rooms = self.rooms.lock();
        if rooms.get(room).is_some_and(|task| task.again) {
            return false;
        }
        rooms.remove(room);
        true
    }
}
