//! Access rules for a cluster listener that requires TLS.
//!
//! | connection | access |
//! |---|---|
//! | TLS with a certificate that the cluster trusts | all routes; the secret is still required |
//! | plaintext from this machine | the console, because a browser would warn about the certificate, and read-only tokens |
//! | any other | health checks and metrics |

use axum::Router;
use axum::extract::Request;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};

use super::cluster::HEALTH;
use super::console;
use super::error::ApiError;
use crate::tls::accept::Channel;

/// Wraps `app` so that it rejects requests that did not arrive over TLS, with the exceptions listed
/// in the [module documentation](self). Serve the result with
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
        Some(Channel { local: true, .. }) if console::access::is_console_request(&request) => None,
        _ => Some(ApiError::TlsRequired),
    };
    match refusal {
        None => next.run(request).await,
        Some(refusal) => refusal.into_response(),
    }
}
