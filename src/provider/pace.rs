//! How fast a platform lets a bot speak.
//!
//! Limits that are met by running into them cost a refusal for each message that waits, and some platforms
//! shut out who is refused too often. So a provider says what it may, and the bot keeps to it by itself.

use std::time::Duration;

/// So many in so long, at whatever moments of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub(crate) most: u32,
    pub(crate) per: Duration,
}

impl Rate {
    /// So many in so long; of none, one.
    pub const fn new(most: u32, per: Duration) -> Self {
        Self { most: if most == 0 { 1 } else { most }, per }
    }

    /// So many a second.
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

/// What a message counts towards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    pub(crate) account: String,
    pub(crate) all: Option<Rate>,
    pub(crate) chat: Option<Rate>,
    pub(crate) pauses: bool,
}

impl Pace {
    /// The account that sends it, where a provider has several: they have their limits, and their troubles,
    /// each on its own.
    #[must_use]
    pub fn account(mut self, account: impl Into<String>) -> Self {
        self.account = account.into();
        self
    }

    /// What all messages of the account may be together.
    #[must_use]
    pub fn all(mut self, rate: Rate) -> Self {
        self.all = Some(rate);
        self
    }

    /// What they may be in this chat.
    #[must_use]
    pub fn chat(mut self, rate: Rate) -> Self {
        self.chat = Some(rate);
        self
    }

    /// Where two chats are told to wait at the same time, all of the account wait: the platform does not say
    /// which limit was met.
    #[must_use]
    pub fn pauses(mut self) -> Self {
        self.pauses = true;
        self
    }
}
