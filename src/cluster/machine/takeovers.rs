//! Ends the session of an unresponsive replica before its lease expires (permit rules 4 and 5).
//!
//! A replica opts in by recording its *wait*, which is the lifetime of its permits. Permits are not part of the state. The
//! leader tracks them, and proposes a takeover when the last one has certainly ended.

use super::command::{Batch, Command, SessionKind};
use super::reply::{Effect, EndReason, Reply};
use super::state::Machine;
use super::tables::TakeoverWait;
use crate::types::Incarnation;

impl Batch {
    /// Disarms the takeovers that were decided in a term other than that of this batch's log entry. A later leader may
    /// have granted new permits.
    pub(crate) fn void_takeovers_outside(&mut self, entry_term: u64) {
        for command in &mut self.commands {
            if let Command::TakeOver { term, wait_ms, .. } = command
                && *term != entry_term
            {
                *wait_ms = 0;
            }
        }
    }
}

impl Machine {
    /// Returns the sessions that request permits, each with its wait in ms. The wait is 0 while takeovers are off.
    pub(crate) fn takeover_waits(&self) -> impl Iterator<Item = (Incarnation, u64)> {
        self.tables.takeovers.range(..).map(|(session, own)| (*session, own.wait_ms))
    }

    /// Returns a session's wait in ms, if it can be taken over.
    pub(crate) fn takeover_wait_ms(&self, session: Incarnation) -> Option<u64> {
        // A session from before a restore may still receive permits from the old cluster.
        let own = self.tables.takeovers.get(&session).filter(|_| self.is_renewable(session))?;
        (own.wait_ms > 0).then_some(own.wait_ms)
    }

    /// Returns the other live replicas of a session's namespace, oldest first.
    pub(crate) fn peers_of(&self, session: Incarnation) -> impl Iterator<Item = Incarnation> {
        let own = self.tables.sessions.get(&session);
        let replicas = own.and_then(|own| self.index.replicas.get(&own.prefix_id));
        replicas.into_iter().flatten().copied().filter(move |other| *other != session)
    }

    pub(crate) fn is_live(&self, session: Incarnation) -> bool {
        self.tables.sessions.contains(&session)
    }

    pub(crate) fn set_takeover(&mut self, session: Incarnation, seq: u64, wait_ms: u64) -> Reply {
        if self.tables.sessions.get(&session).is_none_or(|own| own.kind != SessionKind::Replica) {
            return Reply::SessionExpired;
        }
        if self.tables.takeovers.get(&session).is_some_and(|own| seq <= own.seq) {
            return Reply::Stale;
        }
        self.tables.takeovers.insert(session, TakeoverWait { seq, wait_ms });
        Reply::Done
    }

    pub(crate) fn take_over(
        &mut self,
        session: Incarnation,
        waited_ms: u64,
        silent: &[Incarnation],
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if self.takeover_wait_ms(session).is_none_or(|wait_ms| wait_ms > waited_ms) {
            return Reply::Stale;
        }
        if self.peers_of(session).any(|other| !silent.contains(&other)) {
            // The same entry may also free what sessions of other namespaces have left.
            let peers = self.peers_of(session).filter(|other| silent.contains(other));
            self.progress.silent = peers.collect();
        }
        self.end_session(session, EndReason::Expired, effects);
        self.progress.silent.clear();
        Reply::Done
    }

    pub(crate) fn check_takeovers(&self) {
        for (session, _) in self.takeover_waits() {
            let kind = self.tables.sessions.get(&session).map(|record| record.kind);
            assert_eq!(kind, Some(SessionKind::Replica), "only a live replica has a takeover wait");
        }
    }
}
