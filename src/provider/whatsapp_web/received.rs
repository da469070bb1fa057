//! What a message holds besides its text, and how its file is loaded.
//!
//! A file lies encrypted on WhatsApp's media host; its path and its key come in the message. Both go into the
//! file's id, `PATH#KEY`, so any replica can load it, without the connection.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD as BASE64;
use bytes::Bytes;
use whatsapp_rust::wacore::download::{DownloadUtils, Downloadable};
use whatsapp_rust::waproto::whatsapp as wa;

use crate::content::{Contact, File, Location, MediaKind, Received};
use crate::provider::FileError;
use crate::provider::api_client::ApiClient;

/// Where files are.
pub(super) const MEDIA_URL: &str = "https://mmg.whatsapp.net";
/// What encryption adds to a file at most: a block of padding, and ten bytes that prove it whole.
const OVERHEAD: u64 = 16 + 10;

/// What it holds.
pub(super) fn of(message: &wa::Message) -> Received {
    let held = file(message).map(Received::File);
    let held = held.or_else(|| location(message).map(Received::Location));
    held.or_else(|| contact(message).map(Received::Contact)).unwrap_or(Received::Text)
}

fn file(message: &wa::Message) -> Option<File> {
    let described = |kind, media: &dyn Downloadable, mime: &Option<String>| {
        let key = BASE64.encode(media.media_key().unwrap_or_default());
        let id = format!("{}#{key}", media.direct_path().unwrap_or_default());
        File { mime: mime.clone(), size: media.file_length(), ..File::new(kind, id) }
    };
    if let Some(image) = message.image_message.as_option() {
        return Some(described(MediaKind::Photo, image, &image.mimetype));
    }
    if let Some(video) = message.video_message.as_option().or(message.ptv_message.as_option()) {
        return Some(described(MediaKind::Video, video, &video.mimetype));
    }
    if let Some(audio) = message.audio_message.as_option() {
        let kind = if audio.ptt == Some(true) { MediaKind::Voice } else { MediaKind::Audio };
        return Some(described(kind, audio, &audio.mimetype));
    }
    if let Some(document) = message.document_message.as_option() {
        let file = described(MediaKind::Document, document, &document.mimetype);
        return Some(File { name: document.file_name.clone(), ..file });
    }
    let sticker = message.sticker_message.as_option()?;
    Some(described(MediaKind::Sticker, sticker, &sticker.mimetype))
}

fn location(message: &wa::Message) -> Option<Location> {
    let place = message.location_message.as_option()?;
    let at = Location::at(place.degrees_latitude?, place.degrees_longitude?);
    Some(Location { name: place.name.clone(), address: place.address.clone(), ..at })
}

/// The first, where there are several.
fn contact(message: &wa::Message) -> Option<Contact> {
    let first = || message.contacts_array_message.as_option()?.contacts.first();
    let card = message.contact_message.as_option().or_else(first)?;
    // A line of a vCard: `item1.TEL;waid=431:+43 1`.
    let phone = card.vcard.as_deref().unwrap_or_default().lines().find_map(|line| {
        let (property, value) = line.split_once(':')?;
        let name = property.split(';').next()?.rsplit('.').next()?;
        name.eq_ignore_ascii_case("TEL").then_some(value.trim())
    });
    Some(Contact::new(card.display_name.clone().unwrap_or_default(), phone.unwrap_or_default()))
}

/// Loads a file from the media host at `base`, and decrypts it.
pub(super) async fn load(
    client: &ApiClient,
    base: &str,
    file: &File,
    bytes_max: u64,
) -> Result<Bytes, FileError> {
    let large = || FileError::TooLarge { max: bytes_max };
    let gone = |why: &str| FileError::Gone { why: why.to_owned() };
    if file.size.is_some_and(|size| size > bytes_max) {
        return Err(large());
    }
    // The sender wrote the path: without the slash it could name another host.
    let named = file.id.rsplit_once('#').filter(|(path, _)| path.starts_with('/'));
    let (path, key) = named.ok_or_else(|| gone("the message contains no file location"))?;
    let key = BASE64.decode(key).map_err(|_| gone("the message contains no valid media key"))?;
    let url = format!("{base}{path}");
    let encrypted = match client.load(&url, &[], bytes_max.saturating_add(OVERHEAD)).await {
        Err(FileError::TooLarge { .. }) => return Err(large()),
        loaded => loaded?,
    };
    let kind = super::media::media_type(file.kind);
    let decrypt = move || DownloadUtils::verify_and_decrypt(&encrypted, &key, kind).ok();
    let bytes = crate::env::off_thread(decrypt).await.ok().flatten();
    let bytes =
        bytes.ok_or_else(|| gone("failed to decrypt the file with the message's media key"))?;
    if bytes.len() as u64 > bytes_max { Err(large()) } else { Ok(bytes.into()) }
}
