//! The memory of idle chats with many past replies.

use std::time::Duration;

use botmesh::machine::LEVEL;
use botmesh::raft::{Node, NodeOptions, Secret, Start};
use botmesh::store::{Authority, GroupStore, Op, Outgoing, Store};
use support::cluster::{Cluster, Options};
use support::demo::Demo;

use crate::{PATIENCE, demo_prefix, demo_store, is_full_size, memory_kib, reply, until};

const MANY: usize = 200;
/// The protocol version of the last release without an archive.
const RELEASED: u32 = 8;

fn chats() -> usize {
    if is_full_size() { 10_000 } else { 1_000 }
}

/// Every other chat belongs to a provider that lists nothing.
fn keep(chat: usize) -> u32 {
    if chat.is_multiple_of(2) { 1_000 } else { 0 }
}

fn text(chat: usize, number: usize) -> String {
    format!("reply {number} to chat {chat}")
}

/// Sends this many different replies. Duplicates pad the commit, so that all nodes have a log of the
/// same size, whose cache would otherwise show as a difference in memory.
async fn send(store: &GroupStore, chat: usize, replies: usize) {
    let numbers = (0..replies).cycle().take(replies.max(MANY));
    let ops = numbers.map(|n| reply(&format!("c{chat}"), n, &text(chat, n), keep(chat)));
    store.commit(Authority::Nobody, ops.collect()).await.unwrap();
}

/// Starts a node on data that was written at this protocol version.
async fn start_with(replies: usize, level: u32) -> Cluster {
    let mut cluster = Cluster::prepare(&Options::nodes(1));
    let (node, secret) = (&cluster.nodes[0], Secret::new(cluster.secret.clone()).unwrap());
    let options = NodeOptions::new(&node.name, &node.dir, node.cluster.to_string(), secret);
    let options = NodeOptions { start: Start::Bootstrap, command_level: level, ..options };
    let writer = Node::open(options).await.unwrap();
    writer.joined(PATIENCE).await.unwrap();
    until("the protocol version", async || writer.status().command_level == level).await;
    let store = GroupStore::new(writer.as_group(), demo_prefix());
    for chat in 0..chats() {
        send(&store, chat, replies).await;
    }
    writer.shutdown().await;
    cluster.restart(0).await;
    cluster
}

/// Restarts the node after each save point, and returns once its memory is at most `kib`.
async fn settle(cluster: &mut Cluster, kib: u64) -> u64 {
    let (pages, mut memory) = (cluster.nodes[0].dir.join("state/pages"), u64::MAX);
    let changed = || pages.metadata().and_then(|file| file.modified()).ok();
    for _ in 0..5 {
        let before = changed();
        // Something has to change for a save point to append pages.
        let id = uuid::Uuid::new_v4().to_string();
        Demo::new(cluster.public()).post(0, &id, "other", "hello").await;
        until("a save point", async || changed() != before).await;
        until("its end", async || {
            changed().is_some_and(|at| at.elapsed().is_ok_and(|age| age > Duration::from_secs(2)))
        })
        .await;
        cluster.nodes[0].kill();
        cluster.restart(0).await;
        // The buffers of the start are given back within a few seconds.
        for _ in 0..12 {
            tokio::time::sleep(Duration::from_secs(1)).await;
            memory = memory.min(memory_kib(&cluster.nodes[0], "RssAnon"));
        }
        println!("{memory} KiB after a restart");
        if memory <= kib {
            return memory;
        }
    }
    panic!("the node uses {memory} KiB instead of at most {kib}");
}

async fn many_replies_cost_as_much_as_one(level: u32) {
    let (mut few, mut many) = tokio::join!(start_with(1, LEVEL), start_with(MANY, level));
    let (baseline, first) = tokio::join!(settle(&mut few, u64::MAX), settle(&mut many, u64::MAX));
    // A key and an id in memory for each reply would take 12 KB per chat. The allocator varies by megabytes.
    let allowed = baseline + 5_000 + chats() as u64 / 4;
    if first > allowed {
        settle(&mut many, allowed).await;
    }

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
async fn t3_an_idle_chat_with_many_replies_costs_about_as_much_memory_as_one_with_a_single_reply() {
    many_replies_cost_as_much_as_one(LEVEL).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn t3_replies_that_the_previous_version_stored_leave_memory_too() {
    many_replies_cost_as_much_as_one(RELEASED).await;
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
