//! Compares a machine that ends sessions in slices with one that ends them in a single apply.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;

use super::kit::{Kit, holder, message, p, put, row, send, turn};
use super::session_reaper::{chat, finish, lead, sliced};
use crate::machine::command::{Authority, Command, Expect, Op, QueueKey, SessionKind};
use crate::machine::facts::ChatName;
use crate::machine::records::TicketState;
use crate::machine::reply::{Admission, Effect, Grant, Holder, Refusal, Reply};
use crate::machine::state::Machine;
use crate::types::*;

#[derive(Clone, Debug)]
enum Step {
    Open,
    Take {
        session: usize,
        queue: usize,
        if_free: bool,
    },
    Admit {
        session: usize,
        chat: usize,
    },
    /// The holder writes, replies and ends its turn, or its message; it may keep the fence.
    Say {
        queue: usize,
        done: bool,
        keep: bool,
    },
    /// Somebody who held a queue once writes in its name.
    Late {
        grant: usize,
        named: bool,
    },
    /// The holder says that it begins with its message.
    Begin {
        queue: usize,
    },
    Leave {
        session: usize,
        queue: usize,
    },
    Sent {
        session: usize,
        chat: usize,
    },
    Lock(&'static str),
    Post {
        chat: usize,
    },
    Rekey {
        from: usize,
        to: usize,
    },
    End {
        session: usize,
        how: u8,
    },
    /// The one replica that may end does.
    EndReplica {
        how: u8,
    },
    /// Another replica comes in its place, once all it left is somebody's.
    ReplaceReplica,
    /// All programs of one process.
    Die {
        process: u128,
    },
    /// The chats belong to whoever leads, or to whoever takes their messages.
    ChannelOwner(bool),
    Restart,
    Pass,
}

const CHATS: usize = 4;

fn steps() -> impl Strategy<Value = Step> {
    let queue = 0..CHATS + 2;
    let chats = || 0..CHATS;
    prop_oneof![
        2 => Just(Step::Open),
        12 => (0..6_usize, queue.clone(), any::<bool>())
            .prop_map(|(session, queue, if_free)| Step::Take { session, queue, if_free }),
        6 => (0..2_usize, chats()).prop_map(|(session, chat)| Step::Admit { session, chat }),
        8 => (queue.clone(), any::<bool>(), any::<bool>())
            .prop_map(|(queue, done, keep)| Step::Say { queue, done, keep }),
        3 => chats().prop_map(|queue| Step::Begin { queue }),
        4 => (any::<usize>(), any::<bool>()).prop_map(|(grant, named)| Step::Late { grant, named }),
        2 => (0..6_usize, queue).prop_map(|(session, queue)| Step::Leave { session, queue }),
        2 => (0..2_usize, chats()).prop_map(|(session, chat)| Step::Sent { session, chat }),
        1 => select(&["k", "m"][..]).prop_map(Step::Lock),
        2 => chats().prop_map(|chat| Step::Post { chat }),
        1 => (chats(), chats()).prop_map(|(from, to)| Step::Rekey { from, to }),
        3 => (2..6_usize, 0..3_u8).prop_map(|(session, how)| Step::End { session, how }),
        2 => (0..3_u8).prop_map(|how| Step::EndReplica { how }),
        2 => Just(Step::ReplaceReplica),
        1 => (1..3_u128).prop_map(|process| Step::Die { process }),
        1 => any::<bool>().prop_map(Step::ChannelOwner),
        1 => Just(Step::Restart),
        2 => Just(Step::Pass),
    ]
}

/// A machine, and what its clients were told.
struct Side {
    kit: Kit,
    /// Every grant, by its ticket and which of that ticket's it was.
    granted: BTreeMap<(TicketId, usize), (QueueKey, Incarnation, Fence)>,
}

/// Two replicas live, and programs. One of the replicas may end, so there is never a choice of whom its
/// messages go to: that is made when they go.
struct Run {
    sides: [Side; 2],
    sessions: Vec<Incarnation>,
    messages: usize,
}

fn queue_at(at: usize) -> QueueKey {
    match at {
        at if at < CHATS => turn(&chat(at)),
        at => lead(&format!("lead {at}")),
    }
}

impl Side {
    fn new(mut kit: Kit) -> Self {
        kit.replica("a");
        kit.replica("b");
        Self { kit, granted: BTreeMap::new() }
    }

    fn run(&mut self, command: Command) -> Reply {
        let reply = self.kit.run(command);
        for effect in &self.kit.effects {
            if let Effect::Granted { session, queue, ticket, grant } = effect {
                let of_ticket = (*ticket, 0)..=(*ticket, usize::MAX);
                let nth = self.granted.range(of_ticket).count();
                self.granted.insert((*ticket, nth), (queue.clone(), *session, grant.fence));
            }
        }
        plain(reply)
    }

    /// The ticket that holds a queue, as its client knows it.
    fn holds(&self, queue: &QueueKey) -> Option<(TicketId, Incarnation, Fence)> {
        let Holder { session, fence } = self.kit.machine.holder(queue)?;
        let fence = fence?;
        // A fence that was kept is that of several tickets.
        let held = self.granted.iter().rfind(|(_, (_, _, given))| *given == fence);
        held.map(|((ticket, _), _)| (*ticket, session, fence))
    }

    /// Returns the channel's leader lease and its holder, if the channel is tied to a lease.
    fn channel_owner(&self) -> Option<(QueueKey, Option<Incarnation>)> {
        let machine = &self.kit.machine;
        let lead = machine.owning_lead(machine.prefix_id(&p())?, &chat(0))?;
        Some(((**lead).clone(), machine.leader_of(lead)))
    }

    /// Returns the messages and replies that remain after all slices, without their owners.
    fn contents(&mut self) -> Vec<String> {
        finish(&mut self.kit);
        let machine = &self.kit.machine;
        let tickets = 1..=machine.tables.prefixes.get(&p()).unwrap().tickets;
        let journal =
            tickets.map(|number| format!("{:?}", machine.journal(&p(), TicketId(number))));
        let replies = (0..CHATS).flat_map(|at| machine.outbox(&p(), &chat(at), 0, 100));
        let replies = replies.map(|entry| format!("{:?}", (entry.number, entry.id, entry.unsent)));
        journal.chain(replies).collect()
    }

    /// What there is once nothing is left to be done: sessions, lines, outboxes, rows.
    fn whole(&mut self) -> Vec<String> {
        finish(&mut self.kit);
        let machine = &self.kit.machine;
        let mut all: Vec<String> =
            machine.sessions().iter().map(|session| format!("{:?}", session.session)).collect();
        for number in 1..=machine.tables.prefixes.get(&p()).unwrap().tickets {
            let ticket = TicketId(number);
            all.push(match machine.ticket(&p(), ticket) {
                TicketState::Granted { queue, session, .. } => format!("{queue:?} {session}"),
                other => format!("{other:?}"),
            });
            all.push(format!("{:?}", machine.journal(&p(), ticket)));
            all.push(format!("{:?}", machine.interruptions(&p(), ticket)));
        }
        for chat in (0..CHATS).map(chat) {
            let entries = machine.outbox(&p(), &chat, 0, 100).into_iter();
            let entries: Vec<_> =
                entries.map(|entry| (entry.number, entry.id, entry.unsent)).collect();
            all.push(format!("{entries:?} {:?}", machine.outbox_owner(&p(), &chat)));
            let name = ChatName { prefix: machine.prefix_id(&p()).unwrap(), chat: chat.into() };
            all.push(format!("{:?}", machine.tables.doubts.get(&name)));
        }
        all.push(format!("{:?}", machine.row(&row("r")).map(|row| (row.value, row.revision))));
        all
    }
}

/// A reply without the numbers of fences, which tell how many grants there were before.
fn plain(reply: Reply) -> Reply {
    let grant = |grant: Option<Grant>| grant.map(|grant| Grant { fence: Fence(0), ..grant });
    let held = |holder: Holder| Holder { fence: holder.fence.map(|_| Fence(0)), ..holder };
    match reply {
        Reply::Ticket { ticket, grant: given, ahead } => {
            Reply::Ticket { ticket, grant: grant(given), ahead }
        }
        Reply::Held(holder) => Reply::Held(held(holder)),
        Reply::Lock { token, ttl_ms, .. } => Reply::Lock { token, fence: Fence(0), ttl_ms },
        Reply::Refused(Refusal::Fenced { holder }) => {
            Reply::Refused(Refusal::Fenced { holder: holder.map(held) })
        }
        Reply::Admitted(admissions) => {
            let plain = admissions.into_iter().map(|admission| match admission {
                Admission::Fresh { ticket, grant: given } => {
                    Admission::Fresh { ticket, grant: grant(given) }
                }
                other => other,
            });
            Reply::Admitted(plain.collect())
        }
        other => other,
    }
}

impl Run {
    fn new() -> Self {
        let mut one = sliced();
        one.machine.progress.never_in_slices = true;
        let sides = [Side::new(one), Side::new(sliced())];
        Self { sides, sessions: vec![Incarnation(1), Incarnation(2)], messages: 0 }
    }

    fn both(&mut self, command: &Command) {
        let [one, other] = &mut self.sides;
        let (one, other) = (one.run(command.clone()), other.run(command.clone()));
        assert_eq!(one, other, "{command:?}");
        if let Reply::Session { session, .. } = one {
            self.sessions.push(session);
        }
    }

    fn session(&self, at: usize) -> Incarnation {
        self.sessions.get(at).copied().unwrap_or(self.sessions[1])
    }

    /// The same command under each side's fence.
    fn as_holders(&mut self, command: impl Fn(&Side) -> Option<Command>) {
        let [one, other] = &mut self.sides;
        // A client acts once it was told that it may, which may be later in slices.
        let (Some(first), Some(second)) = (command(one), command(other)) else { return };
        assert_eq!(one.run(first.clone()), other.run(second), "{first:?}");
    }

    fn end(&mut self, session: Incarnation, how: u8) {
        self.both(&match how {
            0 => Command::CloseSession { session },
            1 => Command::GiveUpSession { session },
            _ => Command::ExpireSession { session, seq: 0 },
        });
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Open if self.sessions.len() < 6 => {
                let (kind, replica) = (SessionKind::Remote, String::new());
                let (lease_ms, process) = (1_000, ProcessToken(self.sessions.len() as u128 / 2));
                let open = Command::OpenSession { prefix: p(), kind, replica, node: 1, lease_ms };
                self.both(&Command::ForProcess { process, command: Box::new(open) });
            }
            Step::Open | Step::Pass => self.both(&Command::Noop),
            Step::Take { session, queue, if_free } => {
                let (session, queue) = (self.session(session), queue_at(queue));
                self.both(&Command::TakeTicket { session, queue, if_free });
            }
            Step::Admit { session, chat: at } => {
                self.messages += 1;
                let messages = vec![message(&self.messages.to_string(), &chat(at), "x")];
                let session = self.sessions[session];
                self.both(&Command::Admit { prefix: p(), session, messages, cursor: None });
            }
            Step::Say { queue: at, done, keep } => {
                self.messages += 1;
                let id = self.messages.to_string();
                self.as_holders(|side| {
                    let queue = queue_at(at);
                    let (ticket, session, fence) = side.holds(&queue)?;
                    let mut ops = vec![put("r", &id, Expect::Any), send(&queue.name, &id, true, 2)];
                    if done && side.kit.machine.journal(&p(), ticket).is_some() {
                        ops.push(Op::Acknowledge { prefix: p(), ticket });
                    }
                    ops.push(match keep {
                        true => Op::Keep { prefix: p(), ticket, said: 1 },
                        false => Op::Release { prefix: p(), ticket },
                    });
                    Some(Command::Commit { by: holder(queue, fence, Some(session)), ops })
                });
            }
            Step::Begin { queue } => self.as_holders(|side| {
                let queue = queue_at(queue);
                let (ticket, session, fence) = side.holds(&queue)?;
                let ops = vec![Op::Begin { prefix: p(), ticket }];
                Some(Command::Commit { by: holder(queue, fence, Some(session)), ops })
            }),
            Step::Late { grant, named } => {
                let all = self.sides[0].granted.keys();
                let Some(nth) = grant.checked_rem(all.len()) else { return };
                let Some(which) = all.copied().nth(nth) else { return };
                self.as_holders(|side| {
                    let (queue, session, fence) = side.granted.get(&which)?.clone();
                    let by = holder(queue, fence, named.then_some(session));
                    Some(Command::Commit { by, ops: vec![put("r", "late", Expect::Any)] })
                });
            }
            Step::Leave { session, queue } => {
                let (session, queue) = (self.session(session), queue_at(queue));
                self.both(&Command::ReleaseQueue { queue, session });
            }
            Step::Sent { session, chat: at } => {
                let (session, up_to) = (self.sessions[session], u64::MAX);
                self.both(&Command::MarkSent { prefix: p(), chat: chat(at), up_to, session });
            }
            Step::Lock(key) => {
                let key = key.to_owned();
                self.both(&Command::AcquireLock { prefix: p(), key, ttl_ms: 50, node: 1 });
            }
            Step::Post { chat: at } => {
                self.messages += 1;
                let message = message(&format!("p{}", self.messages), &chat(at), "x");
                let ops = vec![Op::Post { prefix: p(), message, session: None }];
                self.both(&Command::Commit { by: Authority::Nobody, ops });
            }
            Step::Rekey { from, to } => {
                let (from, to) = (chat(from), chat(to));
                self.both(&Command::Rekey { prefix: p(), from, to, users: vec![], keep_new: true });
            }
            // The second replica lives on.
            Step::End { session, how } => {
                let session = self.sessions.get(session.max(2)).copied();
                self.end(session.unwrap_or(Incarnation(99)), how);
            }
            Step::EndReplica { how } => self.end(self.sessions[0], how),
            Step::ReplaceReplica => {
                let waits = |side: &Side| {
                    let machine = &side.kit.machine;
                    machine.is_ending() || machine.session(self.sessions[0]).is_some()
                };
                if self.sides.iter().any(waits) {
                    return;
                }
                let (kind, replica) = (SessionKind::Replica, "a".to_owned());
                let (prefix, lease_ms) = (p(), 1_000);
                self.both(&Command::OpenSession { prefix, kind, replica, node: 1, lease_ms });
                self.sessions[0] = self.sessions.pop().unwrap();
            }
            Step::Die { process } => {
                self.both(&Command::DeclareDead { process: ProcessToken(process) });
            }
            Step::ChannelOwner(is_at_home) => {
                let lead = is_at_home.then(|| queue_at(CHATS).name);
                let ops = vec![Op::Home { prefix: p(), channel: "demo".to_owned(), lead }];
                self.both(&Command::Commit { by: Authority::Nobody, ops });
            }
            Step::Restart => {
                let kit = &mut self.sides[1].kit;
                kit.machine = Machine::from_records(kit.machine.freeze().records()).unwrap();
            }
        }
    }
}

/// Runs the steps on both machines, and asserts that they end in the same state.
fn compare(steps: &[Step]) {
    let mut run = Run::new();
    for step in steps {
        let was_ending = run.sides[1].kit.machine.is_ending();
        let owner = run.sides[1].channel_owner();
        run.step(step);
        let [one, other] = &mut run.sides;
        // A message goes to the channel's owner at the time of its slice. If the owner changes between
        // slices, the two machines may grant it to different replicas, and cannot be compared further.
        if was_ending && other.channel_owner() != owner {
            return assert_eq!(one.contents(), other.contents());
        }
    }
    let [one, other] = &mut run.sides;
    assert_eq!(one.whole(), other.whole());
}

#[test]
fn e2_a_channel_owner_that_changes_between_slices_loses_no_message() {
    let admit = |chat| Step::Admit { session: 0, chat };
    let (end, owner) = (Step::EndReplica { how: 0 }, Step::ChannelOwner(true));
    compare(&[admit(0), admit(0), admit(0), admit(1), end, owner]);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, ..ProptestConfig::default() })]

    /// The same commands, in a machine that ends sessions in one apply and in one that does so in
    /// slices: the same answers, and the same state once nothing is left to be done.
    #[test]
    fn e2_an_end_in_slices_is_an_end_in_one_apply(steps in prop::collection::vec(steps(), 1..60)) {
        compare(&steps);
    }
}
