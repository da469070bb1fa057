//! The state that the console's routes share, and their query parameters.

use std::sync::{Arc, OnceLock};

use axum::http::StatusCode;
use serde_json::Value;
use tokio::sync::Semaphore;

use super::census::Census;
use super::events::EventLog;
use super::pass::Used;
use crate::group::look;
use crate::http::operate::{Operated, Problem};
use crate::machine::SessionKind;
use crate::provider::webhook::form_pairs;
use crate::raft::backup::schedule::Schedule;
use crate::raft::{Node, Secret};
use crate::types::{ChatKey, NameError, Prefix};

/// Returns the body of `GET /cluster/program`.
pub(crate) type Describer = Arc<dyn Fn() -> Value + Send + Sync>;

/// The state behind the console's routes. Cheap to clone.
#[derive(Clone)]
pub struct Console {
    pub(super) secret: Secret,
    pub(super) node: Node,
    pub(super) operated: Operated,
    pub(super) used: Arc<Used>,
    pub(super) events: EventLog,
    pub(super) may_kill: bool,
    pub(super) describe: Describer,
    pub(super) backups: Option<Arc<Schedule>>,
    census: Arc<OnceLock<Arc<Census>>>,
    /// One scan runs at a time, so searches occupy at most one core.
    pub(super) scans: Arc<Semaphore>,
}

impl std::fmt::Debug for Console {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Console").field("may_kill", &self.may_kill).finish_non_exhaustive()
    }
}

impl Console {
    /// Creates the console for `node`. `may_kill` lets the console kill node processes. Set it only
    /// if a supervisor restarts them.
    pub fn new(node: Node, operated: Operated, secret: Secret, may_kill: bool) -> Self {
        Self {
            used: Arc::new(Used::new(node.dir())),
            events: EventLog::default(),
            describe: Arc::new(|| Value::Null),
            backups: None,
            census: Arc::default(),
            scans: Arc::new(Semaphore::new(1)),
            secret,
            node,
            operated,
            may_kill,
        }
    }

    /// Sets the source of this node's version and type.
    pub(crate) fn describing(self, describe: Describer) -> Self {
        Self { describe, ..self }
    }

    /// Sets the backup schedule whose failures the console shows.
    pub(crate) fn watching_backups(self, backups: Option<Arc<Schedule>>) -> Self {
        Self { backups, ..self }
    }

    /// Shares the node's counts of held conversations and leftovers.
    pub(crate) fn with_census(self, census: Arc<Census>) -> Self {
        Self { census: Arc::new(census.into()), ..self }
    }

    pub(super) fn census(&self) -> &Census {
        self.census.get_or_init(|| Census::start(&self.node))
    }

    /// Returns the namespace to show. A witness has no bot, and shows that of the oldest replica.
    pub(super) fn namespace(&self) -> Result<Prefix, Problem> {
        if let Ok(operated) = self.operated.bot() {
            return Ok(operated.prefix.clone());
        }
        let sessions = look(&self.node, |machine| machine.sessions());
        let replica = sessions.into_iter().find(|one| one.kind == SessionKind::Replica);
        replica.map(|session| session.prefix).ok_or_else(|| {
            let why = "no bot is running yet; retry in a moment".to_owned();
            Problem(StatusCode::SERVICE_UNAVAILABLE, "starting", why)
        })
    }
}

/// A request's query parameters.
pub(super) struct Params(Vec<(String, String)>);

impl Params {
    pub(super) fn parse(query: Option<String>) -> Self {
        Self(form_pairs(query.as_deref().unwrap_or_default()))
    }

    pub(super) fn get(&self, wanted: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    }

    /// Returns the chat in the `key` parameter.
    pub(super) fn chat(&self) -> Result<ChatKey, Problem> {
        let bad = |why: String| Problem(StatusCode::BAD_REQUEST, "bad_chat", why);
        let missing = || bad("missing `key` parameter; use key=CHANNEL:CHAT".to_owned());
        self.get("key").ok_or_else(missing)?.parse().map_err(|why: NameError| bad(why.to_string()))
    }
}
