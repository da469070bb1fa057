//! The hook for outgoing messages, with streamed answers.

use std::sync::Arc;

use botmesh::bot::{Bot, BotBuilder, OutgoingMessage, Pass, Result, Route};
use botmesh::provider::telegram::Telegram;
use botmesh::testing::ScriptedProvider;
use parking_lot::Mutex;
use support::bot_api::{BotApi, TOKEN};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::outgoing::exclaim;
use super::{start, until};

fn redact(message: &mut OutgoingMessage<'_>) -> Pass {
    if message.text().contains("forbidden") {
        return Pass::Stop;
    }
    message.set_text(message.text().replace("secret", "x"));
    Pass::Continue
}

/// Returns a bot that streams the text that is written to the sender, and then replies with the result's length.
fn streaming() -> (BotBuilder, UnboundedSender<Result<&'static str>>) {
    let (writer, reader) = unbounded_channel();
    let reader = Arc::new(Mutex::new(Some(reader)));
    let builder = Bot::builder().before_send(redact).on(Route::Any, async move |ctx| {
        let chunks = UnboundedReceiverStream::new(reader.lock().take().unwrap());
        let text = ctx.stream("answer", async |_| Result::<_>::Ok(chunks)).await?;
        Ok(ctx.reply(text.len().to_string()).await?)
    });
    (builder, writer)
}

#[tokio::test]
async fn oh4_a_platforms_own_previews_and_the_final_reply_pass_the_hook() {
    let ((builder, writer), provider) = (streaming(), ScriptedProvider::new("x"));
    let _bot = start(provider.clone(), builder.before_send(exclaim)).await;
    let ann = provider.user("ann");
    ann.says("hi").await;
    writer.send(Ok("**a** secret")).unwrap();
    until("a preview", || !ann.previews().is_empty()).await;
    drop(writer);
    until("both replies", || ann.heard().len() == 2).await;
    assert_eq!(ann.heard_texts(), ["a x!", "12!"]);
    assert_eq!(ann.previews(), ["**a** x!"]);
}

#[tokio::test]
async fn oh4_edited_previews_pass_the_hook_and_a_dropped_answer_removes_them() {
    for (last, shown) in [(" more secret", &["a x more x", "20"][..]), (" forbidden", &["18"])] {
        let ((builder, writer), api) = (streaming(), BotApi::start().await);
        let telegram = Telegram::new("tg", TOKEN).base_url(&api.url).per_second(0);
        let _bot = start(telegram, builder).await;
        api.says(5, "hi");
        writer.send(Ok("a secret")).unwrap();
        until("a preview", || api.sent_to(5) == ["a x"]).await;
        writer.send(Ok(last)).unwrap();
        drop(writer);
        let texts = || api.shown(5).iter().map(|one| one["text"].clone()).collect::<Vec<_>>();
        until("the final messages", || texts() == shown).await;
        let calls = format!("{:?}", api.calls());
        assert!(!calls.contains("secret") && !calls.contains("forbidden"), "{calls}");
    }
}
