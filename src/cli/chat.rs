//! `botmesh chat`: the bot in this terminal. No cluster, no account, nothing stored.
//!
//! What is typed is a message, a line each; the end of input ends it. Other providers of the bot are left
//! out, so that trying a bot never speaks to its real users.

use std::collections::HashMap;
use std::io::{BufRead, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::DropGuard;

use super::failure::Failure;
use super::handler::Handler;
use crate::bot::{Bot, BotBuilder};
use crate::config::{HostPort, Settings, is_loopback_url};
use crate::content::{Content, Platform};
use crate::provider::{
    Capabilities, Closed, Delivery, Link, Preview, Provider, ProviderError, SendError, SentId,
    Webhook,
};
use crate::types::{ChatKey, Message, TicketId};

/// The provider's id, and the channel of the one chat.
const CHANNEL: &str = "terminal";
const USER: &str = "you";
/// How long the bot has been silent when it has said all it had to, once nobody types any more.
const SILENCE: Duration = Duration::from_millis(500);
/// How long an unavailable HTTP handler is waited for after the end of the input.
const HANDLER_DOWN_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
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

pub(crate) fn chat(
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    settings: &Settings,
    handler: Option<&Handler>,
) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::Other(format!("cannot start the async runtime: {error}")))?;
    let done = crate::task::block_on(&runtime, talk(flows, settings, handler));
    // The thread that reads the terminal has no other end.
    runtime.shutdown_background();
    done
}

async fn talk(
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
    settings: &Settings,
    handler: Option<&Handler>,
) -> Result<(), Failure> {
    let said = Arc::new(watch::channel(0).0);
    let mut heard = said.subscribe();
    let streams = Arc::new(Mutex::new(HashMap::new()));
    let terminal = Terminal { said, streams: streams.clone() };
    let bot = flows(Bot::builder()).only_provider(terminal).build().await;
    let bot = bot.map_err(|error| Failure::Usage(error.to_string()))?;
    let _turns = handler.map(|handler| serve_turns(handler, settings)).transpose()?;
    let _manifest = handler.map(Handler::follow_manifest);
    if let Some(handler) = handler {
        handler.await_first_response().await;
    }
    bot.start().await.map_err(|error| Failure::Other(error.to_string()))?;
    let mut lines = typed();
    let talking = async {
        while let Some(line) = lines.recv().await {
            say(&bot, line).await?;
        }
        if let Some(handler) = handler {
            finish_turns(&bot, handler).await?;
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

/// Serves the turn route until the result is dropped. Only a handler that cannot use loopback needs a fixed address.
fn serve_turns(handler: &Handler, settings: &Settings) -> Result<DropGuard, Failure> {
    let address = if is_loopback_url(&handler.url) && handler.turn_url.is_none() {
        HostPort { host: "127.0.0.1".to_owned(), port: 0 }
    } else {
        settings.public.clone()
    };
    let advertised = settings.advertise.clone().unwrap_or_else(|| address.dialled_here());
    handler.listen_for_turns(&address, &advertised.host)
}

/// Waits until the handler has handled all input. Each turn is limited by the step timeout.
async fn finish_turns(bot: &Bot, handler: &Handler) -> Result<(), Failure> {
    let (store, chat) = (bot.store(), ChatKey::new(CHANNEL, USER));
    let mut reached = Instant::now();
    loop {
        let waiting = store.waiting_messages(&chat, TicketId(0), 1).await;
        if waiting.map_err(|error| Failure::Other(error.to_string()))?.is_empty() {
            return Ok(());
        }
        if handler.http.is_reachable() {
            reached = Instant::now();
        } else if reached.elapsed() >= HANDLER_DOWN_MAX {
            return Err(Failure::NoAnswer(format!(
                "the input has ended, but the handler at {} is unavailable, so some messages were \
                 not handled; start the handler, and check its URL and secret",
                handler.describe()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn say(bot: &Bot, line: String) -> Result<(), Failure> {
    let id = crate::env::uuid().to_string();
    let message = Message::text(id, ChatKey::new(CHANNEL, USER), line);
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
