//! The console's static files. They contain no data, so they need no credential.

use axum::Router;
use axum::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

pub(super) const PAGE_PATH: &str = "/console";

const SCRIPT: &str = "text/javascript; charset=utf-8";
/// Path, content type and content.
const FILES: [(&str, &str, &str); 8] = [
    ("/console/console.css", "text/css; charset=utf-8", include_str!("page/console.css")),
    ("/console/api.js", SCRIPT, include_str!("page/api.js")),
    ("/console/chart.js", SCRIPT, include_str!("page/chart.js")),
    ("/console/chat.js", SCRIPT, include_str!("page/chat.js")),
    ("/console/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/console/main.js", SCRIPT, include_str!("page/main.js")),
    ("/console/overview.js", SCRIPT, include_str!("page/overview.js")),
    ("/console/search.js", SCRIPT, include_str!("page/search.js")),
];
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'";

pub(crate) fn is_asset(path: &str) -> bool {
    path.starts_with(PAGE_PATH) && (path == PAGE_PATH || FILES.iter().any(|file| file.0 == path))
}

pub(super) fn page() -> Response {
    respond("text/html; charset=utf-8", include_str!("page/index.html"))
}

/// Returns the routes of the files that the page loads.
pub(super) fn router() -> Router {
    FILES.into_iter().fold(Router::new(), |router, (path, content_type, content)| {
        router.route(path, get(move || async move { respond(content_type, content) }))
    })
}

fn respond(content_type: &'static str, content: &'static str) -> Response {
    let headers = [
        (CONTENT_TYPE, content_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
    ];
    (headers, content).into_response()
}
