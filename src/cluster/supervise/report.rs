//! Telling the survivors that a process is dead.
//!
//! One of them has to hear it, and nobody knows which of them lives or leads: so all are told at
//! once, with short deadlines, and again until one answers that the group has committed it. Said
//! twice it counts once; not said at all it costs a lease.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use reqwest::StatusCode;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Order;
use super::link::Contacts;
use crate::tls::Tls;
use crate::tls::client::{Client, Options, requests};
use crate::types::ProcessToken;

/// The path on the cluster listener that accepts death reports.
pub const DEATH_PATH: &str = "/cluster/declare-dead";

/// How long a connection may take: a host that answers at all does so at once.
const CONNECT: Duration = Duration::from_millis(500);
/// How long one survivor may take, which may have to wait for an election.
const ANSWER: Duration = Duration::from_secs(3);
/// Between two rounds.
const PAUSE: Duration = Duration::from_millis(50);
/// After that long most leases have ended anyway.
const GIVE_UP: Duration = Duration::from_secs(30);

/// Sends reports. Clones share their connections.
#[derive(Clone, Debug)]
pub(super) struct Reporter {
    http: Client,
}

impl Reporter {
    pub(super) fn new(tls: Tls) -> Self {
        Self { http: Client::new(tls, Options::new(CONNECT)) }
    }

    /// Tells until one has committed it; once only where this process itself is to stop.
    pub(super) async fn report(
        &self,
        process: ProcessToken,
        contacts: &Contacts,
        orders: watch::Receiver<Order>,
    ) -> Result<Duration, String> {
        let began = Instant::now();
        loop {
            let why = match self.round(process, contacts).await {
                Ok(()) => return Ok(began.elapsed()),
                Err(why) => why,
            };
            if *orders.borrow() != Order::Run || began.elapsed() >= GIVE_UP {
                return Err(why);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Tells all of them; the first that has committed it is enough.
    async fn round(&self, process: ProcessToken, contacts: &Contacts) -> Result<(), String> {
        let others = contacts.peers.iter().filter(|peer| **peer != contacts.own);
        let mut asked: FuturesUnordered<_> =
            others.map(|peer| self.tell(process, peer, &contacts.secret)).collect();
        let mut why = "the cluster has no other node".to_owned();
        while let Some(told) = asked.next().await {
            match told {
                Ok(()) => return Ok(()),
                Err(reason) => why = reason,
            }
        }
        Err(why)
    }

    async fn tell(&self, process: ProcessToken, peer: &str, secret: &str) -> Result<(), String> {
        let report = requests()
            .post(format!("http://{peer}{DEATH_PATH}"))
            .bearer_auth(secret)
            .timeout(ANSWER)
            .json(&serde_json::json!({ "process": process.to_string() }));
        let answer = self.http.send(report).await;
        let answer = answer.map_err(|error| format!("{peer}: {}", error.cause()))?;
        if answer.status() != StatusCode::OK {
            return Err(format!("{peer} returned {}", answer.status()));
        }
        let said: serde_json::Value =
            answer.json().await.map_err(|error| format!("{peer}: {error}"))?;
        match said["sessions"].is_u64() {
            true => Ok(()),
            // Something else has that port: nothing was committed.
            false => Err(format!("{peer} is not a cluster node")),
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers every request with this.
    async fn answering(answer: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut read = [0; 4096];
                // However much of the request it was; the connection ends with the answer.
                let _ = stream.read(&mut read).await;
                let _ = stream.write_all(answer.as_bytes()).await;
                let _ = stream.shutdown().await;
                let _ = stream.read(&mut read).await;
            }
        });
        address
    }

    /// Something else has the port of a node: nobody committed anything.
    #[tokio::test]
    async fn report_p3_a_death_is_told_only_where_a_node_says_that_it_is_committed() {
        let page =
            answering("HTTP/1.1 200 OK\r\ncontent-length: 6\r\nconnection: close\r\n\r\n<html>");
        let page = page.await;
        let reporter = Reporter::new(Tls::off());
        let process: ProcessToken = "0123456789abcdef0123456789abcdef".parse().unwrap();
        assert!(reporter.tell(process, &page, "secret").await.is_err());
        let to = format!(
            "HTTP/1.1 302 Found\r\nlocation: http://{page}/\r\ncontent-length: 0\r\n\
             connection: close\r\n\r\n"
        );
        let moved = answering(to.leak()).await;
        let why = reporter.tell(process, &moved, "secret").await.unwrap_err();
        assert!(why.contains("302"), "{why}");
        let node =
            "HTTP/1.1 200 OK\r\ncontent-length: 14\r\nconnection: close\r\n\r\n{\"sessions\":2}";
        let node = answering(node).await;
        reporter.tell(process, &node, "secret").await.unwrap();
    }
}
