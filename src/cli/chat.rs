//! `botmesh chat`: the bot in this terminal. One process, no port, no account, nothing stored.
//!
//! What is typed is a message, a line each; the end of input ends it. Other providers of the bot are left
//! out, so that trying a bot never speaks to its real users.

use std::collections::HashMap;
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};

use super::failure::Failure;
use crate::bot::{Bot, BotBuilder};
use crate::content::{Content, Platform};
use crate::provider::{
    Capabilities, Closed, Delivery, Link, Preview, Provider, ProviderError, SendError, SentId,
    Webhook,
};
use crate::types::{ChatKey, Message};

/// The provider's id, and the channel of the one chat.
const CHANNEL: &str = "terminal";
/// How long the bot has been silent when it has said all it had to, once nobody types any more.
const SILENCE: Duration = Duration::from_millis(500);
const PREVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// Prints what the bot says.
struct Terminal {
    // Counts the replies.
    said: Arc<watch::Sender<u64>>,
    /// The id of each streamed answer without a final reply, and what has been printed of it.
    streams: Arc<Mutex<HashMap<String, String>>>,
}

impl Terminal {
    fn print(&self, text: &str) -> Result<(), SendError> {
        let mut out = std::io::stdout().lock();
        let printed = out.write_all(text.as_bytes()).and_then(|()| out.flush());
        self.said.send_modify(|count| *count += 1);
        printed.map_err(|error| SendError::Refused { why: error.to_string() })
    }
}

/// Renders the part of an unfinished text that more text will not change, because printing cannot be undone.
fn settled(preview: &Preview<'_>) -> String {
    let text = preview.text;
    if !preview.is_markdown {
        return text.to_owned();
    }
    let paragraph = text.rfind("\n\n").map_or(0, |at| at + 2);
    let rest = &text[paragraph..];
    let plain = match rest.starts_with(char::is_alphabetic) {
        true => rest.find(|c| "*_~`[<|\\&\n".contains(c)).unwrap_or(rest.len()),
        false => 0,
    };
    Content::markdown_preview(&text[..paragraph + plain]).to_text().trim_end().to_owned()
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
        let printed = self.streams.lock().remove(&delivery.id).unwrap_or_default();
        match delivery.text.strip_prefix(&printed) {
            Some(rest) => self.print(&format!("{rest}\n"))?,
            None => self.print(&format!("\n{}\n", delivery.text))?,
        }
        Ok(SentId(delivery.id.clone()))
    }

    fn preview_interval(&self, _chat: &ChatKey) -> Option<Duration> {
        Some(PREVIEW_INTERVAL)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        if preview.is_finished {
            return Ok(());
        }
        let mut streams = self.streams.lock();
        let printed = streams.entry(preview.id.to_owned()).or_default();
        // A retry or a withdrawal ends the line.
        if preview.text.is_empty() && !std::mem::take(printed).is_empty() {
            self.print("\n")?;
        }
        let text = settled(preview);
        if let Some(rest) = text.strip_prefix(printed.as_str()) {
            self.print(rest)?;
            *printed = text;
        }
        if preview.is_withdrawn {
            streams.remove(preview.id);
        }
        Ok(())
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
    let streams = Arc::new(Mutex::new(HashMap::new()));
    let terminal = Terminal { said, streams: streams.clone() };
    let bot = flows(Bot::builder()).only_provider(terminal).build().await;
    let bot = bot.map_err(|error| Failure::Usage(error.to_string()))?;
    bot.start().await.map_err(|error| Failure::Other(error.to_string()))?;
    let mut lines = typed();
    let talking = async {
        while let Some(line) = lines.recv().await {
            say(&bot, line).await?;
        }
        // A model may be silent for longer in the middle of an answer.
        while tokio::time::timeout(SILENCE, heard.changed()).await.is_ok()
            || !streams.lock().is_empty()
        {}
        Ok::<(), Failure>(())
    };
    tokio::select! {
        talked = talking => talked?,
        _ = tokio::signal::ctrl_c() => {}
    }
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
