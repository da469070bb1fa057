//! Each renamed call keeps its released name, and both names have the same effect.

use std::time::Duration;

use botmesh::bot::{Access, Bot, Coordination, Job, Pass, Route, Speaker};
use botmesh::content::MediaKind;
use botmesh::provider::email::Email;
use botmesh::provider::webhook::{Signing, WebhookProvider};
use botmesh::raft::Timing;
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider};
use botmesh::{Content, FlowId};

const MINUTE: Duration = Duration::from_secs(60);

#[track_caller]
fn assert_same(old: impl std::fmt::Debug, new: impl std::fmt::Debug) {
    assert_eq!(format!("{old:?}"), format!("{new:?}"));
}

#[test]
fn old_and_new_names_build_the_same_options() {
    let base = Coordination::new(MemoryCoordinator::new(&MemoryHub::new(), "a"));
    assert_same(
        base.clone().settle(2 * MINUTE).stop_within(3 * MINUTE),
        base.step_timeout(2 * MINUTE).shutdown_timeout(3 * MINUTE),
    );
    assert_same(Job::every("1h").within(MINUTE), Job::every("1h").timeout(MINUTE));
    assert_same(
        Access::everybody().limit(3, MINUTE).say_on_limit("slow").say_on_refusal("no"),
        Access::everybody().rate_limit(3, MINUTE).rate_limit_message("slow").denied_message("no"),
    );
    let url = "http://127.0.0.1:1/files/";
    assert_same(
        WebhookProvider::new("hook").files_from_inside(url).unwrap(),
        WebhookProvider::new("hook").files_from_private(url).unwrap(),
    );
    // Its `Debug` output omits these options, so this only has to compile.
    let email = Email::new("mail", "bot@shop.example").unwrap();
    drop(email.patience(MINUTE).turns_max(3, MINUTE));

    let timing = Timing::from_heartbeat_interval(MINUTE);
    assert_eq!((timing, timing.heartbeat), (Timing::of(MINUTE), MINUTE));
    let photo = Content::from_file_id(MediaKind::Photo, "7");
    assert_eq!(photo, Content::known(MediaKind::Photo, "7"));
    assert_eq!(photo.media.unwrap().id.as_deref(), Some("7"));
    assert_eq!(Signing::token("X-Token"), Signing::Shown("X-Token".to_owned()));
    assert!(matches!(Pass::On, Pass::Continue));
}

#[tokio::test]
async fn old_names_of_the_builder_and_of_questions_take_effect() {
    const COUNT: FlowId<()> = FlowId::new("count");
    let provider = ScriptedProvider::new("x");
    let bot = Bot::builder()
        .provider(provider.clone())
        .remember(10)
        .retry_if(|_, _| false)
        .say_on_failure("Failed.")
        .conversation(COUNT, async |c| {
            let ask = c.ask("How many?").parse::<u32>("").attempts(1);
            ask.say_on_exhausted("Never mind.").await?;
            Ok(())
        })
        .on("count", async |ctx| Ok(ctx.enter(COUNT, ()).await?))
        .on(Route::Any, async |_| Err("broken".into()));
    let bot = bot.build().await.unwrap();
    bot.start().await.unwrap();
    let ann = provider.user("ann");
    ann.says("count").await.hears("How many?").await;
    ann.says("some").await.hears("Never mind.").await;
    ann.says("fail").await.hears("Failed.").await;
    let history = bot.handle().history(ann.chat()).await.unwrap();
    assert_eq!((history[0].from, history[0].text.as_str()), (Speaker::User, "count"));
    bot.stop().await.unwrap();
}
