//! Replies, edits, files and the homeserver's errors.

use botmesh::content::{File, MediaKind, Section};
use botmesh::provider::{FileError, Provider};
use botmesh::{Content, markup};
use serde_json::{Value, json};
use support::matrix_api::Fault;

use super::*;

struct Room {
    api: MatrixApi,
    id: String,
    replica: Replica,
}

impl Room {
    async fn start() -> Self {
        let api = MatrixApi::start().await;
        let id = api.room("a");
        let replica = Replica::start(&MemoryHub::new(), provider(&api)).await;
        Self { api, id, replica }
    }

    async fn post(&self, content: impl Into<Content>) {
        let chat = provider(&self.api).chat(&self.id);
        self.replica.bot.handle().post(&chat, content.into()).await.unwrap();
    }

    /// Posts content that becomes one event, and returns the event's content.
    async fn event_for(&self, content: impl Into<Content>) -> Value {
        let before = self.api.sent(&self.id).len();
        self.post(content).await;
        until("the event arrives", async || self.api.sent(&self.id).len() > before).await;
        self.api.sent(&self.id)[before]["content"].clone()
    }
}

#[tokio::test]
async fn mx8_each_kind_of_content_has_its_event() {
    let room = Room::start().await;
    let png = include_bytes!("../../../examples/plan.png");
    let photo = room.event_for(Content::photo(png).caption(markup!("**Plan**"))).await;
    assert_eq!((&photo["msgtype"], &photo["filename"]), (&json!("m.image"), &json!("photo.png")));
    assert_eq!(photo["formatted_body"], "<strong>Plan</strong>");
    assert_eq!(
        (&photo["info"]["mimetype"], &photo["info"]["size"]),
        (&json!("image/png"), &json!(png.len()))
    );
    assert!(photo["info"]["w"].is_u64() && photo["info"]["h"].is_u64(), "{photo}");
    let again = Content::from_file_id(MediaKind::Video, photo["url"].as_str().unwrap());
    assert_eq!(room.event_for(again).await["url"], photo["url"]);
    assert_eq!(room.api.requests("upload").len(), 1);
    let voice = room.event_for(Content::voice(b"OggS").file_name("a b.ogg")).await;
    assert_eq!(
        (&voice["body"], &voice["org.matrix.msc3245.voice"]),
        (&json!("a b.ogg"), &json!({}))
    );
    assert_eq!(room.event_for(Content::sticker(png)).await.get("msgtype"), None);
    assert_eq!(room.api.sent(&room.id).pop().unwrap()["type"], "m.sticker");

    let native = json!({ "msgtype": "m.emote", "body": "waves" });
    let list = Content::text("Menu").list("Open", [Section::new("", ["Tea"])]);
    for (content, field, expected) in [
        (Content::photo("https://shop.example/p.png"), "/body", "https://shop.example/p.png"),
        (Content::location(47.5, 15.25), "/geo_uri", "geo:47.5,15.25"),
        (Content::text("Tea?").buttons(["Yes", "No"]), "/body", "Tea?\n1. Yes\n2. No"),
        (list, "/body", "Menu\n1. Tea"),
        (Content::text("quote").quoting("$e0"), "/m.relates_to/m.in_reply_to/event_id", "$e0"),
        (Content::native("Matrix", native), "/msgtype", "m.emote"),
    ] {
        assert_eq!(room.event_for(content).await.pointer(field), Some(&json!(expected)));
    }
}

#[tokio::test]
async fn mx5_text_never_becomes_a_mention_or_markup() {
    let room = Room::start().await;
    let input = "@room <a href=\"https://matrix.to/#/@bob:x\">Bob</a> **a** & ann@room.example";
    let shown = input.replacen('@', "@\u{2060}", 1);
    let plain = room.event_for(input).await;
    assert_eq!((&plain["body"], plain.get("formatted_body")), (&json!(shown), None));
    let marked = room.event_for(markup!("**Hi** {} [menu](https://a.example/?a&b)", input)).await;
    assert_eq!(marked["body"], format!("Hi {shown} menu (https://a.example/?a&b)"));
    assert_eq!(
        marked["formatted_body"],
        "<strong>Hi</strong> @\u{2060}room &lt;a href=&quot;https://matrix.to/#/@bob:x&quot;&gt;Bob\
         &lt;/a&gt; **a** &amp; ann@room.example <a href=\"https://a.example/?a&amp;b\">menu</a>"
    );
    let markdown =
        "## Title\n\n> ~~old~~\n> new\n\n```rust\na < b\n  c\n```\n\n- <img src=x>\n- two";
    assert_eq!(
        room.event_for(Content::markdown(markdown)).await["formatted_body"],
        "<h2>Title</h2><blockquote><p><del>old</del><br>new</p></blockquote>\
         <pre><code class=\"language-rust\">a &lt; b\n  c</code></pre>\
         <p>• &lt;img src=x&gt;<br>• two</p>"
    );
    let file = room.event_for(Content::document(b"a").file_name("@ROOM.txt")).await;
    assert_eq!(file["body"], "@\u{2060}ROOM.txt");
    room.event_for(Content::text("a").tagged("t")).await;
    let edit = room.event_for(Content::text(input).replacing("t")).await;
    assert_eq!((&edit["body"], &edit["m.new_content"]), (&json!(format!("* {shown}")), &plain));
    assert!(
        room.api.sent(&room.id).iter().all(|event| event["content"]["m.mentions"] == json!({}))
    );
}

#[tokio::test]
async fn mx8_no_text_or_edit_exceeds_the_size_of_an_event() {
    let room = Room::start().await;
    let mut expected = String::new();
    for (n, character) in ["\"", "\u{1}", "🦀"].into_iter().enumerate() {
        let (tag, text) = (n.to_string(), character.repeat(12_000));
        room.post(Content::text("draft").tagged(&tag)).await;
        room.post(markup!("**{}**", text).replacing(&tag)).await;
        expected += &text;
    }
    room.post(".").await;
    until("all has arrived", async || room.api.shown(&room.id).concat().ends_with('.')).await;
    assert_eq!(room.replica.errors(), [""; 0]);
    assert!(room.api.shown(&room.id).concat() == expected + ".");
}

#[tokio::test]
async fn mx8_edits_refer_to_the_original_and_a_deleted_message_is_sent_again() {
    let room = Room::start().await;
    room.event_for(Content::text("one").tagged("t")).await;
    let original = room.api.sent(&room.id)[0]["event_id"].clone();
    for text in ["two", "one"] {
        let edit = room.event_for(Content::text(text).replacing("t")).await;
        assert_eq!(edit["m.relates_to"], json!({ "rel_type": "m.replace", "event_id": original }));
    }
    room.api.redact(original.as_str().unwrap());
    room.event_for(Content::text("three").replacing("t")).await;
    assert_eq!(room.api.shown(&room.id), ["three"]);
    room.post(Content::document(b"a").file_name("four").replacing("t")).await;
    until("the file replaces the text", async || room.api.shown(&room.id) == ["four"]).await;
    room.post(Content::deleting("t")).await;
    until("the file is deleted", async || room.api.shown(&room.id).is_empty()).await;
}

#[tokio::test]
async fn mx1_a_reply_without_a_response_is_resent_under_the_same_transaction_id() {
    let room = Room::start().await;
    room.api.fail("/send/", 2, Fault { status: 504, is_applied: true, ..Fault::default() });
    room.api.fail("upload", 1, Fault::error(500, "M_UNKNOWN"));
    room.post(Content::document(b"a").file_name("same")).await;
    room.post("same").await;
    room.post("last").await;
    assert_shown(&room.api, &room.id, &["same", "same", "last"]).await;
    assert_eq!(room.api.requests("/send/").len(), 5);
}

#[tokio::test]
async fn mx6_a_rate_limit_is_awaited_in_both_of_its_forms() {
    let room = Room::start().await;
    let body = json!({ "errcode": "M_LIMIT_EXCEEDED", "retry_after_ms": 2_100 }).to_string();
    let in_body = Fault { status: 429, body, ..Fault::default() };
    let in_header =
        Fault { status: 429, header: Some(("retry-after", "3".into())), ..Fault::default() };
    for (fault, wait_ms) in [(in_body, 2_100), (in_header, 3_000)] {
        let began = Instant::now();
        room.api.fail("/send/", 1, fault);
        room.event_for("hi").await;
        assert!(began.elapsed() >= Duration::from_millis(wait_ms));
    }
    assert_eq!((room.api.requests("/send/").len(), room.replica.errors().len()), (4, 0));
}

#[tokio::test]
async fn mx6_a_reply_that_cannot_succeed_is_reported_and_not_retried() {
    let too_large = Fault { status: 413, body: "<html>".into(), ..Fault::default() };
    for (pattern, fault, fix) in [
        ("/send/", Fault::error(403, "M_FORBIDDEN"), "check that the bot is in the room"),
        ("upload", too_large, "send a smaller file"),
    ] {
        let room = Room::start().await;
        room.api.fail(pattern, 1, fault);
        room.post(Content::document(b"a")).await;
        room.post("next").await;
        assert_shown(&room.api, &room.id, &["next"]).await;
        assert!(room.replica.only_error().await.contains(fix));
    }
    let room = Room::start().await;
    let alias = provider(&room.api).chat("#shop:hs.example");
    room.replica.bot.handle().post(&alias, "hi").await.unwrap();
    assert!(room.replica.only_error().await.contains("not an alias"));
}

#[tokio::test]
async fn mx8_downloads_work_with_a_cdn_and_with_an_old_homeserver() {
    let api = MatrixApi::start().await;
    let (matrix, uri) = (provider(&api), api.store("12345"));
    let load = async |id: &str, bytes_max| {
        matrix.load_file(&matrix.chat("!a"), &File::new(MediaKind::Document, id), bytes_max).await
    };
    assert_eq!(load(&uri, 5).await.unwrap(), "12345");
    assert_eq!(load(&uri, 4).await, Err(FileError::TooLarge { max: 4 }));
    assert!(matches!(load("mxc://hs.example/gone", 5).await, Err(FileError::Gone { .. })));

    let location = Some(("location", format!("{}/_matrix/cdn/f0", api.url)));
    let redirect = Fault { status: 307, header: location, ..Fault::default() };
    for fault in [redirect, Fault::error(404, "M_UNRECOGNIZED")] {
        api.fail("client/v1/media", usize::MAX, fault);
        assert_eq!(load(&uri, 5).await.unwrap(), "12345");
        api.clear_faults();
    }
    assert!(!api.requests("cdn")[0].has_token);
    api.fail("client/v1/media", usize::MAX, Fault::error(502, "M_TOO_LARGE"));
    assert!(load(&uri, 5).await.unwrap_err().to_string().contains("the homeserver's size limit"));

    // A sender chooses the URI, which must not lead to another endpoint.
    let requests = api.requests("").len();
    for id in ["mxc://../f0", "mxc://a/../../v3/sync", "mxc://a/b?c", &format!("{}/x", api.url)] {
        assert!(matches!(load(id, 5).await, Err(FileError::Gone { .. })), "{id}");
    }
    assert_eq!(api.requests("").len(), requests);
}
