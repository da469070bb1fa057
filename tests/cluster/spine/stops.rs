//! Stops in the middle of a step: what it did is recorded, so that it is not done again.

use std::fs;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use support::cluster::{Cluster, Options, example};
use support::demo::Demo;

const SECOND: Duration = Duration::from_secs(1);

/// A group whose bot notes what it has done; what it noted.
async fn start(nodes: usize) -> (Cluster, tempfile::NamedTempFile) {
    let notes = tempfile::NamedTempFile::new().unwrap();
    let mut options = Options::nodes(nodes).program(example("poisonous"));
    options.env.push(("NOTES".to_owned(), notes.path().display().to_string()));
    (Cluster::start(options).await, notes)
}

fn done(notes: &tempfile::NamedTempFile) -> Vec<String> {
    let notes = fs::read_to_string(notes.path()).unwrap();
    notes.lines().filter(|line| !line.starts_with("begins ")).map(str::to_owned).collect()
}

/// Waits until so many steps have begun.
async fn begun(notes: &tempfile::NamedTempFile, steps: usize) {
    let until = Instant::now() + SECOND * 20;
    loop {
        let notes = fs::read_to_string(notes.path()).unwrap();
        if notes.lines().filter(|line| line.starts_with("begins ")).count() == steps {
            return;
        }
        assert!(Instant::now() < until, "{steps} steps have not begun: {notes}");
        tokio::time::sleep(SECOND / 100).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn report_p10_what_a_step_finished_while_all_nodes_stop_is_not_done_again() {
    let (mut cluster, notes) = start(3).await;
    let demo = Demo::new(cluster.public());
    for (node, chat) in ["a", "b", "c"].into_iter().enumerate() {
        demo.post(node, chat, chat, "slow").await;
    }
    begun(&notes, 3).await;
    cluster.nodes.iter().for_each(|node| node.signal(Signal::TERM));
    for node in &mut cluster.nodes {
        assert!(node.wait_ended(SECOND * 20).await.success(), "{}", node.last_lines(20));
    }
    assert_eq!(done(&notes).len(), 3);
    cluster.restart_all().await;
    for chat in ["a", "b", "c"] {
        assert_eq!(demo.answer_to(0, chat, chat, SECOND * 30).await.text, "done");
    }
    // Anything that was to be done again would have come before this.
    demo.post(0, "after", "a", "slow").await;
    demo.answer_to(0, "after", "a", SECOND * 30).await;
    assert_eq!(done(&notes).len(), 4, "{:?}", done(&notes));
}

#[tokio::test(flavor = "multi_thread")]
async fn report_p9_one_order_to_stop_that_is_heard_twice_is_one() {
    let (mut cluster, notes) = start(1).await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m", "ann", "slow").await;
    begun(&notes, 1).await;
    let node = &mut cluster.nodes[0];
    node.signal(Signal::TERM);
    tokio::time::sleep(SECOND / 50).await;
    node.signal(Signal::TERM);
    assert!(node.wait_ended(SECOND * 20).await.success(), "{}", node.last_lines(20));
    assert_eq!(done(&notes), ["m"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn q7_a_step_that_outlasts_a_stop_is_cut_and_done_elsewhere() {
    let (mut cluster, notes) = start(3).await;
    cluster.nodes[0].kill();
    cluster.nodes[0].start(&["--stop-within", "100ms"]);
    cluster.wait_ready(0).await;
    let demo = Demo::new(cluster.public());
    demo.post(0, "m", "ann", "slow").await;
    begun(&notes, 1).await;
    cluster.nodes[0].signal(Signal::TERM);
    assert!(cluster.nodes[0].wait_ended(SECOND * 20).await.success());
    assert_eq!(demo.answer_to(1, "m", "ann", SECOND * 30).await.text, "done");
    begun(&notes, 2).await;
    assert_eq!(done(&notes), ["m"]);
}
