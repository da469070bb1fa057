//! Records a call's error so that a replay can rebuild it (guarantees CH7 to CH9).

use std::error::Error;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::CallError;
use crate::bot::error::BoxError;

/// The size of an error's data, as JSON.
pub(crate) const DATA_BYTES_MAX: usize = 4 * 1024;

/// A recorded error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
#[serde(default)]
pub(crate) struct Failure {
    pub(crate) message: String,
    pub(crate) data: Value,
    /// Whether `data` is enough to rebuild an error of the original type.
    pub(crate) is_exact: bool,
    pub(crate) effect: Effect,
}

/// The effect of a failed call on its service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Effect {
    /// The call may have succeeded, so its retry has the same key.
    #[default]
    Unknown,
    /// The author has declared the failure definite, so the next call has a new key.
    Nothing,
    /// The call returned a result that cannot be stored. It never runs again.
    Complete,
}

/// Converts one type of error to a [`Failure`] and back.
#[derive(Clone, Copy)]
pub(crate) struct ErrorType {
    pub(super) record: fn(&BoxError) -> Option<Failure>,
    pub(super) rebuild: fn(&Failure) -> Option<BoxError>,
}

impl ErrorType {
    /// An error that a handler in another process has already described.
    pub(crate) const REMOTE: Self = Self {
        record: |error| error.downcast_ref().cloned(),
        rebuild: |failure| Some(failure.clone().into()),
    };

    pub(crate) const UNSTORABLE: Self = Self {
        record: |error| {
            let data = match error.downcast_ref()? {
                CallError::InvalidResult { name, why } => json!([name, why]),
                CallError::TooLarge { name, bytes, max } => json!([name, bytes, max]),
                _ => return None,
            };
            Some(Failure {
                message: error.to_string(),
                data,
                is_exact: true,
                effect: Effect::Complete,
            })
        },
        rebuild: |failure| {
            let data = (failure.effect == Effect::Complete).then_some(&failure.data)?;
            let invalid = |(name, why)| CallError::InvalidResult { name, why };
            let large = |(name, bytes, max)| CallError::TooLarge { name, bytes, max };
            let error = Deserialize::deserialize(data).map(invalid);
            Some(error.or_else(|_| Deserialize::deserialize(data).map(large)).ok()?.into())
        },
    };

    pub(super) fn declared<E, const IS_DEFINITE: bool>() -> Self
    where
        E: Error + Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        Self {
            record: |error| {
                let fields = serde_json::to_value(error.downcast_ref::<E>()?).ok();
                let fields = fields.filter(|fields| fields.to_string().len() <= DATA_BYTES_MAX);
                Some(Failure {
                    message: crate::types::excerpt(error.to_string()),
                    is_exact: fields.is_some(),
                    data: fields.map(|fields| json!({ type_name::<E>(): fields })).into(),
                    effect: if IS_DEFINITE { Effect::Nothing } else { Effect::Unknown },
                })
            },
            rebuild: |failure| {
                Some(E::deserialize(failure.data.get(type_name::<E>())?).ok()?.into())
            },
        }
    }
}

/// Returns a type's name without module paths, because they change with refactorings and compiler versions.
pub(super) fn type_name<T>() -> String {
    let mut short = String::new();
    for part in std::any::type_name::<T>().split("::") {
        let path = short.trim_end_matches(|c: char| c.is_alphanumeric() || "_{}".contains(c));
        short.truncate(path.len());
        short.push_str(part);
    }
    short
}
