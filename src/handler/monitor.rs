//! Tracks whether the handler is reachable, and keeps its manifest current.
//!
//! Turns wait until the manifest has been fetched, at the start and after each outage, so that the first turn after a
//! deploy already has the new options.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::{HeaderMap, Method};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::endpoint::{Endpoint, root_cause};
use super::liveness::{Liveness, TICK};
use super::wire::manifest::Manifest;
use crate::bot::ServiceDown;
use crate::bot::services::health::condition::Fitness;
use crate::bot::services::health::external::{Allowance, External};

const MANIFEST_BYTES_MAX: usize = 1024 * 1024;
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time between two fetches while turns wait, and the shortest time between any two periodic fetches.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// The time between two fetches from a handler that has a manifest.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// A connection that takes longer to fail has timed out, so the process may be frozen instead of gone.
const REFUSED_WITHIN: Duration = Duration::from_millis(1_500);
/// How long a handler that rejects turns, but not the `GET`, is avoided.
const REJECTION_LASTS: Duration = Duration::from_secs(30);
/// The silence allowed to a handler without a manifest, which cannot declare a timeout.
const SILENCE_WITHOUT_MANIFEST: Duration = Duration::from_secs(60);
const SILENT: &str = "it accepts connections but does not respond; it is frozen, or code blocks it";

/// Returns the error that makes a turn wait without using an attempt.
pub(super) fn down(why: impl Into<String>) -> ServiceDown {
    ServiceDown::new("handler", why.into())
}

pub(super) struct Monitor {
    pub(super) endpoint: Endpoint,
    known: Mutex<Known>,
    fetching: tokio::sync::Mutex<()>,
    wake: Notify,
    fault_changed: Notify,
    pub(super) hangs: watch::Sender<u64>,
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
    has_answered_get: bool,
    /// A connection has broken, and no later fetch has had a clear result.
    is_suspected: bool,
    liveness: Liveness,
    /// When and why the handler last rejected a request, and whether it rejects the `GET` too.
    rejection: Option<(Instant, String, bool)>,
    is_crash_looping: bool,
}

enum Fetched {
    Manifest(Box<Manifest>),
    NoManifest,
    Invalid(String),
    Unreachable(String),
    /// The response does not show whether there is a manifest.
    Unclear(u16),
    NoResponse(String),
}

impl Monitor {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        let blocked = Some(format!("waiting for the first response from {}", endpoint.shown));
        let known = Mutex::new(Known { blocked, ..Known::default() });
        let (fetching, wake, fault_changed, hangs) = Default::default();
        Self { endpoint, known, fetching, wake, fault_changed, hangs }
    }

    /// Returns the latest manifest, which has the defaults if the handler has none.
    pub(super) fn manifest(&self) -> Arc<Manifest> {
        self.known.lock().manifest.clone()
    }

    /// Returns the manifest, or an error if turns have to wait for it.
    pub(super) fn current(&self) -> Result<Arc<Manifest>, ServiceDown> {
        let known = self.known.lock();
        known.outage().map_or_else(|| Ok(known.manifest.clone()), |why| Err(down(why)))
    }

    pub(super) fn is_reachable(&self) -> bool {
        let known = self.known.lock();
        known.is_reachable && !known.liveness.is_down()
    }

    /// Records a sign of life, such as an operation.
    pub(super) fn heard(&self) {
        self.known.lock().liveness.heard();
    }

    /// Requests a fetch, because the process may be gone.
    pub(super) fn report_broken_connection(&self) {
        let mut known = self.known.lock();
        known.is_suspected = !known.fails_on_get;
        self.wake.notify_one();
    }

    pub(super) fn report_exit(&self, why: String) {
        self.known.lock().liveness.exited();
        self.report_outage(why);
    }

    pub(super) fn set_crash_looping(&self, is_looping: bool) {
        self.known.lock().is_crash_looping = is_looping;
        self.fault_changed.notify_one();
    }

    /// Like [`Monitor::report_outage`], for a handler that is running.
    pub(super) fn report_rejection(&self, why: String) -> ServiceDown {
        self.known.lock().rejection = Some((Instant::now(), why.clone(), false));
        self.report_outage(why)
    }

    /// Records that the handler did not accept a turn, and returns the turn's error.
    pub(super) fn report_outage(&self, why: String) -> ServiceDown {
        let mut known = self.known.lock();
        known.is_reachable = false;
        if !known.fails_on_get {
            known.blocked = Some(why.clone());
            self.wake.notify_one();
        }
        self.fault_changed.notify_one();
        down(why)
    }

    /// Records that the handler has responded to a turn.
    pub(super) fn report_response(&self, headers: &HeaderMap) {
        let revision = headers.get("botmesh-revision").and_then(|value| value.to_str().ok());
        let mut known = self.known.lock();
        (known.is_reachable, known.rejection) = (true, None);
        known.liveness.heard();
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

    pub(super) async fn run(&self, has_turns: impl Fn() -> bool) {
        tokio::join!(self.keep_fetching(), self.keep_time(has_turns));
    }

    async fn keep_time(&self, has_turns: impl Fn() -> bool) {
        let mut reported = None;
        loop {
            sleep(TICK).await;
            let mut known = self.known.lock();
            let limit = match known.has_manifest {
                true => known.manifest.timeout.unwrap_or_default(),
                false => SILENCE_WITHOUT_MANIFEST,
            };
            if let Some(silence) = known.liveness.tick(has_turns(), limit) {
                tracing::error!(
                    "the handler has not responded for {} s, so its turns are aborted; run blocking \
                     code in a thread, or set a longer `timeout` on the bot",
                    silence.as_secs()
                );
                self.hangs.send_modify(|hangs| *hangs += 1);
            }
            if known.wants_ping() {
                self.wake.notify_one();
            }
            if std::mem::replace(&mut reported, known.fault()) != reported {
                self.fault_changed.notify_one();
            }
        }
    }

    async fn keep_fetching(&self) {
        loop {
            let is_due = |known: &Known| {
                known.fault().is_some_and(|_| !known.fails_on_get)
                    || known.blocked.is_some()
                    || known.is_outdated
                    || known.has_manifest
                    || known.wants_ping()
            };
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
        let fetched = timeout(FETCH_TIMEOUT, self.ping()).await;
        let timed_out = |_| Fetched::NoResponse(format!("timed out after {FETCH_TIMEOUT:?}"));
        self.known.lock().update(fetched.unwrap_or_else(timed_out));
    }

    /// Fetches the manifest, and records whether the handler is alive.
    async fn ping(&self) -> Fetched {
        let began = Instant::now();
        self.known.lock().asked();
        let fetched = self.fetch().await;
        let mut known = self.known.lock();
        match &fetched {
            Fetched::Unreachable(_) if began.elapsed() >= REFUSED_WITHIN => {}
            Fetched::Unreachable(_) | Fetched::NoResponse(_) => known.liveness.exited(),
            _ => {
                known.has_answered_get = true;
                known.liveness.heard();
            }
        }
        fetched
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
            (401 | 403 | 429 | 500 | 502 | 504, _) => Fetched::Unclear(status),
            _ => Fetched::NoManifest,
        }
    }
}

#[async_trait]
impl External for Monitor {
    fn fault(&self) -> Option<(Fitness, String)> {
        self.known.lock().fault()
    }

    async fn changed(&self) {
        self.fault_changed.notified().await;
    }

    fn hangs(&self) -> u64 {
        *self.hangs.borrow()
    }

    async fn reacts_within(&self, limit: Duration) -> bool {
        let fails_on_get = self.known.lock().fails_on_get;
        fails_on_get || timeout(limit, self.ping()).await.is_ok()
    }

    fn allow_silence(&self, duration: Duration) -> Allowance {
        self.known.lock().liveness.allow(duration)
    }
}

impl Known {
    /// Returns the reason that turns cannot start.
    fn outage(&self) -> Option<&str> {
        self.liveness.is_down().then_some(SILENT).or(self.blocked.as_deref())
    }

    fn fault(&self) -> Option<(Fitness, String)> {
        let rejection = self.rejection.as_ref().filter(|(at, ..)| at.elapsed() < REJECTION_LASTS);
        match self.outage().or(rejection.map(|(_, why, _)| why.as_str())) {
            Some(why) => Some((Fitness::Down, why.to_owned())),
            None => self.is_crash_looping.then(|| {
                (Fitness::Unreliable, "its command keeps exiting; see its log".to_owned())
            }),
        }
    }

    fn supports_get(&self) -> bool {
        self.has_manifest || self.has_answered_get
    }

    /// Starts a silence, unless the handler may simply ignore `GET` requests.
    fn asked(&mut self) {
        if self.supports_get() {
            self.liveness.asked();
        }
    }

    fn wants_ping(&self) -> bool {
        !self.fails_on_get && (self.is_suspected || self.liveness.wants_request())
    }

    fn update(&mut self, fetched: Fetched) {
        self.is_suspected = matches!(fetched, Fetched::NoResponse(_));
        self.rejection = match (self.rejection.take(), &fetched) {
            (Some((_, why, _)), Fetched::Unclear(401 | 403)) => Some((Instant::now(), why, true)),
            (Some((.., true)), _) | (_, Fetched::Unreachable(_)) => None,
            (rejection, _) => rejection,
        };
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
            Fetched::Unclear(_) => self.revision = None,
            // The request has timed out, and the silence continues.
            Fetched::NoResponse(_) if self.liveness.wants_request() && self.supports_get() => {
                (self.blocked, self.revision) = (was_blocked, None);
            }
            Fetched::NoResponse(why) => {
                // A process that was dying does not show how the next one treats the request.
                let had_answered = std::mem::take(&mut self.has_answered_get);
                self.fails_on_get = !had_answered && !self.has_manifest;
                if self.fails_on_get {
                    tracing::warn!(
                        "the handler did not respond to the GET request for its manifest ({why}), \
                         so the defaults apply; respond with 404 or 405 if it has no manifest"
                    );
                }
                self.revision = None;
                self.blocked = was_blocked.filter(|_| had_answered);
            }
        }
    }
}
