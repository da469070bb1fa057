//! What becomes of a chat's conversation when another replica takes the chat (guarantees C6, C7).
//!
//! Problem: a conversation may be a typed state at a step (which can be stored), or a stack and
//! closures (which cannot), or stored by a version of the bot that is not this one.
//! Idea: what can be stored is, and continues. The rest leaves a note of a few words, the *stub*, so
//! that the replica that takes the chat at least knows; its [`Fallback`] decides what the user gets.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;

use super::context::Ctx;
use super::error::Result;
use super::events::Interruption;

/// Whether flows that are not [persistent](crate::Flow::persistent) are also checkpointed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flows {
    /// Non-persistent flows are not checkpointed, and exist only in the memory of the replica that
    /// runs them. This is the default.
    #[default]
    Keep,
    /// Non-persistent flows are checkpointed for [`Handover::ttl`] if their state can be
    /// serialized. Upgrade every replica before you enable this option.
    Forward,
}

/// Options for moving conversations between replicas. Pass them to
/// [`Coordination::handover`](super::Coordination::handover).
///
/// ```
/// use botmesh::bot::{Fallback, Flows, Handover};
/// let handover = Handover {
///     flows: Flows::Forward,      // also resume flows without .persistent()
///     fallback: Fallback::Notify, // notify the user if a flow cannot resume
///     ..Handover::default()
/// };
/// ```
#[doc(alias = "failover")]
#[derive(Clone, Debug)]
pub struct Handover {
    /// Whether flows that are not persistent are also checkpointed.
    pub flows: Flows,
    /// The action to take if a conversation cannot be resumed.
    pub fallback: Fallback,
    /// How long a forwarded flow's checkpoint is retained after its last write.
    ///
    /// With `None`, this is the conversation's timeout, or 5 minutes if it has none. A checkpoint
    /// never expires before its current question times out.
    pub ttl: Option<Duration>,
    /// The message that [`Fallback::Notify`] sends. With `None`, it sends a built-in message in the
    /// user's language.
    pub notify_message: Option<String>,
    /// The size in bytes of the largest answer that a checkpoint stores while its step runs.
    /// Defaults to 16 KiB. Without durability, a larger answer is requested again after a handover.
    pub max_answer_bytes: usize,
}

impl Default for Handover {
    fn default() -> Self {
        Self {
            flows: Flows::Keep,
            fallback: Fallback::Drop,
            ttl: None,
            notify_message: None,
            max_answer_bytes: 16 * 1024,
        }
    }
}

/// Default of [`Handover::ttl`] where the conversation has no timeout either.
pub(crate) const TTL: Duration = Duration::from_secs(5 * 60);

impl Handover {
    /// What [`Fallback::Notify`] says to a user of this language.
    pub(crate) fn notice(&self, lang: Option<&str>) -> String {
        let own = self.notify_message.clone();
        own.unwrap_or_else(|| interrupted_in(lang).to_owned())
    }
}

/// The notice by language; English where it is not known.
fn interrupted_in(lang: Option<&str>) -> &'static str {
    let lang = lang.unwrap_or_default();
    let primary = lang.split(['-', '_']).next().unwrap_or_default().to_ascii_lowercase();
    match primary.as_str() {
        "de" => "Unser Gespräch wurde unterbrochen. Bitte beginne noch einmal.",
        "es" => "Nuestra conversación se ha interrumpido. Por favor, empieza de nuevo.",
        "fr" => "Notre conversation a été interrompue. Merci de recommencer.",
        "it" => "La nostra conversazione è stata interrotta. Per favore, ricomincia.",
        "nl" => "Ons gesprek is onderbroken. Begin alsjeblieft opnieuw.",
        "pl" => "Nasza rozmowa została przerwana. Proszę, zacznij od nowa.",
        "pt" => "A nossa conversa foi interrompida. Por favor, comece de novo.",
        "tr" => "Görüşmemiz kesildi. Lütfen yeniden başlayın.",
        _ => "Our conversation was interrupted. Please start again.",
    }
}

/// A conversation that cannot be resumed, as passed to a [`Fallback::function`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Interrupted {
    /// The flow's name, or `?` if the stored data is unreadable.
    pub name: String,
    /// The reason that the conversation cannot be resumed.
    pub reason: Interruption,
    /// The current step, if known.
    pub step: Option<String>,
    /// The state at the start of that step, if it was stored.
    pub state: Option<Value>,
    /// The conversation's initial state, if it was stored.
    pub initial: Option<Value>,
}

/// The action to take when a message arrives for a conversation that cannot be resumed.
#[derive(Clone, Debug, Default)]
pub enum Fallback {
    /// Drops the conversation and routes the message as a new one. This is the default.
    #[default]
    Drop,
    /// Notifies the user of the interruption and consumes the message.
    Notify,
    /// Restarts the conversation with its initial state and consumes the message. The code before
    /// the first question runs again.
    Restart,
    /// Calls a custom function. See [`Fallback::function`].
    Function(Migration),
}

impl Fallback {
    /// Creates a fallback that calls `function`.
    ///
    /// Return `true` to consume the message, or `false` to route it as a new one. If the function
    /// enters a flow, that flow starts and the message is consumed.
    ///
    /// ```
    /// use botmesh::bot::{Ctx, Fallback, Interrupted, Result};
    ///
    /// async fn apologize(lost: Interrupted, ctx: &mut Ctx) -> Result<bool> {
    ///     ctx.reply(format!("Sorry, {} has to start again.", lost.name)).await?;
    ///     Ok(true)
    /// }
    /// let fallback = Fallback::function(apologize);
    /// ```
    pub fn function<F>(function: F) -> Self
    where
        F: Clone + AsyncFnOnce(Interrupted, &mut Ctx) -> Result<bool> + for<'a> FallbackFn<'a>,
    {
        Self::Function(Migration(Arc::new(ClonedFallback(function))))
    }
}

/// The trait bound for the function passed to [`Fallback::function`]. You do not need to implement
/// it. See [`Script`](super::conversation::script::Script) for why this trait exists.
pub trait FallbackFn<'a>: Send + Sync + 'static {
    /// The future that the function returns.
    type Fut: Future<Output = Result<bool>> + Send + 'a;

    /// Handles one interrupted conversation.
    fn run(self, lost: Interrupted, ctx: &'a mut Ctx) -> Self::Fut;
}

impl<'a, F, Fut> FallbackFn<'a> for F
where
    F: FnOnce(Interrupted, &'a mut Ctx) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<bool>> + Send + 'a,
{
    type Fut = Fut;

    fn run(self, lost: Interrupted, ctx: &'a mut Ctx) -> Fut {
        self(lost, ctx)
    }
}

/// A type-erased fallback function. Created by [`Fallback::function`].
#[derive(Clone)]
pub struct Migration(Arc<dyn AnyFallback>);

impl fmt::Debug for Migration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a function")
    }
}

impl Migration {
    pub(crate) fn call<'a>(&self, lost: Interrupted, ctx: &'a mut Ctx) -> Deciding<'a> {
        self.0.call(lost, ctx)
    }
}

type Deciding<'a> = Pin<Box<dyn Future<Output = Result<bool>> + Send + 'a>>;

trait AnyFallback: Send + Sync {
    fn call<'a>(&self, lost: Interrupted, ctx: &'a mut Ctx) -> Deciding<'a>;
}

struct ClonedFallback<F>(F);

impl<F: Clone + for<'a> FallbackFn<'a>> AnyFallback for ClonedFallback<F> {
    fn call<'a>(&self, lost: Interrupted, ctx: &'a mut Ctx) -> Deciding<'a> {
        Box::pin(self.0.clone().run(lost, ctx))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn c7_the_notice_is_in_the_users_language_unless_it_is_the_bots_own() {
        let default = Handover::default();
        assert!(default.notice(None).starts_with("Our conversation"));
        assert!(default.notice(Some("de-AT")).starts_with("Unser Gespräch"));
        assert!(default.notice(Some("pt_BR")).starts_with("A nossa"));
        assert!(default.notice(Some("tlh")).starts_with("Our conversation"));
        let own = Handover { notify_message: Some("Oops.".into()), ..default };
        assert_eq!(own.notice(Some("de")), "Oops.");
    }
}
