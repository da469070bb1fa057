//! A running bot: what its author defined, on the services that all parts share.
//!
//! | file | job |
//! |---|---|
//! | `services` | store, coordinator, clock, events, tasks |
//! | `lifecycle` | start, run, stop |
//! | `drain`, `hand_on` | hands on what this replica does, before its stop |
//! | `transports` | runs providers; elects the replica that connects an exclusive one |
//! | `turn_loop` | takes granted turns and has them worked on |
//! | `interrupted` | messages whose process ended are handled apart |
//! | `live_chats` | conversations that wait in this process's memory |
//! | `eviction` | frees those that are outdated or at rest |
//! | `timers` | ends waits that take too long |
//! | `step_timer` | stops steps that block their thread |

pub(crate) mod drain;
mod eviction;
mod hand_on;
pub(crate) mod interrupted;
pub(crate) mod lifecycle;
pub(crate) mod live_chats;
pub(crate) mod services;
pub(crate) mod step_timer;
pub(crate) mod timers;
pub(crate) mod transports;
pub(crate) mod turn_loop;

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::answers::AnswerOptions;
use super::conversation::flow::AnyFlow;
use super::error::RuntimeError;
use super::handover::Handover;
use super::hooks::AnyHook;
use super::people::access::Gate;
use super::route::Routes;
use super::schedule::Scheduled;
use crate::content::Content;
use interrupted::Apart;
use services::Services;
use step_timer::StepTimer;

/// Whether a message is handled again, by the error and the number of the attempt.
pub(crate) type RetryIf = Box<dyn Fn(&RuntimeError, u32) -> bool + Send + Sync>;

/// A bot as its author defined it, on its services.
pub(crate) struct Runtime {
    pub(crate) services: Arc<Services>,
    pub(crate) routes: Routes,
    /// Who may talk to the bot.
    pub(crate) gate: Option<Gate>,
    /// What sees every message first.
    pub(crate) hooks: Vec<Box<dyn AnyHook>>,
    pub(crate) answers: AnswerOptions,
    pub(crate) flows: HashMap<&'static str, AnyFlow>,
    /// How long a question waits whose flow says nothing else.
    pub(crate) conversation_timeout: Option<Duration>,
    /// What a user is told whose message is given up.
    pub(crate) say_on_failure: Option<Content>,
    pub(crate) retry_if: Option<RetryIf>,
    pub(crate) handover: Handover,
    pub(crate) jobs: Vec<Arc<Scheduled>>,
    /// Looks after steps that block their thread.
    pub(crate) watch: StepTimer,
    /// Room for messages that processes ended over.
    pub(crate) apart: Apart,
}

impl Deref for Runtime {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.services
    }
}
