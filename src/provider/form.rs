//! A form with a file in it, as HTTP has it (`multipart/form-data`, RFC 7578).

use std::fmt::Write;

use bytes::Bytes;
use serde_json::Value;

use crate::content::Media;
use crate::env;

/// What a request carries.
#[derive(Debug)]
pub(crate) enum Payload<'a> {
    Nothing,
    Json(&'a Value),
    /// JSON as it was made, to the byte: somebody signed it.
    Made(Vec<u8>),
    Form(Form),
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

impl From<Vec<u8>> for Payload<'_> {
    fn from(made: Vec<u8>) -> Self {
        Self::Made(made)
    }
}

impl From<Form> for Payload<'_> {
    fn from(form: Form) -> Self {
        Self::Form(form)
    }
}

/// A form that is being filled in.
pub(crate) struct Form {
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

impl Form {
    pub(crate) fn new() -> Self {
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

    pub(crate) fn text(mut self, name: &str, text: &str) -> Self {
        self.part(&format!("name=\"{}\"", quoted(name)), text.as_bytes());
        self
    }

    /// Each field of an object: texts as they are, the rest as JSON.
    #[cfg(feature = "telegram")]
    pub(crate) fn fields(mut self, object: &Value) -> Self {
        for (name, value) in object.as_object().into_iter().flatten() {
            self = match value {
                Value::String(text) => self.text(name, text),
                other => self.text(name, &other.to_string()),
            };
        }
        self
    }

    /// The file of a medium.
    pub(crate) fn file(self, name: &str, media: &Media, bytes: &[u8]) -> Self {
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
    pub(crate) fn finish(mut self) -> (String, Bytes) {
        self.body.extend_from_slice(format!("--{}--\r\n", self.boundary).as_bytes());
        (format!("multipart/form-data; boundary={}", self.boundary), self.body.into())
    }
}
