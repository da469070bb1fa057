//! Counts the held conversations and the leftovers for the console and the metrics (guarantees CH2, CH4).
//!
//! A bad deploy can hold every conversation, so the rows are counted in the background and never for a request.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use tokio_util::task::AbortOnDropHandle;

use super::stored::{ShownLeftover, Stored};
use crate::bot::admin::reasons;
use crate::bot::conversation::checkpoint::{self, Checkpoint};
use crate::bot::conversation::operator::HeldEntry;
use crate::group::look;
use crate::http::metrics::Text;
use crate::machine::SessionKind;
use crate::raft::Node;
use crate::store::row_kinds::{HOLDS, LEFTOVERS, RowKind};
use crate::task;
use crate::types::Prefix;

/// The pause after a count is this multiple of its duration, within the limits below.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(120);
const KEYS_AT_ONCE: usize = 64;
const LISTED_MAX: usize = 50;
/// Further pairs of a name and a difference are counted together.
const GROUPS_MAX: usize = 20;
const OTHER: &str = "other";
const LEFTOVER_KINDS: [&str; 3] = ["call", "signal", "message"];

type Summaries = Arc<Mutex<BTreeMap<Prefix, Arc<Summary>>>>;

/// The latest counts of each namespace. Counting stops when this is dropped.
pub(crate) struct Census {
    summaries: Summaries,
    _counting: AbortOnDropHandle<()>,
}

#[derive(Default, Serialize)]
pub(super) struct Summary {
    held: Vec<HeldChat>,
    held_count: u64,
    /// Those with a call or a signal come first, and then the newest.
    pub(super) leftovers: Vec<ShownLeftover>,
    leftover_count: u64,
    /// By name and difference: the number of held conversations, and one of their chats.
    #[serde(skip)]
    pub(super) groups: BTreeMap<(String, String), (u64, String)>,
    /// The number of items in all leftovers, for each of [`LEFTOVER_KINDS`].
    #[serde(skip)]
    pub(super) items: [usize; 3],
}

#[derive(Serialize)]
struct HeldChat {
    chat: String,
    name: String,
    why: String,
    since_ms: u64,
}

impl Census {
    pub(crate) fn start(node: &Node) -> Arc<Self> {
        let summaries = Summaries::default();
        let counting = task::spawn(count_periodically(node.clone(), summaries.clone()));
        Arc::new(Self { summaries, _counting: AbortOnDropHandle::new(counting) })
    }

    pub(super) fn of(&self, prefix: &Prefix) -> Option<Arc<Summary>> {
        self.summaries.lock().get(prefix).cloned()
    }

    /// Writes the gauges. Only the leader reports its counts, so that a sum over all nodes is correct.
    pub(crate) fn measure(&self, text: &mut Text, is_leader: bool) {
        let summaries = if is_leader { self.summaries.lock().clone() } else { BTreeMap::new() };
        // The series without labels exists from the start.
        let mut groups = BTreeMap::from([(("", ""), 0)]);
        for ((name, difference), (held, _)) in summaries.values().flat_map(|one| &one.groups) {
            *groups.entry((name.as_str(), difference.as_str())).or_default() += *held;
        }
        let metric = "botmesh_conversations_held";
        text.family(metric, "gauge", "Held conversations; 0 except on the Raft leader");
        for ((name, difference), held) in groups {
            text.line(metric, &[("conversation", name), ("difference", difference)], held as f64);
        }
        let metric = "botmesh_leftovers_stored";
        let help = "Items that conversations could not use; 0 except on the Raft leader";
        text.family(metric, "gauge", help);
        for (at, kind) in LEFTOVER_KINDS.into_iter().enumerate() {
            let items: usize = summaries.values().map(|one| one.items[at]).sum();
            text.line(metric, &[("kind", kind)], items as f64);
        }
    }
}

async fn count_periodically(node: Node, summaries: Summaries) {
    let mut prefixes = BTreeSet::new();
    loop {
        let sessions = look(&node, |machine| machine.sessions()).into_iter();
        prefixes
            .extend(sessions.filter(|one| one.kind == SessionKind::Replica).map(|one| one.prefix));
        let began = Instant::now();
        for prefix in &prefixes {
            let (stored, mut summary) = (Stored { node: &node, prefix }, Summary::default());
            summary.add_all(stored, HOLDS).await;
            summary.add_all(stored, LEFTOVERS).await;
            summaries.lock().insert(prefix.clone(), Arc::new(summary));
        }
        tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

impl Summary {
    async fn add_all(&mut self, stored: Stored<'_>, kind: RowKind) {
        let mut keys = stored.keys(kind, "", KEYS_AT_ONCE);
        while let Some((last, _)) = keys.last() {
            for (key, _) in &keys {
                if kind == HOLDS {
                    self.add_hold(stored, key).await;
                } else if let Some(leftover) = stored.leftover(key).await {
                    self.add_leftover(leftover);
                }
            }
            keys = stored.keys(kind, last, KEYS_AT_ONCE);
            tokio::task::yield_now().await;
        }
    }

    async fn add_hold(&mut self, stored: Stored<'_>, key: &str) {
        let Some(HeldEntry { chat, name, .. }) = stored.json(HOLDS.row(key)).await else { return };
        let found = stored.json::<Checkpoint>(checkpoint::row(&chat)).await;
        let Some(hold) = found.and_then(|found| found.held) else { return };
        let (chat, mut group) = (chat.canonical(), (name.clone(), reasons::label(&hold.why)));
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&group) {
            group = (OTHER.to_owned(), OTHER.to_owned());
        }
        self.groups.entry(group).or_insert_with(|| (0, chat.clone())).0 += 1;
        self.held_count += 1;
        if self.held.len() < LISTED_MAX {
            let why = reasons::without_error(&hold.why).to_owned();
            self.held.push(HeldChat { chat, name, why, since_ms: hold.since_ms });
        }
    }

    fn add_leftover(&mut self, leftover: ShownLeftover) {
        let items = [leftover.calls.len(), leftover.signals.len(), leftover.messages];
        self.items.iter_mut().zip(items).for_each(|(total, items)| *total += items);
        self.leftover_count += 1;
        self.leftovers.push(leftover);
        self.leftovers.sort_by_key(|one| {
            (one.calls.is_empty() && one.signals.is_empty(), Reverse(one.at_ms))
        });
        self.leftovers.truncate(LISTED_MAX);
    }
}
