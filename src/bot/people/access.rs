//! Who may talk to a bot, and how much.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use parking_lot::Mutex;

use crate::clock::BootInstant;
use crate::content::Content;
use crate::store::row_kinds::ACCESS;
use crate::store::{RowKey, user_key};
use crate::types::ChatKey;

/// People whose messages are counted; past it those are forgotten whose time is over.
const COUNTED_MAX: usize = 100_000;

/// Access control and rate limits for a bot's users. Pass it to
/// [`BotBuilder::access`](crate::bot::builder::BotBuilder::access).
///
/// In a group chat, the rules apply to each participant separately.
#[derive(Clone, Debug, Default)]
pub struct Access {
    only: Option<HashSet<String>>,
    limit: Option<(u32, Duration)>,
    pub(crate) on_refusal: Option<Content>,
    pub(crate) on_limit: Option<Content>,
}

impl Access {
    /// Allows all users except those blocked with
    /// [`BotHandle::block`](crate::bot::handle::BotHandle::block).
    pub fn everybody() -> Self {
        Self::default()
    }

    /// Allows only the given users and those added with
    /// [`BotHandle::allow`](crate::bot::handle::BotHandle::allow).
    #[doc(alias = "allowlist")]
    pub fn only(people: impl IntoIterator<Item = ChatKey>) -> Self {
        let people = people.into_iter().map(|person| user_key(&person)).collect();
        Self { only: Some(people), ..Self::default() }
    }

    /// Limits each user to `messages` messages per `period`. Messages over the limit are dropped.
    ///
    /// Each replica counts messages separately.
    #[doc(alias("limit", "throttle"))]
    #[must_use]
    pub fn rate_limit(mut self, messages: u32, period: Duration) -> Self {
        self.limit = Some((messages, period));
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn limit(self, messages: u32, period: Duration) -> Self {
        self.rate_limit(messages, period)
    }

    /// Sets the reply to users who are not allowed to use the bot. By default, nothing is sent.
    #[doc(alias = "say_on_refusal")]
    #[must_use]
    pub fn denied_message(mut self, content: impl Into<Content>) -> Self {
        self.on_refusal = Some(content.into());
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn say_on_refusal(self, content: impl Into<Content>) -> Self {
        self.denied_message(content)
    }

    /// Sets the reply to users who exceed the rate limit. It is sent once per period. By default,
    /// nothing is sent.
    #[doc(alias = "say_on_limit")]
    #[must_use]
    pub fn rate_limit_message(mut self, content: impl Into<Content>) -> Self {
        self.on_limit = Some(content.into());
        self
    }

    #[doc(hidden)]
    #[must_use]
    pub fn say_on_limit(self, content: impl Into<Content>) -> Self {
        self.rate_limit_message(content)
    }
}

/// What was decided about a person at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Listed {
    Allowed,
    Blocked,
}

impl Listed {
    pub(crate) fn as_bytes(self) -> &'static [u8] {
        match self {
            Self::Allowed => b"allowed",
            Self::Blocked => crate::provider::limits::BLOCKED,
        }
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        [Self::Allowed, Self::Blocked].into_iter().find(|one| one.as_bytes() == bytes)
    }
}

/// Where that is kept.
pub(crate) fn row(person: &ChatKey) -> RowKey {
    ACCESS.of(person)
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Judged {
    Admitted,
    /// Its writer may not talk to the bot.
    Refused,
    /// There were too many; whether it is the first that is one.
    Limited {
        first: bool,
    },
}

struct Counted {
    since: BootInstant,
    messages: u32,
}

/// Keeps to an [`Access`].
pub(crate) struct Gate {
    pub(crate) access: Access,
    // Held for one addition.
    counted: Mutex<People>,
}

struct People {
    by_name: HashMap<String, Counted>,
    /// Those whose time is over are looked for once there are so many.
    sweep_at: usize,
}

impl Gate {
    pub(crate) fn new(access: Access) -> Self {
        let people = People { by_name: HashMap::new(), sweep_at: COUNTED_MAX };
        Self { access, counted: Mutex::new(people) }
    }

    /// Judges a message of somebody; one that is new at that instant counts.
    pub(crate) fn judge(
        &self,
        chat: &ChatKey,
        listed: Option<Listed>,
        new_at: Option<BootInstant>,
    ) -> Judged {
        let person = user_key(chat);
        let named = || self.access.only.as_ref().is_none_or(|only| only.contains(&person));
        if !listed.map_or_else(named, |listed| listed == Listed::Allowed) {
            return Judged::Refused;
        }
        let Some(((max, within), now)) = self.access.limit.zip(new_at) else {
            return Judged::Admitted;
        };
        let People { by_name: counted, sweep_at } = &mut *self.counted.lock();
        if counted.len() >= *sweep_at {
            counted.retain(|_, one| now - one.since < within);
            // Many may be left: not again for each message.
            *sweep_at = COUNTED_MAX.max(counted.len() * 2);
        }
        let new = || Counted { since: now, messages: 0 };
        let one = counted.entry(person).or_insert_with(new);
        if now - one.since >= within {
            *one = new();
        }
        one.messages = one.messages.saturating_add(1);
        match one.messages > max {
            true => Judged::Limited { first: one.messages == max + 1 },
            false => Judged::Admitted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o9_a_person_is_one_in_all_chats_and_counted_anew_when_the_time_is_over() {
        let (ann, bob) = (ChatKey::new("x", "ann"), ChatKey::new("x", "bob"));
        let in_group = ChatKey::new("x", "group").participant("ann");
        let access = Access::only([ann.clone()]).limit(2, Duration::from_secs(10));
        let gate = Gate::new(access);
        let at = |seconds| Some(BootInstant::from_boot(Duration::from_secs(seconds)));
        assert_eq!(gate.judge(&bob, None, at(0)), Judged::Refused);
        assert_eq!(gate.judge(&bob, Some(Listed::Allowed), at(0)), Judged::Admitted);
        assert_eq!(gate.judge(&ann, Some(Listed::Blocked), at(0)), Judged::Refused);
        assert_eq!(gate.judge(&ann, None, at(0)), Judged::Admitted);
        assert_eq!(gate.judge(&in_group, None, at(1)), Judged::Admitted);
        assert_eq!(gate.judge(&ann, None, at(2)), Judged::Limited { first: true });
        assert_eq!(gate.judge(&ann, None, at(9)), Judged::Limited { first: false });
        assert_eq!(gate.judge(&ann, None, at(10)), Judged::Admitted);
        assert_eq!(gate.judge(&bob, None, None), Judged::Refused, "at each attempt");
    }
}
