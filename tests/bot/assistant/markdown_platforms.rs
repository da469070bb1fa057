//! What the fake platforms receive for Markdown. The fakes reject what the platforms reject.

use std::sync::Arc;
use std::time::Duration;

use botmesh::Content;
use botmesh::bot::{Bot, Convo, Coordination, Flow, FlowId, Next, Route};
use botmesh::content::{Platform, fit};
use botmesh::provider::discord::Discord;
use botmesh::provider::email::Email;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use botmesh::provider::webhook::WebhookProvider;
use botmesh::provider::whatsapp_web::{Pairing, WhatsAppWeb};
use botmesh::provider::{Provider, Secret, WebhookRequest};
use botmesh::testing::{CoordinatorOptions, MemoryCoordinator, MemoryHub, ScriptedProvider};
use botmesh::types::ChatKey;
use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use serde_json::{Value, json};
use support::bot_api::{self, BotApi};
use support::discord_api::{self, DiscordApi};
use support::graph_api::GraphApi;
use support::mail::{PATIENCE, until};
use support::smtp::{Smtp, mail};
use support::whatsapp_api::WhatsAppApi;

use super::markdown::{ANSWER, soup};

/// Starts a bot that answers each message with `answer`.
async fn start(provider: impl Provider, answer: Content) -> Bot {
    let (hub, prefix) = (MemoryHub::new(), MemoryHub::default_prefix());
    let coordinator = MemoryCoordinator::with(&hub, prefix.clone(), CoordinatorOptions::default());
    let bot = Bot::builder().provider(provider).store(hub.store(prefix));
    let bot = bot.on(Route::Any, async move |ctx| Ok(ctx.reply(answer.clone()).await?));
    let bot = bot.coordination(Coordination::new(coordinator)).build().await.unwrap();
    bot.start().await.unwrap();
    bot
}

/// A bot, one of its chats, and the requests that the fake platform has accepted.
struct Chat {
    bot: Bot,
    key: ChatKey,
    platform: Platform,
    accepted: Box<dyn Fn() -> Vec<Value>>,
}

impl Chat {
    async fn new(
        provider: impl Provider,
        key: ChatKey,
        log: impl Fn() -> Vec<Value> + 'static,
    ) -> Self {
        let platform = provider.platform();
        Self { bot: start(provider, "unused".into()).await, key, platform, accepted: Box::new(log) }
    }

    async fn telegram(api: &BotApi) -> Self {
        let provider = Telegram::new("tg", bot_api::TOKEN).base_url(&api.url).per_second(0);
        let api = api.clone();
        let log = move || api.calls().into_iter().map(|call| call.1).collect();
        Self::new(provider, ChatKey::new("tg", "7"), log).await
    }

    async fn discord() -> Self {
        let api = DiscordApi::start().await;
        let provider = Discord::new("dc", discord_api::TOKEN).base_url(&api.url).per_second(0);
        let log = move || api.sent().into_iter().map(|sent| sent.body).collect();
        Self::new(provider, ChatKey::new("dc", discord_api::channel(7)), log).await
    }

    async fn meta(create: fn(&'static str, Secret, Secret) -> Meta) -> Self {
        let graph = GraphApi::start().await;
        let provider = create("meta", Secret::new("a"), Secret::new("b"));
        let provider = provider.account("1055", "token").base_url(&graph.url).per_second(0);
        let key = provider.chat("1055", "491");
        Self::new(provider, key, move || graph.calls().into_iter().map(|call| call.body).collect())
            .await
    }

    /// Posts the contents, and returns the requests that they become.
    async fn post(&self, contents: impl IntoIterator<Item = Content>) -> Vec<Value> {
        let before = (self.accepted)().len();
        let mut count = before;
        for content in contents {
            count += fit(&content, &self.platform).unwrap().len();
            self.bot.handle().post(&self.key, content).await.unwrap();
        }
        let what = format!("{} accepts every part", self.platform.name());
        until(&what, || (self.accepted)().len() >= count).await;
        (self.accepted)().split_off(before)
    }

    async fn sends(&self, source: &str) -> Vec<Value> {
        self.post([Content::markdown(source)]).await
    }

    /// Returns the text of each message. A Telegram entity is written as `<type>text</>`.
    async fn shows(&self, source: &str) -> Vec<String> {
        self.sends(source).await.iter().map(shown).collect()
    }
}

fn shown(request: &Value) -> String {
    let texts = ["/text", "/content", "/text/body", "/message/text"];
    let text = texts.iter().find_map(|at| request.pointer(at)?.as_str()).unwrap();
    let entities = request["entities"].as_array().cloned().unwrap_or_default();
    let (mut shown, mut at) = (String::new(), 0);
    for character in text.chars() {
        for entity in entities.iter().filter(|entity| entity["offset"] == at) {
            let detail = entity["language"].as_str().or(entity["url"].as_str());
            let detail = detail.map(|detail| format!(" {detail}")).unwrap_or_default();
            shown += &format!("<{}{detail}>", entity["type"].as_str().unwrap());
        }
        shown.push(character);
        at += character.len_utf16() as u64;
        let end = |one: &Value| one["offset"].as_u64().unwrap() + one["length"].as_u64().unwrap();
        shown += &"</>".repeat(entities.iter().filter(|entity| end(entity) == at).count());
    }
    shown
}

const LINK: &str = r#"<p><a href="https://b.example" target="_blank" rel="noopener noreferrer nofollow">a</a></p>"#;

/// A row of the guide's table, an example, and the example on Telegram, Discord, WhatsApp, Messenger and as HTML.
const TABLE: [(&str, &str, [&str; 5]); 11] = [
    (
        "| bold, italic | yes | yes | yes | omitted | yes |",
        "**a** *b*",
        [
            "<bold>a</> <italic>b</>",
            "**a** *b*",
            "*a* _b_",
            "a b",
            "<p><strong>a</strong> <em>b</em></p>",
        ],
    ),
    (
        "| strikethrough | yes | yes | yes | `~text~` | yes |",
        "~~a~~ b",
        ["<strikethrough>a</> b", "~~a~~ b", "~a~ b", "~a~ b", "<p><del>a</del> b</p>"],
    ),
    (
        "| inline code | yes | yes | yes | as text | yes |",
        "`a` `_b_`",
        [
            "<code>a</> <code>_b_</>",
            "``a`` ``_b_``",
            "`a` ```_b_```",
            "a _b_",
            "<p><code>a</code> <code>_b_</code></p>",
        ],
    ),
    (
        "| code block | yes | yes | without language | as text | yes |",
        "```js\n`a`;\n```",
        [
            "<pre js>`a`;</>",
            "```js\n`a`;\n```",
            "``` `a`;```",
            "`a`;",
            r#"<pre><code class="language-js">`a`;</code></pre>"#,
        ],
    ),
    (
        "| heading | bold | levels 1 to 3, then bold | bold | as text | yes |",
        "## a\n#### b",
        [
            "<bold>a</>\n\n<bold>b</>",
            "## a\n\n**b**",
            "*a*\n\n*b*",
            "a\n\nb",
            "<h2>a</h2><h4>b</h4>",
        ],
    ),
    (
        "| quote | yes | yes | yes | `> text` | yes |",
        "> a\n> b\n\nc",
        [
            "<blockquote>a\nb</>\n\nc",
            "> a\n> b\n\nc",
            "> a\n> b\n\nc",
            "> a\n> b\n\nc",
            "<blockquote><p>a<br>b</p></blockquote><p>c</p>",
        ],
    ),
    (
        "| list, task list | as text | as text | as text | as text | yes |",
        "- a\n  - [ ] b",
        [
            "• a\n   ☐ b",
            "• a\n   ☐ b",
            "• a\n   ☐ b",
            "• a\n   ☐ b",
            "<ul><li>a<ul><li>☐ b</li></ul></li></ul>",
        ],
    ),
    (
        "| link | yes | yes | text and URL | text and URL | yes |",
        "[a](https://b.example)",
        [
            "<text_link https://b.example>a</>",
            "[a](<https://b.example>)",
            "a (https://b.example)",
            "a (https://b.example)",
            LINK,
        ],
    ),
    (
        "| image | link | link | text and URL | text and URL | link |",
        "![a](https://b.example)",
        [
            "<text_link https://b.example>a</>",
            "[a](<https://b.example>)",
            "a (https://b.example)",
            "a (https://b.example)",
            LINK,
        ],
    ),
    (
        "| table | monospace | monospace | monospace | as text | yes |",
        "|a|\n|-|\n|b|",
        [
            "<pre>a\n-\nb</>",
            "```\na\n-\nb\n```",
            "```a\n-\nb```",
            "a\n-\nb",
            "<table><thead><tr><th>a</th></tr></thead><tbody><tr><td>b</td></tr></tbody></table>",
        ],
    ),
    (
        "| rule | as text | as text | as text | as text | yes |",
        "---",
        ["──────────", "──────────", "──────────", "──────────", "<hr>"],
    ),
];

async fn chats() -> [Chat; 4] {
    [
        Chat::telegram(&BotApi::start().await).await,
        Chat::discord().await,
        Chat::meta(Meta::whatsapp).await,
        Chat::meta(Meta::messenger).await,
    ]
}

#[tokio::test]
async fn am1_each_platform_shows_what_the_guide_says() {
    let (page, chats) = (include_str!("../../../docs/guide/messages.md"), chats().await);
    for (row, source, wanted) in TABLE {
        assert!(page.contains(row), "docs/guide/messages.md lacks this row:\n{row}");
        for (chat, wanted) in chats.iter().zip(wanted) {
            assert_eq!(chat.shows(source).await, [wanted], "{}", chat.platform.name());
        }
        assert_eq!(Content::markdown(source).to_html().unwrap(), wanted[4]);
    }
}

#[tokio::test]
async fn am2_requests_turn_off_link_previews_and_mentions() {
    let [telegram, discord, whatsapp, _] = chats().await;
    let source = "https://a.example/?secret @everyone <@1>";
    let sent = &telegram.sends(source).await[0];
    assert_eq!(sent["link_preview_options"], json!({ "is_disabled": true }));
    assert_eq!(whatsapp.sends(source).await[0]["text"]["preview_url"], false);
    let sent = &discord.sends(source).await[0];
    assert_eq!((&sent["flags"], &sent["allowed_mentions"]), (&json!(4), &json!({ "parse": [] })));
    let wanted = "<https://a.example/?secret> \\@\u{2060}everyone \\<\\@\u{2060}1\\>";
    assert_eq!(sent["content"], wanted);
    // The flag would hide the photo, so the caption has no URL that Discord could expand.
    let caption = Content::markdown("https://a.example HTTPS://b.example");
    let sent = &discord.post([Content::photo("https://a.example/p.png").caption(caption)]).await[0];
    assert!(sent["flags"].is_null() && sent["embeds"].is_array(), "{sent}");
    assert_eq!(sent["content"], "<https://a.example> HTTPS\\:∕\\/b\\.example");
}

#[tokio::test]
async fn am3_the_platforms_accept_previews_and_arbitrary_text() {
    let ends = ANSWER.char_indices().map(|(at, _)| at).step_by(7);
    let mut contents: Vec<_> = ends.map(|at| Content::markdown_preview(&ANSWER[..at])).collect();
    let mut runner = TestRunner::deterministic();
    for length in [30, 3_000].repeat(8) {
        contents.push(Content::markdown(soup(length).new_tree(&mut runner).unwrap().current()));
    }
    contents.retain(|content| content.text.contains(char::is_alphanumeric));
    for chat in chats().await {
        assert!(chat.post(contents.clone()).await.len() >= contents.len());
    }
}

#[tokio::test]
async fn am4_long_text_is_split_within_the_limits_and_its_formatting_is_reopened() {
    let [telegram, discord, whatsapp, messenger] = chats().await;
    let lines: Vec<String> = (0..600).map(|n| format!("    x[{n}] = *y;")).collect();
    let code = format!("```c\n{}\n```", lines.join("\n"));
    let (quote, struck) =
        ("> ".to_owned() + &"a ".repeat(3_000), format!("~~{}a~~", "a ".repeat(3_000)));
    for (chat, fence, quoted, tildes) in [
        (&telegram, ["<pre c>", "</>"], "<blockquote>a", ["<strikethrough>a", "a</>"]),
        (&discord, ["```c\n", "\n```"], "> a", ["~~a", "a~~"]),
        (&whatsapp, ["```", "```"], "> a", ["~a", "a~"]),
    ] {
        let parts = chat.shows(&code).await;
        let inner =
            |part: &String| Some(part.strip_prefix(fence[0])?.strip_suffix(fence[1])?.to_owned());
        let inner: Vec<String> = parts.iter().map(|part| inner(part).unwrap()).collect();
        assert!(inner.len() > 2 && inner.join("\n") == lines.join("\n"), "{inner:?}");
        let parts = chat.shows(&quote).await;
        assert!(parts.len() > 1 && parts.iter().all(|part| part.starts_with(quoted)), "{parts:?}");
        let parts = chat.shows(&struck).await;
        let is_struck = |part: &String| part.starts_with(tildes[0]) && part.ends_with(tildes[1]);
        assert!(parts.len() > 1 && parts.iter().all(is_struck), "{parts:?}");
    }
    // Telegram counts neither escapes nor markup, but it counts entities.
    assert_eq!(telegram.sends(&format!("**a{}😀**b", ".".repeat(4_092))).await.len(), 1);
    assert_eq!(telegram.sends(&"😀".repeat(2_049)).await.len(), 2);
    let parts = telegram.shows(&"> ~~***a***~~ [b](https://c.example)\n".repeat(60)).await;
    assert_eq!(parts.concat().matches("<text_link").count(), 60);
    assert!(parts.len() == 3 && parts.iter().all(|part| part.ends_with("b</></>")), "{parts:?}");
    let long_url = format!("https://a.example/{}", "(a)".repeat(600));
    let dense = [
        "> # \\*`a`~~b~~\n".repeat(400),
        "### ~~a~~ *b* @c\n".repeat(300),
        format!("[a]({long_url}) {long_url} ").repeat(4),
        format!("[a]({long_url}{long_url}{long_url})"),
    ];
    for chat in [telegram, discord, whatsapp, messenger] {
        assert!(chat.post(dense.clone().map(Content::markdown)).await.len() > dense.len());
    }
}

#[tokio::test]
async fn am1_markdown_combines_with_buttons_captions_and_edits() {
    let api = BotApi::start().await;
    let telegram = Chat::telegram(&api).await;
    let photo = Content::photo("https://a.example/p.png").caption(Content::markdown("~~20~~ 10"));
    let sent = &telegram.post([photo.buttons(["Buy"])]).await[0];
    let struck = json!([{ "type": "strikethrough", "offset": 0, "length": 2 }]);
    assert_eq!((&sent["caption"], &sent["caption_entities"]), (&json!("20 10"), &struck));
    assert_eq!(sent["reply_markup"]["inline_keyboard"][0][0]["text"], "Buy");
    telegram.post([Content::markdown("a").tagged("t")]).await;
    telegram.post([Content::markdown("> **b** https://c.example").replacing("t")]).await;
    let [_, edited] = &api.shown(7)[..] else { panic!("{:?}", api.shown(7)) };
    assert_eq!(
        shown(edited),
        "<blockquote><bold>b</> <text_link https://c.example>https://c.example</></>"
    );
    assert_eq!(edited["link_preview_options"]["is_disabled"], true);

    let whatsapp = Chat::meta(Meta::whatsapp).await;
    let sent = whatsapp.post([Content::markdown("**a** b. ".repeat(300)).buttons(["Yes"])]).await;
    let body = sent.last().unwrap()["interactive"]["body"]["text"].as_str().unwrap();
    assert!(body.ends_with("*a* b.") && body.len() <= 1_024, "{body}");
    let numbered = Content::markdown("**Which?**").buttons(["Tea", "Coffee"]);
    assert_eq!(numbered.to_text(), "Which?\n1. Tea\n2. Coffee");
}

#[tokio::test]
async fn am1_a_question_can_be_markdown() {
    botmesh::steps! { enum At { Ask } }
    const REFUND: FlowId<()> = FlowId::new("refund");
    async fn refund(_: At, c: &mut Convo<()>) -> botmesh::Result<Next<At>> {
        let sure = c.ask(Content::markdown("Refund **20 EUR**?")).confirm().await?;
        c.say(format!("{sure}")).await?;
        c.end()
    }
    let chat = ScriptedProvider::new("chat");
    let bot = Bot::builder().provider(chat.clone()).flow(Flow::new(REFUND, refund));
    let bot = bot.on("refund", async |ctx| Ok(ctx.enter(REFUND, ()).await?)).build().await.unwrap();
    bot.start().await.unwrap();
    let ann = chat.user("ann");
    let question = ann.content_of(&ann.says("refund").await.hears_any().await);
    assert!(question.runs.iter().any(|run| run.bold && run.text == "20 EUR"), "{question:?}");
    ann.taps("Yes").await.hears("true").await;
}

#[tokio::test]
async fn am1_an_email_has_html_and_plain_text() {
    let smtp = Smtp::start().await;
    let email = Email::new("mail", "bot@shop.example").unwrap().smtp(smtp.server());
    let _bot = start(email.clone(), Content::markdown("# A\n- <b> ![c](https://d.example)")).await;
    email.ingest(mail("ann@a.example", "1@a.example", "Hi", "Hi").as_bytes()).await.unwrap();
    until("the answer arrives", || !smtp.taken().is_empty()).await;
    let raw = smtp.taken().remove(0).raw;
    let sent = mail_parser::MessageParser::default().parse(&raw).unwrap();
    let (text, html) = (sent.body_text(0).unwrap(), sent.body_html(0).unwrap());
    assert_eq!(text.replace('\r', "").trim(), "A\n\n• <b> c (https://d.example)");
    assert!(html.contains(r#"<h1>A</h1><ul><li>&lt;b&gt; <a href="https://d.example""#), "{html}");
}

#[tokio::test]
async fn am1_a_webhook_lists_the_text_the_markdown_and_the_html() {
    let provider = WebhookProvider::new("hook");
    let webhook = provider.webhook().unwrap();
    let bot = start(provider, "unused".into()).await;
    bot.handle().post(&ChatKey::new("hook", "c"), Content::markdown("**a** <b>")).await.unwrap();
    let list = || WebhookRequest {
        method: "GET".into(),
        path: "replies".into(),
        query: "chat=c".into(),
        headers: Vec::new(),
        body: Default::default(),
    };
    let listed = async {
        loop {
            let response = webhook.handle(list(), &bot.link(), &*bot.store()).await;
            let replies: Vec<Value> = serde_json::from_slice(&response.body).unwrap();
            if let Some(reply) = replies.into_iter().next() {
                return reply;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let reply = tokio::time::timeout(PATIENCE, listed).await.unwrap();
    let fields = ["text", "markdown", "html"].map(|field| reply[field].as_str().unwrap());
    assert_eq!(fields, ["a <b>", "**a** <b>", "<p><strong>a</strong> &lt;b&gt;</p>"]);
}

#[tokio::test]
async fn am1_whatsapp_web_gets_whatsapp_markup() {
    let api = Arc::new(WhatsAppApi::start().await);
    let phone = api.clone();
    let provider = WhatsAppWeb::new("wa").base_url(&api.url).version((2, 3000, 1));
    let provider = provider.one_time_keys(16).on_pairing(move |step| {
        if let Pairing::Qr { code, .. } = step {
            phone.scans(code);
        }
    });
    let _bot = start(provider, Content::markdown("# A\n> ~~b~~ 这**是**")).await;
    until("the device is linked", || api.connected() == 1 && api.has_keys()).await;
    api.person("15550001");
    api.says("15550001", None, "A1", &support::whatsapp_people::text("hi")).await;
    let answer = async {
        loop {
            if let Some((_, text)) = api.heard("15550001").await.pop() {
                return text;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    assert_eq!(tokio::time::timeout(PATIENCE, answer).await.unwrap(), "*A*\n\n> ~b~ 这是");
}
