//! Chooses the form in which a platform receives an attachment.
//!
//! The attachment keeps its kind if the platform accepts it. Otherwise it becomes a more general
//! kind, such as a document, or a link in the text. An upload without any such form is an error.

use super::Fitting;
use crate::content::{Bound, ContentError, Kind, Media, MediaKind, Unit, url};

/// WhatsApp's limit on file names. It is the lowest of all platforms, and suits file systems too.
const NAME_BYTES_MAX: usize = 240;
/// The longest extension that is preserved when a file name is truncated.
const EXTENSION_BYTES_MAX: usize = 16;

impl Fitting<'_> {
    pub(super) fn attachment(&mut self) -> Result<(), ContentError> {
        let Some(mut media) = self.content.media.take() else { return Ok(()) };
        media.name = media.name.as_deref().and_then(safe_name);
        if self.platform.rules.file_ids_are_urls()
            && let Some(id) = media.id.take_if(|id| url::host(id).is_ok())
        {
            media.url = Some(id);
        }
        let Err(error) = self.accepts(media.kind, &media) else {
            self.content.media = Some(media);
            return Ok(());
        };
        let is_supported = !matches!(error, ContentError::Unsupported { .. });
        let kinds = if is_supported { fallbacks(&media) } else { &[] };
        match (kinds.iter().find(|kind| self.accepts(**kind, &media).is_ok()), &media.url) {
            (Some(&kind), _) => self.content.media = Some(Media { kind, ..media }),
            (None, Some(url)) => self.link_line(media.name.as_deref(), url),
            (None, None) => return Err(error),
        }
        Ok(())
    }

    /// Checks whether the platform accepts `media` if it is sent as `sent_as`.
    fn accepts(&self, sent_as: MediaKind, media: &Media) -> Result<(), ContentError> {
        let (kind, platform) = (Kind::of(sent_as), || self.platform.name.clone());
        let max = self.platform.file_max(kind);
        let is_supported = if media.is_file() { max.is_some() } else { self.shows(kind) };
        if !is_supported {
            return Err(self.unsupported(kind, "send it as a URL instead"));
        }
        if let (Some(file), Some(max)) = (&media.file, max)
            && file.bytes > max
        {
            let bytes = file.bytes;
            return Err(ContentError::LargeFile { platform: platform(), kind, bytes, max });
        }
        let Some(requirement) = self.platform.rules.unmet_requirement(sent_as, media) else {
            return Ok(());
        };
        let mime = media.known_type().unwrap_or_else(|| "unknown type".to_owned());
        Err(ContentError::FileFormat { platform: platform(), kind, mime, requirement })
    }
}

/// Returns the other kinds that `media` can be sent as, best first.
fn fallbacks(media: &Media) -> &'static [MediaKind] {
    // A file id is valid for one kind only. Text that was passed as an image or a recording is a
    // mistake, such as a downloaded error page, so the author should get an error.
    if media.id.is_some() || media.known_type().is_some_and(|mime| mime.starts_with("text/")) {
        return &[];
    }
    match media.kind {
        MediaKind::Sticker => &[MediaKind::Photo, MediaKind::Document],
        MediaKind::Voice => &[MediaKind::Audio, MediaKind::Document],
        MediaKind::Photo | MediaKind::Video | MediaKind::Audio => &[MediaKind::Document],
        MediaKind::Document => &[],
    }
}

/// Returns a file name that every platform accepts, or `None` if `name` is blank.
fn safe_name(name: &str) -> Option<String> {
    let name = name.trim().replace(|c: char| c.is_control() || c == '/' || c == '\\', "_");
    if name.len() <= NAME_BYTES_MAX {
        return (!name.is_empty()).then_some(name);
    }
    let dot = name.rfind('.').filter(|dot| name.len() - dot <= EXTENSION_BYTES_MAX);
    let (stem, extension) = name.split_at(dot.unwrap_or(name.len()));
    Some(Bound::new(NAME_BYTES_MAX - extension.len(), Unit::Bytes).cut(stem) + extension)
}
