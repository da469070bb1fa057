//! The rules of WhatsApp, Messenger and Instagram for buttons, lists, files and templates.

use std::collections::HashSet;
use std::sync::LazyLock;

use super::Surface;
use super::identity::GROUP;
use crate::content::{
    Bound, Button, ContentError, List, Media, MediaKind, Platform, Rules, Template, Unit,
};

/// The length of a row's description.
pub(super) const DESCRIPTION: Bound = Bound::new(72, Unit::Characters);
/// The length of a section's or a row's title.
pub(super) const TITLE: Bound = Bound::new(24, Unit::Characters);
/// The length of a button's title.
pub(super) const BUTTON: Bound = Bound::new(20, Unit::Characters);

const TEMPLATE_NAME_MAX: usize = 512;
/// The length of a template's body after its parameters are filled in.
const TEMPLATE_BODY_MAX: usize = 1_024;
const STATIC_STICKER_BYTES_MAX: u64 = 100 << 10;

const DOCUMENT_TYPES: [&str; 8] = [
    "text/plain",
    "application/pdf",
    "application/msword",
    "application/vnd.ms-excel",
    "application/vnd.ms-powerpoint",
    "application/vnd.openxmlformats-officedocument.wordprocessingml.document",
    "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
    "application/vnd.openxmlformats-officedocument.presentationml.presentation",
];

/// WhatsApp in a group, which supports only text, media and templates.
static WHATSAPP_GROUP: LazyLock<Platform> =
    LazyLock::new(|| Surface::WhatsApp.platform().without_interactive_content());

/// Returns the MIME type under which WhatsApp accepts an upload. It knows one type for all text.
pub(super) fn upload_type(media: &Media) -> String {
    match media.known_type() {
        Some(mime) if mime.starts_with("text/") || mime == "application/json" => {
            "text/plain".to_owned()
        }
        known => known.unwrap_or_else(|| media.mime().to_owned()),
    }
}

#[derive(Debug)]
pub(super) struct WhatsAppRules;

impl Rules for WhatsAppRules {
    fn in_chat(&self, chat: &str) -> Option<&'static Platform> {
        let (_account, user) = chat.split_once('/')?;
        user.starts_with(GROUP).then(|| &*WHATSAPP_GROUP)
    }

    fn accepts_buttons(&self, buttons: &[Button]) -> bool {
        let mut titles = HashSet::new();
        buttons.iter().all(|Button { id, title, .. }| {
            titles.insert(title.trim()) && !has_markup(title) && id.trim() == id
        })
    }

    fn accepts_list(&self, list: &List) -> bool {
        // Section titles and descriptions are truncated, which must not make two rows look alike.
        let mut shown = HashSet::new();
        !has_markup(&list.opener)
            && list.sections.iter().all(|section| {
                let heading = TITLE.cut(&section.title);
                !has_markup(&heading)
                    && section.rows.iter().all(|row| {
                        let description = DESCRIPTION.cut(row.description.as_deref().unwrap_or(""));
                        !has_markup(&row.title)
                            && !has_markup(&description)
                            && row.id.trim() == row.id
                            && shown.insert((heading.clone(), row.title.trim(), description))
                    })
            })
    }

    fn unmet_requirement(&self, kind: MediaKind, media: &Media) -> Option<&'static str> {
        let details = media.details();
        let bytes = media.file.as_ref().map_or(0, |file| file.bytes);
        let (types, requirement): (&[&str], _) = match kind {
            MediaKind::Photo if details.unusual_color => {
                return Some("a photo must be RGB or RGBA, with up to 8 bits per channel");
            }
            MediaKind::Photo => (&["image/jpeg", "image/png"], "a photo must be JPEG or PNG"),
            MediaKind::Video => (&["video/mp4", "video/3gpp"], "a video must be MP4 or 3GP"),
            MediaKind::Audio | MediaKind::Voice if details.other_than_opus => {
                return Some("Ogg audio must use Opus");
            }
            MediaKind::Audio => (
                &["audio/aac", "audio/amr", "audio/mpeg", "audio/mp4", "audio/ogg"],
                "audio must be AAC, AMR, MP3, M4A or Ogg Opus",
            ),
            MediaKind::Voice => (&["audio/ogg"], "a voice message must be Ogg Opus"),
            MediaKind::Document if media.is_file() && upload_type(media) == "text/plain" => {
                return None;
            }
            MediaKind::Document => (
                &DOCUMENT_TYPES,
                "a document must be PDF, plain text, or a Word, Excel or PowerPoint file",
            ),
            MediaKind::Sticker if media.is_none_of(&["image/webp"]) => {
                return Some("a sticker must be WebP");
            }
            MediaKind::Sticker if bytes > STATIC_STICKER_BYTES_MAX && !details.animated => {
                return Some("a static sticker must not exceed 100 KiB");
            }
            MediaKind::Sticker => {
                let is_other_size = details.pixels.is_some_and(|pixels| pixels != (512, 512));
                return is_other_size.then_some("a sticker must be 512 by 512 pixels");
            }
        };
        media.is_none_of(types).then_some(requirement)
    }

    fn adapt_template(&self, template: &mut Template) -> Result<(), ContentError> {
        let platform = || "WhatsApp".to_owned();
        let invalid = |what, value: &str, fix| ContentError::Invalid {
            platform: platform(),
            what,
            value: value.to_owned(),
            fix,
        };
        let name = &template.name;
        let in_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
        if !(1..=TEMPLATE_NAME_MAX).contains(&name.len()) || !name.chars().all(in_name) {
            let fix = "use 1 to 512 lowercase letters, digits and underscores";
            return Err(invalid("template name", name, fix));
        }
        template.language = language_code(&template.language).ok_or_else(|| {
            invalid("template language", &template.language, "use a code such as en or pt_BR")
        })?;
        let mut given = 0;
        for parameter in &mut template.parameters {
            if parameter.trim().is_empty() {
                let fix = "pass a value that is not blank, such as \"-\"";
                return Err(invalid("template parameter", parameter.as_str(), fix));
            }
            if parameter.contains(['\n', '\r', '\t']) || parameter.contains("     ") {
                *parameter = parameter.split_whitespace().collect::<Vec<_>>().join(" ");
            }
            given += parameter.chars().count();
        }
        if given > TEMPLATE_BODY_MAX {
            let (what, max) = ("the text of a template's parameters", TEMPLATE_BODY_MAX);
            let unit = Unit::Characters;
            return Err(ContentError::TooLong { platform: platform(), what, given, max, unit });
        }
        Ok(())
    }
}

/// Converts a language tag such as `pt-br` to WhatsApp's form, `pt_BR`.
fn language_code(tag: &str) -> Option<String> {
    let is_code =
        |code: &str| matches!(code.len(), 2 | 3) && code.chars().all(|c| c.is_ascii_alphabetic());
    match tag.split_once(['_', '-']) {
        None => is_code(tag).then(|| tag.to_ascii_lowercase()),
        Some((language, region)) => (is_code(language) && is_code(region))
            .then(|| format!("{}_{}", language.to_ascii_lowercase(), region.to_ascii_uppercase())),
    }
}

/// Returns `true` if `label` contains WhatsApp's formatting syntax, which buttons and lists reject.
fn has_markup(label: &str) -> bool {
    ['*', '_', '~', '`'].into_iter().any(|mark| {
        let mut marks = label.match_indices(mark).map(|(at, _)| at);
        let opens = |at: &usize| {
            !label[..*at].ends_with(char::is_alphanumeric)
                && !label[at + 1..].starts_with(char::is_whitespace)
        };
        marks.find(opens).is_some() && marks.next().is_some()
    })
}

#[derive(Debug)]
pub(super) struct MessengerRules;

impl Rules for MessengerRules {
    fn file_ids_are_urls(&self) -> bool {
        true
    }
}

#[derive(Debug)]
pub(super) struct InstagramRules;

impl Rules for InstagramRules {
    fn file_ids_are_urls(&self) -> bool {
        true
    }

    fn unmet_requirement(&self, kind: MediaKind, media: &Media) -> Option<&'static str> {
        let (types, requirement): (&[&str], _) = match kind {
            MediaKind::Photo => {
                (&["image/jpeg", "image/png", "image/gif"], "a photo must be JPEG, PNG or GIF")
            }
            MediaKind::Video => (
                &["video/mp4", "video/ogg", "video/x-msvideo", "video/quicktime", "video/webm"],
                "a video must be MP4, Ogg, AVI, MOV or WebM",
            ),
            MediaKind::Audio | MediaKind::Voice => {
                (&["audio/aac", "audio/mp4", "audio/wav"], "audio must be AAC, M4A or WAV")
            }
            MediaKind::Document | MediaKind::Sticker => return None,
        };
        media.is_none_of(types).then_some(requirement)
    }
}
