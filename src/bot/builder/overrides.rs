//! The builder's method for settings that change while the bot runs.

use super::BotBuilder;
use crate::bot::error::ServiceDown;
use crate::bot::overrides::BotOverrides;

impl BotBuilder {
    /// Sets a function that returns the bot's current settings, so that they can change without a
    /// restart. It is called at the start of each turn, and must not block.
    ///
    /// If the settings are not known yet, return [`ServiceDown`]. Messages, timers and signals then
    /// wait, and posts are sent with the builder's settings.
    ///
    /// ```
    /// use std::sync::{Arc, OnceLock};
    ///
    /// use botmesh::bot::{Bot, BotOverrides, ServiceDown};
    ///
    /// // A background task sets this value.
    /// let settings: Arc<OnceLock<BotOverrides>> = Arc::default();
    /// let bot = Bot::builder().overrides(move || {
    ///     settings.get().cloned().ok_or_else(|| ServiceDown::new("settings", "not loaded yet"))
    /// });
    /// ```
    #[doc(alias("reload", "dynamic"))]
    pub fn overrides(
        mut self,
        current: impl Fn() -> Result<BotOverrides, ServiceDown> + Send + Sync + 'static,
    ) -> Self {
        self.overrides = Some(Box::new(current));
        self
    }
}
