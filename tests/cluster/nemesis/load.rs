//! What the group has to do while things fail: users who talk, and programs that use its turns,
//! locks and checkpoints. What they saw is judged as soon as it is whole.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinSet;

use super::gallery::Gallery;
use super::platform;
use support::api::Api;
use support::bot_api::BotApi;
use support::demo::Demo;
use support::histories::History;
use support::talk::Chat;
use support::workload::Size;

/// Longest wait of a user for an answer, and of a ticket for its grant.
pub(crate) const PATIENCE: Duration = Duration::from_secs(240);
/// People on the chat platform.
const PEOPLE: u64 = 3;
/// A user takes a new chat after so many messages: a list holds the last thousand replies.
const MESSAGES_A_CHAT: usize = 60;
/// What each history holds.
const SIZE: Size = Size { clients: 3, rounds: 4, stall: PATIENCE };

/// What was seen so far.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// Messages taken and answered.
    pub(crate) messages: usize,
    /// Files sent, each downloaded and compared.
    pub(crate) files: usize,
    /// Chats judged.
    pub(crate) chats: usize,
    /// Histories judged.
    pub(crate) histories: usize,
    /// Calls in them.
    pub(crate) calls: usize,
    /// Calls in them whose outcome stayed unknown.
    pub(crate) unknown: usize,
    /// Turns in them.
    pub(crate) turns: usize,
    /// How long users waited for answers.
    pub(crate) waits: Vec<Duration>,
    /// Messages said and answered on the chat platform.
    pub(crate) platform_messages: usize,
    /// How long people waited there until all they had said was answered.
    pub(crate) heard: Vec<Duration>,
    /// Answers that came there again.
    pub(crate) doubled: usize,
    /// What is wrong.
    pub(crate) violations: Vec<String>,
}

/// Users and programs at work.
pub(crate) struct Load {
    /// What they have seen so far.
    pub(crate) seen: Arc<Mutex<Seen>>,
    /// How many answers each user has had.
    answers: Vec<Arc<AtomicU64>>,
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

/// Where the load comes in.
#[derive(Clone)]
pub(crate) struct Doors {
    /// The bot's webhook, at all nodes.
    pub(crate) demo: Demo,
    /// The coordination API, at all nodes.
    pub(crate) api: Api,
    /// The chat platform, where the nodes have one.
    pub(crate) platform: Option<BotApi>,
    /// The user who requests files, if the nodes can send any.
    pub(crate) gallery: Option<Gallery>,
}

impl Load {
    /// Puts so many users and so many programs to work.
    pub(crate) fn start(doors: &Doors, seed: u64, users: u64, programs: u64) -> Self {
        let (seen, stop) = (Arc::<Mutex<Seen>>::default(), Arc::<AtomicBool>::default());
        let mut tasks = JoinSet::new();
        let mut answers: Vec<Arc<AtomicU64>> = (0..users).map(|_| Arc::default()).collect();
        for (user, answers) in answers.iter().enumerate() {
            let user = User { number: user as u64, answers: answers.clone() };
            let random = StdRng::seed_from_u64(seed.wrapping_mul(1_000) + user.number);
            tasks.spawn(talk(doors.demo.clone(), user, random, seen.clone(), stop.clone()));
        }
        for person in 0..doors.platform.as_ref().map_or(0, |_| PEOPLE) {
            let (api, random) = (doors.platform.clone(), StdRng::seed_from_u64(seed ^ person));
            let heard = Arc::<AtomicU64>::default();
            answers.push(heard.clone());
            let person = (person as i64 + 1, heard);
            let talk =
                platform::talk(api.expect("it is"), person, random, seen.clone(), stop.clone());
            tasks.spawn(talk);
        }
        if let Some(gallery) = doors.gallery.clone() {
            let (shown, random) = (Arc::<AtomicU64>::default(), StdRng::seed_from_u64(!seed));
            answers.push(shown.clone());
            tasks.spawn(gallery.browse(
                doors.demo.clone(),
                shown,
                random,
                seen.clone(),
                stop.clone(),
            ));
        }
        // Only the program that can send files has the `pulse` handler.
        for node in 0..doors.gallery.as_ref().map_or(0, |_| doors.demo.api.nodes()) {
            tasks.spawn(pulse(doors.demo.clone(), node, seen.clone(), stop.clone()));
        }
        for program in 0..programs {
            let numbers = (program..).step_by(programs as usize);
            tasks.spawn(work(doors.api.clone(), numbers, seen.clone(), stop.clone()));
        }
        Self { seen, answers, stop, tasks }
    }

    /// Panics if one of them could not go on, or saw what must not be.
    pub(crate) fn check(&mut self) {
        while let Some(ended) = self.tasks.try_join_next() {
            ended.unwrap_or_else(|fault| std::panic::resume_unwind(fault.into_panic()));
        }
        let seen = self.seen.lock().unwrap();
        assert!(seen.violations.is_empty(), "violations: {:#?}", seen.violations);
    }

    /// How many answers came again on the platform.
    pub(crate) fn doubled(&self) -> usize {
        self.seen.lock().unwrap().doubled
    }

    /// Waits until every user has had another answer; panics where one has none by then.
    pub(crate) async fn all_are_answered(&self, by: Instant) {
        let before: Vec<u64> = self.answers.iter().map(|answers| answers.load(Relaxed)).collect();
        for (user, (answers, before)) in self.answers.iter().zip(before).enumerate() {
            while answers.load(Relaxed) == before {
                assert!(Instant::now() < by, "user {user} is not answered again");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    }

    /// Lets them end what they do, and returns what they saw.
    pub(crate) async fn stop(mut self) -> Seen {
        self.stop.store(true, Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap_or_else(|fault| std::panic::resume_unwind(fault.into_panic()));
        }
        std::mem::take(&mut *self.seen.lock().unwrap())
    }
}

struct User {
    number: u64,
    answers: Arc<AtomicU64>,
}

async fn talk(
    demo: Demo,
    user: User,
    mut random: StdRng,
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
) {
    for number in 0.. {
        let mut chat = Chat::new(&demo, format!("u{}-{number}", user.number), PATIENCE);
        chat.answers = user.answers.clone();
        while chat.said() < MESSAGES_A_CHAT && !stop.load(Relaxed) {
            if random.random_bool(0.4) {
                chat.order(&mut random).await;
            } else {
                chat.chatter(&mut random).await;
            }
            let thinks = Duration::from_millis(random.random_range(0..150));
            tokio::time::sleep(thinks).await;
        }
        let faults = chat.faults().await;
        let mut seen = seen.lock().unwrap();
        seen.messages += chat.said();
        seen.chats += 1;
        seen.waits.append(&mut chat.waits);
        seen.violations.extend(faults);
        if stop.load(Relaxed) {
            return;
        }
    }
}

/// Keeps a handler running on one node, so that every fault interrupts one.
async fn pulse(demo: Demo, node: usize, seen: Arc<Mutex<Seen>>, stop: Arc<AtomicBool>) {
    for number in (0..).take_while(|_| !stop.load(Relaxed)) {
        let mut chat = Chat::new(&demo, format!("pulse{node}-{number}"), PATIENCE);
        while chat.said() < MESSAGES_A_CHAT && !stop.load(Relaxed) {
            chat.say(node, "pulse", "done").await;
            chat.is_answered().await;
        }
        let faults = chat.faults().await;
        seen.lock().unwrap().violations.extend(faults);
    }
}

async fn work(
    api: Api,
    numbers: impl Iterator<Item = u64>,
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
) {
    for number in numbers {
        if stop.load(Relaxed) {
            return;
        }
        let history = History::take(&api, "nemesis", number, (SIZE, SIZE)).await;
        let judged = tokio::task::spawn_blocking(move || (history.fault(), history)).await;
        let (fault, history) = judged.expect("the checker does not panic");
        let mut seen = seen.lock().unwrap();
        seen.histories += 1;
        seen.calls += history.call_count();
        seen.unknown += history.unknown();
        seen.turns += history.turns().len();
        seen.violations.extend(fault);
    }
}
