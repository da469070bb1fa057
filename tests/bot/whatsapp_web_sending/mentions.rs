//! Mentions in incoming and outgoing messages.

use std::sync::Arc;

use botmesh::bot::{BotBuilder, Route};
use botmesh::types::Message;
use parking_lot::Mutex;
use support::whatsapp_api::{ACCOUNT, ACCOUNT_LID};
use support::whatsapp_people::{text, text_of};
use whatsapp_rust::buffa::MessageField;
use whatsapp_rust::wacore::proto_helpers::{MessageBuilderExt, MessageExt};
use whatsapp_rust::waproto::whatsapp as wa;

use super::setup::{ANN, ANN_NUMBER, GROUP, World, photo, until};

fn mention(address: &str) -> wa::ContextInfo {
    wa::ContextInfo { mentioned_jid: vec![ANN_NUMBER.into(), address.into()], ..Default::default() }
}

fn reply(to: &str) -> wa::ContextInfo {
    let (stanza_id, participant) = (Some("3EB0".to_owned()), Some(to.to_owned()));
    wa::ContextInfo { stanza_id, participant, ..Default::default() }
}

fn with(context: wa::ContextInfo) -> wa::Message {
    wa::Message::text_with_context("hi", context)
}

fn wrapper(message: wa::Message) -> MessageField<wa::message::FutureProofMessage> {
    MessageField::some(wa::message::FutureProofMessage { message: MessageField::some(message) })
}

/// Returns the messages as the handler sees them.
async fn received<const N: usize>(group: Option<&str>, sent: [wa::Message; N]) -> [Message; N] {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let noted = seen.clone();
    let make = |bot: BotBuilder| {
        bot.on(Route::Any, async move |ctx| {
            noted.lock().push(ctx.message().clone());
            Ok(())
        })
    };
    let (world, _a) = World::linked(make).await;
    for (n, message) in sent.iter().enumerate() {
        world.api.says(ANN, group, &format!("A{n}"), message).await;
    }
    until("all are handled", async || seen.lock().len() == N).await;
    seen.lock().clone().try_into().unwrap()
}

#[tokio::test]
async fn ww6_a_private_message_is_not_in_a_group() {
    let [message] = received(None, [text("hi")]).await;
    assert!(!message.is_in_group() && !message.mentions_bot());
}

/// zeroclaw-labs/zeroclaw#7032: a mention of the bot's LID is missed.
#[tokio::test]
async fn ww6_the_bot_is_mentioned_by_its_number_or_its_lid_and_by_nothing_else() {
    let messages = [
        with(mention(&format!("{ACCOUNT}@s.whatsapp.net"))),
        with(mention(&format!("{ACCOUNT_LID}@lid"))),
        with(mention(&format!("{ACCOUNT}@lid"))),
        with(mention(&format!("{ACCOUNT}7@s.whatsapp.net"))),
        with(mention("not an address")),
        text(&format!("@{ACCOUNT} hi")),
    ];
    let messages = received(Some(GROUP), messages).await;
    assert!(messages.iter().all(Message::is_in_group));
    assert_eq!(messages.map(|one| one.mentions_bot()), [true, true, false, false, false, false]);
}

/// NousResearch/hermes-agent#29023: a reply to the bot is missed, because the bot's address has a device suffix.
#[tokio::test]
async fn ww6_a_reply_to_the_bot_mentions_it() {
    let mut voice = wa::Message {
        audio_message: MessageField::some(wa::message::AudioMessage::default()),
        ..Default::default()
    };
    assert!(voice.set_context_info(reply(&format!("{ACCOUNT_LID}@lid"))));
    let messages =
        [with(reply(&format!("{ACCOUNT}@s.whatsapp.net"))), voice, with(reply(ANN_NUMBER))];
    let messages = received(Some(GROUP), messages).await;
    assert!(messages.iter().all(|message| message.extra["in_reply_to"] == "3EB0"));
    assert_eq!(messages.map(|message| message.mentions_bot()), [true, true, false]);
}

/// WhiskeySockets/Baileys#865: a document with a caption arrives in a wrapper, and is missed.
#[tokio::test]
async fn ww6_a_mention_is_found_in_a_caption_and_inside_wrappers() {
    let context = mention(&format!("{ACCOUNT_LID}@lid"));
    let document = wa::message::DocumentMessage {
        caption: Some("hi".to_owned()),
        context_info: MessageField::some(context.clone()),
        ..Default::default()
    };
    let document =
        wa::Message { document_message: MessageField::some(document), ..Default::default() };
    let messages = [
        wa::Message { document_with_caption_message: wrapper(document), ..Default::default() },
        wa::Message { ephemeral_message: wrapper(with(context.clone())), ..Default::default() },
        wa::Message { group_mentioned_message: wrapper(with(context)), ..Default::default() },
    ];
    for message in received(Some(GROUP), messages).await {
        assert!(message.mentions_bot() && message.text == "hi", "{message:?}");
    }
}

#[tokio::test]
async fn ww6_a_bot_that_requires_a_mention_receives_only_the_text_after_it() {
    let make = |bot: BotBuilder| {
        let bot = bot.require_mention();
        bot.on(Route::Any, async |ctx| Ok(ctx.reply(ctx.text().to_owned()).await?))
    };
    let (world, _a) = World::linked(make).await;
    let context = mention(&format!("{ACCOUNT_LID}@lid"));
    let addressed = wa::Message::text_with_context(format!("@{ACCOUNT_LID} tea"), context);
    world.api.says(ANN, Some(GROUP), "A1", &text("coffee")).await;
    world.api.says(ANN, Some(GROUP), "A2", &addressed).await;
    let [answer] = world.shown().await;
    assert_eq!(text_of(&answer), "tea");
}

#[tokio::test]
async fn ww7_echoed_text_mentions_nobody() {
    let echo = |bot: BotBuilder| {
        bot.on(Route::Any, async |ctx| {
            ctx.reply(ctx.text().to_owned()).await?;
            Ok(ctx.reply(photo().caption(ctx.text().to_owned())).await?)
        })
    };
    let (world, _a) = World::linked(echo).await;
    let said = format!("@all @{ANN}");
    let message = wa::Message::text_with_context(&said, mention(ANN_NUMBER));
    world.api.says(ANN, Some(GROUP), "A1", &message).await;
    let [text, image] = world.shown().await;
    // Only a message's context can notify anyone.
    assert_eq!((text_of(&text), text.extended_text_message.is_set()), (said.clone(), false));
    let image = image.image_message;
    assert_eq!((&image.caption, image.context_info.is_set()), (&Some(said), false));
}
