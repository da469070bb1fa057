//! Settings that can change while the bot runs. Each is read from a function of the author when it is needed.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use super::error::{ServiceDown, panic_text};
use crate::content::Content;

/// The current settings of a bot. See [`BotBuilder::overrides`](crate::BotBuilder::overrides).
///
/// Each field replaces the builder's setting of the same name, unless it is `None`.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BotOverrides {
    /// The number of messages in a chat's history, up to 100.
    pub keep_history: Option<usize>,
    /// The message for a user whose message becomes a dead letter.
    pub failure_message: Option<Content>,
    /// The IANA name of the users' time zone. An unknown name is logged and ignored.
    pub time_zone: Option<String>,
    /// Whether the bot ignores group messages that do not address it.
    pub require_mention: Option<bool>,
    /// Replaces [`held_message`](crate::BotBuilder::held_message).
    pub held_message: Option<String>,
}

/// The current settings of a route. See [`Route::overrides`](crate::Route::overrides).
///
/// Each field replaces the route's setting of the same name, unless it is `None` or empty.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RouteOverrides {
    /// The quiet period for gathering messages. A period of more than a minute is shortened.
    pub gather: Option<Duration>,
    /// The words that stop an answer.
    pub stop_on: Vec<String>,
    /// How long the handler may run. A zero duration is ignored.
    pub step_timeout: Option<Duration>,
}

/// The current settings of a conversation. See [`Flow::overrides`](crate::bot::Flow::overrides).
///
/// Each field replaces the flow's setting of the same name, unless it is `None` or empty.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct FlowOverrides {
    /// The words that cancel the conversation, each with its reply.
    pub cancel_on: Vec<(String, String)>,
    /// How long a question waits for an answer. An open question keeps its timeout.
    pub timeout: Option<Duration>,
    /// The message that is sent when the conversation times out.
    pub timeout_message: Option<String>,
    /// The reply to a message that arrives during a long sleep or a wait for a signal.
    pub busy_message: Option<String>,
    /// How long each step may run. A zero duration is ignored.
    pub step_timeout: Option<Duration>,
}

pub(crate) type BotOverridesFn = Box<dyn Fn() -> Result<BotOverrides, ServiceDown> + Send + Sync>;

/// The function given to [`Route::overrides`](crate::Route::overrides). It equals only its own clones.
#[derive(Clone)]
pub struct RouteOverridesFn(pub(crate) Arc<dyn Fn() -> RouteOverrides + Send + Sync>);

impl fmt::Debug for RouteOverridesFn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RouteOverridesFn(..)")
    }
}

impl PartialEq for RouteOverridesFn {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for RouteOverridesFn {}

impl Hash for RouteOverridesFn {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).cast::<()>().hash(state);
    }
}

/// Calls an author's function. Returns `None` if it panics.
pub(crate) fn read<T>(overrides: impl FnOnce() -> T) -> Option<T> {
    let report = |panic: Box<dyn std::any::Any + Send>| {
        let panic = panic_text(&*panic);
        tracing::error!(%panic, "the function given to `overrides` panicked; using the fixed settings");
    };
    catch_unwind(AssertUnwindSafe(overrides)).map_err(report).ok()
}
