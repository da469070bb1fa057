//! The actions of a crash test's script.

use std::fmt;
use std::time::Duration;

use serde_json::Value;

use crate::bot::Bot;
use crate::provider::scripted::ScriptedProvider;
use crate::types::{ChatKey, Message};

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

/// What an action sends to the bot. Sending it again has no effect.
pub(super) enum Input<'a> {
    Message(Box<Message>),
    Signal { key: &'a str, chat: ChatKey, name: &'a str, value: &'a Value },
    Nothing,
}

impl Action {
    pub(super) fn input<'a>(
        &'a self,
        id: &'a str,
        platform: &ScriptedProvider,
    ) -> Result<Input<'a>, String> {
        let chat = |user: &str| platform.user(user).chat().clone();
        Ok(match self {
            Self::Says { user, text } => {
                Input::Message(Box::new(Message::text(id, chat(user), text.as_str())))
            }
            Self::Taps { user, title } => {
                let user = platform.user(user);
                let last = user.heard().pop().ok_or("the user has received no reply")?;
                Input::Message(Box::new(Message { id: id.to_owned(), ..user.tap(&last, title)? }))
            }
            Self::Signal { user, name, value } => {
                Input::Signal { key: id, chat: chat(user), name, value }
            }
            Self::Advance(_) => Input::Nothing,
        })
    }
}

impl Input<'_> {
    pub(super) async fn send(&self, bot: &Bot) -> Result<(), String> {
        match self {
            Self::Message(message) => {
                let delivered = bot.link().deliver(vec![Message::clone(message)]).await;
                delivered.map(drop).map_err(|error| error.to_string())
            }
            Self::Signal { key, chat, name, value } => {
                let sent = bot.handle().signal(chat, *name, value).key(*key).await;
                sent.map_err(|error| error.to_string())
            }
            Self::Nothing => Ok(()),
        }
    }
}
