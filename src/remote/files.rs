//! Files. Each has a request of its own: ten megabytes must not hold up a grant.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use reqwest::header::AUTHORIZATION;
use reqwest::{RequestBuilder, Response, StatusCode};

use super::{RemoteGroup, wire};
use crate::env;
use crate::group::{BLOB_BYTES_MAX, BlobError, BlobId, Blobs, Group};
use crate::machine::levels::LEVEL_FILE_REPAIR;
use crate::tls::client::{Error, requests};
use crate::types::Prefix;

/// How long one may take: at 1 MiB/s.
const TIMEOUT: Duration = Duration::from_secs(60);

fn failed(error: Error) -> BlobError {
    BlobError::new(error.cause())
}

fn url(address: &str, path: &str) -> String {
    format!("http://{address}{}/files/{path}", wire::PATH)
}

impl RemoteGroup {
    fn node(&self) -> Result<String, BlobError> {
        self.connected_to().ok_or_else(|| BlobError::new("not connected to any node"))
    }

    /// Sends a request. Returns the answer if it is a success or `404`.
    async fn send(&self, request: RequestBuilder) -> Result<Response, BlobError> {
        let request = request.header(AUTHORIZATION, self.state.secret.bearer()).timeout(TIMEOUT);
        let answer = self.state.http.send(request).await.map_err(failed)?;
        let status = answer.status();
        if status.is_success() || status == StatusCode::NOT_FOUND {
            return Ok(answer);
        }
        let why: serde_json::Value = answer.json().await.unwrap_or_default();
        Err(BlobError::new(why["message"].as_str().unwrap_or(status.as_str())))
    }
}

#[async_trait]
impl Blobs for RemoteGroup {
    async fn keep(&self, prefix: &Prefix, id: BlobId, bytes: Bytes) -> Result<(), BlobError> {
        let url = url(&self.node()?, &format!("{prefix}/{id}"));
        match self.send(requests().put(url).body(bytes)).await?.status() {
            StatusCode::NOT_FOUND => Err(BlobError::new("this node does not store files")),
            _ => Ok(()),
        }
    }

    async fn load(&self, prefix: &Prefix, id: BlobId) -> Result<Option<Bytes>, BlobError> {
        let url = url(&self.node()?, &format!("{prefix}/{id}"));
        let mut answer = self.send(requests().get(url)).await?;
        if answer.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let mut bytes = BytesMut::new();
        while let Some(chunk) = answer.chunk().await.map_err(|error| failed(error.into()))? {
            if bytes.len() + chunk.len() > BLOB_BYTES_MAX {
                return Err(BlobError::new("the node sent a file that exceeds the size limit"));
            }
            bytes.extend_from_slice(&chunk);
        }
        let bytes = bytes.freeze();
        let hashed = bytes.clone();
        let found = env::off_thread(move || BlobId::of(&hashed)).await.map_err(BlobError::new)?;
        match found == id {
            true => Ok(Some(bytes)),
            false => Err(BlobError::new("the file sent by the node does not match its digest")),
        }
    }

    async fn holds(&self, prefix: &Prefix, id: BlobId) -> bool {
        let Ok(node) = self.node() else { return false };
        let response = self.send(requests().head(url(&node, &format!("{prefix}/{id}")))).await;
        response.is_ok_and(|response| response.status().is_success())
    }

    async fn maintain(&self) -> Result<bool, BlobError> {
        Ok(self.command_level() >= LEVEL_FILE_REPAIR)
    }

    /// Nodes that run an earlier version repair and collect files only when a bot sends them this list.
    async fn tend(&self, prefix: &Prefix, named: &BTreeSet<BlobId>) -> Result<(), BlobError> {
        let names: Vec<String> = named.iter().map(ToString::to_string).collect();
        let names = Bytes::from(names.join("\n"));
        let mut tended = Ok(());
        for address in &self.state.addresses {
            let request = requests().post(url(address, prefix.as_str())).body(names.clone());
            if let Err(error) = self.send(request).await {
                tended = Err(error);
            }
        }
        tended
    }
}
