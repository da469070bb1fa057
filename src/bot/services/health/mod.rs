//! Tracks what this replica can do, so that its work moves to a peer that can do more (guarantees SN1 to SN8).
//!
//! | file | job |
//! |---|---|
//! | `condition` | what a replica publishes, and the rules that compare replicas |
//! | `exchange` | publishes the condition, and decides where replies and connections go |
//! | `external` | the interface of an HTTP handler |
//! | `outcomes` | judges the author's code by its turns |
//! | `platform` | judges a provider by its sends and probes |

pub(crate) mod condition;
mod exchange;
pub(crate) mod external;
mod outcomes;
mod platform;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::clock::BootInstant;
use crate::machine::Heir;
use crate::types::{Incarnation, TicketId};
use crate::watch;
use condition::{Condition, Fitness, View};
use external::External;
use outcomes::Outcomes;
use platform::PlatformHealth;

const CANCELED_MAX: usize = 256;

pub(crate) struct Health {
    pub(crate) external: Option<Arc<dyn External>>,
    /// The reason that the node does not run this bot.
    pub(crate) turned_off: OnceLock<&'static str>,
    pub(crate) outcomes: Mutex<Outcomes>,
    /// By provider.
    pub(crate) platforms: BTreeMap<String, PlatformHealth>,
    /// The exclusive providers for which this replica is not a candidate, after the platform has ended its session.
    pub(crate) resting: Mutex<BTreeSet<String>>,
    /// Whether a message is having its last attempt, with no other turn starting next to it.
    pub(crate) is_quarantined: watch::Sender<bool>,
    pub(crate) view: watch::Sender<Arc<View>>,
    /// The providers whose waiting replies should go to another sender.
    pub(crate) heirs: watch::Sender<BTreeMap<String, Heir>>,
    /// The exclusive providers that a peer should connect.
    yielded: watch::Sender<BTreeSet<String>>,
    /// Signals that the condition may have changed.
    pub(crate) changed: Notify,
    /// The number of publications, and the latest one that succeeded.
    published: tokio::sync::Mutex<(u64, Option<(Incarnation, Condition)>)>,
    /// The messages that an operator has canceled, oldest first.
    canceled: Mutex<VecDeque<TicketId>>,
}

impl Health {
    pub(crate) fn new<'a>(
        providers: impl Iterator<Item = &'a String>,
        external: Option<Arc<dyn External>>,
    ) -> Self {
        Self {
            external,
            turned_off: OnceLock::new(),
            outcomes: Mutex::default(),
            platforms: providers.map(|id| (id.clone(), PlatformHealth::default())).collect(),
            resting: Mutex::default(),
            is_quarantined: watch::channel(false).0,
            view: watch::channel(Arc::default()).0,
            heirs: watch::channel(BTreeMap::new()).0,
            yielded: watch::channel(BTreeSet::new()).0,
            changed: Notify::new(),
            published: tokio::sync::Mutex::default(),
            canceled: Mutex::default(),
        }
    }

    /// Returns the problem of the author's code on this replica, if there is one.
    pub(crate) fn handler_fault(&self, now: BootInstant) -> Option<(Fitness, String)> {
        if let Some(why) = self.turned_off.get() {
            return Some((Fitness::Unreliable, (*why).to_owned()));
        }
        let verdict = || Some((Fitness::Unreliable, self.outcomes.lock().verdict(now)?.to_owned()));
        self.external.as_ref().and_then(|external| external.fault()).or_else(verdict)
    }

    /// Returns `true` if a new message can start without a search for a better replica.
    pub(crate) fn is_fit(&self) -> bool {
        self.view.borrow().own.fitness == Fitness::Fit && !*self.is_quarantined.borrow()
    }

    pub(crate) fn hangs(&self) -> u64 {
        self.external.as_ref().map_or(0, |external| external.hangs())
    }

    pub(crate) fn suspect(&self, provider: &str) {
        self.platforms.get(provider).inspect(|platform| platform.suspect());
    }

    pub(crate) fn cannot_reach(&self, provider: &str) -> bool {
        self.platforms.get(provider).is_some_and(|platform| platform.fault().is_some())
    }

    pub(crate) fn heir(&self, provider: &str) -> Option<Heir> {
        self.heirs.borrow().get(provider).copied()
    }

    pub(crate) fn set_heir(&self, provider: &str, heir: Option<Heir>) {
        self.heirs.send_if_modified(|all| match heir {
            Some(heir) => all.insert(provider.to_owned(), heir) != Some(heir),
            None => all.remove(provider).is_some(),
        });
    }

    /// Resolves once a peer should connect the exclusive provider, or once that is no longer so.
    pub(crate) async fn yields(&self, provider: &str, wanted: bool) {
        // `self` holds the sender.
        let _ = self.yielded.subscribe().wait_for(|all| all.contains(provider) == wanted).await;
    }

    pub(crate) fn cancel(&self, ticket: TicketId) {
        let mut canceled = self.canceled.lock();
        if canceled.len() == CANCELED_MAX {
            canceled.pop_front();
        }
        canceled.push_back(ticket);
    }

    pub(crate) fn is_canceled(&self, ticket: TicketId) -> bool {
        self.canceled.lock().contains(&ticket)
    }
}
