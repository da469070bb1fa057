//! The memory of idle chats with many past replies.
//!
//! A node holds the key of every record in memory, and its body on disk. These tests count records, because resident
//! memory varies too much between runs. `botmesh bench size --replies` measures the memory itself.

use botmesh::machine::{LEVEL, Machine};
use botmesh::raft::{Node, NodeOptions, Secret, Start};
use botmesh::store::{Authority, GroupStore, Op, Outgoing, Store};
use support::cluster::{Cluster, Options};
use support::demo::Demo;

use crate::limits::{PATIENCE, demo_prefix, demo_store, is_full_size, reply, until};

const MANY: usize = 200;
/// The outbox, and a few segments each of replies and of their ids.
const RECORDS_PER_CHAT: usize = 6;
/// The protocol version of the last release without an archive.
const RELEASED: u32 = 8;

fn chats() -> usize {
    if is_full_size() { 10_000 } else { 100 }
}

/// Every other chat belongs to a provider that lists nothing.
fn keep(chat: usize) -> u32 {
    if chat.is_multiple_of(2) { 1_000 } else { 0 }
}

fn text(chat: usize, number: usize) -> String {
    format!("reply {number} to chat {chat}")
}

async fn send(store: &GroupStore, chat: usize, replies: usize) {
    let ops = (0..replies).map(|n| reply(&format!("c{chat}"), n, &text(chat, n), keep(chat)));
    store.commit(Authority::Nobody, ops.collect()).await.unwrap();
}

/// Opens the first node's directory in this process, limited to this protocol version.
async fn open(cluster: &Cluster, level: u32) -> Node {
    let (node, secret) = (&cluster.nodes[0], Secret::new(cluster.secret.clone()).unwrap());
    let options = NodeOptions::new(&node.name, &node.dir, node.cluster.to_string(), secret);
    let options = NodeOptions { start: Start::Bootstrap, command_level: level, ..options };
    let node = Node::open(options).await.unwrap();
    node.joined(PATIENCE).await.unwrap();
    until("the protocol version", async || node.status().command_level == level).await;
    node
}

fn records(node: &Node) -> usize {
    botmesh::group::look(&*node.as_group(), Machine::freeze).records().count()
}

/// Writes the chats at this protocol version, and checks them at the current one.
async fn many_replies_cost_a_few_records(level: u32) {
    let mut many = Cluster::prepare(&Options::nodes(1));
    let mut node = open(&many, level).await;
    let (empty, store) = (records(&node), GroupStore::new(node.as_group(), demo_prefix()));
    for chat in 0..chats() {
        send(&store, chat, MANY).await;
    }
    drop(store);
    if level < LEVEL {
        assert!(records(&node) > chats() * MANY, "the released format has a record per reply");
        node.shutdown().await;
        drop(node);
        node = open(&many, LEVEL).await;
    }
    until("the archive", async || records(&node) <= empty + chats() * RECORDS_PER_CHAT).await;
    node.shutdown().await;
    drop(node);
    many.restart(0).await;

    let ((_group, store), demo) = (demo_store(&many).await, Demo::new(many.public()));
    for chat in [0, 1, chats() - 2, chats() - 1] {
        // As if all its steps ran again, and then one more.
        send(&store, chat, MANY + 1).await;
        let listed = demo.replies(0, &format!("c{chat}")).await;
        let expected = (0..=MANY).filter(|_| keep(chat) > 0).map(|number| text(chat, number));
        assert!(listed.iter().map(|reply| reply.text.clone()).eq(expected), "{listed:?}");
        // Its number shows that nothing was added twice, even if nothing was listed.
        let last = reply(&format!("c{chat}"), MANY + 1, "last", 1);
        store.commit(Authority::Nobody, vec![last]).await.unwrap();
        let entries = store.outbox(&format!("demo:c{chat}"), 0, 9).await.unwrap();
        assert_eq!(entries.iter().map(|entry| entry.number).collect::<Vec<_>>(), [MANY as u64 + 2]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn t3_an_idle_chat_with_many_replies_has_only_a_few_records_in_memory() {
    many_replies_cost_a_few_records(LEVEL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn t3_replies_that_the_previous_version_stored_leave_memory_too() {
    many_replies_cost_a_few_records(RELEASED).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn t3_archived_replies_and_their_ids_reach_a_new_node() {
    let mut options = Options::nodes(1);
    options.args.extend(["--snapshot-every", "50"].map(str::to_owned));
    let mut cluster = Cluster::start(options).await;
    let demo = Demo::new(cluster.public());
    for number in 0..200 {
        demo.post(0, &format!("m{number}"), "ann", &format!("text {number}")).await;
    }
    demo.answer_to(0, "m199", "ann", PATIENCE).await;
    let (new, first) = (cluster.add_node(), cluster.nodes[0].cluster.to_string());
    cluster.nodes[new].start(&["--join", &first]);
    cluster.wait_ready(new).await;

    let ((_group, store), demo) = (demo_store(&cluster).await, Demo::new(cluster.public()));
    let id = demo.replies(new, "ann").await.swap_remove(3).id;
    let Op::Send { chat, send } = reply("ann", 3, "again", 1_000) else { unreachable!() };
    let again = Op::Send { chat, send: Outgoing { id, ..send } };
    store.commit(Authority::Nobody, vec![again]).await.unwrap();
    demo.post(new, "m200", "ann", "text 200").await;
    demo.answer_to(new, "m200", "ann", PATIENCE).await;
    for node in [0, new] {
        let listed = demo.replies(node, "ann").await.into_iter().map(|reply| reply.text);
        assert!(listed.eq((0..=200).map(|number| format!("echo: text {number}"))));
    }
    cluster.states_are_equal().await;
}
