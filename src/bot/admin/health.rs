//! Reports what a replica cannot do at the moment.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::bot::services::Services;

/// The current problems of one replica, each with its reason. See [`Bot::health`](crate::Bot::health).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ReplicaHealth {
    /// Set if the bot's code is down, hung or crashing, or fails messages that other replicas handle.
    pub handler: Option<String>,
    /// The providers that cannot use their platform, by id.
    pub providers: BTreeMap<String, String>,
    /// The services for which the bot's code has recently returned [`ServiceDown`](crate::bot::ServiceDown).
    pub services: BTreeMap<String, String>,
}

impl ReplicaHealth {
    /// Returns `true` if the bot's code and all providers work.
    pub fn is_working(&self) -> bool {
        self.handler.is_none() && self.providers.is_empty()
    }

    pub(crate) fn of(services: &Services) -> Self {
        let (health, now) = (&services.health, services.clock.now());
        let platforms = health.platforms.iter();
        Self {
            handler: health.handler_fault(now).map(|(_, why)| why),
            providers: platforms.filter_map(|(id, one)| Some((id.clone(), one.fault()?))).collect(),
            services: health.outcomes.lock().services_down(now),
        }
    }
}
