//! The day on which a message was sent, in the bot's time zone.
//!
//! Problem: "tomorrow" must mean the same day however late the message is handled, for example after a failover.
//! Idea: most platforms report when a message was sent (`extra.at_ms`). Any other message is stamped with the day of
//! its arrival before it is journaled. The stamp is a day and not an instant, because a redelivered message whose body
//! has changed is reported as a reused id.

use std::sync::Arc;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use serde_json::Value;

use super::error::Fault;
use crate::clock::Clock;
use crate::types::Message;

/// The field of `extra` that holds the stamp.
const RECEIVED_ON: &str = "received_on";

/// Looks up the value of the `time_zone` option.
pub(crate) fn time_zone(name: &str) -> Result<TimeZone, Fault> {
    TimeZoneDatabase::bundled().get(name).map_err(|_| Fault::Option {
        option: "time_zone",
        given: format!("{name:?}"),
        allowed: "use an IANA name such as Europe/Berlin",
    })
}

fn stamp_day(message: &mut Message, day: Date) {
    if sent_at(message).is_none() && (message.extra.is_null() || message.extra.is_object()) {
        message.extra[RECEIVED_ON] = Value::String(day.to_string());
    }
}

/// See the module.
#[derive(Clone)]
pub(crate) struct Calendar {
    pub(crate) zone: Option<TimeZone>,
    pub(crate) clock: Arc<dyn Clock>,
}

impl Calendar {
    pub(crate) fn has_zone(&self) -> bool {
        self.zone.is_some()
    }

    /// Records today's date in the messages that have no time. Does nothing without a time zone.
    pub(crate) fn stamp(&self, messages: &mut [Message]) {
        if self.has_zone() {
            messages.iter_mut().for_each(|message| stamp_day(message, self.today()));
        }
    }

    /// Records the day that a message has now, so that it has the same day when it is replayed later.
    pub(crate) fn pin_day(&self, message: &mut Message) {
        let day = self.day_of(message);
        stamp_day(message, day);
    }

    /// Returns the day on which a message was sent.
    pub(crate) fn day_of(&self, message: &Message) -> Date {
        let stamp = || message.extra.get(RECEIVED_ON)?.as_str()?.parse().ok();
        sent_at(message).map(|at| self.day_at(at)).or_else(stamp).unwrap_or_else(|| self.today())
    }

    fn today(&self) -> Date {
        self.day_at(timestamp(self.clock.wall_ms()).unwrap_or_default())
    }

    /// Without a time zone, returns the earliest date on Earth, so that no user's today counts as past.
    fn day_at(&self, at: Timestamp) -> Date {
        match &self.zone {
            Some(zone) => zone.to_datetime(at).date(),
            None => Offset::constant(-12).to_datetime(at).date(),
        }
    }
}

fn sent_at(message: &Message) -> Option<Timestamp> {
    timestamp(message.extra.get("at_ms")?.as_u64()?)
}

fn timestamp(ms: u64) -> Option<Timestamp> {
    Timestamp::from_millisecond(ms.try_into().ok()?).ok()
}
