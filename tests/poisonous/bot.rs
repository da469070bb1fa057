//! The demo bot, and messages that end the process that handles them: a program of its own, so that a
//! test can start as many nodes of it as it likes, by `up` or by `run`.
//!
//! `poison` ends the process at once. `slow` takes two seconds and is answered `done`: whoever says it
//! just before is interrupted without being to blame. In the file `NOTES` it notes `begins ID`, and `ID` when
//! it is done. `cast` begins a broadcast to a thousand chats. `/show PATH …` says those pictures, each with its number.
//! `pulse` records each of its polls in the file `PULSES` (see `support::pulses`), and is answered `done`.

mod payments;
mod troubled;

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use botmesh::Content;
use botmesh::bot::{BotBuilder, Ctx, Result};
use botmesh::cli::{demo, main_with};
use botmesh::clock::{BootInstant, Clock, SystemClock};
use botmesh::types::ChatKey;

async fn poison(_: &mut Ctx) -> Result {
    std::process::abort()
}

fn note(line: &str) -> std::io::Result<()> {
    let Some(notes) = std::env::var_os("NOTES") else { return Ok(()) };
    // One write a line: other processes note there too.
    File::options().create(true).append(true).open(notes)?.write_all(format!("{line}\n").as_bytes())
}

async fn slow(ctx: &mut Ctx) -> Result {
    let id = ctx.message().id.clone();
    note(&format!("begins {id}"))?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    note(&id)?;
    Ok(ctx.reply("done").await?)
}

/// Runs for a second, and then for as long as the file `PULSES.hold` exists.
async fn pulse(ctx: &mut Ctx) -> Result {
    if let Some(path) = std::env::var_os("PULSES").map(PathBuf::from) {
        let mut file = File::options().create(true).append(true).open(&path)?;
        let (chat, fence, pid) = (ctx.message().chat.clone(), ctx.fence().0, std::process::id());
        let (mut polls, mut before) = (0, 0);
        while polls < 20 || path.with_extension("hold").exists() {
            let now = (SystemClock.now() - BootInstant::default()).as_nanos();
            file.write_all(format!("{chat} {fence} {pid} {before} {now}\n").as_bytes())?;
            (polls, before) = (polls + 1, now);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
    Ok(ctx.reply("done").await?)
}

async fn cast(ctx: &mut Ctx) -> Result {
    let chats = (0..1_000).map(|n| ChatKey::new("demo", format!("c{n}")));
    ctx.handle().broadcast("open", chats, "We open.").per_second(200).await?;
    Ok(ctx.reply("casting").await?)
}

async fn show(ctx: &mut Ctx) -> Result {
    let paths: Vec<PathBuf> = ctx.text().split(' ').skip(1).map(PathBuf::from).collect();
    for (number, path) in paths.into_iter().enumerate() {
        ctx.reply(Content::photo(path).caption(format!("{number:02}"))).await?;
    }
    Ok(())
}

fn flows(bot: BotBuilder) -> BotBuilder {
    let bot = troubled::flows(payments::flows(bot)).on("pulse", pulse);
    demo::flows(bot.on("poison", poison).on("slow", slow).on("cast", cast).command("show", show))
}

fn main() -> ExitCode {
    main_with(flows)
}
