//! A provider that simulates users, for testing flows, failover and message order.
//!
//! ```no_run
//! # async fn test(bot: botmesh::bot::Bot, provider: botmesh::provider::scripted::ScriptedProvider) {
//! provider.user("ann").says("order").await.hears("What would you like?").await;
//! # }
//! ```

use std::collections::{BTreeMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::Mutex;

use super::link::Link;
use super::{
    Capabilities, Closed, Delivered, Delivery, Preview, Provider, ProviderError, SendError,
    SendLease, SentId, Webhook,
};
use crate::content::{Choice, Content, Platform, Received};
use crate::types::{ChatKey, Message};
use crate::watch;

/// How long a user waits for a reply, and for the bot to be there at all.
const PATIENCE: Duration = Duration::from_secs(10);
const PREVIEW_INTERVAL: Duration = Duration::from_millis(50);

/// Numbers what is said, in this whole process: two providers of one id may play two replicas.
static SAID: AtomicU64 = AtomicU64::new(1);

fn number() -> u64 {
    #[cfg(feature = "test-util")]
    if let Some(number) = crate::env::seeded::number() {
        return number;
    }
    SAID.fetch_add(1, Ordering::Relaxed)
}

/// A reply that a simulated user received.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heard {
    /// The reply's id.
    pub id: String,
    /// The reply's text.
    pub text: String,
    /// The id of the message that caused this reply.
    pub in_reply_to: String,
    /// The fencing token under which the reply was written.
    pub fence: u64,
    /// The reply's sequence number among those with the same fencing token.
    pub turn_seq: u64,
}

#[derive(Default)]
struct Transcript {
    heard: BTreeMap<ChatKey, Vec<Heard>>,
    ids: HashSet<String>,
    // What each reply was, by its id.
    contents: BTreeMap<String, Content>,
    // The token of each reply that is a question with choices, by the reply's id.
    questions: BTreeMap<String, String>,
    // How many each user has listened to.
    listened: BTreeMap<ChatKey, usize>,
    // The text of each preview that differs from the one before it.
    previews: BTreeMap<ChatKey, Vec<String>>,
    resent: u64,
    // Errors to answer the next sends with, first one first.
    faults: std::collections::VecDeque<SendError>,
    // The next send arrives, and its answer never comes.
    answer_lost: bool,
}

struct Inner {
    // What all replicas of the channel share: users hear whoever speaks to them.
    transcript: Arc<Mutex<Transcript>>,
    changed: Arc<watch::Sender<u64>>,
    // This replica's own.
    link: watch::Sender<Option<Link>>,
    exclusive: bool,
    // Whether the outside lets this replica connect.
    up: watch::Sender<bool>,
    // Whether sends stop half way. Each that does has a receiver.
    stalled: watch::Sender<bool>,
}

impl Inner {
    fn new(
        transcript: Arc<Mutex<Transcript>>,
        changed: Arc<watch::Sender<u64>>,
        exclusive: bool,
    ) -> Self {
        let (link, up) = (watch::channel(None).0, watch::channel(true).0);
        let stalled = watch::channel(false).0;
        Self { transcript, changed, link, exclusive, up, stalled }
    }
}

/// A provider that simulates users in tests. Clones are handles to the same provider.
#[derive(Clone)]
pub struct ScriptedProvider {
    id: Arc<str>,
    inner: Arc<Inner>,
}

impl fmt::Debug for ScriptedProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScriptedProvider").field("id", &self.id).finish_non_exhaustive()
    }
}

impl ScriptedProvider {
    /// Creates a provider with the given id.
    pub fn new(id: &str) -> Self {
        Self::with(id, false)
    }

    /// Creates a provider that allows only one connected replica, like a long-polling bot.
    pub fn exclusive(id: &str) -> Self {
        Self::with(id, true)
    }

    fn with(id: &str, exclusive: bool) -> Self {
        let (transcript, changed) = (Arc::default(), Arc::new(watch::channel(0).0));
        Self { id: id.into(), inner: Arc::new(Inner::new(transcript, changed, exclusive)) }
    }

    /// Returns a provider for the same channel, for use by another replica. Users are shared and
    /// receive replies from both replicas.
    #[must_use]
    pub fn replica(&self) -> Self {
        let (transcript, changed) = (self.inner.transcript.clone(), self.inner.changed.clone());
        let inner = Inner::new(transcript, changed, self.inner.exclusive);
        Self { id: self.id.clone(), inner: Arc::new(inner) }
    }

    /// Returns `true` if a bot is running this replica's session.
    pub fn is_connected(&self) -> bool {
        self.inner.link.borrow().is_some()
    }

    /// Simulates a platform outage. While `up` is `false`, this replica's session is closed, and
    /// new sessions close immediately.
    pub fn set_up(&self, up: bool) {
        self.inner.up.send_replace(up);
    }

    /// Returns a simulated user in a private chat. The user's messages go to this replica.
    pub fn user(&self, name: &str) -> ScriptedUser {
        ScriptedUser { provider: self.clone(), chat: ChatKey::new(&*self.id, name) }
    }

    /// Returns a simulated participant in a group chat. The participant's messages go to this
    /// replica.
    pub fn participant(&self, chat: &str, name: &str) -> ScriptedUser {
        let chat = ChatKey::new(&*self.id, chat).participant(name);
        ScriptedUser { provider: self.clone(), chat }
    }

    /// Makes the next sends fail with these errors, one per send.
    pub fn fail_next(&self, faults: impl IntoIterator<Item = SendError>) {
        self.inner.transcript.lock().faults.extend(faults);
    }

    /// Makes the next send deliver its reply but never return, so that a test can crash the sender
    /// at that point.
    pub fn lose_next_answer(&self) {
        self.inner.transcript.lock().answer_lost = true;
    }

    /// Blocks this replica's sends before they are delivered, for as long as `stalled` is `true`.
    pub fn set_stalled(&self, stalled: bool) {
        self.inner.stalled.send_replace(stalled);
    }

    /// Returns the number of sends that have stalled.
    pub fn stalled(&self) -> usize {
        self.inner.stalled.receiver_count()
    }

    /// Returns how many times a reply was resent with an id that had already arrived.
    pub fn resent(&self) -> u64 {
        self.inner.transcript.lock().resent
    }

    /// Returns the replies that each chat has received.
    pub(crate) fn replies(&self) -> Vec<(ChatKey, Vec<Content>)> {
        let transcript = self.inner.transcript.lock();
        let content = |heard: &Heard| transcript.contents.get(&heard.id).cloned();
        let chats = transcript.heard.iter();
        chats.map(|(chat, all)| (chat.clone(), all.iter().filter_map(content).collect())).collect()
    }

    /// The link of the running bot.
    async fn link(&self) -> Link {
        let mut link = self.inner.link.subscribe();
        let found = tokio::time::timeout(PATIENCE, link.wait_for(Option::is_some)).await;
        match found {
            Ok(Ok(link)) => link.clone().expect("the wait ends only when the link is set"),
            _ => panic!("provider {} was not started by a bot within {PATIENCE:?}", self.id),
        }
    }
}

struct Disconnect<'a>(&'a watch::Sender<Option<Link>>);

impl Drop for Disconnect<'_> {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

#[async_trait]
impl Provider for ScriptedProvider {
    fn id(&self) -> &str {
        &self.id
    }

    fn capabilities(&self) -> Capabilities {
        let exclusive_session = self.inner.exclusive;
        Capabilities { exclusive_session, listed: 0, sends: true }
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        // However it ends, also where it is dropped: nobody is connected any more.
        let _disconnect = Disconnect(&self.inner.link);
        let mut up = self.inner.up.subscribe();
        if !*up.borrow_and_update() {
            return Ok(Closed::ByPeer);
        }
        self.inner.link.send_replace(Some(link.clone()));
        link.connected(&self.id, true);
        tokio::select! {
            biased;
            () = link.closing() => Ok(Closed::Asked),
            // The sender is this provider's own.
            _ = up.wait_for(|up| !up) => Ok(Closed::ByPeer),
        }
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        self.hear(delivery, Content::text(delivery.text.clone())).await
    }

    fn platform(&self) -> Platform {
        Platform::program(&*self.id)
    }

    async fn send_content(
        &self,
        delivery: &Delivery,
        content: &Content,
        _lease: &SendLease,
    ) -> Result<SentId, SendError> {
        self.hear(delivery, content.clone()).await
    }

    fn preview_interval(&self, _chat: &ChatKey) -> Option<Duration> {
        Some(PREVIEW_INTERVAL)
    }

    async fn preview(&self, preview: &Preview<'_>) -> Result<(), SendError> {
        {
            let mut transcript = self.inner.transcript.lock();
            let previews = transcript.previews.entry(preview.chat.clone()).or_default();
            if !preview.text.is_empty() && previews.last().is_none_or(|last| last != preview.text) {
                previews.push(preview.text.to_owned());
            }
        }
        self.inner.changed.send_modify(|count| *count += 1);
        Ok(())
    }

    fn send_timeout(&self) -> Duration {
        // An answer that was lost is missed after about a lease.
        Duration::from_secs(15)
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

impl ScriptedProvider {
    async fn hear(&self, delivery: &Delivery, mut content: Content) -> Result<SentId, SendError> {
        // The sender is this provider's own.
        let _ = self.inner.stalled.subscribe().wait_for(|stalled| !stalled).await;
        let answer_lost = {
            let mut transcript = self.inner.transcript.lock();
            if let Some(fault) = transcript.faults.pop_front() {
                return Err(fault);
            }
            if !transcript.ids.insert(delivery.id.clone()) {
                transcript.resent += 1;
                return Ok(SentId(delivery.id.clone()));
            }
            transcript.heard.entry(delivery.chat.clone()).or_default().push(Heard {
                id: delivery.id.clone(),
                text: content.text.clone(),
                in_reply_to: delivery.in_reply_to.clone(),
                fence: delivery.fence.0,
                turn_seq: delivery.turn_seq,
            });
            if let Some(token) = content.question.take() {
                transcript.questions.insert(delivery.id.clone(), token);
            }
            transcript.contents.insert(delivery.id.clone(), content);
            std::mem::take(&mut transcript.answer_lost)
        };
        self.inner.changed.send_modify(|count| *count += 1);
        if answer_lost {
            std::future::pending::<()>().await;
        }
        Ok(SentId(delivery.id.clone()))
    }
}

/// A simulated user who sends messages and receives replies. Clones share their position in the
/// list of received replies.
#[derive(Clone, Debug)]
pub struct ScriptedUser {
    provider: ScriptedProvider,
    chat: ChatKey,
}

impl ScriptedUser {
    /// Returns the key of the user's chat.
    pub fn chat(&self) -> &ChatKey {
        &self.chat
    }

    /// Sends a text message and waits until the bot accepts it.
    ///
    /// # Panics
    ///
    /// Panics if the bot does not accept the message.
    pub async fn says(&self, text: &str) -> &Self {
        let id = format!("{}-{}", self.chat.chat, number());
        self.says_as(&id, text).await;
        self
    }

    /// Sends `@bot`, a space and `text`, as a message that mentions the bot.
    ///
    /// # Panics
    ///
    /// Panics if the bot does not accept the message.
    pub async fn mentions(&self, text: &str) -> &Self {
        let id = format!("{}-{}", self.chat.chat, number());
        let message = Message::text(id, self.chat.clone(), format!("@bot {text}"));
        self.deliver(message.with_bot_name("@bot")).await;
        self
    }

    /// Sends `text` as a reply to a message of the bot, which counts as a mention.
    ///
    /// # Panics
    ///
    /// Panics if the bot does not accept the message.
    pub async fn replies(&self, text: &str) -> &Self {
        let id = format!("{}-{}", self.chat.chat, number());
        self.deliver(Message::text(id, self.chat.clone(), text).with_mention(true)).await;
        self
    }

    /// Sends a non-text message, such as an image or a location, with `text` as its caption.
    ///
    /// # Panics
    ///
    /// Panics if the bot does not accept the message.
    pub async fn sends(&self, received: Received, text: &str) -> &Self {
        let id = format!("{}-{}", self.chat.chat, number());
        let message = Message::text(id, self.chat.clone(), text).with_received(&received);
        self.deliver(message).await;
        self
    }

    /// Presses the platform's stop button. See [`Message::stop`].
    ///
    /// # Panics
    ///
    /// Panics if the bot does not accept the message.
    pub async fn presses_stop(&self) -> &Self {
        let id = format!("{}-{}", self.chat.chat, number());
        self.deliver(Message::stop(id, self.chat.clone())).await;
        self
    }

    /// Selects the button or list row with this title in the last reply received.
    ///
    /// # Panics
    ///
    /// Panics if there is no such choice, or if the bot does not accept the message.
    pub async fn taps(&self, title: &str) -> &Self {
        let Some(last) = self.heard().pop() else {
            panic!("{}: no button or row is titled {title:?}; no reply has arrived", self.chat)
        };
        self.taps_in(&last, title).await
    }

    /// Selects the button or list row with this title in `reply`, which can be an older reply or
    /// one that another participant received.
    ///
    /// # Panics
    ///
    /// Panics if there is no such choice, or if the bot does not accept the message.
    pub async fn taps_in(&self, reply: &Heard, title: &str) -> &Self {
        let tap = self.tap(reply, title).unwrap_or_else(|why| panic!("{}: {why}", self.chat));
        self.deliver(tap).await;
        self
    }

    /// Returns the message that selecting this title in `reply` sends.
    pub(crate) fn tap(&self, reply: &Heard, title: &str) -> Result<Message, String> {
        let content = self.content_of(reply);
        let choices = content.choices();
        let Some((id, _)) = choices.iter().find(|choice| choice.1 == title) else {
            return Err(format!(
                "no button or row is titled {title:?}; the choices are {choices:?}"
            ));
        };
        let token = self.provider.inner.transcript.lock().questions.get(&reply.id).cloned();
        Ok(Message::text(format!("{}-{}", self.chat.chat, number()), self.chat.clone(), title)
            .with_received(&Received::Choice(Choice::new(*id, title)))
            .with_question(&token.unwrap_or_default()))
    }

    /// Returns the full content of a reply, including media and buttons.
    pub fn content_of(&self, heard: &Heard) -> Content {
        let transcript = self.provider.inner.transcript.lock();
        transcript.contents.get(&heard.id).cloned().unwrap_or_default()
    }

    /// Sends a text message with the given id, and returns whether it was a duplicate.
    ///
    /// # Panics
    ///
    /// Panics if the bot does not accept the message.
    pub async fn says_as(&self, id: &str, text: &str) -> Delivered {
        self.deliver(Message::text(id, self.chat.clone(), text)).await
    }

    async fn deliver(&self, message: Message) -> Delivered {
        let link = self.provider.link().await;
        let text = message.text.clone();
        match link.deliver(vec![message.in_group(self.chat.participant.is_some())]).await {
            Ok(delivered) => delivered[0],
            Err(error) => panic!("{}: the bot did not accept {text:?}: {error}", self.chat),
        }
    }

    /// Tries to send a text message with the given id. Returns `false` if no bot is running this
    /// replica's session or the bot does not accept the message.
    pub async fn offers(&self, id: &str, text: &str) -> bool {
        let link = self.provider.inner.link.borrow().clone();
        let Some(link) = link else { return false };
        let message = Message::text(id, self.chat.clone(), text);
        link.deliver(vec![message.in_group(self.chat.participant.is_some())]).await.is_ok()
    }

    /// Waits for the next reply and asserts that it has this text.
    ///
    /// # Panics
    ///
    /// Panics if the text differs or no reply arrives in time.
    pub async fn hears(&self, text: &str) -> &Self {
        let heard = self.next(&format!("{text:?}")).await;
        assert_eq!(heard.text, text, "{} received an unexpected reply", self.chat);
        self
    }

    /// Waits for the next reply and returns it.
    ///
    /// # Panics
    ///
    /// Panics if no reply arrives in time.
    pub async fn hears_any(&self) -> Heard {
        self.next("anything").await
    }

    /// Returns all replies sent to this user so far, including those not yet awaited.
    pub fn heard(&self) -> Vec<Heard> {
        let transcript = self.provider.inner.transcript.lock();
        transcript.heard.get(&self.chat).cloned().unwrap_or_default()
    }

    /// Returns the texts of the replies in [`ScriptedUser::heard`].
    pub fn heard_texts(&self) -> Vec<String> {
        self.heard().into_iter().map(|heard| heard.text).collect()
    }

    /// Returns the previews of [streamed answers](crate::Ctx::stream) that this user has seen, as
    /// the text before rendering. There is at most one per 50 ms. Previews are not replies.
    pub fn previews(&self) -> Vec<String> {
        let transcript = self.provider.inner.transcript.lock();
        transcript.previews.get(&self.chat).cloned().unwrap_or_default()
    }

    /// Waits until the latest preview starts with `text`.
    ///
    /// # Panics
    ///
    /// Panics if no such preview arrives in time.
    pub async fn sees_preview(&self, text: &str) -> &Self {
        let mut changed = self.provider.inner.changed.subscribe();
        let seen = async {
            while !self.previews().last().is_some_and(|last| last.starts_with(text)) {
                // The sender is kept by the provider, which `self` keeps.
                let _ = changed.changed().await;
            }
        };
        if tokio::time::timeout(PATIENCE, seen).await.is_err() {
            let (chat, seen) = (&self.chat, self.previews());
            panic!("{chat} waited {PATIENCE:?} for the preview {text:?}, but saw only {seen:?}");
        }
        self
    }

    async fn next(&self, wanted: &str) -> Heard {
        let mut changed = self.provider.inner.changed.subscribe();
        let next = async {
            loop {
                changed.borrow_and_update();
                if let Some(heard) = self.listen() {
                    return heard;
                }
                // The sender is kept by the provider, which `self` keeps.
                let _ = changed.changed().await;
            }
        };
        match tokio::time::timeout(PATIENCE, next).await {
            Ok(heard) => heard,
            Err(_) => panic!(
                "{} waited {PATIENCE:?} for {wanted}, but received only {:?}",
                self.chat,
                self.heard_texts()
            ),
        }
    }

    fn listen(&self) -> Option<Heard> {
        let mut transcript = self.provider.inner.transcript.lock();
        let listened = transcript.listened.get(&self.chat).copied().unwrap_or(0);
        let heard = transcript.heard.get(&self.chat)?.get(listened)?.clone();
        transcript.listened.insert(self.chat.clone(), listened + 1);
        Some(heard)
    }
}
