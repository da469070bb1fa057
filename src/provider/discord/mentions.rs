//! Recognizes mentions of the bot in guild messages.
//!
//! Discord creates a role with the bot's name, and users often pick that role instead of the bot. A message names only
//! the role's id. A resumed session receives no list of roles, so the provider requests it when it meets a new id.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hyper::Method;
use serde_json::Value;

use super::account::Discord;
use super::event::id;
use super::rest::{Route, is_id};
use crate::types::Message;

/// The time limit for the roles of one batch. An interaction in that batch must be acknowledged within three seconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The number of roles that are cached.
const ROLES_MAX: usize = 16_384;

impl Discord {
    /// Returns the bot's user id, which is the first part of its token.
    fn user_id(&self) -> Option<String> {
        let encoded = self.token.split('.').next()?.trim_end_matches('=');
        String::from_utf8(STANDARD_NO_PAD.decode(encoded).ok()?).ok()
    }

    /// Records whether the event `data` mentions the bot's user or replies to it. `@everyone` does not count.
    pub(super) fn with_user_mention(&self, message: Message, data: &Value) -> Message {
        let Some(own) = self.user_id().filter(|_| message.is_in_group()) else { return message };
        let is_own = |user: &Value| user["id"] == own;
        // The author of a reply can turn its mention off.
        let message = message.with_mention(is_own(&data["referenced_message"]["author"]));
        if data["mentions"].as_array().into_iter().flatten().any(is_own) {
            let (name, nickname) = (format!("<@{own}>"), format!("<@!{own}>"));
            message.with_mention(true).with_bot_name(&name).with_bot_name(&nickname)
        } else {
            message
        }
    }

    /// Records the mentions of the bot's own role.
    pub(super) async fn add_role_mentions(&self, messages: &mut [Message]) {
        let lookups = async {
            let mut failed = Vec::new();
            for message in &*messages {
                let Some(guild) = id(&message.extra, "guild") else { continue };
                let is_new = roles_in(message).any(|role| !self.roles.lock().contains_key(role));
                if is_new && !failed.contains(&guild) && !self.learn_roles(guild, message).await {
                    failed.push(guild);
                }
            }
        };
        if tokio::time::timeout(LOOKUP_TIMEOUT, lookups).await.is_err() {
            self.warn_of_roles("the request timed out");
        }
        let mut roles = self.roles.lock();
        for message in messages {
            let own = roles_in(message).find(|role| roles.get(*role) == Some(&true));
            if let Some(name) = own.map(|role| format!("<@&{role}>")) {
                *message = message.clone().with_mention(true).with_bot_name(&name);
            }
        }
        if roles.len() > ROLES_MAX {
            roles.clear();
        }
    }

    /// Caches the roles that `message` mentions. Returns `false` if the request fails.
    async fn learn_roles(&self, guild: &str, message: &Message) -> bool {
        let (path, route) = (format!("/guilds/{guild}/roles"), Route { by: guild, shared: true });
        let all = self.call(Method::GET, &path, route, None, LOOKUP_TIMEOUT).await;
        let Ok(all) = all.map_err(|error| self.warn_of_roles(&error.to_string())) else {
            return false;
        };
        let user = self.user_id().unwrap_or_default();
        let own = all.as_array().into_iter().flatten().find(|role| role["tags"]["bot_id"] == user);
        let own = own.and_then(|role| id(role, "id"));
        self.roles
            .lock()
            .extend(roles_in(message).map(|role| (role.to_owned(), own == Some(role))));
        true
    }

    fn warn_of_roles(&self, why: &str) {
        tracing::warn!(provider = %self.id, why, "failed to get a guild's roles; a mention of the bot's role may be missed");
    }
}

fn roles_in(message: &Message) -> impl Iterator<Item = &str> {
    let roles = message.extra["mention_roles"].as_array().into_iter().flatten();
    roles.filter_map(Value::as_str).filter(|role| is_id(role))
}
