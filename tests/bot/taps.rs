//! A tap answers only the question that showed its button.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Flow, FlowId, Next, Result, Route};
use botmesh::content::{Button, Choice, Received};
use botmesh::store::Taken;
use botmesh::testing::{MemoryHub, ScriptedProvider};
use botmesh::{Content, steps};

use super::support::{Bots, plant, stored, until};

pub(super) const INACTIVE: &str = "This button is no longer active.";

steps! { enum At { Copy, Delete, Name } }
const WIPE: FlowId<Vec<bool>> = FlowId::new("wipe");

async fn wipe(at: At, c: &mut Convo<Vec<bool>>) -> Result<Next<At>> {
    let answer = match at {
        At::Copy => c.ask("Copy?").confirm().await?,
        At::Delete => c.ask("Delete?").confirm().attempts(2).await?,
        At::Name => {
            let name = c.ask("Name?").attempts(1).await?;
            c.say(format!("{:?} {name}", c.state)).await?;
            return c.end();
        }
    };
    c.state.push(answer);
    c.next()
}

/// Two confirmations and a text question, a menu, and a handler that echoes everything else.
pub(super) fn wiping(bot: BotBuilder) -> BotBuilder {
    let flow = Flow::new(WIPE, wipe).persistent().back_on("/back").cancel_on("/cancel", "Bye.");
    bot.flow(flow)
        .on("wipe", async |ctx| Ok(ctx.enter(WIPE, Vec::new()).await?))
        .on(Route::from("/help").anywhere(), async |ctx| Ok(ctx.reply("Help.").await?))
        .on("menu", async |ctx| {
            let buttons = [Button::from("Yes"), Button::new("hours", "When are you open?")];
            let buttons = buttons.into_iter().chain([Button::new("/cancel", "/cancel")]);
            Ok(ctx.reply(Content::text("Menu").buttons(buttons)).await?)
        })
        .on(Route::choice("hours"), async |ctx| Ok(ctx.reply("Always.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

#[tokio::test]
async fn v1_an_old_tap_answers_nothing_and_uses_no_attempt() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let ann = a.provider.user("ann");
    let copy = ann.says("wipe").await.hears_any().await;
    let delete = ann.taps("Yes").await.hears_any().await;
    ann.taps_in(&copy, "Yes").await.hears(INACTIVE).await;
    ann.taps_in(&copy, "No").await.hears(INACTIVE).await;
    ann.taps_in(&delete, "No").await.hears("Name?").await;
    ann.taps_in(&delete, "No").await.hears(INACTIVE).await;
    ann.says("Ann").await.hears("[true, false] Ann").await;
    ann.taps_in(&delete, "Yes").await.hears(INACTIVE).await;
    // The same question in a new conversation is another question.
    ann.says("wipe").await.hears("Copy?").await.taps_in(&copy, "Yes").await.hears(INACTIVE).await;
}

#[tokio::test]
async fn v1_a_repeated_question_keeps_its_buttons_across_a_failover_and_a_new_key() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let ann = a.provider.user("ann");
    let copy = ann.says("wipe").await.hears_any().await;
    let delete = ann.taps("No").await.hears_any().await;
    ann.says("/help").await.hears("Help.").await.hears("Delete?").await;
    let b = bots.start(wiping).await;
    bots.kill(a).await;
    let ann = b.provider.user("ann");
    ann.taps_in(&copy, "Yes").await.hears(INACTIVE).await;
    ann.says("/help").await.hears("Help.").await.hears("Delete?").await;
    let c = bots.start(wiping).await;
    bots.kill(b).await;
    let (ann, moved) = (c.provider.user("ann"), c.provider.user("moved"));
    ann.says("what?").await.hears("Delete?").await;
    c.bot.link().rekey(ann.chat(), moved.chat(), Taken::Refuse).await.unwrap();
    moved.taps_in(&copy, "No").await.hears(INACTIVE).await;
    moved.taps_in(&delete, "Yes").await.hears("Name?").await;
}

#[tokio::test]
async fn v1_going_back_and_unloading_do_not_revive_old_buttons() {
    let mut bots = Bots::new();
    let a = bots.start(|bot| wiping(bot).unload_after(Duration::from_secs(2))).await;
    let ann = a.provider.user("ann");
    let first = ann.says("wipe").await.hears_any().await;
    ann.taps("Yes").await.hears("Delete?").await;
    let second = ann.says("/back").await.hears_any().await;
    bots.pass(Duration::from_secs(5)).await;
    until("it is unloaded", || a.bot.chats_in_memory() == 0).await;
    ann.taps_in(&first, "Yes").await.hears(INACTIVE).await;
    ann.taps_in(&second, "No").await.hears("Delete?").await;
}

#[tokio::test]
async fn v1_each_round_of_a_loop_and_of_a_review_has_its_own_buttons() {
    steps! { enum Form { More, Check } }
    const FORM: FlowId<()> = FlowId::new("form");
    async fn form(at: Form, c: &mut Convo<()>) -> Result<Next<Form>> {
        match at {
            Form::More => while c.ask("More?").confirm().await? {},
            Form::Check => return c.review("Right?", [("Change", Form::More)]).await,
        }
        c.next()
    }
    let mut bots = Bots::new();
    let make = |bot: BotBuilder| {
        let bot = bot.flow(Flow::new(FORM, form)).inactive_button_message("Too late.");
        bot.on(Route::Any, async |ctx| Ok(ctx.enter(FORM, ()).await?))
    };
    let a = bots.start(make).await;
    let ann = a.provider.user("ann");
    let first = ann.says("go").await.hears_any().await;
    let second = ann.taps("Yes").await.hears_any().await;
    ann.taps_in(&first, "Yes").await.hears("Too late.").await;
    let review = ann.taps_in(&second, "No").await.hears_any().await;
    ann.taps("Change").await.hears("More?").await.taps("No").await.hears("Right?").await;
    ann.taps_in(&review, "Yes").await.hears("Too late.").await;
}

#[tokio::test]
async fn v1_a_tap_whose_step_fails_is_retried_as_the_answer() {
    steps! { enum Only { Pay } }
    const PAY: FlowId<()> = FlowId::new("pay");
    let failed = Arc::new(AtomicBool::new(false));
    let pay = async move |_: Only, c: &mut Convo<()>| {
        let yes = c.ask("Pay?").confirm().await?;
        // With a hook, the answer is stored before the step continues.
        tokio::task::yield_now().await;
        if !failed.swap(true, Ordering::SeqCst) {
            return Err("the bank is down".into());
        }
        c.say(format!("{yes}")).await?;
        c.end::<Only>()
    };
    let chat = ScriptedProvider::new("x");
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let bot = Bot::builder()
        .coordination(Coordination::new(store.coordinator(Default::default())))
        .store(store)
        .provider(chat.clone())
        .flow(Flow::new(PAY, pay).persistent())
        .before_message(async |_| Ok(botmesh::bot::Pass::On))
        .on(Route::Any, async |ctx| Ok(ctx.enter(PAY, ()).await?));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let ann = chat.user("ann");
    ann.says("go").await.hears("Pay?").await.taps("Yes").await.hears("true").await;
}

#[tokio::test]
async fn v2_a_double_tap_on_an_inactive_button_gets_one_notice() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let ann = a.provider.user("ann");
    let copy = ann.says("wipe").await.hears_any().await;
    for _ in 0..4 {
        ann.taps_in(&copy, "Yes").await;
    }
    ann.says("no").await.hears("Delete?").await.hears(INACTIVE).await.hears("Name?").await;
    bots.pass(Duration::from_secs(3)).await;
    ann.taps_in(&copy, "Yes").await.hears(INACTIVE).await;
}

#[tokio::test]
async fn v2_a_participant_cannot_answer_the_question_of_another() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let [ann, ben] = ["ann", "ben"].map(|name| a.provider.participant("group", name));
    let anns = ann.says("wipe").await.hears_any().await;
    ben.says("wipe").await.hears("Copy?").await.taps_in(&anns, "Yes").await;
    ben.hears("This button has expired or is for someone else.").await;
    ann.taps("No").await.hears("Delete?").await;
}

#[tokio::test]
async fn v3_a_menu_button_reaches_its_route_and_answers_no_question() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let ann = a.provider.user("ann");
    let menu = ann.says("menu").await.hears_any().await;
    let copy = ann.says("wipe").await.hears_any().await;
    ann.taps_in(&menu, "Yes").await.hears("echo: Yes").await.hears("Copy?").await;
    ann.taps_in(&copy, "No").await.hears("Delete?").await.says("no").await.hears("Name?").await;
    ann.taps_in(&menu, "When are you open?").await.hears("Always.").await.hears("Name?").await;
    ann.taps_in(&menu, "/cancel").await.hears("Bye.").await;
}

#[tokio::test]
async fn v5_a_position_refers_to_the_order_that_was_shown_before_a_failover() {
    steps! { enum Only { Pick } }
    const PICK: FlowId<()> = FlowId::new("pick");
    let offering = |dishes: [&'static str; 2]| {
        let pick = async move |_: Only, c: &mut Convo<()>| {
            let dish = c.ask("Which?").choice(dishes.map(|dish| (dish, dish))).await?;
            c.say(dish).await?;
            c.end::<Only>()
        };
        move |bot: BotBuilder| {
            bot.flow(Flow::new(PICK, pick).persistent())
                .on(Route::Any, async |ctx| Ok(ctx.enter(PICK, ()).await?))
        }
    };
    let mut bots = Bots::new();
    let a = bots.start(offering(["Soup", "Beef"])).await;
    a.provider.user("ann").says("go").await.hears("Which?").await;
    let b = bots.start(offering(["Beef", "Soup"])).await;
    bots.kill(a).await;
    b.provider.user("ann").says("1").await.hears("Soup").await;
}

#[tokio::test]
async fn v6_the_buttons_of_a_question_that_the_released_version_asked_still_answer_it() {
    let mut bots = Bots::new();
    let a = bots.start(wiping).await;
    let bare = |id: &str| Received::Choice(Choice::new(id, id));
    let (ann, ben) = (a.provider.user("ann"), a.provider.user("ben"));
    let waiting_at = |step: &str| {
        format!(
            r#"{{"format":1,"flow":"wipe","fingerprint":"f","version":1,"conversation":"m1.7",
            "step":"{step}","visit":2,"state":[true],"sends":1,"waits":{{"question":0}}}}"#
        )
    };
    plant(&a.bot, &ann, &waiting_at("Delete")).await;
    ann.says("what?").await.hears("Delete?").await;
    assert!(stored(&a.bot, ann.chat()).await.unwrap()["shown"]["token"].is_null());
    ann.sends(bare("No"), "No").await.hears("Name?").await;
    plant(&a.bot, &ben, &waiting_at("Name")).await;
    ben.sends(bare("No"), "No").await.hears("Name?").await;
    ben.says("Ben").await.hears("[true] Ben").await;
}
