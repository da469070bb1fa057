//! What is posted as a form, read by `multer`: not by the code that wrote it.

use axum::body::Bytes;
use axum::http::HeaderMap;
use serde_json::{Map, Value};

/// A file in a form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Posted {
    pub field: String,
    pub name: String,
    pub mime: String,
    pub bytes: Bytes,
}

/// The fields of a request as JSON, and its files. A body that is no form is JSON as a whole.
pub async fn read(headers: &HeaderMap, body: Bytes) -> Option<(Value, Vec<Posted>)> {
    let kind = headers.get("content-type").and_then(|kind| kind.to_str().ok()).unwrap_or_default();
    if body.is_empty() {
        return Some((Value::Object(Map::new()), Vec::new()));
    }
    let Ok(boundary) = multer::parse_boundary(kind) else {
        return Some((serde_json::from_slice(&body).ok()?, Vec::new()));
    };
    let stream = futures_util::stream::iter([Ok::<_, std::convert::Infallible>(body)]);
    let mut form = multer::Multipart::new(stream, boundary);
    let (mut fields, mut files) = (Map::new(), Vec::new());
    while let Some(field) = form.next_field().await.ok()? {
        let name = field.name()?.to_owned();
        let Some(file) = field.file_name().map(str::to_owned) else {
            let text = field.text().await.ok()?;
            // Numbers and objects come as text; what is said stays text.
            let said = ["text", "caption", "type"].contains(&name.as_str());
            let value = serde_json::from_str(&text).ok().filter(|_| !said);
            fields.insert(name, value.unwrap_or(Value::String(text)));
            continue;
        };
        let mime = field.content_type()?.to_string();
        files.push(Posted { field: name, name: file, mime, bytes: field.bytes().await.ok()? });
    }
    Some((Value::Object(fields), files))
}
