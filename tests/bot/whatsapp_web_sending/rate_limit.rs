//! The limit on outgoing messages.

use std::process::Command;
use std::time::Duration;

use botmesh::bot::{BotBuilder, Route};
use botmesh::clock::Clock;
use botmesh::provider::whatsapp_web::WhatsAppWeb;
use support::whatsapp_people::{text, text_of};

use super::setup::{ANN, World, until};

/// Checks that `burst` replies are sent at once, and that the next two take at least `interval` each.
async fn check(configure: fn(WhatsAppWeb) -> WhatsAppWeb, burst: usize, interval: Duration) {
    let count = move |bot: BotBuilder| {
        bot.on(Route::Any, async move |ctx| {
            for n in 0..burst + 2 {
                ctx.reply(n.to_string()).await?;
            }
            Ok(())
        })
    };
    let world = World::new().await;
    let _a = world.start(configure(world.provider()), count).await;
    let began = world.clock.now();
    world.api.says(ANN, None, "A1", &text("count")).await;
    let sent = || world.api.sent().len();
    until("the burst is sent", async || sent() >= burst).await;
    for more in 1..=2 {
        world.pass("the next is sent", async || sent() >= burst + more as usize).await;
        assert!(world.clock.now() - began >= interval * more);
    }
    let shown = world.api.shown(ANN).await;
    let expected = (0..burst + 2).map(|n| n.to_string());
    assert!(shown.iter().map(|(_, message)| text_of(message)).eq(expected));
}

#[tokio::test]
async fn ww5_by_default_ten_replies_go_at_once_and_then_one_per_second() {
    check(|provider| provider, 10, Duration::from_secs(1)).await;
}

#[tokio::test]
async fn ww5_the_rate_can_be_lowered() {
    check(|provider| provider.per_minute(6), 6, Duration::from_secs(10)).await;
}

#[test]
fn ww5_the_configuration_file_accepts_a_rate_and_explains_a_wrong_one() {
    for (setting, expected) in [
        // The node has no cluster to join, so it exits before it starts a provider.
        ("per_minute = 30", "cannot read the cluster secret"),
        ("per_minute = -1", "use a whole number of messages"),
        ("per_second = 1", "use `per_minute`"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = format!("[providers.whatsapp-web]\n{setting}");
        std::fs::write(dir.path().join("botmesh.toml"), file).unwrap();
        let mut node = Command::new(env!("CARGO_BIN_EXE_botmesh"));
        node.args(["run", "--config", "botmesh.toml", "--name", "n1", "--cluster", "127.0.0.1:0"]);
        let output = node.env("BOTMESH_PUBLIC", "127.0.0.1:0").current_dir(&dir).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(stderr.contains(expected), "{setting}: {stderr}");
    }
}
