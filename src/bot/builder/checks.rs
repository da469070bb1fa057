//! Validates the providers, flows, routes and jobs that a builder has collected.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::{BotBuilder, Carriers};
use crate::bot::conversation::flow::AnyFlow;
use crate::bot::error::Fault;
use crate::bot::schedule::Scheduled;
use crate::clock::SystemClock;
use crate::content::{Platform, fit};
use crate::provider::Provider;
use crate::store::Feature;

const ZERO_TIMEOUT: &str = "step_timeout is zero; use a duration greater than zero";

impl BotBuilder {
    pub(super) fn check_providers(
        &self,
        faults: &mut Vec<Fault>,
    ) -> BTreeMap<String, Arc<dyn Provider>> {
        let mut providers: BTreeMap<String, Arc<dyn Provider>> = BTreeMap::new();
        for provider in &self.providers {
            let id = provider.id().to_owned();
            if let Err(why) = provider.validate() {
                faults.push(Fault::ProviderSettings { id: id.clone(), why });
            }
            if let Err(error) = crate::types::check_name("provider id", &id) {
                faults.push(Fault::ProviderName { id, why: error.to_string() });
            } else if providers.insert(id.clone(), provider.clone()).is_some() {
                faults.push(Fault::ProviderTwice { id });
            }
        }
        if self.providers.is_empty() {
            faults.push(Fault::NoProvider);
        }
        providers.values().for_each(|provider| self.check_messages(&provider.platform()));
        providers
    }

    /// Warns of each configured message that `platform` does not accept. This is not a fault,
    /// because the message may be meant for the bot's other platforms.
    fn check_messages(&self, platform: &Platform) {
        let access = self.access.as_ref();
        for (setting, content) in [
            ("failure_message", self.say_on_failure.as_ref()),
            ("denied_message", access.and_then(|access| access.on_refusal.as_ref())),
            ("rate_limit_message", access.and_then(|access| access.on_limit.as_ref())),
        ] {
            if let Some(Err(error)) = content.map(|content| fit(content, platform)) {
                tracing::warn!(setting, %error, "the message configured in this setting cannot be sent; change its content");
            }
        }
    }

    pub(super) fn check_flows(&self, faults: &mut Vec<Fault>) -> HashMap<&'static str, AnyFlow> {
        let mut flows = HashMap::new();
        for flow in &self.flows {
            let name = flow.plan.name;
            let steps = flow.steps();
            let mut seen = HashSet::new();
            if let Some(twice) = steps.iter().find(|step| !seen.insert(**step)) {
                let why = format!("two steps are named {twice:?}; give each a unique name");
                faults.push(Fault::FlowSteps { flow: name.to_owned(), why });
            }
            if steps.is_empty() {
                let why = "the flow has no steps; add at least one".to_owned();
                faults.push(Fault::FlowSteps { flow: name.to_owned(), why });
            }
            if flow.plan.step_timeout == Some(Duration::ZERO) {
                faults.push(Fault::FlowSteps { flow: name.to_owned(), why: ZERO_TIMEOUT.into() });
            }
            if flows.insert(name, flow.clone()).is_some() {
                faults.push(Fault::FlowTwice { flow: name.to_owned() });
            }
        }
        flows
    }

    pub(super) fn check_routes(&self, faults: &mut Vec<Fault>) {
        let mut seen = HashSet::new();
        for (route, _) in &self.routes {
            let (route, options) = route.clone().split();
            if options.step_timeout == Some(Duration::ZERO) {
                faults.push(Fault::Route { route: route.to_string(), why: ZERO_TIMEOUT.into() });
            }
            if !seen.insert(route.clone()) {
                faults.push(Fault::RouteTwice { route: route.to_string() });
            }
            if let Some(why) = route.fault().or_else(|| options.fault()) {
                faults.push(Fault::Route { route: route.to_string(), why });
            }
        }
    }

    pub(super) fn check_jobs(
        &mut self,
        carriers: Option<&Carriers>,
        faults: &mut Vec<Fault>,
    ) -> Vec<Arc<Scheduled>> {
        let clock = carriers.map_or_else(SystemClock::shared, |found| found.coordinator.clock());
        if let (Some(scheduler), Some(carriers)) = (&self.scheduler, carriers)
            && scheduler.prefix() != carriers.store.prefix()
        {
            let (scheduler, store) = (scheduler.prefix(), carriers.store.prefix());
            let (scheduler, store) = (scheduler.to_string(), store.to_string());
            faults.push(Fault::SchedulerPrefix { scheduler, store });
        }
        let keeps = carriers.is_none_or(|carriers| carriers.store.supports(Feature::Tasks));
        let (mut jobs, mut ids) = (Vec::new(), HashSet::new());
        for (job, handler) in std::mem::take(&mut self.jobs) {
            if let Some(id) = job.durable_id().map(str::to_owned) {
                if !keeps {
                    faults.push(Fault::JobNotDurable { job: job.to_string() });
                }
                if !ids.insert(id.clone()) {
                    faults.push(Fault::JobTwice { id });
                }
            }
            if let Some(schedule) = job.check(clock.wall_ms(), faults) {
                jobs.push(Arc::new(Scheduled { job, schedule, handler }));
            }
        }
        jobs
    }
}
