//! Files that users sent.

use bytes::Bytes;
use serde_json::{Value, json};

use super::account::Telegram;
use super::api::{BotApiError, PATIENCE};
use crate::content::File;
use crate::provider::FileError;

/// The largest file that Telegram gives to bots.
const BYTES_MAX: u64 = 20 << 20;

impl Telegram {
    pub(crate) async fn load(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError> {
        let large = |max: u64| FileError::TooLarge { max: max.min(BYTES_MAX) };
        if file.size.is_some_and(|size| size > bytes_max) {
            return Err(large(bytes_max));
        }
        let found = self.call("getFile", &json!({ "file_id": file.id }), PATIENCE).await;
        let found = found.map_err(|fault| match fault {
            BotApiError::Said { said, .. } if said.contains("too big") => large(BYTES_MAX),
            BotApiError::Said { code: code @ (400 | 404), said, .. } => {
                FileError::Gone { why: format!("{code}: {said}") }
            }
            fault => FileError::Unavailable { why: fault.to_string() },
        })?;
        let Some(path) = found.get("file_path").and_then(Value::as_str) else {
            return Err(FileError::Gone { why: "Telegram returned no file path".to_owned() });
        };
        let url = format!("{}/file/bot{}/{path}", self.base_url, self.token);
        self.client.load(&url, &[], bytes_max).await
    }
}
