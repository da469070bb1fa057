//! Collects a turn's additions to the chat's history, once each despite retries (guarantees AH1 to AH3).
//!
//! An early commit stores the notes so far, and a retry starts with them. An author's entry is identified by its
//! position among the entries of its handler or step, so the retry replaces it.

use super::Scope;
use crate::bot::admin::PeopleError;
use crate::bot::calls::ledger::Host;
use crate::bot::calls::record::Owner;
use crate::bot::people::history::{self, Note, PastMessage, Speaker};
use crate::bot::people::history_entry::HistoryEntry;
use crate::bot::route::holds;
use crate::content::Content;
use crate::types::Message;

impl Scope {
    /// Returns the messages of the chat's finished turns.
    pub(crate) async fn history(&self) -> Result<Vec<PastMessage>, PeopleError> {
        let found = self.services.store.read(&history::row(self.chat()), self.reader()).await?;
        Ok(found.map(|row| history::read(&row.value)).unwrap_or_default())
    }

    /// Sets the user's messages of this turn.
    pub(crate) fn remember_input(&self, messages: &[Message]) {
        if self.history_max() == 0 {
            return;
        }
        let now_ms = self.services.store.now_ms();
        let note = |message: &Message| match message.text.trim() {
            "" => {
                let kind = holds(message).map(|kind| format!("[{kind}]"));
                Note::new(Speaker::User, &kind.unwrap_or_default(), now_ms)
            }
            text => Note::new(Speaker::User, text, now_ms),
        };
        let notes = &mut self.effects.lock().notes;
        notes.retain(|note| !note.is_from_user());
        notes.splice(..0, messages.iter().map(note));
    }

    pub(super) fn remember_reply(&self, content: &Content) {
        // The history already has the whole reply of a part that is redelivered.
        if self.history_max() > 0 && content.part.is_none() {
            let note = Note::of_reply(content, self.services.store.now_ms());
            note.append_to(&mut self.effects.lock().notes);
        }
    }

    /// Marks a reply that was just sent as an answer that the user stopped.
    pub(crate) fn note_stopped(&self, content: &Content) {
        Note::mark_stopped(&mut self.effects.lock().notes, content);
    }

    /// Notes that the handler runs, so that entries of an earlier attempt are dropped unless it adds them again.
    pub(crate) fn begin_entries(&self) {
        let owner = Owner::Message(self.first_ticket());
        let mut effects = self.effects.lock();
        if effects.notes.iter().any(Note::is_entry) {
            count_of(&mut effects.entries, &owner);
        }
    }

    /// Adds an entry of the handler or step `owner`. A replay adds nothing, because its entries are stored already.
    pub(crate) fn add_entry(
        &self,
        owner: Owner,
        entry: HistoryEntry,
        is_replaying: bool,
    ) -> Result<(), PeopleError> {
        if self.history_max() == 0 {
            return Err(PeopleError::Off { add: ".keep_history(..)" });
        }
        if !self.services.has_version_11() {
            return Err(PeopleError::OldReplicas);
        }
        entry.check().map_err(|why| PeopleError::HistoryEntry { why })?;
        let effects = &mut *self.effects.lock();
        let count = count_of(&mut effects.entries, &owner);
        let note = Note::of_entry(entry, (owner, *count), self.services.store.now_ms());
        match effects.notes.iter_mut().find(|old| old.place == note.place) {
            Some(old) if is_replaying && old.has_entry_of(&note) => {}
            _ if is_replaying => return Ok(()),
            Some(old) => *old = note,
            None => effects.notes.push(note),
        }
        *count += 1;
        Ok(())
    }

    pub(super) fn has_entries(&self) -> bool {
        self.effects.lock().notes.iter().any(Note::is_entry)
    }
}

fn count_of<'a>(counts: &'a mut Vec<(Owner, u32)>, owner: &Owner) -> &'a mut u32 {
    let at = counts.iter().position(|(other, _)| other == owner).unwrap_or_else(|| {
        counts.push((owner.clone(), 0));
        counts.len() - 1
    });
    &mut counts[at].1
}
