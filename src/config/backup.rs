//! The settings of scheduled backups. They are not fields of `Settings`, which programs construct by listing its fields.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use super::{Error, Layers, duration, values};

const INTERVAL: RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(30 * 86_400);

/// The values of the `backup_*` settings.
pub(crate) struct BackupSettings {
    /// `None` if scheduled backups are off.
    pub(crate) dir: Option<PathBuf>,
    pub(crate) interval: Duration,
    pub(crate) keep: usize,
}

impl BackupSettings {
    pub(crate) fn read(layers: &Layers) -> Result<Self, Error> {
        Ok(Self {
            dir: layers.read("backup_dir", directory)?.flatten(),
            interval: duration(layers, "backup_interval", "1d", INTERVAL)?,
            keep: layers.read("backup_keep", |text| values::number(text, 1..=10_000))?.unwrap_or(7),
        })
    }
}

fn directory(text: &str) -> Result<Option<PathBuf>, String> {
    if text.contains("://") {
        return Err("use a local or mounted directory; URLs are not supported".to_owned());
    }
    (!matches!(text, "off" | "false")).then(|| values::path(text)).transpose()
}
