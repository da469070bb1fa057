//! The history as a model needs it.

use botmesh::Content;
use botmesh::bot::{BotBuilder, Convo, Flow, HistoryEntry, PastMessage, Route};
use botmesh::store::{Authority, Expect, Op, Store, Table};
use botmesh::testing::MemoryHub;
use serde_json::{Value, json};

use super::{At, FLOW, Probe, Replica, SECOND, World, batch, hear_all, say_all, until};

fn lines(history: &[PastMessage]) -> Vec<String> {
    let line = |one: &PastMessage| match &one.entry {
        Some(entry) => format!("{}: {}", one.role(), entry.data()),
        None => format!("{}: {}", one.role(), one.text),
    };
    history.iter().map(line).collect()
}

impl Replica {
    /// Waits until the history ends with `last`, and returns its lines.
    async fn history_to(&self, last: &str) -> Vec<String> {
        let read = async || lines(&self.bot.handle().history(self.ann.chat()).await.unwrap());
        until(last, async || read().await.last().is_some_and(|line| line.ends_with(last))).await;
        read().await
    }
}

fn tools(bot: BotBuilder, probe: Probe) -> BotBuilder {
    bot.keep_history(20).on(Route::Any.gather(SECOND), async move |ctx| {
        let input = format!("{:?} {}", lines(&ctx.history().await?), batch(ctx));
        ctx.add_to_history(HistoryEntry::tool_call("c", json!({ "order": 7 })))?;
        ctx.reply("Checking.").await?;
        ctx.add_to_history(HistoryEntry::tool_result("c", ctx.attempt()))?;
        if ctx.attempt() == 1 {
            ctx.add_to_history(HistoryEntry::note("first attempt"))?;
        }
        probe.pass(&input).await?;
        Ok(ctx.reply("Done.").await?)
    })
}

#[tokio::test(start_paused = true)]
async fn ah1_the_history_has_the_final_markdown_source_of_a_long_edited_answer() {
    let world = World::new();
    let answer = format!("**{}**", "é".repeat(20_000));
    let text = answer.clone();
    let bot = |bot: BotBuilder, _| {
        bot.keep_history(20).on(Route::Any, async move |ctx| {
            ctx.reply(Content::text("Thinking").tagged("answer")).await?;
            Ok(ctx.reply(Content::markdown(text.clone()).replacing("answer")).await?)
        })
    };
    let a = world.start(bot).await;
    a.ann.says("why?").await;
    assert_eq!(a.history_to("**").await, ["user: why?".to_owned(), format!("assistant: {answer}")]);
}

#[tokio::test(start_paused = true)]
async fn ah2_a_retry_has_the_same_input_and_its_entries_replace_the_earlier_ones() {
    let world = World::new();
    let (a, b) = (world.start(tools).await, world.start(tools).await);
    world.probe.hold(true);
    say_all(&a.ann, &["1", "2"]).await;
    a.ann.hears("Checking.").await;
    a.coordinator.crash();
    world.probe.has_seen(2).await;
    world.probe.hold(false);
    let expected = [
        "user: 1",
        "user: 2",
        r#"assistant: {"order":7}"#,
        "assistant: Checking.",
        "tool: 2",
        "assistant: Done.",
    ];
    assert_eq!(b.history_to("Done.").await, expected);
    b.ann.says("3").await;
    world.probe.has_seen(3).await;
    assert_eq!(world.probe.seen(), ["[] 1+2", "[] 1+2", &format!("{expected:?} 3")]);
}

#[tokio::test(start_paused = true)]
async fn ah2_the_entries_of_a_flow_are_stored_once_despite_replays_and_crashes() {
    let world = World::new();
    let bot = |bot: BotBuilder, probe: Probe| {
        let step = async move |at: At, c: &mut Convo<()>| match at {
            At::First => {
                c.add_to_history(HistoryEntry::tool_call("c", "refund"))?;
                let answer = c.ask("Sure?").await?;
                c.add_to_history(HistoryEntry::note(answer))?;
                c.next()
            }
            At::Second => {
                c.add_to_history(HistoryEntry::tool_result("c", "paid"))?;
                probe.pass("paying").await?;
                c.say("Paid.").await?;
                c.end()
            }
        };
        bot.keep_history(20)
            .flow(Flow::new(FLOW, step).persistent())
            .on("start", async |ctx| Ok(ctx.enter(FLOW, ()).await?))
    };
    let (a, b) = (world.start(bot).await, world.start(bot).await);
    a.ann.says("start").await.hears("Sure?").await;
    world.probe.hold(true);
    b.ann.says("yes").await;
    world.probe.has_seen(1).await;
    super::pass(SECOND).await;
    b.coordinator.crash();
    world.probe.has_seen(2).await;
    world.probe.hold(false);
    let expected = [
        "user: start",
        r#"assistant: "refund""#,
        "assistant: Sure?",
        "user: yes",
        r#"system: "yes""#,
        r#"tool: "paid""#,
        "assistant: Paid.",
    ];
    assert_eq!(a.history_to("Paid.").await, expected);
}

#[tokio::test(start_paused = true)]
async fn ah3_a_result_is_dropped_together_with_its_call() {
    let world = World::new();
    let a = world.start(|bot, probe| tools(bot, probe).keep_history(4)).await;
    a.ann.says("1").await;
    let expected = ["assistant: Checking.", r#"system: "first attempt""#, "assistant: Done."];
    assert_eq!(a.history_to("Done.").await, expected);
}

#[tokio::test(start_paused = true)]
async fn ah3_an_entry_that_cannot_be_stored_is_an_error() {
    let bot = |bot: BotBuilder, _| {
        bot.on(Route::Any, async |ctx| {
            let data = match ctx.text() {
                "large" => Value::from("x".repeat(70_000)),
                "deep" => (0..120).fold(Value::Null, |inner, _| json!([inner])),
                _ => Value::Null,
            };
            let error = ctx.add_to_history(HistoryEntry::note(data)).unwrap_err();
            Ok(ctx.reply(error.to_string()).await?)
        })
    };
    for (world, messages, text, cause) in [
        (World::new(), 20, "large", "the limit is 65536"),
        (World::new(), 20, "deep", "nested more than 100 levels"),
        (World::new(), 0, "off", "keep_history"),
        (World::on(MemoryHub::before_upgrade), 20, "old", "finish the upgrade"),
    ] {
        let a = world.start(|builder, probe| bot(builder, probe).keep_history(messages)).await;
        let error = a.ann.says(text).await.hears_any().await.text;
        assert!(error.contains(cause), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn ah4_an_old_row_is_continued_and_entries_are_exported_and_deleted() {
    let world = World::new();
    let a = world.start(tools).await;
    a.ann.says("1").await;
    a.history_to("Done.").await;
    let rows = async || {
        let mut rows = world.store.scan(Table::Kv, None, 100).await.unwrap();
        rows.retain(|(_, row)| String::from_utf8_lossy(&row.value).contains("order"));
        rows
    };
    let value = br#"[{"from":"user","text":"old","at_ms":1}]"#.to_vec();
    let put = Op::Put { row: rows().await.remove(0).0, value, expect: Expect::Any, ttl_ms: None };
    world.store.commit(Authority::Nobody, vec![put]).await.unwrap();
    a.ann.says("2").await;
    hear_all(&a.ann, &["Checking.", "Done.", "Checking.", "Done."]).await;
    assert_eq!(a.history_to("Done.").await[..2], ["user: old", "user: 2"]);

    let export = a.bot.handle().export(a.ann.chat()).await.unwrap();
    let call = json!({ "tool_call": { "id": "c", "data": { "order": 7 } } });
    assert_eq!(export["history"][2]["entry"], call);
    a.bot.handle().forget(a.ann.chat()).await.unwrap();
    until("the deletion", async || rows().await.is_empty()).await;
}
