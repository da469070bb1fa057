//! The chat page in a backup, and the errors that operators and authors see.

use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};

use botmesh::Bot;
use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::ChatAccess;
use botmesh::provider::webchat::{ChatPage, Webchat};
use botmesh::raft::Secret;
use botmesh::remote::RemoteGroup;
use botmesh::store::GroupStore;
use botmesh::types::Prefix;
use serde_json::json;
use support::cluster::{Cluster, Options};
use tokio::sync::Semaphore;

use super::{PATIENCE, Site, assistant, http};

/// Starts a remote bot on one of the cluster's nodes.
async fn connect(cluster: &Cluster, node: usize, bot: BotBuilder) -> Site {
    let (address, secret) = (cluster.nodes[node].cluster, Secret::new(&cluster.secret));
    let group = RemoteGroup::connect([address.to_string()], secret.unwrap()).await.unwrap();
    let store = GroupStore::new(group.as_group(), Prefix::new("shop").unwrap());
    let site = Site::build(bot.provider(Webchat), store).await;
    site.bot.start().await.unwrap();
    site
}

async fn botmesh(command: &str, file: &Path, flags: &[String]) {
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_botmesh"));
    let output = program.arg(command).arg(file).args(flags).output().await.unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns a bot that counts its model calls. Each of its handlers needs one of `permits` to finish.
fn gathering(calls: &Arc<AtomicUsize>, permits: &Arc<Semaphore>) -> BotBuilder {
    let (calls, permits, first) = (calls.clone(), permits.clone(), permits.clone());
    Bot::builder()
        .chat_page(ChatPage::new().uploads(1_024))
        .on("wait", async move |_| {
            first.acquire().await?.forget();
            Ok(())
        })
        .on(Route::Any.gather(Duration::from_millis(10)), async move |ctx| {
            let answer = ctx.stream("answer", async |_| {
                let text = format!("**Answer** {}", calls.fetch_add(1, SeqCst) + 1);
                Ok::<_, Infallible>(futures_util::stream::iter([Ok::<_, Infallible>(text)]))
            });
            let answer = answer.await?;
            permits.acquire().await?.forget();
            let batch: Vec<&str> = ctx.messages().iter().map(|one| one.id.as_str()).collect();
            let batch = batch.join("+");
            let file = ctx.media(1_024).await.ok();
            Ok(ctx.reply(format!("{batch} {answer} {file:?}")).await?)
        })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn as11_a_restore_brings_back_a_batch_a_recorded_stream_an_upload_and_the_pages_list() {
    let options = Options::nodes(1);
    let mut cluster = Cluster::start(options.clone()).await;
    let (calls, permits) = (Arc::new(AtomicUsize::new(0)), Arc::new(Semaphore::new(0)));
    let site = connect(&cluster, 0, gathering(&calls, &permits)).await;
    // The batch is complete before its first turn starts.
    site.say("m0", "wait").await;
    site.say("m1", "Read this:").await;
    let id = site.post("/webchat/files?chat=ann", "%PDF-1.4").await.1["id"].clone();
    let media = json!({ "kind": "document", "id": id, "name": "a.pdf" });
    let message = json!({ "id": "m2", "chat": "ann", "media": media });
    assert_eq!(site.post("/webchat/messages", message).await.0, 200);
    permits.add_permits(1);
    let answer = site.open("chat=ann").await.next("reply").await;
    assert_eq!(answer["html"], "<p><strong>Answer</strong> 1</p>");
    site.say("m3", "And this.").await;
    let mut before = site.open("chat=ann&live=1").await;
    before.next("ready").await;
    assert_eq!(before.all("message").len(), 4);

    let (file, secret) = (cluster.root().join("backup"), cluster.root().join("secret"));
    let from = format!("--cluster={}", cluster.nodes[0].cluster);
    botmesh("backup", &file, &[from, format!("--secret-file={}", secret.display())]).await;
    cluster.kill_all();
    let mut restored = Cluster::prepare(&options);
    let (dir, address) = (restored.nodes[0].dir.display(), restored.nodes[0].cluster);
    let node = [format!("--dir={dir}"), "--name=n1".to_owned(), format!("--advertise={address}")];
    botmesh("restore", &file, &node).await;
    restored.restart(0).await;

    let site = connect(&restored, 0, gathering(&calls, &Arc::new(Semaphore::new(2)))).await;
    let mut page = site.open("chat=ann").await;
    assert_eq!(page.next("reply").await, answer);
    for text in [r#"m1+m2 **Answer** 1 Some(b"%PDF-1.4")"#, "Answer 2", "m3 **Answer** 2 None"] {
        assert_eq!(page.next("reply").await["text"], text);
    }
    let mut after = site.open("chat=ann&live=1").await;
    after.next("ready").await;
    assert_eq!(after.all("message"), before.all("message"));
    let url = after.all("message")[2]["media"]["url"].as_str().unwrap();
    let download = http().get(format!("{}/webhooks/webchat/{url}", site.base)).send().await;
    assert_eq!(download.unwrap().text().await.unwrap(), "%PDF-1.4");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn as12_a_node_warns_once_about_a_peer_that_receives_no_previews() {
    let mut cluster = Cluster::start(Options::nodes(3)).await;
    let leader = cluster.leader().await;
    let dead = (leader + 1) % 3;
    let peer = format!("peer={}", cluster.node_id(dead).await);
    cluster.nodes[dead].kill();
    let (bot, model) = assistant();
    let site = connect(&cluster, leader, bot).await;
    let mut page = site.open("chat=ann&live=1").await;
    site.say("m1", "ask").await;
    let warnings = || {
        let printed = cluster.nodes[leader].printed();
        let lines = printed.lines().filter(|line| line.contains("failed to send previews"));
        lines.filter(|line| line.contains("WARN") && line.contains(&peer)).count()
    };
    // Previews are at least 100 ms apart, so ten of them outlast several retries.
    let (began, mut text) = (Instant::now(), String::new());
    while warnings() == 0 || text.len() < 10 {
        assert!(began.elapsed() < PATIENCE, "{}", cluster.nodes[leader].printed());
        model.send(Some("a")).unwrap();
        text += "a";
        page.preview(&text).await;
    }
    assert_eq!(warnings(), 1);
}

#[tokio::test]
async fn as13_an_attachment_that_was_not_uploaded_gets_an_error_that_says_so() {
    let bot = || {
        Bot::builder().on(Route::Any, async |ctx| {
            let error = ctx.media(1_024).await.unwrap_err();
            Ok(ctx.reply(error.to_string()).await?)
        })
    };
    let guarded = Webchat::with_access(ChatAccess::Open);
    for bot in [bot().provider(Webchat), bot().provider(guarded)] {
        let site = Site::start(bot).await;
        let message = |id, media| json!({ "id": id, "chat": "ann", "media": media });
        let unknown = format!("botmesh.upload:{}", "0".repeat(64));
        for id in ["made-up", "", "botmesh.upload:short", &unknown] {
            let body = message("rejected", json!({ "kind": "photo", "id": id }));
            let (status, error) = site.post("/webchat/messages", body).await;
            assert_eq!((status, &error["error"]), (400, &json!("no_file")), "{id}");
            assert!(error["message"].as_str().unwrap().contains("POST /webchat/files"), "{error}");
        }
        let mut page = site.open("chat=ann").await;
        for (path, media) in [
            ("/webchat/messages", json!({ "kind": "photo", "url": "https://x.example/a.png" })),
            ("/webhooks/webchat", json!({ "kind": "photo", "id": "made-up" })),
        ] {
            assert_eq!(site.post(path, message(path, media)).await.0, 200);
            let reply = page.next("reply").await;
            assert_eq!(reply["in_reply_to"], path);
            assert!(reply["text"].as_str().unwrap().contains("was not uploaded"), "{reply}");
        }
    }
}

#[tokio::test]
async fn as14_a_node_with_many_pages_keeps_no_second_connection_for_a_visitor() {
    let site = Site::start(assistant().0.provider(Webchat)).await;
    let client = http();
    let is_closed = async |id: &str| {
        let request = client.post(format!("{}/webchat/messages", site.base));
        let request = request.json(&json!({ "id": id, "chat": "ann", "text": id }));
        let response = request.send().await.unwrap().error_for_status().unwrap();
        response.headers().get("connection").is_some_and(|value| value == "close")
    };
    let mut page = site.open("chat=ann").await;
    assert!(!is_closed("m1").await);
    let mut others = Vec::new();
    for n in 1..100 {
        others.push(client.get(format!("{}/webchat/events?chat={n}", site.base)).send().await);
    }
    assert!(is_closed("m2").await && is_closed("m3").await);
    for text in ["echo: m1", "echo: m2", "echo: m3"] {
        assert_eq!(page.next("reply").await["text"], text);
    }
}
