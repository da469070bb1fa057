//! How a bot is coordinated, and what it does in cases of doubt.

/// Whether incoming messages are journaled before they are acknowledged to the platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Messages are journaled, deduplicated and handled in order. Replies go through the outbox,
    /// and a reply recorded as sent is never sent again.
    On,
    /// Messages wait for their turn in memory, and are lost if the process exits.
    Off,
}

/// The action to take if a reply may or may not have been delivered.
///
/// This happens when the platform's response is lost or the sending replica crashes. The bot emits
/// [`Event::SendUnknown`](super::Event::SendUnknown) with either setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnUnknown {
    /// Sends the reply again with the same id (at-least-once delivery). This is the default.
    ///
    /// Platforms that deduplicate by id show the reply once. Retries use exponential backoff. After
    /// 24 attempts or four hours, the bot emits [`Event::SendGivenUp`](super::Event::SendGivenUp)
    /// and continues with the chat's next reply.
    #[default]
    Resend,
    /// Does not send the reply again (at-most-once delivery).
    Drop,
}

/// Which replicas connect to a provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProviderSession {
    /// One elected replica connects to each provider that allows only one session. All replicas
    /// connect to the remaining providers. This is the default.
    #[default]
    Auto,
    /// One elected replica connects to each provider.
    Leader,
    /// All replicas connect to every provider.
    Shared,
}
