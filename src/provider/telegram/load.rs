//! Files that users sent.

use std::io;
use std::path::{Component, Path};

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;

use super::account::{API, Telegram};
use super::api::{BotApiError, PATIENCE};
use crate::content::File;
use crate::provider::FileError;

/// The largest file that Telegram gives to bots.
const BYTES_MAX: u64 = 20 << 20;

impl Telegram {
    pub(crate) async fn load(&self, file: &File, bytes_max: u64) -> Result<Bytes, FileError> {
        // A self-hosted server can provide larger files.
        let self_hosted = self.base_url != API;
        let large = |max: u64| FileError::TooLarge {
            max: if self_hosted { max } else { max.min(BYTES_MAX) },
        };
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
        if !self_hosted {
            return self.client.load(&url, &[], bytes_max).await;
        }
        let on_disk = if self.is_server_file(Path::new(path)) {
            match read(Path::new(path), bytes_max).await {
                Ok(bytes) if bytes.len() as u64 > bytes_max => return Err(large(bytes_max)),
                Ok(bytes) => return Ok(bytes.into()),
                // The path contains the token, so the error must not show it.
                Err(error) => format!(", and reading it from the disk failed ({})", error.kind()),
            }
        } else {
            String::new()
        };
        // A web server in front of the Bot API server may serve the file.
        self.client.load(&url, &[], bytes_max).await.map_err(|error| match error {
            FileError::Gone { why } => FileError::Gone {
                why: format!(
                    "the Bot API server did not serve the file ({why}){on_disk}; run the server \
                     with --local and mount its working directory at the same path on every replica"
                ),
            },
            error => error,
        })
    }

    /// Returns `true` if `path` is in the directory in which a local server stores this bot's
    /// files. The check prevents a server from making the bot read any other file.
    fn is_server_file(&self, path: &Path) -> bool {
        // The server replaces the colon if the file system does not allow it.
        let is_ours = |part: Component<'_>| {
            part.as_os_str().to_str().is_some_and(|name| name.replacen('~', ":", 1) == *self.token)
        };
        path.is_absolute()
            && path.components().all(|part| part != Component::ParentDir)
            && path.components().any(is_ours)
    }
}

/// Reads at most one byte more than `bytes_max` from a regular file.
async fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    if !tokio::fs::symlink_metadata(path).await?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut bytes = Vec::new();
    let file = tokio::fs::File::open(path).await?;
    file.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes).await?;
    Ok(bytes)
}
