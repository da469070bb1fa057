//! The demo bot: takes an order in four questions, shows a menu on `/menu`, streams an answer on
//! `/stream`, and echoes every other message.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};

use crate::bot::{
    Bot, BotBuilder, BuildError, Convo, Coordination, Ctx, Flow, FlowId, Next, Result, Route,
};
use crate::content::{Content, File, Received};
use crate::provider::webchat::Webchat;
use crate::provider::webhook::{ReplyUrlError, WebhookProvider};
use crate::steps;
use crate::store::Store;

/// The provider id of the demo webhook, which is served at `/webhooks/demo`.
pub const WEBHOOK: &str = "demo";

/// The state of the order flow. The quantity is stored as the user typed it, because the summary
/// repeats it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Order {
    item: String,
    quantity: String,
    address: String,
}

steps! {
    enum At { Item = "item", Quantity = "quantity", Address = "address", Confirm = "confirm" }
}

/// The id of the order flow.
pub const ORDER: FlowId<Order> = FlowId::new("order");

/// A question that an unfit answer repeats verbatim.
const HOW_MANY: &str = "How many?";

async fn order(at: At, c: &mut Convo<Order>) -> Result<Next<At>> {
    match at {
        At::Item => {
            c.state.item = c.ask("What would you like?").await?;
            c.next()
        }
        At::Quantity => {
            c.state.quantity = c.ask(HOW_MANY).check(|text| is_number(text)).await?;
            c.next()
        }
        At::Address => {
            c.state.address = c.ask("Where to?").await?;
            c.next()
        }
        At::Confirm => {
            let yes = c.ask("Confirm? (yes/no)").choice([("yes", true), ("no", false)]).await?;
            let last = if yes { summary(&c.state) } else { "Order dropped.".to_owned() };
            c.say(last).await?;
            c.end()
        }
    }
}

/// Anything that reads as a number is one: `3`, `2.5`, `-1`.
fn is_number(text: &str) -> std::result::Result<(), &'static str> {
    match text.trim().parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(()),
        _ => Err(HOW_MANY),
    }
}

fn summary(order: &Order) -> String {
    format!("Ordered: {} × {}, to {}.", order.quantity, order.item, order.address)
}

async fn begin(ctx: &mut Ctx) -> Result {
    Ok(ctx.enter(ORDER, Order::default()).await?)
}

async fn echo(ctx: &mut Ctx) -> Result {
    let mut text = format!("echo: {}", ctx.text());
    if let Received::File(File { mime: Some(mime), size: Some(size), .. }) =
        ctx.message().received()
    {
        text += &format!(" ({mime}, {size} bytes)");
    }
    Ok(ctx.reply(text).await?)
}

/// A picture and a button: what a bot may say besides text.
async fn menu(ctx: &mut Ctx) -> Result {
    let menu = Content::photo(include_bytes!("menu.png")).file_name("menu.png");
    Ok(ctx.reply(menu.caption("Our menu").buttons(["order"])).await?)
}

/// The time between two words of the streamed answer, which leaves a reader time to kill its process.
const WORD_INTERVAL: Duration = Duration::from_millis(200);

/// Streams a fixed text in place of a language model. The process ids in the text make a failover visible.
async fn stream_answer(ctx: &mut Ctx) -> Result {
    let writer = std::process::id();
    let first = ctx.once("first-writer", async |_| Ok::<_, Infallible>(writer)).await?;
    let opening = if first == writer {
        format!("Process **{writer}** is writing this answer. Kill it now: `kill -9 {writer}`")
    } else {
        format!("Process **{writer}** has taken over this answer from process **{first}**.")
    };
    let text = format!(
        "{opening}\n\n\
         If a node fails in the middle of an answer:\n\n\
         1. Another node runs the handler again.\n\
         2. Each *recorded call* returns its stored result, so a refund or a booking is not repeated.\n\
         3. The new answer replaces the unfinished one **in the same message**.\n\n\
         The words that you see while the answer grows are only previews. The cluster stores the final \
         text once, on a majority of its nodes, and needs no database to do so.\n\n\
         To end an answer early, press the stop button or send `stop`."
    );
    let words = stream::iter(text.split_inclusive(' ').map(str::to_owned).collect::<Vec<_>>());
    let words = words.then(|word| async {
        tokio::time::sleep(WORD_INTERVAL).await;
        Ok::<_, Infallible>(word)
    });
    ctx.stream("answer", async |_| Ok::<_, Infallible>(words)).await?;
    Ok(())
}

/// Adds the demo's flow and handlers to a bot. They work with any provider.
pub fn flows(bot: BotBuilder) -> BotBuilder {
    bot.flow(Flow::new(ORDER, order).persistent().cancel_on("cancel", "Cancelled."))
        .on("order", begin)
        .command("menu", menu)
        .on(Route::Command("stream".into()).stop_on("stop"), stream_answer)
        .on(Route::Any, echo)
}

/// The error returned by [`bot`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DemoError {
    /// The reply URL is invalid.
    #[error(transparent)]
    ReplyUrl(#[from] ReplyUrlError),
    /// The bot's configuration is invalid.
    #[error(transparent)]
    Build(#[from] BuildError),
}

/// Builds a bot from `flows` with the given store and coordination, the `demo` webhook and the chat
/// page.
///
/// # Errors
///
/// Fails if `reply_url` or the bot's configuration is invalid.
pub async fn bot(
    store: impl Store,
    coordination: Coordination,
    reply_url: Option<String>,
    flows: impl FnOnce(BotBuilder) -> BotBuilder,
) -> Result<Bot, DemoError> {
    let mut webhook = WebhookProvider::new(WEBHOOK).with_page();
    if let Some(url) = reply_url {
        webhook = webhook.reply_url(&url)?;
    }
    let bot = flows(Bot::builder())
        .provider(webhook)
        .provider(Webchat)
        .store(store)
        .coordination(coordination);
    Ok(bot.build().await?)
}
