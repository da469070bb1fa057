//! The Bot API's rules for text, buttons and files.

use crate::content::taps::TOKEN_BYTES;
use crate::content::{Button, ID_BYTES_MAX, Media, MediaKind, Rules, Run, has_qualified_host};

/// Telegram silently ignores any further entities of a message, including links.
const ENTITIES_MAX: usize = 100;
/// The size limit of a keyboard. Telegram does not document the exact value, which is about 10 kB.
const KEYBOARD_BYTES_MAX: usize = 9_000;
/// The size of a button, without its strings.
const BUTTON_BYTES: usize = 32;

#[derive(Debug)]
pub(super) struct TelegramRules;

impl Rules for TelegramRules {
    /// Telegram removes invisible characters before it checks whether a text is empty.
    fn is_blank(&self, text: &str) -> bool {
        text.chars().all(|c| {
            c.is_whitespace()
                || c.is_control()
                || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}')
                || matches!(c, '\u{180e}' | '\u{2800}' | '\u{feff}' | '\u{fffc}')
        })
    }

    fn runs_max(&self, runs: &[Run]) -> usize {
        let mut entities = 0;
        let fits = |run: &&Run| {
            let styles = [run.bold, run.italic, run.code, run.link.is_some()];
            entities += styles.into_iter().filter(|on| *on).count();
            entities <= ENTITIES_MAX
        };
        runs.iter().take_while(fits).count()
    }

    fn entities_max(&self) -> Option<usize> {
        Some(ENTITIES_MAX)
    }

    fn accepts_text_link(&self, url: &str) -> bool {
        url.starts_with("tg://") || self.accepts_link_button(url)
    }

    fn accepts_link_button(&self, url: &str) -> bool {
        has_qualified_host(url)
    }

    fn accepts_buttons(&self, buttons: &[Button]) -> bool {
        let bytes = |button: &Button| {
            let id = (button.id.len() + TOKEN_BYTES).min(ID_BYTES_MAX);
            BUTTON_BYTES + button.title.len() + button.url.as_ref().map_or(id, String::len)
        };
        buttons.iter().map(bytes).sum::<usize>() <= KEYBOARD_BYTES_MAX
            && !buttons.iter().any(|button| self.is_blank(&button.title))
    }

    fn unmet_requirement(&self, kind: MediaKind, media: &Media) -> Option<&'static str> {
        let (is_upload, details) = (media.is_file(), media.details());
        let (types, requirement): (&[&str], _) = match kind {
            MediaKind::Photo if details.pixels.is_some_and(is_out_of_shape) => {
                return Some(
                    "width and height must total at most 10,000 pixels, with an aspect \
                     ratio of at most 20:1",
                );
            }
            MediaKind::Photo => (
                &["image/jpeg", "image/png", "image/webp", "image/gif", "image/bmp"],
                "a photo must be JPEG, PNG, WebP, GIF or BMP",
            ),
            MediaKind::Video => (&["video/mp4"], "a video must be MP4"),
            MediaKind::Audio => (&["audio/mpeg", "audio/mp4"], "audio must be MP3 or M4A"),
            MediaKind::Voice if details.other_than_opus => return Some("Ogg audio must use Opus"),
            MediaKind::Voice if is_upload => (
                &["audio/ogg", "audio/mpeg", "audio/mp4"],
                "a voice message must be Ogg Opus, MP3 or M4A",
            ),
            MediaKind::Voice => (&["audio/ogg"], "a voice message sent by URL must be Ogg Opus"),
            // An animated sticker (TGS) is a gzip file.
            MediaKind::Sticker if is_upload => (
                &["image/webp", "video/webm", "application/gzip", "application/x-tgsticker"],
                "a sticker must be WebP, TGS or WebM",
            ),
            MediaKind::Sticker => (&["image/webp"], "a sticker sent by URL must be WebP"),
            MediaKind::Document if is_upload => return None,
            MediaKind::Document => (
                &["application/pdf", "application/zip"],
                "a document sent by URL must be PDF or ZIP",
            ),
        };
        media.is_none_of(types).then_some(requirement)
    }
}

fn is_out_of_shape((width, height): (u32, u32)) -> bool {
    let (short, long) = (u64::from(width.min(height)), u64::from(width.max(height)));
    short + long > 10_000 || long > short * 20
}
