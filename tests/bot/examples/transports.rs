//! Transports that one replica connects, on three processes: the connected one is stopped, killed and frozen
//! while messages are in flight. Each message is one turn, in order, whatever becomes of it.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Route};
use botmesh::provider::discord::Discord;
use botmesh::provider::email::{Email, Server};
use botmesh::provider::telegram::Telegram;
use rustix::process::Signal;

use support::member::Member;
use support::{bot_api, discord_api, mail, smtp};

use super::until;

/// What the process below is to be: a [`Member`], and how its provider is reached.
const ROLE: &str = "TEST_TRANSPORT";

/// The process that the others start.
#[test]
#[ignore = "runs as the child of the other tests here"]
fn replica() {
    let role = std::env::var(ROLE).expect("started by a test of this file");
    let (member, transport, outside): (Member, String, Vec<String>) =
        serde_json::from_str(&role).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(member.run(bot(&transport, &outside))).unwrap();
}

/// What it says names the fence of its turn: one message, one turn, one fence.
fn bot(transport: &str, outside: &[String]) -> BotBuilder {
    let bot = match (transport, outside) {
        ("telegram", [url, token]) => {
            let telegram = Telegram::new("telegram", token.as_str());
            Bot::builder().provider(telegram.base_url(url).poll_seconds(2).per_second(0))
        }
        ("discord", [url, token]) => {
            Bot::builder().provider(Discord::new("discord", token.as_str()).base_url(url))
        }
        ("email", [imap, smtp]) => {
            let local = |port: &str| Server::plain("127.0.0.1", port.parse().unwrap());
            let email = Email::new("email", "bot@shop.example").unwrap();
            let email = email.imap(local(imap).login("shop", "secret"), "INBOX").smtp(local(smtp));
            let email = email.from_the_beginning().probe_every(Duration::from_secs(2));
            Bot::builder().provider(email.rate_limit(1_000, Duration::from_secs(1)))
        }
        _ => panic!("there is no transport {transport} with {outside:?}"),
    };
    bot.on(Route::Any, async |ctx| {
        let said = format!("echo: {} under {}", ctx.text(), ctx.fence());
        Ok(ctx.reply(said).await?)
    })
}

/// One of several processes; killed with the test.
struct Replica {
    name: &'static str,
    address: String,
    child: Child,
    leads: Arc<AtomicBool>,
    complete: Arc<AtomicBool>,
}

impl Drop for Replica {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// What the processes of a group have in common.
struct Group<'a> {
    transport: &'a str,
    dir: &'a Path,
    /// How its provider is reached.
    outside: &'a [String],
    /// How often one of them told that a reply may have arrived.
    doubts: Arc<AtomicUsize>,
}

impl Group<'_> {
    fn start(&self, name: &'static str, address: String, join: Option<&str>) -> Replica {
        let member = Member {
            name: name.to_owned(),
            dir: self.dir.join(name),
            address: address.clone(),
            join: join.map(str::to_owned),
        };
        let role = serde_json::to_string(&(member, self.transport, self.outside)).unwrap();
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--ignored", "--exact", "examples::transports::replica", "--nocapture"])
            .env(ROLE, role)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let said = BufReader::new(child.stderr.take().unwrap());
        let (leads, complete) = (Arc::new(AtomicBool::new(false)), Arc::<AtomicBool>::default());
        let (noted, whole, doubts) = (leads.clone(), complete.clone(), self.doubts.clone());
        std::thread::spawn(move || {
            for line in said.lines().map_while(Result::ok) {
                match line.as_str() {
                    "complete" => whole.store(true, Ordering::Relaxed),
                    "in doubt" => {
                        doubts.fetch_add(1, Ordering::Relaxed);
                    }
                    "leads" => noted.store(true, Ordering::Relaxed),
                    "stands by" => noted.store(false, Ordering::Relaxed),
                    // A panic, say.
                    line => eprintln!("{name}: {line}"),
                }
            }
        });
        Replica { name, address, child, leads, complete }
    }
}

impl Replica {
    fn signal(&self, signal: Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).unwrap();
    }

    fn leads(&self) -> bool {
        self.leads.load(Ordering::Relaxed)
    }

    fn is_complete(&self) -> bool {
        self.complete.load(Ordering::Relaxed)
    }
}

/// A port that was free a moment ago, below those of outgoing connections: it has to be free again
/// when its process comes back.
fn address() -> String {
    loop {
        let port = rand::random_range(14_000..32_000);
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return format!("127.0.0.1:{port}");
        }
    }
}

/// The people on the other side.
trait People {
    /// One of them says a number.
    fn says(&self, user: u64, number: usize);
    /// What the bot said to them, in order.
    fn heard(&self, user: u64) -> Vec<String>;
    /// Whether the bot is connected, once.
    fn is_listened_to(&self) -> bool;
    /// Whether nothing is left for it to take.
    fn is_done(&self) -> bool;
}

/// Three processes, of which the connected one is stopped, killed and frozen while so many messages
/// are in flight: each is one turn, in order.
fn whatever_becomes_of_the_leader(
    transport: &str,
    outside: &[String],
    people: &dyn People,
    messages: usize,
) {
    let dir = tempfile::tempdir().unwrap();
    let doubts = Arc::<AtomicUsize>::default();
    let group = Group { transport, dir: dir.path(), outside, doubts: doubts.clone() };
    let doubts = || doubts.load(Ordering::Relaxed);
    let first = group.start("n1", address(), None);
    let join = first.address.clone();
    until("the first one listens", || people.is_listened_to());
    let mut replicas = vec![first];
    for name in ["n2", "n3"] {
        replicas.push(group.start(name, address(), Some(&join)));
    }
    until("three voters", || replicas.iter().all(Replica::is_complete));

    for (user, signal) in (7..).zip([Signal::TERM, Signal::KILL, Signal::STOP]) {
        let leader = || replicas.iter().position(Replica::leads);
        until("one leads", || leader().is_some() && people.is_listened_to());
        let leader = leader().unwrap();
        let before = doubts();
        for n in 0..messages {
            people.says(user, n);
        }
        until("some are answered", || people.heard(user).len() >= messages / 5);
        replicas[leader].signal(signal);
        if signal != Signal::STOP {
            replicas[leader].child.wait().unwrap();
        }
        let turns = || {
            let mut turns = people.heard(user);
            turns.dedup();
            turns
        };
        until("all are answered", || turns().len() >= messages);
        until("nothing is left", || people.is_done());
        // A reply that may have arrived comes again under its fence, and whoever sends it says so.
        let again = || people.heard(user).len() - messages;
        until("what came again was told of", || again() <= doubts() - before);
        let numbers = turns().into_iter().map(|said| {
            let said = said.strip_prefix("echo: ").unwrap();
            said.split(' ').next().unwrap().parse::<usize>().unwrap()
        });
        let wanted: Vec<usize> = (0..messages).collect();
        assert_eq!(numbers.collect::<Vec<_>>(), wanted, "in order, once each");
        if signal == Signal::STOP {
            replicas[leader].signal(Signal::CONT);
            continue;
        }
        let Replica { name, address, .. } = &replicas[leader];
        replicas[leader] = group.start(name, address.clone(), Some(&join));
        until("it is back", || replicas[leader].is_complete());
    }
    people.says(1, 0);
    until("it goes on", || !people.heard(1).is_empty());
}

impl People for bot_api::BotApi {
    fn says(&self, user: u64, number: usize) {
        bot_api::BotApi::says(self, user.try_into().unwrap(), &number.to_string());
    }

    fn heard(&self, user: u64) -> Vec<String> {
        self.sent_to(user.try_into().unwrap())
    }

    fn is_listened_to(&self) -> bool {
        self.polls().0 == 1
    }

    fn is_done(&self) -> bool {
        self.unacknowledged() == 0
    }
}

#[test]
fn case_w23_a_hundred_updates_are_a_hundred_turns_whatever_becomes_of_the_poller() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let api = runtime.block_on(bot_api::BotApi::start());
    let outside = [api.url.clone(), bot_api::TOKEN.to_owned()];
    whatever_becomes_of_the_leader("telegram", &outside, &api, 100);
    // The question of one that froze is open until its successor's ends it.
    let (most, ended) = (api.polls().1, api.conflicts());
    assert!(most <= 2 && ended <= 4, "{most} at once, {ended} were ended");
}

impl People for discord_api::DiscordApi {
    fn says(&self, user: u64, number: usize) {
        discord_api::DiscordApi::says(self, user, &number.to_string());
    }

    fn heard(&self, user: u64) -> Vec<String> {
        self.sent_to(&discord_api::channel(user))
    }

    fn is_listened_to(&self) -> bool {
        self.connections().0 == 1
    }

    fn is_done(&self) -> bool {
        true
    }
}

#[test]
fn case_w14_processes_that_take_over_resume_and_never_identify() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let api = runtime.block_on(discord_api::DiscordApi::start());
    let outside = [api.url.clone(), discord_api::TOKEN.to_owned()];
    whatever_becomes_of_the_leader("discord", &outside, &api, 60);
    for user in 7..10 {
        assert_eq!(People::heard(&api, user).len(), 60, "the reply in the air came once");
    }
    assert_eq!(api.identified().len(), 1);
    assert!(api.resumed().len() >= 3, "{:?}", api.resumed());
}

/// Dovecot to read from, and a server that takes what is sent.
struct Post {
    dovecot: mail::Dovecot,
    smtp: smtp::Smtp,
}

impl People for Post {
    fn says(&self, user: u64, number: usize) {
        let (from, id) = (format!("u{user}@example.net"), format!("{user}.{number}@example.net"));
        self.dovecot.deliver(smtp::mail(&from, &id, "A number", &number.to_string()));
    }

    fn heard(&self, user: u64) -> Vec<String> {
        self.smtp.texts(&format!("u{user}@example.net"))
    }

    fn is_listened_to(&self) -> bool {
        true
    }

    fn is_done(&self) -> bool {
        true
    }
}

#[test]
fn case_w20_mail_is_answered_once_whatever_becomes_of_the_process_that_reads_it() {
    if !support::programs::have(&["dovecot"]) {
        return;
    }
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let post = runtime.block_on(async {
        Post { dovecot: mail::Dovecot::start(false).await, smtp: smtp::Smtp::start().await }
    });
    let ports = [post.dovecot.port, post.smtp.address.port()].map(|port| port.to_string());
    whatever_becomes_of_the_leader("email", &ports, &post, 30);
}
