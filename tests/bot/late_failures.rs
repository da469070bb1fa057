//! Failures that a platform reports after it has accepted a reply.

use std::sync::Arc;

use async_trait::async_trait;
use botmesh::bot::{Bot, BotBuilder, Event, Events, ReplyError, Route, RuntimeError};
use botmesh::provider::{
    Batch, Capabilities, Closed, Delivery, Link, Notice, Provider, ProviderError, Receipt,
    ReceiptState, SendError, SentId, Webhook,
};
use botmesh::testing::MemoryHub;
use botmesh::types::{ChatKey, Message};
use serde_json::{Value, json};

use super::email::{email, hand_in};
use super::meta::{ACCOUNT, change, envelope, message, post, start, status, whatsapp};
use super::rejected_questions::{flows, question_ended};
use super::support::{Bots, next_event, until};
use support::graph_api::GraphApi;
use support::smtp::{Smtp, field, mail};

fn echo(bot: BotBuilder) -> BotBuilder {
    bot.on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

async fn says(bot: &Bot, id: &str, text: &str) {
    let body = envelope(vec![change(vec![message(id, "491", text)], vec![])]);
    assert_eq!(post(bot, "wa", &body).await, 200);
}

/// Returns the `failed` status for the `n`th message, from 1, with its callback data.
fn failed(graph: &GraphApi, n: usize, code: u64) -> Value {
    let mut failed = status(&format!("wamid.out{n}"), "failed");
    failed["errors"] = json!([{ "code": code, "title": "Failed" }]);
    failed["biz_opaque_callback_data"] =
        graph.calls()[n - 1].body["biz_opaque_callback_data"].clone();
    failed
}

async fn reports(bot: &Bot, statuses: Vec<Value>) {
    assert_eq!(post(bot, "wa", &envelope(vec![change(vec![], statuses)])).await, 200);
}

/// Merges the events of several replicas until one reports a failed reply.
async fn send_error(replicas: &mut [Events]) -> (String, SendError) {
    let pick = |event: &Event| match event {
        Event::Error { error, .. } => match &**error {
            RuntimeError::Send { id, source: ReplyError::Provider(source), .. } => {
                Some((id.clone(), source.clone()))
            }
            _ => None,
        },
        _ => None,
    };
    let waits = replicas.iter_mut().map(|events| Box::pin(next_event(events, pick)));
    futures_util::future::select_all(waits).await.0
}

async fn undelivered_texts(bot: &Bot) -> Vec<String> {
    let all = bot.handle().undelivered().await.unwrap();
    all.into_iter().map(|reply| reply.content.text).collect()
}

#[tokio::test]
async fn w10_a_failed_status_is_reported_once_after_the_sender_has_stopped_and_can_be_retried() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let a = start(&hub, whatsapp(&graph), echo).await;
    a.handle().post(&whatsapp(&graph).chat(ACCOUNT, "491"), "Reminder").await.unwrap();
    until("the post is sent", || graph.calls().len() == 1).await;
    a.stop().await.unwrap();
    let b = start(&hub, whatsapp(&graph), echo).await;
    let events = b.events();
    let mut resent = failed(&graph, 1, 131_047);
    resent["id"] = "wamid.copy".into();
    // WhatsApp can name the recipient differently than the send did.
    resent["recipient_id"] = "4901".into();
    for status in [failed(&graph, 1, 131_047), failed(&graph, 1, 131_047), resent] {
        reports(&b, vec![status]).await;
    }
    let (id, error) = send_error(&mut [events]).await;
    assert!(matches!(error, SendError::WindowClosed { .. }), "{error}");
    assert_eq!(graph.calls()[0].body["biz_opaque_callback_data"], id.as_str());
    says(&b, "m1", "hi").await;
    until("the chat's earlier turns have ended", || graph.calls().len() == 2).await;
    assert_eq!(undelivered_texts(&b).await, ["Reminder"]);
    assert!(b.handle().redeliver(&id).await.unwrap());
    until("the post is resent", || graph.calls().len() == 3).await;
    assert_eq!(graph.texts()[2], "Reminder");
}

#[tokio::test]
async fn w10_a_status_without_callback_data_reaches_the_replica_that_sent_the_part() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let a = start(&hub, whatsapp(&graph), echo).await;
    says(&a, "m1", &format!("{} tail", "x".repeat(4_090))).await;
    until("both parts are sent", || graph.calls().len() == 2).await;
    let b = start(&hub, whatsapp(&graph), echo).await;
    let mut events = [a.events(), b.events()];
    let mut status = failed(&graph, 2, 131_053);
    status.as_object_mut().unwrap().remove("biz_opaque_callback_data");
    reports(&b, vec![status]).await;
    let (_, error) = send_error(&mut events).await;
    assert!(matches!(&error, SendError::Refused { why } if why.contains("131053")), "{error}");
    assert_eq!(undelivered_texts(&b).await, graph.texts()[1..]);
}

#[tokio::test]
async fn w10_a_failure_of_an_unknown_message_is_reported_and_one_after_delivery_is_not() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let a = start(&hub, whatsapp(&graph), echo).await;
    let mut events = a.events();
    says(&a, "m1", "hi").await;
    until("the reply is sent", || graph.calls().len() == 1).await;
    let statuses = vec![
        status("wamid.out1", "delivered"),
        failed(&graph, 1, 131_000),
        status("other", "failed"),
    ];
    reports(&a, statuses).await;
    let error = next_event(&mut events, |event| match event {
        Event::Error { error, .. } => Some(error.clone()),
        _ => None,
    });
    let error = error.await;
    assert!(
        matches!(&*error, RuntimeError::UnknownReplyFailed { sent, .. } if sent == "other"),
        "{error}"
    );
    assert_eq!(undelivered_texts(&a).await, [""; 0]);
}

#[tokio::test]
async fn w11_a_message_in_the_same_request_does_not_answer_a_question_that_failed_in_a_group() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let a = start(&hub, whatsapp(&graph), flows).await;
    let mut events = a.events();
    let in_group = |id: &str, text: &str| {
        let mut sent = message(id, "491", text);
        sent["group_id"] = "5".into();
        sent
    };
    post(&a, "wa", &envelope(vec![change(vec![in_group("m1", "stored")], vec![])])).await;
    until("the question is sent", || graph.calls().len() == 1).await;
    let mut status = failed(&graph, 1, 131_026);
    status["recipient_id"] = "5".into();
    post(&a, "wa", &envelope(vec![change(vec![in_group("m2", "hello")], vec![status])])).await;
    question_ended(&mut events).await;
    until("the message is routed", || graph.calls().len() == 3).await;
    assert_eq!(graph.texts(), ["Name?", "Sorry.", "echo: hello"]);
}

#[tokio::test]
async fn w11_a_step_receives_the_error_after_a_failover() {
    let (hub, graph) = (MemoryHub::new(), GraphApi::start().await);
    let a = start(&hub, whatsapp(&graph), flows).await;
    says(&a, "m1", "stored").await;
    says(&a, "m2", "Ann").await;
    until("the second question is sent", || graph.calls().len() == 2).await;
    a.stop().await.unwrap();
    let b = start(&hub, whatsapp(&graph), flows).await;
    reports(&b, vec![failed(&graph, 2, 131_026)]).await;
    says(&b, "m3", "Graz").await;
    until("the message is routed", || graph.calls().len() == 4).await;
    assert_eq!(graph.texts(), ["Name?", "City?", "No city.", "echo: Graz"]);
}

fn receipt(chat: &ChatKey, sent: &str) -> Receipt {
    let (chat, sent, why) = (chat.clone(), sent.to_owned(), Some("no such number".to_owned()));
    Receipt { chat, sent, state: ReceiptState::Failed, at_ms: 1, why, watermark: false }
}

#[tokio::test]
async fn w11_a_late_failure_interrupts_only_the_question_that_is_still_open() {
    for flow in ["stored", "memory"] {
        let mut bots = Bots::new();
        let a = bots.start(flows).await;
        let ann = a.provider.user("ann");
        ann.says(flow).await.hears("Name?").await.says("Ann").await.hears("City?").await;
        let b = bots.start(flows).await;
        let fails = async |n: usize| {
            let batch = Batch {
                receipts: vec![receipt(ann.chat(), &ann.heard()[n].id)],
                ..Batch::default()
            };
            batch.take("x", &b.bot.link(), &*b.bot.store()).await.unwrap();
        };
        let mut events = [a.bot.events(), b.bot.events()];
        fails(0).await;
        send_error(&mut events).await;
        fails(1).await;
        ann.hears("No city.").await;
        ann.says("Graz").await.hears("echo: Graz").await;
        assert_eq!(undelivered_texts(&a.bot).await.len(), 2, "{flow}");
    }
}

/// A provider whose platform reports the failure before it responds to the send.
#[derive(Clone, Default)]
struct Hasty(Arc<std::sync::OnceLock<Link>>);

#[async_trait]
impl Provider for Hasty {
    fn id(&self) -> &str {
        "sms"
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: false, listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.0.get().unwrap().notice("sms", Notice::Receipt(receipt(&delivery.chat, "SM1")));
        for _ in 0..200 {
            tokio::task::yield_now().await;
        }
        Ok(SentId("SM1".to_owned()))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

#[tokio::test]
async fn w10_a_custom_providers_receipt_may_precede_the_response_with_or_without_durability() {
    for durable in [true, false] {
        let provider = Hasty::default();
        let mut builder = echo(Bot::builder()).provider(provider.clone());
        if durable {
            let store = MemoryHub::new().store(MemoryHub::default_prefix());
            let coordination =
                botmesh::bot::Coordination::new(store.coordinator(Default::default()));
            builder = builder.store(store).coordination(coordination);
        }
        let bot = builder.build().await.unwrap();
        bot.start().await.unwrap();
        let events = bot.events();
        let link = provider.0.get_or_init(|| bot.link());
        link.deliver(vec![Message::text("m", ChatKey::new("sms", "ann"), "hi")]).await.unwrap();
        send_error(&mut [events]).await;
        assert_eq!(undelivered_texts(&bot).await, ["echo: hi"]);
    }
}

#[tokio::test]
async fn w10_a_bounce_makes_its_reply_undelivered_and_a_delay_warning_does_not() {
    let smtp = Smtp::start().await;
    let provider = email().smtp(smtp.server());
    let a = super::email::start(&MemoryHub::new(), provider.clone(), echo).await;
    let mut events = [a.bot.events()];
    for text in ["one", "two", "three"] {
        let raw = mail("ann@a.example", &format!("{text}@a.example"), "s", text);
        hand_in(&provider, raw.as_bytes()).await.unwrap();
    }
    until("the replies are sent", || smtp.taken().len() == 3).await;
    let report = |n: usize, action: &str| {
        format!(
            "From: MAILER-DAEMON@mx.example\r\nContent-Type: multipart/report; boundary=r\r\n\r\n\
             --r\r\nContent-Type: message/delivery-status\r\n\r\nFinal-Recipient: rfc822; fwd@b.example\r\n\
             Action: {action}\r\nDiagnostic-Code: smtp; 550 5.1.1\r\n user unknown\r\n\r\n\
             --r\r\nContent-Type: message/rfc822\r\n\r\n{}\r\n--r--\r\n",
            smtp.taken()[n].raw
        )
    };
    for raw in [report(0, "delayed"), report(1, "failed"), report(1, "failed")] {
        hand_in(&provider, raw.as_bytes()).await.unwrap();
    }
    let (_, error) = send_error(&mut events).await;
    assert!(error.to_string().contains("550 5.1.1 user unknown"), "{error}");
    let exim = format!(
        "From: Mailer-Daemon@mx.example\r\nX-Failed-Recipients: ann@a.example\r\n\r\n\
         This is a copy of the message.\r\n\r\nMessage-ID: {}\r\n",
        field(&smtp.taken()[2].raw, "Message-ID").unwrap()
    );
    hand_in(&provider, exim.as_bytes()).await.unwrap();
    send_error(&mut events).await;
    let mut texts = undelivered_texts(&a.bot).await;
    texts.sort();
    assert_eq!(texts, ["echo: three", "echo: two"]);
}
