//! What a simulated node has in the place of a machine: a network, a disk and a clock, all three
//! driven by a seed on one thread.
//!
//! The node code is the real one, down to the seams: requests leave it through
//! `SimHost::send` and come in through its own router, so that headers, secret, routes, limits and
//! bodies are what they are; its log is written to a [`Disk`], its small files and snapshots to a
//! real directory. Not run are sled, the tail file and their threads, sockets and HTTP's framing.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod link;
pub mod look;
pub(crate) mod network;
pub mod serve;

use std::sync::Arc;

use reqwest::header::{AUTHORIZATION, HeaderValue};

use super::transport::request_error::RequestError;
use super::transport::secret::Secret;
use crate::machine::{Batch, BatchReply, Effect};

pub use clock::HostClock;
pub use disk::Disk;
pub use network::Net;
pub use serve::serve;

/// The place of one node in a simulation.
#[derive(Clone, Debug)]
pub struct SimHost {
    net: Arc<Net>,
    host: usize,
    disk: Arc<Disk>,
    bearer: HeaderValue,
}

impl SimHost {
    #[doc(hidden)]
    pub fn new(net: Arc<Net>, host: usize, disk: Arc<Disk>, secret: &Secret) -> Self {
        let bearer = HeaderValue::from_str(&secret.bearer())
            .expect("a checked secret is a valid header value");
        Self { net, host, disk, bearer }
    }

    pub(crate) fn disk(&self) -> Arc<Disk> {
        self.disk.clone()
    }

    /// Sends a request to another node and returns once the head of its answer is there.
    pub(crate) async fn send(
        &self,
        mut request: reqwest::Request,
    ) -> Result<reqwest::Response, RequestError> {
        request.headers_mut().insert(AUTHORIZATION, self.bearer.clone());
        link::send(&self.net, self.host, request).await
    }

    /// The node has applied an entry.
    pub(crate) fn applied(
        &self,
        index: u64,
        batch: &Batch,
        reply: &BatchReply,
        effects: &[Effect],
    ) {
        self.net.applied(self.host, index, (batch, reply), effects);
    }

    /// The node begins from this state.
    pub(crate) fn installed(&self) {
        self.net.installed(self.host);
    }
}
