//! Describes outgoing files: the formats that WhatsApp's apps can show, and the message that refers to an upload.
//!
//! The server sees only ciphertext, so it accepts a file in any format, and the recipient's app then fails to open
//! it. The [`Rules`] therefore send every other format as a document.

use whatsapp_rust::buffa::MessageField;
use whatsapp_rust::media::{self, AudioOptions, DocumentOptions, ImageOptions, VideoOptions};
use whatsapp_rust::upload::UploadResponse;
use whatsapp_rust::wacore::download::MediaType;
use whatsapp_rust::waproto::whatsapp as wa;

use super::playback::Playback;
use crate::content::{Kind, Media, MediaKind, Platform, Rules, Unit};

/// The longest text that WhatsApp's own clients send.
const TEXT_MAX: usize = 65_536;
const CAPTION_MAX: usize = 1_024;
const MEDIA_BYTES_MAX: u64 = 16 << 20;
const DOCUMENT_BYTES_MAX: u64 = 2 << 30;
const STICKER_BYTES_MAX: u64 = 500 << 10;

/// Returns the content that a linked device can send. WhatsApp does not download URLs, so they are sent as links.
pub(super) fn platform() -> Platform {
    Platform::text_only("WhatsApp as a linked device")
        .text_max(TEXT_MAX, Unit::Characters)
        .caption_max(CAPTION_MAX, Unit::Characters)
        .native(&[Kind::Markup])
        .files(&[Kind::Photo, Kind::Video, Kind::Audio, Kind::Voice], MEDIA_BYTES_MAX)
        .files(&[Kind::Document], DOCUMENT_BYTES_MAX)
        .files(&[Kind::Sticker], STICKER_BYTES_MAX)
        .without_caption(&[Kind::Audio, Kind::Voice, Kind::Sticker])
        .rules(&Formats)
}

#[derive(Debug)]
struct Formats;

impl Rules for Formats {
    fn unmet_requirement(&self, kind: MediaKind, media: &Media) -> Option<&'static str> {
        let details = media.details();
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
            MediaKind::Sticker => (&["image/webp"], "a sticker must be WebP"),
            MediaKind::Document => return None,
        };
        media.is_none_of(types).then_some(requirement)
    }
}

/// Returns the type from which a file's encryption keys are derived.
pub(super) fn media_type(kind: MediaKind) -> MediaType {
    match kind {
        MediaKind::Photo => MediaType::Image,
        MediaKind::Video => MediaType::Video,
        MediaKind::Audio | MediaKind::Voice => MediaType::Audio,
        MediaKind::Document => MediaType::Document,
        MediaKind::Sticker => MediaType::Sticker,
    }
}

/// Builds the message that shows an uploaded file.
///
/// The apps draw a message before they download its file. Without dimensions they show a square, and without a
/// duration they show 0:00.
pub(super) fn message(file: &Media, upload: UploadResponse, caption: String) -> wa::Message {
    let caption = Some(caption).filter(|caption| !caption.is_empty());
    let mimetype = Some(mime_type(file));
    let playback = || file.bytes().map(|bytes| Playback::of(bytes)).unwrap_or_default();
    let details = file.details();
    match file.kind {
        MediaKind::Photo => {
            let options = ImageOptions { caption, mimetype, ..Default::default() };
            let mut message = media::image_message(upload, options);
            if let Some(image) = message.image_message.as_option_mut() {
                (image.width, image.height) = details.pixels.unzip();
            }
            message
        }
        MediaKind::Video => {
            let Playback { seconds: duration_seconds, pixels } = playback();
            let options =
                VideoOptions { caption, mimetype, duration_seconds, ..Default::default() };
            let mut message = media::video_message(upload, options);
            if let Some(video) = message.video_message.as_option_mut() {
                (video.width, video.height) = pixels.unzip();
            }
            message
        }
        MediaKind::Audio | MediaKind::Voice => {
            let (duration_seconds, ptt) = (playback().seconds, Some(file.kind == MediaKind::Voice));
            let options = AudioOptions { mimetype, duration_seconds, ptt, ..Default::default() };
            media::audio_message(upload, options)
        }
        MediaKind::Document => {
            let (file_name, title) = (Some(file.file_name()), Some(file.file_name()));
            let options =
                DocumentOptions { mimetype, file_name, title, caption, ..Default::default() };
            media::document_message(upload, options)
        }
        MediaKind::Sticker => {
            let (width, height) = details.pixels.unzip();
            let sticker = wa::message::StickerMessage {
                url: Some(upload.url),
                direct_path: Some(upload.direct_path),
                media_key: Some(upload.media_key.to_vec()),
                media_key_timestamp: Some(upload.media_key_timestamp),
                file_sha256: Some(upload.file_sha256.to_vec()),
                file_enc_sha256: Some(upload.file_enc_sha256.to_vec()),
                file_length: Some(upload.file_length),
                is_animated: Some(details.animated),
                mimetype,
                width,
                height,
                ..Default::default()
            };
            wa::Message { sticker_message: MessageField::some(sticker), ..Default::default() }
        }
    }
}

/// Returns the MIME type in the spelling that the apps expect.
fn mime_type(file: &Media) -> String {
    let mime = file.known_type().unwrap_or_else(|| file.mime().to_owned());
    if mime == "audio/ogg" && file.kind != MediaKind::Document {
        // Phones do not play Ogg audio without this parameter.
        return "audio/ogg; codecs=opus".to_owned();
    }
    mime
}
