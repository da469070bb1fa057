//! Pictures, recordings and files, by wherever they are.
//!
//! What an author gives as bytes, or as a file of the machine, is kept by the group beside the log
//! ([`Store::keep_file`](crate::store::Store::keep_file)) before the reply that shows it is recorded; the
//! reply has its name.

use std::fmt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::file_details::FileDetails;
use super::kind::Kind;
use super::{file_type, url};

/// How a platform displays an attachment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MediaKind {
    /// An image, displayed inline.
    Photo,
    /// A video clip.
    Video,
    /// An audio file, such as music.
    Audio,
    /// A recorded voice message.
    Voice,
    /// A file of any type.
    Document,
    /// A sticker.
    Sticker,
}

impl Kind {
    /// Returns the content kind that corresponds to a media kind.
    pub fn of(media: MediaKind) -> Self {
        match media {
            MediaKind::Photo => Self::Photo,
            MediaKind::Video => Self::Video,
            MediaKind::Audio => Self::Audio,
            MediaKind::Voice => Self::Voice,
            MediaKind::Document => Self::Document,
            MediaKind::Sticker => Self::Sticker,
        }
    }
}

/// The source of an attachment. A string converts to a URL, a [`Path`] to a local file, and bytes
/// to the file's contents:
///
/// ```
/// use std::path::Path;
///
/// use botmesh::Content;
///
/// let from_url = Content::photo("https://shop.example/plan.png");
/// let from_file = Content::photo(Path::new("plan.png"));
/// let from_bytes = Content::photo(vec![0x89, b'P', b'N', b'G']);
/// ```
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Source {
    /// A publicly accessible URL.
    Url(String),
    /// A local file, which is read by the call that sends it.
    Path(PathBuf),
    /// The file's contents.
    Bytes(Bytes),
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(url) => f.debug_tuple("Url").field(url).finish(),
            Self::Path(path) => f.debug_tuple("Path").field(path).finish(),
            Self::Bytes(bytes) => write!(f, "Bytes({} bytes)", bytes.len()),
        }
    }
}

impl From<&str> for Source {
    fn from(url: &str) -> Self {
        Self::Url(url.to_owned())
    }
}

impl From<&String> for Source {
    fn from(url: &String) -> Self {
        Self::Url(url.clone())
    }
}

impl From<String> for Source {
    fn from(url: String) -> Self {
        Self::Url(url)
    }
}

impl From<&Path> for Source {
    fn from(path: &Path) -> Self {
        Self::Path(path.to_owned())
    }
}

impl From<PathBuf> for Source {
    fn from(path: PathBuf) -> Self {
        Self::Path(path)
    }
}

impl From<Vec<u8>> for Source {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes.into())
    }
}

impl From<Bytes> for Source {
    fn from(bytes: Bytes) -> Self {
        Self::Bytes(bytes)
    }
}

impl<const N: usize> From<&'static [u8; N]> for Source {
    /// Converts the output of `include_bytes!`.
    fn from(bytes: &'static [u8; N]) -> Self {
        Self::Bytes(Bytes::from_static(bytes))
    }
}

/// An outgoing attachment, such as an image, recording or document.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Media {
    /// How the attachment is displayed.
    pub kind: MediaKind,
    /// The attachment's public URL, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The platform's id for the file, if it is already uploaded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The file's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The copy stored in the cluster, for a file passed as a path or as bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<StoredFile>,
    /// The MIME type that the author set. An upload moves it to `file`.
    #[serde(default, rename = "mime", skip_serializing_if = "Option::is_none")]
    pub(crate) declared_type: Option<String>,
    /// The file itself, or where it is read: before the group keeps it, and while it is sent.
    #[serde(skip)]
    pub(crate) local: Option<Source>,
}

/// The metadata of a file stored in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct StoredFile {
    /// The SHA-256 digest of the contents, which identifies the file.
    pub sha256: String,
    /// The file's size in bytes.
    pub bytes: u64,
    /// The MIME type, such as `image/png`.
    pub mime: String,
    #[serde(default, skip_serializing_if = "FileDetails::is_empty")]
    pub(crate) details: FileDetails,
}

impl Media {
    pub(crate) fn new(kind: MediaKind, source: Source) -> Self {
        let (url, local) = match source {
            Source::Url(url) => (Some(url), None),
            local => (None, Some(local)),
        };
        Self { kind, url, id: None, name: None, file: None, declared_type: None, local }
    }

    pub(crate) fn known(kind: MediaKind, id: String) -> Self {
        Self {
            kind,
            url: None,
            id: Some(id),
            name: None,
            file: None,
            declared_type: None,
            local: None,
        }
    }

    /// Returns the contents for a provider to upload, or `None` if the attachment is a URL or a
    /// platform file id.
    pub fn bytes(&self) -> Option<&Bytes> {
        match &self.local {
            Some(Source::Bytes(bytes)) => Some(bytes),
            _ => None,
        }
    }

    /// Returns the MIME type, or `application/octet-stream` if it is unknown.
    pub fn mime(&self) -> &str {
        let stored = self.file.as_ref().map(|file| file.mime.as_str());
        stored.or(self.declared_type.as_deref()).unwrap_or(file_type::UNKNOWN)
    }

    /// Returns the file's name. If none was set, derives one from the kind and MIME type, such as
    /// `photo.png`.
    pub fn file_name(&self) -> String {
        if let Some(name) = &self.name {
            return name.clone();
        }
        format!("{}.{}", Kind::of(self.kind), file_type::extension(self.mime()))
    }

    /// Records the size, type and details of the file's contents.
    pub(crate) fn describe(&mut self, bytes: &[u8]) {
        let detect = || file_type::detect(self.kind, self.name.as_deref(), bytes);
        let mime = self.declared_type.take().unwrap_or_else(detect);
        let (sha256, details) = (String::new(), FileDetails::of(bytes));
        self.file = Some(StoredFile { sha256, bytes: bytes.len() as u64, mime, details });
    }

    /// Returns the MIME type without parameters, if the file, the author or a name reveals it.
    pub(crate) fn known_type(&self) -> Option<String> {
        if self.file.is_some() || self.declared_type.is_some() {
            return Some(file_type::essence(self.mime()));
        }
        let in_url = url::file_name(self.url.as_ref()?).and_then(file_type::by_name);
        let named = in_url.or_else(|| file_type::by_name(self.name.as_ref()?))?;
        Some(file_type::for_kind(self.kind, named.to_owned()))
    }

    /// Returns `true` if the MIME type is known and is not one of `types`.
    pub fn is_none_of(&self, types: &[&str]) -> bool {
        self.known_type().is_some_and(|mime| !types.contains(&mime.as_str()))
    }

    #[allow(dead_code, reason = "only optional providers use it")]
    pub(crate) fn details(&self) -> FileDetails {
        self.file.as_ref().map(|file| file.details).unwrap_or_default()
    }

    /// The same, by what the platform calls it from now on.
    #[allow(dead_code, reason = "only optional providers use it")]
    pub(crate) fn with_id(&self, id: &str) -> Self {
        Self { name: Some(self.file_name()), ..Self::known(self.kind, id.to_owned()) }
    }

    /// Returns `true` if the attachment is uploaded, and `false` if it is a URL or a platform file id.
    pub fn is_file(&self) -> bool {
        self.file.is_some() || self.local.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn o1_a_file_is_told_by_its_bytes_and_has_a_name() {
        let named = |kind, bytes: &[u8]| {
            let mut media = Media::known(kind, String::new());
            media.describe(bytes);
            media.file_name()
        };
        assert_eq!(named(MediaKind::Photo, b"\x89PNG\r\n\x1a\n"), "photo.png");
        assert_eq!(named(MediaKind::Photo, b"\xff\xd8\xff\xe0"), "photo.jpg");
        assert_eq!(named(MediaKind::Document, b"%PDF-1.7"), "document.pdf");
        assert_eq!(named(MediaKind::Document, "a;b;\u{e4}".as_bytes()), "document.txt");
        assert_eq!(named(MediaKind::Document, &[0, 159, 146]), "document.bin");
        let media = Media::new(MediaKind::Photo, vec![7; 9].into());
        assert!(format!("{media:?}").contains("Bytes(9 bytes)"), "no picture in a log");
        assert_eq!(serde_json::to_string(&media).unwrap(), r#"{"kind":"photo"}"#);
    }
}
