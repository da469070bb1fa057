//! Content that exceeds a platform's documented limits is converted, or rejected by the call.

use std::time::{Duration, SystemTime};

use botmesh::bot::{Bot, BotBuilder, Event, PostError, Route};
use botmesh::content::{Button, ContentError, MediaKind, Row, Run, Section, fit};
use botmesh::provider::Provider;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::testing::MemoryHub;
use botmesh::types::ChatKey;
use botmesh::{Content, markup};
use serde_json::{Value, json};

use super::discord::discord;
use super::meta::{ACCOUNT, change, envelope, message, post, secret, whatsapp};
use super::support::{next_event, until};
use support::bot_api::{BotApi, TOKEN};
use support::discord_api::{DiscordApi, channel};
use support::graph_api::GraphApi;

const MP3: &[u8; 8] = b"ID3\x04\0\0\xff\xfb";
const M4A: &[u8; 16] = b"\0\0\0\x1cftypM4A \0\0\0\0";
const MP4: &[u8; 16] = b"\0\0\0\x1cftypisom\0\0\0\0";
const WAV: &[u8; 16] = b"RIFF\0\0\0\0WAVEfmt ";
const ZIP: &[u8; 8] = b"PK\x03\x04\x14\0\0\0";
const OFFICE: &[u8; 8] = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1";

fn ogg(codec: &[u8]) -> Vec<u8> {
    [b"OggS".as_slice(), &[0; 24], codec, &[1; 16]].concat()
}

fn png(width: u32, height: u32, bits: u8) -> Vec<u8> {
    let header = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR".as_slice();
    [header, &width.to_be_bytes(), &height.to_be_bytes(), &[bits, 2, 0, 0, 0]].concat()
}

fn jpeg(width: u16, height: u16, channels: u8) -> Vec<u8> {
    let header = b"\xff\xd8\xff\xe0\0\x04JF\xff\xc0\0\x11\x08".as_slice();
    [header, &height.to_be_bytes(), &width.to_be_bytes(), &[channels]].concat()
}

fn webp(side: u32, animated: bool, kib: usize) -> Vec<u8> {
    let (side, flags) = ((side - 1).to_le_bytes(), [u8::from(animated) * 2, 0, 0, 0]);
    let header = b"RIFF\0\0\0\0WEBPVP8X\x0a\0\0\0".as_slice();
    let mut file = [header, &flags, &side[..3], &side[..3]].concat();
    file.resize(kib << 10, 0);
    file
}

fn url(path: &str) -> String {
    format!("https://shop.example/{path}")
}

/// A bot, one of its chats, and the requests that the fake platform has accepted.
struct Sender {
    bot: Bot,
    chat: ChatKey,
    accepted: Box<dyn Fn() -> Vec<Value>>,
}

impl Sender {
    async fn start(
        provider: impl Provider,
        chat: ChatKey,
        log: impl Fn() -> Vec<Value> + 'static,
    ) -> Self {
        let ignore = |bot: BotBuilder| bot.on(Route::Any, async |_| Ok(()));
        let bot = super::discord::start(&MemoryHub::new(), provider, ignore).await.bot;
        Self { bot, chat, accepted: Box::new(log) }
    }

    async fn meta(graph: &GraphApi, provider: Meta, user: &str) -> Self {
        let (chat, graph) = (provider.chat(ACCOUNT, user), graph.clone());
        Self::start(provider, chat, move || {
            graph.calls().into_iter().map(|call| call.body).collect()
        })
        .await
    }

    async fn whatsapp(graph: &GraphApi) -> Self {
        Self::meta(graph, whatsapp(graph), "491").await
    }

    async fn telegram(api: &BotApi) -> Self {
        let (provider, api) = (Telegram::new("tg", TOKEN).base_url(&api.url), api.clone());
        let log = move || api.calls().into_iter().map(|call| call.1).collect();
        Self::start(provider, ChatKey::new("tg", "7"), log).await
    }

    async fn discord(api: &DiscordApi) -> Self {
        let (provider, fake) = (discord(api), api.clone());
        let log = move || fake.sent().into_iter().map(|sent| sent.body).collect();
        let sender = Self::start(provider, ChatKey::new("dc", channel(7)), log).await;
        super::discord::listens(api).await;
        sender
    }

    /// Posts `content`, and returns the `N` requests that it becomes.
    async fn sends<const N: usize>(&self, content: Content) -> [Value; N] {
        let (before, what) =
            ((self.accepted)().len(), format!("{:.80} arrives", content.to_text()));
        self.bot.handle().post(&self.chat, content).await.unwrap();
        until(&what, || (self.accepted)().len() >= before + N).await;
        (self.accepted)().split_off(before).try_into().unwrap()
    }

    async fn rejects(&self, content: Content, wanted: &str) {
        let error = self.bot.handle().post(&self.chat, content).await.unwrap_err();
        assert!(matches!(error, PostError::Content(_)), "{error}");
        assert!(error.to_string().contains(wanted), "{wanted:?} is not in: {error}");
    }
}

#[tokio::test]
async fn w1_whatsapp_numbers_the_choices_that_it_rejects_as_buttons() {
    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    for (buttons, wanted) in [
        ([("a", "Ann Lee"), ("b", "Ann Lee")], "Who?\n1. Ann Lee\n2. Ann Lee"),
        ([("a", "Ann "), ("b", "Ann")], "Who?\n1. Ann \n2. Ann"),
        ([("a", "*Ann*"), ("b", "Bo")], "Who?\n1. ∗Ann∗\n2. Bo"),
        ([("a ", "Ann"), ("b", "Bo")], "Who?\n1. Ann\n2. Bo"),
        ([("", "Ann"), ("b", "Bo")], "Who?\n1. Ann\n2. Bo"),
    ] {
        let buttons = buttons.map(|(id, title)| Button::new(id, title));
        let [sent] = wa.sends(Content::text("Who?").buttons(buttons)).await;
        assert_eq!(sent["text"]["body"], wanted);
    }
    let [sent] = wa.sends(Content::text("Which?").buttons(["a_b_c", "5 * 2"])).await;
    assert_eq!(sent["interactive"]["type"], "button");
}

#[tokio::test]
async fn w1_whatsapp_gets_complete_lists_whose_rows_differ() {
    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    let tea = Section::new("", [Row::from("Tea").description(" ")]);
    let sections = [tea, Section::new("Sold out", [""; 0])];
    let [sent] = wa.sends(Content::text("Menu").buttons(["Bill"]).list("", sections)).await;
    let sections = sent["interactive"]["action"]["sections"].as_array().unwrap();
    let titles: Vec<&Value> = sections.iter().map(|section| &section["rows"][0]["title"]).collect();
    assert_eq!(titles, ["Bill", "Tea"]);

    let [sent] = wa.sends(Content::text("Nothing today").list("Menu", [])).await;
    assert_eq!(sent["text"]["body"], "Nothing today");

    let days = |prefix: &str| {
        let day = |day: &str| Section::new(format!("{prefix}{day}"), [Row::new(day, "10:00")]);
        Content::text("When?").list("Times", [day("Monday"), day("Friday")])
    };
    let [sent] = wa.sends(days("")).await;
    assert_eq!(sent["interactive"]["type"], "list");
    // The section titles are the same once they are truncated.
    let [sent] = wa.sends(days("Appointments available on ")).await;
    assert!(sent["text"]["body"].as_str().unwrap().ends_with("on Friday:\n2. 10:00"), "{sent}");
    // Buttons have no sections.
    let parts = fit(&days(""), &Telegram::new("tg", TOKEN).platform()).unwrap();
    assert_eq!(parts[0].text, "When?\nMonday:\n1. 10:00\nFriday:\n2. 10:00");
}

#[tokio::test]
async fn w1_a_whatsapp_group_gets_text_instead_of_interactive_content() {
    let graph = GraphApi::start().await;
    let group = Sender::meta(&graph, whatsapp(&graph), "group:5").await;
    for (content, wanted) in [
        (Content::text("Sure?").buttons(["Yes", "No"]), "Sure?\n1. Yes\n2. No"),
        (Content::text("Menu").list("Open", [Section::new("", ["Tea"])]), "Menu\n1. Tea"),
        (Content::text("Here").link("Pay", url("pay")), "Here\nPay: https://shop.example/pay"),
        (Content::contact("Ann", "+43 1"), "Ann: +43 1"),
        (Content::location(1.0, 2.0), "https://www.openstreetmap.org/"),
    ] {
        let [sent] = group.sends(content).await;
        assert!(sent["text"]["body"].as_str().unwrap().starts_with(wanted), "{sent}");
    }
}

#[tokio::test]
async fn w1_a_question_in_a_whatsapp_group_is_answered_by_number() {
    const SURE: botmesh::FlowId<()> = botmesh::FlowId::new("sure");
    let graph = GraphApi::start().await;
    let make = |bot: BotBuilder| {
        bot.conversation(SURE, async |c| {
            let sure = c.ask("Sure?").confirm().await?;
            Ok(c.say(sure.to_string()).await?)
        })
        .on(Route::Any, async |ctx| Ok(ctx.enter(SURE, ()).await?))
    };
    let bot = super::meta::start(&MemoryHub::new(), whatsapp(&graph), make).await;
    for (replies, text) in [(1, "hi"), (2, "2")] {
        let mut sent = message(text, "491", text);
        sent["group_id"] = "5".into();
        assert_eq!(post(&bot, "wa", &envelope(vec![change(vec![sent], Vec::new())])).await, 200);
        until("the bot replies", || graph.calls().len() == replies).await;
    }
    assert_eq!(graph.texts(), ["Sure?\n1. Yes\n2. No", "false"]);
}

#[tokio::test]
async fn w1_discord_gets_a_link_in_the_text_if_it_rejects_the_button() {
    let api = DiscordApi::start().await;
    let dc = Sender::discord(&api).await;
    for link in [url(&"s".repeat(600)), "http://localhost:3000/pay".to_owned()] {
        let [sent] = dc.sends(Content::text("Hi").link("Pay", &link).link("Shop", url(""))).await;
        assert!(sent["content"].as_str().unwrap().ends_with(&link), "{sent}");
        assert_eq!(sent["components"][0]["components"][0]["label"], "Shop");
    }
    let rows = Section::new("", (0..25).map(|n| format!("Table {n}")));
    let [sent] = dc.sends(Content::text("Which?").link("Map", url("")).list("Open", [rows])).await;
    assert_eq!(sent["components"].as_array().unwrap().len(), 5);
    assert!(sent["content"].as_str().unwrap().ends_with(&url("")), "{sent}");
    let too_long = Content::text("Hi").link("Pay", url(&"s".repeat(2_000)));
    dc.rejects(too_long, "is 2021 UTF-16 units long, but Discord allows 2000").await;
    for link in ["https://shop.example:99999/", "https://:80/", "https://{host}/pay"] {
        dc.rejects(Content::text("Hi").link("Pay", link), "invalid URL").await;
    }
}

#[tokio::test]
async fn w1_telegram_gets_text_instead_of_buttons_and_links_that_it_rejects() {
    let tg = Sender::telegram(&BotApi::start().await).await;
    let [sent] = tg.sends(Content::text("Hi").link("Pay", "http://localhost/pay")).await;
    assert_eq!(sent["text"], "Hi\nPay: http://localhost/pay");
    let [sent] = tg.sends(markup!("**See** [the page](http://intranet/page).")).await;
    assert_eq!(sent["text"], "See the page (http://intranet/page).");
    assert_eq!(sent["entities"], json!([{ "type": "bold", "offset": 0, "length": 3 }]));
    let titles = (1..=99).map(|n| Button::new(format!("{n:064}"), format!("Table {n}")));
    let [sent] = tg.sends(Content::text("Which?").buttons(titles)).await;
    assert!(sent["text"].as_str().unwrap().ends_with("\n99. Table 99"), "{sent}");
}

#[tokio::test]
async fn w2_telegram_loses_no_formatting_of_a_text_with_many_entities() {
    let tg = Sender::telegram(&BotApi::start().await).await;
    let line = |n: usize| {
        let mut run = Run::plain(n.to_string());
        run.bold = true;
        [run, Run::plain("\n")]
    };
    let text = Content::runs((0..150).flat_map(line).collect()).buttons(["More"]);
    let parts: [Value; 2] = tg.sends(text).await;
    assert_eq!(parts.each_ref().map(|part| part["entities"].as_array().unwrap().len()), [100, 50]);
    assert!(parts[1]["reply_markup"].is_object());
}

#[tokio::test]
async fn w2_a_url_is_never_split() {
    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    let link = url(&"s".repeat(1_100));
    let [sent] = wa.sends(Content::text("Hi").link("A", &link).link("B", url(""))).await;
    assert!(sent["text"]["body"].as_str().unwrap().contains(&link), "{sent}");
    // The text above buttons has a lower limit.
    wa.rejects(Content::text("Hi").link("Pay", &link).buttons(["OK"]), "allows 1024").await;
    let mut run = Run::plain("Pay");
    run.link = Some(url(&"s".repeat(5_000)));
    wa.rejects(Content::runs(vec![run]), "allows 4096").await;
}

#[tokio::test]
async fn w2_blank_values_are_omitted_or_rejected() {
    let tg = Sender::telegram(&BotApi::start().await).await;
    for blank in ["", " \n", "\u{200b}", "\u{feff} \u{2800}"] {
        tg.rejects(Content::text(blank), "Telegram does not accept empty messages").await;
    }
    tg.rejects(Content::contact(" ", ""), "empty messages").await;
    tg.rejects(Content::from_file_id(MediaKind::Photo, ""), "invalid file id").await;
    tg.rejects(Content::native("Telegram", json!("sendDice")), "pass a JSON object").await;
    let [sent] = tg.sends(Content::contact("", "+43 1")).await;
    assert_eq!(sent["text"], "+43 1");
    let [sent] = tg.sends(Content::location(1.0, 2.0).place("", "Ring 1")).await;
    assert_eq!(sent["title"], "Ring 1");

    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    let [sent] = wa.sends(Content::text("Hi").quoting("")).await;
    assert_eq!(sent.get("context"), None);
    let payload = json!({ "type": "reaction", "reaction": { "message_id": "m", "emoji": "👍" } });
    let [sent] = wa.sends(Content::native("WhatsApp", payload)).await;
    assert_eq!((sent.get("text"), &sent["type"]), (None, &json!("reaction")));
}

#[tokio::test]
async fn o11_a_native_meta_payload_that_creates_no_message_is_sent_once() {
    let graph = GraphApi::start().await;
    let messenger = Meta::messenger("m", secret(), secret()).account(ACCOUNT, "token");
    let seen = Content::native("Messenger", json!({ "sender_action": "mark_seen" }));
    let read = Content::native("WhatsApp", json!({ "status": "read", "message_id": "m" }));
    for (provider, native, text) in [
        (messenger.base_url(&graph.url), seen, "/message/text"),
        (whatsapp(&graph), read.caption("Read."), "/text/body"),
    ] {
        let sender = Sender::meta(&graph, provider, "491").await;
        let [_] = sender.sends(native).await;
        let [next] = sender.sends(Content::text("Next.")).await;
        assert_eq!(next.pointer(text), Some(&json!("Next.")));
    }
}

#[tokio::test]
async fn w2_discord_gets_the_message_without_a_quote_that_it_rejects() {
    let api = DiscordApi::start().await;
    let dc = Sender::discord(&api).await;
    let [sent] = dc.sends(Content::text("one").quoting("not an id")).await;
    assert_eq!(sent.get("message_reference"), None);
    let error = json!({ "code": 160_002, "message": "Cannot reply without permission" });
    api.trouble(400, error, &[], false);
    let [sent] = dc.sends(Content::text("two").quoting("17")).await;
    assert_eq!((&sent["content"], sent.get("message_reference")), (&json!("two"), None));
}

#[tokio::test]
async fn w3_whatsapp_gets_each_upload_in_a_form_that_it_accepts() {
    let graph = GraphApi::start().await;
    let wa = Sender::whatsapp(&graph).await;
    let sheet = "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet";
    for (content, kind, mime) in [
        (Content::voice(ogg(b"OpusHead")), "voice", "audio/ogg"),
        (
            Content::voice(ogg(b"OpusHead")).mime_type("audio/ogg; codecs=opus"),
            "voice",
            "audio/ogg",
        ),
        (Content::voice(MP3), "audio", "audio/mpeg"),
        (Content::audio(M4A), "audio", "audio/mp4"),
        (Content::audio(MP4), "audio", "audio/mp4"),
        (Content::video(b"\0\0\0\x18ftyp3gp4\0\0\0\0"), "video", "video/3gpp"),
        (Content::photo(jpeg(9, 9, 3)), "image", "image/jpeg"),
        (Content::photo(b"%PDF-1.7"), "document", "application/pdf"),
        (Content::sticker(png(512, 512, 8)), "image", "image/png"),
        (Content::sticker(webp(512, true, 200)), "sticker", "image/webp"),
        (Content::document(b"BMW;3\n"), "document", "text/plain"),
        (Content::document(b"K\xe4se;3\n").file_name("a.csv"), "document", "text/plain"),
        (Content::document(OFFICE).file_name("a.xls"), "document", "application/vnd.ms-excel"),
        (Content::document(ZIP).file_name("a.XLSX"), "document", sheet),
        (Content::document(ZIP).mime_type(sheet), "document", sheet),
    ] {
        let [sent] = wa.sends(content).await;
        let sent_as = if sent["audio"]["voice"] == true { &json!("voice") } else { &sent["type"] };
        assert_eq!((sent_as.as_str(), &*graph.files().pop().unwrap().1.mime), (Some(kind), mime));
    }
    let name = format!("a/b\n{}.pdf", "ä".repeat(300));
    let [sent] = wa.sends(Content::document(b"%PDF-1.7").file_name(name)).await;
    let name = sent["document"]["filename"].as_str().unwrap();
    assert!(name.starts_with("a_b_ä") && name.ends_with("ä….pdf"), "{name}");
    let [sent] = wa.sends(Content::document(b"%PDF-1.7").file_name(" ")).await;
    assert_eq!(sent["document"]["filename"], "document.pdf");
}

#[tokio::test]
async fn w3_an_upload_that_whatsapp_accepts_in_no_form_is_an_error() {
    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    for (content, wanted) in [
        (
            Content::photo(webp(512, false, 1)),
            "WhatsApp does not accept this photo (image/webp): a photo must be JPEG or PNG",
        ),
        (Content::photo(b"GIF89a\0\0"), "(image/gif)"),
        (Content::photo(b"Not found"), "(text/plain)"),
        (Content::photo(png(9, 9, 16)), "8 bits per channel"),
        (Content::photo(jpeg(9, 9, 4)), "RGB"),
        (Content::audio(WAV), "(audio/wav)"),
        (Content::voice(ogg(b"\x01vorbis")), "must use Opus"),
        (Content::document(ZIP), "(application/zip)"),
        (Content::sticker(webp(512, false, 101)), "100 KiB"),
        (Content::sticker(webp(256, false, 1)), "512 by 512"),
        (Content::document(ZIP).mime_type("zip"), "invalid MIME type \"zip\""),
        (Content::document(ZIP).mime_type("a/b\r\nc: d"), "invalid MIME type"),
    ] {
        wa.rejects(content, wanted).await;
    }
}

#[tokio::test]
async fn w3_telegram_gets_a_file_that_does_not_suit_its_kind_as_another_kind() {
    let tg = Sender::telegram(&BotApi::start().await).await;
    let mut large = png(9, 9, 8);
    large.resize((10 << 20) + 1, 0);
    for (content, field) in [
        (Content::photo(png(5_000, 5_000, 8)), "photo"),
        (Content::photo(png(5_000, 5_001, 8)), "document"),
        (Content::photo(jpeg(10, 201, 3)), "document"),
        (Content::photo(large), "document"),
        (Content::photo(b"<svg/>").file_name("chart.svg"), "document"),
        (Content::voice(WAV), "document"),
        (Content::voice(MP3), "voice"),
        (Content::sticker(png(512, 512, 8)), "photo"),
        (Content::voice(url("a.mp3")), "audio"),
    ] {
        let [sent] = tg.sends(content.caption("Yours")).await;
        assert!(sent[field].is_string() && sent["caption"] == "Yours", "{field}: {sent}");
    }
}

#[tokio::test]
async fn w3_a_truncated_image_is_left_to_the_platform() {
    let graph = GraphApi::start().await;
    let wa = Sender::whatsapp(&graph).await;
    for file in [png(9, 9, 8), jpeg(9, 9, 3)] {
        for len in 4..file.len() {
            wa.bot.handle().post(&wa.chat, Content::photo(file[..len].to_vec())).await.unwrap();
        }
    }
}

#[tokio::test]
async fn w3_a_url_of_an_unsupported_type_becomes_a_link() {
    let tg = Sender::telegram(&BotApi::start().await).await;
    // The second URL does not reveal its type, so Telegram is tried first.
    for link in [url("report.xlsx?signature=a.pdf"), url("download?id=7")] {
        let [sent] = tg.sends(Content::document(&link).caption("Yours").buttons(["OK"])).await;
        assert_eq!(sent["text"], format!("Yours\n{link}"));
        assert!(sent["reply_markup"].is_object());
    }
    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    let declared = Content::photo(url("image/7")).mime_type("image/webp");
    for content in [Content::photo(url("p.WEBP")), Content::document(url("a.zip")), declared] {
        let link = content.media.clone().unwrap().url.unwrap();
        let [sent] = wa.sends(content).await;
        assert_eq!(sent["text"]["body"], link);
    }
    let instagram = Meta::instagram("ig", secret(), secret()).platform();
    assert_eq!(fit(&Content::audio(url("a.mp3")), &instagram).unwrap()[0].text, url("a.mp3"));
    let error = fit(&Content::document(url(&"a".repeat(1_000))), &instagram).unwrap_err();
    assert!(matches!(error, ContentError::TooLong { max: 1_000, .. }), "{error}");
}

#[tokio::test]
async fn w3_a_file_id_is_sent_or_rejected_but_never_omitted() {
    let received = || Content::from_file_id(MediaKind::Photo, url("p.png"));
    let api = DiscordApi::start().await;
    let dc = Sender::discord(&api).await;
    let [sent] = dc.sends(received()).await;
    assert_eq!(sent["embeds"][0]["image"]["url"], url("p.png"));
    dc.rejects(Content::from_file_id(MediaKind::Photo, "7").caption("Hi"), "no file ids").await;

    let graph = GraphApi::start().await;
    let provider = Meta::messenger("m", secret(), secret()).account(ACCOUNT, "token");
    let messenger = Sender::meta(&graph, provider.base_url(&graph.url), "u1").await;
    let [sent] = messenger.sends(received()).await;
    assert_eq!(sent["message"]["attachment"]["payload"]["url"], url("p.png"));
}

#[tokio::test]
async fn w4_template_values_are_converted_or_rejected() {
    let wa = Sender::whatsapp(&GraphApi::start().await).await;
    let values = ["Ring 1\r\nGraz", "a\tb", "a     b", "a  b"];
    let [sent] = wa.sends(Content::template("order_2", "pt-br").parameters(values)).await;
    assert_eq!(sent["template"]["language"]["code"], "pt_BR");
    let values = sent["template"]["components"][0]["parameters"].as_array().unwrap();
    let values: Vec<&Value> = values.iter().map(|value| &value["text"]).collect();
    assert_eq!(values, ["Ring 1 Graz", "a b", "a b", "a  b"]);
    let template = || Content::template("order", "en");
    for (content, wanted) in [
        (Content::template("Order Shipped", "en"), "invalid template name \"Order Shipped\""),
        (Content::template("", "en"), "invalid template name"),
        (Content::template("order", "English"), "invalid template language"),
        (template().parameters(["Ann", "\n"]), "invalid template parameter"),
        (template().parameters(["a".repeat(1_025)]), "but WhatsApp allows 1024"),
    ] {
        wa.rejects(content, wanted).await;
    }
}

#[tokio::test]
async fn w5_reminders_broadcasts_and_edits_are_checked_at_the_call() {
    let graph = GraphApi::start().await;
    let wa = Sender::whatsapp(&graph).await;
    let (handle, later) = (wa.bot.handle(), SystemTime::now() + Duration::from_secs(3_600));
    let photo = || Content::photo(webp(512, false, 1));
    for result in [
        handle.remind("photo", &wa.chat, later, photo()).await,
        handle.broadcast("photo", [wa.chat.clone()], photo()).await,
        handle.post(&wa.chat, photo().replacing("card")).await,
    ] {
        let error = result.unwrap_err();
        assert!(matches!(error, PostError::Content(ContentError::FileFormat { .. })), "{error}");
    }
    // A group shows the link as text, and the URL is longer than a message.
    let chats = [wa.chat.clone(), whatsapp(&graph).chat(ACCOUNT, "group:5")];
    let link = Content::text("Hi").link("Pay", url(&"s".repeat(5_000)));
    let error = handle.broadcast("link", chats, link).await.unwrap_err();
    assert!(matches!(error, PostError::Content(ContentError::TooLong { .. })), "{error}");
    // The reminder itself would fit into a row, but its post would not fit into the journal.
    let long = markup!("**Hi** {}", "word ".repeat(80_000));
    let error = handle.remind("long", &wa.chat, later, long).await.unwrap_err();
    assert!(matches!(error, PostError::Invalid(_)), "{error}");
}

#[tokio::test]
async fn w5_a_failure_message_that_cannot_be_sent_is_reported() {
    let graph = GraphApi::start().await;
    let make = |bot: BotBuilder| {
        let bot = bot.failure_message(Content::template("Sorry!", "en")).retry_if(|_, _| false);
        bot.on(Route::Any, async |_| Err("the database is down".into()))
    };
    let bot = super::meta::start(&MemoryHub::new(), whatsapp(&graph), make).await;
    let mut events = bot.events();
    let body = envelope(vec![change(vec![message("m1", "491", "hi")], Vec::new())]);
    assert_eq!(post(&bot, "wa", &body).await, 200);
    next_event(&mut events, |event| {
        let Event::Error { error, .. } = event else { return None };
        format!("{error:?}").contains("template name").then_some(())
    })
    .await;
}
