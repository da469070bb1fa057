//! Which group messages reach a bot, and with which text. A chat's messages are handled in order, so the reply to a
//! later message proves that an earlier one got none.

use std::time::Duration;

use botmesh::bot::{Access, Bot, BotBuilder, Flow, FlowId, Pass, Route};
use botmesh::clock::Clock;
use botmesh::content::{File, MediaKind, Received};
use botmesh::types::{ChatKey, Message};
use botmesh::{Content, Ctx, Result};
use serde_json::json;

use super::{Cluster, Log};

const ORDER: FlowId<()> = FlowId::new("order");
const BREW: FlowId<()> = FlowId::new("brew");

async fn echo(ctx: &mut Ctx) -> Result {
    let text = format!("echo {}", ctx.text());
    Ok(ctx.reply(text).await?)
}

fn shop() -> BotBuilder {
    let order = Flow::from_fn(ORDER, async |c| {
        let item = c.ask("What?").await?;
        let count: u32 = c.ask("How many?").parse("A number, please.").await?;
        Ok(c.say(format!("{count} {item}")).await?)
    });
    let brew = Flow::from_fn(BREW, async |c| {
        c.say("Brewing.").await?;
        Ok(c.sleep(Duration::from_secs(3_600)).await?)
    });
    Bot::builder()
        .flow(order.persistent().cancel_on("cancel", "Canceled."))
        .flow(brew.persistent().cancel_on("/cancel", "Canceled.").busy_message("Busy."))
        .on("order", async |ctx| Ok(ctx.enter(ORDER, ()).await?))
        .on("brew", async |ctx| Ok(ctx.enter(BREW, ()).await?))
        .on("menu", async |ctx| Ok(ctx.reply(Content::text("Menu").buttons(["Tea"])).await?))
        .command("price", async |ctx| {
            let text = format!("price of {}", ctx.args());
            Ok(ctx.reply(text).await?)
        })
        .on(Route::Any, echo)
}

#[tokio::test(start_paused = true)]
async fn gm1_only_messages_that_address_the_bot_are_answered() {
    let a = Cluster::new().start(shop().require_mention()).await;
    let ann = a.provider.participant("room", "ann");
    let photo = Received::File(File::new(MediaKind::Photo, "f"));
    for text in ["hi all", "order", "@bob order", "/roll", "/price@other_bot tea", "/"] {
        ann.says(text).await;
    }
    ann.sends(photo, "look").await;
    ann.mentions("hi").await.hears("echo hi").await;
    ann.replies("@bob look").await.hears("echo @bob look").await;
    ann.says("/price tea").await.hears("price of tea").await;
    ann.mentions("menu").await.hears("Menu").await.taps("Tea").await.hears("echo Tea").await;
    a.provider.user("ann").says("hi all").await.hears("echo hi all").await;
}

#[tokio::test(start_paused = true)]
async fn gm1_an_ignored_message_reaches_no_access_rule_hook_or_history() {
    let seen = Log::default();
    let hooked = seen.clone();
    let access = Access::everybody().rate_limit(2, Duration::from_secs(60));
    let builder = Bot::builder()
        .require_mention()
        .keep_history(10)
        .access(access.rate_limit_message("Slow down."))
        .before_message(async move |ctx| {
            hooked.lock().push(ctx.text().to_owned());
            Ok(Pass::Continue)
        })
        .on(Route::FirstContact, async |ctx| Ok(ctx.reply("Welcome.").await?))
        .on(Route::Any, async |ctx| {
            let texts: Vec<_> = ctx.history().await?.into_iter().map(|past| past.text).collect();
            Ok(ctx.reply(texts.join("|")).await?)
        });
    let a = Cluster::new().start(builder).await;
    let ann = a.provider.participant("room", "ann");
    ann.says("a").await.says("b").await.says("c").await.mentions("one").await;
    ann.hears("Welcome.").await.says("d").await.mentions("two").await.hears("one|Welcome.").await;
    assert_eq!(*seen.lock(), ["one", "two"]);
}

#[tokio::test(start_paused = true)]
async fn gm1_a_handed_off_participant_needs_no_mention() {
    let builder = shop().require_mention().on(Route::WithPerson, echo);
    let a = Cluster::new().start(builder).await;
    let (ann, bob) = (a.provider.participant("room", "ann"), a.provider.participant("room", "bob"));
    a.bot.handle().hand_to_person(ann.chat()).await.unwrap();
    ann.says("anybody?").await.hears("echo anybody?").await;
    bob.says("anybody?").await.mentions("hi").await.hears("echo hi").await;
}

#[tokio::test(start_paused = true)]
async fn gm2_an_open_question_takes_only_its_participants_answers_on_any_replica() {
    let cluster = Cluster::new();
    let a = cluster.start(shop().require_mention()).await;
    let ann = a.provider.participant("room", "ann");
    ann.mentions("order").await.hears("What?").await;
    a.provider.participant("room", "bob").says("cake").await;
    ann.says("tea").await.hears("How many?").await;
    cluster.kill(a).await;
    let b = cluster.start(shop().require_mention()).await;
    let (ann, bob) = (b.provider.participant("room", "ann"), b.provider.participant("room", "bob"));
    ann.says("some").await.hears("A number, please.").await.says("2").await.hears("2 tea").await;
    ann.says("thanks").await.mentions("bye").await.hears("echo bye").await;
    bob.mentions("hi").await.hears("echo hi").await;
}

#[tokio::test(start_paused = true)]
async fn gm2_a_sleeping_conversation_has_no_open_question_and_survives_chatter() {
    let cluster = Cluster::new();
    let a = cluster.start(shop().require_mention()).await;
    let ann = a.provider.participant("room", "ann");
    ann.mentions("brew").await.hears("Brewing.").await;
    ann.says("chatter").await.mentions("ready?").await.hears("Busy.").await;
    cluster.kill(a).await;
    let b = cluster.start(shop().require_mention()).await;
    let ann = b.provider.participant("room", "ann");
    ann.says("chatter").await.says("/cancel").await.hears("Canceled.").await;
}

#[tokio::test(start_paused = true)]
async fn gm2_an_answer_to_a_lost_conversation_does_not_reach_the_routes() {
    let cluster = Cluster::new();
    let builder = || {
        Bot::builder()
            .require_mention()
            .conversation(ORDER, async |c| Ok(c.ask("What?").await.map(drop)?))
            .on("order", async |ctx| Ok(ctx.enter(ORDER, ()).await?))
            .on(Route::Any, echo)
    };
    let a = cluster.start(builder()).await;
    a.provider.participant("room", "ann").mentions("order").await.hears("What?").await;
    cluster.kill(a).await;
    let b = cluster.start(builder()).await;
    let ann = b.provider.participant("room", "ann");
    ann.says("tea").await.mentions("hi").await.hears("echo hi").await;
}

#[tokio::test(start_paused = true)]
async fn gm3_a_leading_mention_is_removed_for_commands_texts_and_answers() {
    let a = Cluster::new().start(shop().require_mention()).await;
    let ann = a.provider.participant("room", "ann");
    ann.mentions("/price green tea").await.hears("price of green tea").await;
    ann.mentions("Order!").await.hears("What?").await.mentions("tea").await;
    ann.hears("How many?").await.mentions(" 3").await.hears("3 tea").await;
    ann.mentions("order").await.hears("What?").await.mentions("cancel").await;
    ann.hears("Canceled.").await.mentions("").await.hears("echo @bot ").await;
    ann.mentions("@bot twice").await.hears("echo @bot twice").await;
}

#[tokio::test(start_paused = true)]
async fn gm3_a_bot_that_uses_neither_feature_gets_the_text_unchanged() {
    let a = Cluster::new().start(shop()).await;
    let ann = a.provider.participant("room", "ann");
    ann.says("hi").await.hears("echo hi").await;
    ann.mentions("order").await.hears("echo @bot order").await;
}

#[tokio::test(start_paused = true)]
async fn gm3_the_mention_route_comes_after_all_others_except_any() {
    let builder = Bot::builder()
        .on(Route::Any, echo)
        .on(Route::mention(), async |ctx| {
            let text = format!("mention {}", ctx.text());
            Ok(ctx.reply(text).await?)
        })
        .on("help", async |ctx| Ok(ctx.reply("Help.").await?));
    let a = Cluster::new().start(builder).await;
    let ann = a.provider.participant("room", "ann");
    ann.says("hi").await.hears("echo hi").await.mentions("hi").await.hears("mention hi").await;
    ann.replies("ok").await.hears("mention ok").await.mentions("HELP!").await.hears("Help.").await;
    a.provider.user("ann").replies("ok").await.hears("echo ok").await;
}

#[tokio::test(start_paused = true)]
async fn gm3_a_batch_has_a_mention_with_its_follow_ups_and_a_retry_gets_the_same_texts() {
    let cluster = Cluster::new();
    let route = Route::Any.gather(Duration::from_secs(1));
    let builder = Bot::builder().require_mention().on(route, async |ctx| {
        if ctx.attempt() == 1 { Err("the first attempt fails".into()) } else { echo(ctx).await }
    });
    let a = cluster.start(builder).await;
    let ann = a.provider.participant("room", "ann");
    ann.mentions("one").await.says("two").await.says("@bob hi").await.mentions("three").await;
    cluster.pass(5).await;
    ann.says("chatter").await;
    cluster.pass(5).await;
    assert_eq!(ann.heard_texts(), ["echo one\ntwo", "echo three"]);
}

#[tokio::test(start_paused = true)]
async fn gm1_the_mention_in_a_caption_counts_for_the_rest_of_its_album() {
    let cluster = Cluster::new();
    let route = Route::mention().gather(Duration::from_secs(1));
    let builder = Bot::builder().require_mention().on(route, async |ctx| {
        let text = format!("{} x {}", ctx.messages().len(), ctx.text());
        Ok(ctx.reply(text).await?)
    });
    let a = cluster.start(builder).await;
    let ann = a.provider.participant("room", "ann");
    let items = [("a", "@bot compare"), ("a", ""), ("a", ""), ("b", "holiday"), ("b", "")];
    for (id, (album, caption)) in items.into_iter().enumerate() {
        if caption == "holiday" {
            cluster.pass(5).await;
        }
        let mut item = Message::text(id.to_string(), ann.chat().clone(), caption);
        item.extra = json!({ "album": album });
        let item = item.with_received(&Received::File(File::new(MediaKind::Photo, "f")));
        a.bot.link().deliver(vec![item.in_group(true).with_bot_name("@bot")]).await.unwrap();
    }
    cluster.pass(5).await;
    assert_eq!(ann.heard_texts(), ["3 x compare"]);
}

#[tokio::test(start_paused = true)]
async fn gm1_a_stop_word_must_address_the_bot() {
    let cluster = Cluster::new();
    let clock = cluster.clock.clone();
    let route = Route::Any.stop_on("stop").stop_on("/stop");
    let builder = Bot::builder().require_mention().on(route, async move |ctx| {
        clock.sleep_until(clock.now() + Duration::from_secs(1)).await;
        let is_stopped = ctx.is_stopped().await;
        Ok(ctx.reply(is_stopped.to_string()).await?)
    });
    let a = cluster.start(builder).await;
    let users = ["ann", "bob", "cy", "di"].map(|name| a.provider.participant("room", name));
    users[0].mentions("hi").await.says("stop").await.says("/stop").await;
    users[1].mentions("hi").await.mentions("/stop").await;
    users[2].mentions("hi").await.replies("stop").await;
    users[3].mentions("hi").await.replies("@other_bot /stop").await;
    cluster.pass(4).await;
    let heard = users.map(|user| user.heard_texts().join(" "));
    assert_eq!(heard, ["false", "true", "true", "false false"]);
}

#[test]
fn gm4_a_name_counts_only_as_a_whole_word() {
    let read = |text: &str, name: &str| {
        let message = Message::text("1", ChatKey::new("x", "room"), text).with_bot_name(name);
        message.mentions_bot().then(|| message.text_without_mention().to_owned())
    };
    for (text, expected) in [
        (" @Shop: hi", "hi"),
        ("@shop,hi", "hi"),
        ("@shop\nhi", "hi"),
        ("@shop :smile:", ":smile:"),
        ("@shop -5", "-5"),
        ("@shop你好", "你好"),
        ("\u{2068}@shop\u{2069} hi", "hi"),
        ("@shop", "@shop"),
        ("thanks, @shop.", "thanks, @shop."),
        ("@shops and @shop", "@shops and @shop"),
    ] {
        assert_eq!(read(text, "@shop").as_deref(), Some(expected), "{text:?}");
    }
    for text in ["@shop2", "@shop_a", "@shop-a", "@shopé", "a@shop", "@shop.com", "a.b/@shop", ""]
    {
        assert_eq!(read(text, "@shop"), None, "{text:?}");
    }
    assert_eq!(read("<@1>hi", "<@1>").as_deref(), Some("hi"));
    assert_eq!(read("hi", ""), None);
}
