//! Single faults of Python handlers, short enough for every test run.

use std::time::Duration;

use support::cluster::Arena;
use tokio_util::sync::CancellationToken;

use super::ANSWER;
use super::plan::Kind;
use super::world::World;

/// Runs `test` with the node that polls Telegram, while users write. Then checks that all of them have their answers.
async fn with_users(test: impl AsyncFnOnce(&mut World, usize)) {
    let Some(python) = crate::python::python() else { return };
    let _arena = Arena::enter().await;
    let mut world = World::start(python).await;
    world.all_nodes_handle_turns().await;
    let stop = CancellationToken::new();
    let _users = world.platforms.users(&world.webhook, 1, &stop);
    assert!(world.watch(ANSWER, async || world.poller().await.is_some()).await);
    let poller = world.poller().await.unwrap();
    test(&mut world, poller).await;
    assert_eq!(world.unanswered(1, ANSWER).await, [""; 0]);
}

async fn polling_leaves(world: &World, node: usize) {
    let has_moved = async || world.poller().await.is_some_and(|poller| poller != node);
    assert!(world.watch(ANSWER, has_moved).await, "the sick node still polls");
}

#[tokio::test]
async fn sn1_a_node_whose_handler_stays_down_gives_up_its_chats_and_its_connection() {
    with_users(async |world, poller| {
        world.inject(Kind::FailAtStartup, poller).await;
        polling_leaves(world, poller).await;
        let is_ready = async || world.cluster.is_ready(poller).await;
        assert!(world.watch(ANSWER, is_ready).await, "it still accepts messages");
    })
    .await;
}

#[tokio::test]
async fn sn4_a_node_that_cannot_reach_the_platforms_gives_up_its_replies() {
    with_users(async |world, poller| {
        world.inject(Kind::Refuse, poller).await;
        polling_leaves(world, poller).await;
    })
    .await;
}

#[tokio::test]
async fn sn5_a_frozen_handler_is_restarted_and_one_that_blocks_for_ten_seconds_is_not() {
    with_users(async |world, frozen| {
        let blocked = (frozen + 1) % 3;
        let before = [frozen, blocked].map(|node| world.handler(node));
        world.inject(Kind::Freeze, frozen).await;
        world.inject(Kind::BlockBriefly, blocked).await;
        world.webhook.post(blocked, "probe", "probe", "probe").await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        world.heal(Kind::BlockBriefly, blocked).await;
        let is_restarted = async || world.handler(frozen).is_some_and(|pid| Some(pid) != before[0]);
        assert!(world.watch(ANSWER, is_restarted).await, "the frozen handler was not restarted");
        assert_eq!(world.handler(blocked), before[1]);
    })
    .await;
}
