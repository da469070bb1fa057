//! A Discord bot. One replica connects to the gateway, and a standby resumes its session if it fails.
//!
//! Run `DISCORD_TOKEN=… cargo run -p examples --example discord -- up`. To read messages in a server, the bot needs
//! the *message content* intent, which you enable in Discord's developer portal. Set `DISCORD_API` to use a different
//! API server.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::discord::Discord;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        // Matches a slash command that is registered with Discord, or the text `/order`.
        .command("order", async |ctx| Ok(ctx.reply("Ordered.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let token =
        std::env::var("DISCORD_TOKEN").expect("DISCORD_TOKEN must be set to the bot's token");
    let mut discord = Discord::new("discord", token);
    if let Ok(url) = std::env::var("DISCORD_API") {
        discord = discord.base_url(url);
    }
    handlers(builder).provider(discord)
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
