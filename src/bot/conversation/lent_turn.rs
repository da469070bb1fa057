//! What a conversation may ask of the turn it is lent.

use std::any::Any;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;

use crate::bot::calendar::Calendar;
use crate::bot::calls::ledger::Ledger;
use crate::bot::error::{ReplyError, Result, SignalError};
use crate::clock::BootInstant;
use crate::content::{Content, File, Platform};
use crate::coordinator::LostReason;
use crate::provider::FileError;
use crate::types::{ChatKey, Message};

/// See the module. Implemented by [`Scope`](crate::bot::turn::scope::Scope).
#[async_trait]
pub(crate) trait LentTurn: Send + Sync + Any {
    /// Whether it may still act.
    fn check(&self) -> Result<(), LostReason>;

    /// As [`LentTurn::check`], but blocks the thread while the replica is paused.
    fn confirm(&self) -> Result<(), LostReason>;

    /// The message under whose turn the conversation runs.
    fn message(&self) -> &Message;

    /// Stable name of that message, the same at each attempt.
    fn origin(&self) -> &str;

    /// The chat.
    fn chat(&self) -> &ChatKey;

    /// Returns the platform of the chat.
    fn platform(&self) -> Option<&Platform>;

    /// Returns `true` if a question's buttons may carry its token.
    fn binds_taps(&self) -> bool;

    /// The time.
    fn now(&self) -> BootInstant;

    /// Returns the cluster time.
    fn now_ms(&self) -> u64;

    /// Returns `true` if the bot is durable and all replicas understand the log of a checkpoint.
    fn has_durable_steps(&self) -> bool;

    /// Notes that a pending signal was received, or was discarded because of `error`.
    fn signal_taken(&self, id: &str, error: Option<SignalError>);

    /// Returns the lowest ticket of a message that can answer a question of this turn, if messages are journaled.
    fn answers_from(&self) -> Option<u64>;

    /// Returns the total time of this turn's sleeps.
    fn slept(&self) -> Duration;

    /// Returns the chat's recorded calls.
    fn calls(&self) -> &Ledger;

    /// Stores an answer whose question is no longer open, for the operator.
    fn keep_unanswered(&self, answer: &Message);

    /// The bot's calendar.
    fn calendar(&self) -> Calendar;

    /// How long a step may take.
    fn step_timeout(&self) -> Duration;

    /// Whether a flow of this name can be entered.
    fn knows_flow(&self, name: &str) -> bool;

    /// A step begins; `false` if this turn has begun too many.
    fn step_started(&self) -> bool;

    /// Waits, by the bot's clock.
    async fn sleep(&self, time: Duration);

    /// Shows that the bot writes.
    async fn typing(&self) -> Result<(), ReplyError>;

    /// Loads a file that somebody sent in the chat.
    async fn load_file(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError>;

    /// Says something in another chat; the n-th time in this conversation's step.
    async fn post(&self, id: String, chat: &ChatKey, content: Content) -> Result<()>;

    /// Sets the reminder of a key for this chat, or cancels it (`None`).
    async fn remind(&self, key: &str, what: Option<(SystemTime, Content)>) -> Result<()>;

    /// A person takes the chat over.
    async fn hand_to_person(&self) -> Result<()>;

    /// Says something under a stable id.
    async fn send(&self, id: String, content: Content) -> Result<(), ReplyError>;
}
