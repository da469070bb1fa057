//! The provider's features on a real Synapse. They share one test, because the server starts slowly.

use std::convert::Infallible;

use botmesh::content::Kind;
use botmesh::{Content, markup};
use serde_json::{Value, json};
use support::matrix_api::text;
use tokio::sync::Semaphore;

use super::homeserver::Synapse;
use super::*;

const BOT: &str = "@bot:localhost";

/// The `slow` and `stream` commands continue when `proceed` has a permit.
fn routes(bot: BotBuilder, proceed: Arc<Semaphore>) -> BotBuilder {
    let for_stream = proceed.clone();
    bot.command("slow", async move |ctx| {
        ctx.mark_read().await?;
        ctx.react("👍").await?;
        ctx.react("👍").await?;
        ctx.typing().await?;
        proceed.acquire().await?.forget();
        Ok(ctx.reply("done").await?)
    })
    .command("stream", async move |ctx| {
        let (writer, chunks) = tokio::sync::mpsc::unbounded_channel();
        let proceed = for_stream.clone();
        tokio::spawn(async move {
            writer.send(Ok::<_, Infallible>("It is **rea")).unwrap();
            proceed.acquire().await.unwrap().forget();
            writer.send(Ok("dy**.")).unwrap();
        });
        let chunks = Mutex::new(Some(tokio_stream::wrappers::UnboundedReceiverStream::new(chunks)));
        ctx.stream("answer", async |_| Ok::<_, Infallible>(chunks.lock().take().unwrap())).await?;
        Ok(())
    })
    .command("draft", async |ctx| Ok(ctx.reply(Content::text("draft").tagged("t")).await?))
    .command("delete", async |ctx| Ok(ctx.reply(Content::deleting("t")).await?))
    .on(Route::kind(Kind::Document), async |ctx| {
        let file = Content::document(ctx.media(1_000).await?.to_ascii_uppercase());
        let caption = markup!("**For** {}", ctx.text());
        Ok(ctx.reply(file.file_name("Grüße 1.txt").caption(caption)).await?)
    })
}

struct Ann<'a> {
    synapse: &'a Synapse,
}

impl Ann<'_> {
    async fn room(&self, is_encrypted: bool) -> String {
        self.synapse.string(json!(["create_room", "ann", is_encrypted])).await
    }

    async fn invite(&self, room: &str, user: &str) {
        self.synapse.call(json!(["invite", "ann", room, user])).await;
    }

    async fn send(&self, room: &str, content: Value) -> String {
        self.synapse.string(json!(["send", "ann", room, content])).await
    }

    /// Waits for an event of the bot in which `pointer` has this value.
    async fn sees(&self, room: &str, pointer: &str, value: &str) -> Value {
        let mut found = None;
        until(&format!("{pointer} is {value}"), async || {
            let mut sent = self.synapse.sent(room).await.into_iter();
            found = sent.find(|event| event.pointer(pointer).is_some_and(|found| found == value));
            found.is_some()
        })
        .await;
        found.unwrap()
    }
}

#[tokio::test]
async fn mx2_mx3_mx4_mx6_mx7_mx8_the_provider_works_with_synapse() {
    let Some(synapse) = Synapse::start() else { return };
    let token = synapse.string(json!(["register", "bot"])).await;
    synapse.call(json!(["register", "ann"])).await;
    synapse.call(json!(["register", "bob"])).await;
    let (ann, hub) = (Ann { synapse: &synapse }, MemoryHub::new());

    // The bot's first start: it is a member of one room, and is invited to another.
    let (old, room) = (ann.room(false).await, ann.room(false).await);
    ann.invite(&old, "bot").await;
    synapse.call(json!(["join", "bot", old])).await;
    ann.send(&old, text("history")).await;
    ann.send(&room, text("before the invitation")).await;
    ann.invite(&room, "bot").await;
    ann.send(&room, text("before the join")).await;
    let proceed = Arc::new(Semaphore::new(0));
    let start = async || {
        let matrix = Matrix::new("mx", &synapse.url, &token);
        Replica::launch(&hub, matrix, |bot| routes(bot, proceed.clone())).await.ready().await
    };
    let replica = start().await;
    ann.sees(&room, "/content/body", "re before the join").await;
    assert_eq!(synapse.texts(&room).await, ["re before the join"]);

    // A gap of more than one page, in which the bot has replied.
    replica.bot.stop().await.unwrap();
    synapse.call(json!(["count", "ann", [old], 0, 105])).await;
    let replica = start().await;
    until("the gap is read", async || replica.received.lock().len() >= 105).await;
    ann.sees(&old, "/content/body", "re 104").await;
    assert_eq!(synapse.texts(&old).await, (0..105).map(|n| format!("re {n}")).collect::<Vec<_>>());

    threads_and_groups(&ann, &room, &replica).await;
    files(&ann, &room).await;
    gestures(&ann, &room, &proceed).await;
    edits(&ann, &room, &proceed).await;

    // The largest event that the provider can produce.
    let (chat, largest) = (Matrix::new("mx", "", "").chat(&old), "\u{1}".repeat(10_000));
    replica.bot.handle().post(&chat, Content::text("small").tagged("big")).await.unwrap();
    replica.bot.handle().post(&chat, Content::text(&largest).replacing("big")).await.unwrap();
    ann.sees(&old, "/content/m.new_content/body", &largest).await;

    let new = synapse.string(json!(["upgrade", "ann", old])).await;
    until("the bot follows", async || synapse.call(json!(["members", "ann", new])).await == 2)
        .await;
    ann.send(&new, text("upgraded")).await;
    ann.sees(&new, "/content/body", "re upgraded").await;

    synapse.call(json!(["limit", "bot", 2, 1])).await;
    synapse.call(json!(["count", "ann", [room], 0, 4])).await;
    ann.sees(&room, "/content/body", "re 3").await;
    assert!(
        synapse.texts(&room).await.ends_with(&["re 0", "re 1", "re 2", "re 3"].map(String::from))
    );
    assert_eq!(replica.errors(), [""; 0]);

    let encrypted = ann.room(true).await;
    ann.invite(&encrypted, "bot").await;
    assert!(replica.only_error().await.contains("because it is encrypted"));
    let [notice] = synapse.texts(&encrypted).await.try_into().unwrap();
    assert!(notice.contains("encryption turned off"), "{notice}");

    replica.errors.lock().clear();
    synapse.call(json!(["log_out", "bot"])).await;
    ann.send(&room, text("ends the open sync request")).await;
    let is_revoked = |error: &String| error.contains("was revoked") && !error.contains(&token);
    until("the logout is reported", async || replica.errors().iter().any(is_revoked)).await;
}

async fn threads_and_groups(ann: &Ann<'_>, room: &str, replica: &Replica) {
    let root = ann.send(room, text("root")).await;
    let direct = replica.message(&root).await;
    assert!(!direct.is_in_group());
    ann.invite(room, "bob").await;
    ann.synapse.call(json!(["join", "bob", room])).await;
    let mut content = text("bot: hi");
    content["m.mentions"]["user_ids"] = json!([BOT]);
    let group = replica.message(&ann.send(room, content).await).await;
    assert!(group.is_in_group() && group.mentions_bot());
    assert_eq!((&group.chat, group.text_without_mention()), (&direct.chat, "hi"));

    let mut content = text("in a thread");
    content["m.relates_to"] = json!({ "rel_type": "m.thread", "event_id": root });
    let id = ann.send(room, content).await;
    assert_eq!(replica.message(&id).await.chat.chat, format!("{room}/{root}"));
    let reply = ann.sees(room, "/content/body", "re in a thread").await;
    let relation = json!({
        "rel_type": "m.thread", "event_id": root, "is_falling_back": true,
        "m.in_reply_to": { "event_id": id },
    });
    assert_eq!(reply["content"]["m.relates_to"], relation);
}

async fn files(ann: &Ann<'_>, room: &str) {
    let url = ann.synapse.string(json!(["upload", "ann", "hello"])).await;
    ann.send(room, json!({ "msgtype": "m.file", "body": "<b>", "filename": "a.txt", "url": url }))
        .await;
    let reply = ann.sees(room, "/class", "RoomMessageFile").await;
    assert_eq!(reply["content"]["formatted_body"], "<strong>For</strong> &lt;b&gt;");
    assert_eq!(reply["content"]["filename"], "Grüße 1.txt");
    assert_eq!(
        ann.synapse.call(json!(["download", "ann", reply["content"]["url"]])).await,
        "HELLO"
    );
}

async fn gestures(ann: &Ann<'_>, room: &str, proceed: &Semaphore) {
    let activity = async || ann.synapse.call(json!(["activity", "ann", room])).await;
    let id = ann.send(room, text("/slow")).await;
    let expected = json!({ "typing": [BOT], "read": { BOT: id } });
    until("the bot has read and is typing", async || activity().await == expected).await;
    proceed.add_permits(1);
    ann.sees(room, "/content/body", "done").await;
    until("the bot has stopped typing", async || activity().await["typing"] == json!([])).await;
    let sent = ann.synapse.sent(room).await;
    let reactions = sent.iter().filter(|event| event["class"] == "ReactionEvent");
    let reactions: Vec<&Value> = reactions.map(|event| &event["content"]["m.relates_to"]).collect();
    assert_eq!(reactions, [&json!({ "rel_type": "m.annotation", "event_id": id, "key": "👍" })]);
}

async fn edits(ann: &Ann<'_>, room: &str, proceed: &Semaphore) {
    ann.send(room, text("/stream")).await;
    let preview = ann.sees(room, "/content/body", "It is rea").await;
    proceed.add_permits(1);
    let html = "It is <strong>ready</strong>.";
    let edit = ann.sees(room, "/content/m.new_content/formatted_body", html).await;
    assert_eq!(edit["content"]["m.relates_to"]["event_id"], preview["event_id"]);

    ann.send(room, text("/draft")).await;
    let draft = ann.sees(room, "/content/body", "draft").await;
    ann.send(room, text("/delete")).await;
    assert_eq!(ann.sees(room, "/class", "RedactedEvent").await["event_id"], draft["event_id"]);
}
