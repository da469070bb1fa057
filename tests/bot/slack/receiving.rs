//! Which events start a turn, in which chat, and with which text.

use botmesh::FlowId;
use botmesh::content::{Button, Row, Section};

use super::*;

#[tokio::test]
async fn sl4_replies_go_to_the_channel_or_thread_of_the_message() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    replica.post("C2", "news").await;
    world.shows("C2", &["news"]).await;
    let under_bot = format!("C2/{}", api.messages("C2")[0].ts);
    for (place, text, key, is_in_group, mentions_bot) in [
        ("D1", "direct", "slack:D1".to_owned(), false, false),
        ("D1/17.1", "direct thread", "slack:D1/17.1".to_owned(), false, false),
        ("C1", "chatter with <@U2>", "slack:C1:U1".to_owned(), true, false),
        ("C1/17.2", "hi <@UBOT>", "slack:C1/17.2:U1".to_owned(), true, true),
        (under_bot.as_str(), "a reply", format!("slack:{under_bot}:U1"), true, true),
    ] {
        api.says(place, "U1", text);
        world.shows(place, &[&format!("echo: {text}")]).await;
        let seen = world.seen.lock().pop().unwrap();
        assert_eq!((seen.chat.to_string(), seen.is_in_group()), (key, is_in_group));
        assert_eq!((seen.mentions_bot(), &seen.extra["user"]), (mentions_bot, &json!("U1")));
    }
}

#[tokio::test]
async fn sl4_with_threads_only_channel_messages_open_a_thread() {
    let world = World::new().await;
    let (api, _replica) =
        (&world.api, world.start(world.socket_mode().threads(), world.echo()).await);
    let thread = format!("C1/{}", api.says("C1", "U1", "first"));
    api.says(&thread, "U1", "second");
    api.says("D1", "U1", "direct");
    world.shows(&thread, &["echo: first", "echo: second"]).await;
    world.shows("D1", &["echo: direct"]).await;
}

#[tokio::test]
async fn sl4_a_command_can_follow_a_mention_and_chatter_is_ignored() {
    let world = World::new().await;
    let routes = |bot: BotBuilder| {
        let order =
            bot.command("order", async |ctx| Ok(ctx.reply(format!("[{}]", ctx.args())).await?));
        world.echo()(order.require_mention())
    };
    let (api, _replica) = (&world.api, world.start(world.socket_mode(), routes).await);
    api.says("C1", "U1", "chatter");
    api.says("C1", "U1", "&lt;@UBOT&gt; is only text");
    api.says("C1", "U1", "<@UBOT> /order tea");
    world.shows("C1", &["[tea]"]).await;
    api.send(api.command("C1", "U1", "/order", "cake"));
    world.shows("C1", &["[tea]", "[cake]"]).await;
    // Slack's app sends a text that starts with a slash only after a space.
    api.says("D1", "U1", " /order milk");
    world.shows("D1", &["[milk]"]).await;
}

#[tokio::test]
async fn sl4_edits_bots_and_notices_start_no_turn() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    let original = api.message("D1", "U1", "original");
    for change in [
        json!({ "subtype": "message_changed", "message": original, "hidden": true }),
        json!({ "subtype": "message_deleted", "hidden": true }),
        json!({ "subtype": "channel_join" }),
        json!({ "subtype": "assistant_app_thread" }),
        json!({ "type": "app_mention", "edited": { "user": "U1", "ts": "17.1" } }),
        json!({ "bot_id": "B2", "user": "U9" }),
        json!({ "user": BOT }),
        json!({ "user": "USLACKBOT", "subtype": "bot_message", "is_ephemeral": true }),
        json!({ "text": "" }),
        json!({ "type": "reaction_added" }),
        json!({ "subtype": "thread_broadcast", "text": "broadcast" }),
        json!({ "text": "", "attachments": [{ "is_share": true, "text": "forwarded" }] }),
    ] {
        let mut event = api.message("D1", "U1", "ignored");
        event.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        api.emit(event);
    }
    world.shows("D1", &["echo: broadcast", "echo: forwarded"]).await;
    api.says("D1", "U1", "end");
    world.shows("D1", &["echo: broadcast", "echo: forwarded", "echo: end"]).await;
    assert_eq!(world.errors(), [""; 0]);
}

#[tokio::test]
async fn sl4_a_malformed_payload_is_reported_and_the_next_one_is_handled() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    world.until("it connects", || api.connections() == 1).await;
    api.broadcast("not JSON");
    api.broadcast("[]");
    let envelopes = [
        api.send(json!({ "type": "app_rate_limited", "minute_rate_limited": 1 })),
        api.send(json!({ "type": "event_callback" })),
        api.send(json!({ "type": "block_actions", "actions": "none" })),
        api.send(json!(7)),
        api.emit(json!({ "type": "message", "channel": 7, "files": {} })),
        api.emit(api.message(&"C".repeat(5_000), "U1", "too long a key")),
    ];
    api.says("D1", "U1", "hi");
    world.shows("D1", &["echo: hi"]).await;
    world
        .until("all are acknowledged", || envelopes.iter().all(|id| api.is_acknowledged(id)))
        .await;
    world.until("all are reported", || world.errors().len() >= 7).await;
    assert!(world.errors().iter().any(|error| error.contains("more than 30,000 per hour")));
    assert_eq!(api.workspace().opened, 1);
}

#[tokio::test]
async fn sl5_text_arrives_as_typed_and_is_repeated_as_text() {
    let world = World::new().await;
    let (api, _replica) = (&world.api, world.start_echo().await);
    let cases = [
        ("a &lt; b &amp;&amp; c &gt; d &amp;lt;", "a < b && c > d &lt;"),
        ("<mailto:ann@a.example|ann@a.example>", "ann@a.example"),
        ("<tel:+43316123|+43 316 123>", "+43 316 123"),
        (
            "<http://a.example|a.example> <https://a.example/?a=1&amp;b=2>",
            "a.example https://a.example/?a=1&b=2",
        ),
        ("<https://a.example|the menu>", "the menu (https://a.example)"),
        ("<#C1|general> <#C2|> <@U2|bob> <!subteam^S1|@cooks>", "#general <#C2> <@U2> @cooks"),
        ("<!channel> &lt;!here&gt; *bold* <", "@channel <!here> *bold* <"),
        (":+1::skin-tone-3: :custom: :+1: at 10:30:00", "👍🏼 :custom: 👍 at 10:30:00"),
    ];
    let elements = json!([
        { "type": "emoji", "name": "+1", "unicode": "1f44d-1f3fc", "skin_tone": 3 },
        { "type": "emoji", "name": "custom" },
        { "type": "emoji", "name": "+1", "unicode": "1f44d" },
    ]);
    for (sent, _) in cases {
        let mut event = api.message("D1", "U1", sent);
        let section = json!({ "type": "rich_text_section", "elements": elements });
        event["blocks"] = json!([{ "type": "rich_text", "elements": [section] }]);
        api.emit(event);
    }
    world.until("all are answered", || api.sent_to("D1").len() == cases.len()).await;
    assert_eq!(api.sent_to("D1"), cases.map(|(_, typed)| format!("echo: {typed}")));
    assert_eq!(api.workspace().notified, [""; 0]);
}

#[tokio::test]
async fn sl4_a_tap_answers_only_its_own_question() {
    const ORDER: FlowId<()> = FlowId::new("order");
    let world = World::new().await;
    let routes = |bot: BotBuilder| {
        bot.on(Route::Any, async |ctx| Ok(ctx.enter(ORDER, ()).await?)).conversation(
            ORDER,
            async |c| {
                let choices = [("👍 Yes", "yes"), ("No", "no")];
                let tea = c.ask("Tea?").choice(choices).await?;
                let cake = c.ask("Cake?").choice(choices).await?;
                Ok(c.say(format!("{tea} {cake}")).await?)
            },
        )
    };
    let (api, replica) = (&world.api, world.start(world.events_api(), routes).await);
    let send = async |payload: Value| assert_eq!(replica.http(request(&payload)).await.status, 200);
    send(api.event(api.message("C1/17.1", "U1", "hi"))).await;
    world.shows("C1/17.1", &["Tea?"]).await;
    let tea = api.messages("C1/17.1").remove(0);
    send(api.tap(&tea, "U1", "👍 Yes")).await;
    world.shows("C1/17.1", &["Tea?", "Cake?"]).await;
    let cake = api.messages("C1/17.1").remove(1);
    send(api.tap(&cake, "U2", "👍 Yes")).await;
    world.until("the other user gets a notice", || api.sent_to("C1/17.1").len() == 3).await;
    send(api.tap(&tea, "U1", "👍 Yes")).await;
    send(api.tap(&cake, "U1", "No")).await;
    world.until("the flow ends", || api.sent_to("C1/17.1").pop().unwrap() == "yes no").await;
}

#[tokio::test]
async fn sl4_a_tap_has_its_id_and_title_and_a_link_starts_no_turn() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    let buttons = [Button::new("fc", "Fish & chips"), Button::new("ok", "👍 Fine")];
    replica
        .post("D1", Content::text("Food").buttons(buttons).link("Shop", "https://a.example"))
        .await;
    let drinks = Section::new("Drinks", [Row::new("t", "Tea").description("green")]);
    replica.post("D1", Content::text("Menu").list("Open", [drinks])).await;
    world.shows("D1", &["Food", "Menu"]).await;
    let [food, menu] = &api.messages("D1")[..] else { panic!() };
    let mut with_replies = api.tap(menu, "U1", "Tea");
    // A message that has replies names itself as its thread.
    with_replies["message"]["thread_ts"] = json!(menu.ts);
    let taps = ["Shop", "Fish & chips", "👍 Fine"].map(|title| api.tap(food, "U1", title));
    for tap in taps.into_iter().chain([with_replies]) {
        let envelope = api.send(tap);
        world.until("the tap is acknowledged", || api.is_acknowledged(&envelope)).await;
    }
    world.shows("D1", &["Food", "Menu", "echo: Fish & chips", "echo: 👍 Fine", "echo: Tea"]).await;
    let ids: Vec<String> = world.seen.lock().iter().map(|tap| tap.choice().unwrap().id).collect();
    assert_eq!(ids, ["fc", "ok", "t"]);
}

#[tokio::test]
async fn sl4_a_command_is_answered_in_a_channel_that_the_app_has_not_joined() {
    let world = World::new().await;
    let (api, replica) = (&world.api, world.start_echo().await);
    api.workspace().foreign_channels.insert("C9");
    api.send(api.command("C9", "U1", "/order", "<!channel>"));
    world.shows("C9", &["echo: /order @channel"]).await;
    assert!(!world.seen.lock()[0].extra.to_string().contains("/commands/"));
    assert_eq!(api.workspace().authorized_paths, [""; 0]);
    replica.post("C9", "news").await;
    assert!(world.error().await.contains("not_in_channel; check the channel id, and add the app"));
}
