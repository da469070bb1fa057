//! A bot that takes an order and echoes all other messages.

use botmesh::{BotBuilder, Convo, Flow, FlowId, Next, Result, Route, steps};
use serde::{Deserialize, Serialize};

/// The state of the conversation, which is saved after each step.
#[derive(Default, Serialize, Deserialize)]
struct Order {
    drink: String,
}

steps! { enum At { Drink, Cups } }

const ORDER: FlowId<Order> = FlowId::new("order");

async fn order(at: At, c: &mut Convo<Order>) -> Result<Next<At>> {
    match at {
        At::Drink => {
            c.state.drink = c.ask("What would you like?").await?;
            c.next()
        }
        At::Cups => {
            let cups: u32 = c.ask("How many?").parse("A number, please.").await?;
            c.say(format!("{cups} x {}, coming up.", c.state.drink)).await?;
            c.end()
        }
    }
}

fn bot(builder: BotBuilder) -> BotBuilder {
    builder
        .flow(Flow::new(ORDER, order).persistent().cancel_on("cancel", "Canceled."))
        .on("order", async |ctx| Ok(ctx.enter(ORDER, Order::default()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn main() -> std::process::ExitCode {
    botmesh::run(bot)
}

#[cfg(test)]
mod tests {
    use botmesh::testing::CrashTest;

    /// Runs the conversation with a crash at each commit, and checks that the replies stay the same.
    #[test]
    fn an_order_survives_a_crash() {
        let test = CrashTest::new(|builder, _| super::bot(builder));
        let report = test.says("ann", "order").says("ann", "Tea").says("ann", "2").run();
        assert_eq!(report.replies, ["What would you like?", "How many?", "2 x Tea, coming up."]);
    }
}
