//! The operator's routes for conversations and leftovers. They return user data, and require the cluster secret.

use std::time::Duration;

use axum::extract::rejection::{JsonRejection, QueryRejection};
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::operate::{Operated, Problem, unread};
use crate::bot::admin::{conversations, copy};
use crate::bot::conversation::checkpoint::{Checkpoint, Hold};
use crate::bot::conversation::log::Signal;
use crate::bot::conversation::operator::{Action, Command, CommandResult, Leftover, StartedCall};
use crate::bot::conversation::position::first_id;
use crate::store::row_kinds::LEFTOVERS;
use crate::store::{Authority, Consistency, Expect, Op};
use crate::types::ChatKey;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn router(operated: Operated) -> Router {
    Router::new()
        .route("/bot/conversations", get(list).post(command))
        .route("/bot/conversations/rows", get(rows))
        .route("/bot/leftovers", get(leftovers).post(dismiss))
        .with_state(operated)
}

impl From<QueryRejection> for Problem {
    fn from(error: QueryRejection) -> Self {
        Self(error.status(), "bad_request", error.body_text())
    }
}

impl From<JsonRejection> for Problem {
    fn from(error: JsonRejection) -> Self {
        Self(error.status(), "bad_request", error.body_text())
    }
}

#[derive(Deserialize)]
struct Filter {
    name: Option<String>,
    chat: Option<ChatKey>,
    #[serde(default)]
    held: bool,
    after: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedConversation {
    pub(crate) chat: ChatKey,
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) step: String,
    pub(crate) held: Option<Box<Hold>>,
}

async fn list(
    State(operated): State<Operated>,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Result<Json<Value>, Problem> {
    let (store, Query(Filter { name, chat, held, after })) = (operated.bot()?.bot.store(), filter?);
    let page = match chat {
        Some(chat) => conversations::read(&*store, &chat, Consistency::Linearizable)
            .await
            .map(|found| (Vec::from_iter(found.map(|stored| (chat, stored))), None)),
        None if held => conversations::held(&*store, after.as_deref()).await,
        None => conversations::open(&*store, after.as_deref()).await,
    };
    let (mut found, next) = page.map_err(unread)?;
    found.retain(|(_, stored)| {
        name.as_ref().is_none_or(|name| name == stored.name()) && (!held || stored.held.is_some())
    });
    let listed = |(chat, stored): (ChatKey, Checkpoint)| ListedConversation {
        chat,
        id: first_id(&stored.conversation).to_owned(),
        name: stored.name().to_owned(),
        step: stored.step,
        held: stored.held,
    };
    let found: Vec<_> = found.into_iter().map(listed).collect();
    Ok(Json(json!({ "conversations": found, "next": next })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CommandRequest {
    chat: ChatKey,
    id: String,
    action: Requested,
    #[serde(default)]
    confirm: bool,
}

/// Omits [`Action::Check`], which must run only on a copy.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Requested {
    End,
    Restart,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "result", rename_all = "snake_case")]
pub(crate) enum CommandResponse {
    Done,
    Gone,
    NeedsConfirmation { calls: Vec<StartedCall>, signals: Vec<Signal> },
    NoResult,
    Failed { why: String },
}

async fn command(
    State(operated): State<Operated>,
    body: Result<Json<CommandRequest>, JsonRejection>,
) -> Result<Json<CommandResponse>, Problem> {
    let Json(CommandRequest { chat, id, action, confirm }) = body?;
    let action = match action {
        Requested::End => Action::End,
        Requested::Restart => Action::Restart { is_confirmed: confirm },
    };
    let (store, command) = (operated.bot()?.bot.store(), Command { conversation: id, action });
    let result = conversations::execute(&*store, &chat, &command, COMMAND_TIMEOUT).await;
    Ok(Json(match result.map_err(unread)? {
        None => CommandResponse::NoResult,
        Some(CommandResult::Done) => CommandResponse::Done,
        Some(CommandResult::Gone) => CommandResponse::Gone,
        Some(CommandResult::NeedsConfirmation) => {
            let stored = conversations::read(&*store, &chat, Consistency::Local).await;
            let Some(stored) = stored.map_err(unread)? else {
                return Ok(Json(CommandResponse::Gone));
            };
            let found = conversations::calls_and_signals(&*store, &chat, stored).await;
            let (calls, signals) = found.map_err(unread)?;
            CommandResponse::NeedsConfirmation { calls, signals }
        }
        Some(CommandResult::Failed(why)) => CommandResponse::Failed { why },
        Some(other) => CommandResponse::Failed { why: format!("unexpected result {other:?}") },
    }))
}

/// Returns a chat's rows or, without a chat, the data that all chats share.
async fn rows(
    State(operated): State<Operated>,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Result<Json<Value>, Problem> {
    let (services, Query(filter)) = (operated.bot()?.bot.handle().services, filter?);
    if let Some(chat) = filter.chat {
        let rows = copy::of_chat(&*services.store, &chat).await.map_err(unread)?;
        return Ok(Json(json!({ "rows": rows })));
    }
    let (rows, next) =
        copy::shared(&*services.store, filter.after.as_deref()).await.map_err(unread)?;
    let providers = Vec::from_iter(services.providers.keys());
    Ok(Json(json!({ "rows": rows, "providers": providers, "next": next })))
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ListedLeftover {
    pub(crate) id: String,
    #[serde(flatten)]
    pub(crate) leftover: Leftover,
}

async fn leftovers(
    State(operated): State<Operated>,
    filter: Result<Query<Filter>, QueryRejection>,
) -> Result<Json<Value>, Problem> {
    let (store, Query(filter)) = (operated.bot()?.bot.store(), filter?);
    let page = conversations::leftovers(&*store, filter.chat.as_ref(), filter.after.as_deref());
    let (found, next) = page.await.map_err(unread)?;
    let found: Vec<_> =
        found.into_iter().map(|(id, leftover)| ListedLeftover { id, leftover }).collect();
    Ok(Json(json!({ "leftovers": found, "next": next })))
}

#[derive(Deserialize)]
struct Dismissal {
    dismiss: String,
}

async fn dismiss(
    State(operated): State<Operated>,
    body: Result<Json<Dismissal>, JsonRejection>,
) -> Result<Json<Value>, Problem> {
    let (store, Json(Dismissal { dismiss: id })) = (operated.bot()?.bot.store(), body?);
    let row = LEFTOVERS.row(&id);
    if store.read(&row, Consistency::Linearizable).await.map_err(unread)?.is_none() {
        let why = format!("no leftover has the id {id:?}; `conversation leftovers` lists them");
        return Err(Problem(StatusCode::NOT_FOUND, "unknown_id", why));
    }
    let delete = Op::Delete { row, expect: Expect::Any };
    store.commit(Authority::Nobody, vec![delete]).await.map_err(unread)?;
    Ok(Json(json!({ "done": true })))
}
