//! Wrong tokens, missing scopes, revoked apps and rate limits.

use botmesh::clock::Clock;
use botmesh::provider::Provider;

use super::*;

/// Lets the bot restart its provider several times, and checks that nothing more is reported or requested.
async fn stays_quiet(world: &World) {
    let (calls, until) =
        (world.api.workspace().calls.len(), world.clock.now() + Duration::from_secs(7));
    world.until("the provider was restarted", || world.clock.now() > until).await;
    assert_eq!(world.errors().len(), 1, "{:#?}", world.errors());
    assert!(world.api.workspace().calls.len() <= calls + 2);
}

#[tokio::test]
async fn sl8_a_wrong_bot_token_is_reported_once() {
    let world = World::new().await;
    let slack = Slack::socket_mode("slack", "xoxb-wrong", APP_TOKEN).base_url(&world.api.url);
    let _replica = world.start(slack, world.echo()).await;
    assert!(world.error().await.contains("invalid_auth; set `token` to the Bot User OAuth Token"));
    stays_quiet(&world).await;
    assert_eq!(world.api.workspace().opened, 0);
}

#[tokio::test]
async fn sl8_a_wrong_app_token_is_reported_once() {
    let world = World::new().await;
    world.api.workspace().missing_scopes.insert("connections:write");
    let _replica = world.start_echo().await;
    assert!(world.error().await.contains("an app-level token with the scope connections:write"));
    stays_quiet(&world).await;
}

#[tokio::test]
async fn sl8_turning_off_socket_mode_is_reported_once() {
    let world = World::new().await;
    let _replica = world.start_echo().await;
    world.until("it connects", || world.api.connections() == 1).await;
    world.api.disconnect("link_disabled");
    assert!(world.error().await.contains("enable it on the app's Socket Mode page"));
    stays_quiet(&world).await;
}

#[tokio::test]
async fn sl8_an_uninstalled_app_is_reported_once() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    world.until("it connects", || api.connections() == 1).await;
    api.workspace().is_uninstalled = true;
    api.emit(json!({ "type": "tokens_revoked", "tokens": { "bot": [BOT] } }));
    api.emit(json!({ "type": "app_uninstalled" }));
    assert!(world.error().await.contains("reinstall the app and set `token`"));
    stays_quiet(&world).await;
}

#[tokio::test]
async fn sl8_replies_wait_for_a_missing_scope() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    api.workspace().missing_scopes.insert("chat:write");
    (0..5).for_each(|n| drop(api.says(&format!("D{n}"), "U1", "hi")));
    assert!(world.error().await.contains("add the scope chat:write"));
    let until = world.clock.now() + Duration::from_secs(5);
    world.until("the replies were retried", || world.clock.now() > until).await;
    assert!(api.calls("chat.postMessage").len() <= 15);
    api.workspace().missing_scopes.clear();
    world.until("all arrive", || api.workspace().messages.len() == 5).await;
    world.error().await;
}

#[tokio::test]
async fn sl8_a_missing_scope_for_files_does_not_hold_up_the_chat() {
    let world = World::new().await;
    let replica = world.start_echo().await;
    world.api.workspace().missing_scopes.insert("files:write");
    replica.post("D1", Content::document(b"text".to_vec())).await;
    replica.post("D1", "after").await;
    world.shows("D1", &["after"]).await;
    assert!(world.error().await.contains("add the scope files:write"));
}

#[test]
fn sl8_a_token_of_the_wrong_kind_is_rejected_at_startup() {
    let events_api = |token, secret| Slack::events_api("slack", token, Secret::new(secret));
    for (slack, wanted) in [
        (Slack::socket_mode("slack", APP_TOKEN, TOKEN), "`token` is a token of another kind"),
        (Slack::socket_mode("slack", TOKEN, TOKEN), "`app_token` is a token of another kind"),
        (Slack::socket_mode("slack", "xoxp-user", APP_TOKEN), "use the Bot User OAuth Token"),
        (Slack::socket_mode("slack", "Bearer xoxb-1", APP_TOKEN), "`token` contains whitespace"),
        (Slack::socket_mode("slack", TOKEN, " "), "`app_token` is empty"),
        (events_api(TOKEN, ""), "`signing_secret` is empty"),
        (events_api(TOKEN, APP_TOKEN), "use the Signing Secret"),
    ] {
        let shown = format!("{} {slack:?}", slack.validate().unwrap_err());
        assert!(shown.contains(wanted) && !shown.contains("fake"), "{shown}");
    }
    assert_eq!(events_api(" xoxb-1\n", "abc\r\n").validate(), Ok(()));
}

#[tokio::test]
async fn sl9_replies_wait_after_a_429_and_keep_their_order() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    api.fail_next("chat.postMessage", Fault::RateLimited(3));
    let started = world.clock.now();
    replica.post("C1", "1").await;
    replica.post("C1", "2").await;
    world.shows("C1", &["1", "2"]).await;
    assert!(world.clock.now() - started >= Duration::from_secs(3));
    assert_eq!((api.calls("chat.postMessage").len(), world.errors().len()), (3, 0));
}

#[tokio::test]
async fn sl9_the_threads_of_a_channel_share_its_limit() {
    let world = World::new().await;
    let replica = world.start(world.socket_mode().per_second(100), world.echo()).await;
    let started = world.clock.now();
    for n in 0..8 {
        replica.post(&format!("C1/17.{n}"), "hi").await;
    }
    world.until("all arrive", || world.api.workspace().messages.len() == 8).await;
    assert!(world.clock.now() - started >= Duration::from_secs(2));
}

#[tokio::test]
async fn sl9_a_rate_limited_method_is_not_called_for_other_chats() {
    let world = World::new().await;
    let routes = |bot: BotBuilder| {
        bot.on(Route::Any, async |ctx| {
            ctx.react("👀").await?;
            Ok(ctx.reply("done").await?)
        })
    };
    let (api, _replica) = (&world.api, world.start(world.socket_mode(), routes).await);
    api.fail_next("reactions.add", Fault::RateLimited(600));
    for channel in ["D1", "D2"] {
        api.says(channel, "U1", "hi");
        world.shows(channel, &["done"]).await;
    }
    assert_eq!(api.calls("reactions.add").len(), 1);
}
