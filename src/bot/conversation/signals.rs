//! Gives pending signals to the waits of a step.

use serde::de::DeserializeOwned;

use super::core::Core;
use super::log::Signal;
use crate::bot::error::SignalError;

/// The longest name of a signal, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Checks that a signal's name is valid.
pub(crate) fn check_signal_name(name: &str) -> Result<(), SignalError> {
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    Err(SignalError::Invalid {
        name: name.chars().take(NAME_BYTES_MAX).collect(),
        why: format!("the name must have 1 to {NAME_BYTES_MAX} bytes and no control characters"),
    })
}

/// Checks that the step can wait for the signal `name`.
pub(super) fn check_wait(core: &Core, name: &str) -> Result<(), SignalError> {
    check_signal_name(name)?;
    if core.is_logged() { Ok(()) } else { Err(SignalError::Unsupported { name: name.to_owned() }) }
}

/// Takes the oldest pending signal with one of these names that is a `T`, and discards the older ones that are not.
pub(super) fn take_signal<T: DeserializeOwned>(
    core: &Core,
    names: &[String],
) -> Option<(T, Signal)> {
    let scope = core.scope().ok()?;
    loop {
        let signal = core.with_signals(|pending| {
            Some(pending.remove(pending.iter().position(|signal| names.contains(&signal.name))?))
        })?;
        match T::deserialize(&signal.value) {
            Ok(value) => {
                scope.signal_taken(&signal.id, None);
                core.calls.signaled(&signal.id);
                return Some((value, signal));
            }
            Err(error) => {
                scope.signal_taken(
                    &signal.id,
                    Some(SignalError::wrong_type::<T>(&signal.name, &error)),
                );
            }
        }
    }
}
