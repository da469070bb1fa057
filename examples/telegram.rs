//! A Telegram bot. One replica polls for updates, and a standby resumes from the same offset if it fails.
//!
//! Get a token from @BotFather, then run `TELEGRAM_TOKEN=… cargo run -p examples --example telegram -- up`.
//! Set `TELEGRAM_API` to use a different Bot API server.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::telegram::Telegram;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        .command("start", async |ctx| Ok(ctx.reply("Say something.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let token =
        std::env::var("TELEGRAM_TOKEN").expect("TELEGRAM_TOKEN must be set to the bot's token");
    let mut telegram = Telegram::new("telegram", token);
    if let Ok(url) = std::env::var("TELEGRAM_API") {
        telegram = telegram.base_url(url);
    }
    handlers(builder).provider(telegram)
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
