//! Rich message content: formatted text, attachments, buttons, lists and more.
//!
//! Every method that accepts [`Content`] also accepts a `&str` or `String`.
//!
//! ```
//! use botmesh::{Content, markup};
//!
//! let plan = Content::photo("https://shop.example/plan.png").caption("The tables");
//! let time = Content::text("What time?").buttons(["18:00", "19:00"]);
//! let name = "*Ann*"; // user input is never parsed as markup
//! let thanks = markup!("**Booked**, {}. See [the menu](https://shop.example).", name);
//! assert_eq!(thanks.text, "Booked, *Ann*. See the menu.");
//! ```
//!
//! Platforms support different content. When you send a message, the bot adapts it with
//! [`fit`](fn@fit): it splits long text and, if necessary, turns buttons into a numbered list or a
//! file into a link. If there is no fallback, the call returns a [`ContentError`] that names the
//! platform, content kind and limit.

mod addressing;
mod bound;
pub(crate) mod characters;
mod enclosed;
mod error;
mod file_details;
mod file_type;
mod fit;
mod kind;
mod markdown;
mod markup;
mod media;
mod part;
mod platform;
pub(crate) mod positions;
mod received;
mod rules;
mod run;
mod said;
mod split;
pub(crate) mod taps;
mod url;
mod words;

pub use bound::{Bound, Unit};
pub use error::ContentError;
pub(crate) use file_type::mime_of;
pub use fit::fit;
pub use kind::Kind;
pub use markup::placeholders;
pub use media::{Media, MediaKind, Source, StoredFile};
pub(crate) use part::Part;
pub use platform::{Platform, Support};
pub use received::{Choice, File, Received};
pub use rules::Rules;
pub use run::Run;
pub use said::{
    Button, Change, Contact, Content, ID_BYTES_MAX, List, Location, Native, Row, Section, Template,
};
pub use url::has_qualified_host;
pub(crate) use words::{Word, folded, matching_titles, word};
pub use words::{is_same_word, simplified};
