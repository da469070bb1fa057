//! Shows what happens to conversations when their replica crashes. A flow resumes on the other replica. A
//! single-function conversation cannot resume, so its user is notified. The crashed replica's timeout never fires.
//! Both replicas run in this process, on an in-memory cluster with a manual clock.
//!
//! `cargo run -p examples --example handover`

use std::time::Duration;

use botmesh::bot::{
    Bot, BotBuilder, Convo, Coordination, Event, Fallback, Flow, FlowId, Flows, Handover, Next,
    Result, Route,
};
use botmesh::steps;
use botmesh::testing::{ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider, ScriptedUser};

steps! { enum At { City, Street } }

const TRIP: FlowId<String> = FlowId::new("trip");

async fn trip(at: At, c: &mut Convo<String>) -> Result<Next<At>> {
    match at {
        At::City => {
            let city = c.ask("Which city?").timeout(Duration::from_secs(120)).await?;
            let Some(city) = city else {
                c.say("Another time, then.").await?;
                return c.end();
            };
            c.state = city;
            c.next()
        }
        At::Street => {
            let street = c.ask("Which street?").await?;
            c.say(format!("On the way to {street}, {}.", c.state)).await?;
            c.end()
        }
    }
}

const FEEDBACK: FlowId<()> = FlowId::new("feedback");

async fn feedback(c: &mut Convo<()>) -> Result {
    let stars = c.ask("How many stars?").parse::<u8>("A number, please.").await?;
    let why = c.ask("Why?").await?;
    c.say(format!("{stars} stars, because {why}. Thank you!")).await?;
    Ok(())
}

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        .flow(Flow::new(TRIP, trip))
        .conversation(FEEDBACK, feedback)
        .on("trip", async |ctx| Ok(ctx.enter(TRIP, String::new()).await?))
        .on("feedback", async |ctx| Ok(ctx.enter(FEEDBACK, ()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply("Type `trip` or `feedback`.").await?))
}

pub(crate) fn handover() -> Handover {
    Handover {
        flows: Flows::Forward,      // also resume flows that are not persistent
        fallback: Fallback::Notify, // notify the user if a conversation cannot resume
        ..Handover::default()
    }
}

async fn replica(
    name: &str,
    hub: &MemoryHub,
    provider: &ScriptedProvider,
) -> Result<(Bot, MemoryCoordinator)> {
    let coordinator = MemoryCoordinator::new(hub, name);
    let bot = handlers(Bot::builder())
        .provider(provider.clone())
        .store(hub.store(MemoryHub::default_prefix()))
        .coordination(Coordination::new(coordinator.clone()).handover(handover()))
        .build()
        .await?;
    bot.start().await?;
    Ok((bot, coordinator))
}

async fn say(user: &ScriptedUser, text: &str) {
    println!("{}> {text}", user.chat().chat);
    println!("bot> {}", user.says(text).await.hears_any().await.text);
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let clock = ManualClock::new();
    let hub = MemoryHub::with_clock(clock.clone());
    // Two connections to the same mock platform.
    let at_first = ScriptedProvider::new("phone");
    let at_second = at_first.replica();
    let (_first, coordinator) = replica("first", &hub, &at_first).await?;
    let (bot, _) = replica("second", &hub, &at_second).await?;
    let mut events = bot.events();

    say(&at_first.user("ann"), "trip").await;
    say(&at_first.user("bob"), "feedback").await;
    say(&at_first.user("bob"), "5").await;
    println!("     (their replica crashes and its lease expires)");
    coordinator.crash();
    for _ in 0..34 {
        // Advance in small steps, so that the surviving replica can renew its lease.
        clock.advance(Duration::from_millis(500));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    say(&at_second.user("ann"), "Graz").await;
    say(&at_second.user("bob"), "because it was quick").await;
    say(&at_second.user("ann"), "Ringstraße 1").await;
    for _ in 0..2 {
        while let Some(event) = events.next().await {
            if let Event::Handover { key, name, outcome } = event {
                println!("     ({key}: {name} → {outcome:?})");
                break;
            }
        }
    }
    bot.stop().await?;
    Ok(())
}
