//! How fast a platform lets a bot speak.
//!
//! Limits that are met by running into them cost a refusal for each message that waits, and some platforms
//! shut out who is refused too often. So a provider says what it may, and the bot keeps to it by itself.

use std::time::Duration;

/// A rate limit: a maximum number of messages in any period of a given length.
#[doc(alias("rate limit"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub(crate) most: u32,
    pub(crate) per: Duration,
}

impl Rate {
    /// Creates a limit of `most` messages in any period of length `per`. Zero is treated as one.
    pub const fn new(most: u32, per: Duration) -> Self {
        Self { most: if most == 0 { 1 } else { most }, per }
    }

    /// Creates a limit of `most` messages per second.
    pub const fn per_second(most: u32) -> Self {
        Self::new(most, Duration::from_secs(1))
    }
}

impl Rate {
    /// The part of one of so many that have it together.
    pub(crate) fn shared_by(self, all: u32) -> Self {
        let all = all.max(1);
        match self.most / all {
            0 => Self { most: 1, per: self.per * all / self.most.max(1) },
            most => Self { most, ..self },
        }
    }
}

/// The rate limits that apply to an outgoing message.
#[doc(alias("rate limit", "throttle"))]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    pub(crate) account: String,
    pub(crate) all: Option<Rate>,
    pub(crate) chat: Option<Rate>,
    pub(crate) pauses: bool,
}

impl Pace {
    /// Sets the sending account, for a provider that has several. Limits and failures are tracked
    /// separately for each account.
    #[must_use]
    pub fn account(mut self, account: impl Into<String>) -> Self {
        self.account = account.into();
        self
    }

    /// Sets the limit for all of the account's messages combined.
    #[must_use]
    pub fn all(mut self, rate: Rate) -> Self {
        self.all = Some(rate);
        self
    }

    /// Sets the limit for messages to this chat.
    #[must_use]
    pub fn chat(mut self, rate: Rate) -> Self {
        self.chat = Some(rate);
        self
    }

    /// Pauses the whole account if two of its chats are rate limited at the same time. Use this
    /// option if the platform does not report which limit was reached.
    #[must_use]
    pub fn pauses(mut self) -> Self {
        self.pauses = true;
        self
    }
}
