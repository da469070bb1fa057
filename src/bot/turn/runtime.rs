//! The routes, hooks and flows that a turn runs, together with the bot's services.

use std::collections::HashMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::interrupted::Apart;
use super::outages::{Outages, Postponed};
use super::step_timer::StepTimer;
use crate::bot::answers::AnswerOptions;
use crate::bot::conversation::flow::AnyFlow;
use crate::bot::error::{RuntimeError, ServiceDown};
use crate::bot::handover::Handover;
use crate::bot::hooks::AnyHook;
use crate::bot::overrides::{self, BotOverrides, BotOverridesFn};
use crate::bot::people::access::Gate;
use crate::bot::route::Routes;
use crate::bot::services::Services;
use crate::content::Content;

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
    /// Looks after steps that block their thread.
    pub(crate) watch: StepTimer,
    /// Room for messages that processes ended over.
    pub(crate) apart: Apart,
    pub(crate) overrides: Option<BotOverridesFn>,
    pub(crate) outages: Outages,
    pub(crate) postponed: Postponed,
}

impl Runtime {
    /// Returns the settings that currently replace the builder's, if the bot has any.
    pub(crate) fn current_overrides(&self) -> Result<Option<BotOverrides>, ServiceDown> {
        self.overrides.as_ref().and_then(overrides::read).transpose()
    }

    pub(crate) fn failure_message(&self) -> Option<Content> {
        let current = self.current_overrides().ok().flatten();
        current.and_then(|current| current.failure_message).or_else(|| self.say_on_failure.clone())
    }
}

impl Deref for Runtime {
    type Target = Services;

    fn deref(&self) -> &Services {
        &self.services
    }
}
