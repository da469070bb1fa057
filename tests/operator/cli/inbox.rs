//! The durable inbox over real processes: each message is one, and none takes the group down.

use std::time::{Duration, Instant};

use botmesh::machine::LEVEL;

use crate::cli::{SOON, Up, program, wait_until};
use support::cluster::{Arena, example};

/// How long the whole group may take to be rid of a message that ends its processes.
const WELL_AGAIN: Duration = Duration::from_secs(60);

/// Waits until the group does as its newest programs can.
fn wait_level(up: &Up) {
    wait_until("the newest level", || (up.status(1)?["command_level"] == LEVEL).then_some(()));
}

#[tokio::test(flavor = "multi_thread")]
async fn report_p4_the_same_id_in_two_chats_is_answered_in_both() {
    let _arena = Arena::enter().await;
    let up = Up::start(&[]);
    wait_level(&up);
    let demo = up.demo();
    assert!(!demo.post(0, "5", "alice", "hello").await);
    assert!(!demo.post(1, "5", "bob", "hi").await, "another chat's message is no duplicate");
    assert_eq!(demo.answer_to(2, "5", "alice", SOON).await.text, "echo: hello");
    assert_eq!(demo.answer_to(2, "5", "bob", SOON).await.text, "echo: hi");
    assert!(demo.post(2, "5", "bob", "hi").await, "it is known at every node");
}

/// Lines of `up` that tell of a node's death.
fn deaths(up: &mut Up) -> usize {
    let more: Vec<String> = up.lines.try_iter().collect();
    up.printed.extend(more);
    up.printed.iter().filter(|line| line.contains(" exited (signal: 6")).count()
}

/// A message whose handling ends the process, at default settings. Others are being handled in the same
/// process when it comes.
#[tokio::test(flavor = "multi_thread")]
async fn q1_a_message_that_ends_processes_becomes_a_dead_letter_and_all_others_are_served() {
    let _arena = Arena::enter().await;
    let poisonous = example("poisonous");
    let (root, ports) = Up::prepare();
    let mut up = Up::spawn_program(program(&poisonous), root, ports, &[]);
    up.wait_for("ready");
    wait_level(&up);
    let demo = up.demo();

    let near: Vec<String> = (0..8).map(|number| format!("near-{number}")).collect();
    for chat in &near {
        demo.post(0, chat, chat, "slow").await;
    }
    let began = Instant::now();
    demo.post(0, "poison-1", "mallory", "poison").await;
    demo.post(1, "after-1", "mallory", "still there?").await;

    // Meanwhile others come, one after the other, and are answered.
    let (mut longest, mut others) = (Duration::ZERO, 0);
    while demo.replies(1, "mallory").await.is_empty() {
        assert!(began.elapsed() < WELL_AGAIN, "after {} deaths", deaths(&mut up));
        let (id, asked) = (format!("other-{others}"), Instant::now());
        demo.post(others % 3, &id, &id, "hello").await;
        demo.answer_to(others % 3, &id, &id, SOON).await;
        longest = longest.max(asked.elapsed());
        others += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let took = began.elapsed();
    println!("well after {took:.1?}; {others} others waited for {longest:.1?} at most");
    let replies = demo.replies(1, "mallory").await;
    assert_eq!(replies.len(), 1, "{replies:?}");
    assert_eq!(replies[0].text, "echo: still there?");
    assert!(longest < Duration::from_secs(10), "others waited for {longest:?}");

    // Whoever was interrupted with it is answered, once.
    for chat in &near {
        demo.answer_to(1, chat, chat, SOON).await;
        let replies = demo.replies(1, chat).await;
        assert!(replies.len() == 1 && replies[0].text == "done", "{chat}: {replies:?}");
    }
    assert_eq!(deaths(&mut up), 5, "as often as a handler may fail");

    // The log says what to look at.
    let logs: Vec<String> = (1..=3).map(|node| up.log(node)).collect();
    let named = |line: &&str| {
        // The chat by its hash: `printf demo:mallory | sha256sum`.
        line.contains("ERROR") && line.contains("#d3ad746b") && line.contains("poison-1")
    };
    let said: Vec<&str> = logs.iter().flat_map(|log| log.lines()).filter(named).collect();
    assert!(said.iter().any(|line| line.contains("5 processes exited")), "{said:#?}");
    assert!(said.iter().any(|line| line.contains("message dead-lettered")), "{said:#?}");
    assert!(!logs.concat().contains("mallory"), "q8: who reads the log does not learn who talks");
}
