//! Replays copies of conversations in an in-memory bot that has no handlers or jobs, and sends nothing.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::bot::admin::conversations;
use crate::bot::admin::copy::{self, CopiedRow};
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::operator::{Action, Command, CommandResult};
use crate::bot::{BotBuilder, Coordination, Handover};
use crate::cli::client::Client;
use crate::cli::failure::Failure;
use crate::cli::pages::Pages;
use crate::content::Platform;
use crate::coordinator::CoordinatorOptions;
use crate::group::MemoryHub;
use crate::http::conversations::ListedConversation;
use crate::provider::{Delivery, Provider, SendError, SentId};
use crate::store::{Consistency, Store};
use crate::types::ChatKey;

const ROWS_PATH: &str = "/bot/conversations/rows";
const REPLAYS_AT_ONCE: usize = 8;
/// How long the handler's manifest or the bot's overrides may be unavailable.
const SETTINGS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A provider that accepts any content and discards it.
struct Discard(String);

#[async_trait]
impl Provider for Discard {
    fn id(&self) -> &str {
        &self.0
    }

    fn platform(&self) -> Platform {
        Platform::program(&*self.0)
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        Ok(SentId(delivery.id.clone()))
    }
}

pub(super) struct Sandbox<'a> {
    client: &'a Client,
    code: BotBuilder,
    handover: Handover,
    step_timeout: Duration,
    /// The ids of the cluster's providers, to whose chats the code may post.
    providers: Vec<String>,
    shared: Vec<CopiedRow>,
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::Other(format!("cannot run the check: {error}"))
}

impl<'a> Sandbox<'a> {
    pub(super) async fn new(
        client: &'a Client,
        code: BotBuilder,
        handover: Handover,
        step_timeout: Duration,
    ) -> Result<Self, Failure> {
        let providers =
            Pages::new(client, ROWS_PATH, "providers").next().await?.unwrap_or_default();
        Ok(Self { client, code, handover, step_timeout, providers, shared: Vec::new() })
    }

    pub(super) async fn fetch_shared_state(&mut self) -> Result<(), Failure> {
        self.shared = Pages::new(self.client, ROWS_PATH, "rows").all().await?;
        Ok(())
    }

    /// Replays conversations in a new bot, so that memory use does not grow with the size of the cluster.
    pub(super) async fn replay<'p>(
        &self,
        page: &'p [ListedConversation],
    ) -> Result<Vec<(&'p ListedConversation, CommandResult)>, Failure> {
        let mut builder = self.builder().await?;
        let channels = page.iter().map(|one| &one.chat.channel).chain(&self.providers);
        for id in channels.collect::<BTreeSet<_>>() {
            builder = builder.provider(Discard(id.clone()));
        }
        let store = MemoryHub::new().store(MemoryHub::default_prefix());
        copy::load(&store, &self.shared).await.map_err(failed)?;
        let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()))
            .handover(self.handover.clone())
            .step_timeout(self.step_timeout);
        let bot = builder.store(store.clone()).coordination(coordination).build().await;
        let bot = bot.map_err(failed)?;
        bot.start().await.map_err(failed)?;
        let store = &store;
        let replays = stream::iter(page).map(|one| async move {
            self.replay_chat(store, &one.chat).await.map(|result| (one, result))
        });
        let results = replays.buffer_unordered(REPLAYS_AT_ONCE).try_collect().await;
        bot.stop().await.map_err(failed)?;
        results
    }

    async fn builder(&self) -> Result<BotBuilder, Failure> {
        let deadline = Instant::now() + SETTINGS_TIMEOUT;
        loop {
            match self.code.for_deploy_check() {
                Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                builder => return builder.map_err(failed),
            }
        }
    }

    async fn replay_chat(
        &self,
        store: &dyn Store,
        chat: &ChatKey,
    ) -> Result<CommandResult, Failure> {
        let rows = Pages::new(self.client, ROWS_PATH, "rows").with("chat", Some(chat));
        copy::load(store, &rows.all::<CopiedRow>().await?).await.map_err(failed)?;
        let row = store.read(&checkpoint::row(chat), Consistency::Local).await.map_err(failed)?;
        let command = match row.map(|row| Checkpoint::decode(&row.value)) {
            None => return Ok(CommandResult::Gone),
            Some(Err(why)) => return Ok(CommandResult::Failed(why)),
            Some(Ok(stored)) => {
                Command { conversation: stored.conversation, action: Action::Check }
            }
        };
        let limit = self.step_timeout;
        let result = conversations::execute(store, chat, &command, limit).await.map_err(failed)?;
        Ok(result.unwrap_or_else(|| {
            CommandResult::Failed(format!("the replay exceeded the step timeout of {limit:?}"))
        }))
    }
}
