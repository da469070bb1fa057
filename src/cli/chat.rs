//! `botmesh chat`: the bot in this terminal. One process, no port, no account, nothing stored.
//!
//! What is typed is a message, a line each; the end of input ends it. Other providers of the bot are left
//! out, so that trying a bot never speaks to its real users.

use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::sync::{mpsc, watch};

use super::failure::Failure;
use crate::bot::{Bot, BotBuilder};
use crate::content::Platform;
use crate::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SentId, Webhook,
};
use crate::types::{ChatKey, Message};

/// The provider's id, and the channel of the one chat.
const CHANNEL: &str = "terminal";
/// How long the bot has been silent when it has said all it had to, once nobody types any more.
const SILENCE: Duration = Duration::from_millis(500);

/// Prints what the bot says.
struct Terminal {
    // Counts the replies.
    said: Arc<watch::Sender<u64>>,
}

#[async_trait]
impl Provider for Terminal {
    fn id(&self) -> &str {
        CHANNEL
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: false, listed: 0, sends: true }
    }

    fn platform(&self) -> Platform {
        Platform::text_only("the terminal")
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        let said = writeln!(std::io::stdout(), "{}", delivery.text);
        said.map_err(|error| SendError::Refused { why: error.to_string() })?;
        self.said.send_modify(|count| *count += 1);
        Ok(SentId(delivery.id.clone()))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

pub(crate) fn chat(flows: impl FnOnce(BotBuilder) -> BotBuilder) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    let done = runtime.block_on(talk(flows));
    // The thread that reads the terminal has no other end.
    runtime.shutdown_background();
    done
}

async fn talk(flows: impl FnOnce(BotBuilder) -> BotBuilder) -> Result<(), Failure> {
    let said = Arc::new(watch::channel(0).0);
    let mut heard = said.subscribe();
    let bot = flows(Bot::builder()).only_provider(Terminal { said }).build().await;
    let bot = bot.map_err(|error| Failure::Usage(error.to_string()))?;
    bot.start().await.map_err(|error| Failure::Other(error.to_string()))?;
    let mut lines = typed();
    loop {
        tokio::select! {
            line = lines.recv() => match line {
                Some(line) => say(&bot, line).await?,
                None => break,
            },
            _ = tokio::signal::ctrl_c() => break,
        }
    }
    while tokio::time::timeout(SILENCE, heard.changed()).await.is_ok() {}
    bot.stop().await.map_err(|error| Failure::Other(error.to_string()))
}

async fn say(bot: &Bot, line: String) -> Result<(), Failure> {
    let id = crate::env::uuid().to_string();
    let message = Message::text(id, ChatKey::new(CHANNEL, "you"), line);
    let taken = bot.link().deliver(vec![message]).await;
    taken.map(drop).map_err(|error| Failure::Other(error.to_string()))
}

/// The lines that are typed, read on a thread of its own: reading a terminal cannot be cut.
fn typed() -> mpsc::Receiver<String> {
    let (lines, typed) = mpsc::channel(64);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { return };
            if !line.trim().is_empty() && lines.blocking_send(line).is_err() {
                return;
            }
        }
    });
    typed
}
