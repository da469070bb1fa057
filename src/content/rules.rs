//! A platform's content rules that a count or a length cannot express.
//!
//! A provider implements [`Rules`] from its platform's documentation. The rules only
//! decide what the platform accepts. [`fit`](fn@super::fit) chooses the fallback.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use super::error::ContentError;
use super::media::{Media, MediaKind};
use super::platform::Platform;
use super::run::Run;
use super::said::{Button, List, Template};

/// The content rules of a platform that a count or a length cannot express. Each method accepts
/// everything by default.
///
/// If a rule rejects a part of a message, the bot uses a fallback, such as a numbered list instead
/// of buttons. Without a fallback, the call that sends the message fails.
///
/// ```
/// use botmesh::content::{Platform, Rules};
///
/// #[derive(Debug)]
/// struct HttpsOnly;
///
/// impl Rules for HttpsOnly {
///     fn accepts_link_button(&self, url: &str) -> bool {
///         url.starts_with("https://")
///     }
/// }
///
/// let platform = Platform::text_only("Acme").links(5).rules(&HttpsOnly);
/// ```
pub trait Rules: Debug + Send + Sync + RefUnwindSafe {
    /// Returns the platform's description for `chat`, if that chat supports less than others.
    fn in_chat(&self, _chat: &str) -> Option<&'static Platform> {
        None
    }

    /// Returns `true` if the platform treats `text` as empty.
    fn is_blank(&self, text: &str) -> bool {
        text.trim().is_empty()
    }

    /// Returns how many of the leading `runs` one message can hold without losing formatting.
    fn runs_max(&self, runs: &[Run]) -> usize {
        runs.len()
    }

    /// Returns how many entities a message can have, if the platform receives formatting as entities
    /// beside the text. Formatting then does not count toward the length.
    fn entities_max(&self) -> Option<usize> {
        None
    }

    /// Returns `true` if formatted text can link to `url`.
    fn accepts_text_link(&self, _url: &str) -> bool {
        true
    }

    /// Returns `true` if a button can link to `url`.
    fn accepts_link_button(&self, _url: &str) -> bool {
        true
    }

    /// Returns `true` if one message can have these buttons.
    fn accepts_buttons(&self, _buttons: &[Button]) -> bool {
        true
    }

    /// Returns `true` if one message can have this list.
    fn accepts_list(&self, _list: &List) -> bool {
        true
    }

    /// Returns `true` if `id` has the form of a message id that can be quoted.
    fn accepts_quote(&self, _id: &str) -> bool {
        true
    }

    /// Returns `true` if the platform identifies received files by their URLs.
    fn file_ids_are_urls(&self) -> bool {
        false
    }

    /// Returns the requirement that `media` fails if it is sent as `kind`.
    fn unmet_requirement(&self, _kind: MediaKind, _media: &Media) -> Option<&'static str> {
        None
    }

    /// Rewrites a template's values into the form that the platform accepts.
    fn adapt_template(&self, _template: &mut Template) -> Result<(), ContentError> {
        Ok(())
    }
}

/// The rules of a platform that has only the limits in its [`Platform`].
#[derive(Debug)]
pub(crate) struct NoRules;

impl Rules for NoRules {}
