//! Answers as people type them: digits of any script, emoji, numbers, dates and times.

use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Convo, Flow, FlowId, Next, Result};
use botmesh::jiff::civil::{Date, Time};
use botmesh::provider::Secret;
use botmesh::provider::meta::Meta;
use botmesh::steps;
use botmesh::testing::{MemoryHub, ScriptedUser};
use botmesh::types::Message;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::sync::Notify;

use super::meta;
use super::support::{Bots, Replica, until};

/// Asks the question that its state names, and repeats the value.
const ASK: FlowId<String> = FlowId::new("ask");

async fn ask(c: &mut Convo<String>) -> Result {
    let kind = c.state.clone();
    let question = c.ask("?");
    let is_even = |number: &u8| if number.is_multiple_of(2) { Ok(()) } else { Err("Odd.") };
    let value = match kind.as_str() {
        "parse" => question.parse::<f64>("Again.").await?.to_string(),
        "choice" => {
            question.choice([("🍕 Pizza", 'p'), ("⭐", 's'), ("2", '2')]).await?.to_string()
        }
        "confirm" => question.confirm().await?.to_string(),
        "number" => question.number::<f64>().await?.to_string(),
        "even" => {
            let question = question.number().otherwise("Digits.").check(is_even);
            question.attempts(3).exhausted_message("Bye.").await?.to_string()
        }
        "date" => question.buttons(["Tue 2 Mar 2027"]).date().await?.to_string(),
        "day" => {
            let day = botmesh::content::Button::new("2031-03-01", "1 March");
            question.buttons([day]).date().await?.to_string()
        }
        _ => question.buttons(["10:30"]).time().await?.to_string(),
    };
    Ok(c.say(value).await?)
}

fn bot(bot: BotBuilder) -> BotBuilder {
    bot.conversation(ASK, ask)
        .on(botmesh::Route::Any, async |ctx| Ok(ctx.enter(ASK, ctx.text().to_owned()).await?))
}

/// Asks a new user a question, and checks the reply to each answer.
async fn talk(replica: &Replica, lang: Option<&str>, kind: &str, answers: &[(&str, &str)]) {
    let user = replica.provider.user(&format!("{lang:?} {kind} {}", answers[0].0));
    for (id, (text, reply)) in [(kind, "?")].iter().chain(answers).enumerate() {
        let mut message = Message::text(id.to_string(), user.chat().clone(), *text);
        message.lang = lang.map(str::to_owned);
        replica.bot.link().deliver(vec![message]).await.unwrap();
        user.hears(reply).await;
    }
}

#[tokio::test]
async fn v10_digits_and_emoji_of_every_script_are_understood() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    talk(&a, None, "parse", &[("NaN", "Again."), ("inf", "Again."), ("\u{200f}۴", "4")]).await;
    talk(&a, None, "choice", &[("pizza。", "p")]).await;
    talk(&a, None, "choice", &[("👍", "?"), ("⭐️", "s")]).await;
    talk(&a, None, "choice", &[("٢", "2")]).await;
}

#[tokio::test]
async fn v10_emoji_decide_between_routes_that_have_the_same_word() {
    let mut bots = Bots::new();
    let routes = |bot: BotBuilder| {
        bot.on("👍 Vote", async |ctx| Ok(ctx.reply("up").await?))
            .on("👎 Vote", async |ctx| Ok(ctx.reply("down").await?))
            .on("menu 2", async |ctx| Ok(ctx.reply("menu").await?))
            .on(botmesh::Route::Any, async |ctx| Ok(ctx.reply("other").await?))
    };
    let a = bots.start(routes).await;
    let ann = a.provider.user("ann");
    for (text, reply) in [("👎🏽 vote", "down"), ("vote", "other"), ("Menu ٢؟ 🙏", "menu")]
    {
        ann.says(text).await.hears(reply).await;
    }
}

#[tokio::test]
async fn v11_confirm_accepts_clear_answers_in_any_language() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    talk(&a, None, "confirm", &[("no problem", "?"), ("tak", "?"), ("👍🏽", "true")]).await;
    talk(&a, None, "confirm", &[("Yes 👎", "?"), ("yes?", "?"), ("Yes 👍", "true")]).await;
    talk(&a, Some("en"), "confirm", &[("Não, obrigado", "false")]).await;
    talk(&a, Some("pl"), "confirm", &[("no", "?"), ("tak", "true")]).await;
}

#[tokio::test]
async fn v11_the_like_button_of_messenger_is_a_thumb() {
    let (hub, taken) = (MemoryHub::new(), meta::Taken::default());
    let graph = support::graph_api::GraphApi::start().await;
    let page = Meta::messenger("fb", meta::secret(), Secret::new("v"));
    let page = page.account("page", "token").base_url(&graph.url);
    let bot = meta::start(&hub, page, meta::noting(&taken)).await;
    let sticker = |id: u64| {
        let payload = json!({ "url": format!("{}/sticker.png", graph.url), "sticker_id": id });
        json!({
            "sender": { "id": "ann" }, "recipient": { "id": "page" }, "timestamp": 1_700_000_000_000_u64,
            "message": { "mid": id.to_string(), "attachments": [{ "type": "image", "payload": payload }] },
        })
    };
    let events = [sticker(369_239_263_222_822), sticker(7)];
    let body = json!({ "object": "page", "entry": [{ "id": "page", "messaging": events }] });
    assert_eq!(meta::post(&bot, "fb", &body).await, 200);
    until("both are handled", || taken.lock().len() == 2).await;
    assert_eq!(taken.lock().iter().map(|(_, text)| text.as_str()).collect::<Vec<_>>(), ["👍", ""]);
}

#[tokio::test]
async fn v12_an_unclear_number_is_asked_again_with_the_reason() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    let which = "That could mean 1000 or 1. Please enter the one that you mean.";
    talk(&a, None, "number", &[("1.000", which), ("1000 kg", "1000")]).await;
    let digits = "Bitte eine Zahl in Ziffern eingeben, zum Beispiel 12.";
    talk(&a, Some("de"), "number", &[("2 Millionen", digits), ("1.000", "1000")]).await;
    talk(&a, None, "even", &[("300", "Digits."), ("3 people", "Odd."), ("5k", "Bye.")]).await;
}

#[tokio::test]
async fn v13_a_button_whose_id_is_a_date_means_that_date() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    talk(&a, None, "day", &[("2031-03-01", "2031-03-01")]).await;
    let ann = a.provider.user("ann");
    ann.says("day").await.hears("?").await.taps("1 March").await.hears("2031-03-01").await;
}

#[tokio::test]
async fn v13_v14_dates_and_times_follow_the_users_region() {
    let mut bots = Bots::new();
    let a = bots.start(bot).await;
    let which = "That could mean 3 April 2027 or 4 March 2027. Please enter the one that you mean.";
    talk(&a, Some("en"), "date", &[("03/04/2027", which), ("4 March 2027", "2027-03-04")]).await;
    talk(&a, Some("en-GB"), "date", &[("03/04/2027", "2027-04-03")]).await;
    // In French, `mar` is Tuesday.
    talk(&a, Some("fr"), "date", &[("Tue 2 Mar 2027", "2027-03-02")]).await;
    let full = "Please enter the date with its full year, such as 31 December 2025.";
    talk(&a, None, "date", &[("tomorrow", full)]).await;
    let which = "That could mean 7:30 AM or 7:30 PM. Please enter the one that you mean.";
    talk(&a, Some("en-US"), "time", &[("7:30", which), ("7:30 PM", "19:30:00")]).await;
    talk(&a, Some("de"), "time", &[("7:30", "07:30:00")]).await;
    let ann = a.provider.user("ann");
    ann.says("time").await.hears("?").await.taps("10:30").await.hears("10:30:00").await;
}

#[derive(Default, Serialize, Deserialize)]
struct Visit {
    day: Date,
    time: Time,
}

steps! { enum At { Day, Time } }

const VISIT: FlowId<Visit> = FlowId::new("visit");

static ANSWER_IS_READ: Notify = Notify::const_new();

async fn visit(at: At, c: &mut Convo<Visit>, hangs: bool) -> Result<Next<At>> {
    match at {
        At::Day => {
            c.state.day = c.ask("Day?").date().await?;
            if hangs {
                ANSWER_IS_READ.notify_one();
                std::future::pending::<()>().await;
            }
        }
        At::Time => {
            c.state.time = c.ask("Time?").time().await?;
            c.say(c.state.day.to_datetime(c.state.time).to_string()).await?;
        }
    }
    c.next()
}

fn visits(hangs: bool) -> impl FnOnce(BotBuilder) -> BotBuilder {
    let step = async move |at: At, c: &mut Convo<Visit>| visit(at, c, hangs).await;
    move |bot| {
        bot.time_zone("Atlantic/Cape_Verde")
            .flow(Flow::new(VISIT, step).persistent())
            .on("visit", async |ctx| Ok(ctx.enter(VISIT, Visit::default()).await?))
    }
}

async fn until_last_reply(user: &ScriptedUser, text: &str) {
    until(text, || user.heard_texts().last().is_some_and(|last| last == text)).await;
}

#[tokio::test]
async fn v13_tomorrow_keeps_its_meaning_in_a_failover_across_midnight() {
    let mut bots = Bots::new();
    // It is five seconds before January 2, 2026 in Cape Verde.
    bots.clock.advance(Duration::from_secs(24 * 3600 - 5));
    let a = bots.start(visits(true)).await;
    a.provider.user("ann").says("visit").await.hears("Day?").await.says("tomorrow").await;
    ANSWER_IS_READ.notified().await;
    let b = bots.start(visits(false)).await;
    bots.kill(a).await;
    let ann = b.provider.user("ann");
    until_last_reply(&ann, "Time?").await;
    ann.says("7pm").await;
    until_last_reply(&ann, "2026-01-02T19:00:00").await;
}

#[tokio::test]
async fn v13_today_is_the_day_of_the_platforms_timestamp_in_the_bots_time_zone() {
    let mut bots = Bots::new();
    let a = bots.start(|builder| bot(builder).time_zone("Asia/Tokyo")).await;
    let ann = a.provider.user("ann");
    ann.says("date").await.hears("?").await;
    let mut late = Message::text("late", ann.chat().clone(), "today");
    // November 14, 2023, 22:13 UTC.
    late.extra = json!({ "at_ms": 1_700_000_000_000_u64 });
    a.bot.link().deliver(vec![late]).await.unwrap();
    ann.hears("2023-11-15").await;

    let error = Bot::builder().time_zone("Mars/Olympus").build().await.unwrap_err().to_string();
    assert!(error.contains(r#"time_zone is "Mars/Olympus"; use an IANA name"#), "{error}");
}
