//! Checks that a provider sends, edits and deletes the content that its `Platform` declares.
//!
//! The checks know nothing about a platform's API. Every element of a test message contains a unique
//! marker word, which must then appear in the message that the fake platform shows.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::Probe;
use crate::clock::{Clock, SystemClock};
use crate::content::{Button, Content, Kind, Platform, Section, fit};
use crate::provider::{Delivery, Link, Provider, SendLease, SentId, Until};
use crate::types::{ChatKey, Fence};
use crate::{env, markup};

/// The time limit for all checks of one provider.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Every marker word starts with this prefix. No marker is a part of another.
const MARKER: &str = "zq";
/// A larger text limit is not tested.
const TEXT_MAX: usize = 1 << 20;

/// Checks that a provider sends every kind of content, and that it edits and deletes messages.
///
/// The provider must be connected to a fake of its platform, in which it can send to `chat`.
/// `shown` returns the messages that the fake currently shows in that chat, oldest first. Each
/// string must contain everything that the platform received for the message, in any format: for
/// example, the request's JSON followed by the contents of its file.
///
/// The function runs the provider and checks that:
///
/// - each part that [`fit`] produces becomes exactly one message, with its text, links, attachment,
///   buttons and other elements;
/// - the platform accepts the longest text and the most buttons that the provider declares;
/// - an edit or a deletion changes only its own message, and can be repeated;
/// - an edit that returns `None` changes nothing.
///
/// It does not check escaping, rate limits or error handling, which differ between platforms. The
/// attachment URLs that it sends cannot be downloaded.
///
/// # Panics
///
/// Panics if a check fails.
pub async fn content(
    provider: &dyn Provider,
    chat: &ChatKey,
    shown: impl AsyncFn() -> Vec<String>,
) {
    assert!(provider.capabilities().sends, "the provider must send its replies");
    let (probe, closing) = (Probe::new(false), watch::channel(false).0);
    let link = Link::new(probe.clone(), closing.subscribe());
    let suite = Suite { provider, platform: provider.platform(), chat, shown };
    let checks = async {
        if provider.capabilities().exclusive_session {
            // The probe owns the sender, so the wait cannot fail.
            let _ = probe.connected.subscribe().wait_for(|connected| *connected).await;
        }
        suite.sends().await;
        suite.edits().await;
    };
    tokio::select! {
        biased;
        closed = provider.run(link) => panic!("run() must not return before link.closing(): {closed:?}"),
        done = tokio::time::timeout(TIMEOUT, checks) => {
            done.expect("the provider must call link.connected(), and its sends must finish");
        }
    }
}

struct Suite<'a, F> {
    provider: &'a dyn Provider,
    platform: Platform,
    chat: &'a ChatKey,
    shown: F,
}

impl<F: AsyncFn() -> Vec<String>> Suite<'_, F> {
    fn delivery(&self, part: &Content) -> Delivery {
        Delivery {
            id: env::uuid().to_string(),
            chat: self.chat.clone(),
            in_reply_to: "conformance".to_owned(),
            text: part.to_text(),
            fence: Fence(1),
            turn_seq: 0,
            deadline: SystemClock.now() + TIMEOUT,
        }
    }

    fn parts(&self, what: &str, content: &Content) -> Vec<Content> {
        fit(content, &self.platform)
            .unwrap_or_else(|error| panic!("{what}: the platform must accept the content: {error}"))
    }

    /// Sends content as the bot does, and returns the id of its last message.
    async fn send(&self, what: &str, content: &Content) -> SentId {
        let mut id = SentId::default();
        for part in self.parts(what, content) {
            let (delivery, before) = (self.delivery(&part), (self.shown)().await.len());
            let deadline = delivery.deadline;
            let until: Arc<Until> = Arc::new(move || Some(deadline));
            let sent = self.provider.send_content(&delivery, &part, &SendLease::new(&until)).await;
            id = sent.unwrap_or_else(|error| panic!("{what}: the send must succeed: {error}"));
            self.expect_new(what, before, &part).await;
        }
        id
    }

    async fn expect_new(&self, what: &str, before: usize, part: &Content) {
        let shown = (self.shown)().await;
        assert_eq!(shown.len(), before + 1, "{what}: a part must become exactly one message");
        expect_elements(what, &shown[before], part);
    }

    async fn sends(&self) {
        let (text, before) = (Content::text("zqplain"), (self.shown)().await.len());
        let sent = self.provider.send(&self.delivery(&text)).await;
        let first = sent.unwrap_or_else(|error| panic!("send(): the send must succeed: {error}"));
        self.expect_new("send()", before, &text).await;
        for (kind, content) in samples(&first) {
            self.send(&kind.to_string(), &content).await;
        }
        // A program downloads files from the bot.
        if !self.platform.program {
            for (kind, content) in uploads() {
                // A platform's rules may reject these minimal files, except for the document.
                let is_accepted = kind == Kind::Document || fit(&content, &self.platform).is_ok();
                if self.platform.file_max(kind).is_some() && is_accepted {
                    self.send(&format!("{kind} upload"), &content).await;
                }
            }
        }
        if let Some(limit) = self.platform.text.filter(|limit| limit.max <= TEXT_MAX) {
            // The emoji has a different length in each unit.
            let text = format!("zqstart {} zqend", "\u{1f600}".repeat(limit.max + 1));
            self.send("longest text", &Content::text(text)).await;
        }
        let button = |n| Button::new(format!("zqid{n}x"), format!("zqtitle{n}x"));
        let buttons = (0..self.platform.buttons.0.min(100)).map(button);
        self.send("most buttons", &Content::text("zqchoose").buttons(buttons)).await;
    }

    /// Edits or deletes a message twice, as the bot does if the first response is lost. Returns the
    /// first result.
    async fn edit(&self, what: &str, id: &SentId, part: Option<&Content>) -> Option<SentId> {
        let delivery = self.delivery(part.unwrap_or(&Content::default()));
        let before = (self.shown)().await;
        let edited = self.provider.edit(&delivery, id, part).await;
        let edited =
            edited.unwrap_or_else(|error| panic!("{what}: the call must succeed: {error}"));
        let after = (self.shown)().await;
        assert!(edited.is_some() || before == after, "{what}: None must mean that nothing changed");
        let again = self.provider.edit(&delivery, id, part).await;
        let again = again.unwrap_or_else(|error| panic!("{what}: a retry must succeed: {error}"));
        // After `None`, the bot would send the content a second time.
        let is_same = part.is_none() || again.is_some() == edited.is_some();
        assert!(is_same, "{what}: a retry must have the same result");
        assert_eq!((self.shown)().await.len(), after.len(), "{what}: a retry must add no message");
        edited
    }

    async fn edits(&self) {
        // The bot sends a program each edit as content.
        if self.platform.program {
            return;
        }
        let draft = Content::text("zqdraft").buttons([Button::new("zqstale", "zqretry")]);
        let mut id = self.send("message to edit", &draft).await;
        self.send("later message", &Content::text("zqlater")).await;
        let mut others = (self.shown)().await;
        let at = others.len() - 2;
        others.remove(at);
        if !self.platform.edits {
            let edited = self.edit("edit", &id, Some(&Content::text("zqedited"))).await;
            assert!(edited.is_none(), "a provider that edits must declare Platform::edits");
            return;
        }
        for (what, content) in [
            ("edit", Content::text("zqedited")),
            ("formatted edit", markup!("**zqstrong** [zqlabel](https://example.com/zqhref)")),
        ] {
            let part = self.parts(what, &content).remove(0);
            let edited = self.edit(what, &id, Some(&part)).await;
            id = edited.unwrap_or_else(|| panic!("{what}: Platform::edits requires text edits"));
            let mut shown = (self.shown)().await;
            assert_eq!(shown.len(), others.len() + 1, "{what}: an edit must add no message");
            let message = shown.remove(at);
            assert!(shown == others, "{what}: an edit must not change other messages");
            expect_elements(what, &message, &part);
            let is_stale = ["zqdraft", "zqstale"].iter().any(|old| message.contains(old));
            assert!(!is_stale, "{what}: an edit must remove the old text and buttons: {message}");
        }
        assert!(
            self.edit("delete", &id, None).await.is_some(),
            "delete: the call must return Some"
        );
        assert!((self.shown)().await == others, "delete: only the given message must disappear");
        self.edit("edit of a deleted message", &id, Some(&Content::text("zqgone"))).await;
    }
}

/// Checks that `message` contains each element of `part`.
fn expect_elements(what: &str, message: &str, part: &Content) {
    let expect = |element: &str, value: &str| {
        let words = value.split(|character: char| !character.is_ascii_alphanumeric());
        for marker in words.filter(|word| word.starts_with(MARKER)) {
            assert!(message.contains(marker), "{what}: the {element} is missing from {message}");
        }
    };
    match &part.template {
        // The text is only the template's fallback.
        Some(template) => {
            expect("template name", &template.name);
            expect("template parameter", &template.parameters.join(" "));
        }
        None => expect("text", &part.text),
    }
    part.runs.iter().flat_map(|run| &run.link).for_each(|url| expect("link", url));
    if let Some(media) = &part.media {
        media.url.iter().for_each(|url| expect("attachment URL", url));
        media.bytes().iter().for_each(|bytes| expect("file", &String::from_utf8_lossy(bytes)));
    }
    for button in &part.buttons {
        expect("button title", &button.title);
        expect("button id or URL", button.url.as_ref().unwrap_or(&button.id));
    }
    for row in part.list.iter().flat_map(|list| &list.sections).flat_map(|section| &section.rows) {
        expect("list row", &row.title);
    }
    part.contact.iter().for_each(|contact| expect("contact", &contact.name));
    for degrees in part.location.iter().flat_map(|place| [place.latitude, place.longitude]) {
        let is_shown = message.contains(&degrees.to_string());
        assert!(is_shown, "{what}: the location is missing from {message}");
    }
    if let Some(id) = &part.quote {
        assert!(message.contains(id), "{what}: the quoted id is missing from {message}");
    }
}

/// Returns one message of each kind except `Native`, whose payload depends on the platform.
fn samples(quoted: &SentId) -> Vec<(Kind, Content)> {
    let url = |name: &str| format!("https://example.com/{name}");
    let buttons = [Button::new("zqyesid", "zqaccept"), Button::new("zqnoid", "zqdecline")];
    let drinks = Section::new("Drinks", ["zqtea", "zqcoffee"]);
    let template = Content::template("zqgreeting", "en").parameters(["zqvalue"]);
    vec![
        (Kind::Text, Content::text("zqtext")),
        (Kind::Markup, markup!("**zqbold** `zqcode` [zqmenu](https://example.com/zqtarget)")),
        (Kind::Markup, Content::markdown("# zqheading\n\n- zqitem\n\n> zqcited")),
        (Kind::Photo, Content::photo(url("zqphoto.png")).caption("zqcaption")),
        (Kind::Video, Content::video(url("zqvideo.mp4"))),
        (Kind::Audio, Content::audio(url("zqaudio.mp3"))),
        (Kind::Voice, Content::voice(url("zqvoice.ogg"))),
        (Kind::Document, Content::document(url("zqdocument.pdf"))),
        (Kind::Sticker, Content::sticker(url("zqsticker.webp"))),
        (Kind::Location, Content::location(47.0625, 15.4375)),
        (Kind::Contact, Content::contact("zqann", "+43 316 123")),
        (Kind::Buttons, Content::text("zqquestion").buttons(buttons)),
        (Kind::Links, Content::text("zqvisit").link("zqshop", url("zqhome"))),
        (Kind::List, Content::text("zqorder").list("Menu", [drinks])),
        (Kind::Template, template.caption("zqfallback")),
        (Kind::Quote, Content::text("zqanswer").quoting(&quoted.0)),
    ]
}

/// Returns uploads that consist of a file type's signature and a marker.
fn uploads() -> [(Kind, Content); 4] {
    const PNG: &[u8] = b"\x89PNG\r\n\x1a\n\0\0\0\rIHDR\0\0\0\x01\0\0\0\x01\x08\x02\0\0\0 zqpixels";
    [
        (Kind::Photo, Content::photo(PNG.to_vec()).caption("zqcaption")),
        (Kind::Video, Content::video(b"\0\0\0\x10ftypmp42\0\0\0\0 zqframes".to_vec())),
        (Kind::Audio, Content::audio(b"ID3\x03\0\0\0\0\0\0 zqsamples".to_vec())),
        (Kind::Document, Content::document(b"%PDF-1.7\n zqpages".to_vec()).caption("zqreport")),
    ]
    .map(|(kind, mut content)| {
        if let Some(media) = &mut content.media {
            media.describe(&media.bytes().cloned().unwrap_or_default());
        }
        (kind, content)
    })
}
