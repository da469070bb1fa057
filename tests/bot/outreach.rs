//! What a bot says of its own accord: reminders, broadcasts, and flows that it begins.

use std::time::{Duration, SystemTime};

use botmesh::bot::{BotBuilder, EnterError, Event, Flow, FlowId, PostError, Route};
use botmesh::clock::Clock;
use botmesh::types::ChatKey;
use botmesh::{Bot, Convo, Next, Result, steps};

use super::support::{Bots, next_event};

const SECOND: Duration = Duration::from_secs(1);

fn quiet(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |_| Ok(()))
}

#[tokio::test]
async fn o8_a_reminder_is_said_once_at_its_time_by_whoever_is_there() {
    let mut bots = Bots::new();
    let (a, b) = (bots.start(quiet).await, bots.start(quiet).await);
    let at = |seconds: u64| {
        SystemTime::UNIX_EPOCH
            + Duration::from_millis(bots.clock.wall_ms())
            + SECOND * seconds as u32
    };
    let (ann, handle) = (b.provider.user("ann"), a.bot.handle());
    for (key, seconds, text) in
        [("late", 60, "Late."), ("moved", 5, "Early?"), ("gone", 30, "Never."), ("past", 0, "Now.")]
    {
        handle.remind(key, ann.chat(), at(seconds), text).await.unwrap();
    }
    ann.hears("Now.").await;
    handle.remind("moved", ann.chat(), at(40), "Moved.").await.unwrap();
    assert!(handle.cancel_reminder("gone").await.unwrap());
    assert!(!handle.cancel_reminder("gone").await.unwrap());
    bots.kill(a).await; // 17 s
    assert_eq!(ann.heard_texts(), ["Now."]);
    bots.pass(SECOND * 25).await;
    ann.hears("Moved.").await;
    bots.pass(SECOND * 20).await;
    ann.hears("Late.").await;
    bots.pass(SECOND * 61).await;
    assert_eq!(ann.heard_texts(), ["Now.", "Moved.", "Late."]);
    assert!(!b.bot.handle().cancel_reminder("late").await.unwrap(), "it was said");
}

#[tokio::test]
async fn o8_a_broadcast_reaches_each_chat_once_at_its_pace_and_tells_how_far_it_is() {
    let mut bots = Bots::new();
    let (a, b) = (bots.start(quiet).await, bots.start(quiet).await);
    let users: Vec<_> = (0..60).map(|n| b.provider.user(&format!("u{n}"))).collect();
    let chats = || users.iter().chain(&users[..5]).map(|user| user.chat().clone());
    let handle = a.bot.handle();
    handle.broadcast("open", chats(), "We open.").per_second(10).await.unwrap();
    let reached = || users.iter().filter(|user| !user.heard().is_empty()).count();
    // Finer than its pace.
    for _ in 0..40 {
        bots.clock.advance(SECOND / 20);
        for _ in 0..64 {
            tokio::task::yield_now().await;
        }
    }
    assert!((10..=30).contains(&reached()), "{} in two seconds", reached());
    // The same key is the same broadcast, from whichever replica.
    b.bot.handle().broadcast("open", chats(), "We open!").await.unwrap();
    bots.kill(a).await;
    for _ in 0..60 {
        bots.pass(SECOND).await;
    }
    assert_eq!(reached(), 60);
    for user in &users {
        assert_eq!(user.heard_texts(), ["We open."], "{}", user.chat());
    }
    let far = b.bot.handle().broadcast_progress("open").await.unwrap().unwrap();
    assert_eq!((far.posted, far.total), (60, 60));
    assert_eq!(b.bot.handle().broadcast_progress("other").await.unwrap(), None);
    let nowhere = [ChatKey::new("x", "")];
    let refused = b.bot.handle().broadcast("bad", nowhere, "x").await;
    assert!(matches!(refused, Err(PostError::Invalid(_))), "{refused:?}");
}

steps! { enum At { Stars, Why } }
const SURVEY: FlowId<u32> = FlowId::new("survey");
const OTHER: FlowId<u32> = FlowId::new("other");

async fn survey(at: At, c: &mut Convo<u32>) -> Result<Next<At>> {
    match at {
        At::Stars => {
            c.state =
                c.ask(format!("Order {}: how many stars?", c.state)).parse("A number.").await?;
            c.next()
        }
        At::Why => {
            let why = c.ask("Why?").await?;
            c.say(format!("{} stars: {why}", c.state)).await?;
            c.end()
        }
    }
}

#[tokio::test]
async fn o8_a_flow_begins_with_somebody_who_has_not_written() {
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| quiet(bot.flow(Flow::new(SURVEY, survey).persistent()));
    let (a, b) = (bots.start(make).await, bots.start(make).await);
    let ann = b.provider.user("ann");
    a.bot.handle().enter(ann.chat(), SURVEY, 17).await.unwrap();
    ann.hears("Order 17: how many stars?").await.says("4").await.hears("Why?").await;
    // Not in the middle of another one.
    let mut events = (a.bot.events(), b.bot.events());
    a.bot.handle().enter(ann.chat(), SURVEY, 18).await.unwrap();
    let not_entered = |event: &Event| matches!(event, Event::NotEntered { .. }).then_some(());
    tokio::select! {
        () = next_event(&mut events.0, not_entered) => {}
        () = next_event(&mut events.1, not_entered) => {}
    }
    ann.says("Quick.").await.hears("4 stars: Quick.").await;
    assert_eq!(ann.heard().len(), 3);
    let unknown = a.bot.handle().enter(ann.chat(), OTHER, 1).await;
    assert!(matches!(unknown, Err(EnterError::UnknownFlow { .. })), "{unknown:?}");
    let nowhere = a.bot.handle().enter(&ChatKey::new("x", ""), SURVEY, 1).await;
    assert!(matches!(nowhere, Err(EnterError::Chat { .. })), "{nowhere:?}");
    let alone = make(Bot::builder()).provider(a.provider.replica()).build().await.unwrap();
    alone.handle().enter(ann.chat(), SURVEY, 1).await.unwrap();
}

steps! { enum Ask { Name, Thanks } }
const ASK: FlowId<String> = FlowId::new("ask");

/// Tells the staff at each step, and fails once after an answer.
async fn telling(at: Ask, c: &mut Convo<String>) -> Result<Next<Ask>> {
    let staff = ChatKey::new("x", "staff");
    match at {
        Ask::Name => {
            c.post(&staff, "Somebody asks.").await?;
            c.state = c.ask("Name?").await?;
            c.post(&staff, format!("It is {}.", c.state)).await?;
            if c.attempt()? == 1 {
                return Err("the first time".into());
            }
            c.next()
        }
        Ask::Thanks => {
            c.post(&staff, "Done.").await?;
            c.say("Thanks.").await?;
            c.end()
        }
    }
}

#[tokio::test]
async fn o8_what_a_step_says_elsewhere_is_said_once_wherever_it_runs_again() {
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| {
        let flow = Flow::new(ASK, telling).persistent();
        bot.flow(flow)
            .on("ask", async |ctx| Ok(ctx.enter(ASK, String::new()).await?))
            .on(Route::Any, async |_| Ok(()))
    };
    let a = bots.start(make).await;
    a.provider.user("ann").says("ask").await.hears("Name?").await;
    a.provider.user("staff").hears("Somebody asks.").await;
    let b = bots.start(make).await;
    bots.kill(a).await;
    let (ann, staff) = (b.provider.user("ann"), b.provider.user("staff"));
    ann.says("Ann").await;
    bots.pass(SECOND * 2).await;
    staff.hears("It is Ann.").await.hears("Done.").await;
    assert_eq!(staff.heard_texts(), ["Somebody asks.", "It is Ann.", "Done."]);
    assert_eq!(ann.heard_texts(), ["Name?", "Thanks."]);
}
