//! Derives idempotency keys from values that are already committed, so that a call needs no commit before it starts.

use super::ledger::Host;
use super::record::Owner;
use crate::bot::error::BoxError;
use crate::store::row_kinds::{CALL_SALT, digest};
use crate::store::{CommitError, Consistency, Expect, Op};

/// Returns the key of a call. Changing this function would repeat the calls that are in flight during an upgrade.
pub(super) fn derive(salt: &str, owner: &Owner, name: &str, nth: u32) -> String {
    let owner = match owner {
        Owner::Message(ticket) => format!("message {ticket}"),
        Owner::Visit { conversation, entry, step } => {
            format!("visit {conversation} {entry} {step}")
        }
        Owner::Job { id, due_ms } => format!("job {id} {due_ms}"),
    };
    digest(&format!("{salt}\n{owner}\n{nth} {name}"))
}

/// Returns the namespace's random salt, followed by the restores that preceded the message being handled.
///
/// A message that was in the backup therefore keeps its keys. So does the occurrence of a job, which has no ticket.
pub(super) async fn salt(host: &dyn Host) -> Result<String, BoxError> {
    if let Some(salt) = host.ledger().salt.get() {
        return Ok(salt.clone());
    }
    let stored = stored_salt(host).await?;
    let (stored, ticket) = (String::from_utf8_lossy(&stored), host.first_ticket());
    let applies = |line: &&str| line.parse().ok().is_none_or(|floor: u64| floor < ticket);
    let salt = stored.lines().filter(applies).collect::<Vec<_>>().join(" ");
    Ok(host.ledger().salt.get_or_init(|| salt).clone())
}

/// Reads the salt's row. The first call in a namespace creates it.
async fn stored_salt(host: &dyn Host) -> Result<Vec<u8>, BoxError> {
    let (row, mut how) = (CALL_SALT.row(""), Consistency::Local);
    loop {
        if let Some(found) = host.store().read(&row, how).await? {
            return Ok(found.value);
        }
        let value = crate::env::uuid().to_string().into_bytes();
        let expect = Expect::Absent;
        let put = Op::Put { row: row.clone(), value: value.clone(), expect, ttl_ms: None };
        match host.store().commit(host.writer(), vec![put]).await {
            Ok(_) => return Ok(value),
            Err(CommitError::Superseded { .. }) => how = Consistency::Linearizable,
            Err(error) => return Err(error.into()),
        }
    }
}
