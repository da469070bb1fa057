//! The actions of a crash test's script.

use std::fmt;
use std::time::Duration;

use serde_json::Value;

use crate::bot::Bot;
use crate::provider::scripted::ScriptedProvider;
use crate::types::Message;

#[derive(Debug)]
pub(super) enum Action {
    Says { user: String, text: String },
    Taps { user: String, title: String },
    Signal { user: String, name: String, value: Value },
    Advance(Duration),
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Says { user, text } => write!(f, "{user} sends {text:?}"),
            Self::Taps { user, title } => write!(f, "{user} taps {title:?}"),
            Self::Signal { user, name, .. } => write!(f, "signal {name:?} for {user}"),
            Self::Advance(time) => write!(f, "advance by {time:?}"),
        }
    }
}

impl Action {
    /// Sends this action's message or signal to a replica. Sending it again with the same `id` has no effect.
    pub(super) async fn send(
        &self,
        id: &str,
        platform: &ScriptedProvider,
        bot: &Bot,
    ) -> Result<(), String> {
        let message = match self {
            Self::Says { user, text } => {
                Message::text(id, platform.user(user).chat().clone(), text.as_str())
            }
            Self::Taps { user, title } => {
                let user = platform.user(user);
                let last = user.heard().pop().ok_or("the user has received no reply")?;
                Message { id: id.to_owned(), ..user.tap(&last, title)? }
            }
            Self::Signal { user, name, value } => {
                let (user, handle) = (platform.user(user), bot.handle());
                let sent = handle.signal(user.chat(), name, value.clone()).key(id).await;
                return sent.map_err(|error| error.to_string());
            }
            Self::Advance(_) => return Ok(()),
        };
        bot.link().deliver(vec![message]).await.map(drop).map_err(|error| error.to_string())
    }
}
