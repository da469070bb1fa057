//! Takeovers, conditions and transfers in the reference model.

use super::model::Model;
use crate::machine::{Command, Heir, Reply, SessionKind};

/// What the model knows about a session's takeover.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Takeover {
    seq: Option<u64>,
    wait_ms: u64,
    condition_seq: Option<u64>,
    /// Set while another session is taken over, if this one must inherit nothing.
    pub(crate) is_silent: bool,
}

impl Model {
    pub(crate) fn health(&mut self, command: &Command) -> Reply {
        let is_replica = |id| self.life(id).is_some_and(|life| life.kind == SessionKind::Replica);
        match *command {
            Command::SetCondition { session, seq, .. } if is_replica(session) => {
                let last = &mut self.life_mut(session).takeover.condition_seq;
                let is_new = *last < Some(seq);
                *last = Some(seq).max(*last);
                if is_new { Reply::Done } else { Reply::Stale }
            }
            Command::TransferOutbox { ref chat, session, to, .. } if is_replica(session) => {
                match (self.senders.iter().position(|one| *one == (chat.clone(), session)), to) {
                    (None, _) => Reply::NotYours,
                    (Some(at), Heir::Replica(to)) if is_replica(to) => {
                        self.senders[at].1 = to;
                        Reply::Done
                    }
                    _ => Reply::Stale,
                }
            }
            _ => Reply::SessionExpired,
        }
    }

    pub(crate) fn takeover(&mut self, command: &Command) -> Reply {
        match command {
            Command::SetTakeover { session, seq, wait_ms } => match self.life(*session) {
                Some(life) if life.kind != SessionKind::Replica => Reply::SessionExpired,
                Some(life) if life.takeover.seq >= Some(*seq) => Reply::Stale,
                Some(_) => {
                    let own = &mut self.life_mut(*session).takeover;
                    (own.seq, own.wait_ms) = (Some(*seq), *wait_ms);
                    Reply::Done
                }
                None => Reply::SessionExpired,
            },
            Command::TakeOver { session, wait_ms, silent, .. } => {
                let own = self.life(*session).map_or(0, |life| life.takeover.wait_ms);
                if !(1..=*wait_ms).contains(&own) {
                    return Reply::Stale;
                }
                let has_heir = self.sessions.iter().any(|life| {
                    life.kind == SessionKind::Replica
                        && life.id != *session
                        && !silent.contains(&life.id)
                });
                for life in &mut self.sessions {
                    life.takeover.is_silent = has_heir && silent.contains(&life.id);
                }
                let reply = self.end(*session, true);
                self.sessions.iter_mut().for_each(|life| life.takeover.is_silent = false);
                reply
            }
            other => unreachable!("{other:?} is not about takeovers"),
        }
    }
}
