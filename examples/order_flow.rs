//! A flow with four questions whose replica crashes halfway. Another replica resumes it at the same question, with
//! the same state. Both replicas run in this process, on an in-memory cluster.
//!
//! `cargo run -p examples --example order_flow`

use std::time::Duration;

use botmesh::bot::{Bot, BotBuilder, Convo, Coordination, Flow, FlowId, Next, Result, Route};
use botmesh::coordinator::CoordinatorOptions;
use botmesh::steps;
use botmesh::testing::{MemoryCoordinator, MemoryHub, ScriptedProvider};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Order {
    item: String,
    quantity: u32,
    address: String,
}

steps! { enum At { Item, Quantity, Address, Confirm } }

const ORDER: FlowId<Order> = FlowId::new("order");

async fn order(at: At, c: &mut Convo<Order>) -> Result<Next<At>> {
    match at {
        At::Item => {
            c.state.item = c.ask("What would you like?").await?;
            c.next()
        }
        At::Quantity => {
            let count = c.ask("How many?").parse("A number, please.");
            let count = count.check(|n| if *n > 0 { Ok(()) } else { Err("At least one.") });
            c.state.quantity = count.await?;
            c.next()
        }
        At::Address => {
            c.state.address = c.ask("Where to?").await?;
            c.next()
        }
        At::Confirm => {
            let yes = c.ask("Confirm? (yes/no)").choice([("yes", true), ("no", false)]).await?;
            let Order { item, quantity, address } = &c.state;
            let text = if yes {
                format!("{quantity} × {item} to {address}: on its way.")
            } else {
                "Order cancelled.".to_owned()
            };
            c.say(text).await?;
            c.end()
        }
    }
}

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        .flow(Flow::new(ORDER, order).persistent().cancel_on("cancel", "Cancelled."))
        .on("order", async |ctx| Ok(ctx.enter(ORDER, Order::default()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply("Type `order` to start.").await?))
}

async fn replica(
    coordinator: MemoryCoordinator,
    hub: &MemoryHub,
    provider: &ScriptedProvider,
) -> Result<Bot> {
    let bot = handlers(Bot::builder())
        .provider(provider.clone())
        .store(hub.store(MemoryHub::default_prefix()))
        .coordination(Coordination::new(coordinator))
        .build()
        .await?;
    bot.start().await?;
    Ok(bot)
}

#[tokio::main]
async fn main() -> Result {
    let hub = MemoryHub::new();
    let lease = Duration::from_millis(500);
    let options = CoordinatorOptions { lease, ..CoordinatorOptions::default() };
    let prefix = MemoryHub::default_prefix();
    let first = MemoryCoordinator::with(&hub, prefix.clone(), options.clone());
    let second = MemoryCoordinator::with(&hub, prefix, options);
    // Two connections to the same mock platform. If a replica crashes before it records a send, the reply is sent
    // again with the same id, and the mock platform deduplicates it.
    let at_first = ScriptedProvider::new("phone");
    let at_second = at_first.replica();
    let _first = replica(first.clone(), &hub, &at_first).await?;
    let bot = replica(second, &hub, &at_second).await?;

    let mut ann = at_first.user("ann");
    let answers = ["order", "tea", "many", "3", "221b Baker Street", "yes"];
    for (index, answer) in answers.into_iter().enumerate() {
        if index == 4 {
            println!("     (the replica that asked crashes)");
            first.crash();
            ann = at_second.user("ann");
        }
        println!("ann> {answer}");
        println!("bot> {}", ann.says(answer).await.hears_any().await.text);
    }
    bot.stop().await?;
    Ok(())
}
