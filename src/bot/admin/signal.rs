//! Sends a signal to a chat's conversation (guarantees DS1 to DS4).
//!
//! The signal is journaled in the chat's queue. It names the conversation that is stored at the time of the call, so a
//! later conversation never receives it.

use std::fmt;
use std::pin::Pin;

use serde::Serialize;
use serde_json::Value;

use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::log::{SIGNAL_BYTES_MAX, SIGNAL_ID_PREFIX, SIGNALS_MAX};
use crate::bot::conversation::position::first_id;
use crate::bot::conversation::signals::check_signal_name;
use crate::bot::delivery::record::{self, SentSignal};
use crate::bot::error::SignalError;
use crate::bot::handle::BotHandle;
use crate::store::row_kinds::{SIGNAL_KEYS, digest};
use crate::store::{Authority, CommitError, Consistency, Expect, Op, Row, RowKey};
use crate::types::ChatKey;

/// How long an idempotency key is retained.
const KEY_TTL_MS: u64 = 7 * 24 * 3_600_000;
/// The longest idempotency key, in bytes.
const KEY_BYTES_MAX: usize = 256;
/// How deeply a value may be nested. JSON is read up to a depth of 128, and the checkpoint adds some levels.
const DEPTH_MAX: usize = 64;

/// A signal that is sent when you await it. Created by [`BotHandle::signal`].
#[must_use = "a signal is not sent until it is awaited"]
pub struct SendSignal {
    handle: BotHandle,
    chat: ChatKey,
    name: String,
    value: Result<Value, String>,
    key: Option<String>,
    conversation: Option<String>,
}

impl fmt::Debug for SendSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendSignal").field("name", &self.name).finish_non_exhaustive()
    }
}

impl BotHandle {
    /// Sends the signal `name` to the chat's conversation, which receives it with
    /// [`Convo::wait_for`](crate::Convo::wait_for).
    ///
    /// The call returns once the signal is committed. If the conversation is not waiting for the
    /// signal yet, the signal is stored until a wait receives it. A later conversation in the same
    /// chat never receives the signal.
    ///
    /// ```no_run
    /// # async fn f(bot: botmesh::bot::BotHandle, chat: botmesh::types::ChatKey) -> botmesh::Result {
    /// bot.signal(&chat, "approved", true).key("ticket-4711").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the chat has no persistent conversation, or if the value is too large or does not
    /// have the [declared](crate::Flow::signal) type. See [`SignalError`] for all causes.
    #[doc(alias("approve", "resolve"))]
    pub fn signal(
        &self,
        chat: &ChatKey,
        name: impl Into<String>,
        value: impl Serialize,
    ) -> SendSignal {
        SendSignal {
            handle: self.clone(),
            chat: chat.clone(),
            name: name.into(),
            value: serde_json::to_value(value).map_err(|error| error.to_string()),
            key: None,
            conversation: None,
        }
    }
}

impl SendSignal {
    /// Sets an idempotency key. For one week, another signal with the same chat, name and key
    /// succeeds without being delivered, even if the conversation has ended.
    #[doc(alias("idempotency", "idempotent"))]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// Sends the signal only if the chat's conversation has this
    /// [id](crate::Convo::conversation_id). Otherwise, the call fails with
    /// [`SignalError::NoConversation`].
    pub fn conversation(mut self, id: impl Into<String>) -> Self {
        self.conversation = Some(id.into());
        self
    }

    /// Sends the signal. Returns `false` if its idempotency key was already used.
    pub(crate) async fn send(self) -> Result<bool, SignalError> {
        let value = self.checked_value()?;
        let (services, name) = (&self.handle.services, self.name.clone());
        if !services.has_durable_steps() {
            return Err(SignalError::Unsupported { name });
        }
        let key = self.key.as_ref().map(|key| digest(&format!("{name}\n{key}")));
        let key_row = key.map(|key| SIGNAL_KEYS.item(&self.chat, key));
        let stored = match self.recipient(&value).await {
            Ok(stored) => stored,
            // The first delivery may be the reason that the conversation has ended.
            Err(error) => {
                return match &key_row {
                    Some(row) if self.read(row).await?.is_some() => Ok(false),
                    _ => Err(error),
                };
            }
        };
        let sent = SentSignal { flow: stored.flow, conversation: stored.conversation, name, value };
        let id = format!("{SIGNAL_ID_PREFIX}{}", crate::env::uuid());
        let admit = record::admit(&record::signal(id, self.chat.clone(), &sent));
        let admit = admit.map_err(|error| self.invalid(error.to_string()))?;
        let (expect, ttl_ms) = (Expect::Absent, Some(KEY_TTL_MS));
        let used = key_row.map(|row| Op::Put { row, value: b"1".to_vec(), expect, ttl_ms });
        let ops = used.into_iter().chain([Op::Post(admit)]).collect();
        match services.store.commit(Authority::Nobody, ops).await {
            Ok(_) => Ok(true),
            Err(CommitError::Superseded { .. }) => Ok(false),
            Err(source) => Err(SignalError::Store { name: sent.name, source }),
        }
    }

    fn invalid(&self, why: String) -> SignalError {
        SignalError::Invalid { name: self.name.clone(), why }
    }

    /// Checks everything that does not depend on the conversation.
    fn checked_value(&self) -> Result<Value, SignalError> {
        check_signal_name(&self.name)?;
        self.chat.check().map_err(|error| self.invalid(error.to_string()))?;
        if self.key.as_ref().is_some_and(|key| !(1..=KEY_BYTES_MAX).contains(&key.len())) {
            let why = format!("the idempotency key must have 1 to {KEY_BYTES_MAX} bytes");
            return Err(self.invalid(why));
        }
        let value = self.value.as_ref();
        let value = value.map_err(|why| self.invalid(format!("failed to serialize it: {why}")))?;
        if is_deeper_than(value, DEPTH_MAX) {
            let why = format!("the value is nested more than {DEPTH_MAX} levels deep");
            return Err(self.invalid(why));
        }
        match value.to_string().len() {
            bytes if bytes > SIGNAL_BYTES_MAX => {
                Err(SignalError::TooLarge { name: self.name.clone(), bytes, max: SIGNAL_BYTES_MAX })
            }
            _ => Ok(value.clone()),
        }
    }

    async fn read(&self, row: &RowKey) -> Result<Option<Row>, SignalError> {
        self.handle.services.store.read(row, Consistency::Linearizable).await.map_err(|error| {
            let source = CommitError::Unavailable { why: error.to_string() };
            SignalError::Store { name: self.name.clone(), source }
        })
    }

    /// Returns the checkpoint of the conversation that can accept the signal.
    async fn recipient(&self, value: &Value) -> Result<Checkpoint, SignalError> {
        let (row, name) = (self.read(&checkpoint::row(&self.chat)).await?, self.name.clone());
        let stored = row.and_then(|row| Checkpoint::decode(&row.value).ok()).filter(|stored| {
            let is_meant =
                self.conversation.as_deref().is_none_or(|id| id == first_id(&stored.conversation));
            is_meant && stored.stub.is_none() && !stored.ephemeral
        });
        let Some(stored) = stored else {
            return Err(SignalError::NoConversation { name, chat: self.chat.to_string() });
        };
        let declared = self.handle.services.signals.declared.get(stored.flow.as_str());
        for (_, check) in declared.into_iter().flatten().filter(|(known, _)| *known == name) {
            check(&name, value)?;
        }
        let is_full = stored.log.as_ref().is_some_and(|log| log.signals.len() >= SIGNALS_MAX);
        if is_full && !stored.awaits_signal(&name) {
            return Err(SignalError::TooMany { name, max: SIGNALS_MAX });
        }
        Ok(stored)
    }
}

fn is_deeper_than(value: &Value, levels: usize) -> bool {
    let is_too_deep = |inner| levels.checked_sub(1).is_none_or(|left| is_deeper_than(inner, left));
    match value {
        Value::Array(items) => items.iter().any(is_too_deep),
        Value::Object(fields) => fields.values().any(is_too_deep),
        _ => false,
    }
}

impl IntoFuture for SendSignal {
    type Output = Result<(), SignalError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.send().await.map(drop) })
    }
}
