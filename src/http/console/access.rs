//! Decides which requests a console session or a read-only token may make (guarantees L2, CN5).
//!
//! The routes are listed, so a new route is closed to these credentials until it is added here.

use std::time::SystemTime;

use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, COOKIE};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};

use super::assets::is_asset;
use super::pass::{self, Access, TOKEN_PREFIX};
use crate::http::error::ApiError;
use crate::http::operate::Problem;
use crate::provider::webhook::form_pairs;
use crate::raft::Secret;

/// Routes that change nothing and return no message texts.
const READS: [&str; 8] = [
    "/cluster/status",
    "/cluster/program",
    "/bot/dead",
    "/console/overview",
    "/console/search",
    "/console/chat",
    "/console/reminders",
    "/console/state",
];
const CHANGES: [&str; 4] =
    ["/bot/dead", "/cluster/yield-leader", "/console/kill", "/console/cancel"];
/// A header that no other site can make a browser send.
const OWN_HEADER: &str = "x-botmesh-console";

/// Why a request without the cluster secret is rejected.
pub(crate) enum Rejection {
    Unauthorized,
    InvalidToken,
    ReadOnly,
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        let (status, code, why) = match self {
            Self::Unauthorized => return ApiError::Unauthorized.into_response(),
            Self::InvalidToken => (
                StatusCode::UNAUTHORIZED,
                "unauthorized",
                "the read-only token has expired or is invalid; create another with \
                 `console --read-only-token`",
            ),
            Self::ReadOnly => (
                StatusCode::FORBIDDEN,
                "read_only",
                "a read-only credential does not allow this request; use the cluster secret",
            ),
        };
        Problem(status, code, why.to_owned()).into_response()
    }
}

/// Checks a request that does not carry the cluster secret.
pub(crate) fn check(secret: &Secret, request: &Request) -> Result<Access, Rejection> {
    let (headers, now) = (request.headers(), SystemTime::now());
    let access = match read_only_token(request) {
        Some(token) if pass::is_valid_token(secret, token, now) => Some(Access::ReadOnly),
        Some(_) => return Err(Rejection::InvalidToken),
        None if headers.contains_key(AUTHORIZATION) => None,
        None => {
            let mut cookies = headers.get_all(COOKIE).iter().filter_map(|one| one.to_str().ok());
            cookies.find_map(|cookies| pass::session_access(secret, cookies, now))
        }
    };
    match access {
        Some(access) if is_read(request) => Ok(access),
        Some(Access::Full) if is_change(request) => Ok(Access::Full),
        Some(Access::ReadOnly) => Err(Rejection::ReadOnly),
        Some(Access::Full) | None => Err(Rejection::Unauthorized),
    }
}

/// Returns `true` if the request is one of the console's or has a read-only token, and so does not carry the secret.
pub(crate) fn is_console_request(request: &Request) -> bool {
    if request.headers().contains_key(AUTHORIZATION) {
        return read_only_token(request).is_some() && is_read(request);
    }
    let is_static = request.method() == Method::GET && is_asset(request.uri().path());
    is_static || is_read(request) || is_change(request)
}

fn read_only_token(request: &Request) -> Option<&str> {
    let (scheme, token) = request.headers().get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    (scheme.eq_ignore_ascii_case("bearer") && token.starts_with(TOKEN_PREFIX)).then_some(token)
}

fn is_read(request: &Request) -> bool {
    let uri = request.uri();
    // With `all`, this route returns message texts.
    let is_chat_status = uri.path() == "/bot/chat"
        && form_pairs(uri.query().unwrap_or_default()).iter().all(|(name, _)| name == "key");
    request.method() == Method::GET && (READS.contains(&uri.path()) || is_chat_status)
}

fn is_change(request: &Request) -> bool {
    request.method() == Method::POST
        && CHANGES.contains(&request.uri().path())
        && request.headers().contains_key(OWN_HEADER)
}
