//! Connection limits for a listener, with eviction of idle connections.
//!
//! An idle connection uses a slot like any other. Browsers keep connections open for later, and an
//! attacker can open them without sending anything. To keep slots available, a connection counts as
//! *busy* from the arrival of a request's headers until the response is sent, and as *idle*
//! otherwise. When all slots are in use, the connection that has been idle longest is closed. A new
//! connection is rejected only if none is idle, and a request in flight is never canceled to make
//! space for another.
//!
//! At most `max` connections hold a slot. A connection loses its slot as soon as it is evicted.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::status_counts::StatusCounts;
use crate::tls::stream::Stream;

/// So long a new connection may take to say what it wants before it can lose its place: the head of its
/// request may be on its way.
pub(super) const IDLE_MIN: Duration = Duration::from_millis(250);

/// How many connections a listener with so many places refuses at a time.
pub(super) fn refusals(max: usize) -> usize {
    (max / 8).clamp(1, 32)
}

/// The connection slots of one listener. Clones share the same slots.
#[derive(Clone, Debug)]
pub struct ConnectionSlots(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    max: usize,
    // A plain mutex: held for a few map accesses, twice a request.
    table: Mutex<Table>,
    refused: AtomicU64,
    displaced: AtomicU64,
    responses: StatusCounts,
}

#[derive(Debug, Default)]
struct Table {
    /// Numbers connections, and moments at which one became idle.
    next: u64,
    seats: HashMap<u64, Seat>,
    /// By the moment since when; whoever is first is idle longest.
    idle: BTreeMap<u64, u64>,
    /// Seats of those told to leave.
    leaving: usize,
}

#[derive(Debug)]
struct Seat {
    /// Its key in `idle`, and when that was.
    idle_since: (u64, Instant),
    requests: usize,
    /// Whether it ever had one.
    asked: bool,
    /// Whether a part of an answer has not gone to the kernel yet: its client reads slowly.
    unsent: Arc<AtomicBool>,
    leaves: bool,
    leave: CancellationToken,
}

impl Table {
    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Tells the connection to leave that is idle longest; whether there is one.
    fn displace(&mut self) -> bool {
        for (&since, id) in &self.idle {
            let Some(seat) = self.seats.get_mut(id) else { continue };
            let new = !seat.asked && seat.idle_since.1.elapsed() < IDLE_MIN;
            if new || seat.unsent.load(Relaxed) {
                continue;
            }
            seat.leaves = true;
            seat.leave.cancel();
            self.leaving += 1;
            self.idle.remove(&since);
            return true;
        }
        false
    }
}

impl ConnectionSlots {
    /// Creates `max` free slots.
    pub fn new(max: usize) -> Self {
        let table = Mutex::default();
        Self(Arc::new(Shared {
            max,
            table,
            refused: 0.into(),
            displaced: 0.into(),
            responses: StatusCounts::new(),
        }))
    }

    /// Returns the total number of slots.
    pub fn max(&self) -> usize {
        self.0.max
    }

    /// Returns the number of slots in use.
    pub fn open(&self) -> usize {
        let table = self.0.table.lock();
        table.seats.len() - table.leaving
    }

    /// Returns the number of connections rejected because no slot was free.
    pub fn refused(&self) -> u64 {
        self.0.refused.load(Relaxed)
    }

    /// Returns the number of idle connections closed to free a slot.
    pub fn displaced(&self) -> u64 {
        self.0.displaced.load(Relaxed)
    }

    /// Returns the counts of the responses on this listener's connections.
    pub(super) fn responses(&self) -> &StatusCounts {
        &self.0.responses
    }

    /// Counts a connection that is refused.
    pub(super) fn refuse(&self) {
        self.0.refused.fetch_add(1, Relaxed);
    }

    /// A place, if one is free or can be made free.
    pub(super) fn take(&self) -> Option<Arc<ConnectionSlot>> {
        let mut table = self.0.table.lock();
        if table.seats.len() - table.leaving >= self.0.max {
            if !table.displace() {
                return None;
            }
            self.0.displaced.fetch_add(1, Relaxed);
        }
        let (id, since) = (table.number(), table.number());
        let (leave, unsent) = (CancellationToken::new(), Arc::new(AtomicBool::new(false)));
        let idle_since = (since, Instant::now());
        table.idle.insert(since, id);
        let place = ConnectionSlot {
            places: self.clone(),
            id,
            leave: leave.clone(),
            unsent: unsent.clone(),
        };
        let seat = Seat { idle_since, requests: 0, asked: false, unsent, leaves: false, leave };
        table.seats.insert(id, seat);
        Some(Arc::new(place))
    }
}

/// The place of one connection, free again when it is dropped.
#[derive(Debug)]
pub(super) struct ConnectionSlot {
    places: ConnectionSlots,
    id: u64,
    leave: CancellationToken,
    unsent: Arc<AtomicBool>,
}

impl ConnectionSlot {
    /// Returns when the place is given to another.
    pub(super) async fn lost(&self) {
        self.leave.cancelled().await;
    }

    /// Whether no request is under way, and no part of an answer.
    pub(super) fn is_idle(&self) -> bool {
        let table = self.places.0.table.lock();
        let busy = table.seats.get(&self.id).is_some_and(|seat| seat.requests > 0);
        !busy && !self.unsent.load(Relaxed)
    }

    /// A request begins; it ends when what is returned is dropped.
    pub(super) fn busy(self: &Arc<Self>) -> Busy {
        let mut table = self.places.0.table.lock();
        let table = &mut *table;
        if let Some(seat) = table.seats.get_mut(&self.id) {
            seat.requests += 1;
            seat.asked = true;
            table.idle.remove(&seat.idle_since.0);
        }
        Busy(self.clone())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut table = self.places.0.table.lock();
        if let Some(seat) = table.seats.remove(&self.id) {
            table.idle.remove(&seat.idle_since.0);
            table.leaving -= usize::from(seat.leaves);
        }
    }
}

/// A request under way.
#[derive(Debug)]
pub(super) struct Busy(Arc<ConnectionSlot>);

impl Busy {
    pub(super) fn count_response(&self, status: StatusCode) {
        self.0.places.responses().add(status);
    }

    /// The connection speaks another protocol from now on, so it is busy to its end.
    pub(super) fn stay(&self) {
        if let Some(seat) = self.0.places.0.table.lock().seats.get_mut(&self.0.id) {
            seat.requests += 1;
        }
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut table = self.0.places.0.table.lock();
        let since = table.number();
        let table = &mut *table;
        let Some(seat) = table.seats.get_mut(&self.0.id) else { return };
        seat.requests -= 1;
        if seat.requests == 0 && !seat.leaves {
            seat.idle_since = (since, Instant::now());
            table.idle.insert(since, self.0.id);
        }
    }
}

/// An answer's body. The request is under way until the whole of it is sent.
#[derive(Debug)]
pub(super) struct TrackedBody {
    pub(super) body: Body,
    pub(super) _busy: Busy,
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A connection that notes whether all that was written to it has gone to the kernel.
#[derive(Debug)]
pub(super) struct Socket {
    pub(super) stream: Stream,
    pub(super) place: Arc<ConnectionSlot>,
    /// Dropped with it.
    pub(super) _open: oneshot::Sender<Infallible>,
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.place.unsent.store(true, Relaxed);
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.place.unsent.store(true, Relaxed);
        Pin::new(&mut self.stream).poll_write_vectored(context, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    // Called when all there was has been written. What is encrypted may still be in the stream then.
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        if matches!(flushed, Poll::Ready(Ok(()))) {
            self.place.unsent.store(false, Relaxed);
        }
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn report_p13_who_is_idle_longest_makes_room_and_who_is_busy_stays() {
        let places = ConnectionSlots::new(3);
        let [first, second, third] =
            [places.take(), places.take(), places.take()].map(Option::unwrap);
        // Their requests may be on their way.
        assert!(places.take().is_none());
        tokio::time::advance(IDLE_MIN).await;
        let under_way = first.busy();
        let later = second.busy();
        drop(later);
        tokio::time::advance(IDLE_MIN).await;
        let fourth = places.take().expect("the third has been idle longest");
        assert!(third.leave.is_cancelled() && third.is_idle());
        assert!(!first.leave.is_cancelled() && !second.leave.is_cancelled());
        assert_eq!((places.open(), places.displaced()), (3, 1));
        drop(third);
        assert_eq!(places.open(), 3);
        let fifth = places.take().expect("then the second");
        assert!(second.leave.is_cancelled() && !first.is_idle());
        // A request that came as its connection was told to leave is finished.
        let last = second.busy();
        assert!(!second.is_idle());
        drop(last);
        assert!(second.is_idle());
        // Whose answer is still on its way keeps its place, as if it were busy.
        drop(fourth.busy());
        fourth.unsent.store(true, Relaxed);
        assert!(places.take().is_none());
        fourth.unsent.store(false, Relaxed);
        let both = [fourth.busy(), fifth.busy()];
        tokio::time::advance(IDLE_MIN).await;
        assert!(places.take().is_none(), "all are busy");
        // One that was upgraded is no request any more, and not idle either.
        both[1].stay();
        drop(both);
        assert!(fourth.is_idle() && !fifth.is_idle());
        drop((under_way, first, second, fourth, fifth));
        assert_eq!(places.open(), 0);
        assert!(places.0.table.lock().idle.is_empty());
    }
}
