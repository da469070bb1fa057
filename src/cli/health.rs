//! What the process says of itself to `/readyz` and `/metrics` (guarantee K7).

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use super::backup_schedule;
use super::bot_health::BotHealth;
use super::handler::Handler;
use super::node_metrics::NodeMetrics;
use crate::bot::Bot;
use crate::http::cluster::Probe;
use crate::http::descriptors::Doors;
use crate::http::drain::Drains;
use crate::http::health::HealthChecks;
use crate::http::metrics::{self, Text};
use crate::raft::backup::schedule::Schedule;
use crate::raft::{Node, Role};

/// The node's health, and the bot's.
pub(crate) struct Health {
    node: Node,
    doors: Doors,
    metrics: NodeMetrics,
    handler: Option<Handler>,
    // Set once, read by every probe.
    bot_ready: AtomicBool,
    // Set once: the listener that measures runs before there is a bot.
    bot: OnceLock<Bot>,
    bot_health: OnceLock<Arc<BotHealth>>,
    backups: OnceLock<Arc<Schedule>>,
}

impl Health {
    pub(crate) fn new(
        node: Node,
        doors: Doors,
        handler: Option<Handler>,
        metrics: NodeMetrics,
    ) -> Self {
        Self {
            node,
            doors,
            metrics,
            handler,
            bot_ready: AtomicBool::new(false),
            bot: OnceLock::new(),
            bot_health: OnceLock::new(),
            backups: OnceLock::new(),
        }
    }

    /// Makes the metrics and `drains` use the bot's health, and returns the routes that report it.
    pub(crate) fn serve(self: &Arc<Self>, own: Arc<BotHealth>, drains: &Drains) -> axum::Router {
        self.bot_health.get_or_init(|| own.clone());
        let checks = HealthChecks { node: self.node.clone(), own };
        drains.set_health(checks.clone());
        checks.router(self.clone())
    }

    /// There is a bot, whose figures are published from now on.
    pub(crate) fn watch(&self, bot: Bot) {
        self.bot_health.get().inspect(|health| health.watch(&bot));
        // It is set by one caller, once.
        let _ = self.bot.set(bot);
    }

    /// Publishes the metrics of scheduled backups from now on.
    pub(crate) fn watch_backups(&self, schedule: Arc<Schedule>) {
        self.backups.get_or_init(|| schedule);
    }

    /// The bot has its session.
    pub(crate) fn bot_is_ready(&self) {
        self.bot_ready.store(true, Ordering::Release);
    }
}

impl Probe for Health {
    fn ready(&self) -> Result<(), String> {
        if let Some(why) = self.node.unready_reason() {
            return Err(why);
        }
        if self.handler.as_ref().is_some_and(|handler| !handler.has_listened.is_cancelled()) {
            return Err("the handler's command is not listening yet".to_owned());
        }
        if !self.bot_ready.load(Ordering::Acquire) {
            return Err("the bot has no session with the cluster yet".to_owned());
        }
        if self.bot.get().is_some_and(|bot| bot.draining().is_some()) {
            return Err("the node is drained for shutdown".to_owned());
        }
        Ok(())
    }

    fn remark(&self) -> Option<String> {
        let report = self.node.report();
        let separator =
            if report.status.nodes.iter().any(|node| node.gone_s.is_some()) { ", " } else { ": " };
        let impaired: Vec<&str> = report.impaired.iter().map(|one| one.message.as_str()).collect();
        let tolerates = report.status.stands()?;
        Some(if impaired.is_empty() {
            tolerates
        } else {
            tolerates + separator + &impaired.join(", ")
        })
    }

    fn measure(&self, text: &mut Text) {
        let report = self.node.report();
        let status = &report.status;
        text.gauge("botmesh_raft_term", "Current Raft term", status.term);
        text.gauge("botmesh_raft_applied", "Index of the last applied log entry", status.applied);
        text.gauge(
            "botmesh_raft_committed",
            "Index of the last committed log entry",
            status.committed,
        );
        let leads = u64::from(status.role == Role::Leader);
        text.gauge("botmesh_raft_leader", "1 if this node is the Raft leader, otherwise 0", leads);
        text.gauge("botmesh_members", "Number of nodes in the cluster", status.nodes.len() as u64);
        let reachable = status.nodes.iter().filter(|node| node.reachable).count();
        text.gauge("botmesh_members_reachable", "Nodes that responded recently", reachable as u64);
        let help =
            "Voters that can fail before the cluster loses its quorum; 0 if there is no leader";
        text.gauge("botmesh_failure_tolerance", help, status.failure_tolerance.unwrap_or(0));
        let help = "1 if there is a leader and a majority of the voters accepts its entries";
        text.gauge("botmesh_can_commit", help, u64::from(report.can_commit));
        let help = "1 if a node supports a newer protocol version than the cluster uses";
        text.gauge("botmesh_upgrade_pending", help, u64::from(report.upgrade.pending));
        if let Some(free) = report.disk_free_bytes {
            text.gauge("botmesh_disk_free_bytes", "Free space on the data directory's disk", free);
        }
        let (files, (repaired, damaged)) = (report.files.own, self.node.file_repairs());
        text.gauge(
            "botmesh_files_referenced",
            "Stored files that are referenced by the cluster's data",
            files.referenced,
        );
        let help = "Stored files missing on this node that another node may hold";
        text.gauge("botmesh_files_missing", help, files.missing);
        text.gauge("botmesh_files_lost", "Stored files that no node holds", files.lost);
        text.counter(
            "botmesh_files_repaired_total",
            "Stored files fetched from other nodes",
            repaired,
        );
        text.counter(
            "botmesh_files_damaged_total",
            "Stored files found corrupt on this node",
            damaged,
        );
        let waiting = self.node.commands_waiting() as u64;
        text.gauge("botmesh_commands_waiting", "Commands waiting to be batched", waiting);
        let (scrubs, faults) = self.node.scrubbed();
        text.counter("botmesh_scrubs_total", "Integrity checks of the state on disk", scrubs);
        let help = "Integrity checks that found corrupted state, which was then rewritten";
        text.counter("botmesh_scrub_faults_total", help, faults);
        let help = "Takeovers that this node committed as the Raft leader";
        text.counter("botmesh_takeovers_total", help, self.node.takeovers());
        self.metrics.write(text, status.role);
        self.doors.measure(text);
        if let Some(schedule) = self.backups.get() {
            backup_schedule::measure(schedule, text);
        }
        if let Some(bot) = self.bot.get() {
            metrics::write_bot(text, bot);
            let health = self.bot_health.get().and_then(|health| health.current());
            metrics::write_health(text, bot, &health.unwrap_or_default().replica);
        }
        if let Some(handler) = &self.handler {
            let help = "1 if the HTTP handler is reachable from this node, otherwise 0";
            text.gauge("botmesh_handler_reachable", help, u64::from(handler.http.is_reachable()));
        }
        let ready = u64::from(self.ready().is_ok());
        text.gauge("botmesh_ready", "1 if /readyz returns 200, otherwise 0", ready);
    }
}
