//! Receives payloads over a WebSocket (guarantees SL1, SL3).
//!
//! Slack sends each payload to any one of the app's connections, and never retries a tap or a command. A connection
//! that cannot commit would lose its share of them. A replica is therefore connected only while it can commit, and
//! replaces a connection that does not respond to pings.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until, timeout};

use super::account::Slack;
use super::api::{OPEN_CONNECTION, required};
use super::event::text;
use super::failures::Fault;
use super::receive::{COMMIT_TIMEOUT, unless_closing};
use super::stream;
use crate::provider::api_client::Payload;
use crate::provider::websocket::{Received, Socket, SocketError};
use crate::provider::{BadItem, Link, Notice};

/// The number of payloads that one connection commits at the same time.
const IN_FLIGHT_MAX: usize = 256;
const UNANSWERED_PINGS_MAX: u32 = 2;
/// Slack closes a connection about ten seconds after it has announced that.
const REPLACED_MAX: Duration = Duration::from_secs(15);
/// The shortest time between a connection and its replacement.
const REFRESH_MIN: Duration = Duration::from_secs(1);
/// The time between two checks of whether this replica can commit again.
const RECOVERY_CHECK: Duration = Duration::from_millis(500);
const NORMAL_CLOSURE: u16 = 1_000;

/// The reason why a connection needs a successor.
enum Ended {
    /// Slack will close the connection soon.
    Expiring,
    CannotCommit,
    Failed(Fault),
}

/// The result of one envelope.
enum Handled {
    Acknowledge(String),
    /// Only this envelope failed, for example because its chat's queue is full.
    Skip,
    CannotCommit,
}

impl From<SocketError> for Fault {
    fn from(error: SocketError) -> Self {
        Self::Temporary(error.to_string())
    }
}

impl Slack {
    /// Stays connected until a connection fails. Returns `None` if the bot closes.
    pub(super) async fn run_socket_mode(
        &self,
        token: &str,
        link: &Link,
        connected_at: &mut Option<Instant>,
    ) -> Option<Fault> {
        // An expiring connection is served until Slack closes it, so that there is no gap.
        let mut connections = FuturesUnordered::new();
        let mut earliest = Instant::now();
        let fault = loop {
            let connecting = unless_closing(link, async {
                sleep_until(earliest).await;
                while !self.can_commit(link).await {
                    sleep(RECOVERY_CHECK).await;
                }
                self.connect(token).await
            });
            let socket = match while_serving(&mut connections, connecting).await {
                Some(Ok(socket)) => socket,
                Some(Err(fault)) => break Some(fault),
                None => break None,
            };
            link.connected(&self.id, true);
            connected_at.get_or_insert_with(Instant::now);
            earliest = Instant::now() + REFRESH_MIN;
            let (report, ended) = oneshot::channel();
            connections.push(self.serve(socket, link, report));
            match while_serving(&mut connections, ended).await {
                Ok(Ended::Expiring) => {}
                Ok(Ended::CannotCommit) => {
                    tracing::warn!(provider = %self.id, "disconnecting from Slack until this replica can accept messages again");
                    link.connected(&self.id, false);
                }
                Ok(Ended::Failed(fault)) => break Some(fault),
                Err(_closing) => break None,
            }
        };
        // An expiring connection must not delay the retry for long.
        let _ = timeout(COMMIT_TIMEOUT, connections.count()).await;
        fault
    }

    /// Returns `false` if this replica has been drained, or cannot reach the cluster.
    async fn can_commit(&self, link: &Link) -> bool {
        let check = async {
            link.deliver(Vec::new()).await?;
            link.kept(&self.id, stream::ROWS).await
        };
        matches!(timeout(COMMIT_TIMEOUT, check).await, Ok(Ok(_)))
    }

    async fn connect(&self, token: &str) -> Result<Socket, Fault> {
        let opened = self.call_with(token, OPEN_CONNECTION, Payload::UrlEncoded(&[])).await?;
        let allows_plaintext = self.base_url.starts_with("http://");
        let mut socket = Socket::open(&required(&opened, "url")?, allows_plaintext).await?;
        match socket.first().await? {
            Received::Payload(first) if first["type"] == "hello" => Ok(socket),
            Received::Payload(first) if first["type"] == "disconnect" => Err(disconnected(&first)),
            _ => Err(Fault::Temporary("the connection did not start with `hello`".to_owned())),
        }
    }

    /// Handles a connection's envelopes until it ends. Drops `report` if the bot closes.
    async fn serve(&self, mut socket: Socket, link: &Link, report: oneshot::Sender<Ended>) {
        let mut report = Some(report);
        // This set starts its futures in order, so messages are committed in the order of arrival.
        let mut in_flight = FuturesUnordered::new();
        let mut pings = interval_at(Instant::now() + self.ping_interval, self.ping_interval);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut expires_at = Instant::now();
        let ended = loop {
            let is_reading = in_flight.len() < IN_FLIGHT_MAX;
            let failed = |why: &str| Some(Ended::Failed(Fault::Temporary(why.to_owned())));
            let sent = tokio::select! {
                biased;
                () = link.closing() => break None,
                Some(handled) = in_flight.next() => match handled {
                    Handled::Acknowledge(id) => socket.send(&json!({ "envelope_id": id })).await,
                    Handled::Skip => Ok(()),
                    Handled::CannotCommit => break Some(Ended::CannotCommit),
                },
                () = sleep_until(expires_at), if report.is_none() => break None,
                received = socket.next(), if is_reading => match received {
                    Ok(Received::Payload(frame)) if frame["type"] == "disconnect" => {
                        if !matches!(text(&frame, "reason"), Some("warning" | "refresh_requested")) {
                            break Some(Ended::Failed(disconnected(&frame)));
                        }
                        if let Some(report) = report.take() {
                            expires_at = Instant::now() + REPLACED_MAX;
                            drop(report.send(Ended::Expiring));
                        }
                        Ok(())
                    }
                    Ok(Received::Payload(envelope)) => {
                        in_flight.push(self.handle_envelope(envelope, link));
                        Ok(())
                    }
                    Ok(Received::Invalid) => {
                        let (at, why) = ("Socket Mode frame".into(), "it is not JSON".into());
                        link.notice(&self.id, Notice::Bad(BadItem { at, why }));
                        Ok(())
                    }
                    Ok(Received::Closed(_)) => break failed("Slack closed the connection"),
                    Err(error) => Err(error),
                },
                _ = pings.tick(), if is_reading => {
                    if socket.unanswered_pings() >= UNANSWERED_PINGS_MAX {
                        break failed("the connection does not respond to pings");
                    }
                    socket.ping().await
                }
            };
            if let Err(error) = sent {
                break Some(Ended::Failed(error.into()));
            }
        };
        // Slack does not retry a tap, so the payloads that were read are committed in any case.
        let committed: Vec<Handled> = in_flight.collect().await;
        let closing = async {
            for handled in committed {
                if let Handled::Acknowledge(id) = handled {
                    socket.send(&json!({ "envelope_id": id })).await?;
                }
            }
            socket.close(NORMAL_CLOSURE).await;
            Ok::<(), SocketError>(())
        };
        // Slack retries the events whose acknowledgement is lost.
        let _ = timeout(COMMIT_TIMEOUT, closing).await;
        if let Some((report, ended)) = report.zip(ended) {
            drop(report.send(ended));
        }
    }

    async fn handle_envelope(&self, envelope: Value, link: &Link) -> Handled {
        let Some(id) = text(&envelope, "envelope_id") else {
            let kind = text(&envelope, "type").unwrap_or("frame without a type").to_owned();
            link.notice(&self.id, Notice::Unknown { kind });
            return Handled::Skip;
        };
        let Err(error) = self.commit(&envelope["payload"], link).await else {
            return Handled::Acknowledge(id.to_owned());
        };
        tracing::warn!(provider = %self.id, %error, "a payload from Slack was not acknowledged");
        if self.can_commit(link).await { Handled::Skip } else { Handled::CannotCommit }
    }
}

/// Describes a `disconnect` frame.
fn disconnected(frame: &Value) -> Fault {
    match text(frame, "reason") {
        Some("link_disabled") => Fault::Configuration(
            "Socket Mode is turned off; enable it on the app's Socket Mode page".to_owned(),
        ),
        // Slack also counts dead connections for a while, so this can end by itself.
        Some("too_many_websockets") => Fault::Temporary(
            "the app has reached Slack's limit of 10 connections; run fewer replicas, or use the \
             Events API"
                .to_owned(),
        ),
        reason => Fault::Temporary(format!("Slack disconnected ({})", reason.unwrap_or_default())),
    }
}

/// Awaits `work` while the connections continue to run.
async fn while_serving<T>(
    connections: &mut FuturesUnordered<impl Future<Output = ()>>,
    work: impl Future<Output = T>,
) -> T {
    let serving = async {
        while connections.next().await.is_some() {}
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        biased;
        done = work => done,
        never = serving => match never {},
    }
}
