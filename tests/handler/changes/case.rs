//! Plays the user, the developer and the operator of one generated conversation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::{Value, json};

use super::oracle::Oracle;
use super::program::{Edit, Kind, Program, Random, Step};
use super::world::{Event, Report, Response, Shared, TIMED_OUT};

/// The number of random actions before the conversation has to finish.
const ACTIONS: usize = 14;
const TIME_MAX: Duration = Duration::from_secs(120);

/// A bot that interprets the world's code in one chat.
pub(super) trait Target {
    const TIMEOUT: Duration;
    const SLEEP: Duration;

    fn now(&self) -> Duration;
    /// Sends a message, and waits for the acknowledgment.
    async fn send(&self, text: &str, id: &str);
    /// Returns `true` if the signal is acknowledged.
    async fn signal(&self, name: &str, value: &str, conversation: &str) -> bool;
    /// Returns all replies. Those that may have crossed the message `id` have `true`.
    async fn replies(&self, id: &str) -> Vec<(String, bool)>;
    /// Returns the chat's status, and optionally its exported data in `kept`.
    async fn status(&self, has_data: bool) -> Value;
    async fn retry(&self, ticket: u64);
    /// Waits until the chat has no more work, or a call hangs.
    async fn settle(&self);
    async fn pass(&self, time: Duration);
    async fn deploy(&mut self, edit: Edit);
    /// Kills the bot, and starts it with the current code.
    async fn crash(&mut self);
}

pub(super) struct Outcome {
    pub(super) seed: u64,
    /// The violated rules, each with its trace.
    pub(super) violations: BTreeMap<&'static str, String>,
    pub(super) covered: BTreeSet<String>,
}

pub(super) struct Case<'a, T> {
    target: &'a mut T,
    world: Shared,
    random: Random,
    inputs: usize,
    replies: usize,
    read_at: Duration,
    /// The latest question and report that the user has received.
    question: Option<usize>,
    report: Option<Report>,
    is_held: bool,
    /// The version that has sent the latest report.
    working: usize,
    covered: BTreeSet<String>,
}

impl<'a, T: Target> Case<'a, T> {
    pub(super) async fn run(seed: u64, world: Shared, target: &'a mut T) -> Outcome {
        let mut case = Self {
            read_at: target.now(),
            target,
            world,
            random: Random(seed.rotate_left(32) ^ 1),
            inputs: 0,
            replies: 0,
            question: None,
            report: None,
            is_held: false,
            working: 0,
            covered: BTreeSet::new(),
        };
        case.note_code();
        let played = tokio::time::timeout(TIME_MAX, case.play()).await;
        let stuck = played.unwrap_or(Err("the case does not end")).err();
        case.read(&mut Vec::new()).await;
        let kept = &case.target.status(true).await["kept"];
        let visible = json!([kept["dead_letters"], kept["leftovers"]]).to_string();
        case.covered.extend(kept.get("leftovers").map(|_| "leftover".to_owned()));
        let world = case.world.lock();
        let visible = stuck.is_none().then_some(visible.as_str());
        // A timer starts a little before its question is visible.
        let mut violations =
            Oracle { world: &world, timeout: T::TIMEOUT / 2, visible }.violations();
        violations
            .extend(stuck.map(|rule| (rule, format!("the end, with the hold {}", kept["held"]))));
        violations.values_mut().for_each(|at| *at = format!("{at}\n{}", world.trace()));
        case.covered.extend(world.history.iter().filter_map(|(_, event)| coverage(event)));
        Outcome { seed, violations, covered: case.covered }
    }

    async fn play(&mut self) -> Result<(), &'static str> {
        for action in 0..ACTIONS {
            let is_open = self.is_open().await;
            if !is_open && action > ACTIONS / 2 {
                break;
            }
            self.arm_fault();
            match self.random.below(40) {
                _ if !is_open => self.command("start").await,
                0..15 => self.cooperate().await,
                15..22 if self.is_held => {
                    let working = self.world.lock().code.versions[self.working].clone();
                    self.roll_back(working).await;
                }
                15..24 => {
                    let edit = self.edit();
                    self.target.deploy(edit).await;
                    self.settle().await;
                }
                24..27 => self.answer().await,
                27 => {
                    self.signal_early().await;
                    self.settle().await;
                }
                28..33 => self.pass(T::TIMEOUT).await,
                33..38 => self.retry().await,
                38 => self.cancel().await?,
                _ => {
                    self.target.crash().await;
                    self.settle().await;
                }
            }
            let mut world = self.world.lock();
            (world.fault, world.poison) = (None, None);
        }
        self.finish().await
    }

    /// Requires that the user can cancel a held conversation, or finish it with one of the deployed versions.
    async fn finish(&mut self) -> Result<(), &'static str> {
        let mut versions = self.world.lock().code.versions.clone();
        *versions.last_mut().unwrap() = versions[self.working].clone();
        while !self.complete().await {
            if self.is_held && self.random.one_in(4) {
                return self.cancel().await;
            }
            let earlier = versions.pop().ok_or("rule 2: no version continues the conversation")?;
            self.roll_back(earlier).await;
        }
        Ok(())
    }

    async fn roll_back(&mut self, earlier: Program) {
        self.world.lock().code.versions.push(earlier);
        self.record(Event::Deployed(Edit::RollBack));
        self.note_code();
        self.target.deploy(Edit::RollBack).await;
        self.settle().await;
    }

    /// Tries everything that can advance the conversation. Returns `true` if it ends.
    async fn complete(&mut self) -> bool {
        let mut stalls = 0;
        for _ in 0..100 {
            if !self.is_open().await {
                return true;
            }
            let before = json!(self.report);
            match stalls {
                0 | 4 => self.cooperate().await,
                1 => self.retry().await,
                2 => self.answer().await,
                3 if self.waits_at().is_some_and(|step| step.kind == Kind::Ask) => {}
                3 => self.pass(T::TIMEOUT).await,
                _ => break,
            }
            stalls = if json!(self.report) == before { stalls + 1 } else { 0 };
        }
        false
    }

    fn record(&self, event: Event) {
        let mut world = self.world.lock();
        world.now = self.target.now();
        world.record(event);
    }

    fn note_code(&self) {
        let program = self.world.lock().code.current().clone();
        let steps: Vec<_> = program.steps.iter().map(Step::describe).collect();
        self.record(Event::Note(format!("{} = {}", program.name, steps.join("; "))));
    }

    fn edit(&self) -> Edit {
        let edit = self.world.lock().code.edit();
        self.record(Event::Deployed(edit));
        self.note_code();
        edit
    }

    fn arm_fault(&mut self) {
        let (mut world, after) = (self.world.lock(), self.random.below(3) / 2);
        match self.random.below(12) {
            0 | 1 => world.fault = Some((after, Response::Hang)),
            2..5 => world.fault = Some((after, Response::Fatal)),
            5 => world.fault = Some((after, Response::Transient)),
            6 | 7 => world.poison = Some(format!("<{}>", self.inputs + 1)),
            8 if after == 1 => world.poison = Some(TIMED_OUT.to_owned()),
            _ => {}
        }
    }

    fn next_input(&mut self) -> String {
        self.inputs += 1;
        format!("<{}>", self.inputs)
    }

    fn message_id(&self) -> String {
        format!("m{}", self.inputs)
    }

    async fn is_open(&self) -> bool {
        !self.target.status(false).await["conversation"].is_null()
    }

    fn waits_at(&self) -> Option<Step> {
        Some(self.world.lock().code.steps[self.report.as_ref()?.at?].clone())
    }

    /// Supplies the input that the bot has last requested.
    async fn cooperate(&mut self) {
        match self.waits_at() {
            Some(step) if step.kind == Kind::Wait => {
                self.signal(&step).await;
                self.settle().await;
            }
            Some(step) if step.kind == Kind::Sleep => self.pass(T::SLEEP).await,
            _ => self.answer().await,
        }
    }

    async fn command(&mut self, text: &str) {
        self.inputs += 1;
        (self.question, self.report, self.is_held) = (None, None, false);
        self.record(Event::Note(format!("The user sends {text}")));
        self.target.send(text, &self.message_id()).await;
        self.settle().await;
    }

    async fn cancel(&mut self) -> Result<(), &'static str> {
        self.command("/cancel").await;
        // After a deployment, a hold can end without a reply.
        let was_held =
            self.world.lock().history.iter().fold(false, |is_held, (_, event)| match event {
                Event::Held => true,
                Event::Deployed(_) | Event::Reported(_) | Event::Canceled { .. } => false,
                _ => is_held,
            });
        self.record(Event::Canceled { was_held });
        if self.is_open().await { Err("rule 2: the user cannot cancel") } else { Ok(()) }
    }

    async fn answer(&mut self) {
        let (value, seen) = (self.next_input(), Vec::from_iter(self.question));
        self.target.send(&value, &self.message_id()).await;
        let at = self.world.lock().history.len();
        self.record(Event::Answered { value, seen });
        let crossed = self.settle().await;
        if let (_, Event::Answered { seen, .. }) = &mut self.world.lock().history[at] {
            seen.extend(crossed);
        }
    }

    async fn signal(&mut self, step: &Step) {
        let latest = self.world.lock().history.iter().rev().find_map(|(_, event)| match event {
            Event::Charged(charge, _) => Some(charge.report.conversation.clone()),
            Event::Reported(report) => Some(report.conversation.clone()),
            _ => None,
        });
        let (Some(conversation), value) = (latest, self.next_input()) else { return };
        if self.target.signal(&step.text, &value, &conversation).await {
            self.record(Event::Signaled { value, conversation, wait: step.origin });
        } else if self.world.lock().is_hanging {
            self.record(Event::SignalRejectedDuringCall);
        }
    }

    async fn signal_early(&mut self) {
        let steps = self.world.lock().code.current().steps.clone();
        if let Some(step) = steps.iter().rfind(|step| step.kind == Kind::Wait) {
            self.signal(step).await;
        }
    }

    async fn retry(&mut self) {
        for ticket in self.target.status(false).await["dead_letters"].as_array().unwrap() {
            self.record(Event::Retried);
            self.target.retry(ticket.as_u64().unwrap()).await;
            self.settle().await;
        }
    }

    async fn pass(&mut self, time: Duration) {
        self.target.pass(time).await;
        self.settle().await;
    }

    /// Lets the bot work, and crashes it if a call hangs. Returns the questions that may have crossed the last message.
    async fn settle(&mut self) -> Vec<usize> {
        let mut crossed = Vec::new();
        loop {
            self.target.settle().await;
            self.read(&mut crossed).await;
            if !self.world.lock().is_hanging {
                return crossed;
            }
            if self.random.one_in(2) {
                self.edit();
            }
            if self.random.one_in(2) {
                self.signal_early().await;
            }
            self.world.lock().is_hanging = false;
            self.target.crash().await;
        }
    }

    async fn read(&mut self, crossed: &mut Vec<usize>) {
        let since = std::mem::replace(&mut self.read_at, self.target.now());
        let replies = self.target.replies(&self.message_id()).await.split_off(self.replies);
        self.replies += replies.len();
        let mut world = self.world.lock();
        for (text, may_cross) in replies {
            let event = if let Ok(report) = serde_json::from_str::<Report>(&text) {
                self.covered.extend(std::mem::take(&mut self.is_held).then(|| "resumed".into()));
                (self.report, self.working) = (Some(report.clone()), world.code.versions.len() - 1);
                Event::Reported(report)
            } else if let Some(asked) = world.code.steps.iter().position(|step| step.text == text) {
                self.question = Some(asked);
                crossed.extend(may_cross.then_some(asked));
                Event::Asked(asked)
            } else if let Some(value) = text.strip_prefix("Routed ") {
                Event::Routed(value.to_owned())
            } else if text.contains("/cancel") {
                self.is_held = true;
                Event::Held
            } else {
                Event::Note(format!("The bot sends {text:?}"))
            };
            world.history.push((since, event));
        }
    }
}

fn coverage(event: &Event) -> Option<String> {
    Some(match event {
        Event::Deployed(edit) => format!("{edit:?}"),
        Event::Charged(_, response) => format!("{response:?}"),
        Event::Held | Event::Retried | Event::Crashed => format!("{event:?}"),
        Event::Signaled { .. } => "signal".to_owned(),
        Event::Canceled { was_held: true } => "canceled while held".to_owned(),
        Event::Reported(Report { at: None, .. }) => "finished".to_owned(),
        Event::Reported(report) => report.facts.iter().find(|one| one.2 == TIMED_OUT)?.2.clone(),
        _ => return None,
    })
}
