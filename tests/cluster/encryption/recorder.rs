//! What somebody sees who sits between two nodes.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::encryption::{PATIENCE, group, wait_until};
use support::cluster::{Arena, Cluster};
use support::demo::Demo;

/// Passes connections on and keeps all that was said on them.
struct Recorder {
    address: SocketAddr,
    target: Arc<Mutex<Option<SocketAddr>>>,
    heard: Arc<Mutex<Vec<u8>>>,
    _tasks: JoinSet<()>,
}

impl Recorder {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (target, heard) = (Arc::<Mutex<Option<SocketAddr>>>::default(), Arc::default());
        let (to, kept) = (target.clone(), Arc::clone(&heard));
        let mut tasks = JoinSet::new();
        tasks.spawn(async move {
            let mut open = JoinSet::new();
            while let Ok((dialled, _)) = listener.accept().await {
                let to = to.lock().unwrap().expect("the nodes have addresses");
                let Ok(target) = TcpStream::connect(to).await else { continue };
                let (a, b) = (dialled.into_split(), target.into_split());
                open.spawn(pass(a.0, b.1, Arc::clone(&kept)));
                open.spawn(pass(b.0, a.1, Arc::clone(&kept)));
            }
        });
        Self { address, target, heard, _tasks: tasks }
    }

    fn heard(&self, what: &str) -> bool {
        let heard = self.heard.lock().unwrap();
        heard.windows(what.len()).any(|part| part == what.as_bytes())
    }
}

async fn pass(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    kept: Arc<Mutex<Vec<u8>>>,
) {
    let mut piece = vec![0; 16 << 10];
    while let Ok(len @ 1..) = from.read(&mut piece).await {
        kept.lock().unwrap().extend_from_slice(&piece[..len]);
        if to.write_all(&piece[..len]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn k5_nobody_between_two_nodes_reads_the_secret_or_a_message() {
    let text = "the blue heron lands at noon";
    for (tls, readable) in [("off", true), ("prefer", false)] {
        let recorders = [Recorder::start().await, Recorder::start().await, Recorder::start().await];
        let cluster = Cluster::start_prepared(&group(3, tls), Arena::enter().await, |cluster| {
            for (node, recorder) in cluster.nodes.iter_mut().zip(&recorders) {
                node.advertise = Some(recorder.address);
                *recorder.target.lock().unwrap() = Some(node.cluster);
            }
        })
        .await;
        let demo = Demo::new(cluster.public());
        for node in 0..3 {
            let (id, chat) = (format!("m{node}"), format!("chat{node}"));
            demo.post(node, &id, &chat, text).await;
            demo.answer_to(node, &id, &chat, PATIENCE).await;
        }
        wait_until("each node was spoken to", async || {
            recorders.iter().all(|recorder| recorder.heard.lock().unwrap().len() > 10_000)
        })
        .await;
        let heard = |what: &str| recorders.iter().any(|recorder| recorder.heard(what));
        // What the recorders hear of a group without TLS shows that they would.
        assert_eq!([heard(&cluster.secret), heard(text)], [readable; 2], "tls = {tls}");
        assert_eq!(heard("/raft/append"), readable, "tls = {tls}");
    }
}
