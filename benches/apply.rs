//! What the machine costs, alone: `cargo bench --bench apply`.
//!
//! Problem: entries are applied one after the other, so whatever holds one up holds up every chat. A cut
//! and a snapshot hold the state still, and the entries after them copy what they change. Idea: a machine
//! with so many chats in memory, no log and no disk, is given entries of 512 commands, each for a chat
//! picked at random: the usual one, and the first after the state was held still. The chats either wait for
//! their turns and get one more ticket, or are at rest and get one more reply.
//!
//! It takes about a minute.

/// As the binary.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

use std::time::Instant;

use botmesh::machine::{
    Authority, Batch, BatchReply, ClientId, Command, Machine, Op, Outgoing, QueueKey, QueueKind,
    Reply, SessionKind,
};
use botmesh::types::{Incarnation, Prefix};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

type Fault = Box<dyn std::error::Error>;

/// Commands of one entry.
const COMMANDS: usize = 512;
/// How often each is measured.
const ROUNDS: usize = 30;
/// Entries between two cuts.
const BETWEEN: usize = 5;

fn main() -> Result<(), Fault> {
    // As `botmesh run` does.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    println!("{:<44} {:>9} {:>9}", format!("{COMMANDS} commands applied (ms)"), "median", "max");
    let sizes = [10_000, 100_000, 1_000_000, 10_000_000];
    let waiting = sizes[..3].iter().map(|chats| (*chats, Chats::Waiting));
    for (chats, kind) in waiting.chain(sizes.map(|chats| (chats, Chats::AtRest))) {
        let mut load = Load::new(chats, kind)?;
        let mut usual = Vec::new();
        let mut after = Vec::new();
        for _ in 0..ROUNDS {
            let held = (load.machine.save_point(), load.machine.freeze());
            after.push(load.entry()?);
            drop(held);
            for _ in 0..BETWEEN {
                usual.push(load.entry()?);
            }
        }
        for (what, mut took) in [("usually", usual), ("the state is held still", after)] {
            took.sort_by(f64::total_cmp);
            let (median, max) = (took[took.len() / 2], took[took.len() - 1]);
            println!("{:<44} {median:>9.1} {max:>9.1}", format!("{chats} {kind:?}, {what}"));
        }
    }
    Ok(())
}

#[derive(Clone, Copy, Debug)]
enum Chats {
    Waiting,
    AtRest,
}

/// One session that serves all chats.
struct Load {
    kind: Chats,
    machine: Machine,
    serial: u64,
    prefix: Prefix,
    session: Incarnation,
    chats: usize,
    random: StdRng,
}

impl Load {
    fn new(chats: usize, kind: Chats) -> Result<Self, Fault> {
        let prefix = Prefix::new("bench")?;
        let open = Command::OpenSession {
            prefix: prefix.clone(),
            kind: SessionKind::Remote,
            replica: "bench".to_owned(),
            node: 1,
            lease_ms: 60_000,
        };
        let mut machine = Machine::default();
        let (_, replies) = apply(&mut machine, 0, vec![open])?;
        let [Reply::Session { session, .. }] = replies[..] else {
            return Err(format!("no session: {replies:?}").into());
        };
        let random = StdRng::seed_from_u64(1);
        let mut load = Self { kind, machine, serial: 0, prefix, session, chats, random };
        for first in (0..chats).step_by(COMMANDS) {
            load.take(first..chats.min(first + COMMANDS))?;
        }
        Ok(load)
    }

    /// One entry, in ms.
    fn entry(&mut self) -> Result<f64, Fault> {
        let chats: Vec<usize> =
            (0..COMMANDS).map(|_| self.random.random_range(0..self.chats)).collect();
        self.take(chats)
    }

    fn take(&mut self, chats: impl IntoIterator<Item = usize>) -> Result<f64, Fault> {
        let take = |chat| Command::TakeTicket {
            session: self.session,
            queue: QueueKey {
                kind: QueueKind::Turn,
                prefix: self.prefix.clone(),
                name: format!("bench:{chat}"),
            },
            if_free: false,
        };
        let reply = |chat| {
            let (id, in_reply_to) = (self.serial.to_string(), String::new());
            let send = Outgoing {
                id,
                in_reply_to,
                body: vec![b'x'; 100],
                turn_seq: 0,
                deliver: false,
                keep: 100,
            };
            let ops =
                vec![Op::Send { prefix: self.prefix.clone(), chat: format!("bench:{chat}"), send }];
            Command::Commit { by: Authority::Nobody, ops }
        };
        let commands = match self.kind {
            Chats::Waiting => chats.into_iter().map(take).collect(),
            Chats::AtRest => chats.into_iter().map(reply).collect(),
        };
        self.serial += 1;
        let (took, replies) = apply(&mut self.machine, self.serial, commands)?;
        match replies
            .iter()
            .find(|reply| !matches!(reply, Reply::Ticket { .. } | Reply::Committed { .. }))
        {
            None => Ok(took),
            Some(other) => Err(format!("refused: {other:?}").into()),
        }
    }
}

/// What was answered, and within how many ms.
fn apply(
    machine: &mut Machine,
    serial: u64,
    commands: Vec<Command>,
) -> Result<(f64, Vec<Reply>), Fault> {
    let client = ClientId { node: 1, boot: 1 };
    let batch = Batch { client, lane: 0, serial, stamp_ms: 1_000, commands };
    let mut effects = Vec::new();
    let began = Instant::now();
    let reply = machine.apply(serial, &batch, &mut effects);
    let took = began.elapsed().as_secs_f64() * 1_000.0;
    match reply {
        BatchReply::Applied(replies) => Ok((took, replies)),
        other => Err(format!("the batch did not run: {other:?}").into()),
    }
}
