//! A WhatsApp bot by Meta's Cloud API. Every replica takes webhooks.
//!
//! ```sh
//! export META_APP_SECRET=…          # app settings, "App secret"
//! export META_VERIFY_TOKEN=…        # of your choice; entered beside the webhook's address
//! export WHATSAPP_NUMBER_ID=…       # the id of the phone number, not the number
//! export WHATSAPP_TOKEN=…           # an access token that may send for it
//! cargo run -p examples --example whatsapp -- up
//! ```
//!
//! Meta posts to `https://YOUR.HOST/webhooks/whatsapp`; let your proxy pass that on to the nodes' public
//! listeners. `META_API` names another server than Meta's own.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::Secret;
use botmesh::provider::meta::Meta;

fn bot(builder: BotBuilder) -> BotBuilder {
    let secret = Secret::new(variable("META_APP_SECRET"));
    let verify_token = Secret::new(variable("META_VERIFY_TOKEN"));
    let mut whatsapp = Meta::whatsapp("whatsapp", secret, verify_token)
        .account(variable("WHATSAPP_NUMBER_ID"), variable("WHATSAPP_TOKEN"));
    if let Ok(url) = std::env::var("META_API") {
        whatsapp = whatsapp.base_url(url);
    }
    builder
        .provider(whatsapp)
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("You said: {}", ctx.text())).await?))
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("the variable {name} is not set"))
}

fn main() -> ExitCode {
    botmesh::cli::main_with(bot)
}
