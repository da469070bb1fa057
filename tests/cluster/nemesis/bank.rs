//! A mock bank that checks the recorded calls of `tests/poisonous/payments.rs`.
//!
//! The order in which requests arrive proves nothing: a replica may be frozen after it began a call, and send the
//! request long after another replica recorded the result. Each request therefore carries the time at which its
//! step *entered* `once`, on the boot clock that all processes share. `once` begins a call only while the turn is
//! held, and turns do not overlap, so these times order the attempts. Every request gets a new receipt, which
//! identifies the attempt whose result was recorded. That attempt must be the last one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// The name of the call that uses `at_most_once`.
const AT_MOST_ONCE: &str = "payout";
/// The result of an `at_most_once` call whose outcome is unknown.
const IN_DOUBT: u64 = 0;
/// One in this many requests fails, if it is the first of its call.
const FAILS_EVERY: u64 = 13;

#[derive(Debug)]
struct Request {
    key: String,
    entered_ns: u64,
    receipt: u64,
}

#[derive(Debug, Default)]
struct Call {
    requests: Vec<Request>,
    /// The results that `once` returned, on any replica, and those that the user saw.
    results: BTreeSet<u64>,
}

impl Call {
    /// Returns the rule that this call breaks. Later requests and results never make a broken rule true again.
    fn broken_rule(&self, name: &str) -> Option<&'static str> {
        if self.requests.iter().any(|request| request.key != self.requests[0].key) {
            return Some("one payment has several keys");
        }
        if name == AT_MOST_ONCE && self.requests.len() > 1 {
            return Some("an at_most_once call was repeated");
        }
        if self.results.len() > 1 {
            return Some("one call returned different results");
        }
        let result = *self.results.first()?;
        let Some(recorded) = self.requests.iter().find(|request| request.receipt == result) else {
            let is_in_doubt = name == AT_MOST_ONCE && result == IN_DOUBT;
            return (!is_in_doubt).then_some("a call returned a receipt that is not its own");
        };
        let is_later = |request: &Request| request.entered_ns > recorded.entered_ns;
        self.requests.iter().any(is_later).then_some("a call began after its result was recorded")
    }
}

/// Everything that the bank has seen.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// By chat and name.
    calls: HashMap<(String, String), Call>,
    /// The call that first used each key.
    keys: HashMap<String, (String, String)>,
    receipts: u64,
    /// One description for each subject that broke a rule.
    pub(crate) violations: BTreeMap<String, String>,
}

impl Ledger {
    /// Records a violation, and prints it if it is the subject's first.
    pub(crate) fn violation(&mut self, subject: String, what: String) {
        self.violations.entry(subject).or_insert_with_key(|subject| {
            println!("  PAYMENT VIOLATION in {subject}: {what}");
            what
        });
    }

    fn update(&mut self, chat: &str, name: &str, change: impl FnOnce(&mut Call)) {
        let call = self.calls.entry((chat.to_owned(), name.to_owned())).or_default();
        change(call);
        if let Some(what) = call.broken_rule(name).map(|rule| format!("{rule}: {call:?}")) {
            self.violation(format!("{chat} {name}"), what);
        }
    }

    /// Records a result of a call.
    pub(crate) fn returned(&mut self, chat: &str, name: &str, receipt: u64) {
        self.update(chat, name, |call| _ = call.results.insert(receipt));
    }

    /// Handles `call CLUSTER CHAT NAME ENTERED_NS KEY` or `returned CLUSTER CHAT NAME RECEIPT -`. Returns the
    /// receipt if the line is a request that succeeds.
    fn handle(&mut self, line: &str) -> Option<u64> {
        let fields: Vec<&str> = line.splitn(6, ' ').collect();
        let [kind, cluster, chat, name, number, key] = fields[..] else { return None };
        let number: u64 = number.parse().ok()?;
        // A restored cluster also continues its source's conversations. Those runs are a separate history, so only
        // their keys are checked.
        let is_own = chat.starts_with(&format!("{cluster}-"));
        if kind == "returned" {
            if is_own {
                self.returned(chat, name, number);
            }
            return None;
        }
        let call = (chat.to_owned(), name.to_owned());
        let owner = self.keys.entry(key.to_owned()).or_insert_with(|| call.clone());
        if *owner != call {
            let what = format!("one key is used by two payments: {owner:?} and {call:?}");
            self.violation(format!("key {key}"), what);
        }
        self.receipts += 1;
        let (receipt, mut is_first) = (self.receipts, false);
        if is_own {
            self.update(chat, name, |call| {
                is_first = call.requests.is_empty();
                call.requests.push(Request { key: key.to_owned(), entered_ns: number, receipt });
            });
        }
        let fails = is_first && name != AT_MOST_ONCE && receipt % FAILS_EVERY == 0;
        (!fails).then_some(receipt)
    }

    /// Returns the number of calls that reached the bank more than once.
    pub(crate) fn repeated(&self) -> usize {
        self.calls.values().filter(|call| call.requests.len() > 1).count()
    }

    pub(crate) fn counts(&self) -> String {
        let count = |is: fn(&Call) -> bool| self.calls.values().filter(|call| is(call)).count();
        format!(
            "{} calls with {} keys, {} calls repeated, {} in doubt",
            count(|call| !call.requests.is_empty()),
            self.keys.len(),
            self.repeated(),
            count(|call| call.results.contains(&IN_DOUBT)),
        )
    }
}

/// Cheap to clone. It serves until the test's runtime ends.
#[derive(Clone)]
pub(crate) struct Bank {
    pub(crate) address: SocketAddr,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
}

impl Bank {
    pub(crate) async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let bank = Self { address: listener.local_addr().unwrap(), ledger: Arc::default() };
        let server = bank.clone();
        tokio::spawn(async move {
            loop {
                match listener.accept().await {
                    Ok((client, _)) => drop(tokio::spawn(server.clone().serve(client))),
                    Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
        });
        bank
    }

    async fn serve(self, client: TcpStream) -> std::io::Result<()> {
        let (mut client, mut line) = (BufReader::new(client), String::new());
        client.read_line(&mut line).await?;
        let Some(line) = line.strip_suffix('\n') else { return Ok(()) };
        let receipt = self.ledger.lock().unwrap().handle(line);
        let Some(receipt) = receipt else { return Ok(()) };
        // A slow response lets faults strike between the call and its record.
        tokio::time::sleep(Duration::from_millis(receipt * 97 % 400)).await;
        client.write_all(receipt.to_string().as_bytes()).await
    }
}

#[test]
fn museum_the_bank_detects_each_broken_rule_and_accepts_late_requests() {
    let verdict = |lines: &[&str]| {
        let mut ledger = Ledger::default();
        lines.iter().for_each(|line| _ = ledger.handle(line));
        let rules = ledger.violations.values().filter_map(|what| what.split(':').next());
        rules.collect::<String>()
    };
    let (first, result) = ("call a a-1 charge 20 k", "returned a a-1 charge 1 -");
    let payout = "call a a-1 payout 20 k";
    let histories: [(&[&str], &str); 9] = [
        // A frozen replica's request, and a restored cluster's copy of the conversation.
        (&[first, result, "call a a-1 charge 10 k"], ""),
        (&[first, result, "call b a-1 charge 30 k", "returned b a-1 charge 2 -"], ""),
        (&["returned a a-1 payout 0 -", payout], ""),
        (&[first, "call a a-1 charge 30 k", result], "a call began after its result was recorded"),
        (&[first, "call a a-1 charge 30 other"], "one payment has several keys"),
        (&[first, "call b b-1 charge 30 k"], "one key is used by two payments"),
        (&[payout, payout], "an at_most_once call was repeated"),
        (&[first, result, "returned a a-1 charge 2 -"], "one call returned different results"),
        (&[result], "a call returned a receipt that is not its own"),
    ];
    for (lines, rule) in histories {
        assert_eq!(verdict(lines), rule, "{lines:?}");
    }
}
