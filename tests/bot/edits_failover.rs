//! Tags and typing indicators on a custom provider, with replicas that fail and a clock that the test moves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use botmesh::Content;
use botmesh::bot::{BotBuilder, Route};
use botmesh::content::{Platform, Unit};
use botmesh::provider::{
    Capabilities, Closed, Delivery, Gesture, Link, Provider, ProviderError, SendError, SentId,
    Webhook,
};
use botmesh::testing::ScriptedProvider;
use botmesh::types::Message;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use super::support::{Bots, until};

#[derive(Default)]
struct Screen {
    messages: BTreeMap<usize, String>,
    sent: usize,
    typing: usize,
    /// The next edit to this text arrives, but gets no response.
    hangs_at: Option<&'static str>,
}

/// A platform with editable messages of up to five characters.
#[derive(Clone)]
struct Board {
    users: ScriptedProvider,
    screen: Arc<Mutex<Screen>>,
}

impl Board {
    fn new() -> Self {
        Self { users: ScriptedProvider::new("board"), screen: Arc::default() }
    }

    fn replica(&self) -> Self {
        Self { users: self.users.replica(), screen: self.screen.clone() }
    }

    fn shows(&self, texts: &[&str]) -> bool {
        self.screen.lock().messages.values().eq(texts)
    }

    fn typing(&self) -> usize {
        self.screen.lock().typing
    }
}

#[async_trait]
impl Provider for Board {
    fn id(&self) -> &str {
        self.users.id()
    }

    fn capabilities(&self) -> Capabilities {
        self.users.capabilities()
    }

    fn platform(&self) -> Platform {
        let platform = Platform::text_only("Board").text_max(5, Unit::Characters);
        platform.edits().typing_interval(Duration::from_secs(3))
    }

    async fn run(&self, link: Link) -> Result<Closed, ProviderError> {
        self.users.run(link).await
    }

    async fn send(&self, delivery: &Delivery) -> Result<SentId, SendError> {
        let mut screen = self.screen.lock();
        screen.sent += 1;
        let id = screen.sent;
        screen.messages.insert(id, delivery.text.clone());
        Ok(SentId(id.to_string()))
    }

    async fn edit(
        &self,
        _: &Delivery,
        sent: &SentId,
        content: Option<&Content>,
    ) -> Result<Option<SentId>, SendError> {
        let hangs = {
            let (mut screen, id) = (self.screen.lock(), sent.0.parse().unwrap());
            let text = content.map_or("", |content| &content.text);
            if screen.messages.remove(&id).is_some() && content.is_some() {
                screen.messages.insert(id, text.to_owned());
            }
            screen.hangs_at.take_if(|at| *at == text).is_some()
        };
        if hangs {
            std::future::pending::<()>().await;
        }
        Ok(Some(sent.clone()))
    }

    async fn gesture(&self, _: &Message, _: &Gesture) -> Result<(), SendError> {
        self.screen.lock().typing += 1;
        Ok(())
    }

    fn webhook(&self) -> Option<Arc<dyn Webhook>> {
        None
    }
}

#[tokio::test]
async fn x1_another_replica_completes_an_interrupted_replacement() {
    let echo = |bot: BotBuilder, board: &Board| {
        bot.provider(board.clone()).on(Route::Any, async |ctx| {
            let text = Content::text(ctx.text()).replacing("a");
            Ok(ctx.reply(text).await?)
        })
    };
    // The replica dies during an edit, or during the deletion of a part that is no longer needed.
    for hangs_at in ["eight", ""] {
        let (mut bots, first) = (Bots::new(), Board::new());
        let second = first.replica();
        let a = bots.start(|bot| echo(bot, &first)).await;
        first.users.user("ann").says("one two three four five").await;
        until("five parts are shown", || first.shows(&["one", "two", "three", "four", "five"]))
            .await;
        first.screen.lock().hangs_at = Some(hangs_at);
        first.users.user("ann").says("seven eight nine").await;
        until("the call hangs", || first.screen.lock().hangs_at.is_none()).await;
        let _b = bots.start(|bot| echo(bot, &second)).await;
        bots.kill(a).await;
        until("the replacement is complete", || second.shows(&["seven", "eight", "nine"])).await;
        second.users.user("ann").says("seven two ten").await;
        until("it is replaced again", || second.shows(&["seven", "two", "ten"])).await;
        assert_eq!(second.screen.lock().sent, 5);
    }
}

#[tokio::test]
async fn x7_typing_is_repeated_until_the_reply_the_end_of_the_turn_or_the_end_of_the_lease() {
    for end in ["reply", "return", "crash"] {
        let (mut bots, board, done) = (Bots::new(), Board::new(), Arc::new(Semaphore::new(0)));
        let work = done.clone();
        let a = bots
            .start(|bot| {
                bot.provider(board.clone()).on(Route::Any, async move |ctx| {
                    ctx.typing().await?;
                    work.acquire().await?.forget();
                    if ctx.text() == "reply" {
                        ctx.reply("done").await?;
                        work.acquire().await?.forget();
                    }
                    Ok(())
                })
            })
            .await;
        board.users.user("ann").says(end).await;
        until("the indicator is shown", || board.typing() == 1).await;
        bots.pass(Duration::from_secs(11)).await;
        assert_eq!(board.typing(), 4, "{end}");
        if end == "crash" {
            bots.kill(a).await;
        } else {
            done.add_permits(1);
            bots.pass(Duration::from_secs(1)).await;
        }
        let shown = board.typing();
        bots.pass(Duration::from_secs(10)).await;
        assert_eq!(board.typing(), shown, "{end}");
    }
}
