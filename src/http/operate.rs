//! Operator routes for managing dead letters and inspecting chats. They require the cluster secret.
//!
//! | request | response |
//! |---|---|
//! | `GET /bot/dead[?after=NEXT]` | `{messages: [{ticket, id, chat, attempts, at_ms?, error?}], replies: [{id, chat, why, at_ms}], evicted?, next?}`; up to 1,000 of each per page |
//! | `POST /bot/dead/retry` `{chat?, since_ms?, dry_run?, next?}` | `{retried, skipped, next?}` for one page of messages |
//! | `POST /bot/dead` `{id, action: "retry" or "drop"}` | `{done}`; for a message, pass its ticket as `id` |
//! | `GET /bot/chat?key=KEY[&all]` | the chat's status; with `all`, also its stored data, including message text |

use std::sync::{Arc, OnceLock};

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::bot::Bot;
use crate::bot::services::dead_causes;
use crate::group::{Group, look};
use crate::provider::webhook::form_pairs;
use crate::store::DeadLetterQuery;
use crate::types::{ChatKey, Prefix, TicketId};

/// Undelivered replies on one page of `GET /bot/dead`.
const DEAD_REPLIES_MAX: usize = 1_000;
/// Bytes of each list in `GET /bot/chat?all`.
const EXPORTED_BYTES_MAX: usize = 16 << 20;

/// A handle to the bot that the operator routes act on. It is empty until [`Operated::set`] is
/// called.
#[derive(Clone, Default)]
pub struct Operated(Arc<OnceLock<OperatedBot>>);

/// Who is asked.
pub(super) struct OperatedBot {
    pub(super) bot: Bot,
    pub(super) group: Arc<dyn Group>,
    pub(super) prefix: Prefix,
}

impl std::fmt::Debug for Operated {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Operated({})", self.0.get().is_some())
    }
}

impl Operated {
    /// Sets the bot, its cluster and its namespace.
    pub fn set(&self, bot: Bot, group: Arc<dyn Group>, prefix: Prefix) {
        // There is one bot a process.
        let _ = self.0.set(OperatedBot { bot, group, prefix });
    }

    pub(super) fn bot(&self) -> Result<&OperatedBot, Problem> {
        let unavailable = StatusCode::SERVICE_UNAVAILABLE;
        self.0.get().ok_or_else(|| {
            Problem(unavailable, "starting", "the bot is starting; retry in a moment".into())
        })
    }
}

/// A refusal: its status, its name for programs, and a sentence.
pub(super) struct Problem(pub(super) StatusCode, pub(super) &'static str, pub(super) String);

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        (self.0, Json(json!({ "error": self.1, "message": self.2 }))).into_response()
    }
}

pub(super) fn unread(error: impl std::fmt::Display) -> Problem {
    Problem(StatusCode::SERVICE_UNAVAILABLE, "unavailable", error.to_string())
}

/// Returns the router for `/bot/dead` and `/bot/chat`.
pub fn router(operated: Operated) -> Router {
    Router::new()
        .route("/bot/dead", get(dead).post(resolve_dead_letter))
        .route("/bot/dead/retry", post(super::bulk_retry::retry))
        .route("/bot/chat", get(chat))
        .with_state(operated)
}

async fn dead(
    State(operated): State<Operated>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let OperatedBot { bot, group, prefix } = operated.bot()?;
    let asked = form_pairs(query.as_deref().unwrap_or_default());
    let after = asked.iter().find(|(name, _)| name == "after").map(|(_, key)| key.as_str());
    // `next` is `TICKET,REPLY`. A part is empty if its list has ended.
    let (ticket, reply) = match after.map(|after| after.split_once(',').unwrap_or(("", after))) {
        Some((ticket, reply)) => (ticket.parse().ok().map(TicketId), Some(reply)),
        None => (None, None),
    };
    let (mut query, mut letters) =
        (DeadLetterQuery { after: ticket, ..Default::default() }, Vec::new());
    if after.is_none() || ticket.is_some() {
        letters = bot.store().dead_letter_page(&query).await.map_err(unread)?;
    }
    query.after = letters.last().map(|letter| letter.ticket);
    if query.after.is_some()
        && bot.store().dead_letter_page(&query).await.map_err(unread)?.is_empty()
    {
        query.after = None;
    }
    let tickets: Vec<TicketId> = letters.iter().map(|letter| letter.ticket).collect();
    let causes = dead_causes::read(&*bot.store(), tickets).await.map_err(unread)?;
    let letters = letters.into_iter().map(|letter| {
        let mut shown = json!({
            "ticket": letter.ticket, "id": letter.record.id, "chat": letter.record.chat,
            "attempts": letter.record.attempts,
        });
        if let Some(cause) = causes.get(&letter.ticket) {
            (shown["at_ms"], shown["error"]) = (cause.at_ms.into(), cause.error.clone().into());
            shown["attempts"] = cause.attempts(letter.record.attempts).into();
        }
        shown
    });
    let (handle, mut replies, mut next) = (bot.handle(), Vec::new(), None);
    if reply != Some("") {
        let visited = handle.visit_undelivered(reply, |row, kept| {
            let (id, chat, why) = (&kept.id, kept.chat.to_string(), kept.reason());
            replies.push(json!({ "id": id, "chat": chat, "why": why, "at_ms": kept.at_ms }));
            next = (replies.len() == DEAD_REPLIES_MAX).then_some(row.key);
            next.is_none()
        });
        visited.await.map_err(unread)?;
    }
    let mut page = json!({ "messages": letters.collect::<Vec<_>>(), "replies": replies });
    if let Some(ticket) = query.after {
        next = Some(format!("{ticket},{}", next.unwrap_or_default()));
    }
    if let Some(next) = next {
        page["next"] = next.into();
    }
    let evictions = look(&**group, |machine| machine.evictions(prefix));
    if evictions.count > 0 {
        page["evicted"] = json!(evictions);
    }
    Ok(Json(page))
}

#[derive(Deserialize)]
struct Resolution {
    id: String,
    action: Action,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Action {
    Retry,
    Drop,
}

async fn resolve_dead_letter(
    State(operated): State<Operated>,
    body: Result<Json<Resolution>, axum::extract::rejection::JsonRejection>,
) -> Result<Json<Value>, Problem> {
    let OperatedBot { bot, .. } = operated.bot()?;
    let bad = |error: axum::extract::rejection::JsonRejection| {
        Problem(error.status(), "bad_request", error.body_text())
    };
    let Json(Resolution { id, action }) = body.map_err(bad)?;
    let retry = action == Action::Retry;
    if let Ok(ticket) = id.parse()
        && bot.store().settle_dead_letter(TicketId(ticket), retry).await.map_err(unread)?
    {
        bot.handle().services.prune_causes.notify_one();
        return Ok(Json(json!({ "done": true })));
    }
    let handle = bot.handle();
    let done = match retry {
        true => handle.redeliver(&id).await,
        false => handle.drop_undelivered(&id).await,
    };
    match done.map_err(unread)? {
        true => Ok(Json(json!({ "done": true }))),
        false => {
            let why = format!("no dead letter has the id {id:?}; GET /bot/dead lists them");
            Err(Problem(StatusCode::NOT_FOUND, "unknown_id", why))
        }
    }
}

async fn chat(
    State(operated): State<Operated>,
    RawQuery(query): RawQuery,
) -> Result<Json<Value>, Problem> {
    let OperatedBot { bot, group, prefix } = operated.bot()?;
    let asked = form_pairs(query.as_deref().unwrap_or_default());
    let named =
        |wanted: &str| asked.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let bad = |why: String| Problem(StatusCode::BAD_REQUEST, "bad_chat", why);
    let key = named("key")
        .ok_or_else(|| bad("missing `key` parameter; use /bot/chat?key=CHANNEL:CHAT".to_owned()))?;
    let chat: ChatKey = key.parse().map_err(|why: crate::types::NameError| bad(why.to_string()))?;
    let handle = bot.handle();
    let status = handle.chat_status(&chat).await.map_err(unread)?;
    let mut shown = serde_json::to_value(&status).map_err(unread)?;
    let (holder, waiting) = look(&**group, |machine| machine.turn_line(prefix, &status.chat));
    shown["turn"] = json!({ "holder": holder, "waiting": waiting });
    if named("all").is_some() {
        shown["kept"] = handle.export_within(&chat, EXPORTED_BYTES_MAX).await.map_err(unread)?;
    }
    Ok(Json(shown))
}
