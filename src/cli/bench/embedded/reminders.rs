//! How long a user waits for a reply while 10,000 reminders are due, on a platform with Telegram's rate limit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Fault;
use super::cluster::Cluster;
use super::messages::{Ears, User, flows};
use crate::bot::{Bot, Coordination};
use crate::cli::bench::report::Report;
use crate::coordinator::CoordinatorOptions;
use crate::provider::{
    Capabilities, Closed, Delivery, Link, Pace, Provider, ProviderError, Rate, SendError, SentId,
    Webhook,
};
use crate::store::GroupStore;
use crate::types::{ChatKey, Prefix};

const REMINDERS: usize = 10_000;
const TEXT: &str = "Reminder";
/// The time between a reply and the next user's message.
const PAUSE: Duration = Duration::from_millis(200);

/// Counts reminders, and passes replies on to the users.
#[derive(Default)]
struct Limited {
    users: Ears,
    reminders: AtomicU32,
}

#[async_trait]
impl Provider for Limited {
    fn id(&self) -> &str {
        self.users.id()
    }

    fn capabilities(&self) -> Capabilities {
        self.users.capabilities()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.users.run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        if delivery.text != TEXT {
            return self.users.send(delivery).await;
        }
        self.reminders.fetch_add(1, Relaxed);
        Ok(SentId(delivery.id.clone()))
    }

    fn pace(&self, _chat: &ChatKey) -> Pace {
        Pace::default().all(Rate::per_second(30))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

/// Starts a bot whose reminders are all due, and lets their recipients write to it for `length`.
pub(super) async fn run(
    cluster: &Cluster,
    length: Duration,
    report: &mut Report,
) -> Result<(), Fault> {
    let store = GroupStore::new(cluster.group(), Prefix::new("reminders")?);
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let platform = Arc::new(Limited::default());
    let bot = flows(Bot::builder()).provider(platform.clone()).store(store);
    let bot = bot.coordination(coordination).build().await?;
    let (handle, due) = (bot.handle(), SystemTime::now());
    let set = stream::iter(0..REMINDERS).map(|n| {
        let (handle, chat) = (handle.clone(), ChatKey::new(platform.id(), n.to_string()));
        async move { handle.remind(&chat.chat, &chat, due, TEXT).await }
    });
    set.buffer_unordered(256).try_collect::<()>().await?;

    bot.start().await?;
    let (began, mut waits) = (Instant::now(), Vec::new());
    while began.elapsed() < length {
        // A prime step spreads the users over the queue of reminders.
        let name = (waits.len() * 997 % REMINDERS).to_string();
        let (mut user, asked) =
            (User::new(vec![bot.link()], &platform.users, name), Instant::now());
        user.says().await?;
        waits.push(asked.elapsed().as_secs_f64() * 1_000.0);
        tokio::time::sleep(PAUSE).await;
    }
    let sent = f64::from(platform.reminders.load(Relaxed)) + waits.len() as f64;
    report.add("sends_beside_10000_reminders", "1/s", vec![sent / began.elapsed().as_secs_f64()]);
    report.add("message_to_reply_beside_10000_reminders", "ms", waits);
    Ok(bot.stop().await?)
}
