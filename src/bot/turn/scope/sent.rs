//! Compares the replies of a retry with the replies that earlier attempts have sent (guarantees DA6, DA7).
//!
//! The outbox ignores a reply whose id it knows, which is correct only if the content is the same. Each early commit
//! therefore also writes a row with a digest of every reply so far, and with the turn's notes for the history. The
//! commit that ends the turn deletes the row. A turn without an early commit writes nothing.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Scope;
use crate::bot::events::Event;
use crate::bot::people::history::{Note, PendingNote};
use crate::bot::turn::kind::Kind;
use crate::content::{Change, Content};
use crate::store::row_kinds::SENT_REPLIES;
use crate::store::{Consistency, Expect, Op, Outgoing, StoreError};

/// The number of replies that the row describes. An outbox remembers as many ids.
const REPLIES_MAX: usize = 1_000;
/// How long the row of a message that became a dead letter is retained.
const TTL_MS: u64 = 24 * 3_600_000;

/// A reply that was queued: the digests of its id, content and tag.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Reply(u64, u64, Option<u64>);

/// The stored row.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    /// The id of the message that is being handled.
    message: String,
    /// The number of replies in all attempts, including those that `replies` no longer lists.
    count: u64,
    replies: Vec<Reply>,
    notes: Vec<PendingNote>,
    /// The ids of the streams that may have a preview and have no final reply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    previews: Vec<String>,
}

/// The replies of this message, in all attempts.
#[derive(Default)]
pub(super) struct Sent {
    /// The replies of earlier attempts, followed by those of this one.
    replies: Vec<Reply>,
    earlier: usize,
    count: u64,
    /// For each tag, this attempt's latest reply if an earlier attempt has already sent it.
    repeated: BTreeMap<u64, (String, Content)>,
    is_stored: bool,
    is_reported: bool,
}

/// The result of [`Scope::compare_with_sent`].
pub(super) enum Compared {
    /// The reply has not been sent.
    New(Reply),
    /// An earlier attempt has sent the same reply. The outbox adds only the parts that it lacks.
    Repeat,
    /// An earlier attempt has sent another reply in its place.
    Drop,
}

/// Returns the FNV-1a hash, which is cheap enough for every reply and is the same in every release.
fn digest(bytes: &[u8]) -> u64 {
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, step)
}

impl Reply {
    fn of(id: &str, content: &Content) -> Self {
        let shown = if content.is_plain() {
            digest(content.text.as_bytes())
        } else {
            // A message looks the same whether it was sent or edited.
            let change = content.change.filter(|change| *change != Change::Replace);
            let shown = Content { change, question: None, ..content.clone() };
            digest(&serde_json::to_vec(&shown).unwrap_or_default())
        };
        let tag = content.tag.as_ref().map(|tag| digest(tag.as_bytes()));
        Self(digest(id.as_bytes()), shown, tag)
    }
}

impl Sent {
    /// Returns an id that no attempt has used.
    fn unused_id(&self, id: &str) -> String {
        format!("{id}.r{}", self.count)
    }

    /// Decides about a reply whose id an earlier attempt has used for `old`.
    fn compare(&mut self, old: Reply, id: &mut String, content: &mut Content) -> Compared {
        let (earlier, this_attempt) = self.replies.split_at(self.earlier);
        let (Reply(_, shown, tag), Reply(_, old_shown, old_tag)) = (Reply::of(id, content), old);
        match tag {
            Some(tag)
                if shown == old_shown && this_attempt.iter().all(|one| one.2 != Some(tag)) =>
            {
                self.repeated.insert(tag, (id.clone(), content.clone()));
                return Compared::Repeat;
            }
            Some(_) if content.change.is_none() && earlier.iter().any(|one| one.2 == tag) => {
                content.change = Some(Change::Replace);
            }
            Some(_) => {}
            None if shown == old_shown => return Compared::Repeat,
            // A question must be seen before it is answered.
            None if content.is_question => {}
            // If the number of edits differs, another reply takes the id of an edit.
            None if old_tag.is_some() && earlier.iter().all(|one| one.1 != shown) => {}
            None => return Compared::Drop,
        }
        *id = self.unused_id(id);
        Compared::New(Reply::of(id, content))
    }
}

impl Scope {
    fn tracks_sent(&self) -> bool {
        self.journaled.is_some() && self.kind != Kind::Post && self.services.has_durable_steps()
    }

    /// Loads the record of earlier attempts at this message, if there were any.
    pub(crate) async fn load_sent(&self) -> Result<(), StoreError> {
        if !self.tracks_sent() {
            return Ok(());
        }
        let row = SENT_REPLIES.of(self.chat());
        let found = self.services.store.read(&row, Consistency::Under(&self.turn)).await?;
        let record = found.and_then(|row| serde_json::from_slice::<Record>(&row.value).ok());
        let Some(record) = record.filter(|record| record.message == self.message.id) else {
            return Ok(());
        };
        let Record { count, replies, notes, previews, .. } = record;
        *self.streams.open.lock() = previews;
        let earlier = replies.len();
        *self.sent.lock() = Sent { replies, earlier, count, is_stored: true, ..Sent::default() };
        self.effects.lock().notes = notes.into_iter().map(PendingNote::into_note).collect();
        self.write_at_end(Op::Delete { row, expect: Expect::Any });
        Ok(())
    }

    /// Returns `true` if an earlier attempt has noted the user's message for the history.
    pub(crate) fn remembers_user(&self) -> bool {
        self.effects.lock().notes.iter().any(Note::is_from_user)
    }

    /// Decides whether a reply is sent. This may give it another id, and turn it into an edit.
    pub(super) fn compare_with_sent(&self, id: &mut String, content: &mut Content) -> Compared {
        let (reply, mut sent) = (Reply::of(id, content), self.sent.lock());
        let Some(old) = sent.replies[..sent.earlier].iter().find(|old| old.0 == reply.0).copied()
        else {
            return Compared::New(reply);
        };
        if old.1 != reply.1 && !std::mem::replace(&mut sent.is_reported, true) {
            let event = Event::ReplyChanged { key: self.chat().to_string(), id: id.clone() };
            self.services.events.emit(event);
        }
        sent.compare(old, id, content)
    }

    pub(super) fn note_sent(&self, reply: Reply) {
        let mut sent = self.sent.lock();
        if let Some(tag) = reply.2 {
            sent.repeated.remove(&tag);
        }
        sent.count += 1;
        sent.replies.push(reply);
    }

    /// Returns the write of the record for an early commit of these replies.
    pub(super) fn sent_write(&self, said: &[Outgoing]) -> Option<Op> {
        if said.is_empty() && !self.has_entries() { None } else { self.sent_record() }
    }

    /// Returns the write of the record. Every reply that it lists must be committed no later than this write.
    pub(super) fn sent_record(&self) -> Option<Op> {
        if !self.tracks_sent() {
            return None;
        }
        let notes = PendingNote::newest(&self.effects.lock().notes);
        let (row, mut sent) = (SENT_REPLIES.of(self.chat()), self.sent.lock());
        let replies = sent.replies[sent.replies.len().saturating_sub(REPLIES_MAX)..].to_vec();
        let (message, previews) = (self.message.id.clone(), self.streams.open.lock().clone());
        let record = Record { message, count: sent.count, replies, notes, previews };
        if !std::mem::replace(&mut sent.is_stored, true) {
            self.write_at_end(Op::Delete { row: row.clone(), expect: Expect::Any });
        }
        // Strings and numbers always serialize.
        let value = serde_json::to_vec(&record).unwrap_or_default();
        Some(Op::Put { row, value, expect: Expect::Any, ttl_ms: Some(TTL_MS) })
    }

    /// Edits each tagged message that an earlier attempt has edited further than this one.
    pub(crate) async fn finish_edits(&self) {
        let repeated = std::mem::take(&mut self.sent.lock().repeated);
        for (tag, (id, mut content)) in repeated {
            let id = {
                let sent = self.sent.lock();
                let last = sent.replies.iter().rfind(|reply| reply.2 == Some(tag));
                if last.is_none_or(|last| last.1 == Reply::of(&id, &content).1) {
                    continue;
                }
                sent.unused_id(&id)
            };
            content.change.get_or_insert(Change::Replace);
            Box::pin(self.send_own(id, content)).await.unwrap_or_else(|error| self.report(error));
        }
    }
}
