//! A minimal bot that runs in one process, in memory. It replies to three scripted messages and exits.
//!
//! `cargo run -p examples --example echo`

use botmesh::bot::{Bot, BotBuilder, Result, Route};
use botmesh::testing::ScriptedProvider;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        .command("shout", async |ctx| Ok(ctx.reply(ctx.args().to_uppercase()).await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("echo: {}", ctx.text())).await?))
}

#[tokio::main]
async fn main() -> Result {
    let chat = ScriptedProvider::new("terminal");
    let bot = handlers(Bot::builder()).provider(chat.clone()).build().await?;
    bot.start().await?;

    let ann = chat.user("ann");
    for line in ["hello", "/shout is anybody there", "bye"] {
        println!("ann> {line}");
        println!("bot> {}", ann.says(line).await.hears_any().await.text);
    }
    bot.stop().await?;
    Ok(())
}
