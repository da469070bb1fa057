//! The routes at the turn URL.

use std::time::Duration;

use axum::body::Body;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{self, Path, State};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use serde::Deserialize;
use serde_json::json;

use super::error::OpError;
use super::tokens::{Answer, Tokens, Turn};
use super::wire::BODY_BYTES_MAX;
use super::wire::field::{Field, Invalid};
use super::wire::op::{Op, Progress, Query};
use crate::provider::bearer;

/// The OpenAPI 3.1 description of the handler protocol.
pub const OPENAPI: &str = include_str!("openapi.json");

pub(super) const TURN_PATH: &str = "/turn";
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn router(tokens: Tokens) -> Router {
    let openapi = async || ([(CONTENT_TYPE, "application/json")], OPENAPI);
    Router::new()
        .route(TURN_PATH, post(operation))
        .route(&format!("{TURN_PATH}/files/{{*message}}"), get(file))
        .route(&format!("{TURN_PATH}/openapi.json"), get(openapi))
        .with_state(tokens)
}

fn turn(tokens: &Tokens, headers: &HeaderMap) -> Result<Turn, OpError> {
    let header = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    header.and_then(bearer).and_then(|token| tokens.find(token)).ok_or(OpError::Expired)
}

fn invalid(field: &str, why: &str) -> OpError {
    OpError::Invalid(Invalid { field: field.to_owned(), why: why.to_owned() })
}

async fn operation(
    State(tokens): State<Tokens>,
    headers: HeaderMap,
    body: Body,
) -> Result<Answer, OpError> {
    // The body of a request without a token is never read.
    let turn = turn(&tokens, &headers)?;
    let reading = Limited::new(body, BODY_BYTES_MAX).collect();
    let (op, progress) = match tokio::time::timeout(BODY_TIMEOUT, reading).await {
        Ok(Ok(body)) => {
            Field::parse(&body.to_bytes()).and_then(Op::read).map_err(OpError::Invalid)?
        }
        Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(OpError::TooLarge),
        _ => return Err(invalid("", "the body was truncated or timed out; send it again")),
    };
    turn.execute(op, progress).await
}

#[derive(Deserialize)]
struct FileOptions {
    bytes_max: Option<u64>,
}

async fn file(
    State(tokens): State<Tokens>,
    headers: HeaderMap,
    message: Result<Path<String>, PathRejection>,
    options: Result<extract::Query<FileOptions>, QueryRejection>,
) -> Result<Answer, OpError> {
    let turn = turn(&tokens, &headers)?;
    let Path(message) =
        message.map_err(|_| invalid("message", "expected percent-encoded UTF-8"))?;
    let options = options.map_err(|_| invalid("bytes_max", "expected a whole number"))?;
    let bytes_max = options.bytes_max.unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64);
    turn.execute(Op::Query(Query::File { message, bytes_max }), Progress::default()).await
}

impl IntoResponse for Answer {
    fn into_response(self) -> Response {
        match self {
            Self::Json(result) => Json(json!({ "result": result })).into_response(),
            Self::File(bytes) => ([(X_CONTENT_TYPE_OPTIONS, "nosniff")], bytes).into_response(),
        }
    }
}

impl IntoResponse for OpError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code().0).expect("each code has a valid status");
        let mut response = (status, Json(self.body())).into_response();
        if status == StatusCode::UNAUTHORIZED {
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}
