//! While a human has a chat, the bot asks nothing and no timeout runs. Afterwards, it repeats the open question.

use std::time::Duration;

use botmesh::bot::{
    BotBuilder, Coordination, Durability, Event, Flow, FlowId, Flows, Handover, Idle, Route,
};
use botmesh::store::{Authority, Expect, Op, RowKey, Table};
use botmesh::testing::ScriptedUser;
use botmesh::types::Message;
use botmesh::{Bot, Convo, Next, Result, steps};

use super::chat_data::{export_when, rows_below};
use super::local_fence::start_before_upgrade;
use super::support::{Bots, Replica, next_event};

const SECOND: Duration = Duration::from_secs(1);
const MOMENT: &str = "One moment.";

steps! { enum At { Name, Guests } }
const BOOKING: FlowId<String> = FlowId::new("booking");

async fn booking(at: At, c: &mut Convo<String>) -> Result<Next<At>> {
    match at {
        At::Name => {
            c.idle(SECOND * 3, Idle::say("Still there?"));
            c.state = c.ask("Your name?").await?;
            c.next()
        }
        At::Guests => {
            if c.state == "VIP" {
                c.hand_to_person().await?;
                c.say(MOMENT).await?;
            }
            let guests: u32 = c.ask("How many?").parse("A number, please.").await?;
            let outside = c.ask("Outside?").confirm().await?;
            c.say(format!("{guests} for {}, {outside}.", c.state)).await?;
            c.end()
        }
    }
}

const SURVEY: FlowId<()> = FlowId::new("survey");

async fn survey(c: &mut Convo<()>) -> Result {
    c.say("A short survey.").await?;
    let stars = c.ask("Stars?").await?;
    Ok(c.say(format!("{stars} stars.")).await?)
}

steps! { enum Only { Sure } }
const DELETE: FlowId<()> = FlowId::new("delete");

async fn delete(_: Only, c: &mut Convo<()>) -> Result<Next<Only>> {
    c.ask("Sicher?").confirm().await?;
    c.end()
}

fn shop(bot: BotBuilder) -> BotBuilder {
    let flow = Flow::new(BOOKING, booking).timeout(SECOND * 6).timeout_message("Too late.");
    bot.flow(flow.cancel_on("cancel", "Canceled."))
        .flow(Flow::new(DELETE, delete))
        .conversation(SURVEY, survey)
        .on("book", async |ctx| Ok(ctx.enter(BOOKING, String::new()).await?))
        .on("survey", async |ctx| Ok(ctx.enter(SURVEY, ()).await?))
        .on("delete", async |ctx| Ok(ctx.enter(DELETE, ()).await?))
        .on(Route::words(["human"]).anywhere(), async |ctx| {
            ctx.hand_to_person().await?;
            Ok(ctx.reply(MOMENT).await?)
        })
        .on(Route::WithPerson, async |ctx| {
            if ctx.text() == "bye" {
                ctx.handle().hand_back(ctx.chat()).await?;
                return Ok(ctx.enter(SURVEY, ()).await?);
            }
            Ok(ctx.reply("(forwarded)").await?)
        })
        .on(Route::Any, async |ctx| Ok(ctx.reply("Hello.").await?))
}

/// Stores flows in checkpoints that expire with the flow's timeout. The survey stays in memory only.
fn forwarding(coordination: Coordination) -> Coordination {
    coordination.handover(Handover { flows: Flows::Forward, ..Handover::default() })
}

async fn start(bots: &mut Bots) -> Replica {
    bots.start_with(shop, forwarding).await
}

/// Checks that nothing is sent before the reply to a new message.
async fn is_with_person(user: &ScriptedUser) {
    user.says("anyone?").await.hears("(forwarded)").await;
}

async fn asks_for_human(user: &ScriptedUser) {
    user.says("book").await.hears("Your name?").await.says("human").await.hears(MOMENT).await;
    is_with_person(user).await;
}

/// Ends all handoffs as an old replica does, without notifying any conversation.
async fn delete_handoff_rows(bot: &Bot) {
    for (key, _) in rows_below(bot, Table::Kv, "botmesh.person/").await {
        let delete = Op::Delete { row: RowKey::new(Table::Kv, key), expect: Expect::Any };
        bot.store().commit(Authority::Nobody, vec![delete]).await.unwrap();
    }
}

#[tokio::test]
async fn y6_y7_timeouts_pause_during_a_handoff_and_restart_with_the_repeated_question() {
    for durability in [Durability::On, Durability::Off] {
        for from_outside in [false, true] {
            let mut bots = Bots::new();
            let a = bots.start_with(shop, |set| forwarding(set).durability(durability)).await;
            let b = bots.start_with(shop, |set| forwarding(set).durability(durability)).await;
            let ann = a.provider.user("ann");
            if from_outside {
                ann.says("book").await.hears("Your name?").await;
                b.bot.handle().hand_to_person(ann.chat()).await.unwrap();
                is_with_person(&ann).await;
            } else {
                asks_for_human(&ann).await;
            }
            // Longer than the timeout, with which the checkpoint would expire.
            bots.pass(SECOND * 20).await;
            let at_b = b.provider.user("ann");
            at_b.says("hello?").await;
            ann.hears("(forwarded)").await;
            for _ in 0..2 {
                b.bot.handle().hand_back(ann.chat()).await.unwrap();
            }
            ann.hears("Your name?").await;
            let before = ann.heard().len();
            bots.pass(SECOND * 2).await;
            assert_eq!(ann.heard().len(), before);
            bots.pass(SECOND * 2).await;
            ann.hears("Still there?").await;
            bots.pass(SECOND * 3).await;
            ann.hears("Too late.").await;
        }
    }
}

#[tokio::test]
async fn y6_y7_a_step_that_hands_off_asks_only_after_the_hand_back_on_any_replica() {
    for fails_over in [false, true] {
        let mut bots = Bots::new();
        let a = start(&mut bots).await;
        let ann = a.provider.user("ann");
        ann.says("book").await.hears("Your name?").await.says("VIP").await.hears(MOMENT).await;
        is_with_person(&ann).await;
        let b = start(&mut bots).await;
        let at_b = b.provider.user("ann");
        let _a = if fails_over {
            bots.kill(a).await;
            None
        } else {
            Some(a)
        };
        b.bot.handle().hand_back(ann.chat()).await.unwrap();
        ann.hears("How many?").await;
        at_b.says("4").await;
        ann.hears("Outside?").await;
        at_b.says("yes").await;
        ann.hears("4 for VIP, true.").await;
        assert_eq!(rows_below(&b.bot, Table::Kv, "botmesh.paused/").await, []);
    }
}

#[tokio::test]
async fn y7_the_replica_that_holds_earlier_answers_repeats_the_question() {
    let mut bots = Bots::new();
    let (a, b, _c) = (start(&mut bots).await, start(&mut bots).await, start(&mut bots).await);
    for n in 0..6 {
        let (ann, bob) = (a.provider.user(&format!("ann{n}")), a.provider.user(&format!("bob{n}")));
        ann.says("book").await.hears("Your name?").await.says("Ann").await.hears("How many?").await;
        ann.says("4").await.hears("Outside?").await;
        bob.says("survey").await.hears("A short survey.").await.hears("Stars?").await;
        for user in [&ann, &bob] {
            b.bot.handle().hand_to_person(user.chat()).await.unwrap();
            is_with_person(user).await;
            b.bot.handle().hand_back(user.chat()).await.unwrap();
        }
        ann.hears("Outside?").await.says("no").await.hears("4 for Ann, false.").await;
        bob.hears("Stars?").await.says("5").await.hears("5 stars.").await;
    }
}

#[tokio::test]
async fn y6_a_flow_that_is_entered_during_a_handoff_starts_after_it() {
    let mut bots = Bots::new();
    let a = start(&mut bots).await;
    let (ann, handle, mut events) = (a.provider.user("ann"), a.bot.handle(), a.bot.events());
    ann.says("human").await.hears(MOMENT).await;
    handle.enter(ann.chat(), SURVEY, ()).await.unwrap();
    handle.enter(ann.chat(), DELETE, ()).await.unwrap();
    let not_entered = |event: &Event| match event {
        Event::NotEntered { flow, .. } => Some(flow.clone()),
        _ => None,
    };
    assert_eq!(next_event(&mut events, not_entered).await, "delete");
    is_with_person(&ann).await;
    handle.hand_back(ann.chat()).await.unwrap();
    ann.hears("A short survey.").await.hears("Stars?").await.says("5").await;
    ann.hears("5 stars.").await.says("hi").await.hears("Hello.").await;

    // A handler that hands back and enters a flow asks once.
    ann.says("human").await.hears(MOMENT).await.says("bye").await;
    ann.hears("A short survey.")
        .await
        .hears("Stars?")
        .await
        .says("4")
        .await
        .hears("4 stars.")
        .await;
    export_when(&handle, ann.chat(), |export| export.as_object().unwrap().len() == 1).await;
}

#[tokio::test]
async fn y7_if_a_handoff_ends_unannounced_no_remark_is_taken_as_the_answer() {
    let mut bots = Bots::new();
    let a = start(&mut bots).await;
    let [ann, bob, cat, dan] = ["ann", "bob", "cat", "dan"].map(|name| a.provider.user(name));
    for user in [&ann, &bob, &cat, &dan] {
        asks_for_human(user).await;
    }
    let b = start(&mut bots).await;
    bots.pass(SECOND * 10).await;
    delete_handoff_rows(&a.bot).await;
    ann.says("good morning").await.hears("Your name?").await.says("Ann").await;
    ann.hears("How many?").await;
    bob.says("cancel").await.hears("Canceled.").await;
    b.provider.user("cat").says("good morning").await;
    cat.hears("Your name?").await;
    // A silent user's timer notices it.
    bots.pass(SECOND * 3).await;
    dan.hears("Your name?").await;
}

#[tokio::test]
async fn y7_during_an_upgrade_the_question_is_repeated_without_a_journaled_message() {
    let bots = Bots::new();
    let a = start_before_upgrade(&bots, shop).await;
    let ann = a.provider.user("ann");
    asks_for_human(&ann).await;
    a.bot.handle().hand_back(ann.chat()).await.unwrap();
    ann.hears("Your name?").await.says("Ann").await.hears("How many?").await;
}

#[tokio::test]
async fn y7_the_question_itself_is_repeated_and_not_the_response_to_an_invalid_answer() {
    let mut bots = Bots::new();
    let a = start(&mut bots).await;
    let ann = a.provider.user("ann");
    ann.says("book").await.hears("Your name?").await.says("Ann").await.hears("How many?").await;
    ann.says("lots").await.hears("A number, please.").await.says("human").await.hears(MOMENT).await;
    a.bot.handle().hand_back(ann.chat()).await.unwrap();
    ann.hears("How many?").await;
}

#[tokio::test]
async fn y7_another_replica_repeats_the_question_in_the_users_language() {
    let mut bots = Bots::new();
    let a = start(&mut bots).await;
    let ann = a.provider.user("ann");
    for (text, reply) in [("delete", "Sicher?"), ("human", MOMENT)] {
        let mut message = Message::text(text, ann.chat().clone(), text);
        message.lang = Some("de".to_owned());
        a.bot.link().deliver(vec![message]).await.unwrap();
        ann.hears(reply).await;
    }
    let b = start(&mut bots).await;
    bots.kill(a).await;
    b.bot.handle().hand_back(ann.chat()).await.unwrap();
    let question = ann.content_of(&ann.hears_any().await);
    let titles: Vec<&str> = question.choices().into_iter().map(|(_, title)| title).collect();
    assert_eq!((question.text.as_str(), titles), ("Sicher?", vec!["Ja", "Nein"]));
}
