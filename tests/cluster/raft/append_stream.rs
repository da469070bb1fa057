//! Log entries on a connection that is kept: a group in which not all know it, and links that break.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use botmesh::clock::{Clock, SystemClock};
use botmesh::machine::{Expect, Reply};
use botmesh::raft::Start;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::cluster::*;

const OPEN: &str = "/raft/append-stream";

fn asked(node: &Running, path: &str) -> u64 {
    node.taken.lock().get(path).copied().unwrap_or_default()
}

async fn write(node: &Running, number: u64) {
    let key = format!("k{number}");
    let reply = execute(&node.node, put(&key, &number.to_le_bytes(), Expect::Absent)).await;
    assert!(matches!(reply, Ok(Reply::Committed(_))), "{reply:?}");
}

/// One node runs a program that knows no such connection.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn m5_a_node_that_knows_no_kept_connection_gets_entries_as_requests() {
    let lab = Lab::new();
    let nodes = lab
        .three_behind(|number, router| if number == 1 { only_requests(router) } else { router })
        .await;
    let all: Vec<&Running> = nodes.iter().collect();
    while leader_of(&all).await == 1 {
        nodes[1].node.yield_leader(SOON).await;
    }
    let leader = leader_of(&all).await;
    let (old, new) = (&nodes[1], &nodes[2 - leader]);
    let requests = || (asked(old, "/raft/append"), asked(new, "/raft/append"));
    let deadline = SystemClock.now() + SOON;
    let mut number = 0;
    // Both hear as many heartbeats; what the old one is asked beyond them are entries.
    let before = requests();
    while requests().0 - before.0 < requests().1 - before.1 + 100 {
        assert!(SystemClock.now() < deadline, "after {number} entries: {:?}", requests());
        write(&nodes[leader], number).await;
        number += 1;
    }
    assert!(asked(new, OPEN) >= 1);
    converge(&all).await;
}

/// Passes so many bytes of each connection, and then resets it, in the middle of whatever is said.
async fn brittle(to: SocketAddr, bytes_max: usize, broken: Arc<AtomicU64>) -> String {
    let listener = TcpListener::bind(support::ports::free_address()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let broken = broken.clone();
            tokio::spawn(async move {
                let Ok(mut far) = TcpStream::connect(to).await else { return };
                let ((mut near_in, mut near_out), (mut far_in, mut far_out)) =
                    (near.split(), far.split());
                let there = async {
                    let (mut piece, mut left) = (vec![0; 1 << 10], bytes_max);
                    while let Ok(read @ 1..) = near_in.read(&mut piece).await {
                        let passes = read.min(left);
                        if far_out.write_all(&piece[..passes]).await.is_err() {
                            return;
                        }
                        left -= passes;
                        if left == 0 {
                            broken.fetch_add(1, Relaxed);
                            return;
                        }
                    }
                };
                tokio::select! {
                    () = there => {}
                    _ = tokio::io::copy(&mut far_in, &mut near_out) => {}
                }
            });
        }
    });
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn b8_connections_that_break_within_a_message_lose_and_double_nothing() {
    let lab = Lab::new();
    let broken = Arc::new(AtomicU64::new(0));
    let mut nodes: Vec<Running> = Vec::new();
    for name in ["n1", "n2", "n3"] {
        let listener = TcpListener::bind(support::ports::free_address()).await.unwrap();
        let address = brittle(listener.local_addr().unwrap(), 30_011, broken.clone()).await;
        let start = match nodes.first() {
            None => Start::Bootstrap,
            Some(first) => Start::Join(vec![first.address.clone()]),
        };
        nodes.push(lab.serve(listener, lab.options(name, &address, start)).await.unwrap());
    }
    let all: Vec<&Running> = nodes.iter().collect();
    until("three voters", || all.iter().all(|one| voters(&one.status()) == 3)).await;
    let session = session(&nodes[0].node, "r").await;
    let mut answered = Vec::new();
    // Each kept connection has broken, and was opened again.
    let reopened = || all.iter().filter(|one| asked(one, OPEN) >= 3).count() >= 2;
    let deadline = SystemClock.now() + SOON;
    while !reopened() || answered.len() < 300 {
        assert!(SystemClock.now() < deadline, "after {} entries", answered.len());
        match execute(&nodes[0].node, take(session, "chat")).await {
            Ok(Reply::Ticket { ticket, .. }) => answered.push(ticket),
            other => panic!("{other:?}"),
        }
    }
    assert!(broken.load(Relaxed) > 0);
    converge(&all).await;
    for node in &all {
        assert_eq!(tickets(&node.node, session), answered, "answered and done are the same");
    }
}
