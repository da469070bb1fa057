//! Records a call's error so that a replay can rebuild it (guarantees CH7 to CH9).

use std::error::Error;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::error::CallError;
use crate::bot::error::{BoxError, StreamError};

/// The size of an error's data, as JSON.
pub(crate) const DATA_BYTES_MAX: usize = 4 * 1024;
/// The part of a message that identifies its error, even if a wrapper has truncated it.
const MATCHED_CHARS_MAX: usize = 200;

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
    /// The variant and the partial text of a [`StreamError`]. The other fields then describe its source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stream: Option<Box<(StreamFault, String)>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StreamFault {
    Failed,
    Stalled(Duration),
    TimedOut(Duration),
    TooLong(usize),
    Empty,
}

impl Failure {
    /// Returns `None` if the error is neither a [`StreamError`] nor one of `types`.
    pub(super) fn record(error: &BoxError, types: &[ErrorType]) -> Option<Self> {
        let known = |error| types.iter().find_map(|one| (one.record)(error));
        let text_of = |error: &BoxError| Self {
            message: crate::types::excerpt(error.to_string()),
            ..Self::default()
        };
        let Some(stream) = error.downcast_ref::<StreamError>() else { return known(error) };
        let mut failure = Self { is_exact: true, ..text_of(error) };
        let (fault, partial) = match stream {
            StreamError::Failed { partial, source, .. } => {
                let described = known(source).or_else(|| source.downcast_ref().cloned());
                failure = described.unwrap_or_else(|| text_of(source));
                (StreamFault::Failed, partial.as_str())
            }
            StreamError::Stalled { partial, limit, .. } => {
                (StreamFault::Stalled(*limit), &**partial)
            }
            StreamError::TimedOut { partial, limit, .. } => {
                (StreamFault::TimedOut(*limit), &**partial)
            }
            StreamError::TooLong { partial, max, .. } => (StreamFault::TooLong(*max), &**partial),
            StreamError::Empty { .. } => (StreamFault::Empty, ""),
        };
        let end = (0..=DATA_BYTES_MAX).rfind(|end| partial.is_char_boundary(*end)).unwrap_or(0);
        Some(Self {
            is_exact: failure.is_exact && end == partial.len(),
            effect: Effect::Unknown,
            stream: Some(Box::new((fault, partial[..end].to_owned()))),
            ..failure
        })
    }

    pub(super) fn rebuild(&self, name: &str, types: &[ErrorType]) -> Option<BoxError> {
        let known = types.iter().find_map(|one| (one.rebuild)(self));
        let Some((fault, partial)) = self.stream.as_deref().cloned() else { return known };
        let (name, source) = (name.to_owned(), known.unwrap_or_else(|| self.clone().into()));
        Some(Box::new(match fault {
            StreamFault::Failed => StreamError::Failed { name, partial, source },
            StreamFault::Stalled(limit) => StreamError::Stalled { name, partial, limit },
            StreamFault::TimedOut(limit) => StreamError::TimedOut { name, partial, limit },
            StreamFault::TooLong(max) => StreamError::TooLong { name, partial, max },
            StreamFault::Empty => StreamError::Empty { name },
        }))
    }

    /// Returns the start of the error that a stream has yielded. An SDK raises that error without a wrapper.
    pub(super) fn source_message(&self) -> Option<&str> {
        let end = self
            .message
            .char_indices()
            .nth(MATCHED_CHARS_MAX)
            .map_or(self.message.len(), |(end, _)| end);
        (self.stream.is_some() && end > 0).then(|| &self.message[..end])
    }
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
    record: fn(&BoxError) -> Option<Failure>,
    rebuild: fn(&Failure) -> Option<BoxError>,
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
                stream: None,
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

    pub(crate) fn declared<E, const IS_DEFINITE: bool>() -> Self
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
                    stream: None,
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
