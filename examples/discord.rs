//! A Discord bot: one replica listens at the gateway, the others stand by and resume its session.
//!
//! `DISCORD_TOKEN=… cargo run -p examples --example discord -- up`, with the bot's token. To be told what messages in a
//! server say, it needs the *message content intent*, granted in Discord's developer portal.
//! `DISCORD_API` names another server than Discord's own.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::discord::Discord;

fn bot(builder: BotBuilder) -> BotBuilder {
    let token = std::env::var("DISCORD_TOKEN").expect("DISCORD_TOKEN is the bot's token");
    let mut discord = Discord::new("discord", token);
    if let Ok(url) = std::env::var("DISCORD_API") {
        discord = discord.base_url(url);
    }
    builder
        .provider(discord)
        // A slash command that was registered with Discord, or the same as text.
        .command("order", async |ctx| Ok(ctx.reply("Ordered.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn main() -> ExitCode {
    botmesh::cli::main_with(bot)
}
