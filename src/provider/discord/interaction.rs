//! Interactions: acknowledged once they are journaled, answered by the first reply.
//!
//! Whoever sends the reply needs the interaction's token, on whichever replica; and of several replies only
//! one becomes the answer. So an interaction is a row, written before the commit that journals it, and
//! which reply is its answer is written before that is sent: sent again, it is the same edit. A replica
//! knows those it took itself, and looks in the store only for those from before it was elected.

use std::time::Duration;

use hyper::Method;
use serde_json::json;

use super::account::Discord;
use super::answerable::{
    ACKNOWLEDGE_WITHIN, ANSWERABLE, StoredInteraction, made_ms, millis, now_ms, row_of,
};
use super::rest::{PATIENCE, RestError, Route, send_error, sent_id};
use super::send::{body, payload};
use crate::content::Content;
use crate::provider::link::Link;
use crate::provider::{DeliverError, Delivery, SendError, SentId};

/// How long one try of that may take, and the pause before the next.
const ACKNOWLEDGE_TRY: Duration = Duration::from_secs(1);
const ACKNOWLEDGE_PAUSE: Duration = Duration::from_millis(200);
/// "Interaction has already been acknowledged": an earlier try arrived.
const ACKNOWLEDGED: u64 = 40_060;
/// "An answer will come", and "understood".
const DEFERRED_ANSWER: u64 = 5;
const DEFERRED_UPDATE: u64 = 6;

impl Discord {
    /// Notes interactions before they are journaled: one that comes again changes nothing.
    pub(crate) async fn note(
        &self,
        link: &Link,
        asked: &[StoredInteraction],
    ) -> Result<(), DeliverError> {
        let rows: Vec<_> =
            asked.iter().filter(|one| one.answers).map(StoredInteraction::row).collect();
        if !rows.is_empty() {
            link.keep(&self.id, rows, ANSWERABLE).await?;
        }
        self.interactions.insert(asked);
        Ok(())
    }

    /// Tells Discord that the bot has it, again where no answer comes: told twice, it is told once.
    pub(crate) async fn acknowledge(self, asked: StoredInteraction) {
        let kind = if asked.answers { DEFERRED_ANSWER } else { DEFERRED_UPDATE };
        let path = format!("/interactions/{}/{}/callback", asked.id, asked.token);
        let route = Route { by: &asked.token, shared: false };
        let body = json!({ "type": kind });
        let telling = async {
            loop {
                let told = self.call(Method::POST, &path, route, Some(&body), ACKNOWLEDGE_TRY);
                match told.await {
                    Ok(_) | Err(RestError::Said { code: ACKNOWLEDGED, .. }) => return,
                    Err(RestError::Wait(wait)) => tokio::time::sleep(wait).await,
                    Err(
                        RestError::ApiClient(_)
                        | RestError::Unexpected(_)
                        | RestError::Said { status: 500.., .. },
                    ) => tokio::time::sleep(ACKNOWLEDGE_PAUSE).await,
                    Err(fault) => {
                        return tracing::debug!(
                            id = %asked.id,
                            %fault,
                            "failed to acknowledge an interaction"
                        );
                    }
                }
            }
        };
        if tokio::time::timeout(ACKNOWLEDGE_WITHIN, telling).await.is_err() {
            tracing::warn!(
                id = %asked.id,
                "an interaction was not acknowledged in time; Discord may show it to the user as \
                 failed"
            );
        }
        self.interactions.acknowledged(&asked.id);
    }

    /// Makes a reply the answer of the interaction that caused it; `None` where it is to be a message.
    pub(crate) async fn answer(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<Option<SentId>, SendError> {
        let Some(mut asked) = self.answerable(&delivery.in_reply_to).await? else {
            return Ok(None);
        };
        match &asked.answer {
            Some(answer) if *answer == delivery.id => {}
            Some(_) => return Ok(None),
            None => {
                asked.answer = Some(delivery.id.clone());
                self.write(&asked).await?;
            }
        }
        let path = format!("/webhooks/{}/{}/messages/@original", asked.application, asked.token);
        let route = Route { by: &asked.token, shared: false };
        let body = body(content);
        match self.call(Method::PATCH, &path, route, payload(&body, content), PATIENCE).await {
            Ok(message) => sent_id(&message).map(Some),
            // Never acknowledged, taken away by its user, or too old.
            Err(RestError::Said { status: 401 | 403 | 404, code, said }) => {
                tracing::debug!(
                    id = %asked.id,
                    code,
                    said,
                    "the interaction no longer accepts a response; sending a regular message"
                );
                self.interactions.update(&StoredInteraction { answers: false, ..asked });
                Ok(None)
            }
            Err(fault) => Err(send_error(fault)),
        }
    }

    /// Says something further to who gave a command or pressed a button; `None` where nobody did, or too long ago.
    pub(crate) async fn follow_up(
        &self,
        delivery: &Delivery,
        content: &Content,
    ) -> Result<Option<SentId>, SendError> {
        let Some(asked) = self.asked(&delivery.in_reply_to).await? else { return Ok(None) };
        let path = format!("/webhooks/{}/{}", asked.application, asked.token);
        let route = Route { by: &asked.token, shared: false };
        let body = body(content);
        let sent = self.call(Method::POST, &path, route, payload(&body, content), PATIENCE).await;
        sent_id(&sent.map_err(send_error)?).map(Some)
    }

    /// The interaction of that id, where its answer is still to be given.
    pub(super) async fn answerable(
        &self,
        id: &str,
    ) -> Result<Option<StoredInteraction>, SendError> {
        Ok(self.asked(id).await?.filter(|asked| asked.answers))
    }

    /// The interaction of that id, while Discord takes answers to it.
    pub(super) async fn asked(&self, id: &str) -> Result<Option<StoredInteraction>, SendError> {
        let Some(made) = made_ms(id) else { return Ok(None) };
        if now_ms().saturating_sub(made) > millis(ANSWERABLE) {
            return Ok(None);
        }
        match self.interactions.find(id).await {
            None if self.interactions.is_from_before(made) => self.read(id).await,
            found => Ok(found),
        }
    }

    async fn read(&self, id: &str) -> Result<Option<StoredInteraction>, SendError> {
        let row = self.link()?.kept(&self.id, &row_of(id)).await.map_err(not_sent)?;
        let asked: Option<StoredInteraction> =
            row.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        if let Some(asked) = &asked {
            self.interactions.update(asked);
        }
        Ok(asked)
    }

    pub(super) async fn write(&self, asked: &StoredInteraction) -> Result<(), SendError> {
        let kept = self.link()?.keep(&self.id, vec![asked.row()], ANSWERABLE).await;
        kept.map_err(not_sent)?;
        self.interactions.update(asked);
        Ok(())
    }

    fn link(&self) -> Result<Link, SendError> {
        let link = self.link.lock().clone();
        link.ok_or_else(|| SendError::Transport { why: "the bot has not started".to_owned() })
    }
}

fn not_sent(error: DeliverError) -> SendError {
    SendError::Transport { why: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::golden::json;

    #[test]
    fn m5_a_released_interaction_is_read_and_written() {
        json::<StoredInteraction>(
            r#"{"id":"7","application":"4","token":"t","answers":true,"answer":"r"}"#,
        );
    }
}
