//! The order and the pace of previews, and platforms that delay or reject them.

use botmesh::provider::Rate;

use super::*;

/// Starts a replica, and an answer whose first preview is shown.
async fn half_answered(world: &World) -> (Replica, Response) {
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("Half");
    world.shows(&["Half"]).await;
    (a, response)
}

fn finish(response: Response) {
    response.write(" of it.");
}

#[tokio::test(start_paused = true)]
async fn as2_the_first_text_is_shown_at_once_and_later_previews_are_coalesced() {
    for world in [World::new(), World::scripted()] {
        let a = world.start(answering).await;
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write("a");
        pass(Duration::from_millis(2)).await;
        assert_eq!([world.shown(), a.ann.previews()].concat(), ["a"]);
        for _ in 0..15 {
            response.write("a");
            pass(TICK).await;
        }
        pass(secs(2)).await;
        let previews = world.screen().calls.len() + a.ann.previews().len();
        assert!((2..=5).contains(&previews), "{previews} previews");
        assert_eq!([world.shown(), a.ann.previews()].concat().pop().unwrap(), "a".repeat(16));
    }
}

#[tokio::test(start_paused = true)]
async fn as2_previews_respect_the_rate_limit_and_a_429() {
    let mut world = World::new();
    world.board.pace = Pace::default().chat(Rate::new(1, secs(3)));
    let (_a, response) = half_answered(&world).await;
    world.screen().faults.push_back(SendError::RateLimited { retry_after: secs(7) });
    for _ in 0..16 {
        response.write("x");
        pass(secs(1)).await;
    }
    drop(response);
    world.ends_with(&[&format!("Half{}", "x".repeat(16))]).await;
    let calls = world.screen().calls.clone();
    let gaps: Vec<_> = calls.windows(2).map(|pair| pair[1] - pair[0] + 2 * TICK).collect();
    assert!(gaps.len() >= 4 && gaps.iter().all(|gap| *gap >= secs(3)), "{gaps:?}");
    assert!(gaps[1] >= secs(7), "{gaps:?}");
}

#[tokio::test(start_paused = true)]
async fn as2_a_replica_that_has_lost_its_lease_sends_no_preview() {
    let world = World::new();
    let (a, response) = half_answered(&world).await;
    response.write(" of");
    a.coordinator.crash();
    world.ends_with(&["Half"]).await;
}

#[tokio::test(start_paused = true)]
async fn as4_a_preview_does_not_overtake_an_earlier_reply() {
    for durability in [Durability::On, Durability::Off] {
        let world = World { durability, ..World::new() };
        let a = world
            .start(|bot, model| {
                bot.on(Route::Any, async move |ctx| {
                    ctx.reply("Before").await?;
                    ctx.stream("answer", async |_| model.open().await).await?;
                    Ok(ctx.reply("After").await?)
                })
            })
            .await;
        world.screen().faults.push_back(SendError::RateLimited { retry_after: secs(5) });
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write("Half");
        world.shows(&["Before", "Half"]).await;
        finish(response);
        world.ends_with(&["Before", "Half of it.", "After"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn as4_a_slow_edit_never_overwrites_the_final_text() {
    // The bot waits for the first edit, and gives up on the second.
    for (delay, messages) in [(5, 1), (25, 2)] {
        let world = World::new();
        let (_a, response) = half_answered(&world).await;
        world.screen().delay = secs(delay);
        response.write("way");
        until("the edit is in flight", || world.screen().delay.is_zero()).await;
        finish(response);
        world.ends_with(&["Halfway of it."]).await;
        assert_eq!(world.screen().sent, messages);
    }
}

#[tokio::test(start_paused = true)]
async fn as5_the_answer_arrives_although_its_preview_was_deleted() {
    let world = World::new();
    let (_a, response) = half_answered(&world).await;
    world.screen().messages.clear();
    let typing = world.screen().typing;
    for _ in 0..9 {
        response.write("x");
        pass(secs(1)).await;
    }
    assert_eq!(world.screen().calls.len(), 2, "a rejected edit is not repeated");
    assert!(world.screen().typing >= typing + 2, "the typing indicator takes over");
    finish(response);
    world.ends_with(&["Halfxxxxxxxxx of it."]).await;
}

#[tokio::test(start_paused = true)]
async fn as5_a_failed_preview_does_not_fail_the_answer() {
    let why = String::new;
    for (fault, continues) in [
        (SendError::Transport { why: why() }, true),
        (SendError::Refused { why: why() }, false),
        (SendError::OutcomeUnknown { why: why() }, false),
    ] {
        let world = World::new();
        let a = world.start(answering).await;
        world.screen().faults.push_back(fault);
        a.ann.says("hi").await;
        let response = world.model.called().await;
        response.write("Half");
        pass(secs(5)).await;
        assert_eq!(world.shown(), ["Half"][..usize::from(continues)]);
        finish(response);
        world.ends_with(&["Half of it."]).await;
        assert_eq!(world.model.calls(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn as5_a_platform_without_edits_shows_typing_until_the_whole_answer() {
    let mut world = World::new();
    world.board.platform = Platform::text_only("Board");
    let a = world.start(answering).await;
    a.ann.says("hi").await;
    let response = world.model.called().await;
    response.write("Half");
    pass(secs(30)).await;
    assert_eq!((world.shown().len(), world.screen().typing), (0, 8));
    finish(response);
    world.ends_with(&["Half of it."]).await;
    assert_eq!(world.screen().typing, 8);
}
