//! An answer counts only for the question that the user saw.

use botmesh::bot::{BotBuilder, Convo, Flow};
use botmesh::types::Message;

use super::{At, DAY, FLOW, Rig, ann, bot_with, idle};

/// The question's text, its id and its `about`.
type Question = (&'static str, Option<&'static str>, Option<u32>);

/// With a timeout, the checkpoint of the first question has a log.
fn shop((text, id, about): Question, has_timeout: bool) -> BotBuilder {
    bot_with(Flow::new(FLOW, async move |_: At, c: &mut Convo<()>| {
        let mut ask = c.ask(text).confirm();
        if let Some(id) = id {
            ask = ask.id(id);
        }
        if let Some(about) = about {
            ask = ask.about(&about);
        }
        let agreed = if has_timeout { ask.timeout(DAY).await? == Some(true) } else { ask.await? };
        c.ask("Where to?").await?;
        c.say(format!("{agreed}")).await?;
        c.end()
    }))
}

/// Deploys `new` while `old` is open, and after `old` was answered.
async fn check_deploy(old: Question, new: Question, is_same: bool) {
    for (has_timeout, is_answered) in [(false, false), (true, false), (false, true)] {
        let mut rig = Rig::start(shop(old, has_timeout)).await;
        rig.say("start", &[old.0]).await;
        if is_answered {
            rig.say("yes", &["Where to?"]).await;
        }
        rig.deploy(shop(new, has_timeout)).await;
        if !is_same {
            rig.say("yes", &[new.0]).await;
            rig.say("no", &["Where to?"]).await;
        } else if !is_answered {
            rig.say("yes", &["Where to?"]).await;
        }
        rig.deploy(shop(new, has_timeout)).await;
        rig.say("Graz", &[&is_same.to_string()]).await;
        assert_eq!(rig.errors(), [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn da8_a_changed_first_question_is_asked_again() {
    check_deploy(("Pay 10?", None, None), ("Pay 90?", None, None), false).await;
    check_deploy(("Keep it?", None, None), ("Delete it?", None, None), false).await;
}

#[tokio::test(start_paused = true)]
async fn da8_a_double_tap_on_the_old_question_does_not_answer_the_new_one() {
    for (has_timeout, first) in [(false, "yes"), (true, "yes"), (false, "/help"), (true, "/help")] {
        let mut rig = Rig::start(shop(("Pay?", Some("pay"), Some(10)), has_timeout)).await;
        rig.say("start", &["Pay?"]).await;
        let old = rig.user().heard().pop().unwrap();
        rig.deploy(shop(("Pay?", Some("pay"), Some(90)), has_timeout)).await;
        rig.user().says(first).await.taps_in(&old, "Yes").await;
        idle().await;
        let replies = rig.new_replies().join(" ");
        assert!(replies.contains("Pay?") && !replies.contains("Where to?"), "{replies}");
        rig.say("yes", &["Where to?"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn da8_the_language_of_yes_and_no_does_not_change_a_question() {
    let bot = || shop(("Pay 10?", None, None), false);
    let mut rig = Rig::start(bot()).await;
    rig.say("start", &["Pay 10?"]).await;
    rig.deploy(bot()).await;
    let mut answer = Message::text("m-de", ann(), "ja");
    answer.lang = Some("de".into());
    rig.bot().link().deliver(vec![answer]).await.unwrap();
    rig.after(0, &["Where to?"]).await;
}

#[tokio::test(start_paused = true)]
async fn da9_an_id_frees_the_wording_but_not_the_subject() {
    let pay = Some("pay");
    for (old, new, is_same) in [
        (("Pay 10?", pay, None), ("That is 10. OK?", pay, None), true),
        (("Pay 10?", pay, None), ("Pay 90?", pay, None), false),
        (("Pay 10?", pay, None), ("Pay 10?", Some("tip"), None), false),
        (("Pay 10 at 9:00?", pay, Some(10)), ("Pay 10 at 9:01?", pay, Some(10)), true),
        (("Pay?", pay, Some(10)), ("Pay?", pay, Some(90)), false),
        (("Pay?", None, Some(10)), ("Pay?", None, Some(90)), false),
        (("Pay?", None, Some(10)), ("Refund?", None, Some(10)), false),
        (("Pay 10?", None, None), ("Pay 10?", pay, Some(10)), true),
        (("Pay 10?", None, None), ("Pay 90?", pay, Some(90)), false),
        (("Pay 10?", pay, Some(10)), ("Pay 10?", None, None), true),
    ] {
        check_deploy(old, new, is_same).await;
    }
}

#[tokio::test(start_paused = true)]
async fn da10_only_a_question_without_an_id_fails_at_its_third_difference_in_a_row() {
    for id in [None, Some("pay")] {
        let bot = |text| shop((text, id, None), false).failure_message("Sorry.");
        let mut rig = Rig::start(bot("Pay 1?")).await;
        rig.say("start", &["Pay 1?"]).await;
        // The replay that matches resets the count.
        for (text, reply) in [
            ("Pay 2?", "Pay 2?"),
            ("Pay 2?", "Where to?"),
            ("Pay 3?", "Pay 3?"),
            ("Pay 4?", "Pay 4?"),
            ("Pay 5?", id.map_or("Sorry.", |_| "Pay 5?")),
        ] {
            rig.deploy(bot(text)).await;
            rig.say("yes", &[reply]).await;
        }
        assert_eq!(rig.errors().concat().contains("give the question an `id`"), id.is_none());
        rig.say("yes", &[id.map_or("Routed.", |_| "Where to?")]).await;
    }
}
