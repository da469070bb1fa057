//! Cancels the turn that blocks a chat (guarantee OT5). Every node gets the request, because a message can move.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::state::Console;
use super::stored::Stored;
use crate::http::operate::Problem;
use crate::types::{ChatKey, NameError, TicketId};

pub(super) const NODE_PATH: &str = "/console/node/cancel";
const SEND_TIMEOUT: Duration = Duration::from_secs(2);
const END_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cancel {
    chat: String,
    /// Prevents an outdated page from canceling the next message.
    ticket: Option<TicketId>,
}

#[derive(Deserialize)]
pub(super) struct CancelOnNode {
    namespace: String,
    ticket: TicketId,
}

/// `POST /console/cancel`.
pub(super) async fn everywhere(
    State(console): State<Console>,
    body: Result<Json<Cancel>, JsonRejection>,
) -> Result<Json<Value>, Problem> {
    let Json(request) =
        body.map_err(|error| Problem(error.status(), "bad_request", error.body_text()))?;
    let bad = |why: NameError| Problem(StatusCode::BAD_REQUEST, "bad_chat", why.to_string());
    let chat: ChatKey = request.chat.parse().map_err(bad)?;
    let key = chat.canonical();
    let (node, prefix) = (&console.node, &console.namespace()?);
    let stored = Stored { node, prefix };
    let no_turn = |why: &str| Problem(StatusCode::CONFLICT, "no_turn", format!("{key}: {why}"));
    let ended = || no_turn("the turn has already ended, so nothing was canceled");
    let first = stored.look(|machine| machine.chat_queue(prefix, &key, 1)?.1.pop());
    let first = first.ok_or_else(|| no_turn("no turn is running; check the chat's key"))?;
    let ticket = first.ticket;
    if request.ticket.is_some_and(|expected| expected != ticket) {
        return Err(ended());
    }
    if first.attempts.is_none() {
        return Err(no_turn("the turn has no stored message to cancel; wait for the step timeout"));
    }

    tracing::warn!(%ticket, "an operator is canceling a turn");
    let body = json!({ "namespace": prefix.as_str(), "ticket": ticket });
    let members = node.status().nodes;
    let send = |id| node.ask_member::<_, Value>(id, NODE_PATH, &body, SEND_TIMEOUT);
    let results = join_all(members.iter().map(|member| send(member.id))).await;
    let deadline = Instant::now() + END_TIMEOUT;
    while stored.look(|machine| machine.is_journaled(prefix, ticket)) {
        if Instant::now() >= deadline {
            let mut why = format!(
                "the turn of message {ticket} has not ended yet; canceling needs a quorum and a \
                 running bot, and does not reach remote bots"
            );
            for (member, _) in members.iter().zip(&results).filter(|(_, sent)| sent.is_err()) {
                why += &format!("; {} is unreachable or runs an older version", member.name);
            }
            return Err(Problem(StatusCode::GATEWAY_TIMEOUT, "still_running", why));
        }
        sleep(POLL_INTERVAL).await;
    }
    let is_dead =
        stored.dead_letters_of(&chat, usize::MAX).iter().any(|letter| letter.ticket == ticket);
    if is_dead { Ok(Json(json!({ "ticket": ticket }))) } else { Err(ended()) }
}

/// `POST /console/node/cancel`.
pub(super) async fn here(
    State(console): State<Console>,
    Json(CancelOnNode { namespace, ticket }): Json<CancelOnNode>,
) -> Json<Value> {
    if let Ok(operated) = console.operated.bot()
        && operated.prefix.as_str() == namespace
    {
        operated.bot.cancel_turn(ticket);
    }
    Json(json!({ "done": true }))
}
