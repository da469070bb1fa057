//! What a cluster listener does for whom, where TLS is required (guarantee K5).
//!
//! | how a request came | gets |
//! |---|---|
//! | encrypted, with a certificate of the group | everything, with the secret as ever |
//! | from this machine, in clear | the console: a browser would warn of the certificate |
//! | else | the process's health and its metrics |

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};

use super::cluster::HEALTH;
use super::console;
use super::error::ApiError;
use crate::tls::accept::Channel;

/// Refuses what did not come by TLS. For listeners that are served with
/// [`serve_with`](super::listen::serve_with).
pub fn require_tls(app: Router) -> Router {
    app.layer(from_fn(demand))
}

async fn demand(request: Request, next: Next) -> Response {
    let path = request.uri().path();
    let refusal = match request.extensions().get::<Channel>() {
        _ if HEALTH.contains(&path) => None,
        Some(Channel { certified: true, .. }) => None,
        Some(Channel { encrypted: true, .. }) => Some(ApiError::CertificateRequired),
        Some(Channel { local: true, .. }) if console::is_its(&request) => None,
        _ => Some(ApiError::TlsRequired),
    };
    match refusal {
        None => next.run(request).await,
        Some(refusal) => refusal.into_response(),
    }
}
