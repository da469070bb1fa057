//! Every answer of a step is stored.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use botmesh::bot::{BotBuilder, Convo, ConvoError, Event, Flow, Next, Result};
use botmesh::store::{Authority, Expect, Op, RowKey, StoreExt, Table};
use botmesh::testing::MemoryHub;
use botmesh::types::Message;

use super::{At, FLOW, Rig, SECOND, ann, bot_with, idle};

async fn three_questions(c: &mut Convo<()>, second: &'static str) -> Result {
    let name = c.ask("Name?").await?;
    c.say("Thanks.").await?;
    let count: u32 = c.ask(second).parse("A number, please.").await?;
    let drink = c.ask("Drink?").choice([("Tea", "tea"), ("Milk", "milk")]).await?;
    Ok(c.say(format!("{count} {drink} for {name}.")).await?)
}

fn form(second: &'static str) -> BotBuilder {
    bot_with(Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        three_questions(c, second).await?;
        c.end()
    }))
}

async fn at_third_question(mut rig: Rig) -> Rig {
    rig.say("start", &["Name?"]).await;
    rig.say("Ann", &["Thanks.", "Count?"]).await;
    rig.say("2", &["Drink?"]).await;
    rig
}

#[tokio::test(start_paused = true)]
async fn da1_a_step_continues_at_each_of_its_questions() {
    let mut rig = Rig::start(form("Count?")).await;
    for (answer, replies) in [
        ("start", &["Name?"][..]),
        ("Ann", &["Thanks.", "Count?"]),
        ("many", &["A number, please."]),
        ("2", &["Drink?"]),
        ("/help", &["Help.", "Drink?"]),
    ] {
        rig.say(answer, replies).await;
        rig.deploy(form("Count?")).await;
    }
    rig.user().taps("Milk").await;
    rig.after(0, &["2 milk for Ann."]).await;
    assert_eq!((rig.checkpoint().await, rig.errors()), (None, vec![]));
}

#[tokio::test(start_paused = true)]
async fn da1_validators_and_recorded_calls_do_not_run_again_for_ten_answers() {
    let runs = Arc::new([const { AtomicU32::new(0) }; 3]);
    let bot = || {
        let runs = runs.clone();
        let flow = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
            let mut sum = 0;
            for n in 0..10 {
                let (checks, verifies, calls) = (runs.clone(), runs.clone(), runs.clone());
                let question = c.ask(format!("Q{n}")).parse::<u32>("").check(move |_| {
                    checks[0].fetch_add(1, SeqCst);
                    Ok::<_, String>(())
                });
                let question = question.verify(async move |_: &u32| {
                    verifies[1].fetch_add(1, SeqCst);
                    Ok::<_, String>(())
                });
                sum += question.await?;
                c.once("log", async move |_| Result::<_>::Ok(calls[2].fetch_add(1, SeqCst)))
                    .await?;
            }
            c.say(format!("Sum {sum}")).await?;
            c.end()
        });
        bot_with(flow).unload_after(SECOND)
    };
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Q0"]).await;
    for n in 1..10 {
        rig.say(&n.to_string(), &[&format!("Q{n}")]).await;
        rig.pass(3).await;
        assert_eq!(rig.bot().chats_in_memory(), 0);
    }
    rig.say("10", &["Sum 55"]).await;
    assert_eq!(runs.each_ref().map(|count| count.load(SeqCst)), [10; 3]);
    assert_eq!(rig.count(|event| matches!(event, Event::CallUnused { .. })), 0);
}

#[tokio::test(start_paused = true)]
async fn da1_timeouts_exhausted_attempts_and_the_language_are_replayed() {
    async fn step(_: At, c: &mut Convo<()>) -> Result<Next<At>> {
        let sure = c.ask("Sure?").confirm().timeout(30 * SECOND).await?;
        let count = c.ask("Count?").parse::<u32>("Again.").attempts(2).await;
        let gave_up = matches!(count, Err(ConvoError::AttemptsExhausted { attempts: 2 }));
        let last = c.ask("Last?").await?;
        c.say(format!("{sure:?} {gave_up} {last}")).await?;
        c.end()
    }
    let bot = || bot_with(Flow::new(FLOW, step));
    let mut rig = Rig::start(bot()).await;
    let start = Message { lang: Some("de".to_owned()), ..Message::text("m", ann(), "start") };
    rig.bot().link().deliver(vec![start]).await.unwrap();
    rig.after(1, &["Sure?"]).await;
    rig.deploy(bot()).await;
    rig.after(30, &["Count?"]).await;
    for (answer, reply) in [("a", "Again."), ("b", "Last?"), ("c", "None true c")] {
        rig.deploy(bot()).await;
        rig.say(answer, &[reply]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn da1_a_crash_after_a_later_answer_repeats_no_reply_and_a_dead_answer_is_asked_for_again() {
    let bot = |hangs: bool| {
        let flow = Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
            let (first, second) = (c.ask("First?").await?, c.ask("Second?").await?);
            c.say("Working.").await?;
            c.sleep(SECOND).await?;
            if hangs {
                std::future::pending::<()>().await;
            }
            if second == "poison" {
                return Err("the answer is poisonous".into());
            }
            c.say(format!("{first} {second}")).await?;
            c.end()
        });
        bot_with(flow).retry_if(|_, _| false)
    };
    let mut rig = Rig::start(bot(true)).await;
    rig.say("start", &["First?"]).await;
    rig.say("a", &["Second?"]).await;
    rig.say("poison", &[]).await;
    rig.after(2, &["Working."]).await;
    rig.crash().await;
    rig.deploy(bot(false)).await;
    rig.after(3, &[]).await;
    let letters = rig.bot().store().dead_letters().await.unwrap();
    assert!(rig.bot().store().discard_dead_letter(letters[0].ticket).await.unwrap());
    rig.say("b", &[]).await;
    rig.after(2, &["Working.", "a b"]).await;
}

#[tokio::test(start_paused = true)]
async fn da2_a_changed_question_drops_its_answer_and_retains_the_earlier_ones() {
    let mut rig = at_third_question(Rig::start(form("Count?")).await).await;
    rig.deploy(form("How many?")).await;
    rig.say("tea", &["Thanks.", "How many?"]).await;
    assert_eq!(rig.count(|event| matches!(event, Event::AnswersDropped { count: 1, .. })), 1);
    // An answer to the open question does not count for a new text either.
    rig.deploy(form("Number?")).await;
    rig.say("3", &["Thanks.", "Number?"]).await;
    rig.say("4", &["Drink?"]).await;
    rig.say("tea", &["4 tea for Ann."]).await;
}

#[tokio::test(start_paused = true)]
async fn da2_a_step_that_no_longer_asks_sends_its_replies_and_the_message_is_routed() {
    let mut rig = at_third_question(Rig::start(form("Count?")).await).await;
    let shorter = Flow::new(FLOW, async |_: At, c: &mut Convo<()>| {
        let name = c.ask("Name?").await?;
        c.say(format!("Sold out, {name}.")).await?;
        c.end()
    });
    rig.deploy(bot_with(shorter)).await;
    rig.say("tea", &["Sold out, Ann.", "Routed."]).await;
}

#[tokio::test(start_paused = true)]
async fn da3_a_large_answer_is_stored_outside_the_checkpoint() {
    let bot = || form("Count?").unload_after(SECOND);
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Name?"]).await;
    rig.say(&"n".repeat(200_000), &["Thanks.", "Count?"]).await;
    rig.pass(3).await;
    rig.say("2", &["Drink?"]).await;
    assert!(rig.checkpoint().await.unwrap().to_string().len() < 1_000);
    rig.deploy(bot()).await;
    rig.say("/help", &["Help.", "Drink?"]).await;
    assert!(rig.has_row("botmesh.pages/").await);
    rig.say("cancel", &["Canceled."]).await;
    assert!(!rig.has_row("botmesh.pages/").await && rig.errors().is_empty());
}

fn single_function() -> BotBuilder {
    bot_with(Flow::from_fn(FLOW, async |c: &mut Convo<()>| three_questions(c, "Count?").await))
}

#[tokio::test(start_paused = true)]
async fn da4_a_persistent_single_function_resumes() {
    let mut rig = Rig::start(single_function()).await;
    for (answer, replies) in [
        ("start", &["Name?"][..]),
        ("Ann", &["Thanks.", "Count?"]),
        ("2", &["Drink?"]),
        ("tea", &["2 tea for Ann."]),
    ] {
        rig.say(answer, replies).await;
        rig.deploy(single_function()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn da5_no_log_is_written_before_the_upgrade_and_earlier_answers_are_stored_after_it() {
    let bots: [fn() -> BotBuilder; 2] = [|| form("Count?"), single_function];
    for (bot, is_stub) in bots.into_iter().zip([false, true]) {
        let mut rig = Rig::start_on(MemoryHub::before_upgrade, bot()).await;
        rig.say("start", &["Name?"]).await;
        rig.say("Ann", &["Thanks.", "Count?"]).await;
        let stored = rig.checkpoint().await.unwrap();
        assert_eq!((stored.get("log"), stored.get("stub").is_some()), (None, is_stub));
        rig.hub.upgrade();
        idle().await;
        rig.say("2", &["Drink?"]).await;
        rig.deploy(bot()).await;
        rig.say("tea", &["2 tea for Ann."]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn da5_a_checkpoint_of_an_earlier_release_resumes_past_a_sleep() {
    let bot = || {
        bot_with(Flow::new(FLOW, async |_: At, c: &mut Convo<()>| {
            c.sleep(20 * SECOND).await?;
            three_questions(c, "Count?").await?;
            c.end()
        }))
    };
    let mut rig = Rig::start(bot()).await;
    let value = br#"{"format":1,"flow":"flow","fingerprint":"f","version":1,"conversation":"m1.7",
        "step":"First","visit":1,"state":null,"sends":1,"waits":{"question":0}}"#;
    let row = RowKey::new(Table::Checkpoint, ann().to_string());
    let put = Op::Put { row, value: value.to_vec(), expect: Expect::Any, ttl_ms: None };
    rig.bot().store().commit(Authority::Nobody, vec![put]).await.unwrap();
    rig.say("Ann", &["Thanks.", "Count?"]).await;
    rig.deploy(bot()).await;
    rig.say("2", &["Drink?"]).await;
}
