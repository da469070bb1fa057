//! A Slack bot. Every replica connects with Socket Mode, so the bot needs no public URL.
//!
//! Create the app from the manifest in `docs/guide/slack.md`, then run
//! `SLACK_BOT_TOKEN=xoxb-… SLACK_APP_TOKEN=xapp-… cargo run -p examples --example slack -- up`. Set `SLACK_API` to use
//! a different API server.

use std::process::ExitCode;

use botmesh::Content;
use botmesh::bot::{BotBuilder, Route};
use botmesh::provider::slack::Slack;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        // In a channel, ignore the messages that do not address the bot.
        .require_mention()
        .command("order", async |ctx| {
            Ok(ctx.reply(Content::text("What would you like?").buttons(["Tea", "Coffee"])).await?)
        })
        .on(Route::Any, async |ctx| {
            ctx.react("👀").await?;
            Ok(ctx.reply(format!("You said: {}", ctx.text())).await?)
        })
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let token = |name| std::env::var(name).unwrap_or_else(|_| panic!("{name} must be set"));
    let mut slack = Slack::socket_mode("slack", token("SLACK_BOT_TOKEN"), token("SLACK_APP_TOKEN"));
    if let Ok(url) = std::env::var("SLACK_API") {
        slack = slack.base_url(url);
    }
    handlers(builder).provider(slack)
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
