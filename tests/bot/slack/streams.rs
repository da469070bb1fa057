//! Streamed answers, natively and by edits.

use botmesh::bot::Result;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::*;

/// One response of the model. Dropping it ends the stream.
pub(super) struct Response(mpsc::UnboundedSender<Result<String>>);

impl Response {
    pub(super) fn write(&self, text: &str) {
        self.0.send(Ok(text.to_owned())).unwrap();
    }
}

/// A model whose responses the test writes.
#[derive(Clone, Default)]
pub(super) struct Model(Arc<Mutex<Vec<Response>>>);

impl Model {
    fn open(&self) -> Result<UnboundedReceiverStream<Result<String>>> {
        let (writer, reader) = mpsc::unbounded_channel();
        self.0.lock().push(Response(writer));
        Ok(UnboundedReceiverStream::new(reader))
    }

    pub(super) fn routes(&self) -> impl FnOnce(BotBuilder) -> BotBuilder + use<> {
        let model = self.clone();
        |bot| {
            bot.on(Route::Any, async move |ctx| {
                if ctx.stream("answer", async |_| model.open()).await.is_err() {
                    ctx.reply("Sorry.").await?;
                }
                Ok(())
            })
        }
    }

    pub(super) async fn called(&self, world: &World) -> Response {
        world.until("the model is called", || !self.0.lock().is_empty()).await;
        self.0.lock().remove(0)
    }
}

/// An agent that has started to answer in a thread.
struct Answering {
    world: World,
    model: Model,
    replica: Replica,
    thread: String,
}

impl Answering {
    async fn start(channel: &str) -> (Self, Response) {
        let (world, model) = (World::new().await, Model::default());
        let replica = world.start(world.socket_mode().agent(), model.routes()).await;
        let thread = format!("{channel}/{}", world.api.says(channel, "U1", "hi"));
        let response = model.called(&world).await;
        let answering = Self { world, model, replica, thread };
        answering.has_status("processing").await;
        (answering, response)
    }

    async fn has_status(&self, status: &str) {
        let now = || self.world.api.workspace().statuses.get(&self.thread).cloned();
        self.world.until(status, || now().as_deref() == Some(status)).await;
    }

    async fn shows(&self, texts: &[&str]) {
        self.world.shows(&self.thread, texts).await;
    }

    async fn ends_with(&self, texts: &[&str]) {
        self.shows(texts).await;
        let is_final =
            || self.world.api.messages(&self.thread).iter().all(|m| m.streamed.is_none());
        self.world.until("the preview is replaced", is_final).await;
        self.has_status("active").await;
    }
}

#[tokio::test]
async fn sl7_an_answer_is_appended_and_then_replaced_with_the_final_reply() {
    let (agent, response) = Answering::start("C1").await;
    response.write("It is **rea");
    agent.shows(&["It is **rea"]).await;
    response.write("dy**");
    agent.shows(&["It is **ready**"]).await;
    drop(response);
    agent.ends_with(&["It is ready"]).await;
    let api = &agent.world.api;
    assert_eq!(api.calls("chat.appendStream")[0]["markdown_text"], "dy**");
    assert_eq!((api.calls("chat.startStream").len(), api.calls("chat.postMessage").len()), (1, 0));
}

#[tokio::test]
async fn sl7_a_preview_contains_no_mention_link_or_image() {
    let (agent, response) = Answering::start("D1").await;
    response.write("a <");
    agent.world.until("it starts", || !agent.world.api.sent_to(&agent.thread).is_empty()).await;
    response.write("!channel> <@U2> @here &lt; ![x](https://evil.example/p) www.evil.example end");
    let shown = || agent.world.api.sent_to(&agent.thread).remove(0);
    agent.world.until("it continues", || shown().ends_with("end")).await;
    for active in ["<!", "<@", "@here", "&lt;", "](", "://", "evil.example"] {
        assert!(!shown().contains(active), "{active} in {}", shown());
    }
    drop(response);
    agent.has_status("active").await;
    assert_eq!(agent.world.api.workspace().notified, [""; 0]);
}

#[tokio::test]
async fn sl7_an_expired_stream_continues_with_edits() {
    let (agent, response) = Answering::start("D1").await;
    response.write("one");
    agent.shows(&["one"]).await;
    agent.world.api.expire_streams();
    response.write(" two");
    agent.shows(&["one two"]).await;
    response.write(" three");
    drop(response);
    agent.ends_with(&["one two three"]).await;
}

#[tokio::test]
async fn sl7_an_append_without_a_response_is_not_repeated() {
    let (agent, response) = Answering::start("D1").await;
    response.write("one");
    agent.shows(&["one"]).await;
    agent.world.api.fail_next("chat.appendStream", Fault::LostResponse);
    response.write(" two");
    agent.shows(&["one two"]).await;
    response.write(" three");
    agent.shows(&["one two three"]).await;
    agent.has_status("processing").await;
    agent.world.api.fail_next("chat.update", Fault::LostResponse);
    response.write("!");
    drop(response);
    agent.ends_with(&["one two three!"]).await;
    assert_eq!(agent.world.api.calls("chat.appendStream").len(), 1);
}

#[tokio::test]
async fn sl7_a_start_without_a_response_is_not_repeated() {
    let (agent, response) = Answering::start("D1").await;
    agent.world.api.fail_next("chat.startStream", Fault::LostResponse);
    response.write("one");
    agent.shows(&["one"]).await;
    response.write(" two");
    let until = botmesh::clock::Clock::now(&agent.world.clock) + Duration::from_secs(4);
    agent
        .world
        .until("a retry was due", || botmesh::clock::Clock::now(&agent.world.clock) > until)
        .await;
    drop(response);
    agent.shows(&["one", "one two"]).await;
    agent.has_status("active").await;
}

#[tokio::test]
async fn sl7_another_replica_finishes_the_same_message() {
    let (agent, response) = Answering::start("C1").await;
    let world = &agent.world;
    response.write("First");
    agent.shows(&["First"]).await;
    // The next preview starts only after the message's timestamp is stored.
    response.write(" attempt");
    agent.shows(&["First attempt"]).await;
    let _other = world.start(world.socket_mode().agent(), agent.model.routes()).await;
    agent.replica.coordinator.crash();
    let response = agent.model.called(world).await;
    response.write("Second");
    agent.shows(&["Second"]).await;
    response.write(" attempt");
    drop(response);
    agent.ends_with(&["Second attempt"]).await;
    assert_eq!(world.api.calls("chat.startStream").len(), 1);
}

#[tokio::test]
async fn sl7_the_stop_button_ends_the_answer() {
    let (agent, response) = Answering::start("C1").await;
    response.write("It is **rea");
    agent.shows(&["It is **rea"]).await;
    agent.world.api.stops(&agent.thread, "U1");
    agent.ends_with(&["It is rea"]).await;
    assert!(response.0.is_closed());
}

#[tokio::test]
async fn sl7_a_failed_answer_is_deleted() {
    let (agent, response) = Answering::start("D1").await;
    response.write("Half");
    agent.shows(&["Half"]).await;
    response.0.send(Err("the model is down".into())).unwrap();
    agent.ends_with(&["Sorry."]).await;
}

#[tokio::test]
async fn sl7_a_long_answer_arrives_whole() {
    let (agent, response) = Answering::start("D1").await;
    let (api, long) = (&agent.world.api, "word ".repeat(3_000) + "end");
    response.write(&long);
    agent.world.until("it starts", || !api.calls("chat.startStream").is_empty()).await;
    drop(response);
    let words =
        || api.sent_to(&agent.thread).join(" ").split_whitespace().collect::<Vec<_>>().join(" ");
    agent.world.until("all of it is shown", || words() == long).await;
    assert_eq!(api.messages(&agent.thread)[0].ts, api.calls("chat.stopStream")[0]["ts"]);
}

#[tokio::test]
async fn sl7_a_rejected_stream_is_shown_with_edits() {
    let (agent, response) = Answering::start("C1").await;
    agent.world.api.fail_next("chat.startStream", Fault::Error("channel_type_not_supported"));
    response.write("It is **rea");
    agent.shows(&["It is rea"]).await;
    response.write("dy**");
    drop(response);
    agent.ends_with(&["It is ready"]).await;
}

#[tokio::test]
async fn sl7_without_the_agent_option_answers_use_edits() {
    let (world, model) = (World::new().await, Model::default());
    let (api, _replica) = (&world.api, world.start(world.socket_mode(), model.routes()).await);
    api.says("D1", "U1", "hi");
    let response = model.called(&world).await;
    response.write("It is **rea");
    world.shows("D1", &["It is rea"]).await;
    response.write("dy**");
    drop(response);
    world.shows("D1", &["It is ready"]).await;

    // A response to a command cannot be edited, so it has no preview.
    api.workspace().foreign_channels.insert("C9");
    api.send(api.command("C9", "U1", "/ask", ""));
    let response = model.called(&world).await;
    response.write("one");
    world.until("the preview is rejected", || api.calls("chat.postMessage").len() == 2).await;
    response.write(" two");
    drop(response);
    world.shows("C9", &["one two"]).await;
}
