//! The operator's route that blocks and unblocks a chat.

use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use serde::Deserialize;
use serde_json::{Value, json};

use super::operate::{Operated, Problem, unread};
use crate::store::row_kinds::ACCESS;
use crate::store::{Authority, Expect, Op};
use crate::types::ChatKey;

pub(crate) fn router(operated: Operated) -> Router {
    Router::new().route("/bot/block", post(set)).with_state(operated)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    chat: ChatKey,
    blocked: bool,
}

async fn set(
    State(operated): State<Operated>,
    body: Result<Json<Change>, JsonRejection>,
) -> Result<Json<Value>, Problem> {
    let (bot, Json(Change { chat, blocked })) = (&operated.bot()?.bot, body?);
    if !bot.has_provider(&chat.channel) {
        let why = format!(
            "the bot has no provider {:?}; start the chat key with a provider's id",
            chat.channel
        );
        return Err(Problem(StatusCode::BAD_REQUEST, "bad_request", why));
    }
    let handle = bot.handle();
    let was_blocked = handle.services.chat_data(&chat).is_blocked().await.map_err(unread)?;
    if blocked {
        handle.block(&chat).await.map_err(unread)?;
    } else if was_blocked {
        // `allow` would also add the user to a private bot's allowlist.
        let delete = Op::Delete { row: ACCESS.of(&chat), expect: Expect::Any };
        bot.store().commit(Authority::Nobody, vec![delete]).await.map_err(unread)?;
    }
    Ok(Json(json!({ "blocked": blocked, "changed": blocked != was_blocked })))
}
