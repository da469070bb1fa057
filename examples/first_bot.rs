//! Books a table with three questions. This is the bot from `docs/guide/getting-started.md`, with its tests.
//!
//! Run `cargo run -p examples --example first_bot -- up`, open one of the printed URLs and type `book`.

use botmesh::bot::{BotBuilder, Convo, Flow, FlowId, Next, Result, Route};
use botmesh::steps;
use serde::{Deserialize, Serialize};

/// The conversation's state. It is saved between questions, so it must be serializable.
#[derive(Default, Serialize, Deserialize)]
struct Booking {
    name: String,
    guests: u32,
}

steps! { enum At { Name, Guests, Confirm } }

const BOOKING: FlowId<Booking> = FlowId::new("booking");

async fn booking(at: At, c: &mut Convo<Booking>) -> Result<Next<At>> {
    match at {
        At::Name => {
            c.state.name = c.ask("What is your name?").await?;
            c.next()
        }
        At::Guests => {
            c.state.guests = c.ask("How many guests?").parse("A number, please.").await?;
            c.next()
        }
        At::Confirm => {
            let Booking { name, guests } = &c.state;
            let yes = c.ask(format!("A table for {guests}, {name}?")).confirm().await?;
            c.say(if yes { "Booked." } else { "Cancelled." }).await?;
            c.end()
        }
    }
}

fn bot(builder: BotBuilder) -> BotBuilder {
    builder
        .flow(Flow::new(BOOKING, booking).persistent().cancel_on("cancel", "Cancelled."))
        .on("book", async |ctx| Ok(ctx.enter(BOOKING, Booking::default()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply("Type `book` to start.").await?))
}

fn main() -> std::process::ExitCode {
    botmesh::run(bot)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use botmesh::bot::{Bot, Coordination};
    use botmesh::testing::{ManualClock, MemoryCoordinator, MemoryHub, ScriptedProvider};

    #[tokio::test]
    async fn a_table_is_booked() {
        let chat = ScriptedProvider::new("chat");
        let bot = super::bot(Bot::builder()).provider(chat.clone()).build().await.unwrap();
        bot.start().await.unwrap();

        let ann = chat.user("ann");
        ann.says("book").await.hears("What is your name?").await;
        ann.says("Ann").await.hears("How many guests?").await;
        ann.says("some").await.hears("A number, please.").await;
        ann.says("4").await.hears("A table for 4, Ann?").await;
        ann.taps("Yes").await.hears("Booked.").await; // or says("yes"), "YES!", "1"
    }

    #[tokio::test]
    async fn another_replica_resumes_at_the_same_question() {
        let clock = ManualClock::new();
        let hub = MemoryHub::with_clock(clock.clone()); // an in-memory cluster
        let (chat_a, a) = (ScriptedProvider::new("chat"), MemoryCoordinator::new(&hub, "a"));
        let (chat_b, b) = (chat_a.replica(), MemoryCoordinator::new(&hub, "b"));
        for (chat, coordinator) in [(&chat_a, &a), (&chat_b, &b)] {
            let bot = super::bot(Bot::builder())
                .provider(chat.clone())
                .store(hub.store(MemoryHub::default_prefix()))
                .coordination(Coordination::new(coordinator.clone()));
            bot.build().await.unwrap().start().await.unwrap();
        }

        chat_a.user("ann").says("book").await.hears("What is your name?").await;
        a.crash();
        clock.advance(Duration::from_secs(16)); // its 15 s lease expires
        chat_b.user("ann").says("Ann").await.hears("How many guests?").await;
    }

    #[test]
    fn a_crash_at_any_commit_changes_nothing() {
        let test = botmesh::testing::CrashTest::new(|builder, _| super::bot(builder));
        let test = test.says("ann", "book").says("ann", "Ann").says("ann", "some").says("ann", "4");
        assert_eq!(test.taps("ann", "Yes").run().replies.last().unwrap(), "Booked.");
    }
}
