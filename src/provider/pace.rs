//! How fast a platform lets a bot speak.
//!
//! Limits that are met by running into them cost a refusal for each message that waits, and some platforms
//! shut out who is refused too often. So a provider says what it may, and the bot keeps to it by itself.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// How much [`Pace::evidence`] from different recipients pauses an account.
pub(crate) const ACCOUNT_EVIDENCE: u8 = 6;

/// How urgent an outgoing message is. The most urgent priority is the smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Priority {
    /// A user is waiting for the message.
    Reply,
    /// The bot sends the message on its own initiative.
    Post,
    /// A reminder, or a message from a broadcast or a job.
    Bulk,
}

impl Priority {
    /// Reads the priority from the body of an outbox entry. Replies store none.
    pub(crate) fn stored_in(body: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Stored {
            priority: Option<Priority>,
        }
        serde_json::from_slice::<Stored>(body).ok()?.priority
    }
}

/// A rate limit: a maximum number of messages in any period of a given length.
#[doc(alias("rate limit"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub(crate) most: u32,
    pub(crate) per: Duration,
    pub(crate) burst: Option<u32>,
}

impl Rate {
    /// Creates a limit of `most` messages in any period of length `per`. Zero is treated as one.
    pub const fn new(most: u32, per: Duration) -> Self {
        Self { most: if most == 0 { 1 } else { most }, per, burst: None }
    }

    /// Creates a limit of `most` messages per second.
    pub const fn per_second(most: u32) -> Self {
        Self::new(most, Duration::from_secs(1))
    }

    /// Treats the rate as an average, and allows up to `messages` at once after a quiet period (a
    /// token bucket). Zero is treated as one.
    #[must_use]
    pub const fn with_burst(mut self, messages: u32) -> Self {
        self.burst = Some(if messages == 0 { 1 } else { messages });
        self
    }
}

impl Rate {
    /// The part of one of so many that have it together.
    pub(crate) fn shared_by(self, all: u32) -> Self {
        let all = all.max(1);
        let burst = self.burst.map(|burst| (burst / all).max(1));
        match self.most / all {
            0 => Self { most: 1, per: self.per.saturating_mul(all) / self.most, burst },
            most => Self { most, per: self.per, burst },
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
    pub(crate) recipient: Option<String>,
    pub(crate) audio_and_video: Option<Rate>,
    /// How strongly a rate limit error in this chat suggests that the whole account is limited.
    pub(crate) evidence: u8,
    /// When the platform last limited the whole account, and for how long.
    pub(crate) pause: Option<(Instant, Duration)>,
    /// The maximum number of messages other than replies in flight, if it is lower than usual.
    pub(crate) background_max: Option<usize>,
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
    ///
    /// The bot sends up to half of the limit at once and spreads the rest over the period, so the
    /// chat is never silent for long. [`Rate::with_burst`] sets the burst explicitly.
    #[must_use]
    pub fn chat(mut self, rate: Rate) -> Self {
        self.chat = Some(rate);
        self
    }

    /// Sets the recipient that this chat belongs to, such as the group that contains a topic. Chats
    /// with the same recipient share the limit set with [`Pace::chat`], and are all paused after a
    /// rate limit error. By default, each chat is a separate recipient.
    #[must_use]
    pub fn recipient(mut self, recipient: impl Into<String>) -> Self {
        self.recipient = Some(recipient.into());
        self
    }

    /// Sets an additional limit for the account's audio, voice and video messages. Other messages
    /// do not wait for this limit.
    #[must_use]
    pub fn audio_and_video(mut self, rate: Rate) -> Self {
        self.audio_and_video = Some(rate);
        self
    }

    /// Pauses the whole account if two recipients are rate limited with no successful send in
    /// between. Use this option if the platform does not report which limit was reached.
    #[must_use]
    pub fn pauses(mut self) -> Self {
        self.evidence = ACCOUNT_EVIDENCE / 2;
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p4_replicas_together_are_no_faster_than_one() {
        let rate = |most, s| Rate::new(most, Duration::from_secs(s));
        assert_eq!(rate(30, 1).shared_by(3), rate(10, 1));
        assert_eq!(rate(31, 1).shared_by(3), rate(10, 1));
        assert_eq!(rate(1, 1).shared_by(3), rate(1, 3));
        assert_eq!(rate(2, 1).shared_by(4), rate(1, 2));
        assert_eq!(rate(3, 1).with_burst(9).shared_by(3), rate(1, 1).with_burst(3));
    }
}
