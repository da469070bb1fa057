//! Pairs a handler's read of a shared value with the swap that follows it.

use serde_json::Value;

use super::host::Host;
use super::wire::field::is_same;
use super::wire::op::Shared;
use crate::bot::Result;
use crate::bot::update_queue::Offer;
use crate::bot::user_state::swap::Swap;

/// The previous operation of a request, if the next one may continue it.
pub(super) enum Previous {
    /// A swap did not match, so a read of that name is probably part of a retry loop.
    Mismatch(String),
    Read {
        name: String,
        offer: Option<Offer>,
        is_tentative: bool,
    },
}

/// Executes an operation. Returns its result, and the state for the next operation.
pub(super) async fn execute(
    host: &mut Host<'_>,
    op: Shared,
    previous: Option<Previous>,
) -> Result<(Value, Option<Previous>)> {
    match op {
        Shared::Get { name, is_update } => {
            let is_retry =
                previous.is_some_and(|old| matches!(old, Previous::Mismatch(old) if old == name));
            get(host, name, is_update, is_retry).await.map(|(value, read)| (value, Some(read)))
        }
        Shared::Swap { name, expected, value, is_update } => {
            let read = previous.and_then(|previous| match previous {
                Previous::Read { name: old, offer, is_tentative } if old == name => {
                    Some((offer, is_tentative))
                }
                _ => None,
            });
            if is_update && read.is_none() {
                return Ok((false.into(), None));
            }
            let (offer, is_tentative) = read.unwrap_or_default();
            if value.is_none() && !is_tentative {
                return Ok((true.into(), None));
            }
            let swap = Swap { expected, value, is_same, offer, is_tentative };
            let matches = host.shared(&name)?.swap(swap).await?;
            Ok((matches.into(), (!matches).then_some(Previous::Mismatch(name))))
        }
    }
}

async fn get(
    host: &mut Host<'_>,
    name: String,
    is_update: bool,
    is_retry: bool,
) -> Result<(Value, Previous)> {
    let shared = host.shared(&name)?;
    if is_update && let Some((value, offer)) = shared.read_tentatively().await? {
        return Ok((value, Previous::Read { name, offer: Some(offer), is_tentative: true }));
    }
    let mut offer = None;
    let (call_name, reserved) = (shared.read_name().to_owned(), &mut offer);
    let call = move |_| async move {
        if !is_update && !is_retry {
            return Ok(shared.get().await?);
        }
        let (value, offer) = shared.reserve().await?;
        *reserved = Some(offer);
        Ok(value)
    };
    // A retry must read the same value, or it would not repeat the same swaps.
    let value = host.once(call_name, call).await?;
    Ok((value, Previous::Read { name, offer, is_tentative: false }))
}
