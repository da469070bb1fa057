//! One node's route to the fake platforms: a TCP proxy that can refuse connections.

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_util::task::AbortOnDropHandle;

use crate::cli::failure::Failure;
use crate::config::HostPort;
use crate::task;

pub(super) struct Gate {
    address: String,
    target: String,
    serving: Option<AbortOnDropHandle<()>>,
}

impl Gate {
    /// Creates a closed gate.
    pub(super) fn new(address: &HostPort, target: &str) -> Self {
        Self { address: address.to_string(), target: target.to_owned(), serving: None }
    }

    /// Returns the URL that reaches one of the target's URLs through this gate.
    pub(super) fn url(&self, direct: &str) -> String {
        direct.replacen(&self.target, &self.address, 1)
    }

    pub(super) async fn open(&mut self) -> Result<(), Failure> {
        let listener = TcpListener::bind(&self.address).await.map_err(|error| {
            Failure::Other(format!("cannot listen on {}: {error}", self.address))
        })?;
        let target = self.target.clone();
        self.serving = Some(AbortOnDropHandle::new(task::spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((near, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(forward(near, target.clone()));
            }
        })));
        Ok(())
    }

    /// Closes the port and all open connections.
    pub(super) async fn close(&mut self) {
        if let Some(serving) = self.serving.take() {
            serving.abort();
            let _canceled = serving.await;
        }
    }
}

async fn forward(mut near: TcpStream, target: String) -> std::io::Result<()> {
    let mut far = TcpStream::connect(target).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    tokio::io::copy_bidirectional(&mut near, &mut far).await.map(drop)
}
