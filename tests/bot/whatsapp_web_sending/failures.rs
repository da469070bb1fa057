//! Uploads that fail, and sends that are interrupted.

use botmesh::Content;
use botmesh::provider::SendError;
use support::whatsapp_media::TOKEN;
use support::whatsapp_people::text_of;

use super::setup::{ANN, ANN_NUMBER, GROUP, JPEG, Recorded, Replica, World, photo, silent, until};

async fn recorded() -> (World, Replica, Recorded) {
    let world = World::new().await;
    let provider = Recorded::new(world.provider());
    let replica = world.start(provider.clone(), silent).await;
    (world, replica, provider)
}

/// Returns a file that has not been uploaded before.
fn document(number: u16) -> Content {
    Content::document(format!("file {number}").into_bytes())
}

/// WhiskeySockets/Baileys#1360: the message is lost if the upload fails on all hosts.
#[tokio::test]
async fn ww2_a_failed_upload_is_retried_before_the_next_message() {
    let (world, a, provider) = recorded().await;
    for status in [500, 403, 302, 200, 429] {
        world.api.media.fail_next(&[status, status]);
        a.post(ANN_NUMBER, document(status)).await;
        a.post(ANN_NUMBER, "next").await;
        world.pass("both are sent", async || provider.count() == 3).await;
        let results = provider.take();
        let [Err(error), Ok(_), Ok(_)] = &results[..] else { panic!("{status}: {results:?}") };
        match error {
            SendError::RateLimited { .. } => assert_eq!(status, 429),
            SendError::Transport { why } if status != 429 => {
                assert!(why.contains(&format!("status {status}")) && !why.contains(TOKEN), "{why}");
            }
            other => panic!("{status}: {other}"),
        }
        let [file, next] = world.shown().await;
        assert_eq!(world.api.media.download(&file), format!("file {status}").as_bytes());
        assert_eq!(text_of(&next), "next");
    }
}

/// adiwajshing/Baileys#447: a media host fails, or uploads stop working after a while.
#[tokio::test]
async fn ww2_an_upload_survives_a_failed_host_and_an_expired_token() {
    let (world, a, provider) = recorded().await;
    world.api.media.fail_next(&[302]);
    a.post(ANN_NUMBER, document(1)).await;
    let [first] = world.shown().await;
    world.api.media.expire_tokens();
    a.post(ANN_NUMBER, document(2)).await;
    let [second] = world.shown().await;
    assert_eq!([first, second].map(|one| world.api.media.download(&one)), [b"file 1", b"file 2"]);
    assert!(provider.take().iter().all(Result::is_ok));
    assert_eq!(world.api.media.attempts(), 4);
}

#[tokio::test]
async fn ww2_a_rejected_file_is_stored_as_undelivered_and_the_chat_continues() {
    let (world, a) = World::linked(silent).await;
    let mut events = a.bot.events();
    world.api.media.fail_next(&[413, 413]);
    a.post(ANN_NUMBER, photo()).await;
    a.post(ANN_NUMBER, "next").await;
    let [next] = world.shown().await;
    assert_eq!(text_of(&next), "next");
    let why = loop {
        if let botmesh::bot::Event::Undelivered { why, .. } = events.next().await.unwrap() {
            break why;
        }
    };
    assert!(why.contains("413; send a smaller file") && !why.contains(TOKEN), "{why}");
}

#[tokio::test]
async fn ww2_a_rate_limited_query_delays_the_message() {
    let (world, a, provider) = recorded().await;
    // The first query asks for a media host, and the second for the group's members.
    for to in [ANN_NUMBER, GROUP] {
        world.api.reject_next_query(429);
        a.post(to, photo()).await;
        world.pass("it is sent", async || provider.count() == 2).await;
        let results = provider.take();
        assert!(matches!(results[..], [Err(SendError::RateLimited { .. }), Ok(_)]), "{results:?}");
        let [image] = world.shown().await;
        assert_eq!(world.api.media.download(&image), JPEG);
    }
}

#[tokio::test]
async fn ww3_a_file_is_resent_with_the_same_id_and_without_another_upload() {
    let (world, a, provider) = recorded().await;
    world.api.answers_next(&[Some(503)]);
    a.post(ANN_NUMBER, photo()).await;
    world.pass("it is sent twice", async || provider.count() == 2).await;
    let results = provider.take();
    let [Err(SendError::OutcomeUnknown { .. }), Ok(sent)] = &results[..] else {
        panic!("{results:?}")
    };
    let [(id, image)] = world.api.shown(ANN).await.try_into().unwrap();
    assert_eq!((&id, world.api.again()), (&sent.0, vec![id.clone()]));
    assert_eq!(world.api.media.download(&image), JPEG);
    assert_eq!(world.api.media.attempts(), 1);
}

#[tokio::test]
async fn ww3_a_standby_resends_a_file_with_the_same_id() {
    let (world, a) = World::linked(silent).await;
    let _b = world.start(world.provider(), silent).await;
    world.api.answers_next(&[None]);
    a.post(ANN_NUMBER, photo()).await;
    until("the first copy arrives", async || world.api.sent().len() == 1).await;
    a.coordinator.crash();
    world.pass("the second copy arrives", async || world.api.sent().len() == 2).await;
    let [(id, image)] = world.api.shown(ANN).await.try_into().unwrap();
    assert_eq!(world.api.again(), [id]);
    assert_eq!(world.api.media.download(&image), JPEG);
}

#[tokio::test]
async fn ww3_no_message_follows_an_upload_that_outlasts_the_lease() {
    let (world, a, provider) = recorded().await;
    let b = world.start(world.provider(), silent).await;
    world.api.media.hold(true);
    a.post(ANN_NUMBER, photo()).await;
    until("the upload starts", async || world.api.media.attempts() == 1).await;
    a.coordinator.crash();
    world.pass("the standby uploads too", async || world.api.media.attempts() >= 2).await;
    world.api.media.hold(false);
    until("the first upload ends", async || provider.count() == 1).await;
    let results = provider.take();
    let [Err(SendError::Transport { why })] = &results[..] else { panic!("{results:?}") };
    assert!(why.contains("lost its lease"), "{why}");
    b.post(ANN_NUMBER, "next").await;
    world.pass("the standby has sent both", async || world.api.sent().len() >= 2).await;
    let [image, next] = world.shown().await;
    assert_eq!((&world.api.media.download(&image)[..], &*text_of(&next)), (JPEG, "next"));
    assert!(world.api.again().is_empty());
}
