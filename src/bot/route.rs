//! Routes: which handler gets a message.
//!
//! A message is compared with what it says exactly first, then with what people may have meant by it, in
//! the order the routes were added, and last of all with [`Route::Any`].

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use regex::Regex;

use super::command::without_bot_name;
use super::handler::AnyHandler;
use super::overrides::{self, RouteOverrides, RouteOverridesFn};
use super::turn::stop::is_stop_word;
use crate::content::{Kind, Received, Word, word};
use crate::types::Message;

/// A pattern that selects the messages for a handler.
///
/// Exact matches of text and commands take priority. The remaining routes are tried in the order
/// they were added, except that [`Route::mention`] and then [`Route::Any`] are tried last. During a
/// conversation, messages go to the conversation unless they match a route marked
/// [`anywhere`](Route::anywhere). A tap on a button that is not part of a question always goes to
/// the routes.
///
/// ```
/// use botmesh::content::Kind;
/// use botmesh::{Route, bot::Bot};
///
/// let bot = Bot::builder()
///     // Also matches `Order` and ` órder!`.
///     .on("order", async |ctx| Ok(ctx.reply("What would you like?").await?))
///     .on(Route::words(["help", "hilfe"]).anywhere(), async |ctx| {
///         Ok(ctx.reply("Type `order` to start.").await?)
///     })
///     .on(Route::regex(r"^#(\d+)$"), async |ctx| Ok(ctx.reply("Looking it up.").await?))
///     .on(Route::kind(Kind::Photo), async |ctx| Ok(ctx.reply("Nice photo.").await?))
///     .on(Route::when(|message| message.text.len() > 500), async |ctx| {
///         Ok(ctx.reply("That message is too long.").await?)
///     });
/// ```
#[doc(alias("Filter", "Matcher"))]
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Route {
    /// Matches this text, ignoring case, accents, extra whitespace, and surrounding punctuation
    /// and emoji.
    Text(String),
    /// Matches the command `/name`, with or without arguments.
    /// [`Ctx::args`](super::context::Ctx::args) returns the arguments.
    Command(String),
    /// Matches every message that no other route matches.
    Any,
    /// Matches any of these texts, compared as in [`Route::Text`].
    Words(Vec<String>),
    /// Matches text that contains a match for this regular expression.
    Regex(String),
    /// Matches messages with this kind of content, such as a photo or a location.
    Kind(Kind),
    /// Matches a tap on the button or list row with this id.
    Choice(String),
    /// Matches a user's first message to the bot.
    FirstContact,
    /// Matches messages for which the predicate returns `true`.
    When(Predicate),
    /// Matches every message in a chat that is [handed off to a
    /// human](super::handle::BotHandle::hand_to_person). No other handler receives those messages.
    WithPerson,
    /// Matches the inner route even during a conversation. See [`Route::anywhere`].
    Anywhere(Box<Route>),
    /// Matches the inner route, and limits how long its handler may run. See
    /// [`Route::step_timeout`].
    StepTimeout(Box<Route>, Duration),
    /// Matches the inner route, and handles consecutive messages together. See [`Route::gather`].
    Gather(Box<Route>, Duration),
    /// Matches the inner route, and lets this word stop its answer. See [`Route::stop_on`].
    StopOn(Box<Route>, String),
    /// Matches the inner route, with settings that can change. See [`Route::overrides`].
    Overrides(Box<Route>, RouteOverridesFn),
    /// Matches a group message that mentions the bot. See [`Route::mention`].
    Mention,
}

/// The longest quiet period of [`Route::gather`].
const GATHER_MAX: Duration = Duration::from_secs(60);

/// The settings that are wrapped around a route's pattern.
#[derive(Default)]
pub(crate) struct RouteOptions {
    pub(crate) step_timeout: Option<Duration>,
    gather: Option<Duration>,
    stop_words: Vec<String>,
    overrides: Option<RouteOverridesFn>,
}

impl RouteOptions {
    /// Returns the reason if the settings for gathering or stopping are invalid.
    pub(crate) fn fault(&self) -> Option<String> {
        if let Some(quiet) = self.gather.filter(|quiet| *quiet > GATHER_MAX) {
            return Some(format!("gather waits for {quiet:?}; use at most {GATHER_MAX:?}"));
        }
        let is_blank = self.stop_words.iter().any(|word| word.trim().is_empty());
        is_blank.then(|| "a stop word is empty; pass a word to stop_on".to_owned())
    }
}

/// A message predicate, created by [`Route::when`]. A predicate equals only its own clones.
#[derive(Clone)]
pub struct Predicate(Arc<dyn Fn(&Message) -> bool + Send + Sync>);

impl fmt::Debug for Predicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Predicate(..)")
    }
}

impl PartialEq for Predicate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Predicate {}

impl Hash for Predicate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        Arc::as_ptr(&self.0).cast::<()>().hash(state);
    }
}

impl Route {
    /// Matches the command `/name`. The leading slash in `name` is optional.
    pub fn command(name: impl Into<String>) -> Self {
        let name: String = name.into();
        Self::Command(name.trim_start_matches('/').to_owned())
    }

    /// Matches any of these texts, ignoring case, accents, extra whitespace and surrounding
    /// punctuation.
    pub fn words<W: Into<String>>(words: impl IntoIterator<Item = W>) -> Self {
        Self::Words(words.into_iter().map(Into::into).collect())
    }

    /// Matches text that contains a match for `pattern`. An invalid pattern makes
    /// [`BotBuilder::build`](crate::BotBuilder::build) fail.
    pub fn regex(pattern: impl Into<String>) -> Self {
        Self::Regex(pattern.into())
    }

    /// Matches messages with this kind of content.
    pub fn kind(kind: Kind) -> Self {
        Self::Kind(kind)
    }

    /// Matches a tap on the button or list row with this id.
    #[doc(alias = "callback")]
    pub fn choice(id: impl Into<String>) -> Self {
        Self::Choice(id.into())
    }

    /// Matches a group message that mentions the bot or replies to it. Only [`Route::Any`] is tried
    /// later. As with [`require_mention`](crate::BotBuilder::require_mention), the bot's name is
    /// removed from the start of all group messages.
    pub fn mention() -> Self {
        Self::Mention
    }

    /// Matches messages for which the function returns `true`.
    pub fn when(takes: impl Fn(&Message) -> bool + Send + Sync + 'static) -> Self {
        Self::When(Predicate(Arc::new(takes)))
    }

    /// Makes the route match during conversations too. After the handler runs, the conversation
    /// repeats its question.
    #[must_use]
    pub fn anywhere(self) -> Self {
        match self {
            Self::Anywhere(_) => self,
            route => Self::Anywhere(Box::new(route)),
        }
    }

    /// Sets how long this route's handler may run. Defaults to the bot's
    /// [`step_timeout`](crate::bot::Coordination::step_timeout), and can be longer or shorter.
    ///
    /// The limit does not apply to hooks, or to a flow that the handler enters. A zero duration makes
    /// [`BotBuilder::build`](crate::BotBuilder::build) fail.
    #[doc(alias("timeout", "within"))]
    #[must_use]
    pub fn step_timeout(self, timeout: Duration) -> Self {
        Self::StepTimeout(Box::new(self), timeout)
    }

    /// Handles messages that arrive close together, or while the handler is running, in one run of
    /// the handler. [`Ctx::messages`](crate::Ctx::messages) returns them.
    ///
    /// The handler starts when the user has sent nothing for `quiet`, which is at most a minute. It
    /// starts earlier if the next message is not for this route, after ten times `quiet`, or when the
    /// batch has 50 messages or 256 KiB. With a zero duration, only messages that are already waiting
    /// are gathered. Gathering requires durability.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use botmesh::{Bot, Route};
    /// let route = Route::Any.gather(Duration::from_millis(800)).stop_on("stop");
    /// let bot = Bot::builder().on(route, async |ctx| {
    ///     let count = ctx.messages().len();
    ///     Ok(ctx.reply(format!("You sent {count} messages.")).await?)
    /// });
    /// ```
    #[doc(alias("debounce", "batch"))]
    #[must_use]
    pub fn gather(self, quiet: Duration) -> Self {
        Self::Gather(Box::new(self), quiet)
    }

    /// Lets the user stop a streamed answer by sending `word`, which is compared as in
    /// [`Route::Text`]. Call this method again to add more words.
    ///
    /// The word stops this route's handler and the steps of all flows; see
    /// [`Ctx::is_stopped`](crate::Ctx::is_stopped). This route's handler never receives the word.
    /// A platform's stop button works without this method. Stopping requires durability.
    #[doc(alias("cancel", "interrupt", "abort"))]
    #[must_use]
    pub fn stop_on(self, word: impl Into<String>) -> Self {
        Self::StopOn(Box::new(self), word.into())
    }

    /// Sets a function that returns the route's current settings, so that they can change without a
    /// restart. It is called several times for each message, and must not block.
    #[doc(alias("reload", "dynamic"))]
    #[must_use]
    pub fn overrides(self, current: impl Fn() -> RouteOverrides + Send + Sync + 'static) -> Self {
        Self::Overrides(Box::new(self), RouteOverridesFn(Arc::new(current)))
    }

    /// Separates the pattern from its settings. The other private methods expect such a pattern.
    pub(crate) fn split(self) -> (Self, RouteOptions) {
        match self {
            Self::StepTimeout(route, timeout) => {
                let (route, options) = route.split();
                (route, RouteOptions { step_timeout: Some(timeout), ..options })
            }
            Self::Gather(route, quiet) => {
                let (route, options) = route.split();
                (route, RouteOptions { gather: Some(quiet), ..options })
            }
            Self::StopOn(route, word) => {
                let (route, mut options) = route.split();
                options.stop_words.push(word);
                (route, options)
            }
            Self::Overrides(route, current) => {
                let (route, options) = route.split();
                (route, RouteOptions { overrides: Some(current), ..options })
            }
            Self::Anywhere(route) => {
                let (route, options) = route.split();
                (route.anywhere(), options)
            }
            route => (route, RouteOptions::default()),
        }
    }

    /// The route without [`Route::anywhere`].
    fn plain(&self) -> &Self {
        match self {
            Self::Anywhere(route) => route,
            route => route,
        }
    }

    /// What is wrong with it.
    pub(crate) fn fault(&self) -> Option<String> {
        match self.plain() {
            // The last line names the cause; those before it draw a picture.
            Self::Regex(pattern) => {
                let fault = Regex::new(pattern).err()?.to_string();
                Some(fault.lines().last().unwrap_or_default().to_owned())
            }
            Self::Words(words) if words.is_empty() => {
                Some("the word list is empty; add at least one word".to_owned())
            }
            _ => None,
        }
    }

    fn is_exact(&self, text: &str) -> bool {
        match self.plain() {
            Self::Text(wanted) => text == wanted,
            Self::Words(words) => words.iter().any(|word| word == text),
            Self::Command(name) => command(text) == Some(name.as_str()),
            _ => false,
        }
    }

    /// The words it takes, to be compared with a message's.
    fn simple_words(&self) -> Vec<Word> {
        match self.plain() {
            Self::Text(text) => word(text).into_iter().collect(),
            Self::Words(words) => words.iter().filter_map(|text| word(text)).collect(),
            _ => Vec::new(),
        }
    }

    fn takes(&self, message: &Message, regex: Option<&Regex>, is_first: bool) -> bool {
        match self.plain() {
            Self::Command(name) => {
                command(&message.text).is_some_and(|said| said.eq_ignore_ascii_case(name))
            }
            Self::Regex(_) => regex.is_some_and(|regex| {
                regex.is_match(&message.text)
                    || (message.text.starts_with('/')
                        && regex.is_match(&without_bot_name(&message.text)))
            }),
            Self::Kind(kind) => holds(message) == Some(*kind),
            Self::Choice(id) => message.choice().is_some_and(|choice| choice.id == *id),
            Self::FirstContact => is_first,
            Self::When(predicate) => (predicate.0)(message),
            Self::Text(_)
            | Self::Words(_)
            | Self::Any
            | Self::Mention
            | Self::Anywhere(_)
            | Self::WithPerson
            | Self::Gather(..)
            | Self::StopOn(..)
            | Self::Overrides(..)
            | Self::StepTimeout(..) => false,
        }
    }
}

/// The command that a text is: the word after `/`, without the name of the bot that it was meant for.
fn command(text: &str) -> Option<&str> {
    let word = text.strip_prefix('/')?.split_whitespace().next()?;
    Some(word.split_once('@').map_or(word, |(name, _)| name))
}

/// What a message is.
pub(crate) fn holds(message: &Message) -> Option<Kind> {
    match message.received() {
        Received::Text => Some(Kind::Text),
        Received::File(file) => Some(Kind::of(file.kind)),
        Received::Location(_) => Some(Kind::Location),
        Received::Contact(_) => Some(Kind::Contact),
        Received::Choice(_) => Some(Kind::Buttons),
        Received::Other => None,
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Command(name) => write!(f, "/{name}"),
            Self::Any => write!(f, "any message"),
            Self::Mention => write!(f, "a mention"),
            Self::Words(words) => write!(f, "one of {words:?}"),
            Self::Regex(pattern) => write!(f, "/{pattern}/"),
            Self::Kind(kind) => write!(f, "a message with {kind}"),
            Self::Choice(id) => write!(f, "the choice {id:?}"),
            Self::FirstContact => write!(f, "the first contact"),
            Self::When(_) => write!(f, "a custom predicate"),
            Self::WithPerson => write!(f, "a chat handed off to a human"),
            Self::Anywhere(route) => write!(f, "{route}, anywhere"),
            Self::StepTimeout(route, _)
            | Self::Gather(route, _)
            | Self::StopOn(route, _)
            | Self::Overrides(route, _) => write!(f, "{route}"),
        }
    }
}

impl From<&str> for Route {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Route {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

/// A route with its handler.
pub(crate) struct Routed {
    pub(crate) route: Route,
    pub(crate) handler: Box<dyn AnyHandler>,
    options: RouteOptions,
    regex: Option<Regex>,
    words: Vec<Word>,
}

impl Routed {
    pub(crate) fn is_stop_word(&self, message: &Message) -> bool {
        is_stop_word(self.stop_words().as_deref(), message)
    }

    fn current(&self) -> RouteOverrides {
        let current = self.options.overrides.as_ref();
        current.and_then(|current| overrides::read(&*current.0)).unwrap_or_default()
    }

    pub(crate) fn step_timeout(&self) -> Option<Duration> {
        self.current().step_timeout.filter(|limit| !limit.is_zero()).or(self.options.step_timeout)
    }

    pub(crate) fn gather(&self) -> Option<Duration> {
        self.current().gather.map(|quiet| quiet.min(GATHER_MAX)).or(self.options.gather)
    }

    /// Returns `true` if the route gathers messages, or may have done so earlier.
    pub(crate) fn may_gather(&self) -> bool {
        self.options.gather.is_some() || self.options.overrides.is_some()
    }

    pub(crate) fn stop_words(&self) -> Option<Arc<[String]>> {
        let mut words = self.current().stop_on;
        words.retain(|word| !word.trim().is_empty());
        shared(words).or_else(|| shared(self.options.stop_words.clone()))
    }

    /// Returns `true` if the handler gets its messages even if the chat has a conversation.
    pub(crate) fn runs_in_conversations(&self) -> bool {
        matches!(self.route, Route::Anywhere(_) | Route::WithPerson)
    }

    pub(crate) fn is_command(&self) -> bool {
        matches!(self.route.plain(), Route::Command(_))
    }

    /// Returns `true` if the route gets a message only if no other route matches.
    pub(crate) fn is_fallback(&self) -> bool {
        matches!(self.route.plain(), Route::Any | Route::Mention)
    }

    fn takes_mention(&self, message: &Message) -> bool {
        *self.route.plain() == Route::Mention && message.is_in_group() && message.mentions_bot()
    }

    pub(crate) fn is_handoff(&self) -> bool {
        self.route == Route::WithPerson
    }

    /// Returns `true` if the route selects a button by its id.
    pub(crate) fn names_choice(&self) -> bool {
        matches!(self.route.plain(), Route::Choice(_))
    }

    /// Returns `true` if the route could get this message.
    pub(crate) fn matches(&self, message: &Message) -> bool {
        *self.route.plain() == Route::Any
            || self.takes_mention(message)
            || word(&message.text).is_some_and(|said| said.closest(self.words.iter()).is_some())
            || self.route.takes(message, self.regex.as_ref(), true)
    }
}

/// A bot's routes.
#[derive(Default)]
pub(crate) struct Routes {
    all: Vec<Routed>,
}

fn shared(words: Vec<String>) -> Option<Arc<[String]>> {
    (!words.is_empty()).then(|| words.into())
}

impl Routes {
    pub(crate) fn new(routes: Vec<(Route, Box<dyn AnyHandler>)>) -> Self {
        let ready = |(route, handler): (Route, Box<dyn AnyHandler>)| {
            let (route, options) = route.split();
            let regex = match route.plain() {
                // `BotBuilder::build` refuses one that is none.
                Route::Regex(pattern) => Regex::new(pattern).ok(),
                _ => None,
            };
            let words = route.simple_words();
            Routed { route, handler, options, regex, words }
        };
        Self { all: routes.into_iter().map(ready).collect() }
    }

    /// Returns the stop words of all routes, which apply to flows.
    pub(crate) fn stop_words(&self) -> Option<Arc<[String]>> {
        let words = self.all.iter().filter_map(Routed::stop_words);
        shared(words.flat_map(|words| words.to_vec()).collect())
    }

    /// Whether it matters if somebody has written before.
    pub(crate) fn ask_for_first_contact(&self) -> bool {
        self.all.iter().any(|one| *one.route.plain() == Route::FirstContact)
    }

    pub(crate) fn has_mention_route(&self) -> bool {
        self.all.iter().any(|one| *one.route.plain() == Route::Mention)
    }

    /// Whose handler gets what is said to a person.
    pub(crate) fn with_person(&self) -> Option<&Routed> {
        self.all.iter().find(|one| one.route == Route::WithPerson)
    }

    /// Whose handler gets this message.
    pub(crate) fn find(&self, message: &Message, is_first: bool) -> Option<&Routed> {
        self.among(|_| true, message, is_first)
            .or_else(|| self.all.iter().find(|one| *one.route.plain() == Route::Any))
    }

    /// Whose handler gets a message inside of a conversation.
    pub(crate) fn find_anywhere(&self, message: &Message) -> Option<&Routed> {
        self.among(|route| matches!(route, Route::Anywhere(_)), message, false)
    }

    fn among(
        &self,
        counts: impl Fn(&Route) -> bool,
        message: &Message,
        is_first: bool,
    ) -> Option<&Routed> {
        let all = || self.all.iter().filter(|one| counts(&one.route));
        let plain = without_bot_name(&message.text);
        let is_exact =
            |one: &&Routed| one.route.is_exact(&message.text) || one.route.is_exact(&plain);
        let found = all().find(is_exact).or_else(|| {
            // Once for all routes.
            let said = word(&plain);
            let said = said.and_then(|said| said.closest(all().flat_map(|one| &one.words)));
            all().find(|one| {
                one.words.iter().any(|word| said == Some(word))
                    || one.route.takes(message, one.regex.as_ref(), is_first)
            })
        });
        found.or_else(|| all().find(|one| one.takes_mention(message)))
    }
}

#[cfg(test)]
mod tests {
    use super::super::handler::Cloned;
    use super::*;
    use crate::content::{Choice, File, MediaKind};
    use crate::types::ChatKey;

    #[test]
    fn o7_a_message_goes_to_the_route_that_it_means() {
        let routes = [
            Route::Any,
            Route::from("order"),
            Route::from("Order"),
            Route::words(["hi", "grüß gott"]),
            Route::command("/order"),
            Route::regex("^[0-9]+ ?€$"),
            Route::kind(Kind::Photo),
            Route::choice("t1"),
            Route::when(|message| message.text.starts_with("???")),
        ];
        let names: Vec<String> = routes.iter().map(Route::to_string).collect();
        let handler = || -> Box<dyn AnyHandler> {
            Box::new(Cloned(async |_: &mut super::super::context::Ctx| Ok(())))
        };
        let routes = Routes::new(routes.into_iter().map(|route| (route, handler())).collect());
        let message = |text: &str| Message::text("m", ChatKey::new("x", "ann"), text);
        let photo = Received::File(File::new(MediaKind::Photo, "f"));
        for (message, wanted) in [
            (message("order"), 1),
            (message("Order"), 2),
            (message(" ORDER! "), 1),
            (message("Gruss Gott"), 3),
            (message("/order"), 4),
            (message("/ORDER@ShopBot tea"), 4),
            (message("/orders"), 0),
            (message("12 €"), 5),
            (message("order").with_received(&photo), 1),
            (message("my dog").with_received(&photo), 6),
            (message("Tea").with_received(&Received::Choice(Choice::new("t1", "Tea"))), 7),
            (message("??? what"), 8),
            (message("anything"), 0),
        ] {
            let found = routes.find(&message, false).unwrap();
            assert_eq!(found.route.to_string(), names[wanted], "{:?}", message.text);
            assert!(routes.find_anywhere(&message).is_none());
        }
        assert!(Route::regex("(").fault().is_some() && Route::regex("a").fault().is_none());
    }
}
