//! Syncing, gaps, invitations and the conversion of events.

use botmesh::content::{Location, MediaKind, Received};
use botmesh::types::ChatKey;
use serde_json::{Value, json};
use support::matrix_api::{ANN, BOT, Fault, text};

use super::*;

const BOB: &str = "@bob:other.example";
const ALWAYS: usize = usize::MAX;

fn with(mut content: Value, fields: Value) -> Value {
    content.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    content
}

/// Creates a room with an old message, and invites the bot.
fn invite(api: &MatrixApi, name: &str, sender: &str) -> String {
    let room = format!("!{name}:hs.example");
    api.member(&room, sender, sender, "join");
    api.event(&room, sender, "m.room.message", text("before the invitation"));
    api.member(&room, sender, BOT, "invite");
    room
}

#[tokio::test]
async fn mx3_a_first_start_skips_history_and_a_restart_skips_nothing() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    api.says(&room, "old");
    let first = Replica::start(&hub, provider(&api)).await;
    api.says(&room, "one");
    assert_shown(&api, &room, &["re one"]).await;
    first.bot.stop().await.unwrap();
    api.says(&room, "two");
    let _second = Replica::start(&hub, provider(&api)).await;
    assert_shown(&api, &room, &["re one", "re two"]).await;
}

#[tokio::test]
async fn mx3_messages_since_the_invitation_are_handled_even_if_the_join_fails_at_first() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = invite(&api, "a", ANN);
    let texts: Vec<String> = (0..120).map(|n| n.to_string()).collect();
    texts.iter().for_each(|text| drop(api.says(&room, text)));
    // Over federation, an invitation can arrive before the room's server allows the join.
    api.fail("/join/", ALWAYS, Fault::error(403, "M_FORBIDDEN"));
    let first = Replica::start(&hub, provider(&api)).await;
    until("the join is retried", async || api.requests("/join/").len() >= 2).await;
    first.bot.stop().await.unwrap();
    api.clear_faults();
    let second = Replica::start(&hub, provider(&api)).await;
    let replies: Vec<String> = texts.iter().map(|text| format!("re {text}")).collect();
    assert_shown(&api, &room, &replies).await;
    assert_eq!([first.errors(), second.errors()].concat(), [""; 0]);
}

#[tokio::test]
async fn mx3_a_join_without_an_invitation_and_a_second_invitation_replay_nothing() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let _replica = Replica::start(&hub, provider(&api)).await;
    let room = "!public:hs.example";
    api.member(room, ANN, ANN, "join");
    api.says(room, "old");
    api.member(room, BOT, BOT, "join");
    api.says(room, "one");
    assert_shown(&api, room, &["re one"]).await;
    api.member(room, ANN, BOT, "leave");
    api.says(room, "while the bot is away");
    api.member(room, ANN, BOT, "invite");
    api.says(room, "two");
    assert_shown(&api, room, &["re one", "re two"]).await;
}

#[tokio::test]
async fn mx3_only_listed_users_and_servers_can_invite_the_bot() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let senders = ["@eve:hs.example", "@eve:not-other.example", ANN, BOB];
    let rooms = [0, 1, 2, 3].map(|n| invite(&api, &n.to_string(), senders[n]));
    let _replica =
        Replica::start(&hub, provider(&api).invitations_from([ANN, "Other.example"])).await;
    api.event(&rooms[3], BOB, "m.room.message", text("hi"));
    assert_shown(&api, &rooms[3], &["re hi"]).await;
    let joins = rooms.map(|room| api.requests(&format!("/join/{room}")).len());
    assert_eq!(joins, [0, 0, 1, 1]);
}

#[tokio::test]
async fn mx3_an_invitation_to_a_room_that_is_gone_blocks_no_other() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let (gone, room) = (invite(&api, "a", ANN), invite(&api, "b", ANN));
    api.fail(&gone, ALWAYS, Fault::error(404, "M_UNKNOWN"));
    let _replica = Replica::start(&hub, provider(&api)).await;
    api.says(&room, "hi");
    assert_shown(&api, &room, &["re hi"]).await;
}

#[tokio::test]
async fn mx2_a_gap_survives_failures_and_a_failover_and_delays_no_other_room() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let (busy, quiet) = (api.room("busy"), api.room("quiet"));
    let first = Replica::start(&hub, provider(&api)).await;
    // The first page of the gap succeeds, and the second fails.
    let mut texts: Vec<String> = (0..230).map(|n| n.to_string()).collect();
    api.fail("dir=f from=s104", ALWAYS, Fault::error(500, "M_UNKNOWN"));
    texts.iter().for_each(|text| drop(api.says(&busy, text)));
    // A new display name is not a new join.
    api.member(&busy, BOT, BOT, "join");
    until("the second page has failed", async || !api.requests("from=s104").is_empty()).await;
    api.says(&busy, "later");
    texts.push("later".into());
    api.says(&quiet, "hi");
    assert_shown(&api, &quiet, &["re hi"]).await;
    first.bot.stop().await.unwrap();
    api.clear_faults();
    let second = Replica::start(&hub, provider(&api)).await;
    let replies: Vec<String> = texts.iter().map(|text| format!("re {text}")).collect();
    assert_shown(&api, &busy, &replies).await;
    assert_eq!(api.requests("dir=f from=s4 ").len(), 1);
    assert_eq!([first.errors(), second.errors()].concat(), [""; 0]);
}

#[tokio::test]
async fn mx2_a_gap_that_cannot_be_read_is_reported_and_the_room_continues() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    let replica = Replica::start(&hub, provider(&api)).await;
    api.fail("/messages", 1, Fault::error(403, "M_FORBIDDEN"));
    (0..60).for_each(|_| drop(api.says(&room, "missed")));
    assert!(replica.only_error().await.contains("failed to read missed messages (403"));
    api.says(&room, "next");
    assert_shown(&api, &room, &["re next"]).await;
}

#[tokio::test]
async fn mx2_failed_and_malformed_responses_lose_no_message() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    // A bot that syncs without knowing its own id would answer itself.
    api.fail("whoami", 1, Fault::error(500, "M_UNKNOWN"));
    let replica = Replica::start(&hub, provider(&api)).await;
    for (status, body) in [(502, "<html>"), (200, "{}"), (429, r#"{"retry_after_ms":10}"#)] {
        api.fail("/sync", 1, Fault { status, body: body.into(), ..Fault::default() });
    }
    api.fail("joined_members", 2, Fault::error(500, "M_UNKNOWN"));
    api.says(&room, "one");
    until("a sync has failed", async || !api.requests("\"limit\":1}}} since").is_empty()).await;
    api.says(&room, "two");
    api.says(&room, "three");
    assert_shown(&api, &room, &["re one", "re two", "re three"]).await;
    assert_eq!(replica.errors(), [""; 0]);
}

#[tokio::test]
async fn mx2_a_position_that_the_homeserver_rejects_is_reported_and_replaced() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    let replica = Replica::start(&hub, provider(&api)).await;
    api.fail("since=s2 ", ALWAYS, Fault::error(400, "M_UNKNOWN"));
    assert!(replica.only_error().await.contains("the stored sync position"));
    api.clear_faults();
    let _replica = replica.ready().await;
    api.says(&room, "hi");
    assert_shown(&api, &room, &["re hi"]).await;
}

#[tokio::test]
async fn mx2_no_event_stops_the_bot() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    let replica = Replica::start(&hub, provider(&api)).await;
    let message = |content| api.event(&room, ANN, "m.room.message", content);
    let deep = (0..200).fold(json!("]\\\"}"), |inner, _| json!([inner]));
    message(with(text("deep [\\"), json!({ "nested": deep })));
    let odd = json!({ "m.mentions": 1, "m.relates_to": "x", "formatted_body": [], "info": 2 });
    message(with(text("odd"), odd));
    message(json!({ "msgtype": "m.text", "body": 7 }));
    // None of these starts a turn.
    message(json!({ "msgtype": "m.notice", "body": "another bot" }));
    message(with(text("another Botmesh bot"), json!({ "org.matrix.msc1767.automated": true })));
    message(with(text("* edit"), json!({ "m.relates_to": { "rel_type": "m.replace" } })));
    api.redact(&message(text("deleted")));
    api.event(&room, ANN, "m.reaction", json!({ "m.relates_to": { "key": "👍" } }));
    api.says(&room, "last");
    assert_shown(&api, &room, &["re deep [\\", "re odd", "re last"]).await;
    assert!(replica.only_error().await.contains("`body` is missing"));
}

#[tokio::test]
async fn mx4_an_encrypted_room_is_announced_once() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let (secret, open) = (api.room("secret"), api.room("open"));
    api.event(&secret, ANN, "m.room.encryption", json!({ "algorithm": "m.megolm.v1.aes-sha2" }));
    let mut errors = Vec::new();
    for round in ["one", "two"] {
        let replica =
            Replica::start(&hub, provider(&api).encryption_notice("Ich lese nichts.")).await;
        for _ in 0..2 {
            api.event(&secret, ANN, "m.room.encrypted", json!({ "ciphertext": "x" }));
            replica.message(&api.says(&open, round)).await;
        }
        replica.bot.stop().await.unwrap();
        errors.extend(replica.errors());
    }
    assert_eq!(api.shown(&secret), ["Ich lese nichts."]);
    assert_eq!(api.requests(&format!("{secret}/send")).len(), 1);
    let [error] = errors.try_into().unwrap();
    assert!(error.contains(&secret) && error.contains("a room without encryption"), "{error}");
}

#[tokio::test]
async fn mx7_a_chat_keeps_its_key_when_the_room_becomes_a_group() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let (room, other) = (api.room("a"), api.room("b"));
    let replica = Replica::start(&hub, provider(&api)).await;
    let key = ChatKey::new("mx", &room).participant(ANN);
    for (membership, is_in_group) in [("invite", false), ("join", true), ("leave", false)] {
        api.member(&room, BOB, BOB, membership);
        let message = replica.message(&api.says(&room, "hi")).await;
        assert_eq!((&message.chat, message.is_in_group()), (&key, is_in_group));
        assert_eq!(message.extra["name"], "Ann");
    }
    // Two rooms with the same two members are two chats.
    assert_ne!(replica.message(&api.says(&other, "hi")).await.chat, key);
}

#[tokio::test]
async fn mx7_mentions_and_replies_are_recognized_as_clients_write_them() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    api.member(&room, BOB, BOB, "join");
    let own = api.event(&room, BOT, "m.room.message", text("Which size?"));
    let other = api.says(&room, "unrelated");
    let replica = Replica::start(&hub, provider(&api).command_prefix("!")).await;
    let listed = json!({ "m.mentions": { "user_ids": [BOT] } });
    let pill = "<a href=\"https://matrix.to/#/%40bot%3Ahs.example?via=x\">Shop Bot</a>: /help";
    let quoted_pill = format!("<mx-reply>{pill}</mx-reply>no");
    let reply = |to: &str| json!({ "m.relates_to": { "m.in_reply_to": { "event_id": to } } });
    let in_thread = json!({ "m.relates_to": {
        "rel_type": "m.thread", "event_id": other, "is_falling_back": true,
        "m.in_reply_to": { "event_id": own },
    } });
    for (body, fields, mentions_bot, text_after) in [
        ("Bot: /help", listed.clone(), true, "/help"),
        ("Bot: !help", listed.clone(), true, "/help"),
        (
            "[@bot:hs.example](https://matrix.to/#/@bot:hs.example) /help",
            listed.clone(),
            true,
            "/help",
        ),
        ("ask Bot about it", listed, true, "ask Bot about it"),
        ("Shop Bot: /help", json!({ "formatted_body": pill }), true, "/help"),
        ("@bot:hs.example, /help", json!({}), true, "/help"),
        ("> <@bot:hs.example> Which size?\n> Pick one.\n\nlarge", reply(&own), true, "large"),
        ("> large", reply(&own), true, "> large"),
        ("no", with(reply(&other), json!({ "formatted_body": quoted_pill })), false, "no"),
        ("no", reply("$unknown"), false, "no"),
        ("go on", in_thread, false, "go on"),
        ("Bot https://x.example/bot @bot:hs.example.org", json!({}), false, ""),
        ("@room", json!({ "m.mentions": { "room": true } }), false, "@room"),
        ("!help me", json!({}), false, "/help me"),
        ("!!!", json!({}), false, "!!!"),
    ] {
        let id = api.event(&room, ANN, "m.room.message", with(text(body), fields));
        let message = replica.message(&id).await;
        let text_after = if text_after.is_empty() { body } else { text_after };
        let found = (message.mentions_bot(), message.text_without_mention());
        assert_eq!(found, (mentions_bot, text_after), "{body}");
    }
}

#[tokio::test]
async fn mx8_files_and_locations_arrive_typed() {
    let (hub, api) = (MemoryHub::new(), MatrixApi::start().await);
    let room = api.room("a");
    let replica = Replica::start(&hub, provider(&api)).await;
    let file =
        |kind: &str| json!({ "msgtype": kind, "body": "a.bin", "url": "mxc://hs.example/f" });
    for (event, content, kind, caption) in [
        ("m.room.message", file("m.file"), MediaKind::Document, ""),
        ("m.room.message", file("m.video"), MediaKind::Video, ""),
        ("m.room.message", file("m.audio"), MediaKind::Audio, ""),
        ("m.sticker", file(""), MediaKind::Sticker, ""),
        (
            "m.room.message",
            with(file("m.audio"), json!({ "org.matrix.msc3245.voice": {}, "filename": "a.bin" })),
            MediaKind::Voice,
            "",
        ),
        (
            "m.room.message",
            with(file("m.image"), json!({ "body": "my dog", "filename": "a.bin" })),
            MediaKind::Photo,
            "my dog",
        ),
    ] {
        let message = replica.message(&api.event(&room, ANN, event, content)).await;
        let Received::File(file) = message.received() else { panic!("{message:?}") };
        assert_eq!(
            (file.kind, file.name.as_deref(), &*message.text),
            (kind, Some("a.bin"), caption)
        );
    }
    for (uri, received) in [
        ("geo:47.5,-15.25;u=35", Received::Location(Location::at(47.5, -15.25))),
        ("geo:NaN,0", Received::Other),
    ] {
        let content = json!({ "msgtype": "m.location", "body": "here", "geo_uri": uri });
        let message = replica.message(&api.event(&room, ANN, "m.room.message", content)).await;
        assert_eq!(message.received(), received);
    }
}
