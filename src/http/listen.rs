//! An HTTP/1 server with resource limits and graceful shutdown.
//!
//! Anyone who can reach a port can open any number of connections, send headers one byte at a time,
//! or delay shutdown with an open stream. Unlike `axum::serve`, this server limits the size, number
//! and arrival time of headers, and the number of connections (see [`ConnectionSlots`]). On
//! shutdown it asks connections to finish, and drops them after [`Limits::grace`].
//!
//! At most [`Limits::connections_max`] connections are served at once, and up to an eighth as many
//! are accepted only to be rejected. Further connections wait briefly in the kernel's queue. When
//! [`serve`] returns, all connection tasks have ended.

use std::convert::Infallible;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::response::IntoResponse;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use super::body;
use super::connection_slots::{
    ConnectionSlot, ConnectionSlots, IDLE_MIN, Socket, TrackedBody, refusals,
};
use super::error::ApiError;
use super::seldom::Seldom;
use crate::platform;
use crate::tls::Tls;
use crate::tls::accept::{Channel, accept as accept_tls};
use crate::tls::stream::Stream;

/// The resource limits of a listener.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of open connections. At the limit, a new connection evicts an idle one,
    /// or receives 503 if none is idle.
    pub connections_max: usize,
    /// The maximum size in bytes of the request line and headers. Larger requests receive 431.
    pub head_bytes_max: usize,
    /// The maximum number of request headers. Requests with more receive 431.
    pub headers_max: usize,
    /// The timeout for receiving a request's headers, for idling between requests, and for a client
    /// that stops reading its response.
    pub head_time_max: Duration,
    /// How long requests in flight may continue after shutdown begins.
    pub grace: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections_max: 8_192,
            head_bytes_max: 64 * 1024,
            headers_max: 100,
            head_time_max: Duration::from_secs(60),
            grace: Duration::from_secs(5),
        }
    }
}

/// After an accept that failed for want of descriptors or memory: only time helps.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a connection that lost its place is still read from.
const LAST_LOOK: Duration = Duration::from_millis(20);
/// How long a connection may take to be refused.
const REFUSAL_MAX: Duration = Duration::from_secs(2);

/// Serves `app` until `stop` is canceled, then waits up to [`Limits::grace`] for requests in
/// flight.
pub async fn serve(
    listener: TcpListener,
    app: Router,
    limits: Limits,
    stop: CancellationToken,
) -> io::Result<()> {
    serve_in(ConnectionSlots::new(limits.connections_max), listener, app, limits, stop).await
}

/// Serves `app` like [`serve`], but with shared connection slots that can be monitored. The slots
/// replace [`Limits::connections_max`].
pub async fn serve_in(
    places: ConnectionSlots,
    listener: TcpListener,
    app: Router,
    limits: Limits,
    stop: CancellationToken,
) -> io::Result<()> {
    serve_with(Tls::off(), places, listener, app, limits, stop).await
}

/// Serves `app` like [`serve_in`], and also accepts TLS connections on the same port. To make TLS
/// mandatory, wrap `app` in [`require_tls`](super::encrypted::require_tls).
pub async fn serve_with(
    tls: Tls,
    places: ConnectionSlots,
    listener: TcpListener,
    app: Router,
    limits: Limits,
    stop: CancellationToken,
) -> io::Result<()> {
    let door = Door { tls, app, builder: connection_builder(limits), within: limits.head_time_max };
    let door = Arc::new(door);
    let refused = Arc::new(Semaphore::new(refusals(places.max())));
    let (mut no_place, mut no_accept) = (Seldom::default(), Seldom::default());
    let mut open = JoinSet::new();
    // A child, so that dropping this future stops its connections and no others.
    let finish = stop.child_token();
    let guard = finish.clone().drop_guard();
    'accepting: loop {
        let stream = tokio::select! {
            () = stop.cancelled() => break,
            Some(_) = open.join_next() => continue,
            accepted = accept(&listener, limits, &mut no_accept) => accepted?,
        };
        let refusal = loop {
            if let Some(place) = places.take() {
                // A token of its own: it is asked at every poll, under a lock.
                open.spawn(connection(stream, door.clone(), place, finish.child_token()));
                continue 'accepting;
            }
            tokio::select! {
                () = stop.cancelled() => break 'accepting,
                refusal = refused.clone().acquire_owned() => break refusal,
                // Who was new then may have turned out to want nothing.
                () = tokio::time::sleep(IDLE_MIN) => {}
            }
        };
        places.refuse();
        let max = places.max();
        if let Some(times) = no_place.happened() {
            tracing::warn!(
                times,
                max,
                "rejected connections because the connection limit was reached"
            );
        }
        let door = door.clone();
        open.spawn(async move {
            refuse(stream, &door, max).await;
            drop(refusal);
        });
    }
    // Refuse newcomers at once instead of letting them wait for a process that goes.
    drop(listener);
    let all_done = async { while open.join_next().await.is_some() {} };
    if tokio::time::timeout(limits.grace, all_done).await.is_err() {
        tracing::warn!(
            left = open.len(),
            grace = ?limits.grace,
            "dropped connections that were still open at shutdown"
        );
        open.shutdown().await;
    }
    drop(guard);
    Ok(())
}

/// The next connection; waits out what only time mends.
async fn accept(
    listener: &TcpListener,
    limits: Limits,
    trouble: &mut Seldom,
) -> io::Result<TcpStream> {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                // Answers are small and somebody waits for each.
                let _ = stream.set_nodelay(true);
                // A client that is gone without a word, or reads nothing, holds its place and what was
                // written for it. By itself the kernel waits a quarter of an hour, or for ever.
                platform::current().set_user_timeout(stream.as_fd(), limits.head_time_max);
                return Ok(stream);
            }
            Err(error) => match error.kind() {
                // The peer went between its knock and our accept.
                io::ErrorKind::ConnectionAborted | io::ErrorKind::ConnectionReset => {}
                // macOS can accept such a connection without an address, which tokio rejects.
                io::ErrorKind::InvalidInput if error.raw_os_error().is_none() => {}
                io::ErrorKind::InvalidInput => return Err(error),
                _ => {
                    if let Some(times) = trouble.happened() {
                        tracing::warn!(%error, times, "failed to accept a connection; retrying");
                    }
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

fn connection_builder(limits: Limits) -> Builder {
    let mut builder = Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(limits.head_time_max)
        .max_headers(limits.headers_max)
        // hyper takes no buffer under 8 KiB.
        .max_buf_size(limits.head_bytes_max.max(8 * 1024));
    builder
}

/// What every connection of a listener meets.
struct Door {
    tls: Tls,
    app: Router,
    builder: Builder,
    /// How long a connection may take to be encrypted.
    within: Duration,
}

impl Door {
    /// Nothing where the other end has gone, is too slow, or has no certificate of the group.
    async fn open(&self, stream: TcpStream) -> Option<(Stream, Channel)> {
        let peer = stream.peer_addr();
        match tokio::time::timeout(self.within, accept_tls(&self.tls, stream)).await {
            Ok(Ok(opened)) => Some(opened),
            Ok(Err(error)) => {
                self.tls.refused_caller(peer.ok(), &error);
                None
            }
            Err(_) => None,
        }
    }
}

/// The address from which a request's connection came.
#[derive(Clone, Copy)]
pub(super) struct Peer(pub(super) std::net::IpAddr);

/// One connection, from accept to close.
async fn connection(
    stream: TcpStream,
    door: Arc<Door>,
    place: Arc<ConnectionSlot>,
    finish: CancellationToken,
) {
    let Ok(peer) = stream.peer_addr() else { return };
    let opened = tokio::select! {
        opened = door.open(stream) => opened,
        () = finish.cancelled() => None,
        () = place.lost() => None,
    };
    let Some((stream, channel)) = opened else { return };
    let (asked, app) = (place.clone(), door.app.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        let busy = asked.busy();
        request.extensions_mut().insert(channel);
        request.extensions_mut().insert(Peer(peer.ip()));
        let answer = app.clone().oneshot(request.map(Body::new));
        async move {
            let response = answer.await?;
            busy.count_response(response.status());
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                busy.stay();
            }
            Ok::<_, Infallible>(response.map(|body| TrackedBody { body, _busy: busy }))
        }
    });
    let (open, closed) = oneshot::channel();
    let socket = Socket { stream, place: place.clone(), _open: open };
    let ended = {
        let serving = door.builder.serve_connection(TokioIo::new(socket), service);
        let serving = serving.with_upgrades();
        tokio::pin!(serving);
        tokio::select! {
            ended = serving.as_mut() => ended,
            () = finish.cancelled() => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
            () = place.lost() => {
                // A request may have come that a busy machine has not read yet.
                match tokio::time::timeout(LAST_LOOK, serving.as_mut()).await {
                    Ok(ended) => ended,
                    Err(_) if place.is_idle() => return,
                    Err(_) => {
                        serving.as_mut().graceful_shutdown();
                        serving.await
                    }
                }
            }
        }
    };
    if let Err(error) = ended {
        tracing::trace!(%error, "connection ended");
    }
    // Upgraded, it belongs to whoever has answered, and ends with that one's work. Nothing is ever sent.
    let _ = closed.await;
}

/// Says on a connection that there is no place for it, and closes it.
async fn refuse(stream: TcpStream, door: &Door, max: usize) {
    let service = service_fn(move |request: Request<Incoming>| async move {
        // A client that is still sending when the connection closes loses the answer.
        let rest = body::read(Body::new(request.into_body()), 0);
        let _ = tokio::time::timeout(REFUSAL_MAX / 2, rest).await;
        let why = ApiError::Crowded { what: "open connections", max };
        Ok::<_, Infallible>(why.into_response())
    });
    let mut builder = door.builder.clone();
    let refusal = async {
        // In clear, who speaks TLS would take it for that of a node without.
        let Some((stream, _)) = door.open(stream).await else { return };
        let _ = builder.keep_alive(false).serve_connection(TokioIo::new(stream), service).await;
    };
    let _ = tokio::time::timeout(REFUSAL_MAX, refusal).await;
}
