//! Both ends of the connection: a node behind the usual listener, and a leader that is this test.

use axum::http::HeaderValue;
use botmesh::http::connection_slots::ConnectionSlots;
use botmesh::http::listen::{Limits, serve_in};
use openraft::raft::AppendEntriesResponse;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::clock::SystemClock;
use crate::machine::LEVEL;
use crate::raft::membership::levels::Levels;
use crate::raft::transport::peers::Clients;
use crate::raft::types::Vote;
use crate::raft::{DataDir, Node, NodeOptions, Secret, Start};

const SOON: Duration = Duration::from_secs(30);
/// The founder of a group.
const NODE: NodeId = 1;

struct Follower {
    node: Node,
    address: String,
    secret: Secret,
    places: ConnectionSlots,
    stop: CancellationToken,
    serving: tokio::task::JoinHandle<std::io::Result<()>>,
    /// The leader's view of the group.
    peers: Arc<Peers>,
    _root: tempfile::TempDir,
}

impl Follower {
    async fn start() -> Self {
        let root = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let secret = Secret::random();
        let options = NodeOptions::new("n1", root.path().join("n1"), &address, secret.clone());
        let options = NodeOptions { start: Start::Bootstrap, ..options };
        let clients = Clients::new(&options);
        let node = Node::open(options).await.unwrap();
        let (places, stop) = (ConnectionSlots::new(64), CancellationToken::new());
        let serving =
            serve_in(places.clone(), listener, node.router(), Limits::default(), stop.clone());
        let serving = tokio::spawn(serving);
        node.joined(SOON).await.unwrap();
        let cluster = node.inner.member().unwrap().peers.cluster;
        let dir = DataDir::open(&root.path().join("n2"), "the test").unwrap();
        let (clock, levels) = (SystemClock::shared(), Levels::new(LEVEL));
        let peers = Peers::new(cluster, 2, dir, clients, clock, "127.0.0.1:1".into(), levels);
        Self { node, address, secret, places, stop, serving, peers, _root: root }
    }

    async fn open(&self) -> Open {
        open(self.peers.clone(), NODE, self.address.clone()).await.unwrap()
    }

    /// Waits until so many connections are left.
    async fn left(&self, connections: usize) {
        let left = async {
            while self.places.open() != connections {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        let left = tokio::time::timeout(SOON, left).await;
        assert!(left.is_ok(), "{} connections are open, not {connections}", self.places.open());
    }
}

/// What a leader of the term before says while it has nothing.
fn nothing() -> AppendEntriesRequest<TypeConfig> {
    let vote = Vote::new_committed(0, 2);
    AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
}

fn frame(kind: FrameKind, number: u64, peers: &Peers) -> Vec<u8> {
    let mut frame = Vec::new();
    frames::begin(kind, number, &peers.notes(), &mut frame);
    wire::seal_onto(Kind::Request, &peers.header(NODE), &nothing(), &mut frame);
    frames::finish(&mut frame).unwrap();
    frame
}

/// Asks on a connection; `None` where it has ended.
async fn ask(open: &mut Open, number: u64, peers: &Peers) -> Option<Frame> {
    open.connection.write(&frame(FrameKind::Append, number, peers)).await.ok()?;
    let answer = tokio::time::timeout(SOON, open.connection.read()).await.unwrap();
    answer.ok().flatten()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m3_a_frame_without_sense_ends_its_connection_and_no_other() {
    let follower = Follower::start().await;
    let mut good = follower.open().await;
    let whole = frame(FrameKind::Append, 1, &follower.peers);
    let mut unknown = whole.clone();
    unknown[4] = 77;
    let too_large = u32::MAX.to_le_bytes().to_vec();
    let answer = frame(FrameKind::Answer, 1, &follower.peers);
    for (what, bytes) in [("unknown", unknown), ("too large", too_large), ("an answer", answer)] {
        let mut bad = follower.open().await;
        bad.connection.write(&bytes).await.unwrap();
        let said = tokio::time::timeout(SOON, bad.connection.read()).await;
        assert!(matches!(said, Ok(Ok(None) | Err(FrameError::Io(_)))), "{what}: {said:?}");
    }
    let mut cut = follower.open().await;
    cut.connection.write(&whole[..whole.len() / 2]).await.unwrap();
    follower.left(2).await;
    drop(cut);
    follower.left(1).await;

    // A body that does not decode is refused as it is over HTTP, and the connection goes on.
    let mut damaged = whole.clone();
    *damaged.last_mut().unwrap() ^= 1;
    good.connection.write(&damaged).await.unwrap();
    let refused = good.connection.read().await.unwrap().unwrap();
    assert_eq!((refused.kind, refused.number), (FrameKind::Refusal, 1));
    let refusal = follower.peers.refused((NODE, "n1"), StatusCode::CONFLICT, &refused.body).await;
    assert!(refusal.to_string().contains("failed to decode"), "{refusal}");

    let answer = ask(&mut good, 2, &follower.peers).await.unwrap();
    assert_eq!((answer.kind, answer.number), (FrameKind::Answer, 2));
    let level = answer.notes.level.as_ref().map(HeaderValue::as_bytes);
    assert_eq!(level, Some(LEVEL.to_string().as_bytes()));
    assert!(answer.notes.clock.is_some());
    let response: AppendEntriesResponse<TypeConfig> =
        follower.peers.read((NODE, "n1"), SOON, (None, None), &answer.body).await.unwrap();
    assert!(matches!(response, AppendEntriesResponse::HigherVote(_)), "{response:?}");

    // It ends with the node, and the listener does not have to wait for it.
    follower.node.shutdown().await;
    assert!(ask(&mut good, 3, &follower.peers).await.is_none());
    follower.left(0).await;
    follower.stop.cancel();
    follower.serving.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn k5_a_kept_connection_ends_with_the_secret_it_was_opened_with() {
    let follower = Follower::start().await;
    let mut open = follower.open().await;
    assert!(ask(&mut open, 1, &follower.peers).await.is_some());
    follower.secret.renew(&Secret::random());
    assert!(ask(&mut open, 2, &follower.peers).await.is_none());
    let mut again = follower.open().await;
    assert!(ask(&mut again, 1, &follower.peers).await.is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_nobody_waits_for_is_passed_over() {
    let follower = Follower::start().await;
    let (peers, to) = (&follower.peers, (NODE, &*follower.address));
    let mut stream = AppendStream::default();
    let mut sent = Vec::new();
    let deadline = Instant::now() + SOON;
    while sent.len() < 3 {
        assert!(Instant::now() < deadline, "no connection");
        // The first ones find none: it is being opened.
        match stream.send(peers, to, &nothing(), false, SOON).await {
            Some(question) => sent.push(question.number),
            None => tokio::time::sleep(Duration::from_millis(5)).await,
        }
    }
    // The first two were given up, one of them while its answer was read.
    assert!(stream.answer(sent[1]).now_or_never().flatten().is_none_or(|it| it.number == sent[1]));
    assert_eq!(stream.answer(sent[2]).await.unwrap().number, sent[2]);
    // An address that has changed is another connection.
    assert!(stream.send(peers, (NODE, "127.0.0.1:1"), &nothing(), false, SOON).await.is_none());
    assert!(!stream.is_open());
}
