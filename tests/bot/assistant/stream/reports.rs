//! Failures that are common in assistants: duplicated or truncated answers, altered text, lost messages, and
//! histories that a model's API rejects.

use botmesh::bot::{HistoryEntry, PastMessage};
use botmesh::content::{File, Kind, MediaKind, Received};
use botmesh::provider::telegram::Telegram;
use support::bot_api::{self, BotApi};

use super::*;

fn plain(source: &str) -> String {
    Content::markdown(source).to_text()
}

fn html(source: &str) -> String {
    Content::markdown(source).to_html().unwrap()
}

fn rate_limited(seconds: u64) -> SendError {
    SendError::RateLimited { retry_after: secs(seconds) }
}

/// Gathers messages, and streams the model's response until the user stops it.
fn assistant(bot: BotBuilder, model: Model) -> BotBuilder {
    bot.keep_history(10).on(Route::Any.gather(secs(1)).stop_on("/stop"), async move |ctx| {
        ctx.stream("answer", async |_| model.open().await).await?;
        Ok(())
    })
}

impl Replica {
    async fn history(&self) -> Vec<PastMessage> {
        self.bot.handle().history(self.ann.chat()).await.unwrap()
    }

    async fn history_texts(&self) -> Vec<String> {
        self.history().await.into_iter().map(|past| past.text).collect()
    }
}

#[tokio::test]
async fn as5_a_final_text_that_equals_its_preview_is_not_sent_twice_on_telegram() {
    let (api, model) = (BotApi::start().await, Model::default());
    let store = MemoryHub::new().store(MemoryHub::default_prefix());
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let telegram = Telegram::new("tg", bot_api::TOKEN).base_url(&api.url).poll_seconds(20);
    let answer = model.clone();
    let bot = Bot::builder().on(Route::Any, async move |ctx| {
        ctx.stream("answer", async |_| answer.open().await).await?;
        Ok(ctx.reply("Anything else?").await?)
    });
    let bot = bot.provider(telegram).store(store).coordination(coordination).build().await.unwrap();
    bot.start().await.unwrap();
    api.says(7, "hi");
    let response = model.called().await;
    response.write("It is **ready**.");
    until("the preview is shown", || api.sent_to(7) == ["It is ready."]).await;
    drop(response);
    until("the next reply", || api.sent_to(7).contains(&"Anything else?".to_owned())).await;
    assert_eq!(api.sent_to(7), ["It is ready.", "Anything else?"]);
}

#[tokio::test(start_paused = true)]
async fn as2_a_rate_limit_at_any_call_neither_truncates_nor_duplicates_a_long_answer() {
    for limited in 0..3 {
        let mut world = World::new();
        world.board.pace = Pace::default().recipient("ann");
        let a = world.start(answering).await;
        a.ann.says("hi").await;
        let response = world.model.called().await;
        // The limit hits the first message or a later one.
        let pieces = ["The first", " message is", " followed by another", " one."];
        for (n, piece) in pieces.into_iter().enumerate() {
            response.write(piece);
            pass(secs(2)).await;
            if n == limited {
                world.screen().faults.push_back(rate_limited(90));
            }
        }
        let calls = world.screen().calls.len();
        drop(response);
        pass(secs(80)).await;
        assert_eq!(world.screen().calls.len(), calls, "a call was made during the wait");
        world.ends_with(&["The first message is", "followed by another", "one."]).await;
        assert_eq!((world.screen().sent, world.model.calls()), (3, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn as2_a_rate_limit_on_the_final_edit_does_not_repeat_a_complete_preview() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("Whole.");
    world.shows(&["Whole."]).await;
    world.screen().faults.extend((0..4).map(|_| rate_limited(21)));
    drop(response);
    pass(secs(100)).await;
    assert_eq!((world.shown(), world.screen().sent), (vec!["Whole.".to_owned()], 1));
}

#[tokio::test(start_paused = true)]
async fn as2_text_that_changes_nothing_visible_causes_no_edit() {
    let world = World::new();
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("See [this");
    world.shows(&["See this"]).await;
    for piece in ["](", "https://", "shop.example", "/a", "/b"] {
        response.write(piece);
        pass(secs(2)).await;
    }
    assert_eq!(world.screen().calls.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn as7_an_answer_whose_formatting_is_too_large_to_store_is_sent_as_plain_text() {
    for unit in ["*a* ", "~~*a*~~ b\n", ">`a`b\n"] {
        let mut world = World::new();
        world.board.platform = Platform::text_only("Page").native(&[Kind::Markup]);
        let a = world.start(assistant).await;
        a.ann.says("hi").await;
        let text = unit.repeat(65_536 / unit.len());
        world.model.called().await.write(&text);
        pass(secs(30)).await;
        assert_eq!((world.model.calls(), world.shown().len()), (1, 1), "{unit:?}");
        assert_eq!(world.shown()[0].matches('a').count(), text.matches('a').count());
        assert!(a.history_texts().await == ["hi", &text], "{unit:?}");
    }
}

#[test]
fn am1_paths_and_formulas_keep_their_backslashes() {
    for text in [
        r"Open D:\shop\_drafts\menu.txt or C:\Users\ann\.ssh\config.",
        r"It is on \\server\share\#1.",
        "Go to C:\\shop\\\nand wait.",
        r"The area is \(r^2\), and \[ a + b \] is the sum.",
        "\\[\n\\left\\{ a \\, b \\right\\} \\\\\n\\]",
    ] {
        assert_eq!(plain(text), text);
        assert_eq!(Content::markdown_preview(text).text, text);
    }
    for (source, wanted) in [
        (r"C:\\Users\\ann and 1\. \*a\* \[1\] my\_name", r"C:\Users\ann and 1. *a* [1] my_name"),
        ("C:\\shop\n\\*a\\*\\\nb", "C:\\shop\n*a*\nb"),
        ("| a |\n|---|\n| \\n \\| b |", "a\n------\n\\n | b"),
    ] {
        assert_eq!(plain(source), wanted);
    }
}

#[test]
fn am1_a_markdown_code_block_can_contain_code_blocks() {
    let inner = "# Setup\n\n```sh\nmake\n```\n\n**Done**";
    let source = format!("```markdown\n{inner}\n```\n\nThat is **all**.");
    let block = format!("<pre><code class=\"language-markdown\">{inner}</code></pre>");
    assert_eq!(html(&source), format!("{block}<p>That is <strong>all</strong>.</p>"));
    assert_eq!(Content::markdown_preview(&source), Content::markdown(&source));
    assert_eq!(plain("````\n```md\n```sh\n````\n\n```\na\n```\n*b*"), "```md\n```sh\n\na\n\nb");
}

#[test]
fn am1_list_items_keep_their_numbers() {
    for text in ["3. Bronze\n2. Silver\n1. Gold", "24. Dezember\n31. Dezember", "1. a\n2. b\n2. c"]
    {
        assert_eq!(plain(text), text);
    }
    assert_eq!(plain("1. a\n1. b\n1. c"), "1. a\n2. b\n3. c");
    assert_eq!(plain("1. a\n- b\n2. c"), "1. a\n\n• b\n\n2. c");
    assert_eq!(html("2. a\n5. b"), r#"<ol start="2"><li>a</li></ol><ol start="5"><li>b</li></ol>"#);
}

#[test]
fn am1_an_answer_that_is_only_a_number_is_visible() {
    for text in ["1024.", "8)", "0."] {
        assert_eq!((plain(text), html(text)), (text.to_owned(), format!("<p>{text}</p>")));
    }
}

#[test]
fn am1_nested_items_and_paragraphs_of_an_item_have_their_own_lines() {
    assert_eq!(plain("- tea\n    - green\n        - sencha"), "• tea\n   ◦ green\n      ◦ sencha");
    assert_eq!(plain("- one\n\n  two"), "• one\n   two");
}

#[test]
fn am3_a_preview_adds_no_delimiter_to_a_complete_text() {
    for text in ["*녹차*를 드세요", "*tea*pot", "tea_pot", r"tea\_pot", "12*34"] {
        assert_eq!(Content::markdown_preview(text).text, plain(text));
    }
}

#[tokio::test(start_paused = true)]
async fn ag1_a_burst_keeps_its_earlier_photos_and_its_repeated_texts() {
    let world = World::scripted();
    let handler = |bot: BotBuilder, _| {
        bot.on(Route::Any.gather(secs(1)), async |ctx| {
            let parts = ctx.messages().iter().map(|message| match message.received() {
                Received::File(file) => file.id,
                _ => message.text.clone(),
            });
            let text = parts.collect::<Vec<_>>().join("+");
            Ok(ctx.reply(text).await?)
        })
    };
    let a = world.start(handler).await;
    for id in ["front", "back"] {
        a.ann.sends(Received::File(File::new(MediaKind::Photo, id)), "").await;
    }
    a.ann.says("ok?").await.says("ok?").await.hears("front+back+ok?+ok?").await;
}

#[tokio::test(start_paused = true)]
async fn ag5_a_stop_command_with_the_bots_name_passes_waiting_messages_and_is_no_failure() {
    let world = World::new();
    let a = world.start(|bot, model| assistant(bot.failure_message("Sorry."), model)).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("Half");
    world.shows(&["Half"]).await;
    a.ann.says("wait").await.says("/stop@shop_bot").await;
    pass(2 * TICK).await;
    assert!(response.0.is_closed(), "the stop does not wait for the quiet period");
    world.ends_with(&["Half"]).await;
    assert_eq!(a.history_texts().await, ["hi", "Half", "wait"]);
    assert_eq!(world.model.calls(), 1);
}

#[tokio::test(start_paused = true)]
async fn as10_a_stop_before_the_first_text_leaves_no_empty_answer() {
    let world = World::new();
    let a = world.start(assistant).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("\n**");
    a.ann.says("/stop").await;
    world.ends_with(&[]).await;
    assert_eq!(a.history_texts().await, ["hi"]);
    assert_eq!((world.model.calls(), world.dead_letters().await), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn as10_a_stop_keeps_the_preview_of_an_interrupted_attempt() {
    for is_crash in [true, false] {
        let world = World::new();
        let a = world.start(assistant).await;
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write("The answer so far has two messages");
        let shown = ["The answer so far", "has two messages"];
        world.shows(&shown).await;
        pass(TICK).await;
        let b = world.start(assistant).await;
        match is_crash {
            true => a.coordinator.crash(),
            false => response.fail("connection reset"),
        }
        pass(TICK).await;
        b.ann.says("/stop").await;
        pass(secs(60)).await;
        assert_eq!(world.shown(), shown);
        assert_eq!(b.history_texts().await, ["hi"]);
    }
}

/// Returns the prompt after these turns. In a turn, `?a` adds a call, `!a` adds its result, and other words are replies.
async fn prompt_after(keep: usize, turns: &[&str]) -> String {
    let world = World::scripted();
    let handler = |bot: BotBuilder, _| {
        bot.keep_history(keep).on(Route::Any, async |ctx| {
            let text = ctx.text().to_owned();
            for word in text.split(' ') {
                match word.split_at(1) {
                    ("?", id) => ctx.add_to_history(HistoryEntry::tool_call(id, word))?,
                    ("!", id) => ctx.add_to_history(HistoryEntry::tool_result(id, word))?,
                    _ => ctx.reply(word).await?,
                }
            }
            Ok(())
        })
    };
    let a = world.start(handler).await;
    for turn in turns {
        a.ann.says(turn).await;
    }
    pass(secs(5)).await;
    let word = |past: PastMessage| match &past.entry {
        Some(entry) => entry.data().as_str().unwrap().to_owned(),
        None if past.role() == "user" => "user".to_owned(),
        None => past.text,
    };
    let words: Vec<_> = PastMessage::for_prompt(a.history().await).into_iter().map(word).collect();
    words.join(" ")
}

#[tokio::test(start_paused = true)]
async fn ah3_trimming_between_parallel_calls_leaves_no_result_without_its_call() {
    assert_eq!(prompt_after(3, &["?a ?b !a !b done"]).await, "done");
}

#[tokio::test(start_paused = true)]
async fn ah5_a_prompt_has_no_call_without_a_result() {
    assert_eq!(prompt_after(20, &["?a stopped", "next"]).await, "user stopped user next");
    // Some servers use the same id in every response.
    assert_eq!(prompt_after(20, &["?a", "?a !a"]).await, "user user ?a !a");
}

#[tokio::test(start_paused = true)]
async fn ah5_a_result_directly_follows_its_call_in_a_prompt() {
    let prompt = prompt_after(20, &["?a ?b sure", "!b !a done"]).await;
    assert_eq!(prompt, "user ?a !a ?b !b sure user done");
}

#[tokio::test(start_paused = true)]
async fn ah5_a_trimmed_prompt_has_no_call_before_its_first_user_message() {
    assert_eq!(prompt_after(5, &["?a !a done", "next"]).await, "done user next");
}
