//! A WhatsApp bot that uses Meta's Cloud API. Every replica receives webhooks.
//!
//! ```sh
//! export META_APP_SECRET=…          # "App secret" in the app's settings
//! export META_VERIFY_TOKEN=…        # any string; enter it with the callback URL
//! export WHATSAPP_NUMBER_ID=…       # the phone number id, not the phone number
//! export WHATSAPP_TOKEN=…           # an access token for that number
//! cargo run -p examples --example whatsapp -- up
//! ```
//!
//! Meta posts events to `https://YOUR.HOST/webhooks/whatsapp`. Configure your proxy to forward that path to the
//! nodes' public listeners. Set `META_API` to use a different API server.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::Secret;
use botmesh::provider::meta::Meta;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder.on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let secret = Secret::new(variable("META_APP_SECRET"));
    let verify_token = Secret::new(variable("META_VERIFY_TOKEN"));
    let mut whatsapp = Meta::whatsapp("whatsapp", secret, verify_token)
        .account(variable("WHATSAPP_NUMBER_ID"), variable("WHATSAPP_TOKEN"));
    if let Ok(url) = std::env::var("META_API") {
        whatsapp = whatsapp.base_url(url);
    }
    handlers(builder).provider(whatsapp)
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("the variable {name} is not set"))
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
