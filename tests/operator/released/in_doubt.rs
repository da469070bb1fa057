//! A store of the release cannot tell which replies are in doubt, so the coordinator does.

use std::time::Duration;

use botmesh::bot::{Bot, Coordination, OnUnknown, Route};
use botmesh::clock::{BootInstant, ManualClock};
use botmesh::coordinator::Coordinator;
use botmesh::machine::Command;
use botmesh::store::{Authority, Op, Outgoing, Store};
use botmesh::testing::{MemoryCoordinator, MemoryHub};

use super::own::{Mailbox, OwnCoordinator, OwnStore};

/// A bot inherits so many chats with two replies each, and sends only the second ones. The clock stands, so no
/// renewal makes good what it has missed.
async fn drops_the_first_replies(hub: &MemoryHub, heir: impl Coordinator, chats: usize) {
    let store = hub.store(MemoryHub::default_prefix());
    let dying = MemoryCoordinator::new(hub, "dying");
    dying.open().await.unwrap();
    for text in ["under way", "untried"] {
        let body = format!(r#"{{"text":"{text}"}}"#).into_bytes();
        let (id, in_reply_to) = (text.to_owned(), String::new());
        let send = Outgoing { id, in_reply_to, body, turn_seq: 1, deliver: true, keep: 9 };
        let reply = |chat| Op::Send { chat: format!("mailbox:{chat}"), send: send.clone() };
        store.commit(Authority::Nobody, (0..chats).map(reply).collect()).await.unwrap();
    }
    let mailbox = Mailbox::default();
    let bot = Bot::builder()
        .provider(mailbox.clone())
        .store(OwnStore(store))
        .coordination(Coordination::new(heir))
        .on_unknown(OnUnknown::Drop)
        .on(Route::Any, async |_| Ok(()));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let give_up = Command::GiveUpSession { session: dying.incarnation().unwrap() };
    dying.crash();
    hub.as_group().execute(give_up, BootInstant::never()).await.unwrap();
    for _ in 0..chats {
        let sent = tokio::time::timeout(Duration::from_secs(60), mailbox.next()).await;
        assert_eq!(sent.expect("each chat goes on"), "untried");
    }
    bot.stop().await.unwrap();
}

#[tokio::test]
async fn g3_a_reply_in_doubt_follows_on_unknown_with_a_store_and_a_coordinator_of_the_release() {
    let hub = MemoryHub::with_clock(ManualClock::new());
    drops_the_first_replies(&hub, OwnCoordinator(MemoryCoordinator::new(&hub, "heir")), 1).await;
}

/// They are more than the coordinator's events hold.
#[tokio::test]
async fn g3_replies_of_ten_thousand_chats_follow_on_unknown_with_a_store_of_the_release() {
    let hub = MemoryHub::with_clock(ManualClock::new());
    drops_the_first_replies(&hub, MemoryCoordinator::new(&hub, "heir"), 10_000).await;
}
