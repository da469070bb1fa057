//! Reads JSON from another node's cluster listener.

use std::time::Duration;

use reqwest::StatusCode;
use serde::de::DeserializeOwned;

use crate::raft::node::Node;
use crate::raft::transport::peers::TrafficClass;

/// Why a node has returned no usable response.
#[derive(Debug, thiserror::Error)]
#[doc(hidden)]
pub enum QueryError {
    #[error("it runs an older version")]
    Unsupported,
    #[error("{0}")]
    Failed(String),
}

impl Node {
    /// Sends a GET request with the cluster secret to the node at `address`.
    #[doc(hidden)]
    pub async fn query<T: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        within: Duration,
    ) -> Result<T, QueryError> {
        let clients = &self.inner.clients;
        let request = clients.requests().get(format!("http://{address}{path}"));
        let exchange = async {
            let response = clients.send(TrafficClass::Forward, request).await;
            let response = response.map_err(|error| QueryError::Failed(error.why().to_owned()))?;
            match response.status() {
                StatusCode::OK => response.json().await.map_err(|error| {
                    QueryError::Failed(format!("its response is invalid: {error}"))
                }),
                StatusCode::NOT_FOUND => Err(QueryError::Unsupported),
                status => Err(QueryError::Failed(format!("it responded with {status}"))),
            }
        };
        let timed_out = |_| QueryError::Failed(format!("no response within {within:?}"));
        tokio::time::timeout(within, exchange).await.map_err(timed_out)?
    }
}
