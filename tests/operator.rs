//! What an operator sees and does: metrics, alerts, logs, traces, the console, backups and upgrades.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

#[path = "operator/alerts.rs"]
mod alerts;
#[path = "operator/backups.rs"]
mod backups;
#[path = "operator/config_check.rs"]
mod config_check;
#[path = "operator/console.rs"]
mod console;
#[path = "operator/finalize.rs"]
mod finalize;
#[path = "operator/logs.rs"]
mod logs;
#[path = "operator/metrics.rs"]
mod metrics;
#[path = "operator/traces.rs"]
mod traces;
