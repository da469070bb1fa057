//! The `takeover` setting. It is not a field of `Settings`, which programs construct by listing its fields.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{Error, Layers, values};

const WAIT: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);

/// A value of the `takeover` setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TakeoverSetting {
    Off,
    /// On, with the default wait.
    On,
    /// On, with this minimum wait.
    After(Duration),
}

impl TakeoverSetting {
    /// Returns the setting, or `None` if no source sets it.
    pub(crate) fn read(layers: &Layers, lease: Duration) -> Result<Option<Self>, Error> {
        layers.read("takeover", |text| Self::parse(text, lease))
    }

    fn parse(text: &str, lease: Duration) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "off" | "false" | "no" | "none" | "never" | "disabled" => return Ok(Self::Off),
            "on" | "true" | "yes" | "auto" | "enabled" => return Ok(Self::On),
            _ => {}
        }
        // Zero is rejected, because it could mean either "never" or "immediately".
        let wait =
            values::duration(text, &WAIT).map_err(|why| format!("{why}, \"on\" or \"off\""))?;
        if wait >= lease {
            let lease = humantime::format_duration(lease);
            return Err(format!(
                "the lease of {lease} would expire first; use a shorter duration, a longer \
                 `lease`, or \"off\""
            ));
        }
        Ok(Self::After(wait))
    }
}
