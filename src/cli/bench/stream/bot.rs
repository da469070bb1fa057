//! The bot that `bench stream` measures: a simulated model, and a simulated platform that supports edits.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures_util::{Stream, stream};
use tokio::time::{Instant, sleep_until};

use crate::bot::{BotBuilder, Ctx, Result, Route};
use crate::cli::output::say;
use crate::content::{Content, Platform, Unit};
use crate::provider::webhook::WebhookProvider;
use crate::provider::{
    Capabilities, Closed, Delivery, Link, Provider, ProviderError, SendError, SentId, Webhook,
};

pub(super) const TOKENS_PER_SECOND: u32 = 30;
/// The time before the model's first token.
pub(super) const MODEL_DELAY: Duration = Duration::from_millis(50);
/// The id of the platform with edits.
pub(super) const EDITS: &str = "edits";
/// The line that a node prints for each new message on that platform.
pub(super) const SENT: &str = "the simulated platform received a message";
/// The line that a node prints when a handler's stream has ended on that platform.
pub(super) const ANSWERED: &str = "the answer is complete";

/// The message that requests an answer.
#[derive(Clone, Copy)]
pub(super) struct Prompt {
    pub(super) tokens: u32,
    pub(super) token_bytes: u32,
}

impl Prompt {
    pub(super) fn text(self) -> String {
        format!("{} {}", self.tokens, self.token_bytes)
    }

    /// Returns a token after the first one. Tokens are numbered, so that a reader notices a missing one.
    pub(super) fn token(self, number: u32) -> String {
        format!(" {number:0width$}", width = self.token_bytes as usize - 1)
    }
}

/// The first token of an answer: which process produced it, and when.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) pid: u32,
    pub(super) at: SystemTime,
}

impl Origin {
    fn token() -> String {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        format!("{}/{}", std::process::id(), now.as_micros())
    }

    pub(super) fn of(answer: &str) -> Option<Self> {
        let (pid, micros) = answer.split(' ').next()?.split_once('/')?;
        let at = SystemTime::UNIX_EPOCH + Duration::from_micros(micros.parse().ok()?);
        Some(Self { pid: pid.parse().ok()?, at })
    }
}

pub(crate) fn streaming(bot: BotBuilder) -> BotBuilder {
    bot.provider(Edits).on(Route::Any.stop_on("stop"), answer)
}

async fn answer(ctx: &mut Ctx) -> Result {
    let (tokens, bytes) = ctx.text().split_once(' ').ok_or("expected two numbers")?;
    let prompt = Prompt { tokens: tokens.parse()?, token_bytes: bytes.parse::<u32>()?.max(1) };
    ctx.stream("answer", async move |_| Ok::<_, Infallible>(model(prompt))).await?;
    if ctx.chat().channel == EDITS {
        say(ANSWERED);
    }
    Ok(())
}

fn model(prompt: Prompt) -> impl Stream<Item = Result<String, Infallible>> {
    let start = Instant::now() + MODEL_DELAY;
    stream::unfold(0, move |number| async move {
        if number == prompt.tokens {
            return None;
        }
        sleep_until(start + Duration::from_secs(number.into()) / TOKENS_PER_SECOND).await;
        let token = if number == 0 { Origin::token() } else { prompt.token(number) };
        Some((Ok(token), number + 1))
    })
}

/// A platform with edits and Telegram's limit on the length of a message.
struct Edits;

#[async_trait]
impl Provider for Edits {
    fn id(&self) -> &str {
        EDITS
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities { exclusive_session: false, listed: 0, sends: true }
    }

    fn platform(&self) -> Platform {
        Platform::text_only(EDITS).text_max(4_096, Unit::Utf16).edits()
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        link.closing().await;
        Ok(Closed::Asked)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        say(SENT);
        Ok(SentId(delivery.id.clone()))
    }

    async fn edit(
        &self,
        _delivery: &Delivery,
        sent: &SentId,
        _content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        Ok(Some(sent.clone()))
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        WebhookProvider::new(EDITS).webhook()
    }
}
