//! Whom a bot talks to: lists and limits, people who take over, what it remembers and forgets.

use std::time::{Duration, SystemTime};

use botmesh::bot::{Access, BotBuilder, Event, Flow, FlowId, PeopleError, Route, Speaker};
use botmesh::provider::SendError;
use botmesh::types::ChatKey;
use botmesh::{Content, Convo, Next, Result, steps};
use serde_json::json;

use super::support::{Bots, next_event, stored};

fn echo(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |ctx| Ok(ctx.reply(ctx.text().to_owned()).await?))
}

#[tokio::test]
async fn o9_people_are_let_in_kept_out_and_held_to_a_limit() {
    let mut bots = Bots::new();
    let minute = Duration::from_secs(60);
    let everybody = Access::everybody().rate_limit(3, minute).rate_limit_message("Slowly.");
    let a = bots.start(|bot| echo(bot.access(everybody))).await;
    let (ann, bob) = (a.provider.user("ann"), a.provider.user("bob"));
    for text in ["1", "2", "3", "4", "5"] {
        ann.says(text).await;
    }
    bob.says("hi").await.hears("hi").await;
    ann.hears("1").await.hears("2").await.hears("3").await.hears("Slowly.").await;
    bots.pass(minute).await;
    ann.says("6").await.hears("6").await;
    // In a group they are the same person.
    a.bot.handle().block(bob.chat()).await.unwrap();
    a.provider.participant("group", "bob").says("psst").await;
    bob.says("hello?").await;
    a.bot.handle().allow(bob.chat()).await.unwrap();
    bob.says("again").await.hears("again").await;
    assert!(a.provider.participant("group", "bob").heard().is_empty());
}

#[tokio::test]
async fn o9_a_private_bot_talks_to_those_it_knows() {
    let mut bots = Bots::new();
    let access = || Access::only([ChatKey::new("x", "ann")]).denied_message("This bot is private.");
    let a = bots.start(|bot| echo(bot.access(access()))).await;
    let b = bots.start(|bot| echo(bot.access(access()))).await;
    a.provider.user("ann").says("hi").await.hears("hi").await;
    let bob = a.provider.user("bob");
    bob.says("hi").await.hears("This bot is private.").await;
    b.bot.handle().allow(bob.chat()).await.unwrap();
    bob.says("now?").await.hears("now?").await;
    let open = bots.start(echo).await;
    let off = open.bot.handle().block(bob.chat()).await;
    assert!(matches!(off, Err(PeopleError::Off { .. })), "{off:?}");
}

steps! { enum At { Name, Guests } }
const BOOKING: FlowId<String> = FlowId::new("booking");

async fn booking(at: At, c: &mut Convo<String>) -> Result<Next<At>> {
    match at {
        At::Name => {
            c.state = c.ask("Your name?").await?;
            c.next()
        }
        At::Guests => {
            let guests = c.ask("How many?").await?;
            c.shared::<Vec<String>>("booked")?.update(|all| all.push(c.state.clone())).await?;
            c.user::<u32>()?.update(|count| *count += 1).await?;
            c.say(format!("{} for {}.", guests, c.state)).await?;
            c.end()
        }
    }
}

/// Customers, and staff who answer in a chat of their own.
fn shop(bot: BotBuilder) -> BotBuilder {
    let staff = ChatKey::new("x", "staff");
    bot.keep_history(5)
        .flow(Flow::new(BOOKING, booking).persistent())
        .on("book", async |ctx| Ok(ctx.enter(BOOKING, String::new()).await?))
        .on(Route::words(["human"]).anywhere(), async |ctx| {
            ctx.hand_to_person().await?;
            Ok(ctx.reply("One moment.").await?)
        })
        .on(Route::WithPerson, async move |ctx| {
            let said = format!("{}: {}", ctx.chat(), ctx.text());
            Ok(ctx.post(&staff, said).await?)
        })
        .command("answer", async |ctx| {
            let Some((chat, text)) = ctx.args().split_once(' ') else { return Ok(()) };
            let (chat, text) = (chat.parse::<ChatKey>()?, text.to_owned());
            Ok(ctx.post(&chat, text).await?)
        })
        .command("done", async |ctx| Ok(ctx.handle().hand_back(&ctx.args().parse()?).await?))
        .on("history", async |ctx| {
            let past = ctx.history().await?;
            let line = |message: &botmesh::bot::PastMessage| match message.from {
                Speaker::User => format!("> {}", message.text),
                Speaker::Bot => message.text.clone(),
            };
            Ok(ctx.reply(past.iter().map(line).collect::<Vec<_>>().join("|")).await?)
        })
}

#[tokio::test]
async fn o9_a_person_takes_a_chat_over_and_the_bot_goes_on_where_it_was() {
    let mut bots = Bots::new();
    let (a, b) = (bots.start(shop).await, bots.start(shop).await);
    let (ann, staff) = (a.provider.user("ann"), b.provider.user("staff"));
    ann.says("book").await.hears("Your name?").await;
    ann.says("Human!").await.hears("One moment.").await;
    ann.says("Do you have a terrace?").await;
    staff.hears("x:ann: Do you have a terrace?").await;
    staff.says("/answer x:ann Yes, we do.").await;
    ann.hears("Yes, we do.").await.says("book").await;
    staff.hears("x:ann: book").await.says("/done x:ann").await;
    ann.hears("Your name?")
        .await
        .says("Ann")
        .await
        .hears("How many?")
        .await
        .says("4")
        .await
        .hears("4 for Ann.")
        .await;
    assert_eq!(a.bot.handle().shared::<Vec<String>>("booked").get().await.unwrap(), ["Ann"]);
    ann.says("history").await.hears("Your name?|> Ann|How many?|> 4|4 for Ann.").await;
}

#[tokio::test]
async fn o9_what_many_chats_share_loses_no_change() {
    let mut bots = Bots::new();
    let count = |bot: BotBuilder| {
        bot.on(Route::Any, async |ctx| {
            let orders = ctx.shared::<u32>("orders");
            let next = |n: &mut u32| {
                *n += 1;
                *n
            };
            let number = orders.update(next).await?;
            Ok(ctx.reply(number.to_string()).await?)
        })
    };
    let (a, b) = (bots.start(count).await, bots.start(count).await);
    let users: Vec<_> =
        (0..40).map(|n| if n % 2 == 0 { &a } else { &b }.provider.user(&format!("u{n}"))).collect();
    futures_util::future::join_all(users.iter().map(|user| user.says("one more"))).await;
    let mut numbers = Vec::new();
    for user in &users {
        numbers.push(user.hears_any().await.text.parse::<u32>().unwrap());
    }
    numbers.sort_unstable();
    assert_eq!(numbers, (1..=40).collect::<Vec<u32>>());
}

#[tokio::test]
async fn o9_all_that_is_kept_of_somebody_is_shown_and_deleted() {
    let mut bots = Bots::new();
    let (a, b) = (bots.start(shop).await, bots.start(shop).await);
    let (ann, handle) = (a.provider.user("ann"), b.bot.handle());
    ann.says("book").await.hears("Your name?").await.says("Ann").await.hears("How many?").await;
    ann.says("4").await.hears("4 for Ann.").await;
    ann.says("book").await.hears("Your name?").await;
    let next_year = SystemTime::now() + Duration::from_secs(365 * 86_400);
    handle.remind("visit", ann.chat(), next_year, "See you tomorrow!").await.unwrap();
    handle.remind("other", b.provider.user("bob").chat(), next_year, "Bob").await.unwrap();
    let (mut of_a, mut of_b) = (a.bot.events(), b.bot.events());
    a.provider.fail_next([SendError::Refused { why: "she is away".to_owned() }]);
    handle.post(ann.chat(), "We have a table!").await.unwrap();
    let refused = |event: &Event| matches!(event, Event::Undelivered { .. }).then_some(());
    tokio::select! {
        () = next_event(&mut of_a, refused) => {}
        () = next_event(&mut of_b, refused) => {}
    }
    let kept = handle.export(ann.chat()).await.unwrap();
    assert_eq!((&kept["key"], &kept["user"]), (&json!("x:ann"), &json!(1)));
    assert_eq!(kept["undelivered"][0]["content"]["text"], "We have a table!");
    assert_eq!(kept["conversation"]["step"], "Name");
    assert_eq!(kept["history"][3]["text"], "Your name?");
    assert_eq!(kept["reminders"][0]["content"]["text"], "See you tomorrow!");
    assert_eq!(kept["reminders"].as_array().unwrap().len(), 1);

    handle.forget(ann.chat()).await.unwrap();
    // What is said after it finds nobody who is known.
    ann.says("history").await.hears_any().await;
    assert_eq!(ann.heard().last().unwrap().text, "");
    assert_eq!(stored(&a.bot, ann.chat()).await, None);
    let kept = handle.export(ann.chat()).await.unwrap();
    let left: Vec<&String> = kept.as_object().unwrap().keys().collect();
    assert_eq!(left, ["history", "key"], "{kept}");
    assert!(!handle.cancel_reminder("visit").await.unwrap());
    assert!(handle.cancel_reminder("other").await.unwrap());
}

#[tokio::test]
async fn o1_a_later_message_changes_an_earlier_one() {
    let mut bots = Bots::new();
    let a = bots.start(echo).await;
    let ann = a.provider.user("ann");
    let said = Content::text("3 found.").replacing("search");
    a.bot.handle().post(ann.chat(), said.clone()).await.unwrap();
    let heard = ann.hears_any().await;
    assert_eq!(ann.content_of(&heard), said, "a program does it itself");
}
