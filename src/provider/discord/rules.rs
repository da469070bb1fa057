//! Discord's rules for links, embedded images and quotes.

use crate::content::{Media, MediaKind, Rules, has_qualified_host};

const BUTTON_URL_CHARS_MAX: usize = 512;
const EMBED_URL_CHARS_MAX: usize = 2_048;
/// An embed with an image of any other type is displayed empty.
const EMBED_TYPES: [&str; 5] = ["image/jpeg", "image/png", "image/webp", "image/gif", "image/avif"];

#[derive(Debug)]
pub(super) struct DiscordRules;

impl Rules for DiscordRules {
    fn accepts_link_button(&self, url: &str) -> bool {
        url.chars().count() <= BUTTON_URL_CHARS_MAX && has_qualified_host(url)
    }

    fn accepts_quote(&self, id: &str) -> bool {
        id.parse::<u64>().is_ok()
    }

    fn file_ids_are_urls(&self) -> bool {
        true
    }

    fn unmet_requirement(&self, _kind: MediaKind, media: &Media) -> Option<&'static str> {
        match &media.url {
            _ if media.is_file() => None,
            None => Some("the platform has no file ids, so a file must be uploaded or have a URL"),
            Some(url) if url.chars().count() > EMBED_URL_CHARS_MAX || !has_qualified_host(url) => {
                Some("an image's URL must have a domain and at most 2,048 characters")
            }
            Some(_) if media.is_none_of(&EMBED_TYPES) => {
                Some("an image sent by URL must be JPEG, PNG, WebP, GIF or AVIF")
            }
            Some(_) => None,
        }
    }
}
