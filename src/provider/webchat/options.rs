//! The title of the chat page, who may embed it, and whether it accepts files.

use super::quota::CHARGE_MIN;

/// The highest limit that [`ChatPage::uploads`] accepts.
pub(super) const UPLOAD_BYTES_MAX: u64 = 20 << 20;
const TITLE_CHARS_MAX: usize = 100;

/// Options for the built-in chat page. Pass them to [`BotBuilder::chat_page`](crate::BotBuilder::chat_page).
///
/// ```
/// use botmesh::provider::webchat::ChatPage;
///
/// let page = ChatPage::new().title("Kettle Shop").uploads(5 << 20).embed_on(["https://shop.example"]);
/// let bot = botmesh::Bot::builder().chat_page(page);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[must_use]
pub struct ChatPage {
    pub(crate) title: Option<String>,
    pub(crate) upload_bytes: u64,
    /// For both quotas, `None` selects the default of the access mode.
    pub(crate) visitor_bytes: Option<u64>,
    pub(crate) total_bytes: Option<u64>,
    /// `None` allows every site.
    pub(crate) embedders: Option<Vec<String>>,
}

impl ChatPage {
    /// Returns the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the page's title and heading, of at most 100 characters. Defaults to "Chat with the bot".
    pub fn title(mut self, title: impl Into<String>) -> Self {
        self.title = Some(title.into());
        self
    }

    /// Lets visitors send files of at most `bytes_max` bytes each, up to 20 MiB. Handlers read them with
    /// [`Ctx::media`](crate::Ctx::media). Defaults to zero, which turns uploads off.
    pub fn uploads(mut self, bytes_max: u64) -> Self {
        self.upload_bytes = bytes_max;
        self
    }

    /// Limits the bytes that one visitor can upload in a day, and the total size of the stored uploads. Zero means no
    /// limit. Defaults to 200 MiB and 2 GiB for a signed page, and to no limits for an open one.
    pub fn upload_quotas(mut self, per_visitor: u64, total: u64) -> Self {
        (self.visitor_bytes, self.total_bytes) = (Some(per_visitor), Some(total));
        self
    }

    /// Sets the other sites that may embed the page, such as `https://shop.example` or `https://*.shop.example`.
    /// With an empty list, only the page's own origin may embed it. By default, any site may.
    pub fn embed_on<O: Into<String>>(mut self, origins: impl IntoIterator<Item = O>) -> Self {
        self.embedders = Some(origins.into_iter().map(Into::into).collect());
        self
    }

    /// Returns the invalid value and the fix for each invalid option.
    pub(crate) fn faults(&self) -> Vec<(String, &'static str)> {
        let quoted = |text: &str| format!("{:?}", text.chars().take(120).collect::<String>());
        let mut faults = Vec::new();
        if let Some(title) = &self.title
            && (title.trim().is_empty() || title.chars().count() > TITLE_CHARS_MAX)
        {
            let given = format!("given the title {}", quoted(title));
            faults.push((given, "use a title of 1 to 100 characters"));
        }
        if self.upload_bytes > UPLOAD_BYTES_MAX {
            let given = format!("given an upload limit of {} bytes", self.upload_bytes);
            faults.push((given, "use at most 20 MiB"));
        }
        for quota in [self.visitor_bytes, self.total_bytes].into_iter().flatten() {
            if (1..self.upload_bytes.max(CHARGE_MIN)).contains(&quota) {
                let given = format!("given an upload quota of {quota} bytes");
                faults
                    .push((given, "use at least 64 KiB, and at least the size limit of one file"));
            }
        }
        for origin in self.embedders.iter().flatten().filter(|origin| !is_origin(origin)) {
            let given = format!("given the origin {}", quoted(origin));
            faults.push((given, "use http(s)://host[:port] without a path"));
        }
        faults
    }
}

/// Returns `true` for a source of `frame-ancestors`, which must not be able to end the directive.
fn is_origin(text: &str) -> bool {
    let Some(rest) = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://")) else {
        return false;
    };
    let rest = rest.strip_suffix('/').unwrap_or(rest);
    let (host, port) = rest.split_once(':').unwrap_or((rest, "1"));
    let is_label = |label: &str| {
        !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    host.strip_prefix("*.").unwrap_or(host).split('.').all(is_label) && port.parse::<u16>().is_ok()
}
