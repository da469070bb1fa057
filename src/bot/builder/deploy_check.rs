//! Derives the bot in which `deploy check` replays conversations (guarantee CH14).

use super::BotBuilder;
use crate::bot::calendar;
use crate::bot::error::ServiceDown;
use crate::bot::route::Route;

impl BotBuilder {
    /// Returns a builder with only the flows and the settings that they read. Fails while those settings are unknown.
    pub(crate) fn for_deploy_check(&self) -> Result<Self, ServiceDown> {
        let current = self.overrides.as_ref().map(|read| read()).transpose()?.unwrap_or_default();
        let zone = current.time_zone.filter(|zone| calendar::time_zone(zone).is_ok());
        let builder = Self {
            flows: self.flows.clone(),
            conversation_timeout: self.conversation_timeout,
            time_zone: zone.or_else(|| self.time_zone.clone()),
            ..Self::default()
        };
        Ok(builder
            .keep_history(current.keep_history.unwrap_or(self.remembered))
            // Without this route, a step cannot hand off its chat.
            .on(Route::WithPerson, async |_| Ok(()))
            // A replay can set a timer or enter a flow, whose turn would make real calls. Only commands ignore this error.
            .overrides(|| Err(ServiceDown::new("deploy check", "only replays run"))))
    }
}
