//! A user's program, for the tests of the entry points. The variable `CASE` selects how it is set up.

use std::process::ExitCode;
use std::time::Duration;

use botmesh::axum::Router;
use botmesh::axum::routing::{get, post};
use botmesh::bot::{Coordination, Durability, Fallback, Handover};
use botmesh::testing::{MemoryCoordinator, MemoryHub};
use botmesh::types::ChatKey;
use botmesh::{App, Bot, BotBuilder, FlowId, Route};

/// A conversation that cannot resume in another process.
const QUESTION: FlowId<()> = FlowId::new("question");
const FAILING: FlowId<()> = FlowId::new("failing");
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

fn bot(builder: BotBuilder) -> BotBuilder {
    builder
        .retry_if(|_, _| false)
        .failure_message("the handler was canceled")
        .conversation(QUESTION, async |c| {
            c.ask("Which pizza?").await?;
            Ok(())
        })
        .conversation(FAILING, async |_| panic!("no dough"))
        .on("failing step", async |ctx| Ok(ctx.enter(FAILING, ()).await?))
        .on("ask", async |ctx| Ok(ctx.enter(QUESTION, ()).await?))
        .on("span", async |_| tracing::info_span!("bake").in_scope(|| Ok(())))
        .on("panic", async |_| {
            println!("about to panic");
            panic!("the oven\n\"\u{9b}{}", "€".repeat(100_000))
        })
        .on("slow", async |ctx| {
            tokio::time::sleep(STEP_TIMEOUT * 2).await;
            Ok(ctx.reply("the handler finished").await?)
        })
        .on(Route::Any, async |ctx| Ok(ctx.reply(format!("received {}", ctx.text())).await?))
}

fn options(options: Coordination) -> Coordination {
    let notify_message = Some("the custom fallback ran".to_owned());
    let handover = Handover { fallback: Fallback::Notify, notify_message, ..Handover::default() };
    options.handover(handover).step_timeout(STEP_TIMEOUT)
}

fn own_coordination() -> Coordination {
    Coordination::new(MemoryCoordinator::new(&MemoryHub::new(), "own"))
}

fn with_own_store(builder: BotBuilder) -> BotBuilder {
    bot(builder).store(MemoryHub::new().store(MemoryHub::default_prefix()))
}

fn routes(bot: &Bot) -> Router {
    let handle = bot.handle();
    let alert = async move |text: String| {
        handle
            .post(&ChatKey::new("webchat", "staff"), text)
            .await
            .map_err(|error| error.to_string())
    };
    Router::new().route("/alert", post(alert))
}

fn main() -> ExitCode {
    let app = App::new("pizzeria", "1.2.3").about("Takes pizza orders");
    let page = |path| move |_: &Bot| Router::new().route(path, get(async || "mine"));
    match std::env::var("CASE").unwrap_or_default().as_str() {
        "run" => botmesh::run(|builder| {
            let coordination = options(own_coordination()).durability(Durability::Off);
            with_own_store(builder).coordination(coordination.turn_wait(Duration::ZERO))
        }),
        "demo" => botmesh::run(botmesh::cli::demo::flows),
        "store" => app.run(with_own_store),
        "coordination" => app.run(|builder| bot(builder).coordination(own_coordination())),
        "coordinator" => app.coordination(|_| own_coordination()).run(bot),
        "durability" => app.coordination(|options| options.durability(Durability::Off)).run(bot),
        "zero" => app.coordination(|options| options.step_timeout(Duration::ZERO)).run(bot),
        "page" => app.routes(page("/chat")).run(bot),
        "webhook" => app.routes(page("/webhooks/webchat")).run(bot),
        _ => app.coordination(options).routes(routes).run(bot),
    }
}
