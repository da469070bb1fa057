//! The entries that a bot's author adds to a chat's history.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The size of one text or entry of the history.
pub(crate) const ENTRY_BYTES_MAX: usize = 64 * 1024;
/// JSON that is nested more than 128 levels deep cannot be read again, and the row adds some levels.
const DEPTH_MAX: usize = 100;

/// An entry in a chat's history that the user does not see. Add one with
/// [`Ctx::add_to_history`](crate::Ctx::add_to_history).
///
/// Botmesh does not interpret `data`, so it can have the form that your model's API expects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HistoryEntry {
    /// A model's request to call a tool.
    ToolCall {
        /// The id that connects the call to its result.
        id: String,
        /// The tool's name and arguments.
        data: Value,
    },
    /// The result of a tool call. The history retains it only while it has the call.
    ToolResult {
        /// The id of the call.
        id: String,
        /// The tool's output.
        data: Value,
    },
    /// Any other information, such as a summary.
    Note {
        /// The information.
        data: Value,
    },
}

impl HistoryEntry {
    /// Creates a [`HistoryEntry::ToolCall`].
    pub fn tool_call(id: impl Into<String>, data: impl Into<Value>) -> Self {
        Self::ToolCall { id: id.into(), data: data.into() }
    }

    /// Creates a [`HistoryEntry::ToolResult`].
    pub fn tool_result(id: impl Into<String>, data: impl Into<Value>) -> Self {
        Self::ToolResult { id: id.into(), data: data.into() }
    }

    /// Creates a [`HistoryEntry::Note`].
    pub fn note(data: impl Into<Value>) -> Self {
        Self::Note { data: data.into() }
    }

    /// Returns the entry's data.
    pub fn data(&self) -> &Value {
        let (Self::ToolCall { data, .. } | Self::ToolResult { data, .. } | Self::Note { data }) =
            self;
        data
    }

    pub(crate) fn bytes(&self) -> usize {
        serde_json::to_vec(self).map_or(0, |json| json.len())
    }

    /// Returns the reason if the entry cannot be stored.
    pub(crate) fn check(&self) -> Result<(), String> {
        if !is_within(self.data(), DEPTH_MAX) {
            return Err(format!("it is nested more than {DEPTH_MAX} levels deep; flatten it"));
        }
        match self.bytes() {
            bytes if bytes > ENTRY_BYTES_MAX => Err(format!(
                "it is {bytes} bytes as JSON, but the limit is {ENTRY_BYTES_MAX}; shorten it"
            )),
            _ => Ok(()),
        }
    }
}

fn is_within(value: &Value, depth: usize) -> bool {
    match value {
        Value::Array(items) => depth > 0 && items.iter().all(|one| is_within(one, depth - 1)),
        Value::Object(fields) => depth > 0 && fields.values().all(|one| is_within(one, depth - 1)),
        _ => true,
    }
}
