//! Lists the effective settings with their sources, and hides the secrets among them.

use reqwest::Url;
use serde_json::{Map, Value, json};

use crate::cli::client::pretty;
use crate::cli::frame::{Entry, Program};
use crate::cli::node_bot::Draft;
use crate::cli::output::escape_line;
use crate::cli::{help, secret};
use crate::config::{self, Beginning, HostPort, KEYS, Key, Layers, Place, Settings};
use crate::redact::redact;

const HIDDEN: &str = "***";
/// A setting whose name has one of these endings is a secret.
const SECRET_ENDINGS: [&str; 4] = ["secret", "token", "password", "headers"];
/// The provider settings that are not secret. All others are hidden, so that a new one cannot leak.
const PUBLIC_PROVIDER_SETTINGS: &[&str] = &[
    "account",
    "address",
    "agent",
    "base_url",
    "channel_posts",
    "command_prefix",
    "drafts",
    "encryption_notice",
    "files_from",
    "files_from_inside",
    "files_from_private",
    "homeserver",
    "imap",
    "invitations_from",
    "kind",
    "mailbox",
    "name",
    "notices",
    "per_minute",
    "per_second",
    "reply_url",
    "signature_header",
    "signing",
    "smtp",
    "threads",
    "user",
    "webhook",
];
/// A longer value does not widen its column.
const VALUE_WIDTH_MAX: usize = 40;

enum Source {
    Default,
    /// An option that the program sets in code.
    Program,
    Given(Place),
}

struct Row {
    name: String,
    /// `None` if the setting has no value.
    value: Option<String>,
    source: Source,
}

/// The effective settings. It never holds a secret.
pub(super) struct Report {
    rows: Vec<Row>,
    /// The `botmesh` binary has no author whose options could replace a default.
    has_author: bool,
}

impl Report {
    /// Lists the given values and the documented defaults.
    pub(super) fn new(layers: &Layers, program: &Program) -> Self {
        let keys = KEYS.iter().filter(|key| help::applies(key, program) || layers.is_set(key.name));
        let mut rows: Vec<Row> = keys.map(|key| setting(key, layers)).collect();
        for table in layers.providers() {
            rows.extend(table.entries().map(|(name, text, place)| {
                let is_public = PUBLIC_PROVIDER_SETTINGS.contains(&name)
                    || name.ends_with("_file")
                    || name.ends_with("_env");
                Row {
                    name: format!("providers.{}.{name}", table.id),
                    value: Some(shown(text, !is_public)),
                    source: Source::Given(place.clone()),
                }
            }));
        }
        let mut report = Self { rows, has_author: program.entry != Entry::Binary };
        if let (Some(inline), Some(file)) =
            (layers.place("handler_secret"), layers.place("handler_secret_file"))
        {
            let is_inline = inline.rank() > file.rank();
            report.unset(if is_inline { "handler_secret_file" } else { "handler_secret" });
        }
        if program.handler.is_some() {
            report.set_default("handler_url", "a free port".to_owned());
        }
        report
    }

    /// Fills in the values that depend on the bot's code or on other settings.
    pub(super) fn resolve_bot(&mut self, draft: &mut Draft) {
        let wait = draft.options.takeover.flatten();
        let wait =
            wait.map_or("off".to_owned(), |wait| humantime::format_duration(wait).to_string());
        if draft.has_own_takeover {
            self.set_in_code("takeover", wait);
        } else {
            self.set_default("takeover", wait);
        }
        if draft.builder.has_signal_token() {
            self.set_in_code("signal_token", HIDDEN.to_owned());
        }
        let page = draft.builder.page_mut();
        if let Some(title) = &page.title {
            self.set_in_code("webchat_title", title.clone());
        }
        if page.upload_bytes > 0 {
            self.set_in_code("webchat_uploads", size(page.upload_bytes));
        }
        for (key, quota) in [
            ("webchat_uploads_per_visitor", page.visitor_bytes),
            ("webchat_uploads_total", page.total_bytes),
        ] {
            if let Some(bytes) = quota {
                self.set_in_code(key, if bytes == 0 { "off".to_owned() } else { size(bytes) });
            }
        }
        if let Some(sites) = &page.embedders {
            let sites = if sites.is_empty() { "off".to_owned() } else { sites.join(",") };
            self.set_in_code("webchat_embed", sites);
        }
    }

    /// Fills in the values that depend on the machine, the program or other settings.
    pub(super) fn resolve_node(&mut self, settings: &Settings, name: &str, advertise: &HostPort) {
        self.set_default("name", name.to_owned());
        self.set_default("advertise", advertise.to_string());
        self.set_default("secret_file", secret::path(settings).display().to_string());
        self.set_default("demo_webhook", settings.demo_webhook.to_string());
        for (key, timeout) in [
            ("turn_wait", settings.turn_wait),
            ("step_timeout", settings.settle),
            ("shutdown_timeout", settings.stop_within),
        ] {
            self.set_in_code(key, humantime::format_duration(timeout).to_string());
        }
        self.set_in_code("sticky", settings.sticky.to_string());
        // A source with a higher precedence overrides the other ways to start.
        let in_effect: &[&str] = match settings.beginning {
            Beginning::Bootstrap => &["bootstrap"],
            Beginning::Join(_) => &["join"],
            Beginning::Expect(..) => &["bootstrap_expect", "peers"],
            Beginning::Member => return,
        };
        let ways = ["bootstrap", "join", "bootstrap_expect", "peers"];
        ways.into_iter().filter(|key| !in_effect.contains(key)).for_each(|key| self.unset(key));
    }

    /// Returns the row of a setting that the operator has not set.
    fn unset_row(&mut self, key: &str) -> Option<&mut Row> {
        self.rows.iter_mut().find(|row| row.name == key && matches!(row.source, Source::Default))
    }

    fn set_default(&mut self, key: &str, value: String) {
        if let Some(row) = self.unset_row(key) {
            row.value = Some(value);
        }
    }

    fn set_in_code(&mut self, key: &str, value: String) {
        let source = if self.has_author { Source::Program } else { Source::Default };
        if let Some(row) = self.unset_row(key).filter(|row| row.value.as_ref() != Some(&value)) {
            (row.value, row.source) = (Some(value), source);
        }
    }

    /// Shows the default of a setting that another setting overrides.
    fn unset(&mut self, key: &str) {
        let row = self.rows.iter_mut().find(|row| row.name == key);
        if let (Some(row), Some(key)) = (row, config::find(key)) {
            *row = default(key);
        }
    }

    pub(super) fn to_text(&self) -> String {
        let cells = self.rows.iter().map(|Row { name, value, source }| {
            let source = match source {
                Source::Default => "default".to_owned(),
                Source::Program => "program".to_owned(),
                Source::Given(place @ Place::Line(..)) => format!("file {place}"),
                Source::Given(place) => place.to_string(),
            };
            [name.as_str(), value.as_deref().unwrap_or("none"), source.as_str()].map(escape_line)
        });
        let header = ["SETTING", "VALUE", "SOURCE"].map(str::to_owned);
        let cells: Vec<[String; 3]> = std::iter::once(header).chain(cells).collect();
        let width = |column: usize| {
            let widths = cells.iter().map(|row| row[column].chars().count());
            widths.filter(|width| column == 0 || *width <= VALUE_WIDTH_MAX).max().unwrap_or(0)
        };
        let (names, values) = (width(0), width(1));
        let line = |[name, value, source]: &[String; 3]| {
            format!("{name:<names$}  {value:<values$}  {source}")
        };
        cells.iter().map(line).collect::<Vec<_>>().join("\n") + "\n\nthe configuration is valid"
    }

    pub(super) fn to_json(&self) -> String {
        let entry = |Row { name, value, source }: &Row| {
            let entry = match source {
                Source::Default => json!({ "value": value, "source": "default" }),
                Source::Program => json!({ "value": value, "source": "program" }),
                Source::Given(Place::Line(file, line)) => {
                    let file = file.to_string_lossy();
                    json!({ "value": value, "source": "file", "file": file, "line": line })
                }
                Source::Given(Place::Variable(variable)) => {
                    json!({ "value": value, "source": "environment", "variable": variable })
                }
                Source::Given(Place::Flag(flag)) => {
                    json!({ "value": value, "source": "flag", "flag": flag })
                }
            };
            (name.clone(), entry)
        };
        pretty(&json!({ "settings": self.rows.iter().map(entry).collect::<Map<String, Value>>() }))
    }
}

fn default(key: &Key) -> Row {
    let value = (key.default != "none").then(|| key.default.to_owned());
    Row { name: key.name.to_owned(), value, source: Source::Default }
}

fn setting(key: &Key, layers: &Layers) -> Row {
    let Some((text, mut place)) = layers.effective(key.name) else { return default(key) };
    if let Place::Flag(flag) = &mut place
        && (key.default, text) == ("true", "false")
    {
        *flag = flag.replacen("--", "--no-", 1);
    }
    let is_secret = SECRET_ENDINGS.iter().any(|ending| key.name.ends_with(ending));
    Row { value: Some(shown(text, is_secret)), source: Source::Given(place), ..default(key) }
}

/// Hides a secret entirely, and the credentials and query of a URL.
fn shown(text: &str, is_secret: bool) -> String {
    // The URL parser also accepts `http:user:password@host`.
    let is_url =
        |part: &str| part.contains("://") || Url::parse(part).is_ok_and(|url| url.has_host());
    if is_secret {
        HIDDEN.to_owned()
    } else if is_url(text) || text.split(',').any(is_url) {
        redact(text)
    } else {
        text.to_owned()
    }
}

/// Formats a size as it would be written in the settings.
fn size(bytes: u64) -> String {
    let unit =
        [("MiB", 20), ("KiB", 10)].into_iter().find(|(_, shift)| bytes.trailing_zeros() >= *shift);
    unit.map_or(format!("{bytes}B"), |(unit, shift)| format!("{}{unit}", bytes >> shift))
}
