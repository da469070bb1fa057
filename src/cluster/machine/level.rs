//! Which programs understand a command (guarantee M5).
//!
//! Problem: while a group is upgraded node by node, its programs do not know the same commands, and
//! one that meets a committed entry it does not know can only halt: to pass it over would make its
//! state another one. Idea: commands have a *level*, the number of the program that knew them first.
//! A group has an agreed level, which is part of the state: nobody proposes a command above it. It is
//! raised by an entry of its own ([`Command::RaiseLevel`]), which a leader proposes once every node
//! has announced that its program knows that level; from then on it stays, whoever leads and whoever
//! is down, and a node that comes back with an older program than that halts at the first entry it
//! does not know, if not before.
//!
//! Invariants:
//! * Whoever adds a variant to [`Command`] or [`Op`] has to give it a level here: the matches are
//!   exhaustive. A new variant, or a new table of the state, needs a level above those of programs
//!   that are in use: raise [`LEVEL`].
//! * The agreed level never falls.

use super::command::{Batch, Command, Op, SessionKind};
use super::levels::{LEVEL_11, LEVEL_12, LEVEL_DOUBTS, LEVEL_DURABLE_STEPS, LEVEL_LOWEST};
use super::reply::Reply;
use super::state::Machine;

impl Command {
    /// The lowest level of a program that understands it, with all it carries.
    pub fn level(&self) -> u32 {
        match self {
            Self::OpenSession { kind: SessionKind::DeclaredReplica(_), .. }
            | Self::DeclareProgram { .. }
            | Self::FireDeadlines => LEVEL_DURABLE_STEPS,
            Self::Noop
            | Self::OpenSession { .. }
            | Self::RenewSession { .. }
            | Self::CloseSession { .. }
            | Self::ExpireSession { .. }
            | Self::TakeTicket { .. }
            | Self::Release { .. }
            | Self::ReleaseQueue { .. }
            | Self::AcquireLock { .. }
            | Self::RenewLock { .. }
            | Self::ReleaseLock { .. }
            | Self::MarkSent { .. }
            | Self::PutTask { .. }
            | Self::ClaimTask { .. }
            | Self::FinishTask { .. }
            | Self::DeadLetter { .. }
            | Self::DeclareDead { .. } => 1,
            Self::Commit { ops, .. } => ops.iter().map(Op::level).max().unwrap_or(1),
            Self::Admit { cursor, .. } => cursor.as_deref().map_or(1, Self::level),
            Self::Keyed { command, .. } | Self::ForProcess { command, .. } => command.level(),
            Self::EnsureTask { .. }
            | Self::ReturnTask { .. }
            | Self::Rekey { .. }
            | Self::GiveUpSession { .. } => 2,
            // Whoever does not know that level had better halt before it meets one of its commands.
            Self::RaiseLevel { level } => (*level).max(2),
            Self::SetLimits { .. } => 3,
            Self::SetTakeover { .. } | Self::TakeOver { .. } => LEVEL_11,
            Self::SetCondition { .. } | Self::TransferOutbox { .. } => LEVEL_12,
        }
    }
}

impl Op {
    /// As [`Command::level`].
    pub fn level(&self) -> u32 {
        match self {
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::Acknowledge { .. }
            | Self::Send { .. }
            | Self::Release { .. }
            | Self::Post { .. } => 1,
            Self::Keep { .. } | Self::Home { .. } => 2,
            Self::Begin { .. } => 6,
            Self::Reassign { .. } | Self::GiveUp { .. } => 7,
            Self::Amend { .. } => super::levels::LEVEL_11,
        }
    }
}

impl Batch {
    /// As [`Command::level`], of all its commands.
    pub fn level(&self) -> u32 {
        self.commands.iter().map(Command::level).max().unwrap_or(LEVEL_LOWEST)
    }
}

impl Machine {
    /// The agreed level: up to it, commands may be proposed.
    pub fn level(&self) -> u32 {
        self.tables.level()
    }

    #[doc(hidden)]
    pub fn raise_level(&mut self, level: u32) -> Reply {
        if self.level() < LEVEL_DOUBTS && level >= LEVEL_DOUBTS {
            self.begin_doubts();
        }
        if level > self.level() {
            self.tables.levels.insert((), level);
            self.move_dead_to_disk();
            self.index.archive_backlog = self.tables.archive_backlog().collect();
        }
        Reply::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Authority;
    use crate::machine::levels::LEVEL;
    use crate::machine::records::LoadError;
    use crate::machine::tables::Tables;
    use crate::types::Fence;
    use crate::types::Prefix;
    use crate::types::TicketId;

    /// A new table needs a higher level, as a new command does: an older program refuses its records.
    #[test]
    fn m5_every_table_is_counted_in_the_level() {
        let known: Vec<u8> = (1..=19).chain(21..=34).collect();
        assert_eq!(
            (Tables::TAGS, LEVEL),
            (&known[..], 12),
            "list it under its level, and raise that"
        );
    }

    #[test]
    fn m5_a_command_needs_what_it_carries() {
        let prefix = Prefix::new("p").unwrap();
        let keep = Op::Keep { prefix: prefix.clone(), ticket: TicketId(1), said: 0 };
        let release = Op::Release { prefix, ticket: TicketId(1) };
        let commit = |ops| Command::Commit { by: Authority::Nobody, ops };
        assert_eq!(commit(vec![release.clone()]).level(), 1);
        assert_eq!(commit(vec![release, keep]).level(), 2);
        let process = crate::types::ProcessToken(1);
        let wrapped = |command| Command::ForProcess { process, command: Box::new(command) };
        assert_eq!(wrapped(Command::Noop).level(), 1);
        assert_eq!(wrapped(Command::RaiseLevel { level: 7 }).level(), 7);
    }

    #[test]
    fn m5_a_level_only_rises_and_is_part_of_the_state() {
        let mut machine = Machine::new(crate::machine::records::Limits::default());
        let before = machine.freeze().records().count();
        assert_eq!(machine.level(), LEVEL_LOWEST);
        machine.raise_level(LEVEL_LOWEST);
        assert_eq!(
            machine.freeze().records().count(),
            before,
            "as it was before there were levels"
        );
        machine.raise_level(2);
        machine.raise_level(1);
        assert_eq!(machine.level(), 2);
        let records: Vec<_> = machine.freeze().records().collect();
        // Format 1 for ever.
        assert_eq!(records.last(), Some(&(vec![22], vec![2])));
        assert_eq!(crate::machine::encoding::encode(&Command::RaiseLevel { level: 2 }), [25, 2]);
        assert_eq!(Machine::from_records(records).unwrap().level(), 2);
        assert_eq!(machine.next_fence(), Fence(1), "no counter moved");
    }

    /// What a newer program wrote is not taken for damage.
    #[test]
    fn m5_a_newer_state_is_told_from_a_damaged_one() {
        let mut machine = Machine::new(crate::machine::records::Limits::default());
        machine.raise_level(LEVEL + 1);
        let mut records: Vec<_> = machine.freeze().records().collect();
        let load = |records: &[_]| Machine::from_records(records.to_vec());
        assert!(matches!(load(&records), Err(LoadError::Newer(_))));
        // Also where a record does not decode, as one of a newer form would not.
        records.insert(1, (vec![5, 1], vec![]));
        assert!(matches!(load(&records), Err(LoadError::Newer(_))));
        records.pop();
        assert!(matches!(load(&records), Err(LoadError::Corrupt(_))));
        records.remove(1);
        records.push((vec![200], vec![]));
        assert!(matches!(load(&records), Err(LoadError::Newer(_))));
    }
}
