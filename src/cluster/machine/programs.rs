//! Tracks which protocol version the replicas of a namespace support (guarantees DU1, DU2).
//!
//! The cluster's protocol version covers only nodes, but a remote bot can be older than every node. So each replica
//! declares its [`Program`], and a namespace has a protocol version too. It rises once all live replicas have declared
//! a version and at least one of them is a bot. It never falls, and an older replica can no longer open a session.
//!
//! Sessions of the HTTP API and of locks cannot be given messages, so they do not count. A replica that declares
//! nothing may be an old bot, so it does.

use super::command::{Program, SessionKind};
use super::facts::PrefixId;
use super::levels::LEVEL_LOWEST;
use super::reply::{Effect, Reply};
use super::state::Machine;
use crate::types::{Incarnation, Prefix};

impl Machine {
    /// Returns the protocol version that every current and future replica of a namespace supports.
    pub fn namespace_level(&self, prefix: &Prefix) -> u32 {
        self.prefix_id(prefix).map_or(LEVEL_LOWEST, |prefix| self.level_of(prefix))
    }

    /// Returns the program that a live replica has declared.
    pub fn program(&self, session: Incarnation) -> Option<Program> {
        self.tables.programs.get(&session).copied()
    }

    pub(crate) fn level_of(&self, prefix: PrefixId) -> u32 {
        self.tables.namespace_levels.get(&prefix).copied().unwrap_or(LEVEL_LOWEST)
    }

    /// Rejects a replica that is older than its namespace.
    pub(crate) fn check_program(
        &self,
        prefix: &Prefix,
        program: Option<Program>,
    ) -> Result<(), Reply> {
        let needs = self.namespace_level(prefix);
        let is_outdated = needs > program.map_or(LEVEL_LOWEST, |program| program.level);
        if is_outdated { Err(Reply::Outdated { needs }) } else { Ok(()) }
    }

    pub(crate) fn declare_program(
        &mut self,
        session: Incarnation,
        program: Program,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let record = self.tables.sessions.get(&session);
        let Some(record) = record.filter(|record| record.kind == SessionKind::Replica) else {
            return Reply::SessionExpired;
        };
        let prefix = record.prefix.clone();
        if let Err(outdated) = self.check_program(&prefix, Some(program)) {
            return outdated;
        }
        self.tables.programs.insert(session, program);
        self.raise_namespace_level(&prefix, effects);
        Reply::Done
    }

    /// Raises a namespace's protocol version as far as its live replicas allow.
    pub(crate) fn raise_namespace_level(&mut self, prefix: &Prefix, effects: &mut Vec<Effect>) {
        let Some(prefix_id) = self.prefix_id(prefix) else { return };
        let Some(replicas) = self.index.replicas.get(&prefix_id) else { return };
        let (mut level, mut has_bot) = (self.level(), false);
        for session in replicas {
            let Some(program) = self.program(*session) else { return };
            level = level.min(program.level);
            has_bot |= program.is_bot;
        }
        if !has_bot || level <= self.level_of(prefix_id) {
            return;
        }
        self.tables.namespace_levels.insert(prefix_id, level);
        for session in replicas.iter().copied() {
            effects.push(Effect::NamespaceLevel { session, prefix: prefix.clone(), level });
        }
    }

    pub(crate) fn check_programs(&self) {
        for (session, _) in self.tables.programs.iter() {
            let kind = self.tables.sessions.get(session).map(|record| record.kind);
            assert_eq!(kind, Some(SessionKind::Replica), "only a live replica has a program");
        }
        for (prefix, level) in self.tables.namespace_levels.iter() {
            assert!(*level <= self.level(), "a namespace must not be newer than its cluster");
            for session in self.index.replicas.get(prefix).into_iter().flatten() {
                let is_current = self.program(*session).is_some_and(|own| own.level >= *level);
                assert!(is_current, "session {session} is older than its namespace");
            }
        }
    }
}
