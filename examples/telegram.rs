//! A Telegram bot: one replica polls, the others stand by and go on where it stopped.
//!
//! `TELEGRAM_TOKEN=… cargo run -p examples --example telegram -- up`, with the token that @BotFather gives.
//! `TELEGRAM_API` names another server than Telegram's own.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::telegram::Telegram;

fn bot(builder: BotBuilder) -> BotBuilder {
    let token = std::env::var("TELEGRAM_TOKEN").expect("TELEGRAM_TOKEN is the bot's token");
    let mut telegram = Telegram::new("telegram", token);
    if let Ok(url) = std::env::var("TELEGRAM_API") {
        telegram = telegram.base_url(url);
    }
    builder
        .provider(telegram)
        .command("start", async |ctx| Ok(ctx.reply("Say something.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn main() -> ExitCode {
    botmesh::cli::main_with(bot)
}
