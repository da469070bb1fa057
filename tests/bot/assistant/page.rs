//! The chat page's routes: previews, both sides of a chat, the stop button, uploads and options.

mod operations;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use botmesh::Bot;
use botmesh::bot::{BotBuilder, Coordination, Route};
use botmesh::content::Received;
use botmesh::coordinator::CoordinatorOptions;
use botmesh::group::MemoryHub;
use botmesh::provider::ChatAccess;
use botmesh::provider::webchat::{ChatPage, Webchat};
use botmesh::provider::webhook::WebhookProvider;
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::{GroupStore, Taken};
use botmesh::types::{ChatKey, Prefix};
use serde_json::{Value, json};
use support::cluster::{Cluster, Options};
use tokio::sync::{Mutex, mpsc};

const PATIENCE: Duration = Duration::from_secs(60);

/// Feeds the answer to "ask". `None` ends it.
type Model = mpsc::UnboundedSender<Option<&'static str>>;

fn assistant() -> (BotBuilder, Model) {
    let (model, tokens) = mpsc::unbounded_channel::<Option<&'static str>>();
    let tokens = Arc::new(Mutex::new(tokens));
    let bot = Bot::builder()
        .on("ask", async move |ctx| {
            let tokens = futures_util::stream::unfold(tokens.clone(), |tokens| async move {
                let token = tokens.lock().await.recv().await??;
                Some((Ok::<_, Infallible>(token), tokens))
            });
            ctx.stream("answer", async |_| Ok::<_, Infallible>(tokens)).await?;
            Ok(())
        })
        .on(Route::Any, async |ctx| {
            let Received::File(file) = ctx.message().received() else {
                return Ok(ctx.reply(format!("echo: {}", ctx.text())).await?);
            };
            let bytes = ctx.media(1_024).await?;
            Ok(ctx.reply(format!("{:?} {:?} {bytes:?}", file.kind, file.mime)).await?)
        });
    (bot, model)
}

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

/// A bot whose routes are served on a port.
struct Site {
    bot: Bot,
    base: String,
}

impl Site {
    async fn build(bot: BotBuilder, store: GroupStore) -> Self {
        let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
        let bot = bot.store(store).coordination(coordination).build().await.unwrap();
        Self::serve(bot.router(), bot).await
    }

    async fn serve(app: axum::Router, bot: Bot) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, app).await });
        Self { bot, base }
    }

    async fn start(bot: BotBuilder) -> Self {
        let store = GroupStore::new(MemoryHub::new().as_group(), MemoryHub::default_prefix());
        let site = Self::build(bot, store).await;
        site.bot.start().await.unwrap();
        site
    }

    async fn post(&self, path: &str, body: impl ToString) -> (u16, Value) {
        let request = http().post(format!("{}{path}", self.base)).body(body.to_string());
        let response = request.send().await.unwrap();
        (response.status().as_u16(), response.json().await.unwrap_or_default())
    }

    async fn say(&self, id: &str, text: &str) {
        let body = json!({ "id": id, "chat": "ann", "text": text });
        assert_eq!(self.post("/webchat/messages?after=0", body).await.0, 200);
    }

    async fn open(&self, query: &str) -> Events {
        let url = format!("{}/webchat/events?{query}", self.base);
        let response = http().get(url).send().await.unwrap().error_for_status().unwrap();
        Events { response, unread: Vec::new(), seen: Vec::new() }
    }
}

struct Events {
    response: reqwest::Response,
    unread: Vec<u8>,
    seen: Vec<(String, Value)>,
}

impl Events {
    /// Reads up to the next event of this type, and returns its data.
    async fn next(&mut self, wanted: &str) -> Value {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            let Some(end) = self.unread.windows(2).position(|pair| pair == b"\n\n") else {
                let chunk = tokio::time::timeout_at(deadline, self.response.chunk()).await;
                let chunk = chunk.unwrap_or_else(|_| panic!("no {wanted} after {:?}", self.seen));
                self.unread.extend(chunk.unwrap().unwrap());
                continue;
            };
            let block = String::from_utf8(self.unread.drain(..end + 2).collect()).unwrap();
            let field = |name| block.lines().find_map(|line| line.strip_prefix(name)).unwrap();
            let data: Value = serde_json::from_str(field("data: ")).unwrap_or_default();
            self.seen.push((field("event: ").to_owned(), data.clone()));
            if field("event: ") == wanted {
                return data;
            }
        }
    }

    fn all(&self, wanted: &str) -> Vec<&Value> {
        self.seen.iter().filter(|(kind, _)| kind == wanted).map(|(_, data)| data).collect()
    }

    /// Reads previews until they add up to `text`, and returns the HTML that a page then shows.
    async fn preview(&mut self, text: &str) -> String {
        loop {
            let html = self.next("preview").await["html"].as_str().unwrap_or_default().to_owned();
            let all = self.all("preview");
            let current = &all[all.iter().rposition(|one| one["append"] == false).unwrap()..];
            let joined = |field| -> String {
                current.iter().filter_map(|one| one.get(field)?.as_str()).collect()
            };
            if joined("text") == text {
                return joined("settled") + &html;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ap1_previews_pass_from_a_remote_bot_through_two_nodes_to_another() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    // A dead peer delays no other.
    let leader = cluster.leader().await;
    cluster.nodes[(leader + 1) % 3].kill();
    let site = async |node: usize, bot: BotBuilder| {
        let (address, secret) = (cluster.nodes[node].cluster, Secret::new(&cluster.secret));
        let group = RemoteGroup::connect([address.to_string()], secret.unwrap()).await.unwrap();
        let store = GroupStore::new(group.as_group(), Prefix::new("shop").unwrap());
        Site::build(bot.provider(Webchat), store).await
    };
    let (bot, model) = assistant();
    let writer = site(leader, bot).await;
    writer.bot.start().await.unwrap();
    // This bot is not started, so it only serves the page.
    let reader = site((leader + 2) % 3, assistant().0).await;
    let mut page = reader.open("chat=ann&live=1").await;
    writer.say("m1", "ask").await;
    model.send(Some("Hello")).unwrap();
    page.preview("Hello").await;
    model.send(Some(" **world")).unwrap();
    assert!(page.preview("Hello **world").await.contains("<strong>world</strong>"));
    model.send(None).unwrap();
    assert_eq!(page.next("reply").await["id"], page.all("preview")[0]["stream"]);
}

#[tokio::test]
async fn ap1_a_page_that_opens_in_mid_answer_catches_up_and_an_older_client_gets_only_replies() {
    let (bot, model) = assistant();
    let site = Site::start(bot.provider(Webchat)).await;
    let (mut page, mut older) = (site.open("chat=ann&live=1").await, site.open("chat=ann").await);
    site.say("m1", "ask").await;
    let (mut text, mut html) = (String::new(), String::new());
    for token in ["<b>One</b>\n", "\n```\na\n\n", "b\n```\n\n", "![x](https://x.example/a.png)"] {
        model.send(Some(token)).unwrap();
        text += token;
        html = page.preview(&text).await;
    }
    assert!(html.contains("a\n\nb") && !html.contains("<b>") && !html.contains("<img"), "{html}");
    assert!(!page.all("preview").last().unwrap()["html"].as_str().unwrap().contains("One"));
    let mut reloaded = site.open("chat=ann&live=1").await;
    assert_eq!(reloaded.preview(&text).await, html);
    assert_eq!(reloaded.all("message")[0]["text"], "ask");
    model.send(None).unwrap();
    assert_eq!(older.next("reply").await["html"], html);
    assert!(older.seen.iter().all(|(kind, _)| ["hello", "ping", "reply"].contains(&&**kind)));
}

#[tokio::test]
async fn ap4_the_visitors_side_is_listed_once_and_moved_exported_and_deleted_with_the_chat() {
    let (bot, model) = assistant();
    let site = Site::start(bot.provider(Webchat)).await;
    let mut page = site.open("chat=ann&live=1").await;
    for (id, text) in [("m1", "ask"), ("m1", "ask"), ("m2", "two")] {
        site.say(id, text).await;
    }
    for invalid in [json!({ "id": "", "chat": "ann", "text": "x" }), json!({ "chat": "ann" })] {
        assert_eq!(site.post("/webchat/messages", invalid).await.0, 400);
    }
    let long = json!({ "id": "m3", "chat": "ann", "text": "x".repeat(40_000) });
    assert_eq!(site.post("/webchat/messages", long).await.0, 413);
    model.send(Some("secret")).unwrap();
    page.preview("secret").await;
    model.send(None).unwrap();
    while page.next("reply").await["text"] != "echo: two" {}
    let mut resumed = site.open("chat=ann&live=1&after_message=1").await;
    resumed.next("ready").await;
    let second = json!({ "id": "m2", "text": "two", "after": 0, "number": 2 });
    assert_eq!(resumed.all("message"), [&second]);

    let handle = site.bot.handle();
    let (ann, bob) = (ChatKey::new("webchat", "ann"), ChatKey::new("webchat", "bob"));
    let listed = async |chat| handle.export(chat).await.unwrap()["page_messages"].clone();
    let before = listed(&ann).await;
    assert_eq!(before.as_array().unwrap().len(), 2);
    handle.rekey(&ann, &bob, Taken::Refuse).await.unwrap();
    assert_eq!((listed(&ann).await, listed(&bob).await), (Value::Null, before));
    handle.forget(&bob).await.unwrap();
    let deleted = async {
        while !listed(&bob).await.is_null() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(PATIENCE, deleted).await.unwrap();

    // The finished preview is gone too: the first one that a new page gets is that of a new answer.
    let mut page = site.open("chat=ann&live=1").await;
    page.next("ready").await;
    site.say("m4", "ask").await;
    assert_eq!(page.next("preview").await["in_reply_to"], "m4");
}

#[tokio::test]
async fn ap5_the_stop_route_ends_an_answer_and_keeps_its_text() {
    let (bot, model) = assistant();
    let site = Site::start(bot.provider(Webchat)).await;
    let mut page = site.open("chat=ann&live=1").await;
    site.say("m1", "ask").await;
    model.send(Some("So far")).unwrap();
    page.preview("So far").await;
    assert_eq!(site.post("/webchat/stop", json!({ "id": "s1", "chat": "ann" })).await.0, 200);
    assert_eq!(page.next("reply").await["text"], "So far");
    site.say("m2", "hi").await;
    assert_eq!(page.next("reply").await["text"], "echo: hi");
}

#[tokio::test]
async fn ap6_uploads_are_off_by_default_limited_and_readable_by_a_handler() {
    let site = Site::start(assistant().0.provider(Webchat)).await;
    assert_eq!(site.post("/webchat/files?chat=ann", "x").await.1["error"], "uploads_off");

    let site =
        Site::start(assistant().0.provider(Webchat).chat_page(ChatPage::new().uploads(8))).await;
    assert_eq!(site.post("/webchat/files?chat=ann", "123456789").await.0, 413);
    assert_eq!(site.post("/webchat/files?chat=ann", "").await.1["error"], "empty_file");
    let id = site.post("/webchat/files?chat=ann", "%PDF-1.4").await.1["id"].clone();
    let attach = async |id: Value| {
        let media = json!({ "kind": "photo", "id": id, "name": "a.png" });
        site.post("/webchat/messages", json!({ "id": "m1", "chat": "ann", "media": media })).await
    };
    let unknown = format!("botmesh.upload:{}", "0".repeat(64));
    assert_eq!(attach(unknown.into()).await.1["error"], "no_file");
    assert_eq!(attach(id).await.0, 200);
    let reply = site.open("chat=ann").await.next("reply").await;
    assert_eq!(reply["text"], r#"Document Some("application/pdf") b"%PDF-1.4""#);
}

#[tokio::test]
async fn ap7_the_pages_routes_bypass_no_authentication() {
    let body = json!({ "id": "m1", "chat": "ann", "text": "hi" });
    let paths = ["/webchat/messages", "/webchat/stop", "/webchat/files?chat=ann"];
    let bot = assistant().0.chat_page(ChatPage::new().uploads(1_024));
    let site = Site::start(bot.provider(Webchat::with_access(ChatAccess::Signed))).await;
    let token = site.post("/webhooks/webchat/identity", "").await.1["token"].clone();
    for path in paths {
        assert_eq!(site.post(path, &body).await.0, 401, "{path}");
        let other = http().post(format!("{}{path}", site.base)).json(&body);
        let response = other.bearer_auth(token.as_str().unwrap()).send().await.unwrap();
        assert_eq!(response.status(), 403, "{path}");
    }

    let guarded = WebhookProvider::new("api").token(botmesh::provider::Secret::new("t"));
    let bot = assistant().0.provider(guarded).build().await.unwrap();
    let (channel, nodes, stop) = ("api".to_owned(), Vec::new(), Default::default());
    let options = botmesh::http::webchat::Options { channel, nodes, stop };
    let site = Site::serve(botmesh::http::public::router(&bot, options), bot).await;
    for path in paths {
        assert_eq!(site.post(path, &body).await.0, 404, "{path}");
    }
}

#[tokio::test]
async fn ap8_the_title_stays_text_and_only_listed_sites_may_embed_the_page() {
    let page = ChatPage::new().title("<b>{script} & Co").embed_on(["https://*.shop.example"]);
    let site = Site::start(assistant().0.provider(Webchat).chat_page(page)).await;
    let response = http().get(&site.base).send().await.unwrap();
    let policy = response.headers()["content-security-policy"].to_str().unwrap().to_owned();
    assert!(policy.ends_with("; frame-ancestors 'self' https://*.shop.example"), "{policy}");
    assert!(!policy.contains("unsafe"), "{policy}");
    assert!(response.text().await.unwrap().contains("<title>&lt;b>{script} &amp; Co</title>"));

    for (page, fix) in [
        (ChatPage::new().title(" "), "1 to 100 characters"),
        (ChatPage::new().uploads(u64::MAX), "20 MiB"),
        (ChatPage::new().embed_on(["https://a.example; script-src *"]), "http(s)://host"),
        (ChatPage::new().embed_on(["a.example"]), "http(s)://host"),
    ] {
        let error = assistant().0.provider(Webchat).chat_page(page).build().await.unwrap_err();
        assert!(error.to_string().contains(fix), "{error}");
    }
}
