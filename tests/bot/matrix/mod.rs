//! The Matrix provider, against a fake homeserver that injects faults and against a real Synapse.

mod failover;
mod homeserver;
mod receive;
mod send;
mod settings;
mod synapse;

use std::sync::Arc;
use std::time::{Duration, Instant};

use botmesh::bot::{Bot, BotBuilder, Coordination, Event, Route};
use botmesh::provider::matrix::Matrix;
use botmesh::testing::MemoryHub;
use botmesh::types::Message;
use parking_lot::Mutex;
use support::matrix_api::{MatrixApi, TOKEN};

const PATIENCE: Duration = Duration::from_secs(120);

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let began = Instant::now();
    while !holds().await {
        assert!(began.elapsed() < PATIENCE, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn provider(api: &MatrixApi) -> Matrix {
    Matrix::new("mx", &api.url, TOKEN)
}

/// A replica that records its errors, and echoes and records the messages that no other route matches.
struct Replica {
    bot: Bot,
    received: Arc<Mutex<Vec<Message>>>,
    errors: Arc<Mutex<Vec<String>>>,
}

impl Replica {
    /// Starts a replica, and waits until it has synced.
    async fn start(hub: &MemoryHub, matrix: Matrix) -> Self {
        Self::launch(hub, matrix, |bot| bot).await.ready().await
    }

    async fn launch(
        hub: &MemoryHub,
        matrix: Matrix,
        routes: impl FnOnce(BotBuilder) -> BotBuilder,
    ) -> Self {
        let (received, errors) = (Arc::<Mutex<Vec<_>>>::default(), Arc::<Mutex<Vec<_>>>::default());
        let (messages, reported) = (received.clone(), errors.clone());
        let store = hub.store(MemoryHub::default_prefix());
        let coordination = Coordination::new(store.coordinator(Default::default()));
        let bot = routes(Bot::builder()).on(Route::Any, async move |ctx| {
            messages.lock().push(ctx.message().clone());
            Ok(ctx.reply(format!("re {}", ctx.text())).await?)
        });
        let bot = bot.provider(matrix).store(store).coordination(coordination);
        let bot = bot.build().await.unwrap();
        let mut events = bot.events();
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if let Event::Error { error, .. } = event {
                    reported.lock().push(error.to_string());
                }
            }
        });
        bot.start().await.unwrap();
        Self { bot, received, errors }
    }

    async fn ready(self) -> Self {
        tokio::time::timeout(PATIENCE, self.bot.ready()).await.expect("the replica syncs");
        self
    }

    fn errors(&self) -> Vec<String> {
        self.errors.lock().clone()
    }

    /// Waits for an error, and checks that it is the only one.
    async fn only_error(&self) -> String {
        until("an error is reported", async || !self.errors().is_empty()).await;
        let [error] = self.errors().try_into().unwrap();
        error
    }

    /// Waits until the message with this id has been handled.
    async fn message(&self, id: &str) -> Message {
        let find = || self.received.lock().iter().find(|message| message.id == id).cloned();
        until(&format!("message {id} is handled"), async || find().is_some()).await;
        find().unwrap()
    }
}

/// Waits for the last of the bot's expected messages, and checks all of them.
async fn assert_shown(api: &MatrixApi, room: &str, expected: &[impl AsRef<str>]) {
    let expected: Vec<&str> = expected.iter().map(AsRef::as_ref).collect();
    let last = *expected.last().unwrap();
    until(&format!("{last:?} is shown"), async || api.shown(room).iter().any(|it| it == last))
        .await;
    assert_eq!(api.shown(room), expected);
}
