//! The access rules, first contacts, handoffs and reminders of a turn's chat.

use std::time::SystemTime;

use super::scope::Scope;
use super::state::TurnRun;
use crate::bot::admin::PeopleError;
use crate::bot::error::RuntimeError;
use crate::bot::handle::{BotHandle, PostError};
use crate::bot::outreach::reminders;
use crate::bot::people::access::{self, Judged, Listed};
use crate::bot::route::Routed;
use crate::content::Content;
use crate::store::row_kinds::{FIRST_CONTACTS, HANDOFFS};
use crate::store::{Consistency, Expect, Op};

impl Scope {
    /// Gives the chat to a person, with the commit that ends the turn: what fails before has not done it.
    pub(crate) async fn give_to_person(&self) -> Result<(), PeopleError> {
        if !self.services().people.person {
            return Err(PeopleError::Off { add: ".on(Route::WithPerson, ..)" });
        }
        Ok(self.handoff().hand_off().await?)
    }

    /// Sets a reminder of this chat, or cancels it, under the turn.
    pub(crate) async fn set_reminder(
        &self,
        key: &str,
        what: Option<(SystemTime, Content)>,
    ) -> Result<(), PostError> {
        let handle = BotHandle { services: self.services().clone() };
        let reminder = match what {
            None => None,
            Some((at, content)) => {
                let content = handle.prepared(self.chat(), content).await?;
                Some((reminders::due_ms(at), content))
            }
        };
        reminders::set(&handle, self.authority(), (key, self.chat()), reminder).await.map(drop)
    }
}

/// Whether nobody has written here before this message. Noted with the message's id, so that it is
/// the first one at each attempt.
pub(super) async fn is_first_contact(run: &TurnRun) -> Result<bool, RuntimeError> {
    if !run.runtime.routes.ask_for_first_contact() {
        return Ok(false);
    }
    let row = FIRST_CONTACTS.of(run.scope.chat());
    if let Some(known) = run.scope.read(&row, Consistency::Linearizable).await? {
        return Ok(known == run.scope.message().id.as_bytes());
    }
    let value = run.scope.message().id.clone().into_bytes();
    let note = Op::Put { row, value, expect: Expect::Absent, ttl_ms: None };
    let noted = run.runtime.store.commit(run.scope.authority(), vec![note]).await;
    noted.map_err(|source| run.scope.commit_error(source))?;
    Ok(true)
}

/// Whether this person may talk to the bot now. One who may not is told so, where there is a text for it.
pub(super) async fn is_admitted(run: &TurnRun) -> Result<bool, RuntimeError> {
    let Some(gate) = &run.runtime.gate else { return Ok(true) };
    let listed = run.scope.read(&access::row(run.scope.chat()), Consistency::Local).await?;
    let listed = listed.and_then(|listed| Listed::read(&listed));
    // A message counts once, however often it is tried.
    let now = run.is_first_run.then(|| run.runtime.clock.now());
    let judged = gate.judge(run.scope.chat(), listed, now);
    let told = match judged {
        Judged::Admitted => return Ok(true),
        Judged::Refused => &gate.access.on_refusal,
        Judged::Limited { first: true } => &gate.access.on_limit,
        Judged::Limited { first: false } => &None,
    };
    tracing::debug!(chat = %run.scope.chat(), ?judged, "message dropped by the access rules");
    if let Some(told) = told {
        Box::pin(run.scope.notify("access", told.clone())).await?;
    }
    Ok(false)
}

/// Who gets what is said in this chat while a person talks there.
pub(super) async fn with_person(run: &TurnRun) -> Result<Option<&Routed>, RuntimeError> {
    let Some(routed) = run.runtime.routes.with_person() else { return Ok(None) };
    let taken = run.scope.read(&HANDOFFS.of(run.scope.chat()), Consistency::Local).await?;
    Ok(taken.map(|_| routed))
}
