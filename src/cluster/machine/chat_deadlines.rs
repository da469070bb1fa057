//! Deadlines of chats, which become journaled messages when they are due (guarantees DU3, DU4).
//!
//! [`Command::FireDeadlines`](super::Command::FireDeadlines) replaces due rows with messages. A message uses much more
//! memory than a row, so a due row stays while its channel has no replica or has too many unhandled deadline messages.

use compact_str::CompactString;

use super::deadline_rows::{
    BODY_START, Channel, DeadlineIndex, deadline_chat, deadline_row, deadline_rows, due_ms,
};
use super::digest;
use super::facts::channel_of;
use super::index::turn_of;
use super::levels::LEVEL_DURABLE_STEPS;
use super::records::JournalRecord;
use super::reply::{Effect, Reply};
use super::state::Machine;
use crate::types::{Incarnation, Prefix};

/// The kind of the message that a chat receives when its deadline is due.
pub const KIND_DEADLINE: &str = "botmesh.deadline";

/// The number of deadlines that one command fires. Changing it needs a new protocol version.
pub(crate) const FIRED_PER_COMMAND_MAX: usize = if cfg!(test) { 2 } else { 256 };

/// The number of unhandled deadline messages in one channel. Changing it needs a new protocol version.
pub(crate) const UNHANDLED_MAX: u32 = if cfg!(test) { 3 } else { 10_000 };

/// Returns the message for a deadline. Its bytes are replicated state, so they must not depend on `Message`.
pub(crate) fn deadline_message(chat: &str, due_ms: u64, revision: u64) -> JournalRecord {
    let (id, quoted) = (format!("deadline-{due_ms}-{revision}"), serde_json::Value::from(chat));
    let body = format!(
        r#"{BODY_START}"id":"{id}","chat":{quoted},"text":"","extra":{{"due_ms":{due_ms}}}}}"#
    );
    let (channel, chat) = (channel_of(chat).to_owned(), chat.to_owned());
    JournalRecord { id, channel, chat, body: body.into_bytes(), attempts: 0 }
}

impl Machine {
    /// Returns the earliest due time among the deadlines that can fire.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.next_deadlines().map(|(_, (due_ms, _))| *due_ms).min()
    }

    /// Returns the first deadline of each channel that can accept a deadline message.
    fn next_deadlines(&self) -> impl Iterator<Item = (&Channel, &(u64, CompactString))> {
        let DeadlineIndex { pending, unhandled } = &self.index.deadlines;
        let ready = pending.iter().filter(move |(channel, _)| {
            self.level() >= LEVEL_DURABLE_STEPS
                && unhandled.get(*channel).is_none_or(|count| *count < UNHANDLED_MAX)
                && self.deadline_owner(&channel.0, &channel.1).is_some()
        });
        ready.filter_map(|(channel, pending)| Some((channel, pending.first()?)))
    }

    /// Fires due deadlines. The channels take turns, so that a backlog in one does not delay the others.
    pub(crate) fn fire_deadlines(&mut self, effects: &mut Vec<Effect>) -> Reply {
        let mut left = FIRED_PER_COMMAND_MAX;
        loop {
            let due = self.next_deadlines().filter(|(_, (due_ms, _))| *due_ms <= self.now_ms());
            let due = due.take(left).map(|((prefix, channel), (due_ms, rest))| {
                (prefix.clone(), format!("{channel}{rest}"), *due_ms)
            });
            let due: Vec<_> = due.collect();
            if due.is_empty() {
                return Reply::Done;
            }
            left -= due.len();
            for (prefix, chat, due_ms) in due {
                self.fire(&prefix, &chat, due_ms, effects);
            }
        }
    }

    /// Replaces a deadline with its message. A full queue accepts it too, because nothing would redeliver it.
    fn fire(&mut self, prefix: &Prefix, chat: &str, due_ms: u64, effects: &mut Vec<Effect>) {
        let (row, queue) = (deadline_row(prefix, chat), turn_of(prefix, chat));
        let revision = self.live_row(&row).expect("an indexed deadline has a row").revision;
        self.delete_row(&row, effects);
        self.reap(&queue, effects);
        let key = self.enqueue(&queue, self.deadline_owner(prefix, chat), effects);
        self.add_to_journal(prefix, key, deadline_message(chat, due_ms, revision.0));
    }

    /// Returns the replica that receives a chat's deadline message.
    fn deadline_owner(&self, prefix: &Prefix, chat: &str) -> Option<Incarnation> {
        let prefix_id = self.prefix_id(prefix)?;
        if let Some(lead) = self.owning_lead(prefix_id, chat) {
            return self.leader_of(lead);
        }
        let mut replicas = Vec::from_iter(self.index.replicas.get(&prefix_id)?.iter().copied());
        if self.level_of(prefix_id) >= LEVEL_DURABLE_STEPS {
            // A coordinator that is not a bot would never handle the message.
            replicas.retain(|session| self.program(*session).is_some_and(|own| own.is_bot));
        }
        // The last holder may still have the conversation in memory.
        let last = self.last_holder(&turn_of(prefix, chat)).filter(|last| replicas.contains(last));
        let nth = digest::short(chat.as_bytes()).checked_rem(replicas.len() as u64)?;
        last.or(Some(replicas[nth as usize]))
    }

    /// Moves the deadlines of the chats that `rename` gives a new key. Their keys start with `from`.
    ///
    /// If both keys have a deadline, the earlier one stays: the bot sets the right one when that fires.
    pub(crate) fn move_deadlines(
        &mut self,
        prefix: &Prefix,
        from: &str,
        rename: impl Fn(&str) -> Option<String>,
        effects: &mut Vec<Effect>,
    ) {
        if self.level() < LEVEL_DURABLE_STEPS {
            return;
        }
        for (old, row) in Vec::from_iter(deadline_rows(&self.tables, prefix, from)) {
            let chat = deadline_chat(old.table, &old.key).and_then(&rename);
            let Some((chat, due)) = chat.zip(due_ms(&row)) else { continue };
            let new = deadline_row(prefix, &chat);
            self.delete_row(&old, effects);
            if self.live_row(&new).as_ref().and_then(due_ms).is_none_or(|other| due < other) {
                self.put_row(&new, &row.inline, None, effects);
            }
        }
    }
}
