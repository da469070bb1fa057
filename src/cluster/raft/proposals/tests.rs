//! The queue on a clock that moves when told, before a leader that answers by a script.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::clock::ManualClock;
use crate::machine::{Authority, SessionKind};
use crate::types::{Incarnation, Prefix, ProcessToken};

const CLIENT: ClientId = ClientId { node: 1, boot: 1 };
const LONG: Duration = Duration::from_secs(60);

/// Takes what it is sent and applies it at once, unless the script says otherwise.
#[derive(Debug, Default)]
struct Leader {
    away: AtomicBool,
    /// What is committed is applied here later.
    behind: AtomicBool,
    /// Raised when another leads.
    changed: Notify,
    /// Answers to the next attempts; `Committed` beyond.
    script: Mutex<VecDeque<Sent>>,
    /// Every attempt.
    tried: Mutex<Vec<Batch>>,
    /// What was committed.
    taken: Mutex<Vec<Batch>>,
}

#[derive(Debug)]
struct Way(Arc<Leader>, Arc<Proposals>);

#[async_trait]
impl ProposalTransport for Way {
    fn unavailable_reason(&self) -> Option<Unavailable> {
        let away = self.0.away.load(Ordering::Relaxed);
        away.then_some(Unavailable::NoQuorum { reachable: 1, voters: 3 })
    }

    fn stamp_ms(&self) -> u64 {
        0
    }

    async fn propose(&self, proposal: Proposal, _renewed: Option<BootInstant>) -> Sent {
        let batch = proposal.open().unwrap();
        self.0.tried.lock().push(batch.clone());
        let sent = self.0.script.lock().pop_front().unwrap_or(Sent::Committed);
        if sent == Sent::Committed {
            let replies = batch.commands.iter().map(reply).collect();
            self.0.taken.lock().push(batch.clone());
            if !self.0.behind.load(Ordering::Relaxed) {
                self.1.landed(&batch, BatchReply::Applied(replies));
            }
        }
        sent
    }

    fn another_leads(&self) -> BoxFuture<'_, ()> {
        let mut changed = Box::pin(self.0.changed.notified());
        changed.as_mut().enable();
        changed
    }

    fn remembered(&self, _client: ClientId, _lane: u16, _serial: u64) -> Option<BatchReply> {
        None
    }
}

fn reply(command: &Command) -> Reply {
    match command {
        Command::RenewSession { .. } | Command::RenewLock { .. } => RENEWED,
        _ => Reply::Done,
    }
}

const RENEWED: Reply = Reply::Renewed { seq: 1, lease_ms: 1, shared_with: None };

/// A node's queue and its leader. Time does not pass by itself, not even tokio's.
struct Bench {
    clock: ManualClock,
    leader: Arc<Leader>,
    proposals: Arc<Proposals>,
    stop: CancellationToken,
}

impl Bench {
    fn new(waiting_max: usize) -> Self {
        let clock = ManualClock::new();
        let stop = CancellationToken::new();
        let shared: Arc<dyn Clock> = Arc::new(clock.clone());
        let proposals = Arc::new(Proposals::new(CLIENT, waiting_max, shared, stop.clone()));
        let leader = Arc::<Leader>::default();
        tokio::spawn(proposals.run_deadlines(Way(leader.clone(), proposals.clone())));
        Self { clock, leader, proposals, stop }
    }

    /// Starts the lanes; until then everything waits.
    fn run(&self) {
        for lane in Proposals::lane_numbers() {
            let (proposals, way) =
                (self.proposals.clone(), Way(self.leader.clone(), self.proposals.clone()));
            tokio::spawn(async move { proposals.run_lane(lane, &way).await });
        }
    }

    /// Asks; it waits once this has been let run.
    fn ask(&self, command: Command, within: Duration) -> JoinHandle<ProposalResult> {
        let lease = match &command {
            Command::RenewSession { .. } => Some(LONG),
            Command::RenewLock { ttl_ms, .. } => Some(Duration::from_millis(*ttl_ms)),
            _ => None,
        };
        let (proposals, deadline) = (self.proposals.clone(), self.clock.now() + within);
        tokio::spawn(async move { proposals.execute(command, lease, deadline).await })
    }

    /// Asks for something that may ride for so long.
    fn ask_by(&self, command: Command, rides: Duration) -> JoinHandle<ProposalResult> {
        let proposals = self.proposals.clone();
        let (latest, deadline) = (self.clock.now() + rides, self.clock.now() + LONG);
        tokio::spawn(async move { proposals.execute_by(command, latest, deadline).await })
    }

    async fn waits(&self, count: usize) {
        until_time(|| self.proposals.waiting() == count).await;
    }

    /// The commands of every batch that was committed.
    fn taken(&self) -> Vec<Vec<Command>> {
        self.leader.taken.lock().iter().map(|batch| batch.commands.clone()).collect()
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Lets the other tasks run until something is so.
async fn until(mut is: impl FnMut() -> bool) {
    for _ in 0..100_000 {
        if is() {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("it does not come to that");
}

/// Lets the other tasks run as long as they have anything to do.
async fn run_until_idle() {
    for _ in 0..1_000 {
        tokio::task::yield_now().await;
    }
}

/// Commands of one session go through one lane.
const ONE: Incarnation = Incarnation(1);

fn renew(seq: u64) -> Command {
    Command::RenewSession { session: ONE, seq: Some(seq) }
}

fn expire(seq: u64) -> Command {
    Command::ExpireSession { session: ONE, seq }
}

fn renew_lock(ttl_ms: u64) -> Command {
    Command::RenewLock { prefix: Prefix::new("p").unwrap(), key: "k".into(), token: ONE, ttl_ms }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn not_executed(answer: ProposalResult) -> Unavailable {
    match answer {
        Err(ExecuteError::NotExecuted(why)) => why,
        other => panic!("{other:?}"),
    }
}

/// A renewal that is delivered late extends a lease that its holder has given up meanwhile: it is
/// dropped at a third of its lease, at half a second at the latest (lease rule 10).
#[tokio::test(start_paused = true)]
async fn e3_a_renewal_that_has_waited_too_long_is_not_sent() {
    // (lease, the most it may wait)
    for (lease, most) in [(900, 300), (1_500, 500), (60_000, 500)] {
        for late in [false, true] {
            let bench = Bench::new(16);
            let asked = bench.ask(renew_lock(lease), LONG);
            bench.waits(1).await;
            bench.clock.advance(ms(most));
            if late {
                bench.clock.advance(ms(1));
            }
            bench.run();
            let answer = asked.await.unwrap();
            if late {
                assert_eq!(not_executed(answer), Unavailable::Timeout { waited: ms(most + 1) });
                assert_eq!(bench.taken(), Vec::<Vec<Command>>::new(), "a lease of {lease} ms");
            } else {
                assert_eq!(answer, Ok(RENEWED), "a lease of {lease} ms");
                assert_eq!(bench.taken(), [[renew_lock(lease)]]);
            }
            assert_eq!(bench.proposals.waiting(), 0);
        }
    }
}

/// Its age counts from when it was asked, also where a leader has refused it in between; what else
/// was in its batch goes on, in order.
#[tokio::test(start_paused = true)]
async fn e3_a_renewal_that_was_refused_grows_older_all_the_same() {
    let bench = Bench::new(16);
    bench.leader.script.lock().push_back(Sent::NotTaken);
    let mut asked = Vec::new();
    for command in [expire(1), renew(2), expire(3)] {
        asked.push(bench.ask(command, LONG));
        bench.waits(asked.len()).await;
    }
    bench.run();
    until(|| bench.leader.tried.lock().len() == 1).await;
    bench.leader.away.store(true, Ordering::Relaxed);
    bench.waits(3).await;
    bench.clock.advance(ms(501));
    bench.leader.away.store(false, Ordering::Relaxed);
    let answers: Vec<ProposalResult> =
        futures_util::future::join_all(asked).await.into_iter().map(Result::unwrap).collect();
    assert_eq!(answers[0], Ok(Reply::Done));
    assert_eq!(
        answers[1],
        Err(ExecuteError::NotExecuted(Unavailable::Timeout { waited: ms(501) }))
    );
    assert_eq!(answers[2], Ok(Reply::Done));
    let tried = bench.leader.tried.lock();
    assert_eq!(tried[0].commands, [expire(1), renew(2), expire(3)]);
    assert_eq!(tried[1].commands, [expire(1), expire(3)]);
    assert_eq!((tried.len(), tried[0].serial, tried[1].serial), (2, 0, 0));
}

/// A renewal that may have reached a leader is not sent again once it is too old: the first may be lost,
/// and its session over by then. What else was in its batch is.
#[tokio::test(start_paused = true)]
async fn e3_a_renewal_in_doubt_renews_nothing_once_it_is_too_old() {
    let bench = Bench::new(16);
    bench.leader.script.lock().push_back(Sent::Unknown);
    let renewal = bench.ask(renew(2), LONG);
    bench.waits(1).await;
    let other = bench.ask(expire(3), LONG);
    bench.waits(2).await;
    bench.run();
    until(|| bench.leader.tried.lock().len() == 1).await;
    bench.leader.away.store(true, Ordering::Relaxed);
    bench.clock.advance(ms(501));
    run_until_idle().await;
    tokio::time::sleep(PAUSE_MAX * 2).await;
    bench.leader.away.store(false, Ordering::Relaxed);
    let why = not_executed(renewal.await.unwrap());
    assert_eq!(why, Unavailable::Timeout { waited: ms(500) });
    assert_eq!(other.await.unwrap(), Ok(Reply::Done));
    assert_eq!(bench.leader.tried.lock()[0].commands, [renew(2), expire(3)]);
    assert_eq!(bench.taken(), [[Command::Noop, expire(3)]]);
}

/// What a session says may take long, or be too much: its renewal passes all of it (guarantees E7, M3).
#[tokio::test(start_paused = true)]
async fn e7_a_renewal_waits_behind_nothing_else_its_session_has_to_say() {
    let bench = Bench::new(2);
    let say = |number| Command::Release {
        prefix: Prefix::new("p").unwrap(),
        ticket: crate::types::TicketId(number),
        session: ONE,
    };
    bench.leader.script.lock().extend(std::iter::repeat_n(Sent::Unknown, 1_000));
    bench.run();
    let stuck = bench.ask(say(1), LONG);
    until(|| !bench.leader.tried.lock().is_empty()).await;
    let waiting = [bench.ask(say(2), LONG), bench.ask(say(3), LONG)];
    bench.waits(2).await;
    not_executed(bench.ask(say(4), LONG).await.unwrap());
    bench.leader.script.lock().clear();
    bench.leader.away.store(true, Ordering::Relaxed);
    let renewal = bench.ask(renew(1), LONG);
    bench.waits(3).await;
    bench.leader.away.store(false, Ordering::Relaxed);
    assert_eq!(renewal.await.unwrap(), Ok(RENEWED));
    for one in [stuck].into_iter().chain(waiting) {
        assert_eq!(one.await.unwrap(), Ok(Reply::Done));
    }
}

#[tokio::test(start_paused = true)]
async fn m3_what_is_over_the_bound_is_refused_and_counts_for_nothing() {
    let bench = Bench::new(3);
    let mut asked = Vec::new();
    for seq in 1..=3 {
        asked.push(bench.ask(expire(seq), LONG));
        bench.waits(asked.len()).await;
    }
    for _ in 0..5 {
        let refused = bench.ask(expire(9), LONG).await.unwrap();
        assert_eq!(not_executed(refused), Unavailable::Overloaded { waiting: 3 });
        assert_eq!(bench.proposals.waiting(), 3, "a refusal takes no place");
    }
    bench.run();
    for one in asked {
        assert_eq!(one.await.unwrap(), Ok(Reply::Done));
    }
    assert_eq!(bench.proposals.waiting(), 0);
    assert_eq!(bench.taken(), [[expire(1), expire(2), expire(3)]]);
    // And there is room for as many again.
    let again = bench.ask(expire(4), LONG).await.unwrap();
    assert_eq!(again, Ok(Reply::Done));
}

/// Where no leader is, callers give up, and what they took back leaves its place.
#[tokio::test(start_paused = true)]
async fn m3_what_was_taken_back_leaves_its_place_while_no_leader_is_there() {
    let bench = Bench::new(2);
    bench.leader.away.store(true, Ordering::Relaxed);
    bench.run();
    for _ in 0..10 {
        let first = bench.ask(expire(1), ms(100));
        bench.waits(1).await;
        let second = bench.ask(expire(2), ms(100));
        bench.waits(2).await;
        bench.clock.advance(ms(100));
        for one in [first, second] {
            let why = not_executed(one.await.unwrap());
            assert_eq!(why, Unavailable::NoQuorum { reachable: 1, voters: 3 });
        }
        bench.waits(0).await;
    }
    assert!(bench.leader.tried.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_command_taken_back_by_its_deadline_is_never_sent() {
    let bench = Bench::new(16);
    let first = bench.ask(expire(1), ms(100));
    bench.waits(1).await;
    let second = bench.ask(expire(2), LONG);
    bench.waits(2).await;
    bench.clock.advance(ms(100));
    // Told so, it is certain: the lanes start only now.
    let why = not_executed(first.await.unwrap());
    assert_eq!(why, Unavailable::Timeout { waited: ms(100) });
    bench.run();
    assert_eq!(second.await.unwrap(), Ok(Reply::Done));
    assert_eq!(bench.taken(), [[expire(2)]]);
    assert_eq!(bench.proposals.waiting(), 0);
}

#[tokio::test(start_paused = true)]
async fn each_caller_is_told_at_its_own_deadline_in_whatever_order_they_asked() {
    let bench = Bench::new(16);
    let mut asked = Vec::new();
    for within in [300, 100, 200] {
        asked.push((within, bench.ask(expire(within), ms(within))));
        bench.waits(asked.len()).await;
    }
    asked.sort_by_key(|(within, _)| *within);
    for (left, (within, caller)) in (0..3).rev().zip(asked) {
        bench.clock.advance(ms(100));
        assert_eq!(
            not_executed(caller.await.unwrap()),
            Unavailable::Timeout { waited: ms(within) }
        );
        assert_eq!(bench.proposals.waiting(), left);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deadline_takes_a_command_back_only_if_its_caller_still_waits() {
    let bench = Bench::new(16);
    let gone = bench.ask(expire(1), ms(100));
    bench.waits(1).await;
    gone.abort();
    assert!(gone.await.is_err());
    bench.clock.advance(ms(100));
    run_until_idle().await;
    // The alarm pauses now, so the lane meets this one first.
    let late = bench.ask(expire(2), Duration::ZERO);
    bench.run();
    not_executed(late.await.unwrap());
    until_time(|| !bench.taken().is_empty()).await;
    assert_eq!(bench.taken(), [[expire(1)]]);
}

#[tokio::test(start_paused = true)]
async fn nobody_waits_on_once_nothing_keeps_the_deadlines() {
    let clock = ManualClock::new();
    let deadline = clock.now() + LONG;
    let queue = Arc::new(Proposals::new(CLIENT, 16, Arc::new(clock), CancellationToken::new()));
    let keeping = queue.run_deadlines(Way(Arc::default(), queue.clone()));
    let (waited, ()) = tokio::join!(biased; queue.execute(expire(1), None, deadline), async {
        drop(keeping)
    });
    not_executed(waited);
    not_executed(queue.execute(expire(2), None, deadline).await);
}

/// A node that applies slowly would else fill the log with what is in it.
#[tokio::test(start_paused = true)]
async fn b8_a_batch_that_is_committed_is_not_proposed_again_while_it_is_to_be_applied() {
    let bench = Bench::new(16);
    bench.leader.behind.store(true, Ordering::Relaxed);
    bench.run();
    let asked = bench.ask(expire(1), LONG);
    until(|| bench.leader.tried.lock().len() == 1).await;
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(bench.leader.tried.lock().len(), 1);
    let batch = bench.leader.taken.lock()[0].clone();
    bench.proposals.landed(&batch, BatchReply::Applied(vec![Reply::Done]));
    assert_eq!(asked.await.unwrap(), Ok(Reply::Done));
}

/// Once it is on its way, its caller is told that the outcome is open, and no more.
#[tokio::test(start_paused = true)]
async fn a_command_on_its_way_is_not_taken_back() {
    let bench = Bench::new(16);
    bench.leader.script.lock().push_back(Sent::Unknown);
    bench.run();
    let asked = bench.ask(expire(1), ms(100));
    until(|| bench.leader.tried.lock().len() == 1).await;
    bench.leader.away.store(true, Ordering::Relaxed);
    bench.clock.advance(ms(100));
    match asked.await.unwrap() {
        Err(ExecuteError::OutcomeUnknown(Unavailable::NoQuorum { .. })) => {}
        other => panic!("{other:?}"),
    }
    // It is repeated under its serial until it lands, unchanged.
    bench.leader.away.store(false, Ordering::Relaxed);
    until_time(|| !bench.leader.taken.lock().is_empty()).await;
    let tried = bench.leader.tried.lock();
    assert!(tried.len() >= 2 && tried.iter().all(|batch| *batch == tried[0]), "{tried:?}");
}

/// As [`until`], where the lanes wait for tokio's time: it passes as soon as nobody else runs.
async fn until_time(mut is: impl FnMut() -> bool) {
    for _ in 0..10_000 {
        if is() {
            return;
        }
        tokio::time::sleep(ms(1)).await;
    }
    panic!("it does not come to that");
}

/// Nobody waits out a pause for a leader that is there (guarantee E7).
#[tokio::test(start_paused = true)]
async fn e7_another_leader_is_asked_at_once() {
    for refused in [Sent::NotTaken, Sent::Unknown] {
        let bench = Bench::new(10);
        bench.leader.script.lock().extend([refused.clone(), refused]);
        bench.run();
        let asked = bench.ask(expire(1), LONG);
        let tries = || bench.leader.tried.lock().len();
        until(|| tries() == 1).await;
        run_until_idle().await;
        assert_eq!(tries(), 1, "no time has passed, and the leader is the same");
        for tried in 2..4 {
            bench.leader.changed.notify_waiters();
            until(|| tries() == tried).await;
            run_until_idle().await;
        }
        assert_eq!(asked.await.unwrap(), Ok(Reply::Done));
        assert_eq!(bench.taken().len(), 1);
    }
    // Also where none was known.
    let bench = Bench::new(10);
    bench.leader.away.store(true, Ordering::Relaxed);
    bench.run();
    let asked = bench.ask(expire(1), LONG);
    run_until_idle().await;
    bench.leader.away.store(false, Ordering::Relaxed);
    run_until_idle().await;
    assert_eq!(bench.leader.tried.lock().len(), 0, "no time has passed");
    bench.leader.changed.notify_waiters();
    assert_eq!(asked.await.unwrap(), Ok(Reply::Done));
}

#[tokio::test(start_paused = true)]
async fn a_command_in_no_hurry_goes_with_the_next_one() {
    let bench = Bench::new(16);
    bench.run();
    let riding = bench.ask_by(expire(1), ms(200));
    bench.waits(1).await;
    bench.clock.advance(ms(199));
    run_until_idle().await;
    assert!(bench.leader.tried.lock().is_empty(), "it waits for another");
    let next = bench.ask(expire(2), LONG);
    assert_eq!(next.await.unwrap(), Ok(Reply::Done));
    assert_eq!(riding.await.unwrap(), Ok(Reply::Done));
    assert_eq!(bench.taken(), [[expire(1), expire(2)]], "one entry, in the order they were asked");
}

#[tokio::test(start_paused = true)]
async fn a_command_in_no_hurry_goes_alone_when_its_time_has_come() {
    let bench = Bench::new(16);
    bench.run();
    let later = bench.ask_by(expire(1), ms(300));
    bench.waits(1).await;
    let sooner = bench.ask_by(expire(2), ms(200));
    bench.waits(2).await;
    bench.clock.advance(ms(199));
    run_until_idle().await;
    assert!(bench.leader.tried.lock().is_empty());
    // The earliest of those that ride takes the others along.
    bench.clock.advance(ms(1));
    assert_eq!(sooner.await.unwrap(), Ok(Reply::Done));
    assert_eq!(later.await.unwrap(), Ok(Reply::Done));
    assert_eq!(bench.taken(), [[expire(1), expire(2)]]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_tells_what_was_sent_and_what_was_not() {
    let bench = Bench::new(16);
    bench.leader.script.lock().extend([Sent::Unknown, Sent::Unknown, Sent::Unknown]);
    bench.run();
    let sent = bench.ask(expire(1), LONG);
    until(|| !bench.leader.tried.lock().is_empty()).await;
    let waiting = bench.ask(expire(2), LONG);
    bench.waits(1).await;
    bench.stop.cancel();
    assert!(matches!(sent.await.unwrap(), Err(ExecuteError::OutcomeUnknown(_))));
    not_executed(waiting.await.unwrap());
    let late = bench.ask(expire(3), LONG);
    not_executed(late.await.unwrap());
    assert_eq!(bench.proposals.waiting(), 0);
}

#[test]
fn b1_what_one_session_says_goes_through_one_lane() {
    let prefix = Prefix::new("p").unwrap();
    let lane = lane_of;
    for session in (1..100).map(Incarnation) {
        let close = Command::CloseSession { session };
        let release =
            Command::Release { prefix: prefix.clone(), ticket: crate::types::TicketId(1), session };
        let by = Authority::Holder {
            queue: crate::machine::QueueKey {
                kind: crate::machine::QueueKind::Turn,
                prefix: prefix.clone(),
                name: "chat".into(),
            },
            fence: crate::types::Fence(1),
            session: Some(session),
        };
        let commit = Command::Commit { by, ops: Vec::new() };
        assert_eq!(lane(&close), lane(&release));
        assert_eq!(lane(&close), lane(&commit));
    }
    // What wraps a command takes its lane.
    let open = Command::OpenSession {
        prefix,
        kind: SessionKind::Replica,
        replica: "r".into(),
        node: 1,
        lease_ms: 1,
    };
    let wrapped = Command::ForProcess { process: ProcessToken(1), command: open.clone().into() };
    assert_eq!(lane(&open), lane(&wrapped));
}
