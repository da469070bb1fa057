//! A TCP proxy in front of a node. All connections to the node share one limited bandwidth.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use support::cluster::{Node, free_address};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// How far a link that was idle, or a timer that fired late, may catch up in one burst.
const BURST: Duration = Duration::from_millis(10);

/// The proxy. Dropping it ends its connections.
pub(crate) struct Throttle {
    link: Arc<Link>,
    _task: JoinSet<()>,
}

struct Link {
    bytes_per_second: u64,
    /// When the bytes so far will have passed.
    free_at: Mutex<Instant>,
    reset: Notify,
}

impl Throttle {
    /// Has the node advertise a new proxy from its next start on.
    pub(crate) async fn before(node: &mut Node, bytes_per_second: u64) -> Self {
        let listener = TcpListener::bind(*node.advertise.insert(free_address())).await.unwrap();
        let (free_at, reset) = (Mutex::new(Instant::now()), Notify::new());
        let link = Arc::new(Link { bytes_per_second, free_at, reset });
        let mut task = JoinSet::new();
        task.spawn(link.clone().serve(listener, node.cluster));
        Self { link, _task: task }
    }

    /// Closes all open connections.
    pub(crate) fn reset(&self) {
        self.link.reset.notify_one();
    }
}

impl Link {
    async fn serve(self: Arc<Self>, listener: TcpListener, target: SocketAddr) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                Ok((from, _)) = listener.accept() => {
                    connections.spawn(self.clone().forward(from, target));
                }
                () = self.reset.notified() => connections.abort_all(),
                Some(_) = connections.join_next() => {}
            }
        }
    }

    async fn forward(self: Arc<Self>, from: TcpStream, target: SocketAddr) -> std::io::Result<()> {
        let to = TcpStream::connect(target).await?;
        from.set_nodelay(true)?;
        to.set_nodelay(true)?;
        let ((mut requests, mut back), (mut responses, mut onward)) =
            (from.into_split(), to.into_split());
        let inbound = async {
            let mut piece = vec![0; 32 << 10];
            while let len @ 1.. = requests.read(&mut piece).await? {
                sleep_until(self.reserve(len)).await;
                onward.write_all(&piece[..len]).await?;
            }
            Ok(())
        };
        tokio::select! {
            ended = inbound => ended,
            ended = tokio::io::copy(&mut responses, &mut back) => ended.map(drop),
        }
    }

    fn reserve(&self, len: usize) -> Instant {
        let mut free_at = self.free_at.lock().unwrap();
        let takes = Duration::from_secs_f64(len as f64 / self.bytes_per_second as f64);
        *free_at = free_at.max(Instant::now() - BURST) + takes;
        *free_at
    }
}
