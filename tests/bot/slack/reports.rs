//! Bugs that were reported against other Slack bots and libraries.
//!
//! These reports are covered in the other files:
//! - spacedriveapp/spacebot#73: a message with a file is dropped, and its download lacks the token (SL6).
//! - NousResearch/hermes-agent#16281: the login page is taken for the file (SL6).
//! - slackapi/node-slack-sdk#2260: the next message appears before an uploaded file (SL6).
//! - vercel/chat#637: the rest of an answer is lost if Slack closes the stream (SL7).
//! - botpress/botpress#15162: a tap in a thread goes to the channel's conversation (SL4).
//! - F3-Nation/archive-slackblast#64: a long edit fails with `msg_too_long` (SL5).

use super::*;

/// slackapi/bolt-js#2115
#[tokio::test]
async fn sl6_a_file_can_be_sent_to_a_users_id() {
    let world = World::new().await;
    let replica = world.start_echo().await;
    replica.post("U1", Content::document(b"text".to_vec()).caption("report").tagged("r")).await;
    world.shows("D1", &["report"]).await;
    replica.post("U1", Content::deleting("r")).await;
    world.shows("D1", &[]).await;
}

/// lyft/omnibot#32
#[tokio::test]
async fn sl4_a_pasted_command_can_contain_no_break_spaces() {
    let world = World::new().await;
    let routes = |bot: BotBuilder| {
        bot.require_mention()
            .command("order", async |ctx| Ok(ctx.reply(format!("[{}]", ctx.args())).await?))
    };
    let _replica = world.start(world.socket_mode(), routes).await;
    world.api.says("C1", "U1", "<@UBOT>\u{a0}/order\u{a0}tea");
    world.shows("C1", &["[tea]"]).await;
}

/// lyft/omnibot#90
#[tokio::test]
async fn sl4_slackbot_gets_no_answer_although_it_has_no_bot_id() {
    let world = World::new().await;
    let _replica = world.start_echo().await;
    world.api.says("D1", "USLACKBOT", "I searched for that in our Help Center");
    world.api.says("D1", "U1", "hi");
    world.shows("D1", &["echo: hi"]).await;
}

/// integrations/slack#1709
#[tokio::test]
async fn sl2_a_retried_request_is_answered_once_even_if_it_is_the_first_to_arrive() {
    let world = World::new().await;
    let replica = world.start(world.events_api(), world.echo()).await;
    let event = |text| request(&world.api.event(world.api.message("D1", "U1", text)));
    let mut retry = event("retried");
    retry.headers.push(("x-slack-retry-num".into(), "1".into()));
    for request in [retry.clone(), retry, event("end")] {
        assert_eq!(replica.http(request).await.status, 200);
    }
    world.shows("D1", &["echo: retried", "echo: end"]).await;
}
