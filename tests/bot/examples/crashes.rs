//! The bot of every example passes a crash test. `first_bot` and `payment` contain their own, and that of `assistant`
//! is in `tests/bot/assistant/shop.rs`.

#![allow(dead_code, reason = "the `main` function of an example is not called here")]

use std::time::Duration;

use botmesh::bot::{BotBuilder, Coordination};
use botmesh::jiff::ToSpan;
use botmesh::testing::{CrashTest, MemoryCoordinator, MemoryHub};
use botmesh::types::ChatKey;

use super::restaurant;

#[path = "../../../examples/discord.rs"]
mod discord;
#[path = "../../../examples/echo.rs"]
mod echo;
#[path = "../../../examples/email.rs"]
mod email;
#[path = "../../../examples/handover.rs"]
mod handover;
#[path = "../../../examples/matrix.rs"]
mod matrix;
#[path = "../../../examples/messenger.rs"]
mod messenger;
#[path = "../../../examples/mount_in_axum.rs"]
mod mount_in_axum;
#[path = "../../../examples/order_flow.rs"]
mod order_flow;
#[path = "../../../examples/payment.rs"]
mod payment;
#[path = "../../../examples/remote.rs"]
mod remote;
#[path = "../../../examples/scheduler.rs"]
mod scheduler;
#[path = "../../../examples/slack.rs"]
mod slack;
#[path = "../../../examples/survey.rs"]
mod survey;
#[path = "../../../examples/telegram.rs"]
mod telegram;
#[path = "../../../examples/three_nodes.rs"]
mod three_nodes;
#[path = "../../../examples/webchat.rs"]
mod webchat;
#[path = "../../../examples/webhook.rs"]
mod webhook;
#[path = "../../../examples/whatsapp.rs"]
mod whatsapp;
#[path = "../../../examples/whatsapp_web.rs"]
mod whatsapp_web;

type Handlers = fn(BotBuilder) -> BotBuilder;

fn test(bot: impl Fn(BotBuilder) -> BotBuilder + 'static, messages: &[&str]) -> CrashTest {
    let test = CrashTest::new(move |builder, _| bot(builder));
    messages.iter().fold(test, |test, text| test.says("ann", text))
}

fn last_reply(test: &CrashTest) -> String {
    test.run().replies.pop().unwrap()
}

#[test]
fn dk1_the_examples_without_a_flow_pass() {
    let bots: [(Handlers, &str); 13] = [
        (discord::handlers, "You said: hi"),
        (echo::handlers, "echo: hi"),
        (email::handlers, "You wrote \"hi\" about \"\"."),
        (matrix::handlers, "You said: hi"),
        (messenger::handlers, "chat received: hi"),
        (mount_in_axum::handlers, "echo: hi"),
        (remote::handlers, "echo: hi"),
        (slack::handlers, "You said: hi"),
        (telegram::handlers, "You said: hi"),
        (webchat::handlers, "echo: hi"),
        (webhook::handlers, "echo: hi"),
        (whatsapp::handlers, "You said: hi"),
        (whatsapp_web::handlers, "You said: hi"),
    ];
    for (bot, reply) in bots {
        assert_eq!(last_reply(&test(bot, &["hi"])), reply);
    }
}

#[test]
fn dk1_order_flow_passes() {
    let test = test(order_flow::handlers, &["order", "tea", "many", "3", "7 Elm", "yes"]);
    assert_eq!(last_reply(&test), "3 × tea to 7 Elm: on its way.");
}

#[test]
fn dk1_three_nodes_passes() {
    assert_eq!(last_reply(&test(three_nodes::handlers, &["hi", "Ann", "20"])), "Ann, 20: noted.");
}

#[test]
fn dk1_survey_passes_with_its_timeout() {
    let test = test(survey::flows, &["survey", "Ann", "Graz", "20", "red"]);
    let test = test.advance(Duration::from_secs(3)).says("ann", "cat").says("ann", "yes");
    let replies = test.run().replies;
    assert_eq!(replies[5], "5. Take your time: which pet?");
    assert_eq!(replies.last().unwrap(), "Summary: Ann, Graz, 20, red, cat.");
}

/// The example shows one conversation that survives a crash, and one that does not.
#[test]
fn dk1_handover_passes_only_with_its_forwarded_flow() {
    let bot = |builder| {
        let options = Coordination::new(MemoryCoordinator::new(&MemoryHub::new(), "replaced"));
        handover::handlers(builder).coordination(options.handover(handover::handover()))
    };
    let trip = test(bot, &["trip", "Graz", "Ring 1"]);
    assert_eq!(last_reply(&trip), "On the way to Ring 1, Graz.");
    let failure = test(bot, &["feedback", "5"]).try_run().unwrap_err().to_string();
    assert!(failure.contains("expected: \"Why?\""), "{failure}");
}

#[test]
fn dk1_scheduler_passes() {
    let bot = |builder| scheduler::jobs(builder, "test", ChatKey::new("chat", "team"));
    let test = test(bot, &[]).advance(Duration::from_secs(25 * 3_600)).says("team", "tea");
    assert_eq!(test.run().replies, ["What are your plans for today?", "Noted."]);
}

#[test]
fn dk1_restaurant_passes() {
    let today = restaurant::today().unwrap();
    let day = today.checked_add(3.days()).unwrap().to_string();
    let bot = |builder| restaurant::restaurant(builder, Some(ChatKey::new("chat", "staff")));
    let booking = test(bot, &["book", &day, "19:00", "4", "Ann", "+43 1"]).taps("ann", "Time");
    let booking = booking.taps("ann", "20:00").says("ann", "yes");
    let result = booking.says("staff", &format!("/list {day}")).try_run();
    // The example offers days by the real calendar, so its buttons change at midnight.
    if restaurant::today().unwrap() == today {
        let replies = result.unwrap_or_else(|failure| panic!("{failure}")).replies;
        assert!(replies.last().unwrap().ends_with("20:00: Ann, 4 guests, +43 1"), "{replies:?}");
    }
    let handoff = test(bot, &["person", "A terrace?"]).says("staff", "/answer chat:ann Yes.");
    let replies = handoff.says("staff", "/done chat:ann").says("ann", "book").run().replies;
    assert_eq!(replies[1..], ["Yes.", "Which day?", "chat:ann: A terrace?"]);
}
