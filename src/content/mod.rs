//! What a bot says and hears, besides plain text.
//!
//! A text is a [`Content`] already: whatever takes one takes a `&str` or a `String`.
//!
//! ```
//! use botmesh::{Content, markup};
//!
//! let plan = Content::photo("https://shop.example/plan.png").caption("The tables");
//! let time = Content::text("What time?").buttons(["18:00", "19:00"]);
//! let name = "*Ann*"; // what a user wrote stays text
//! let thanks = markup!("**Booked**, {}. See [the menu](https://shop.example).", name);
//! assert_eq!(thanks.text, "Booked, *Ann*. See the menu.");
//! ```
//!
//! Platforms differ. [`fit`] makes what one of them takes of a content, at the call that says it: a long
//! text in parts, buttons as a numbered list, a file as a link. What cannot be shown at all is refused
//! there, by a [`ContentError`] that names platform, kind and bound.

mod error;
mod fit;
mod markup;
mod media;
mod platform;
mod received;
mod run;
mod said;
mod split;
mod words;

pub use error::ContentError;
pub use fit::fit;
pub use markup::placeholders;
pub(crate) use media::mime_of;
pub use media::{Media, MediaKind, Source, StoredFile};
#[cfg(any(feature = "discord", feature = "email", feature = "meta"))]
pub(crate) use platform::MEDIA;
pub use platform::{Bound, Kind, Platform, Support, Unit};
pub use received::{Choice, File, Received};
pub use run::Run;
pub use said::{
    Button, Change, Contact, Content, ID_BYTES_MAX, List, Location, Native, Row, Section, Template,
};
pub(crate) use words::word;
pub use words::{is_same_word, simplified};
