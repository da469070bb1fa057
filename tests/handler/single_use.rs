//! Buttons that work once.

use botmesh::bot::{Bot, Route};
use botmesh::content::{Button, Choice, Content, Received};
use botmesh::provider::telegram::Telegram;
use botmesh::store::StoreExt;
use botmesh::testing::{Heard, ScriptedUser};
use serde_json::{Value, json};
use support::bot_api::{BotApi, TOKEN, message};

use crate::rig::{Rig, response, soon, until};

const INACTIVE: &str = "This button is no longer active.";

async fn menu(rig: &mut Rig, user: &ScriptedUser, single_use: bool) -> Heard {
    let buttons = json!([{"id": "pay", "title": "Pay", "single_use": single_use}, "Help"]);
    rig.turn_for(user, "menu")
        .await
        .end(json!({"say": {"text": "Menu", "buttons": buttons}}))
        .await;
    user.hears_any().await
}

/// Asserts that the next request is a tap on `id`, and replies to it.
async fn handles(rig: &mut Rig, user: &ScriptedUser, id: &str) {
    let turn = rig.turn().await;
    assert_eq!(turn.json["messages"][0]["choice"]["id"], id);
    turn.end(json!({"say": "done"})).await;
    user.hears("done").await;
}

#[tokio::test]
async fn ch15_each_sent_button_works_once_despite_retries_and_failover() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    for sent in [menu(&mut rig, &ann, true).await, menu(&mut rig, &ann, true).await] {
        ann.taps_in(&sent, "Pay").await.taps_in(&sent, "Pay").await;
        let _interrupted = rig.turn().await;
        rig.restart_node().await;
        handles(&mut rig, &ann, "pay").await;
        ann.hears(INACTIVE).await;
        for _ in 0..2 {
            handles(&mut rig, ann.taps_in(&sent, "Help").await, "Help").await;
        }
    }
}

#[tokio::test]
async fn ch15_a_failed_tap_uses_the_button_for_the_whole_group_and_can_be_retried() {
    let mut rig = Rig::new(Value::Null).without_retries().started().await;
    let (ann, bob) = (rig.participant("team", "ann"), rig.participant("team", "bob"));
    let sent = menu(&mut rig, &ann, true).await;
    ann.taps_in(&sent, "Pay").await;
    rig.turn().await.respond(response(500, "", "bank down")).await;
    rig.event("bank down").await;
    bob.taps_in(&sent, "Pay").await.hears("This button has expired or is for someone else.").await;
    let store = rig.node().bot.store();
    let letter = soon("a dead letter", async {
        loop {
            match store.dead_letters().await.unwrap().pop() {
                Some(letter) => return letter,
                None => tokio::task::yield_now().await,
            }
        }
    });
    assert!(store.retry_dead_letter(letter.await.ticket).await.unwrap());
    handles(&mut rig, &ann, "pay").await;
}

#[tokio::test]
async fn ch15_a_second_tap_leaves_the_conversation_of_the_first_alone() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let sent = menu(&mut rig, &ann, true).await;
    ann.taps_in(&sent, "Pay").await.taps_in(&sent, "Pay").await;
    rig.turn().await.end(json!({"enter": {"name": "payment"}})).await;
    let ask = json!({"op": "ask", "content": "How much?"});
    rig.turn().await.suspends(ask.clone()).await;
    ann.hears("How much?").await.hears(INACTIVE).await;
    assert_eq!(rig.turn_for(&ann, "20").await.op(ask).await["value"], "20");
}

#[tokio::test]
async fn ch15_a_tap_without_a_token_counts_for_the_latest_button_with_its_id() {
    let mut rig = Rig::new(Value::Null).started().await;
    let ann = rig.user("ann");
    let tap = || ann.sends(Received::Choice(Choice::new("pay", "Pay")), "Pay");
    menu(&mut rig, &ann, true).await;
    handles(&mut rig, tap().await, "pay").await;
    tap().await.hears(INACTIVE).await;
    for single_use in [true, false] {
        menu(&mut rig, &ann, single_use).await;
        handles(&mut rig, tap().await, "pay").await;
    }
    handles(&mut rig, tap().await, "pay").await;
}

#[tokio::test]
async fn ch15_telegram_returns_the_token_even_with_the_longest_id() {
    const ID: &str = "pay-0123456789-0123456789-0123456789-0123456789-0123456789-01234";
    let api = BotApi::start().await;
    let bot = Bot::builder()
        .provider(Telegram::new("tg", TOKEN).base_url(&api.url))
        .inactive_button_message("used")
        .on(Route::choice(ID), async |ctx| Ok(ctx.reply("paid").await?))
        .on(Route::Any, async |ctx| {
            let pay = Button::new(ID, "Pay").single_use();
            Ok(ctx.reply(Content::text("menu").buttons([pay])).await?)
        });
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let sent = || api.calls().into_iter().filter(|call| call.0 == "sendMessage").map(|call| call.1);
    for before in [0, 3] {
        api.says(7, "hi");
        until("the menu", || sent().count() > before).await;
        let (menu, from) = (sent().nth(before).unwrap(), message(7, ""));
        let data = &menu["reply_markup"]["inline_keyboard"][0][0]["callback_data"];
        for id in ["a", "b"] {
            api.update(
                "callback_query",
                json!({"id": id, "from": from["from"], "data": data, "message": from}),
            );
        }
        until("both replies", || sent().count() == before + 3).await;
    }
    let texts: Vec<Value> = sent().map(|mut body| body["text"].take()).collect();
    assert_eq!(texts, ["menu", "paid", "used"].repeat(2));
}
