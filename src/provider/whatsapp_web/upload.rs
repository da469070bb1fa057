//! Uploads files to WhatsApp's media hosts.
//!
//! The client encrypts a file with a new key, tries each host and renews an expired upload token. Nobody sees an upload
//! until a message refers to it, so a failed upload never has an unknown outcome. Recent uploads are remembered, so
//! that a retry or a broadcast does not upload the same file again.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use whatsapp_rust::upload::{UploadOptions, UploadResponse};
use whatsapp_rust::{Client, ErrorChainExt, anyhow};

use super::media::media_type;
use super::outbound::{RATE_PAUSE, rate_limit};
use crate::content::{Media, MediaKind};
use crate::provider::SendError;

/// The time limit for an upload, including its wait for other uploads and the attempts on all hosts.
pub(super) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(9 * 60);
/// More uploads would share the bandwidth until all of them time out, and each holds two copies of its file.
const CONCURRENT_MAX: usize = 4;
const REMEMBERED_MAX: usize = 64;
/// How long an upload is reused. WhatsApp retains files for much longer.
const REMEMBERED_FOR: Duration = Duration::from_secs(3_600);

/// The running and recent uploads of one provider.
pub(super) struct Uploads {
    slots: Semaphore,
    recent: Mutex<VecDeque<Uploaded>>,
}

struct Uploaded {
    sha256: String,
    kind: MediaKind,
    at: Instant,
    response: UploadResponse,
}

impl Default for Uploads {
    fn default() -> Self {
        Self { slots: Semaphore::new(CONCURRENT_MAX), recent: Mutex::default() }
    }
}

impl Uploads {
    /// Uploads `file`, unless it was uploaded recently. Dropping the future cancels the upload.
    pub(super) async fn upload(
        &self,
        client: &Client,
        file: &Media,
    ) -> Result<UploadResponse, SendError> {
        if let Some(response) = self.find(file) {
            return Ok(response);
        }
        let Some(bytes) = file.bytes() else {
            let why = "WhatsApp Web can only upload a file; pass a path or bytes".to_owned();
            return Err(SendError::Refused { why });
        };
        let uploading = async {
            let _slot = self.slots.acquire().await;
            if let Some(response) = self.find(file) {
                return Ok(response);
            }
            let upload = client.upload(bytes.to_vec(), media_type(file.kind), UploadOptions::new());
            let response = upload.await.map_err(|error| failure(&error))?;
            self.remember(file, &response);
            Ok(response)
        };
        tokio::time::timeout(UPLOAD_TIMEOUT, uploading).await.unwrap_or_else(|_elapsed| {
            let why = format!("the upload to WhatsApp timed out after {UPLOAD_TIMEOUT:?}");
            Err(SendError::Transport { why })
        })
    }

    fn find(&self, file: &Media) -> Option<UploadResponse> {
        let (sha256, recent) = (digest(file)?, self.recent.lock());
        let mut valid = recent.iter().filter(|one| one.at.elapsed() < REMEMBERED_FOR);
        let found = valid.find(|one| one.sha256 == sha256 && one.kind == file.kind)?;
        Some(found.response.clone())
    }

    fn remember(&self, file: &Media, response: &UploadResponse) {
        let Some(sha256) = digest(file).map(str::to_owned) else { return };
        let (kind, at, response) = (file.kind, Instant::now(), response.clone());
        let mut recent = self.recent.lock();
        recent.push_front(Uploaded { sha256, kind, at, response });
        recent.truncate(REMEMBERED_MAX);
    }
}

/// Returns the digest of a file that the cluster has stored.
fn digest(file: &Media) -> Option<&str> {
    file.file.as_ref().map(|stored| stored.sha256.as_str()).filter(|sha256| !sha256.is_empty())
}

/// Classifies a failed upload. The host's response is omitted, because it can quote the upload token.
fn failure(error: &anyhow::Error) -> SendError {
    let cause: &(dyn std::error::Error + 'static) = error.as_ref();
    match cause.http_status() {
        Some(429) => SendError::RateLimited { retry_after: RATE_PAUSE },
        Some(status @ (413 | 415)) => SendError::Refused {
            why: format!(
                "WhatsApp's media host rejected the file with status {status}; send a smaller \
                 file, or send it as a document"
            ),
        },
        Some(status) => SendError::Transport {
            why: format!("WhatsApp's media host responded to the upload with status {status}"),
        },
        None => cause.server_rejection().and_then(rate_limit).unwrap_or_else(|| {
            let why = format!(
                "failed to upload the file: {error}; check that the bot can reach *.whatsapp.net \
                 over HTTPS"
            );
            SendError::Transport { why }
        }),
    }
}
