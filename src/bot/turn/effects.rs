//! The uncommitted effects of a turn, and their conversion to the operations of its last commit.

use crate::bot::calls::record::Owner;
use crate::bot::chat_state::{self, StagedState};
use crate::bot::people::history::{self, Note};
use crate::bot::services::commit_mode::CommitMode;
use crate::provider::room;
use crate::store::{Op, Outgoing};
use crate::types::{ChatKey, TicketId};

/// Everything that a turn has done and not committed. The end of the turn commits or drops it whole.
#[derive(Default)]
pub(super) struct Effects {
    pub(super) replies: Vec<Outgoing>,
    /// The id and title of each button that was sent.
    pub(super) titles: Vec<(String, String)>,
    /// The id of each menu button sent to a client application, with its single-use token or else the id again.
    pub(super) button_tokens: Vec<(String, String)>,
    /// The additions to the chat's history, including those of earlier attempts.
    pub(super) notes: Vec<Note>,
    /// The number of history entries that each handler or step has added in this attempt.
    pub(super) entries: Vec<(Owner, u32)>,
    pub(super) state: StagedState,
    pub(super) writes: Vec<Op>,
}

/// The inputs of the last commit besides the effects.
pub(super) struct Closing<'a> {
    pub(super) chat: &'a ChatKey,
    pub(super) mode: CommitMode,
    /// The writes of the checkpoint and the deadline.
    pub(super) conversation: Vec<Op>,
    /// The stored history, and the number of messages to retain.
    pub(super) history: (&'a [u8], usize),
    pub(super) acknowledge: Option<TicketId>,
}

/// The work that ends a turn, in order.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Commit {
    /// Writes that each need their own commit, because the store has no atomic ones.
    pub(super) separate: Vec<Op>,
    /// The conversation's writes come first.
    pub(super) ops: Vec<Op>,
    /// The replies that the turn delivers itself.
    pub(super) direct: Vec<Outgoing>,
}

impl Effects {
    pub(super) fn into_commit(self, closing: Closing<'_>) -> Commit {
        let Closing { chat, mode, conversation: mut ops, history: (stored, max), acknowledge } =
            closing;
        let Self { replies, mut notes, entries, state, writes, titles: _, button_tokens: _ } = self;
        // An earlier attempt may have added more entries than this one.
        let is_obsolete = |(owner, nth): &(Owner, u32)| {
            entries.iter().any(|(other, count)| other == owner && nth >= count)
        };
        notes.retain(|note| !note.place.as_ref().is_some_and(is_obsolete));
        let mut history = (!notes.is_empty()).then(|| history::add(chat, stored, notes, max));
        let mut state = state.latest().map(|json| chat_state::put(chat, json));
        let mut separate = Vec::new();
        if !mode.is_fenced() {
            separate.extend(state.take().into_iter().chain(history.take()));
        }
        let (outbox, direct) = mode.divide(replies);
        ops.extend(sends(chat, outbox).chain(history).chain(writes).chain(state));
        ops.extend(acknowledge.map(Op::Acknowledge));
        Commit { separate, ops, direct }
    }
}

/// Returns the operations that add replies to the chat's outbox.
pub(super) fn sends(chat: &ChatKey, replies: Vec<Outgoing>) -> impl Iterator<Item = Op> {
    replies.into_iter().map(|send| Op::Send { chat: room(chat), send })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bot::people::history::Speaker;

    fn chat() -> ChatKey {
        ChatKey::new("x", "ann")
    }

    fn commit(effects: Effects, mode: CommitMode, conversation: Vec<Op>) -> Commit {
        let acknowledge = (mode == CommitMode::Journaled).then_some(TicketId(7));
        effects.into_commit(Closing {
            chat: &chat(),
            mode,
            conversation,
            history: (b"", 9),
            acknowledge,
        })
    }

    #[test]
    fn each_mode_commits_every_effect_once_and_the_conversation_first() {
        let reply = |deliver, keep| {
            let (id, in_reply_to) = ("r".to_owned(), "m".to_owned());
            Outgoing { id, in_reply_to, body: vec![], turn_seq: 1, deliver, keep }
        };
        let send = |deliver| Op::Send { chat: room(&chat()), send: reply(deliver, 5) };
        let notes = || vec![Note::new(Speaker::User, "hi", 1)];
        let (first, write) = (|| Op::clear_deadline(&chat()), || Op::consume(TicketId(8)));
        let history = || history::add(&chat(), b"", notes(), 9);
        let state = || chat_state::put(&chat(), b"1".to_vec());
        let check = |mode, separate, ops, direct| {
            let (replies, writes) = (vec![reply(true, 5)], vec![write()]);
            let mut effects = Effects { replies, notes: notes(), writes, ..Effects::default() };
            effects.state.set(None, b"1".to_vec());
            assert_eq!(commit(effects, mode, vec![first()]), Commit { separate, ops, direct });
        };
        let ops =
            vec![first(), send(true), history(), write(), state(), Op::Acknowledge(TicketId(7))];
        check(CommitMode::Journaled, vec![], ops, vec![]);
        let ops = vec![first(), send(false), history(), write(), state()];
        check(CommitMode::Direct, vec![], ops, vec![reply(true, 0)]);
        let ops = vec![first(), write()];
        check(CommitMode::Unfenced, vec![state(), history()], ops, vec![reply(true, 5)]);
    }

    #[test]
    fn an_entry_that_only_an_earlier_attempt_added_causes_no_write() {
        let mut note = Note::new(Speaker::User, "old", 1);
        note.place = Some((Owner::Message(7), 0));
        let entries = vec![(Owner::Message(7), 0)];
        let effects = Effects { notes: vec![note], entries, ..Effects::default() };
        assert_eq!(commit(effects, CommitMode::Direct, vec![]), Commit::default());
    }
}
