//! Checks that the Graph API is reachable and accepts each access token.

use std::collections::BTreeSet;

use futures_util::future::try_join_all;
use hyper::Method;

use super::graph::fault;
use super::{Meta, Token};
use crate::provider::{SendError, probe};

/// Limits the requests of a bot that has many accounts.
const TOKENS_MAX: usize = 16;
const INVALID_TOKEN: u64 = 190;

impl Meta {
    pub(super) async fn probe_tokens(&self) -> Result<(), SendError> {
        let bearers: BTreeSet<String> = self.accounts.values().map(Token::bearer).collect();
        let probes = bearers.into_iter().take(TOKENS_MAX).map(|bearer| self.probe_token(bearer));
        try_join_all(probes).await.map(drop)
    }

    async fn probe_token(&self, bearer: String) -> Result<(), SendError> {
        let url = format!("{}/me?fields=id", self.base_url);
        let headers = [("authorization", bearer.as_str())];
        let response = self.client.call(Method::GET, &url, &headers, None, probe::TIMEOUT).await?;
        let body = response.json();
        match body["error"]["code"].as_u64() {
            None if body.get("id").is_some() => Ok(()),
            // A token that may send messages can lack the permission to read its own profile.
            Some(code) if code != INVALID_TOKEN && response.status < 500 => Ok(()),
            _ => Err(fault(&response, &body)),
        }
    }
}
