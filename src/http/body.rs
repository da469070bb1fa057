//! Reading bodies within bounds.
//!
//! Problem: a server that answers 413 and stops reading resets the connection under a client that
//! is still sending, and the client sees a broken pipe instead of the answer. Idea: keep at most
//! the limit, then read on and *discard*, up to a second bound; a client that goes beyond that too,
//! or dawdles, loses its connection.
//!
//! Large bodies together are bounded as well ([`BodyBudget`]): thousands of senders, each within the limit,
//! would else take the memory that the group needs. Small ones need no budget, so a message gets through
//! however many large ones are under way.
//!
//! Invariants: never more than `limit` bytes are held; a body takes at most [`TIME_MAX`], a file's [`FILE_TIME_MAX`].

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::ApiError;
use crate::provider::json::expected;

/// The longest a body may take to arrive: slower clients hold connections for nothing.
const TIME_MAX: Duration = Duration::from_secs(30);
/// The same for the largest file at 1 MiB/s.
const FILE_TIME_MAX: Duration = Duration::from_secs(60);
/// How many bytes over the limit are read and thrown away before the connection is let go.
const DISCARD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// What a body may have without taking budget.
const SMALL_BYTES: usize = 32 * 1024;
/// The budget is counted in pieces of so many bytes.
const PIECE_BYTES: usize = 1024;

/// The memory for large bodies that are under way. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct BodyBudget {
    pieces: Arc<Semaphore>,
    bytes: usize,
}

impl BodyBudget {
    /// For so many bytes.
    pub(crate) fn new(bytes: usize) -> Self {
        Self { pieces: Arc::new(Semaphore::new(bytes / PIECE_BYTES)), bytes }
    }

    /// Takes what a body of so many bytes needs beyond what it `has`.
    fn grow(&self, has: &mut Option<OwnedSemaphorePermit>, bytes: usize) -> Result<(), ApiError> {
        let needs = bytes.saturating_sub(SMALL_BYTES).div_ceil(PIECE_BYTES);
        let more = needs.saturating_sub(has.as_ref().map_or(0, OwnedSemaphorePermit::num_permits));
        if more == 0 {
            return Ok(());
        }
        let full =
            ApiError::Crowded { what: "bytes of large request bodies in flight", max: self.bytes };
        let more = u32::try_from(more).map_err(|_| full.clone())?;
        let more = self.pieces.clone().try_acquire_many_owned(more).map_err(|_| full)?;
        match has {
            Some(has) => has.merge(more),
            None => *has = Some(more),
        }
        Ok(())
    }
}

/// The whole body, if it has at most `limit` bytes.
pub(crate) async fn read(body: Body, limit: usize) -> Result<Bytes, ApiError> {
    Ok(read_within(body, limit, None).await?.0)
}

/// As [`read`], for a file that a bot hands over.
pub(crate) async fn read_file(body: Body, limit: usize) -> Result<Bytes, ApiError> {
    Ok(collect_within(FILE_TIME_MAX, body, limit, None).await?.0)
}

/// As [`read_within`], for a file that a visitor uploads.
pub(crate) async fn read_upload(
    body: Body,
    limit: usize,
    budget: &BodyBudget,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ApiError> {
    collect_within(FILE_TIME_MAX, body, limit, Some(budget)).await
}

/// As [`read`], if there is budget for it as well. What comes with the body is its budget, to be dropped
/// when the body is.
pub(crate) async fn read_within(
    body: Body,
    limit: usize,
    budget: Option<&BodyBudget>,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ApiError> {
    collect_within(TIME_MAX, body, limit, budget).await
}

async fn collect_within(
    time: Duration,
    body: Body,
    limit: usize,
    budget: Option<&BodyBudget>,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ApiError> {
    match tokio::time::timeout(time, collect(body, limit, budget)).await {
        Ok(read) => read,
        Err(_elapsed) => Err(ApiError::BodyBroken),
    }
}

async fn collect(
    mut body: Body,
    limit: usize,
    budget: Option<&BodyBudget>,
) -> Result<(Bytes, Option<OwnedSemaphorePermit>), ApiError> {
    let mut kept = BytesMut::new();
    let mut taken = None;
    let mut seen = 0usize;
    let mut refused = None;
    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else { return Err(ApiError::BodyBroken) };
        // Trailers are none of ours.
        let Ok(data) = frame.into_data() else { continue };
        seen = seen.saturating_add(data.len());
        if seen > limit {
            refused = Some(ApiError::TooLarge { max: limit });
        } else if refused.is_none()
            && let Some(budget) = budget
        {
            refused = budget.grow(&mut taken, seen).err();
        }
        if refused.is_none() {
            kept.extend_from_slice(&data);
        } else if seen.saturating_sub(limit) > DISCARD_BYTES_MAX {
            break;
        } else {
            (kept, taken) = (BytesMut::new(), None);
        }
    }
    match refused {
        Some(why) => Err(why),
        None => Ok((kept.freeze(), taken)),
    }
}

/// Decodes JSON. A fault names its place and what was expected there, not what was found.
pub(crate) fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ApiError> {
    let mut reader = serde_json::Deserializer::from_slice(bytes);
    let value = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        let path = error.path().to_string();
        fault(error.inner(), Some(path).filter(|path| path != "."))
    })?;
    reader.end().map_err(|error| fault(&error, None))?;
    Ok(value)
}

/// Checks that the bytes are one JSON value, whatever it holds.
pub(crate) fn check_json(bytes: &[u8]) -> Result<(), ApiError> {
    // serde_json skips strings without looking whether they are UTF-8.
    if std::str::from_utf8(bytes).is_err() {
        return Err(ApiError::Json { at: "the body".into(), why: "invalid UTF-8".into() });
    }
    json::<serde::de::IgnoredAny>(bytes).map(|_| ())
}

/// A JSON fault without the content: serde's own message quotes what it found.
fn fault(error: &serde_json::Error, path: Option<String>) -> ApiError {
    use serde_json::error::Category;
    let place = format!("line {} column {}", error.line(), error.column());
    let at = match path {
        // A path is made of the names of our own fields and of indexes only where it leads to a
        // field that is known; no map with keys of the sender's is decoded here.
        Some(path) => format!("{path} ({place})"),
        None => place,
    };
    let why = match error.classify() {
        Category::Data => expected(&error.to_string()),
        Category::Eof => "unexpected end of input".to_owned(),
        Category::Syntax | Category::Io => "syntax error".to_owned(),
    };
    ApiError::Json { at, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, serde::Deserialize)]
    struct Probe {
        #[allow(dead_code)]
        session: u64,
    }

    fn why(text: &str) -> String {
        json::<Probe>(text.as_bytes()).unwrap_err().to_string()
    }

    #[test]
    fn m1_a_json_fault_names_the_place_and_not_the_content() {
        let wrong = why(r#"{"session": "hunter2"}"#);
        assert!(wrong.contains("session") && wrong.contains("expected u64"), "{wrong}");
        assert!(!wrong.contains("hunter2"), "{wrong}");
        let negative = why(r#"{"session": -4711}"#);
        assert!(!negative.contains("4711"), "{negative}");
        assert!(why("{}").contains("missing field `session`"));
        assert!(why(r#"{"session": 1"#).contains("unexpected end of input"));
        assert!(why(r#"{"session": 1} hunter2"#).contains("syntax error"));
        let quoted = why(r#"{"session": "a, expected b"}"#);
        assert!(quoted.contains("expected u64"), "{quoted}");
    }

    #[test]
    fn k6_any_json_value_passes_and_nothing_else() {
        for good in ["null", "1", "\"x\"", "[]", "{\"a\":[1,2.5e3,true]}", " {} "] {
            assert_eq!(check_json(good.as_bytes()), Ok(()), "{good}");
        }
        for bad in ["", "{", "nul", "1 2", "{\"a\"}", "\"a\nb\""] {
            assert!(check_json(bad.as_bytes()).is_err(), "{bad}");
        }
        assert!(check_json(b"\"\xff\"").is_err());
    }

    #[tokio::test]
    async fn m3_a_body_over_the_limit_is_refused_and_not_kept() {
        let body = |len: usize| Body::from(vec![b'x'; len]);
        assert_eq!(read(body(100), 100).await.unwrap().len(), 100);
        assert_eq!(read(body(101), 100).await, Err(ApiError::TooLarge { max: 100 }));
        let endless = futures_util::stream::repeat_with(|| {
            Ok::<_, std::convert::Infallible>(Bytes::from_static(&[0; 65_536]))
        });
        let endless = Body::from_stream(endless);
        assert_eq!(read(endless, 100).await, Err(ApiError::TooLarge { max: 100 }));
    }

    #[tokio::test]
    async fn m3_large_bodies_share_their_room_and_small_ones_need_none() {
        let budget = BodyBudget::new(100 * 1024);
        let body = |len: usize| Body::from(vec![b'x'; len]);
        let read = async |len| read_within(body(len), 1 << 20, Some(&budget)).await;
        let (_, first) = read(SMALL_BYTES + 60 * 1024).await.unwrap();
        let full =
            ApiError::Crowded { what: "bytes of large request bodies in flight", max: 100 * 1024 };
        assert_eq!(read(SMALL_BYTES + 60 * 1024).await.unwrap_err(), full);
        // What was refused gave back what it had taken, and a small one is read all the same.
        let (_, second) = read(SMALL_BYTES + 40 * 1024).await.unwrap();
        let (small, none) = read(SMALL_BYTES).await.unwrap();
        assert!(small.len() == SMALL_BYTES && none.is_none());
        drop((first, second));
        read(SMALL_BYTES + 100 * 1024).await.unwrap();
    }
}
