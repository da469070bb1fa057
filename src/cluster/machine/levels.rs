//! The numbers of the command levels: which release knows what.

/// What a program understands that says nothing of its level.
pub const LEVEL_LOWEST: u32 = 1;

/// What this program understands.
///
/// | level | what came |
/// |---|---|
/// | 1 | sessions, queues, locks, commits, journal, outbox, tasks, keys, processes; tables to 18 |
/// | 2 | `EnsureTask`, `ReturnTask`, `Rekey`, `GiveUpSession`, `RaiseLevel`; `Op::Keep`, `Op::Home`; tables 19, 21, 22 |
/// | 3 | `SetLimits` |
/// | 4 | a session with many turns ends in slices; table 23 |
/// | 5 | what a rekeyed chat has waiting goes to its channel's owner |
/// | 6 | `Op::Begin`, `EndReason::GivenUp`; ends of processes count for messages; message ids are their chat's; table 24 |
/// | 7 | `Op::Reassign`, `Op::GiveUp` |
/// | 8 | replies in doubt are recorded; table 25 |
/// | 9 | sent replies and their ids are archived; a restore sets a floor for all counters; tables 26 to 28 |
/// | 10 | `SessionKind::DeclaredReplica`, `DeclareProgram`, `FireDeadlines`; `Rekey` moves deadlines; the rules in `calls`; tables 29 and 30 |
/// | 11 | `SetTakeover`, `TakeOver`, `Op::Amend`; table 31; gathered messages, stops and structured history in a bot's rows and journal |
/// | 12 | `SetCondition`, `TransferOutbox`; dead letters move to disk, and their evictions are counted; tables 32 to 34 |
pub const LEVEL: u32 = 12;

/// From this level on, a session that has much ends in slices.
pub(crate) const LEVEL_SLICES: u32 = 4;

/// From this level on, a chat whose key changes leaves what waits to its channel's owner. What went elsewhere
/// before goes there when it comes back, or when whoever has it ends.
pub(crate) const LEVEL_REKEY_HOME: u32 = 5;

/// From this level on, the end of a process counts an attempt for what it was handling.
pub(crate) const LEVEL_INTERRUPTIONS: u32 = 6;

/// From this level on, the same message id in two chats is two messages.
pub(crate) const LEVEL_CHAT_IDS: u32 = 6;

/// From this level on, a replica can give a message to another, or up.
pub const LEVEL_REASSIGN: u32 = 7;

/// From this level on, every node repairs and collects its stored files without a bot.
pub const LEVEL_FILE_REPAIR: u32 = 9;

/// From this level on, new namespaces and replies are numbered above the floor that a restore has set.
pub(crate) const LEVEL_RESTORED: u32 = 9;

/// From this level on, the state says which replies may have gone out already.
pub const LEVEL_DOUBTS: u32 = 8;

/// From this level on, sent replies and their ids move to the archive.
pub(crate) const LEVEL_ARCHIVE: u32 = 9;

/// From this level on, replicas declare their programs, and chats have deadlines.
pub const LEVEL_DURABLE_STEPS: u32 = 10;

/// The version behind `Feature::Version11`.
pub const LEVEL_11: u32 = 11;

/// The version behind `Feature::Version12`.
pub const LEVEL_12: u32 = 12;
