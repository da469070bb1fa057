//! Stores the failures that a persistent step has acted on, so that a crash does not change its branch (guarantee CH7).
//!
//! The runtime cannot see a `catch`. A failure counts as handled once the step commits anything after it, and is
//! withdrawn if the step then fails with it. If another call came in between, as in a `finally`, the failure is final.

use parking_lot::Mutex;

use super::ledger::{self, Host};
use super::record::{Outcome, Record};
use super::tally::Tally;
use crate::bot::error::Result;

/// Stores the run's failures. Fails if a concurrent call is writing, because that call may be suspended.
pub(crate) async fn store(host: &dyn Host, tally: &Mutex<Tally>) -> Result {
    let failures = tally.lock().failures.clone();
    if failures.is_empty() {
        return Ok(());
    }
    let _writing = host.ledger().writing.try_lock()?;
    rewrite(host, |records| {
        records.retain(|old| !failures.contains(old));
        records.extend_from_slice(&failures);
    })
    .await?;
    tally.lock().failures.retain(|old| !failures.contains(old));
    Ok(())
}

/// Lets the next attempt repeat the call at `position` whose failure has ended the step with `error`. Returns `false`
/// if it must not, because a later call may have undone what that call needs.
pub(crate) async fn withdraw(
    host: &dyn Host,
    tally: &Mutex<Tally>,
    position: u32,
    error: &str,
) -> Result<bool> {
    let words = |text: &str| text.split_whitespace().collect::<String>();
    let has_escaped = |old: &Record| match &old.outcome {
        Outcome::Failed { why } => {
            let source = old.error.as_ref().and_then(|failure| failure.source_message());
            words(error).contains(&words(source.unwrap_or(why)))
        }
        _ => false,
    };
    let escaped = {
        let (copy, tally) = (host.ledger().copy.lock(), tally.lock());
        let mut own = copy
            .records
            .iter()
            .filter(|old| old.after == Some(position) && tally.used.contains(&old.id));
        // A later failure with the same text is the one that has escaped.
        let last = own
            .rfind(|old| has_escaped(old))
            .filter(|old| tally.failures.iter().all(|later| later.outcome != old.outcome));
        last.map(|old| old.id)
    };
    let Some(escaped) = escaped else { return Ok(true) };
    if tally.lock().compensated_at == Some(position) {
        return Ok(false);
    }
    let _writing = host.ledger().writing.try_lock()?;
    let remove = |records: &mut Vec<Record>| {
        let later = records.iter_mut().skip_while(|old| old.id != escaped);
        later.for_each(|old| old.is_optional = true);
        records.retain(|old| old.id != escaped);
    };
    rewrite(host, remove).await.map(|()| true)
}

async fn rewrite(host: &dyn Host, change: impl FnOnce(&mut Vec<Record>)) -> Result {
    ledger::load_intact(host).await?;
    let mut records = host.ledger().copy.lock().records.clone();
    change(&mut records);
    Ok(ledger::replace(host, records, Vec::new(), |ops| host.store().commit(host.writer(), ops))
        .await?)
}
