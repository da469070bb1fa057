//! Executes an operation with the matching method of a [`Ctx`] or a [`Convo`].

use std::collections::HashMap;

use futures_util::Stream;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::OpError;
use super::tokens::{Answer, OpResult};
use super::wire::field::Invalid;
use super::wire::op::{Action, Query};
use super::wire::request;
use crate::bot::{BotHandle, Call, Convo, Ctx, Once, Result, SharedState, Streaming};
use crate::content::File;

/// The state of the flow: what each request of a conversation repeats.
///
/// Checkpoints store it, so a change to its fields affects the conversations that are open during an upgrade.
#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) name: String,
    pub(super) input: Value,
    pub(super) messages: Vec<Value>,
    pub(super) state: Value,
}

/// The files that a conversation has received, by message id.
#[derive(Default)]
pub(super) struct Files(HashMap<String, File>);

impl Files {
    /// Adds the file of a message in the protocol's form, if the message has one.
    pub(super) fn add(&mut self, message: &Value) {
        if let (Some(id), Ok(file)) = (message["id"].as_str(), File::deserialize(&message["file"]))
        {
            self.0.insert(id.to_owned(), file);
        }
    }
}

pub(super) enum Host<'a> {
    Message(&'a mut Ctx),
    Conversation(&'a mut Convo<Start>, &'a Files),
}

/// Evaluates an expression that is valid for both a `Ctx` and a `Convo`.
macro_rules! either {
    ($host:expr, $context:ident => $expression:expr) => {
        match $host {
            Host::Message($context) => $expression,
            Host::Conversation($context, _) => $expression,
        }
    };
}

impl Host<'_> {
    pub(super) fn once<'c, F, Fut>(&'c self, name: String, call: F) -> Once<'c, Value>
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<Value>> + Send + 'c,
    {
        either!(self, context => context.once(name, call))
    }

    pub(super) fn stream<'c, F, Fut, St>(&'c self, name: String, open: F) -> Streaming<'c>
    where
        F: FnOnce(Call) -> Fut + Send + 'c,
        Fut: Future<Output = Result<St>> + Send + 'c,
        St: Stream<Item = Result<String>> + Send + 'c,
    {
        either!(self, context => context.stream(name, open))
    }

    fn handle(&self) -> Result<BotHandle> {
        match self {
            Self::Message(ctx) => Ok(ctx.handle()),
            Self::Conversation(convo, _) => Ok(convo.handle()?),
        }
    }

    pub(super) fn shared(&self, name: &str) -> Result<SharedState<Value>> {
        match self {
            Self::Message(ctx) => Ok(ctx.shared(name)),
            Self::Conversation(convo, _) => Ok(convo.shared(name)?),
        }
    }

    pub(super) async fn say(&mut self, content: crate::content::Content) -> Result {
        match self {
            Self::Message(ctx) => Ok(ctx.reply(content).await?),
            Self::Conversation(convo, _) => Ok(convo.say(content).await?),
        }
    }

    pub(super) async fn act(&mut self, action: Action) -> OpResult {
        if matches!((&action, &self), (Action::React(_), Self::Conversation(..))) {
            return Err(OpError::misplaced("`react` is not available in a conversation"));
        }
        self.try_act(action).await.map_err(OpError::failed)
    }

    async fn try_act(&mut self, action: Action) -> Result<Value> {
        match action {
            Action::Say(content) => self.say(content).await?,
            Action::Post(chat, content) => either!(self, c => c.post(&chat, content).await?),
            Action::React(emoji) => {
                if let Self::Message(ctx) = self {
                    ctx.react(&emoji).await?;
                }
            }
            Action::HandToPerson => either!(self, c => c.hand_to_person().await?),
            Action::AddToHistory(entry) => either!(self, c => c.add_to_history(entry)?),
            Action::Remind { key, at, content } => {
                either!(self, c => c.remind(&key, at, content).await?);
            }
            Action::CancelReminder(key) => either!(self, c => c.cancel_reminder(&key).await?),
            // A retry or a replay would repeat a call on the handle, so these are recorded calls.
            Action::HandBack(chat) => {
                let handle = self.handle()?;
                let call = |_| async move { Ok(handle.hand_back(&chat).await.map(Value::from)?) };
                return self.once("botmesh.hand_back".to_owned(), call).await;
            }
            Action::Signal { chat, name, value, key, conversation } => {
                let mut signal = self.handle()?.signal(&chat, name, value);
                if let Some(id) = conversation {
                    signal = signal.conversation(id);
                }
                let call = |call: Call| async move {
                    signal.key(key.unwrap_or_else(|| call.key().to_owned())).await?;
                    Ok(Value::Null)
                };
                return self.once("botmesh.signal".to_owned(), call).await;
            }
        }
        Ok(Value::Null)
    }

    pub(super) async fn history(&self) -> OpResult {
        let history = either!(self, c => c.history().await.map_err(OpError::failed));
        history.map(request::history)
    }

    pub(super) async fn query(&self, query: Query) -> Result<Answer, OpError> {
        let json = match (query, self) {
            (Query::Typing, _) => {
                either!(self, c => c.typing().await.map_err(OpError::failed))?;
                Value::Null
            }
            (Query::IsStopped, Self::Message(ctx)) => ctx.is_stopped().await.into(),
            (Query::IsStopped, Self::Conversation(convo, _)) => {
                convo.is_stopped().await.map_err(OpError::failed)?.into()
            }
            (Query::History, _) => self.history().await?,
            (Query::File { message, bytes_max }, _) => return self.file(&message, bytes_max).await,
        };
        Ok(Answer::Json(json))
    }

    async fn file(&self, id: &str, bytes_max: u64) -> Result<Answer, OpError> {
        let unknown = || {
            let why = "no message with this id and a file belongs to this turn or conversation";
            OpError::Invalid(Invalid { field: "message".to_owned(), why: why.to_owned() })
        };
        let bytes = match self {
            Self::Message(ctx) => {
                let message = ctx.messages().iter().find(|one| one.id == id).ok_or_else(unknown)?;
                ctx.media_of(message, bytes_max).await.map_err(OpError::failed)?
            }
            Self::Conversation(convo, files) => {
                let file = files.0.get(id).ok_or_else(unknown)?;
                convo.media(file, bytes_max).await.map_err(OpError::failed)?
            }
        };
        Ok(Answer::File(bytes))
    }
}
