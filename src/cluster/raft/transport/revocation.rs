//! Ends a request once the secret that it was authorized with is no longer accepted.
//!
//! Checking the secret when a request arrives is not enough: a remote bot's connection, a long poll, an upload or a
//! backup can outlast a rotation.
//!
//! Invariant: an interrupted request looks like a broken connection, never like a 401. It may have had its effect,
//! and clients take a 401 to mean that it had none.

use std::io;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::AUTHORIZATION;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use futures_util::stream::{once, unfold};

use super::secret::Secret;

/// Serves an authorized request, including a streamed response, for as long as its secret is accepted.
#[doc(hidden)]
pub async fn serve_until_revoked(secret: &Secret, request: Request, next: Next) -> Response {
    let Some(sent) = request.headers().get(AUTHORIZATION).cloned() else {
        return next.run(request).await;
    };
    let response = tokio::select! {
        biased;
        response = next.run(request) => response,
        () = secret.revoked(Some(sent.as_bytes())) => {
            let broken = Body::from_stream(once(async { revoked_error() }));
            return (StatusCode::SERVICE_UNAVAILABLE, broken).into_response();
        }
    };
    if response.body().size_hint().exact().is_some() {
        return response;
    }
    let secret = secret.clone();
    let revoked = Box::pin(async move { secret.revoked(Some(sent.as_bytes())).await });
    response.map(|body| {
        Body::from_stream(unfold(Some((body.into_data_stream(), revoked)), |state| async move {
            let (mut chunks, mut revoked) = state?;
            let chunk = tokio::select! {
                biased;
                () = &mut revoked => return Some((revoked_error(), None)),
                chunk = chunks.next() => chunk?,
            };
            Some((chunk, Some((chunks, revoked))))
        }))
    })
}

fn revoked_error() -> Result<Bytes, axum::Error> {
    Err(axum::Error::new(io::Error::other(
        "the cluster secret used for this request has been revoked",
    )))
}
