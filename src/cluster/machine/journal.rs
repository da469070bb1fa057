//! The inbox: messages are checked, journaled and ticketed in one apply (guarantees B9, G1).
//!
//! A message has a record in the journal from its admission until its effect is committed
//! (`Acknowledge`). As long as it has, its ticket is *durable*: it outlives its owner, and giving it
//! back returns it to the head of its queue, with one attempt more, until it becomes a dead letter.

use std::sync::Arc;

use super::command::{Admit, Authority, Command};
use super::commit::Draft;
use super::facts::ChatName;
use super::index::turn_of;
use super::levels::LEVEL_INTERRUPTIONS;
use super::limits::{check_key, check_value};
use super::records::JournalRecord;
use super::reply::{Admission, Effect, Grant, Limit, Refusal, Reply};
use super::state::Machine;
use super::tables::TicketKey;
use crate::types::{Incarnation, Prefix, TicketId};

impl Machine {
    pub(crate) fn admit(
        &mut self,
        prefix: &Prefix,
        session: Incarnation,
        messages: &[Admit],
        cursor: Option<&Command>,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if self.acting_replica(session, prefix).is_none() {
            return Reply::SessionExpired;
        }
        if let Some(cursor) = cursor
            && let Err(reply) = self.move_cursor(prefix, messages, cursor, effects)
        {
            return reply;
        }
        let admissions = messages
            .iter()
            .map(|message| self.admit_one(prefix, message, Some(session), effects))
            .collect();
        Reply::Admitted(admissions)
    }

    /// Does the commit that moves a transport's cursor past messages, unless it is refused or one
    /// of the messages would not be taken: that one would be lost behind the cursor.
    fn move_cursor(
        &mut self,
        prefix: &Prefix,
        messages: &[Admit],
        cursor: &Command,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reply> {
        // Anything but a commit cannot be taken back or refused whole, so it moves no cursor.
        let (by, ops): (&Authority, _) = match cursor {
            Command::Commit { by, ops } => (by, ops),
            _ => return Err(Reply::Refused(Refusal::Fenced { holder: None })),
        };
        self.reap_for(by, ops, effects);
        for message in messages {
            self.reap(&turn_of(prefix, &message.chat), effects);
        }
        let acting = self.acting_for(by).map_err(Reply::Refused)?;
        let mut draft = Draft::new(self, &acting);
        draft.posts_follow = true;
        draft.ops(ops).map_err(Reply::Refused)?;
        messages.iter().try_for_each(|message| draft.post(prefix, message)).map_err(Reply::Full)?;
        self.perform(&acting, ops, effects);
        Ok(())
    }

    /// Journals one message and takes its ticket, if it is new. The prefix is interned.
    pub(crate) fn admit_one(
        &mut self,
        prefix: &Prefix,
        message: &Admit,
        owner: Option<Incarnation>,
        effects: &mut Vec<Effect>,
    ) -> Admission {
        let marks = self.marks_of(prefix, message);
        if let Some(same_body) = self.seen(&marks, |_| true) {
            if !same_body {
                let (prefix, id) = (prefix.clone(), message.id.clone());
                effects.push(Effect::BodyDiffers { prefix, id });
            }
            return Admission::Duplicate { same_body };
        }
        let queue = turn_of(prefix, &message.chat);
        self.reap(&queue, effects);
        let room = || self.check_line(self.line_len(&queue));
        if let Err(limit) = self.check_message(message).and_then(|()| room()) {
            return Admission::Full(limit);
        }
        self.remember(&marks);
        let record = JournalRecord {
            id: message.id.clone(),
            channel: message.channel.clone(),
            chat: message.chat.clone(),
            body: message.body.clone(),
            attempts: 0,
        };
        let prefix_id = self.prefix_id(prefix).expect("the caller interned it");
        if self.tables.archived_ids.len() > 0 && !self.tables.queues.contains(&queue) {
            self.read_ahead_ids(ChatName { prefix: prefix_id, chat: message.chat.as_str().into() });
        }
        let owner = self.channel_owner(prefix_id, &message.chat, owner);
        let key = self.enqueue(&queue, owner, effects);
        self.add_to_journal(prefix, key, record);
        Admission::Fresh { ticket: key.ticket, grant: self.live_ticket(key).grant }
    }

    pub(crate) fn add_to_journal(
        &mut self,
        prefix: &Prefix,
        key: TicketKey,
        record: JournalRecord,
    ) {
        self.index.deadlines.journaled(prefix, &record);
        self.tables.journal.insert(key, Arc::new(record));
    }

    pub(crate) fn remove_from_journal(
        &mut self,
        prefix: &Prefix,
        key: TicketKey,
    ) -> Option<Arc<JournalRecord>> {
        let record = self.tables.journal.remove(&key)?;
        self.index.deadlines.handled(prefix, &record);
        Some(record)
    }

    pub(crate) fn check_message(&self, message: &Admit) -> Result<(), Limit> {
        [&message.id, &message.channel, &message.chat]
            .into_iter()
            .try_for_each(|k| check_key(k))?;
        check_value(&message.body)
    }

    /// Whether a granted ticket ends when it is given back as things stand: it has no message, or
    /// its message was tried often enough.
    pub(crate) fn is_last_attempt(&self, key: TicketKey) -> bool {
        let max = self.tables.meta.limits.attempts_max;
        self.tables.journal.get(&key).is_none_or(|record| record.attempts + 1 >= max)
    }

    /// A granted message comes back unacknowledged: again under a new fence, or given up.
    pub(crate) fn return_message(&mut self, key: TicketKey, effects: &mut Vec<Effect>) {
        let last = self.is_last_attempt(key);
        let max = self.tables.meta.limits.attempts_max;
        let counts_all = self.level() < LEVEL_INTERRUPTIONS;
        let record = self.tables.journal.get_mut(&key).expect("the caller found its record");
        // One that the ends of processes used up comes back without another attempt.
        if counts_all || record.attempts < max {
            Arc::make_mut(record).attempts += 1;
        }
        if !last {
            self.ungrant(key);
            self.return_to_channel_owner(key, effects);
            let queue = self.live_ticket(key).queue.clone();
            return self.grant_head(&queue, effects);
        }
        self.give_up(key, effects);
    }

    /// A message that is in the journal becomes a dead letter.
    pub(crate) fn give_up(&mut self, key: TicketKey, effects: &mut Vec<Effect>) {
        let queue = self.live_ticket(key).queue.clone();
        let record =
            self.remove_from_journal(&queue.prefix, key).expect("callers found its record");
        self.forget_interruptions(key);
        effects.push(Effect::DeadLettered {
            prefix: queue.prefix.clone(),
            chat: queue.name.clone(),
            ticket: key.ticket,
            id: record.id.clone(),
        });
        self.keep_dead(&queue.prefix, key, record, effects);
        self.end_ticket(key, effects);
        self.grant_head(&queue, effects);
    }

    /// A granted message goes to another replica as if it had come there.
    pub(crate) fn reassign(&mut self, key: TicketKey, to: Incarnation, effects: &mut Vec<Effect>) {
        let ticket = self.live_ticket(key);
        let (queue, had, grant) = (ticket.queue.clone(), ticket.owner, ticket.grant);
        if let (Some(session), Some(Grant { fence, .. })) = (had, grant) {
            effects.push(Effect::Revoked { session, ticket: key.ticket, fence });
            if let Some(holdings) = self.index.holdings.get_mut(&session) {
                holdings.tickets.remove(&key);
            }
        }
        self.ungrant(key);
        self.own(key, Some(to), effects);
        self.grant_head(&queue, effects);
    }

    pub(crate) fn dead_letter(
        &mut self,
        prefix: &Prefix,
        ticket: TicketId,
        retry: bool,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let key = self.prefix_id(prefix).map(|prefix| TicketKey { prefix, ticket });
        let Some((key, mut record)) = key.and_then(|key| Some((key, self.dead_record(key)?)))
        else {
            return Reply::UnknownTicket;
        };
        if retry {
            let queue = turn_of(prefix, &record.chat);
            self.reap(&queue, effects);
            if let Err(limit) = self.check_line(self.line_len(&queue)) {
                return Reply::Full(limit);
            }
            record.attempts = 0;
            self.keep_first_ticket(&mut record.body, ticket);
            let owner = self.pick_replica(key.prefix, &record.chat);
            let new = self.enqueue(&queue, owner, effects);
            if let Some(session) = owner {
                let adopted = Effect::Adopted { session, queue, ticket: new.ticket };
                // The owner learns of the ticket before it learns that it is granted.
                let granted = effects.len() - usize::from(self.live_ticket(new).grant.is_some());
                effects.insert(granted, adopted);
            }
            self.remove_dead(key, &record.chat);
            self.add_to_journal(prefix, new, record);
        } else {
            self.drop_dead(prefix, key, effects);
        }
        Reply::Done
    }
}
