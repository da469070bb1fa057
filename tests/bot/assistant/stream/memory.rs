//! The limits on the memory of many answers.

use botmesh::provider::Body;
use botmesh::provider::webchat::{self, Webchat};
use futures_util::stream;

use super::*;

const SOURCE: &str = "## Kettles\n\nThe **steel** kettle holds 1.7 l.";

#[tokio::test(start_paused = true)]
async fn as15_answers_that_end_together_are_all_stored_and_hold_their_markdown_once() {
    // This is more than the number of streams that are committed at once.
    const CHATS: usize = 150;
    for (version, copies) in [(u32::MAX, 1), (10, 4)] {
        let (world, all) = (World::at_version(version), Arc::new(tokio::sync::Barrier::new(CHATS)));
        let make = |bot: BotBuilder, _| {
            bot.provider(Webchat).on(Route::Any, async move |ctx| {
                let open = async |_| {
                    all.wait().await;
                    Ok::<_, BoxError>(stream::iter([Ok::<_, BoxError>(SOURCE)]))
                };
                ctx.stream("answer", open).await?;
                Ok(())
            })
        };
        let replica = world.start(make).await;
        let message = |n: usize| Message::text("m", ChatKey::new("webchat", n.to_string()), "hi");
        replica.bot.link().deliver((0..CHATS).map(message).collect()).await.unwrap();
        for room in (0..CHATS).map(|n| webchat::room(&n.to_string())) {
            let listed = tokio::time::timeout(secs(30), world.store.outbox_beyond(&room, 0));
            listed.await.unwrap().unwrap();
            let body = world.store.outbox(&room, 0, 1).await.unwrap().remove(0).body;
            assert_eq!(Body::decode(&body).text, Content::markdown(SOURCE).text);
            assert_eq!(String::from_utf8_lossy(&body).matches("holds 1.7 l").count(), copies);
        }
    }
}
