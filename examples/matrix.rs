//! A Matrix bot. One replica syncs with the homeserver, and a standby resumes from the same position if it fails.
//!
//! Get an access token as described in `docs/guide/matrix.md`, then run
//! `MATRIX_HOMESERVER=https://… MATRIX_TOKEN=… cargo run -p examples --example matrix -- up`.
//! Invite the bot to a room without encryption, and send `!help`.

use std::process::ExitCode;

use botmesh::bot::{BotBuilder, Route};
use botmesh::markup;
use botmesh::provider::matrix::Matrix;

pub(crate) fn handlers(builder: BotBuilder) -> BotBuilder {
    builder
        .command("help", async |ctx| Ok(ctx.reply("Say something.").await?))
        .on(Route::Any, async |ctx| Ok(ctx.reply(markup!("**You said:** {}", ctx.text())).await?))
}

fn bot(builder: BotBuilder) -> BotBuilder {
    let var = |name| std::env::var(name).unwrap_or_else(|_| panic!("{name} must be set"));
    let matrix = Matrix::new("matrix", var("MATRIX_HOMESERVER"), var("MATRIX_TOKEN"));
    handlers(builder).provider(matrix.command_prefix("!"))
}

fn main() -> ExitCode {
    botmesh::run(bot)
}
