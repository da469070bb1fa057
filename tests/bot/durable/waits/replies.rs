//! A retry whose replies differ from those that were already sent.

use std::sync::Arc;

use botmesh::bot::{BotBuilder, Convo, Event, Flow};
use botmesh::content::Content;

use super::{At, FLOW, Rig, ann, bot_with};

/// Returns a bot that sends `replies` from a handler and from a step. If `hangs` is set, they never finish.
fn sending(replies: Vec<Content>, hangs: bool) -> BotBuilder {
    let replies = Arc::new(replies);
    let of_step = replies.clone();
    let flow = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        for at in 0..of_step.len() {
            c.say(of_step[at].clone()).await?;
        }
        if hangs {
            std::future::pending::<()>().await;
        }
        c.end()
    });
    bot_with(flow).keep_history(20).on("handle", async move |ctx| {
        for at in 0..replies.len() {
            ctx.reply(replies[at].clone()).await?;
        }
        if hangs {
            std::future::pending::<()>().await;
        }
        Ok(())
    })
}

/// Sends `first`, crashes, and retries with `second`. Checks what the retry sends, the history and the events.
async fn check(
    first: Vec<Content>,
    second: Vec<Content>,
    sent: &[&str],
    history: &[&str],
    events: usize,
) {
    for text in ["handle", "start"] {
        let mut rig = Rig::start(sending(first.clone(), true)).await;
        rig.user().says(text).await;
        rig.pass(1).await;
        assert_eq!(rig.new_replies().len(), first.len());
        rig.crash().await;
        rig.deploy(sending(second.clone(), false)).await;
        rig.after(1, sent).await;
        let stored = rig.bot().handle().history(&ann()).await.unwrap();
        let stored: Vec<&str> = stored.iter().map(|message| message.text.as_str()).collect();
        assert_eq!((stored[0], &stored[1..]), (text, history));
        assert_eq!(rig.count(|event| matches!(event, Event::ReplyChanged { .. })), events);
        assert!(!rig.has_row("botmesh.sent/").await);
    }
}

fn texts(texts: &[&str]) -> Vec<Content> {
    texts.iter().map(|text| Content::text(*text)).collect()
}

/// Returns a tagged message and its edits.
fn stream(drafts: &[&str]) -> Vec<Content> {
    let draft = |(at, draft): (usize, Content)| match at {
        0 => draft.tagged("answer"),
        _ => draft.replacing("answer"),
    };
    texts(drafts).into_iter().enumerate().map(draft).collect()
}

#[tokio::test(start_paused = true)]
async fn da6_a_changed_reply_is_reported_and_the_history_has_what_the_user_saw() {
    check(texts(&["a", "b"]), texts(&["a", "b", "c"]), &["c"], &["a", "b", "c"], 0).await;
    check(texts(&["a", "b"]), texts(&["x", "y", "z"]), &["z"], &["a", "b", "z"], 1).await;
    check(texts(&["a", "b"]), texts(&["a"]), &[], &["a", "b"], 0).await;
}

#[tokio::test(start_paused = true)]
async fn da6_a_question_is_sent_even_if_another_reply_had_its_id() {
    let mut rig = Rig::start(sending(texts(&["Checking."]), true)).await;
    rig.say("start", &[]).await;
    rig.after(1, &["Checking."]).await;
    rig.crash().await;
    let asking = Flow::new(FLOW, async |_: At, c: &mut Convo<()>| {
        c.ask("Refund?").confirm().await?;
        c.end()
    });
    rig.deploy(bot_with(asking)).await;
    rig.after(1, &["Refund?"]).await;
}

#[tokio::test(start_paused = true)]
async fn da7_an_edited_message_ends_with_the_content_of_the_last_run() {
    let first = || stream(&["a", "ab", "abc"]);
    check(first(), stream(&["a", "ab", "abc", "abcd"]), &["abcd"], &["abcd"], 0).await;
    check(first(), stream(&["a", "ab"]), &["ab"], &["ab"], 0).await;
    check(first(), stream(&["x", "xy"]), &["x", "xy"], &["xy"], 1).await;
    check(first(), stream(&["a", "ax", "abc"]), &["ax", "abc"], &["abc"], 1).await;
    let with_footer = [stream(&["x"]), texts(&["More?"])].concat();
    check(first(), with_footer, &["x", "More?"], &["x", "More?"], 1).await;
}
