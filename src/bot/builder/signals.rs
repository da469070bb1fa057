//! The builder's option for the HTTP endpoint that accepts signals.

use super::BotBuilder;
use crate::bot::error::Fault;
use crate::bot::services::SignalOptions;
use crate::provider::Secret;

impl BotBuilder {
    /// Enables `POST /signals/{name}`, and sets the bearer token that its requests must carry. By
    /// default, the endpoint is disabled.
    ///
    /// The endpoint is part of [`Bot::router`](crate::Bot::router) and of a node's public listener.
    /// On a node, the `signal_token` setting overrides this option. Use a long random token that is
    /// not the cluster secret. An empty token makes [`build`](Self::build) fail.
    pub fn signal_token(mut self, token: impl Into<String>) -> Self {
        self.signal_token = Some(token.into());
        self
    }

    pub(crate) fn has_signal_token(&self) -> bool {
        self.signal_token.is_some()
    }

    pub(super) fn check_signals(&self, faults: &mut Vec<Fault>) -> SignalOptions {
        let token = self.signal_token.as_deref().map(str::trim);
        if token
            .is_some_and(|token| token.is_empty() || !token.chars().all(|c| c.is_ascii_graphic()))
        {
            faults.push(Fault::Option {
                option: "signal_token",
                given: "empty or contains an invalid character".to_owned(),
                allowed: "use printable ASCII characters without spaces, or remove the option",
            });
        }
        let declared = self.flows.iter().map(|flow| (flow.plan.name, flow.plan.signals.clone()));
        SignalOptions { declared: declared.collect(), token: token.map(Secret::new) }
    }
}
