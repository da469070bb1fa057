//! What distinguishes one program that uses this command line from another.

use std::sync::{Arc, OnceLock};

use super::bot_health::{BotHealth, HandlerPort};
use super::failure::Failure;
use super::handler::Handler;
use super::handler::process::{HandlerProcess, Mode};
use crate::bot::{Bot, Coordination};

/// The providers that the command line adds to a bot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// The chat page, and the `demo` webhook to which it posts.
    Demo,
    /// Only the chat page.
    Own,
}

/// The entry point that the program called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The `botmesh` binary, which runs the demo bot or an HTTP handler.
    Binary,
    /// `main_with`.
    MainWith,
    /// `run`.
    Run,
    /// `App::run`.
    App,
}

/// Builds custom routes for the public listener.
pub(crate) type Routes = Box<dyn FnOnce(&Bot) -> axum::Router>;

/// A program's identity, and the options that its author set in code.
pub(crate) struct Program {
    pub(crate) entry: Entry,
    pub(crate) name: String,
    pub(crate) version: Option<String>,
    pub(crate) about: Option<String>,
    /// Options with a placeholder coordinator, which the node replaces with its own.
    pub(crate) coordination: Option<Coordination>,
    /// Whether `App::coordination` replaced the placeholder.
    pub(crate) custom_coordinator: bool,
    pub(crate) routes: Vec<Routes>,
    /// The HTTP handler that replaces the demo bot.
    pub(crate) handler: Option<Handler>,
    pub(super) bot_health: OnceLock<Arc<BotHealth>>,
}

impl Program {
    /// Returns the health of this program's bot, which all routes of a node share.
    pub(crate) fn bot_health(&self, is_witness: bool) -> Arc<BotHealth> {
        let port = self.handler.clone().map(|handler| HandlerPort {
            has_listened: handler.has_listened.clone(),
            is_listening: Arc::new(move || handler.is_listening()),
        });
        self.bot_health.get_or_init(|| BotHealth::new(port, is_witness)).clone()
    }

    /// Creates a program without options. A user's program is named after its executable.
    pub(crate) fn new(entry: Entry) -> Self {
        let path = std::env::args_os().next().map(std::path::PathBuf::from).unwrap_or_default();
        let file = path.file_name().filter(|_| entry != Entry::Binary);
        Self {
            entry,
            name: file.map_or("botmesh".into(), |file| file.to_string_lossy()).into_owned(),
            version: None,
            about: None,
            coordination: None,
            custom_coordinator: false,
            routes: Vec::new(),
            handler: None,
            bot_health: Default::default(),
        }
    }

    /// Starts the command of the HTTP handler, if there is one.
    pub(crate) fn start_handler(
        &self,
        mode: Mode,
        restart: bool,
    ) -> Result<Option<HandlerProcess>, Failure> {
        self.handler.as_ref().map_or(Ok(None), |handler| handler.start(mode, restart))
    }

    /// Returns whether the program has the `demo` webhook, which `demo_webhook` can turn off.
    pub(crate) fn has_demo_webhook(&self) -> bool {
        matches!(self.entry, Entry::Binary | Entry::MainWith)
    }

    /// Returns the frame for this value of the `demo_webhook` setting.
    pub(crate) fn frame(&self, demo_webhook: bool) -> Frame {
        if demo_webhook && self.has_demo_webhook() { Frame::Demo } else { Frame::Own }
    }
}
