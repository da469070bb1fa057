//! Builds the bot of a node from three sources: the node's store and coordinator, the options that the
//! author set in code, and the operator's settings. Settings override options.

use std::sync::Arc;
use std::time::Duration;

use super::demo;
use super::failure::Failure;
use super::frame::{Entry, Frame, Program};
use crate::bot::{Bot, BotBuilder, Coordination, Durability};
use crate::config::{Layers, Settings, TakeoverSetting};
use crate::coordinator::{CoordinatorOptions, MemoryCoordinator, Takeover};
use crate::group::{Group, MemoryHub};
use crate::provider::limits::PublicLimits;
use crate::provider::webchat::{ChatPage, Webchat};
use crate::provider::webhook::WebhookProvider;
use crate::store::GroupStore;
use crate::types::{Prefix, ReplicaId};

/// The bot's namespace in the cluster. Stored data depends on it.
const PREFIX: &str = "demo";
/// The namespace of an HTTP handler, which must not inherit the demo bot's conversations and message ids.
pub(super) const HANDLER_PREFIX: &str = "handler";
/// Timeouts are added to instants, which `Duration::MAX` would overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(u32::MAX as u64);

/// Returns the bot's namespace.
pub(crate) fn prefix(program: &Program) -> Result<Prefix, Failure> {
    let name = if program.handler.is_some() { HANDLER_PREFIX } else { PREFIX };
    Prefix::new(name).map_err(|error| Failure::Other(error.to_string()))
}

/// Returns the default options, with a placeholder coordinator that is never opened.
pub(crate) fn default_options() -> Coordination {
    Coordination::new(MemoryCoordinator::new(&MemoryHub::new(), "placeholder"))
}

/// Copies the author's options into the settings that the operator has not set.
pub(crate) fn apply_defaults(options: &Coordination, layers: &Layers, settings: &mut Settings) {
    for (key, option, setting) in [
        ("turn_wait", options.turn_wait, &mut settings.turn_wait),
        ("step_timeout", options.step_timeout, &mut settings.settle),
        ("shutdown_timeout", options.stop_within, &mut settings.stop_within),
    ] {
        if !layers.is_set(key) && !option.is_zero() {
            *setting = option.min(TIMEOUT_MAX);
        }
    }
    if !layers.is_set("sticky") {
        settings.sticky = options.sticky.is_some();
    }
}

/// Returns the minimum wait before a takeover, or `None` if takeover is off. Logs the reason if there will be no takeovers.
fn takeover(
    options: &Coordination,
    layers: &Layers,
    settings: &Settings,
) -> Result<Option<Duration>, Failure> {
    // A longer heartbeat interval indicates slow links or disks.
    let default = Takeover::DEFAULT_WAIT.max(settings.beat * 8);
    let (wait, why_off) = match (TakeoverSetting::read(layers, settings.lease)?, options.takeover) {
        (Some(TakeoverSetting::Off), _) => (None, "the `takeover` setting is off"),
        (Some(TakeoverSetting::After(wait)), _) => (Some(wait), ""),
        (None, Some(wait)) => (wait, "the program's `Coordination` does not enable it"),
        (None, None) if layers.is_set("lease") => (None, "`lease` is set and `takeover` is not"),
        (Some(TakeoverSetting::On), _) | (None, None) => (Some(default), ""),
    };
    let lease = settings.lease;
    match wait {
        None => tracing::info!(
            "takeover is off, because {why_off}; if this server is lost, its chats wait for the \
             lease of {lease:?}; set `takeover` to \"on\" for a faster failover"
        ),
        Some(wait) if wait >= lease => tracing::warn!(
            "takeover has no effect, because the lease of {lease:?} expires before the wait of \
             {wait:?}; set a shorter `takeover` or a longer `lease`"
        ),
        Some(_) => {}
    }
    Ok(wait)
}

/// The largest file that the demo's chat page accepts by default.
const DEMO_UPLOAD_BYTES: u64 = 1 << 20;

/// The author's bot, checked for options that a node cannot use.
pub(crate) struct Draft {
    pub(super) builder: BotBuilder,
    pub(super) options: Coordination,
    /// Whether the author's code decides about takeover, unless the setting overrides it.
    pub(super) has_own_takeover: bool,
    frame: Frame,
    prefix: Prefix,
    limits: PublicLimits,
}

impl Draft {
    /// Takes the author's options out of `builder` or `program`, and applies them to `settings`.
    ///
    /// An unusable option is an error for an `App`. Programs that call `run` or `main_with` have always
    /// started with such options, so they get a warning.
    pub(crate) fn new(
        mut builder: BotBuilder,
        program: &Program,
        layers: &Layers,
        settings: &mut Settings,
    ) -> Result<Self, Failure> {
        let (store, own) = builder.take_store_and_coordination();
        let mut unusable = Vec::new();
        if store.is_some() {
            unusable.push(
                "the store passed to `BotBuilder::store` cannot be used, because a node stores its \
                 data in the cluster; remove the call, or embed the bot in your own `main`"
                    .to_owned(),
            );
        }
        let is_own = own.is_some() || program.custom_coordinator;
        if is_own {
            unusable.push(
                "the coordinator passed to `Coordination::new` cannot be used, because a node \
                 coordinates through the cluster; remove `BotBuilder::coordination`, and change \
                 the options that `App::coordination` passes to you"
                    .to_owned(),
            );
        }
        let mut options =
            own.or_else(|| program.coordination.clone()).unwrap_or_else(default_options);
        unusable.extend(reset_unusable(&mut options));
        if program.entry == Entry::App && !unusable.is_empty() {
            return Err(Failure::Usage(unusable.join(". Also, ")));
        }
        for why in unusable {
            tracing::warn!("ignoring an option set in this program's code: {why}");
        }
        apply_defaults(&options, layers, settings);
        // A `Coordination` that the program built itself has to opt in.
        if is_own {
            options.takeover.get_or_insert(None);
        }
        let has_own_takeover = options.takeover.is_some();
        options.takeover = Some(takeover(&options, layers, settings)?);
        // The builder validates the token, because an error here would print it.
        if let Some(token) = layers.read("signal_token", |token| Ok(token.to_owned()))? {
            builder = builder.signal_token(token);
        }
        let frame = program.frame(settings.demo_webhook);
        // Deployments turn the demo webhook off, and must not accept files unless they opt in.
        if program.entry == Entry::Binary && frame == Frame::Demo {
            builder.page_mut().upload_bytes = DEMO_UPLOAD_BYTES;
        }
        apply_page_settings(builder.page_mut(), layers)?;
        let limits = super::public_limits::read(layers, settings, builder.enable_blocks())?;
        Ok(Self { builder, options, limits, has_own_takeover, frame, prefix: prefix(program)? })
    }

    /// Builds the bot on `group`, which is this node.
    pub(crate) async fn build(
        self,
        settings: &Settings,
        group: Arc<dyn Group>,
    ) -> Result<Bot, Failure> {
        let Self { mut builder, options, frame, prefix, limits, .. } = self;
        let store = GroupStore::new(group, prefix);
        let session =
            CoordinatorOptions { lease: settings.lease, replica_id: Some(ReplicaId::random()) };
        let coordination = Coordination {
            coordinator: Arc::new(store.coordinator(session)),
            turn_wait: settings.turn_wait,
            step_timeout: settings.settle,
            stop_within: settings.stop_within,
            sticky: settings.sticky.then(|| options.sticky.unwrap_or_default()),
            ..options
        };
        if frame == Frame::Demo {
            let mut webhook = WebhookProvider::new(demo::WEBHOOK).with_page();
            if let Some(url) = &settings.reply_url {
                webhook =
                    webhook.reply_url(url).map_err(|error| Failure::Usage(error.to_string()))?;
            }
            builder = builder.provider(webhook);
        } else if settings.reply_url.is_some() {
            tracing::warn!(
                "`reply_url` has no effect, because this node has no demo webhook; set it in the \
                 table of a `webhook` provider instead"
            );
        }
        let builder = builder
            .provider(Webchat::with_access(settings.webchat))
            .store(store)
            .coordination(coordination);
        let bot = builder.build().await.map_err(|error| Failure::Usage(error.to_string()))?;
        bot.handle().services.intake.limits.get_or_init(|| limits);
        Ok(bot)
    }
}

/// Replaces the author's options for the chat page with those that the operator has set.
fn apply_page_settings(page: &mut ChatPage, layers: &Layers) -> Result<(), Failure> {
    let checked = |page: ChatPage| match page.faults().pop() {
        Some((_, fix)) => Err(fix.to_owned()),
        None => Ok(page),
    };
    if let Some(set) = layers.read("webchat_title", |text| checked(ChatPage::new().title(text)))? {
        page.title = set.title;
    }
    let uploads = |text: &str| checked(ChatPage::new().uploads(crate::config::bytes(text)?));
    if let Some(set) = layers.read("webchat_uploads", uploads)? {
        page.upload_bytes = set.upload_bytes;
    }
    let upload_bytes = page.upload_bytes;
    let quota = |text: &str| {
        let bytes = crate::config::bytes(text)?;
        checked(ChatPage::new().uploads(upload_bytes).upload_quotas(bytes, bytes)).map(|_| bytes)
    };
    page.visitor_bytes = layers.read("webchat_uploads_per_visitor", quota)?.or(page.visitor_bytes);
    page.total_bytes = layers.read("webchat_uploads_total", quota)?.or(page.total_bytes);
    let embedders = |text: &str| match text {
        "any" => Ok(ChatPage::new()),
        "off" => Ok(ChatPage::new().embed_on([""; 0])),
        list => checked(ChatPage::new().embed_on(list.split(',').map(str::trim)))
            .map_err(|fix| format!("{fix}, \"any\" or \"off\"")),
    };
    if let Some(set) = layers.read("webchat_embed", embedders)? {
        page.embedders = set.embedders;
    }
    Ok(())
}

/// Resets the options that a node cannot use, and describes each of them.
fn reset_unusable(options: &mut Coordination) -> Vec<String> {
    let mut unusable = Vec::new();
    if options.durability.take_if(|durability| *durability == Durability::Off).is_some() {
        unusable.push(
            "`Durability::Off` cannot be used, because a node always stores messages and replies \
             before it acknowledges them; remove the option"
                .to_owned(),
        );
    }
    // `apply_defaults` skips a timeout of zero.
    for (name, timeout) in [
        ("turn_wait", Some(options.turn_wait)),
        ("step_timeout", Some(options.step_timeout)),
        ("shutdown_timeout", Some(options.stop_within)),
        ("handover.ttl", options.handover.ttl.take_if(|ttl| ttl.is_zero())),
    ] {
        if timeout.is_some_and(|timeout| timeout.is_zero()) {
            unusable.push(format!("`{name}` is zero; use a duration greater than zero"));
        }
    }
    unusable
}
