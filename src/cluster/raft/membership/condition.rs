//! Whether a member that responds is also of use to the cluster (guarantees S1, S7).
//!
//! A member with a full disk responds to heartbeats but accepts no entries, and a member with a new disk has the log
//! before it has the files. So each member reports its condition in a header of every response. The leader draws a
//! [`Verdict`] from that and sends it in a header of its requests. Earlier versions ignore both headers.

use std::collections::BTreeMap;

use axum::http::HeaderValue;
use parking_lot::Mutex;

use crate::raft::blobs::counts::FileCounts;
use crate::types::NodeId;

/// In responses: `DISK_FULL CHECKED REFERENCED MISSING UNAVAILABLE UNVERIFIED LOST`, all numbers.
pub(crate) const HEADER: &str = "botmesh-condition";
/// In a leader's requests: `CAN_COMMIT NODE=IMPAIRMENT …`.
pub(crate) const VERDICT_HEADER: &str = "botmesh-impaired";

/// Why a reachable member does not count toward the failure tolerance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Impairment {
    DiskFull,
    /// It is behind the leader and has acknowledged nothing for a while.
    Stalled,
    MissingFiles,
}

impl Impairment {
    const ALL: [Self; 3] = [Self::DiskFull, Self::Stalled, Self::MissingFiles];

    pub(crate) fn code(self) -> &'static str {
        match self {
            Self::DiskFull => "disk_full",
            Self::Stalled => "stalled",
            Self::MissingFiles => "missing_files",
        }
    }

    pub(crate) fn describe(self, name: &str) -> String {
        match self {
            Self::DiskFull => format!("the disk of {name} is nearly full"),
            Self::Stalled => format!("{name} is not accepting log entries"),
            Self::MissingFiles => format!("{name} does not hold all stored files yet"),
        }
    }
}

/// The leader's assessment of the members that it can reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// Whether a majority of the voters accepts entries.
    pub(crate) can_commit: bool,
    pub(crate) impaired: BTreeMap<NodeId, Impairment>,
}

impl Verdict {
    fn header(&self) -> Option<HeaderValue> {
        let impaired = self.impaired.iter().map(|(id, why)| format!(" {id}={}", why.code()));
        let impaired: String = impaired.collect();
        HeaderValue::try_from(format!("{}{impaired}", u8::from(self.can_commit))).ok()
    }

    fn parse(header: &HeaderValue) -> Option<Self> {
        let mut words = header.to_str().ok()?.split(' ');
        let can_commit = words.next()? != "0";
        let impaired = words.filter_map(|word| {
            let (id, code) = word.split_once('=')?;
            Some((id.parse().ok()?, Impairment::ALL.into_iter().find(|why| why.code() == code)?))
        });
        Some(Self { can_commit, impaired: impaired.collect() })
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Condition {
    is_disk_full: bool,
    files: FileCounts,
    /// The member runs an earlier version, so `files` comes from an audit.
    is_audited: bool,
}

impl Condition {
    fn parse(header: &HeaderValue) -> Option<Self> {
        let mut numbers = header.to_str().ok()?.split(' ').map(|word| word.parse::<u64>().ok());
        let mut next = || numbers.next().flatten();
        let is_disk_full = next()? != 0;
        let files = FileCounts {
            checked: next()? != 0,
            referenced: next()?,
            missing: next()?,
            unavailable: next()?,
            unverified: next()?,
            lost: next()?,
        };
        Some(Self { is_disk_full, files, is_audited: false })
    }
}

#[derive(Debug, Default)]
struct Known {
    own_files: FileCounts,
    members: BTreeMap<NodeId, Condition>,
    verdict: Option<Verdict>,
    /// Set while this node is the leader.
    announcement: Option<HeaderValue>,
}

/// What one node knows about the condition of all members.
#[derive(Debug, Default)]
pub(crate) struct Conditions(Mutex<Known>);

impl Conditions {
    pub(crate) fn own_files(&self) -> FileCounts {
        self.0.lock().own_files
    }

    pub(crate) fn set_own_files(&self, counts: FileCounts) {
        self.0.lock().own_files = counts;
    }

    /// Returns the value of [`HEADER`] for this node.
    pub(crate) fn header(&self, is_disk_full: bool) -> HeaderValue {
        let FileCounts { checked, referenced, missing, unavailable, unverified, lost } =
            self.own_files();
        let (full, checked) = (u8::from(is_disk_full), u8::from(checked));
        let text =
            format!("{full} {checked} {referenced} {missing} {unavailable} {unverified} {lost}");
        HeaderValue::try_from(text).expect("digits are valid in a header")
    }

    /// Records the header of a member's response.
    pub(crate) fn reported(&self, id: NodeId, header: Option<&HeaderValue>) {
        let mut known = self.0.lock();
        let condition = known.members.entry(id).or_default();
        match header.and_then(Condition::parse) {
            Some(reported) => *condition = reported,
            None if condition.is_audited => {}
            None => *condition = Condition { is_audited: true, ..Condition::default() },
        }
    }

    pub(crate) fn needs_audit(&self, id: NodeId) -> bool {
        self.0.lock().members.get(&id).is_some_and(|condition| condition.is_audited)
    }

    pub(crate) fn set_audited(&self, id: NodeId, files: FileCounts) {
        if let Some(condition) = self.0.lock().members.get_mut(&id).filter(|one| one.is_audited) {
            condition.files = files;
        }
    }

    /// Returns the last known counts of another member.
    pub(crate) fn files(&self, id: NodeId) -> FileCounts {
        let known = self.0.lock();
        let counts = known.members.get(&id).map(|condition| condition.files).unwrap_or_default();
        // If the cluster has no files, there is nothing to wait for.
        let has_none = known.own_files.checked && known.own_files.referenced == 0;
        if has_none && !counts.checked { known.own_files } else { counts }
    }

    pub(crate) fn is_disk_full(&self, id: NodeId) -> bool {
        self.0.lock().members.get(&id).is_some_and(|condition| condition.is_disk_full)
    }

    /// Returns the last verdict of a leader, unless the leader runs an earlier version or has just been elected.
    pub(crate) fn verdict(&self) -> Option<Verdict> {
        self.0.lock().verdict.clone()
    }

    /// Sets the verdict of this node as the leader.
    pub(crate) fn announce(&self, verdict: Option<Verdict>) {
        let mut known = self.0.lock();
        known.announcement = verdict.as_ref().and_then(Verdict::header);
        known.verdict = verdict;
    }

    /// Returns the value of [`VERDICT_HEADER`], if this node is the leader.
    pub(crate) fn announcement(&self) -> Option<HeaderValue> {
        self.0.lock().announcement.clone()
    }

    /// Records the header of a leader's heartbeat.
    pub(crate) fn led(&self, header: Option<&HeaderValue>) {
        let mut known = self.0.lock();
        known.announcement = None;
        known.verdict = header.and_then(Verdict::parse);
    }
}
