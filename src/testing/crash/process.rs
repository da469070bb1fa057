//! A replica's connection to the hub, which counts its commits and crashes the replica at one of them.

use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::clock::{BootInstant, Clock};
use crate::group::{Blobs, ExecuteError, Group, MemoryHub, Unavailable, Wakeups};
use crate::machine::{Command, Machine, Op, Reply, RowKey, Table};
use crate::store::row_kinds::ALL;
use crate::types::{NodeId, Prefix, ProcessToken};

/// The point at which a replica crashes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Crash {
    /// The commit's number, from 1.
    pub(super) commit: usize,
    /// Whether the commit is applied before the crash.
    pub(super) applied: bool,
}

type OnCrash = Box<dyn FnOnce() + Send>;

pub(super) struct Process {
    hub: MemoryHub,
    pub(super) token: ProcessToken,
    pub(super) crashed: CancellationToken,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    crash: Option<(Crash, OnCrash)>,
    commits: Vec<String>,
}

impl Process {
    pub(super) fn new(hub: &MemoryHub) -> Arc<Self> {
        Arc::new(Self {
            hub: hub.clone(),
            token: ProcessToken::random(),
            crashed: CancellationToken::new(),
            state: Mutex::default(),
        })
    }

    /// Starts counting commits from zero. `on_crash` runs at the crash, before any other task.
    pub(super) fn arm(&self, crash: Option<Crash>, on_crash: OnCrash) {
        *self.state.lock() =
            State { crash: crash.map(|crash| (crash, on_crash)), commits: Vec::new() };
    }

    /// Cancels the crash, and returns a description of each commit since [`Process::arm`].
    pub(super) fn disarm(&self) -> Vec<String> {
        std::mem::take(&mut *self.state.lock()).commits
    }

    fn count(&self, command: &Command) -> Option<(Crash, OnCrash)> {
        let description = describe(command)?;
        let mut state = self.state.lock();
        state.commits.push(description);
        let number = state.commits.len();
        state.crash.take_if(|(crash, _)| crash.commit == number)
    }
}

#[async_trait]
impl Group for Process {
    fn node_id(&self) -> NodeId {
        self.hub.node_id()
    }

    fn clock(&self) -> &dyn Clock {
        Group::clock(&self.hub)
    }

    async fn execute(
        &self,
        command: Command,
        deadline: BootInstant,
    ) -> Result<Reply, ExecuteError> {
        if !self.crashed.is_cancelled() {
            let Some((crash, on_crash)) = self.count(&command) else {
                return self.hub.execute(command, deadline).await;
            };
            if crash.applied {
                // The replica never learns the result.
                let _ = self.hub.execute(command, deadline).await;
            }
            self.crashed.cancel();
            on_crash();
        }
        std::future::pending().await
    }

    async fn barrier(&self, deadline: BootInstant) -> Result<(), Unavailable> {
        self.hub.barrier(deadline).await
    }

    fn read(&self, look: &mut dyn FnMut(&Machine)) {
        self.hub.read(look);
    }

    fn wakeups(&self) -> &Wakeups {
        self.hub.wakeups()
    }

    fn is_durable(&self) -> bool {
        self.hub.is_durable()
    }

    fn command_level(&self) -> u32 {
        self.hub.command_level()
    }

    fn namespace_level(&self, prefix: &Prefix) -> u32 {
        self.hub.namespace_level(prefix)
    }

    fn process(&self) -> Option<ProcessToken> {
        Some(self.token)
    }

    fn blobs(&self) -> Option<&dyn Blobs> {
        self.hub.blobs()
    }
}

/// Describes a commit for a failure report. Returns `None` for a lease renewal, which changes no data.
fn describe(command: &Command) -> Option<String> {
    Some(match command {
        Command::RenewSession { .. } => return None,
        Command::Admit { .. } => "accept the message".to_owned(),
        Command::MarkSent { .. } => "mark replies as sent".to_owned(),
        Command::Commit { ops, .. } => ops.iter().map(describe_op).collect::<Vec<_>>().join(", "),
        other => variant(other),
    })
}

fn describe_op(op: &Op) -> String {
    match op {
        Op::Put { row, .. } => format!("write {}", kind(row)),
        Op::Delete { row, .. } => format!("delete {}", kind(row)),
        Op::Send { .. } => "store a reply".to_owned(),
        Op::Post { .. } => "queue a message".to_owned(),
        Op::Amend { .. } => "update the queued messages".to_owned(),
        Op::Acknowledge { .. } => "acknowledge the message".to_owned(),
        Op::Release { .. } | Op::Keep { .. } => "end the turn".to_owned(),
        other => variant(other),
    }
}

fn kind(row: &RowKey) -> String {
    let is_of = |prefix: &str| !prefix.is_empty() && row.key.starts_with(prefix);
    let name = match row.table {
        Table::Checkpoint => "conversation",
        Table::User => "user",
        Table::Chat => "chat",
        Table::Kv => ALL.iter().find(|kind| is_of(kind.prefix())).map_or(&*row.key, |it| it.name()),
    };
    format!("`{name}`")
}

/// Returns the name of an enum's variant.
fn variant(value: &impl std::fmt::Debug) -> String {
    format!("{value:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}
