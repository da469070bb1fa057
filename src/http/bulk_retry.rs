//! `POST /bot/dead/retry`: retries one page of dead letters (guarantees OU4, OU5).

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::extract::rejection::JsonRejection;
use axum::http::StatusCode;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::operate::{Operated, OperatedBot, Problem, unread};
use crate::bot::calls::open_calls::OpenCalls;
use crate::bot::services::dead_causes;
use crate::machine::calls::first_ticket;
use crate::store::dead_letters::Letters;
use crate::store::{DeadLetter, DeadLetterQuery, Store, StoreError};
use crate::types::{ChatKey, TicketId};

/// Many services forget an idempotency key after 24 hours.
const KEY_LIFETIME_MS: u64 = 23 * 3_600_000;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Selection {
    chat: Option<String>,
    since_ms: Option<u64>,
    dry_run: bool,
    next: Option<Cursor>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Cursor {
    after: TicketId,
    /// The newest letter at the start. A letter that fails again gets a higher ticket, and so is retried only once.
    until: TicketId,
}

#[derive(Default, Serialize)]
pub(super) struct Page {
    retried: Vec<Listed>,
    skipped: Vec<Listed>,
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<Cursor>,
}

#[derive(Serialize)]
struct Listed {
    ticket: TicketId,
    chat: String,
    at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    why: Option<&'static str>,
}

pub(super) async fn retry(
    State(operated): State<Operated>,
    body: Result<Json<Selection>, JsonRejection>,
) -> Result<Json<Page>, Problem> {
    let OperatedBot { bot, .. } = operated.bot()?;
    let Json(selection) =
        body.map_err(|error| Problem(error.status(), "bad_request", error.body_text()))?;
    let chat = selection.chat.as_deref().map(str::parse::<ChatKey>).transpose();
    let chat = chat.map_err(|why| Problem(StatusCode::BAD_REQUEST, "bad_chat", why.to_string()))?;
    let store = bot.store();
    let page = select(&*store, chat.as_ref(), &selection).await.map_err(unread)?;
    if !selection.dry_run {
        let mut chats: BTreeMap<&str, Vec<TicketId>> = BTreeMap::new();
        for letter in &page.retried {
            chats.entry(&letter.chat).or_default().push(letter.ticket);
        }
        let results = join_all(chats.into_values().map(|tickets| requeue(&*store, tickets))).await;
        bot.handle().services.prune_causes.notify_one();
        results.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(Json(page))
}

/// Queues one chat's letters. It stops at an error, so that no letter overtakes another.
async fn requeue(store: &dyn Store, tickets: Vec<TicketId>) -> Result<(), Problem> {
    for ticket in tickets {
        store.settle_dead_letter(ticket, true).await.map_err(|error| {
            unread(format!(
                "failed to retry the dead letter {ticket}: {error}; run the retry again to continue"
            ))
        })?;
    }
    Ok(())
}

async fn newest(store: &dyn Store, chat: Option<&ChatKey>) -> Result<TicketId, StoreError> {
    let (mut letters, mut newest) = (Letters::new(chat, false), TicketId(0));
    while let Some(page) = letters.next_page(store).await? {
        newest = page.last().map_or(newest, |letter| letter.ticket);
    }
    Ok(newest)
}

async fn select(
    store: &dyn Store,
    chat: Option<&ChatKey>,
    selection: &Selection,
) -> Result<Page, StoreError> {
    let (after, until) = match selection.next {
        Some(Cursor { after, until }) => (Some(after), until),
        None => (None, newest(store, chat).await?),
    };
    let query = DeadLetterQuery { chat: chat.map(ChatKey::canonical), after, with_bodies: true };
    let mut letters = store.dead_letter_page(&query).await?;
    let last = letters.last().map(|letter| letter.ticket).filter(|last| *last < until);
    let mut page = Page { next: last.map(|after| Cursor { after, until }), ..Page::default() };
    letters.retain(|letter| letter.ticket <= until);
    let tickets: Vec<TicketId> = letters.iter().map(|letter| letter.ticket).collect();
    let causes = dead_causes::read(store, tickets).await?;
    for letter in letters {
        let at_ms = causes.get(&letter.ticket).map(|cause| cause.at_ms);
        let why = match (at_ms, selection.since_ms) {
            (Some(at_ms), Some(since_ms)) if at_ms < since_ms => continue,
            (None, Some(_)) => Some("the time of its failure is unknown"),
            _ => risk(store, &letter, at_ms).await?,
        };
        let list = if why.is_some() { &mut page.skipped } else { &mut page.retried };
        list.push(Listed { ticket: letter.ticket, chat: letter.record.chat, at_ms, why });
    }
    Ok(page)
}

/// Returns the reason that a retry could repeat an effect. `at_ms` is the time of the letter's failure.
async fn risk(
    store: &dyn Store,
    letter: &DeadLetter,
    at_ms: Option<u64>,
) -> Result<Option<&'static str>, StoreError> {
    let first = first_ticket(&letter.record.body).unwrap_or(letter.ticket);
    let calls = OpenCalls::read(store, first.0).await?;
    let is_old = |at_ms: u64| store.now_ms().saturating_sub(at_ms) > KEY_LIFETIME_MS;
    if calls.since_ms.into_values().any(is_old) {
        return Ok(Some("it has an unfinished call that is older than 23 hours"));
    }
    let is_unknown = calls.complete_for != Some(letter.ticket.0) && at_ms.is_none_or(is_old);
    Ok(is_unknown.then_some("it may have an unfinished call that is older than 23 hours"))
}
