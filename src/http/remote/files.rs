//! Files of bots that embed no node.

use std::collections::BTreeSet;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::{IntoResponse, Response};

use super::Served;
use crate::group::{BLOB_BYTES_MAX, BlobId, Blobs, Unavailable};
use crate::http::body;
use crate::http::error::ApiError;
use crate::provider::webchat::visitor;
use crate::store::{GroupStore, file_room};
use crate::types::Prefix;

/// The names of a million files.
const NAMES_BYTES_MAX: usize = 64 << 20;

fn parsed(id: &str) -> Result<BlobId, ApiError> {
    let expected = "a file's SHA-256 digest (64 hexadecimal digits)";
    id.parse().map_err(|_| ApiError::Path { what: "name", expected })
}

fn failed(why: impl ToString) -> ApiError {
    ApiError::NotExecuted(Unavailable::NotServing { why: why.to_string() })
}

impl Served {
    fn blobs(&self) -> Result<&dyn Blobs, ApiError> {
        self.group.blobs().ok_or_else(|| failed("this cluster does not store files"))
    }
}

pub(super) async fn keep(
    State(served): State<Served>,
    Path((prefix, id)): Path<(String, String)>,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let (prefix, id) = (Prefix::new(prefix)?, parsed(&id)?);
    let length = request.headers().get(CONTENT_LENGTH).and_then(|value| value.to_str().ok());
    let length = length.and_then(|length| length.parse().ok()).unwrap_or(BLOB_BYTES_MAX as u64);
    let room = file_room(length.min(BLOB_BYTES_MAX as u64)).await;
    let bytes = room.hold(body::read_file(request.into_body(), BLOB_BYTES_MAX).await?);
    let hashed = bytes.clone();
    // Some ten milliseconds for a large one.
    let found = tokio::task::spawn_blocking(move || BlobId::of(&hashed)).await.map_err(failed)?;
    if found != id {
        return Err(ApiError::BodyBroken);
    }
    served.blobs()?.keep(&prefix, id, bytes).await.map_err(failed)?;
    Ok(StatusCode::NO_CONTENT)
}

pub(super) async fn load(
    State(served): State<Served>,
    Path((prefix, id)): Path<(String, String)>,
) -> Result<Response, ApiError> {
    let store = GroupStore::new(served.group, Prefix::new(prefix)?);
    // A bot requests a file without a record only to attach an upload.
    match visitor::attach(&store, parsed(&id)?).await.map_err(failed)? {
        Some(bytes) => Ok(bytes.into_response()),
        None => Ok(StatusCode::NOT_FOUND.into_response()),
    }
}

pub(super) async fn tend(
    State(served): State<Served>,
    Path(prefix): Path<String>,
    request: Request,
) -> Result<StatusCode, ApiError> {
    let prefix = Prefix::new(prefix)?;
    let names = body::read(request.into_body(), NAMES_BYTES_MAX).await?;
    let names = std::str::from_utf8(&names).map_err(|_| ApiError::BodyBroken)?;
    let names: BTreeSet<BlobId> = names.lines().map(parsed).collect::<Result<_, _>>()?;
    served.blobs()?.tend(&prefix, &names).await.map_err(failed)?;
    Ok(StatusCode::NO_CONTENT)
}
