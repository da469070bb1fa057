//! Tracks whether the handler is reachable, and keeps its manifest current.
//!
//! Turns wait until the manifest has been fetched, at the start and after each outage, so that the first turn after a
//! deploy already has the new options.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::{HeaderMap, Method};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::endpoint::{Endpoint, root_cause};
use super::wire::manifest::Manifest;
use crate::bot::ServiceDown;

const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two fetches while turns wait, and the shortest time between any two periodic fetches.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two fetches from a handler that has a manifest.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the error that makes a turn wait without using an attempt.
pub(super) fn down(why: impl Into<String>) -> ServiceDown {
    ServiceDown::new("handler", why.into())
}

pub(super) struct Monitor {
    pub(super) endpoint: Endpoint,
    known: Mutex<Known>,
    fetching: tokio::sync::Mutex<()>,
    wake: Notify,
}

#[derive(Default)]
struct Known {
    manifest: Arc<Manifest>,
    has_manifest: bool,
    /// The latest revision that the handler has reported.
    revision: Option<String>,
    is_outdated: bool,
    /// The reason that turns have to wait for a fetch.
    blocked: Option<String>,
    is_reachable: bool,
    /// The handler did not respond to a `GET`. It may have crashed, so a restart must not cause another one.
    fails_on_get: bool,
}

enum Fetched {
    Manifest(Box<Manifest>),
    NoManifest,
    Invalid(String),
    Unreachable(String),
    /// The response does not show whether there is a manifest.
    Unclear,
    NoResponse(String),
}

impl Monitor {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        let blocked = Some(format!("waiting for the first response from {}", endpoint.shown));
        let known = Mutex::new(Known { blocked, ..Known::default() });
        Self { endpoint, known, fetching: tokio::sync::Mutex::new(()), wake: Notify::new() }
    }

    /// Returns the latest manifest, which has the defaults if the handler has none.
    pub(super) fn manifest(&self) -> Arc<Manifest> {
        self.known.lock().manifest.clone()
    }

    /// Returns the manifest, or an error if turns have to wait for it.
    pub(super) fn current(&self) -> Result<Arc<Manifest>, ServiceDown> {
        let known = self.known.lock();
        known.blocked.as_ref().map_or_else(|| Ok(known.manifest.clone()), |why| Err(down(why)))
    }

    pub(super) fn is_reachable(&self) -> bool {
        self.known.lock().is_reachable
    }

    /// Records that the handler did not accept a turn, and returns the turn's error.
    pub(super) fn report_outage(&self, why: String) -> ServiceDown {
        let mut known = self.known.lock();
        known.is_reachable = false;
        if !known.fails_on_get {
            known.blocked = Some(why.clone());
            self.wake.notify_one();
        }
        down(why)
    }

    /// Records that the handler has responded to a turn.
    pub(super) fn report_response(&self, headers: &HeaderMap) {
        let revision = headers.get("botmesh-revision").and_then(|value| value.to_str().ok());
        let mut known = self.known.lock();
        known.is_reachable = true;
        if revision.is_some() && revision != known.revision.as_deref() {
            (known.revision, known.is_outdated) = (revision.map(str::to_owned), true);
            self.wake.notify_one();
        }
    }

    /// Fetches the manifest if a response has reported another revision.
    pub(super) async fn catch_up(&self) {
        if self.known.lock().is_outdated {
            Box::pin(self.refresh_if(|known| known.is_outdated)).await;
        }
    }

    pub(super) async fn run(&self) {
        loop {
            let is_due =
                |known: &Known| known.blocked.is_some() || known.is_outdated || known.has_manifest;
            self.refresh_if(is_due).await;
            sleep(RETRY_INTERVAL).await;
            if self.known.lock().blocked.is_none() {
                let _elapsed = timeout(REFRESH_INTERVAL, self.wake.notified()).await;
            }
        }
    }

    async fn refresh_if(&self, is_due: impl Fn(&Known) -> bool) {
        let _fetching = self.fetching.lock().await;
        if !is_due(&self.known.lock()) {
            return;
        }
        let fetched = timeout(FETCH_TIMEOUT, self.fetch()).await;
        let timed_out = |_| Fetched::NoResponse(format!("timed out after {FETCH_TIMEOUT:?}"));
        self.known.lock().update(fetched.unwrap_or_else(timed_out));
    }

    async fn fetch(&self) -> Fetched {
        let response = match self.endpoint.send(Method::GET, Vec::new()).await {
            Ok(response) => response,
            Err(error) if error.is_connect() => {
                return Fetched::Unreachable(self.endpoint.unreachable(&error));
            }
            Err(error) => return Fetched::NoResponse(root_cause(&error)),
        };
        let (status, url) = (response.status().as_u16(), &self.endpoint.shown);
        let invalid = |why: String| Fetched::Invalid(format!("invalid manifest at {url}: {why}"));
        match (status, Limited::new(response.into_body(), MANIFEST_BYTES_MAX).collect().await) {
            (200, Ok(body)) => match Manifest::parse(&body.to_bytes()) {
                Ok(Some(manifest)) => Fetched::Manifest(Box::new(manifest)),
                Ok(None) => Fetched::NoManifest,
                Err(error) => invalid(error.to_string()),
            },
            (200, Err(error)) if error.is::<LengthLimitError>() => {
                invalid(format!("it exceeds the limit of {MANIFEST_BYTES_MAX} bytes"))
            }
            (200, Err(error)) => Fetched::NoResponse(root_cause(&*error)),
            (503, body) => {
                let body = body.map(|body| body.to_bytes()).unwrap_or_default();
                let detail = super::wire::outcome::Failure::parse(&body).message;
                Fetched::Unreachable(format!("{url} responded with status 503: {detail}"))
            }
            (401 | 403 | 429 | 500 | 502 | 504, _) => Fetched::Unclear,
            _ => Fetched::NoManifest,
        }
    }
}

impl Known {
    fn update(&mut self, fetched: Fetched) {
        let was_blocked = self.blocked.take();
        let was_outdated = std::mem::take(&mut self.is_outdated);
        match fetched {
            Fetched::Manifest(manifest) => {
                self.revision = manifest.revision.clone().or(self.revision.take());
                (self.manifest, self.has_manifest) = (manifest.into(), true);
                (self.is_reachable, self.fails_on_get) = (true, false);
            }
            Fetched::NoManifest => {
                if self.revision.is_some() && was_outdated {
                    tracing::warn!(
                        "the handler has a manifest, but its URL does not serve it, so options \
                         such as cancel words are ignored; route GET requests to the bot too"
                    );
                }
                (self.manifest, self.has_manifest) = (Arc::default(), false);
                (self.is_reachable, self.fails_on_get) = (true, false);
            }
            Fetched::Invalid(why) => {
                if was_blocked.as_ref() != Some(&why) {
                    tracing::error!("{why}; messages wait until the handler is fixed");
                }
                self.blocked = Some(why);
            }
            Fetched::Unreachable(why) => (self.blocked, self.is_reachable) = (Some(why), false),
            // The next response that reports a revision causes another fetch.
            Fetched::Unclear => self.revision = None,
            Fetched::NoResponse(why) => {
                if !self.has_manifest {
                    tracing::warn!(
                        "the handler did not respond to the GET request for its manifest ({why}), \
                         so the defaults apply; respond with 404 or 405 if it has no manifest"
                    );
                }
                (self.revision, self.fails_on_get) = (None, !self.has_manifest);
            }
        }
    }
}
