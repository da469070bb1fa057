//! Interprets the code in a Rust flow, on a hub whose clock only the test moves.

use std::cell::Cell;
use std::time::Duration;

use botmesh::bot::{Bot, BoxError, Convo, Coordination, Flow, FlowId, NoRetry, Result, Route};
use botmesh::store::StoreExt;
use botmesh::testing::{
    CoordinatorOptions, ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider,
};
use botmesh::types::{ChatKey, TicketId};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::case::{Case, Outcome, Target};
use super::program::{Edit, Kind, Step};
use super::world::{Charge, Event, Report, Response, Shared, TIMED_OUT, World};

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("declined:{0}")]
struct Declined(String);

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("unknown:{0}")]
struct Unknown(String);

async fn interpret(c: &mut Convo<()>, world: Shared) -> Result {
    let (conversation, mut inputs) = (c.conversation_id().to_owned(), Vec::new());
    let mut report = Report { conversation, at: None, facts: Vec::new() };
    let steps = world.lock().code.current().steps.clone();
    for step in steps {
        report.at = Some(step.revision);
        if step.kind == Kind::Call {
            let calls =
                step.items.iter().map(|item| pay(c, &world, &step, *item, &report, &inputs));
            let results = join_all(calls).await;
            for (item, result) in step.items.iter().zip(results) {
                report.facts.push((step.revision, *item, result?));
            }
            continue;
        }
        c.say(json!(report).to_string()).await?;
        if step.kind == Kind::Sleep {
            c.sleep(Memory::SLEEP).await?;
            continue;
        }
        let value = receive(c, &step).await?.unwrap_or_else(|| TIMED_OUT.to_owned());
        if value.contains(['2', '5', '8']) {
            // This takes several ticks, so the runtime commits the input before the turn ends.
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        if world.lock().poison.as_ref() == Some(&value) {
            world.lock().record(Event::Poisoned(value));
            return Err(NoRetry::new("a bug").into());
        }
        inputs.push(value.clone());
        report.facts.push((step.revision, 0, value));
    }
    Ok(c.say(json!(Report { at: None, ..report }).to_string()).await?)
}

async fn receive(c: &mut Convo<()>, step: &Step) -> Result<Option<String>> {
    let timeout = Memory::TIMEOUT;
    if step.kind == Kind::Wait {
        let wait = c.wait_for::<String>(&step.text);
        return Ok(if step.has_timeout { wait.timeout(timeout).await? } else { Some(wait.await?) });
    }
    let mut ask = step.formerly.iter().fold(c.ask(step.text.clone()), |ask, old| ask.formerly(old));
    if let Some(id) = &step.id {
        ask = ask.id(id);
    }
    if step.has_about {
        ask = ask.about(&step.price);
    }
    Ok(if step.has_timeout { ask.timeout(timeout).await? } else { Some(ask.await?) })
}

async fn pay(
    c: &Convo<()>,
    world: &Shared,
    step: &Step,
    item: usize,
    report: &Report,
    inputs: &[String],
) -> Result<String> {
    let mut caught = String::new();
    for _ in 0..step.attempts {
        let mut call = c.once(step.text.clone(), |call| {
            charge(world, Charge { key: call.key().to_owned(), item, report: report.clone() })
        });
        if step.has_about {
            call = call.about(&(step.price, item, inputs));
        }
        match call.error::<Unknown>().definite_error::<Declined>().await {
            Err(error) if error.is::<Unknown>() || error.is::<Declined>() => {
                caught = error.to_string();
            }
            result => return result,
        }
    }
    Ok(caught)
}

async fn charge(world: &Shared, charge: Charge) -> Result<String> {
    let (key, response) = (charge.key.clone(), world.lock().charge(charge));
    Err::<_, BoxError>(match response {
        Response::Paid => return Ok(format!("paid:{key}")),
        Response::Declined => Declined(key).into(),
        Response::Unknown => Unknown(key).into(),
        Response::Transient => "the bank is down".into(),
        Response::Fatal => NoRetry::new("the bank is down").into(),
        Response::Hang => std::future::pending().await,
    })
}

/// Runs one case in a dedicated runtime, which also ends the tasks of crashed replicas.
#[tokio::main(flavor = "current_thread", start_paused = true)]
pub(super) async fn run(seed: u64) -> Outcome {
    let (world, clock) = (World::generate(seed, true), ManualClock::new());
    let (hub, provider) = (MemoryHub::with_clock(clock.clone()), ScriptedProvider::new("x"));
    let elapsed = Cell::default();
    let mut target = Memory { world: world.clone(), clock, elapsed, hub, provider, running: None };
    target.start().await;
    Case::run(seed, world, &mut target).await
}

fn chat() -> ChatKey {
    ChatKey::new("x", "ann")
}

struct Memory {
    world: Shared,
    clock: ManualClock,
    elapsed: Cell<Duration>,
    hub: MemoryHub,
    provider: ScriptedProvider,
    running: Option<(Bot, MemoryCoordinator)>,
}

impl Memory {
    async fn start(&mut self) {
        let (world, prefix) = (self.world.clone(), MemoryHub::default_prefix());
        let id = FlowId::new(world.lock().code.current().name);
        let flow = Flow::from_fn(id, async move |c: &mut Convo<()>| interpret(c, world).await);
        let coordinator =
            MemoryCoordinator::with(&self.hub, prefix.clone(), CoordinatorOptions::default());
        self.provider = self.provider.replica();
        let bot = Bot::builder()
            .flow(flow.persistent().cancel_on("/cancel", "Canceled."))
            .on("start", async move |ctx| Ok(ctx.enter(id, ()).await?))
            .on(Route::Any, async |ctx| Ok(ctx.reply(format!("Routed {}", ctx.text())).await?))
            .failure_message("Failed.")
            .provider(self.provider.clone())
            .store(self.hub.store(prefix))
            .coordination(Coordination::new(coordinator.clone()));
        let bot = bot.build().await.unwrap();
        bot.start().await.unwrap();
        self.running = Some((bot, coordinator));
    }

    fn bot(&self) -> &Bot {
        &self.running.as_ref().unwrap().0
    }

    async fn is_busy(&self) -> bool {
        !self.bot().store().waiting_messages(&chat(), TicketId(0), 1).await.unwrap().is_empty()
    }

    /// Moves the bot's clock, and returns when no task can run.
    async fn tick(&self, time: Duration) {
        self.clock.advance(time);
        self.elapsed.set(self.now() + time);
        self.world.lock().now = self.now();
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

impl Target for Memory {
    const TIMEOUT: Duration = Duration::from_secs(40);
    const SLEEP: Duration = Duration::from_secs(10);

    fn now(&self) -> Duration {
        self.elapsed.get()
    }

    async fn send(&self, text: &str, id: &str) {
        self.provider.user("ann").says_as(id, text).await;
    }

    async fn signal(&self, name: &str, value: &str, conversation: &str) -> bool {
        self.bot().handle().signal(&chat(), name, value).conversation(conversation).await.is_ok()
    }

    async fn replies(&self, _: &str) -> Vec<(String, bool)> {
        self.provider.user("ann").heard_texts().into_iter().map(|text| (text, false)).collect()
    }

    async fn status(&self, has_data: bool) -> Value {
        let handle = self.bot().handle();
        let mut status = json!(handle.chat_status(&chat()).await.unwrap());
        if has_data {
            status["kept"] = handle.export(&chat()).await.unwrap();
        }
        status
    }

    async fn retry(&self, ticket: u64) {
        self.bot().store().retry_dead_letter(TicketId(ticket)).await.unwrap();
    }

    async fn settle(&self) {
        self.tick(Duration::ZERO).await;
        while !self.world.lock().is_hanging && self.is_busy().await {
            self.tick(Duration::from_millis(100)).await;
        }
    }

    async fn pass(&self, time: Duration) {
        for _ in 0..=time.as_secs() / 2 {
            self.tick(Duration::from_secs(2)).await;
        }
    }

    async fn deploy(&mut self, edit: Edit) {
        // A price is data, so it can also change under a running replica.
        if edit != Edit::Reprice || !self.world.lock().code.steps.len().is_multiple_of(3) {
            self.bot().stop().await.unwrap();
            self.start().await;
        }
    }

    async fn crash(&mut self) {
        self.running.take().unwrap().1.crash();
        self.world.lock().record(Event::Crashed);
        self.pass(Duration::from_secs(17)).await;
        self.start().await;
    }
}
