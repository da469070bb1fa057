//! The results of a run that a crash must not change, and how two of them differ.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::calls::{Call, Calls, are_equivalent};
use crate::content::Content;
use crate::provider::scripted::ScriptedProvider;
use crate::store::row_kinds::{CALLS, SHARED_STATE};
use crate::store::{Store, StoreError, Table};

/// The largest number of rows that one scan returns.
const PAGE: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct Observation {
    /// Every reply and stored value, by its description.
    values: BTreeMap<String, Value>,
    pub(super) texts: Vec<String>,
    pub(super) calls: Vec<Call>,
}

impl Observation {
    pub(super) async fn take(
        store: &dyn Store,
        platform: &ScriptedProvider,
        calls: &Calls,
    ) -> Result<Self, StoreError> {
        let (mut values, mut texts) = (BTreeMap::new(), Vec::new());
        for (chat, replies) in platform.replies() {
            for (number, reply) in (1..).zip(replies) {
                let is_plain = reply == Content::text(reply.text.clone());
                let value = if is_plain { json!(reply.text) } else { json!(reply) };
                values.insert(format!("reply {number} to {chat}"), value);
                texts.push(reply.text);
            }
        }
        for (chat, stored) in rows(store, Table::Checkpoint, "").await? {
            // The other fields are ids and counters, which a failover may change.
            let position = ["flow", "step", "state"].map(|field| stored[field].clone());
            values.insert(format!("the conversation of {chat}"), json!(position));
        }
        for (user, state) in rows(store, Table::User, "").await? {
            values.insert(format!("the user state of {user}"), state);
        }
        for (chat, state) in rows(store, Table::Chat, "").await? {
            if !chat.ends_with(CALLS.prefix()) {
                values.insert(format!("the chat state of {chat}"), state);
            }
        }
        for (name, state) in rows(store, Table::Kv, SHARED_STATE.prefix()).await? {
            values.insert(format!("the shared state {name:?}"), state);
        }
        let dead = store.dead_letter_summaries().await?.len();
        values.insert("the number of dead letters".to_owned(), json!(dead));
        Ok(Self { values, texts, calls: calls.made() })
    }

    /// Describes everything in which `found` differs from this observation.
    pub(super) fn difference(&self, found: &Self) -> Option<String> {
        let mut lines = Vec::new();
        let mut differs = |what: &str, expected: String, found: String| {
            lines.push(format!("  {what}\n    expected: {expected}\n    found:    {found}"));
        };
        if !are_equivalent(&self.calls, &found.calls) {
            let list = |calls: &[Call]| {
                format!("{:?}", calls.iter().map(|call| &call.what).collect::<Vec<_>>())
            };
            differs("the outside calls", list(&self.calls), list(&found.calls));
        }
        let show = |value: Option<&Value>| value.map_or("nothing".to_owned(), Value::to_string);
        for what in self.values.keys().chain(found.values.keys()).collect::<BTreeSet<_>>() {
            let (expected, found) = (self.values.get(what), found.values.get(what));
            if expected != found {
                differs(what, show(expected), show(found));
            }
        }
        (!lines.is_empty())
            .then(|| format!("this run differs from the undisturbed run in:\n{}", lines.join("\n")))
    }
}

/// Returns the rows whose keys start with `prefix`, without that prefix.
async fn rows(
    store: &dyn Store,
    table: Table,
    prefix: &str,
) -> Result<Vec<(String, Value)>, StoreError> {
    let (mut found, mut after) = (Vec::new(), None::<String>);
    loop {
        let page = store.scan(table, after.as_deref(), PAGE).await?;
        let Some((last, _)) = page.last() else { return Ok(found) };
        after = Some(last.key.clone());
        for (key, row) in &page {
            if let Some(name) = key.key.strip_prefix(prefix) {
                let value = serde_json::from_slice(&row.value);
                found.push((name.to_owned(), value.unwrap_or_else(|_| json!(row.value))));
            }
        }
    }
}
