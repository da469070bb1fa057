//! Derives idempotency keys from values that are already committed, so that every attempt has the same key.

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
    Ok(host.ledger().salt.get_or_init(|| salt_for(&stored, host.first_ticket())).clone())
}

fn salt_for(stored: &[u8], ticket: u64) -> String {
    let applies = |line: &&str| line.parse().ok().is_none_or(|floor: u64| floor < ticket);
    String::from_utf8_lossy(stored).lines().filter(applies).collect::<Vec<_>>().join(" ")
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::calls::SALT_ROW;
    use crate::machine::{Limits, Machine, RowKey, Table};
    use crate::types::Prefix;

    #[test]
    fn dc2_keys_do_not_change_between_releases() {
        let owner = Owner::Visit { conversation: "m1.7".into(), entry: 2, step: "pay".into() };
        assert_eq!(derive("salt", &owner, "charge", 0), "156d12645d4373b5e05f180d5eb812fd");
    }

    #[test]
    fn dc2_a_restore_changes_the_keys_of_later_messages_only() {
        let prefix = Prefix::new("p").unwrap();
        let row = RowKey { table: Table::Kv, prefix, key: SALT_ROW.to_owned() };
        let restored = |floor| {
            let mut machine = Machine::new(Limits::default());
            machine.intern(&row.prefix).unwrap();
            machine.put_row(&row, b"random", None, &mut Vec::new());
            machine.continue_above(floor);
            machine.row(&row).unwrap().value
        };
        let (one, other) = (restored(1_000), restored(2_000));
        assert_eq!([salt_for(&one, 7), salt_for(&other, 7)], ["random"; 2]);
        assert_eq!(
            [salt_for(&one, 2_001), salt_for(&other, 2_001)],
            ["random 1000", "random 2000"]
        );
    }
}
