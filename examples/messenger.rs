//! One bot for a Messenger page and an Instagram account. The two providers share the same handlers.
//!
//! ```sh
//! export META_APP_SECRET=… META_VERIFY_TOKEN=…
//! export PAGE_ID=… PAGE_TOKEN=… INSTAGRAM_ID=… INSTAGRAM_TOKEN=…
//! cargo run -p examples --example messenger -- up
//! ```
//!
//! Meta posts events to `/webhooks/messenger` and `/webhooks/instagram` on the nodes' public listeners. Set
//! `META_API` to use a different API server.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::Secret;
use botmesh::provider::meta::Meta;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder.on(Route::Any, async |ctx| {
        let answer = format!("{} received: {}", ctx.chat().channel, ctx.text());
        Ok(ctx.reply(answer).await?)
    })
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let secret = Secret::new(variable("META_APP_SECRET"));
    let verify_token = Secret::new(variable("META_VERIFY_TOKEN"));
    let mut messenger = Meta::messenger("messenger", secret.clone(), verify_token.clone())
        .account(variable("PAGE_ID"), variable("PAGE_TOKEN"));
    let mut instagram = Meta::instagram("instagram", secret, verify_token)
        .account(variable("INSTAGRAM_ID"), variable("INSTAGRAM_TOKEN"));
    if let Ok(url) = std::env::var("META_API") {
        messenger = messenger.base_url(&url);
        instagram = instagram.base_url(&url);
    }
    handlers(builder).provider(messenger).provider(instagram)
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_else(|_| panic!("the variable {name} is not set"))
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
