//! A TCP relay that models a distant, lossy link between nodes. It needs no privileges and no kernel support.
//!
//! A relay cannot drop packets, so it delays data as TCP would after a loss. A lost segment arrives one retransmission
//! timeout later, the timeout doubles if it is lost again, and all data behind it waits. The model has no fast
//! retransmit, which the sparse traffic between nodes would rarely trigger, and no congestion control.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::cli::failure::Failure;
use crate::config::HostPort;
use crate::task;

const ROUND_TRIP: Duration = Duration::from_millis(80);
/// The probability that a packet is lost, in each direction.
const LOSS: f64 = 0.01;
/// Linux's first retransmission timeout on a steady link: the round trip plus 200 ms.
const RETRANSMIT: Duration = Duration::from_millis(280);
/// The same for the two packets that open a connection.
const RETRANSMIT_SYN: Duration = Duration::from_secs(1);
const SEGMENT_BYTES: usize = 1_448;
/// The most reads in flight in one direction.
const IN_FLIGHT_MAX: usize = 256;

/// The relays of one cluster. They pass data on at once until [`Relay::degrade`] is called, and stop when dropped.
#[derive(Default)]
pub(crate) struct Relay {
    is_degraded: Arc<AtomicBool>,
    stop: CancellationToken,
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

impl Relay {
    /// Starts to delay and lose data, also on open connections.
    pub(crate) fn degrade(&self) {
        self.is_degraded.store(true, Relaxed);
    }

    /// Returns a new loopback address that leads to `target`.
    pub(crate) async fn to(&self, target: &HostPort) -> Result<HostPort, Failure> {
        let fault = |error| Failure::Other(format!("cannot start a relay: {error}"));
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(fault)?;
        let port = listener.local_addr().map_err(fault)?.port();
        let (target, is_degraded, stop) =
            (target.to_string(), self.is_degraded.clone(), self.stop.clone());
        task::spawn(self.stop.clone().run_until_cancelled_owned(async move {
            loop {
                let Ok((near, _)) = listener.accept().await else {
                    tokio::time::sleep(ROUND_TRIP).await;
                    continue;
                };
                let relayed = connect(near, target.clone(), is_degraded.clone());
                task::spawn(stop.clone().run_until_cancelled_owned(relayed));
            }
        }));
        Ok(HostPort { host: "127.0.0.1".to_owned(), port })
    }
}

async fn connect(
    near: TcpStream,
    target: String,
    is_degraded: Arc<AtomicBool>,
) -> std::io::Result<()> {
    if is_degraded.load(Relaxed) {
        // The caller could not have sent anything before the handshake.
        let handshake = ROUND_TRIP + recovery(RETRANSMIT_SYN) + recovery(RETRANSMIT_SYN);
        tokio::time::sleep(handshake).await;
    }
    let far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
    tokio::join!(pass(from_near, to_far, &is_degraded), pass(from_far, to_near, &is_degraded));
    Ok(())
}

/// Relays one direction, in order, including its end.
async fn pass(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, is_degraded: &AtomicBool) {
    let (sender, mut in_flight) = mpsc::channel(IN_FLIGHT_MAX);
    let reading = async move {
        let mut buffer = vec![0; 16 << 10];
        loop {
            // A reset ends the stream like a close.
            let bytes = from.read(&mut buffer).await.unwrap_or(0);
            let delay = if is_degraded.load(Relaxed) { transit(bytes) } else { Duration::ZERO };
            let sent = sender.send((Instant::now() + delay, buffer[..bytes].to_vec())).await;
            if bytes == 0 || sent.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((due, data)) = in_flight.recv().await {
            sleep_until(due).await;
            if to.write_all(&data).await.is_err() {
                return;
            }
        }
    };
    tokio::join!(reading, writing);
}

/// Returns the time until the last segment of `bytes` has arrived.
fn transit(bytes: usize) -> Duration {
    let segments = (0..bytes.div_ceil(SEGMENT_BYTES)).map(|_| recovery(RETRANSMIT));
    ROUND_TRIP / 2 + segments.max().unwrap_or_default()
}

/// Returns the time that one packet spends on retransmissions.
fn recovery(mut timeout: Duration) -> Duration {
    let mut lost = Duration::ZERO;
    while rand::random_bool(LOSS) {
        lost += timeout;
        timeout *= 2;
    }
    lost
}
