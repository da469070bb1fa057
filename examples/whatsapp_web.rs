//! A bot that connects to WhatsApp as a linked device. One replica is connected. A standby takes over as the same
//! device, so you scan the QR code only once.
//!
//! Copy this file into your own crate, enable the `whatsapp-web` feature and run `your-bot run --bootstrap`. The QR
//! code appears in the terminal. Do not link an account with a build from this repository: examples are built with
//! the test dependencies, which disable a check of the server's certificate.
//!
//! Read the warning about WhatsApp's terms of service in `docs/guide/platforms.md` first.

use std::process::ExitCode;

use botmesh::Content;
use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::whatsapp_web::WhatsAppWeb;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        .on("menu", async |ctx| {
            ctx.typing().await?;
            let menu = Content::document(b"Tea: 3\nCoffee: 4\n".to_vec()).file_name("menu.txt");
            Ok(ctx.reply(menu.caption("Here is today's menu.")).await?)
        })
        .on(Route::Any, async |ctx| {
            ctx.mark_read().await?;
            Ok(ctx.reply(format!("You said: {}", ctx.text())).await?)
        })
}

fn bot(builder: BotBuilder) -> BotBuilder {
    handlers(builder).provider(WhatsAppWeb::new("wa"))
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
