//! What a bot says of its own accord, later or to many: reminders and broadcasts.
//!
//! Both are rows of the store. Whoever writes one rings a *bell*, an outbox without a reader's chat, in the same
//! commit: so every replica looks at once, and nobody looks while there is nothing. What is due is posted
//! under an id made of its row, however many replicas post it: it is said once.
//!
//! | file | job |
//! |---|---|
//! | `reminders` | said once, at a time |
//! | `broadcast` | said to many, at a pace, by one replica at a time |

pub(crate) mod broadcast;
pub(crate) mod reminders;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::handle::BotHandle;
use super::people::bell;
use super::services::{Phase, Services};

/// The longest time without a look: a clock that was put right is followed.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// The wait after something failed.
const FAILED_WAIT: Duration = Duration::from_secs(1);

/// Says what is due, until the bot closes.
pub(crate) async fn watch(services: Arc<Services>) {
    let handle = BotHandle { services: services.clone() };
    let casting: Arc<Mutex<HashSet<String>>> = Arc::default();
    let closing = services.reached(Phase::Closing);
    tokio::pin!(closing);
    loop {
        let look = async {
            // Before the look: what rings after it is heard.
            let rung = bell::rung(&*services.store).await?;
            let next = reminders::say_due(&handle).await?;
            broadcast::resume(&handle, &casting).await?;
            Ok::<_, super::handle::PostError>((rung, next))
        };
        let (rung, wait) = tokio::select! {
            biased;
            () = &mut closing => return,
            looked = look => match looked {
                Ok((rung, next)) => (Some(rung), next.unwrap_or(LOOK_AGAIN).min(LOOK_AGAIN)),
                Err(error) => {
                    tracing::debug!(%error, "failed to process reminders and broadcasts; retrying");
                    (None, FAILED_WAIT)
                }
            },
        };
        let rings = async {
            match rung {
                Some(rung) if bell::wait(&*services.store, rung).await.is_ok() => {}
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = &mut closing => return,
            () = rings => {}
            () = services.clock.sleep_until(services.clock.now() + wait) => {}
        }
    }
}
