//! Request bodies, including forms with files (`multipart/form-data`, RFC 7578).

use std::fmt::Write;

use bytes::Bytes;
use serde_json::Value;

use super::api_client::encode;
use crate::content::Media;
use crate::env;

/// The body of a request.
#[non_exhaustive]
pub enum Payload<'a> {
    /// No body.
    Nothing,
    /// A JSON value.
    Json(&'a Value),
    /// Names and values, sent as `application/x-www-form-urlencoded`.
    UrlEncoded(&'a [(&'a str, &'a str)]),
    /// A multipart form.
    Form(Form),
    /// Bytes that are sent unchanged, such as a file or signed JSON.
    Raw {
        /// The value of the `Content-Type` header.
        content_type: &'a str,
        /// The body.
        bytes: Bytes,
    },
}

impl Payload<'_> {
    /// Returns the content type and the body.
    pub(super) fn encode(self) -> (Option<String>, Bytes) {
        let (content_type, bytes) = match self {
            Self::Nothing => return (None, Bytes::new()),
            Self::Json(value) => ("application/json".to_owned(), value.to_string().into()),
            Self::UrlEncoded(pairs) => {
                let pair = |(name, value): &(&str, &str)| encode(name) + "=" + &encode(value);
                let body = pairs.iter().map(pair).collect::<Vec<_>>().join("&");
                ("application/x-www-form-urlencoded".to_owned(), body.into())
            }
            Self::Form(form) => form.finish(),
            Self::Raw { content_type, bytes } => (content_type.to_owned(), bytes),
        };
        (Some(content_type), bytes)
    }
}

/// Omits the body, which can contain a token.
impl std::fmt::Debug for Payload<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Payload").finish_non_exhaustive()
    }
}

impl<'a> From<Option<&'a Value>> for Payload<'a> {
    fn from(value: Option<&'a Value>) -> Self {
        value.map_or(Self::Nothing, Self::Json)
    }
}

impl<'a> From<&'a Value> for Payload<'a> {
    fn from(value: &'a Value) -> Self {
        Self::Json(value)
    }
}

impl From<Form> for Payload<'_> {
    fn from(form: Form) -> Self {
        Self::Form(form)
    }
}

/// A `multipart/form-data` body with text fields and files.
pub struct Form {
    boundary: String,
    body: Vec<u8>,
}

impl std::fmt::Debug for Form {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Form({} bytes)", self.body.len())
    }
}

/// A name as it stands in a header: quotes and line ends are escaped as browsers do it.
fn quoted(name: &str) -> String {
    name.replace('"', "%22").replace('\r', "%0D").replace('\n', "%0A")
}

impl Default for Form {
    fn default() -> Self {
        Self::new()
    }
}

impl Form {
    /// Creates an empty form.
    pub fn new() -> Self {
        Self { boundary: env::uuid().simple().to_string(), body: Vec::new() }
    }

    fn part(&mut self, head: &str, content: &[u8]) {
        let mut begin = String::new();
        // Writing to a string cannot fail.
        let _ =
            write!(begin, "--{}\r\ncontent-disposition: form-data; {head}\r\n\r\n", self.boundary);
        self.body.extend_from_slice(begin.as_bytes());
        self.body.extend_from_slice(content);
        self.body.extend_from_slice(b"\r\n");
    }

    /// Adds a text field.
    #[must_use]
    pub fn text(mut self, name: &str, text: &str) -> Self {
        self.part(&format!("name=\"{}\"", quoted(name)), text.as_bytes());
        self
    }

    /// Each field of an object: texts as they are, the rest as JSON.
    pub(crate) fn fields(mut self, object: &Value) -> Self {
        for (name, value) in object.as_object().into_iter().flatten() {
            self = match value {
                Value::String(text) => self.text(name, text),
                other => self.text(name, &other.to_string()),
            };
        }
        self
    }

    /// Adds `bytes` as a file, with the file name and MIME type of `media`.
    #[must_use]
    pub fn file(self, name: &str, media: &Media, bytes: &[u8]) -> Self {
        self.file_as(name, media, media.mime(), bytes)
    }

    /// Adds the file of `media` under the MIME type `mime`.
    pub(crate) fn file_as(mut self, name: &str, media: &Media, mime: &str, bytes: &[u8]) -> Self {
        self.body.reserve(bytes.len() + 512);
        let (name, file, mime) = (quoted(name), quoted(&media.file_name()), quoted(mime));
        let head = format!("name=\"{name}\"; filename=\"{file}\"\r\ncontent-type: {mime}");
        self.part(&head, bytes);
        self
    }

    /// Its content type, and all of it.
    fn finish(mut self) -> (String, Bytes) {
        self.body.extend_from_slice(format!("--{}--\r\n", self.boundary).as_bytes());
        (format!("multipart/form-data; boundary={}", self.boundary), self.body.into())
    }
}
