//! The third part of the naive model: programs of replicas, and deadlines of chats.

use super::kit::{p, turn};
use super::model::{KeptFence, Life, Model};
use crate::machine::chat_deadlines::*;
use crate::machine::deadline_rows::deadline_row;
use crate::machine::*;
use crate::types::*;

impl Model {
    fn replicas(&self) -> impl Iterator<Item = &Life> {
        self.sessions.iter().filter(|life| life.kind == SessionKind::Replica)
    }

    pub(crate) fn open_declared(&mut self, kind: SessionKind, name: &str, lease_ms: u64) -> Reply {
        let (kind, program) = match kind {
            SessionKind::DeclaredReplica(program) => (SessionKind::Replica, Some(program)),
            kind => (kind, None),
        };
        if kind == SessionKind::Replica && program.map_or(1, |own| own.level) < self.level {
            return Reply::Outdated { needs: self.level };
        }
        let reply = self.open(kind, name, lease_ms);
        if let (Reply::Session { session, .. }, Some(program)) = (&reply, program) {
            self.declare(*session, program);
        }
        reply
    }

    pub(crate) fn declare(&mut self, session: Incarnation, program: Program) -> Reply {
        if !self.replicas().any(|life| life.id == session) {
            return Reply::SessionExpired;
        }
        if program.level < self.level {
            return Reply::Outdated { needs: self.level };
        }
        self.life_mut(session).program = Some(program);
        self.raise();
        Reply::Done
    }

    pub(crate) fn raise(&mut self) {
        if self.newest && self.replicas().any(|life| life.program.is_some_and(|own| own.is_bot)) {
            let levels = self.replicas().map(|life| life.program.map_or(1, |own| own.level));
            self.level = levels.min().unwrap().min(LEVEL);
        }
    }

    /// Returns the place of a chat's deadline among the rows, and its due time.
    pub(crate) fn deadline(&self, chat: &str) -> Option<(usize, u64)> {
        let at = self.rows.iter().position(|row| row.key == deadline_row(&p(), chat))?;
        Some((at, str::from_utf8(&self.rows[at].value).unwrap().parse().unwrap()))
    }

    pub(crate) fn move_deadline(&mut self, from: &str, to: &str) {
        let Some((at, due_ms)) = self.deadline(from).filter(|_| self.newest) else { return };
        let moved = self.rows.remove(at);
        if self.deadline(to).is_none_or(|(_, other)| due_ms < other) {
            let key = deadline_row(&p(), to);
            self.rows.retain(|row| row.key != key);
            self.revision += 1;
            self.rows.push(KeptFence { key, revision: Revision(self.revision), ..moved });
        }
    }

    /// Each of the model's chats is a channel.
    pub(crate) fn fire(&mut self) -> Reply {
        let is_bot = |life: &&Life| self.level == 1 || life.program.is_some_and(|own| own.is_bot);
        let bots: Vec<Incarnation> = self.replicas().filter(is_bot).map(|life| life.id).collect();
        let mut left = if self.newest && !bots.is_empty() { FIRED_PER_COMMAND_MAX } else { 0 };
        for chat in ["a", "b", "c", "r", "s"] {
            let Some((at, due_ms)) = self.deadline(chat) else { continue };
            let messages = self.tickets.iter().filter_map(|place| place.message.as_ref());
            let unhandled = messages.filter(|(message, _)| message.channel == chat).count();
            if left == 0 || due_ms > self.now_ms || unhandled >= UNHANDLED_MAX as usize {
                continue;
            }
            left -= 1;
            let revision = self.rows.remove(at).revision.0;
            let JournalRecord { id, channel, body, .. } = deadline_message(chat, due_ms, revision);
            let last = self.last.iter().find(|last| last.0 == turn(chat)).map(|last| last.1);
            let any = bots[(digest::short(chat.as_bytes()) % bots.len() as u64) as usize];
            let owner = last.filter(|last| bots.contains(last)).unwrap_or(any);
            let ticket = self.join(&turn(chat), Some(owner));
            let message = Admit { id, channel, chat: chat.into(), body };
            self.place_mut(ticket).message = Some((message, 0));
        }
        Reply::Done
    }
}
