//! Users who run the payment flow of `tests/poisonous/payments.rs`, each payment in a new chat.
//!
//! Nothing here aborts the run. Violations are printed when they occur, and fail the test at its end.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use botmesh::clock::{Clock, SystemClock};
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reqwest::Method;
use serde_json::json;
use support::api::{Api, Request};
use support::cluster::{Cluster, Node};
use support::demo::Demo;
use tokio::task::JoinSet;

use super::bank::Bank;
use super::load::PATIENCE;

/// A payment takes about nine seconds, so together they finish about one each second.
const USERS: u64 = 8;
const SIGNAL_TOKEN: &str = "the-signal-token-of-the-nemesis-0123456789";
/// The flow's timers.
const TIMEOUT: Duration = Duration::from_millis(1_500);
const SLEEP: Duration = Duration::from_secs(5);
/// How far cluster time may be from this process's clock while no clock is wrong.
const CLOCK_ERROR: Duration = Duration::from_millis(100);
/// How long cluster time may need to catch up after a clock fault.
const CLOCKS_SETTLE: Duration = Duration::from_secs(30);

/// The payment workload. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Payments {
    bank: Bank,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// When the last clock fault ended. During such a fault, this is in the future.
    clock_fault: Mutex<Option<Instant>>,
    flows: AtomicU64,
    signals: AtomicU64,
    timers: AtomicU64,
    /// Timers that were early by this process's clock, while cluster time differed from it.
    skewed_timers: AtomicU64,
    restores: AtomicU64,
}

/// The connections to one cluster.
#[derive(Clone)]
struct Target {
    demo: Demo,
    signals: Api,
    /// The cluster listeners.
    addresses: Vec<String>,
    secret: String,
    patience: Duration,
}

impl Target {
    fn new(cluster: &Cluster, patience: Duration) -> Self {
        let (nodes, attempt) = (&cluster.nodes, Duration::from_secs(3));
        let signals = Api::new(nodes.iter().map(Node::public_base).collect(), SIGNAL_TOKEN);
        Self {
            demo: Demo::new(cluster.public().impatient(attempt)),
            signals: signals.impatient(attempt),
            addresses: nodes.iter().map(|node| node.cluster.to_string()).collect(),
            secret: cluster.secret.clone(),
            patience,
        }
    }

    /// Returns whether cluster time, on which timers run, is known to agree with this process's clock.
    async fn has_true_time(&self) -> bool {
        let connect =
            RemoteGroup::connect(self.addresses.clone(), Secret::new(&self.secret).unwrap());
        let Ok(Ok(remote)) = tokio::time::timeout(Duration::from_secs(10), connect).await else {
            return false;
        };
        let offset_ms = remote.as_group().time_ms().abs_diff(SystemClock.wall_ms());
        Duration::from_millis(offset_ms) <= CLOCK_ERROR
    }
}

impl Payments {
    /// Starts the bank, unless `TEST_PAYMENTS=off` is set.
    pub(crate) async fn unless_switched_off() -> Option<Self> {
        if std::env::var("TEST_PAYMENTS").is_ok_and(|value| value == "off") {
            return None;
        }
        Some(Self { bank: Bank::start().await, shared: Arc::default() })
    }

    /// Returns the environment of a node of the cluster with this name.
    pub(crate) fn env(&self, cluster: &str) -> [(String, String); 3] {
        let bank = self.bank.address.to_string();
        [("BANK", &*bank), ("BANK_CLIENT", cluster), ("BOTMESH_SIGNAL_TOKEN", SIGNAL_TOKEN)]
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    /// Starts the users of the cluster `main`.
    pub(crate) fn start(&self, cluster: &Cluster, seed: u64) -> JoinSet<()> {
        let target = Target::new(cluster, PATIENCE);
        (0..USERS).map(|user| self.clone().user(target.clone(), user, seed)).collect()
    }

    async fn user(self, target: Target, user: u64, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed.wrapping_mul(7_919).wrapping_add(user));
        let mut previous = None;
        tokio::time::sleep(Duration::from_secs(user)).await;
        for number in (0..).take_while(|_| !self.shared.stop.load(Relaxed)) {
            let chat = format!("main-{user}-{number}");
            previous = self.pay(&target, chat, random.random(), previous).await;
            tokio::time::sleep(Duration::from_millis(random.random_range(0..1_000))).await;
        }
    }

    /// Returns the name for the next restored cluster.
    pub(crate) fn next_restore(&self) -> String {
        format!("restored{}", self.shared.restores.fetch_add(1, Relaxed))
    }

    /// Makes a payment on a restored cluster, whose keys must differ from all those of its source.
    pub(crate) async fn pay_on_restored(&self, cluster: &Cluster, name: &str) {
        let target = Target::new(cluster, Duration::from_secs(60));
        self.pay(&target, format!("{name}-0"), self.shared.flows.load(Relaxed), None).await;
    }

    /// Runs one flow, and then checks that the `previous` one has received nothing more.
    async fn pay(
        &self,
        target: &Target,
        chat: String,
        seed: u64,
        previous: Option<Payer>,
    ) -> Option<Payer> {
        let mut payer = Payer {
            payments: self.clone(),
            target: target.clone(),
            chat: chat.clone(),
            random: StdRng::seed_from_u64(seed),
            sent: 0,
            received: Vec::new(),
        };
        // The HTTP clients panic if no node responds. A separate task turns that into a violation.
        let flow = tokio::spawn(async move {
            payer.run().await?;
            if let Some(previous) = previous {
                previous.has_no_more_replies().await?;
            }
            Ok::<_, String>(payer)
        });
        let result = flow.await.unwrap_or_else(|panic| Err(panic.to_string()));
        result.map_err(|what| self.bank.ledger.lock().unwrap().violation(chat, what)).ok()
    }

    /// Marks the start or the end of a fault that changes wall clocks.
    pub(crate) fn set_clock_fault(&self, is_active: bool) {
        let remaining = Duration::from_secs(if is_active { 86_400 } else { 0 });
        *self.shared.clock_fault.lock().unwrap() = Some(Instant::now() + remaining);
    }

    pub(crate) fn print_progress(&self) {
        let Shared { flows, signals, timers, skewed_timers, .. } = &*self.shared;
        let ledger = self.bank.ledger.lock().unwrap();
        println!(
            "  payments: {flows:?} flows, {signals:?} signals, {timers:?} timers ({skewed_timers:?} \
             early under skewed clocks), {}, {} violations",
            ledger.counts(),
            ledger.violations.len()
        );
    }

    /// Lets each user stop after the current payment.
    pub(crate) fn stop(&self) {
        self.shared.stop.store(true, Relaxed);
    }

    /// Waits for the users, and panics if there was a violation.
    pub(crate) async fn judge(&self, users: JoinSet<()>) {
        users.join_all().await;
        self.print_progress();
        let ledger = self.bank.ledger.lock().unwrap();
        assert!(ledger.violations.is_empty(), "payment violations: {:#?}", ledger.violations);
        let (flows, signals) = (self.shared.flows.load(Relaxed), self.shared.signals.load(Relaxed));
        let is_covered = signals > 0 && flows > signals && ledger.repeated() > 0;
        assert!(is_covered, "coverage: no approval, no refund or no repeated call");
        println!("PASSED: payments, timers and signals");
    }
}

/// The user of one chat.
struct Payer {
    payments: Payments,
    target: Target,
    chat: String,
    random: StdRng,
    sent: usize,
    received: Vec<String>,
}

impl Payer {
    async fn run(&mut self) -> Result<(), String> {
        let [amount, payee, reference, code] = [(); 4].map(|()| self.random.random_range(1..1_000));
        let (is_approved, signals_early) = (amount % 2 == 0, self.random.random_bool(0.5));
        self.say("pay").await;
        self.expect("Amount?").await?;
        self.say(&amount.to_string()).await;
        self.expect("Payee?").await?;
        self.say(&format!("p{payee}")).await;
        self.expect(&format!("Pay {amount} to p{payee}?")).await?;
        self.say("yes").await;
        self.expect_receipt("Reference?", "charge").await?;

        // A timer cannot start before the request that leads to it is sent, or before the previous timer is due.
        let (began, mut due) = (Instant::now(), TIMEOUT);
        self.say(&format!("r{reference}")).await;
        self.expect("A note?").await?;
        if is_approved && signals_early {
            self.signal(code).await?;
        }
        self.expect("Note: None").await?;
        self.timer_fired(began, due).await?;
        if is_approved {
            if !signals_early {
                due = began.elapsed();
                self.signal(code).await?;
            }
            self.expect_receipt(&format!("Approved {code}:"), "payout").await?;
        } else {
            due += TIMEOUT;
            self.expect_receipt("Not approved:", "refund").await?;
            self.timer_fired(began, due).await?;
        }
        self.expect(&format!("Done: {amount}, p{payee}, r{reference}, payment 1")).await?;
        self.timer_fired(began, due + SLEEP).await?;
        self.say("bye").await;
        self.expect("echo: bye").await?;
        self.payments.shared.flows.fetch_add(1, Relaxed);
        self.payments.shared.signals.fetch_add(u64::from(is_approved), Relaxed);
        Ok(())
    }

    async fn say(&mut self, text: &str) {
        self.sent += 1;
        let (node, id) = (self.random.random_range(0..3), format!("{}-{}", self.chat, self.sent));
        self.target.demo.post(node, &id, &self.chat, text).await;
    }

    async fn signal(&mut self, code: u32) -> Result<(), String> {
        let body = json!({ "chat": format!("demo:{}", self.chat), "value": code });
        let request = Request::new(Method::POST, "/signals/approved").body(body).key(&self.chat);
        let node = self.random.random_range(0..3);
        let answer = self.target.signals.call(node, &request).await.answer();
        match answer.status {
            200..300 => Ok(()),
            status => Err(format!("the signal was rejected: {status} {}", answer.body)),
        }
    }

    async fn replies(&self, node: usize) -> Vec<String> {
        let replies = self.target.demo.replies(node, &self.chat).await;
        replies.into_iter().map(|reply| reply.text).collect()
    }

    async fn next_reply(&mut self) -> Result<String, String> {
        let (began, mut pause) = (Instant::now(), Duration::from_millis(20));
        let first = self.random.random_range(0..3);
        for node in (first..).take_while(|_| began.elapsed() < self.target.patience) {
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(Duration::from_millis(250));
            // A node that lags lists fewer replies.
            let replies = self.replies(node).await;
            if replies.iter().zip(&self.received).any(|(now, before)| now != before) {
                return Err(format!("the replies {:?} became {replies:?}", self.received));
            }
            if let Some(reply) = replies.get(self.received.len()) {
                self.received.push(reply.clone());
                return Ok(reply.clone());
            }
        }
        Err(format!("no reply within {:?} after {:?}", self.target.patience, self.received))
    }

    async fn expect(&mut self, text: &str) -> Result<(), String> {
        match self.next_reply().await? == text {
            true => Ok(()),
            false => Err(format!("expected {text:?} as the last of {:?}", self.received)),
        }
    }

    /// Expects a reply that ends with the result of a call, which the bank then checks.
    async fn expect_receipt(&mut self, text: &str, call: &str) -> Result<(), String> {
        let (reply, start) = (self.next_reply().await?, format!("{text} {call} #"));
        let Some(receipt) = reply.strip_prefix(&start).and_then(|it| it.parse().ok()) else {
            return Err(format!("expected {start:?} in the last of {:?}", self.received));
        };
        self.payments.bank.ledger.lock().unwrap().returned(&self.chat, call, receipt);
        Ok(())
    }

    /// Checks that the last reply, which a timer caused, did not come before `began + due`.
    async fn timer_fired(&self, began: Instant, due: Duration) -> Result<(), String> {
        let (shared, waited) = (&self.payments.shared, began.elapsed());
        shared.timers.fetch_add(1, Relaxed);
        if waited + CLOCK_ERROR >= due {
            return Ok(());
        }
        // Cluster time follows the wall clocks forward and never goes back, so it can stay wrong for hours.
        let clock_fault = *shared.clock_fault.lock().unwrap();
        if let Some(ended) = clock_fault
            && (began < ended + CLOCKS_SETTLE || !self.target.has_true_time().await)
        {
            shared.skewed_timers.fetch_add(1, Relaxed);
            return Ok(());
        }
        Err(format!("a timer fired after {waited:?} instead of {due:?}: {:?}", self.received))
    }

    async fn has_no_more_replies(&self) -> Result<(), String> {
        let replies = self.replies(self.sent).await;
        match replies.len() <= self.received.len() {
            true => Ok(()),
            false => Err(format!("{} received more replies after its end: {replies:?}", self.chat)),
        }
    }
}
