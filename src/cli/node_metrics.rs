//! The metrics of a node's build and disk, and of the work that waits in the whole cluster.
//!
//! Every node knows the cluster's backlog and sees each dead letter. Only the Raft leader reports them, so that a sum
//! over all nodes is correct (guarantee MT2).

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use tokio_util::task::AbortOnDropHandle;

use super::frame::Program;
use crate::config::Settings;
use crate::group::{Group, look};
use crate::http::console::census::Census;
use crate::http::metrics::Text;
use crate::machine::LEVEL;
use crate::machine::backlog::Backlog;
use crate::raft::{Node, Role};
use crate::task;

const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// See the module.
pub(crate) struct NodeMetrics {
    node: Node,
    program: String,
    program_version: String,
    disk_low_water: u64,
    dead_lettered: Counter,
    pub(crate) census: Arc<Census>,
    _counting: AbortOnDropHandle<()>,
}

impl NodeMetrics {
    pub(crate) fn new(node: &Node, settings: &Settings, program: &Program) -> Self {
        let dead_lettered = Counter::default();
        let counting = task::spawn(count_dead_letters(node.clone(), dead_lettered.clone()));
        Self {
            node: node.clone(),
            program: program.name.clone(),
            program_version: program.version.clone().unwrap_or_default(),
            disk_low_water: settings.disk_low_water,
            dead_lettered,
            census: Census::start(node),
            _counting: AbortOnDropHandle::new(counting),
        }
    }

    pub(crate) fn write(&self, text: &mut Text, role: Role) {
        let protocol = LEVEL.to_string();
        let labels = [
            ("version", env!("CARGO_PKG_VERSION")),
            ("protocol", &protocol),
            ("program", &self.program),
            ("program_version", &self.program_version),
        ];
        text.family("botmesh_build_info", "gauge", "Always 1; the labels identify the build");
        text.line("botmesh_build_info", &labels, 1.0);
        let help = "Free space below which this node rejects writes";
        text.gauge("botmesh_disk_low_water_bytes", help, self.disk_low_water);
        let help = "1 if this node rejects writes because its disk is nearly full, otherwise 0";
        text.gauge("botmesh_disk_full", help, u64::from(self.node.is_disk_full()));

        let help = "Messages that became dead letters while this node was the Raft leader";
        text.counter("botmesh_messages_dead_lettered_total", help, self.dead_lettered.get());
        let backlog = if role == Role::Leader {
            look(&self.node, |machine| machine.backlog())
        } else {
            Backlog::default()
        };
        let help = "Accepted messages that are not handled yet; 0 except on the Raft leader";
        text.gauge("botmesh_messages_pending", help, backlog.messages);
        let help = "Dead letters that wait for an operator; 0 except on the Raft leader";
        text.gauge("botmesh_dead_letters_stored", help, backlog.dead_letters);
        let help =
            "Dead letters ever deleted because there were too many; 0 except on the Raft leader";
        text.gauge("botmesh_dead_letters_evicted", help, backlog.evicted);
        let help = "Stored timers of conversations; 0 except on the Raft leader";
        text.gauge("botmesh_timers_pending", help, backlog.timers);
        let late_ms =
            backlog.next_timer_ms.map_or(0, |due| self.node.time_ms().saturating_sub(due));
        let help = "How long the earliest stored timer has been due; 0 except on the Raft leader";
        text.gauge("botmesh_timer_overdue_seconds", help, late_ms / 1_000);
        self.census.measure(text, role == Role::Leader);
    }
}

async fn count_dead_letters(node: Node, count: Counter) {
    // A node that restarts applies old log entries again, and their dead letters were already counted.
    while node.barrier(node.clock().now() + CATCH_UP_TIMEOUT).await.is_err() {
        tokio::time::sleep(CATCH_UP_PAUSE).await;
    }
    let mut dead_letters = node.wakeups().dead_letters();
    while dead_letters.recv().await.is_some() {
        if node.status().role == Role::Leader {
            count.inc();
        }
    }
}
