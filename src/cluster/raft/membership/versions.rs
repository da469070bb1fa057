//! Which commands the programs of a group understand, and who holds it back (guarantee M5).
//!
//! Problem: the nodes of a group are upgraded one after another. A command that an older program does
//! not know would stop it, with its vote. Idea: every request and answer between nodes says, in an
//! HTTP header that older programs pass over, what *level* of commands its program knows. The leader
//! raises the group's agreed level (see [`crate::machine`]) once every node has said that it knows
//! more. Where one holds the group back, the leader says which, so that any node can name it.
//!
//! Invariants:
//! * A voter that has said nothing knows the lowest level. What a process said is forgotten when
//!   another answers in its place: whoever comes back may have come back with an older program.
//! * The level is raised under [`Member::change`], over all nodes of the membership in effect, learners
//!   included; and no learner becomes a voter that is below it.
//! * While any node asks for manual finalization, only [`finalize`] raises the level (guarantee FN1). The request
//!   travels with each announcement, so no leader can learn a node's level without it. A new cluster has no earlier
//!   version to return to, so its first level is always agreed automatically.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;

use super::levels::{Lag, Survey};
use crate::clock::BootInstant;
use crate::group::{ExecuteError, Unavailable};
use crate::machine::{Command, LEVEL_LOWEST};
use crate::raft::member::{Leader, Member};
use crate::raft::types::Role;

/// How often a leader whose group is below its own level looks whether it may be raised.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The same while the leader waits for an operator, which can take days.
const HELD_POLL: Duration = Duration::from_millis(500);
/// How long a voter may say nothing before it is taken for one that holds the group back, and how
/// long a command above the level waits for it to be raised where nobody is known to.
const SILENT_MAX: Duration = Duration::from_secs(4);
/// How long raising the level may take before it is tried anew.
const RAISE_WITHIN: Duration = Duration::from_secs(2);

impl Member {
    /// The agreed level, as of what this node has applied.
    pub(crate) fn command_level(&self) -> u32 {
        let levels = &self.peers.levels;
        let known = levels.agreed.load(Ordering::Relaxed);
        if known >= levels.own {
            // It never falls, and nothing here asks for more.
            return known;
        }
        let agreed = self.state.read(crate::machine::Machine::level);
        levels.agreed.fetch_max(agreed, Ordering::Relaxed);
        agreed
    }

    /// Returns the announcements of all nodes. Learners count, because they apply the log and run bots.
    pub(crate) fn survey(&self) -> Survey {
        let membership = self.membership();
        self.peers.levels.survey(self.id(), membership.membership().nodes().map(|(id, _)| *id))
    }

    /// Returns the agreed level after applying all committed entries. A node that is still replaying its log reports
    /// too low a level, and may look like a member of a new cluster.
    pub(crate) async fn committed_level(&self) -> Result<u32, Unavailable> {
        let caught_up = async { self.applied(self.read_index().await?).await };
        let timeout = Unavailable::Timeout { waited: RAISE_WITHIN };
        tokio::time::timeout(RAISE_WITHIN, caught_up).await.map_err(|_| timeout)??;
        Ok(self.command_level())
    }

    /// Returns once all voters understand a command, or why it cannot be proposed. Nothing is waited
    /// for but a level that is about to be raised: after a start, before all voters were heard.
    pub(crate) async fn is_understood(
        &self,
        command: &Command,
        deadline: BootInstant,
    ) -> Result<(), Unavailable> {
        let needs = command.level();
        if needs <= LEVEL_LOWEST || needs <= self.command_level() {
            return Ok(());
        }
        let own = self.peers.levels.own;
        if own < needs {
            return Err(Unavailable::TooNew { needs, node: self.id(), knows: own });
        }
        let mut applied = self.state.applied();
        let mut led_since = None;
        loop {
            if needs <= self.command_level() {
                return Ok(());
            }
            if let Some(lasts) = self.proposals.stopped().or_else(|| self.lasting_reason()) {
                return Err(lasts);
            }
            let now = self.clock.now();
            let lag = self.peers.levels.lag().filter(|lag| lag.level < needs);
            let leader = match self.leader() {
                Leader::Here => Some(self.id()),
                Leader::At(id, _) => Some(id),
                Leader::Nobody => None,
            };
            if let Some(leader) = leader {
                // A leader that neither raises the level nor says why not knows no higher one.
                let waited = now - *led_since.get_or_insert(now) >= SILENT_MAX || now >= deadline;
                let levels = &self.peers.levels;
                // Another leader was heard, so one of which no level is known has announced none.
                let leads = match leader == self.id() {
                    true => Some(levels.own),
                    false => Some(levels.of(leader).unwrap_or(LEVEL_LOWEST)),
                };
                let level = leads.unwrap_or(LEVEL_LOWEST);
                let below = waited || leads.is_some_and(|leads| leads < needs);
                if let Some(Lag { node, level }) =
                    lag.or(below.then_some(Lag { node: leader, level }))
                {
                    return Err(Unavailable::TooNew { needs, node, knows: level });
                }
            } else if now >= deadline {
                return Err(self.unavailable_reason().unwrap_or_else(|| self.no_quorum()));
            }
            let _ = tokio::time::timeout(LOOK_EVERY, applied.changed()).await;
        }
    }
}

/// While this node leads: raises the agreed level to what every node knows, or says who does not.
pub(crate) async fn tend(member: Arc<Member>) {
    let levels = &member.peers.levels;
    let mut metrics = member.raft.server_metrics();
    let mut held: Option<(Lag, BootInstant)> = None;
    let mut said = None;
    let mut has_logged_manual = false;
    loop {
        let leads = member.role() == Role::Leader;
        let agreed = member.command_level();
        if !leads || agreed >= levels.own {
            if leads {
                levels.hold_back(None);
            }
            held = None;
            // Leading may begin without a change that is seen here, so this looks again by itself.
            let changed = tokio::time::timeout(Duration::from_secs(1), metrics.changed()).await;
            if matches!(changed, Ok(Err(_))) {
                return;
            }
            continue;
        }
        let survey = member.survey();
        let least = survey.least();
        if least.is_some_and(|least| least.level > agreed) {
            held = None;
            if let Some(node) = survey.manual().filter(|_| agreed > LEVEL_LOWEST) {
                levels.hold_back(Some(Lag { node, level: agreed }));
                if !std::mem::replace(&mut has_logged_manual, true) {
                    info!(
                        node,
                        "all nodes are upgraded, but the cluster stays on protocol version \
                         {agreed} because `finalize_upgrade` is manual; run `botmesh upgrade \
                         finalize` when you no longer need to roll back"
                    );
                }
                tokio::time::sleep(HELD_POLL).await;
                continue;
            }
            levels.hold_back(None);
            raise(&member).await;
        } else if let Some(least) = least {
            let now = member.clock.now();
            if held.is_none_or(|(before, _)| before != least) {
                held = Some((least, now));
            }
            let silent = levels.of(least.node).is_none() && least.node != member.id();
            let waits = held.is_some_and(|(_, since)| silent && now - since < SILENT_MAX);
            levels.hold_back((!waits).then_some(least));
            if !waits && said != Some(least) {
                said = Some(least);
                warn!(
                    node = least.node,
                    "commands above protocol version {agreed} are rejected: node {} supports \
                     version {} and this node supports {}; upgrade the older node",
                    least.node,
                    least.level,
                    levels.own
                );
            }
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Raises the level as far as every node goes, unless that is left to an operator.
async fn raise(member: &Member) {
    let _one_at_a_time = member.change.lock().await;
    // Another change may have been under way.
    let survey = member.survey();
    let Some(level) = survey.least().map(|least| least.level) else { return };
    if level <= member.command_level() {
        return;
    }
    if survey.manual().is_some() && !matches!(member.committed_level().await, Ok(LEVEL_LOWEST)) {
        return;
    }
    if let Err(error) = propose(member, level).await {
        debug!(level, %error, "failed to raise the protocol version; will retry");
    }
}

/// Raises the level for an operator. Returns a node that does not support it instead, if there is one.
pub(crate) async fn finalize(member: &Member, level: u32) -> Result<Option<Lag>, ExecuteError> {
    let _one_at_a_time = member.change.lock().await;
    let older = member.survey().least().filter(|least| least.level < level);
    if older.is_none() {
        propose(member, level).await?;
    }
    Ok(older)
}

async fn propose(member: &Member, level: u32) -> Result<(), ExecuteError> {
    let deadline = member.clock.now() + RAISE_WITHIN;
    member.proposals.execute(Command::RaiseLevel { level }, None, deadline).await?;
    info!(level, "raised the cluster's protocol version");
    Ok(())
}
