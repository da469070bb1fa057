//! Connects a node's scheduled backups to its settings and metrics.

use super::failure::Failure;
use crate::config::{BackupSettings, Layers, Settings};
use crate::http::metrics::Text;
use crate::raft::backup::schedule::{Options, Schedule};

/// Returns the options of the schedule, or `None` if scheduled backups are off.
pub(crate) fn options(settings: &Settings, layers: &Layers) -> Result<Option<Options>, Failure> {
    let BackupSettings { dir, interval, keep } = BackupSettings::read(layers)?;
    let Some(dir) = dir else {
        let unused = ["backup_interval", "backup_keep"].into_iter().find(|key| layers.is_set(key));
        if let Some(key) = unused.filter(|_| !layers.is_set("backup_dir")) {
            tracing::warn!(
                "`{key}` has no effect, and this node takes no backups; set `backup_dir`"
            );
        }
        return Ok(None);
    };
    if let (Ok(backups), Ok(data)) = (std::path::absolute(&dir), std::path::absolute(&settings.dir))
        && backups.starts_with(data)
    {
        tracing::warn!(
            "`backup_dir` is inside the data directory, so the backups would be lost together with \
             the data; use a directory on another disk"
        );
    }
    Ok(Some(Options { dir, interval, keep }))
}

/// Adds the schedule's metrics to a scrape.
pub(crate) fn measure(schedule: &Schedule, text: &mut Text) {
    if let Some(seconds) = schedule.last_success() {
        let help = "Unix time of this node's newest complete scheduled backup, or 0";
        text.gauge("botmesh_backup_last_success_timestamp_seconds", help, seconds);
    }
    let help = "Configured time between this node's scheduled backups";
    text.gauge("botmesh_backup_interval_seconds", help, schedule.interval().as_secs());
    let help = "Scheduled backups that failed, were incomplete, or could not delete older backups";
    text.counter("botmesh_backup_failures_total", help, schedule.failures());
}
