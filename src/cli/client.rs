//! Calls on a running node's cluster listener (guarantees K1, N3, N4), and how their answers are shown.

use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Value, json};

use super::failure::Failure;
use super::node_args::{CallArgs, LeaveArgs};
use super::output::escape_line;
use super::{encryption, secret};
use crate::config::{HostPort, Settings};
use crate::raft::storage::large_file::LargeFile;
use crate::raft::{Secret, Status};
use crate::tls::{Tls, client as tls};
use crate::types::NodeId;

/// One node's cluster listener.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    address: HostPort,
    secret: Secret,
    http: tls::Client,
}

/// How long the connection may take.
const CONNECT: Duration = Duration::from_secs(2);
/// How long an ordinary answer may take.
const ANSWER: Duration = Duration::from_secs(5);
/// How long a group without a leader is asked again.
pub(crate) const ELECTION: Duration = Duration::from_secs(5);
/// After this long.
pub(crate) const AGAIN: Duration = Duration::from_millis(100);
/// How long a change of the membership may take: a join waits until the node has caught up.
const CHANGE: Duration = Duration::from_secs(120);
/// How long a download may take to begin: the node first writes all of it to its own disk.
const BEGIN: Duration = Duration::from_secs(15 * 60);
/// How long each piece of it may take.
const PIECE: Duration = Duration::from_secs(60);

impl Client {
    pub(crate) fn new(settings: &Settings) -> Result<Self, Failure> {
        let secret = secret::read(&secret::path(settings))?;
        let tls = encryption::of(settings, &secret)?;
        Ok(Self::with(settings.cluster.dialled_here(), secret, tls))
    }

    pub(crate) fn with(address: HostPort, secret: Secret, tls: Tls) -> Self {
        // Its errors are printed at the end.
        let options = tls::Options { logs: false, ..tls::Options::new(CONNECT) };
        Self { address, secret, http: tls::Client::new(tls, options) }
    }

    /// Returns a client for another node of the same cluster.
    pub(crate) fn at(&self, address: HostPort) -> Self {
        Self { address, ..self.clone() }
    }

    /// Whether the node says it is ready.
    pub(crate) async fn is_ready(&self) -> bool {
        let url = format!("http://{}/readyz", self.address);
        let answer = self.http.send(tls::requests().get(url).timeout(CONNECT)).await;
        answer.is_ok_and(|answer| answer.status().is_success())
    }

    /// Returns the response to `GET /metrics`, whatever its status, or `None` if there is none.
    pub(crate) async fn metrics(&self) -> Option<String> {
        let request = tls::requests().get(format!("http://{}/metrics", self.address));
        let response = self.http.send(request.timeout(ANSWER)).await.ok()?;
        Some(response.text().await.unwrap_or_default())
    }

    pub(crate) async fn status(&self) -> Result<(Status, Value), Failure> {
        let value = self.call(reqwest::Method::GET, "/cluster/status", None, ANSWER).await?;
        let status = Status::deserialize(&value).map_err(|error| {
            Failure::Other(format!("{} returned an invalid status: {error}", self.address))
        })?;
        Ok((status, value))
    }

    /// Like [`Client::get`], for a response that takes longer.
    pub(crate) async fn get_within(&self, path: &str, within: Duration) -> Result<Value, Failure> {
        self.call(reqwest::Method::GET, path, None, within).await
    }

    /// Asks for something.
    pub(crate) async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.call(reqwest::Method::GET, path, None, ANSWER).await
    }

    /// Writes an answer into a file, however long it is; its bytes.
    pub(crate) async fn download(&self, path: &str, to: &Path) -> Result<u64, Failure> {
        let fault = |error: std::io::Error| {
            Failure::Directory(format!("cannot write {}: {error}", to.display()))
        };
        let url = format!("http://{}{path}", self.address);
        let request = tls::requests().get(url).bearer_auth(self.secret.reveal());
        let answer = self.in_time(BEGIN, self.http.send(request)).await?;
        let answer = answer.map_err(|error| self.unreached(&error))?;
        if !answer.status().is_success() {
            let status = answer.status().as_u16();
            let text = self.in_time(PIECE, answer.text()).await?;
            let text = text.map_err(|error| self.unreached(&error.into()))?;
            let value: Value = serde_json::from_str(&text).unwrap_or(Value::Null);
            let why = value["message"].as_str().unwrap_or(text.trim());
            return Err(Failure::Refused(format!("{} returned {status}: {why}", self.address)));
        }
        let mut file = LargeFile::create(to).await.map_err(fault)?;
        let (mut pieces, mut bytes) = (answer.bytes_stream(), 0);
        while let Some(piece) = self.in_time(PIECE, pieces.next()).await? {
            let piece = piece.map_err(|error| self.unreached(&error.into()))?;
            file.append(&piece).await.map_err(fault)?;
            bytes += piece.len() as u64;
        }
        file.sync().await.map_err(fault)?;
        Ok(bytes)
    }

    /// Waits for a part of an answer. A node that is frozen keeps its connections, and says nothing more.
    async fn in_time<T>(
        &self,
        within: Duration,
        part: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        tokio::time::timeout(within, part).await.map_err(|_| {
            let (address, secs) = (&self.address, within.as_secs());
            Failure::NoAnswer(format!(
                "{address} sent nothing for {secs} s; try another node with --cluster"
            ))
        })
    }

    /// The time at another node, since the Unix epoch, as its listener tells it.
    pub(crate) async fn time_at(&self, address: &str) -> Option<Duration> {
        let request = tls::requests().get(format!("http://{address}/livez")).timeout(CONNECT);
        let answer = self.http.send(request).await.ok()?;
        let date = answer.headers().get(reqwest::header::DATE)?.to_str().ok()?;
        let date = jiff::fmt::rfc2822::parse(date).ok()?.timestamp().as_second();
        Some(Duration::from_secs(u64::try_from(date).ok()?))
    }

    /// Asks for a change; again while the group elects a leader, which certainly did nothing.
    pub(crate) async fn change(&self, path: &str, body: Value) -> Result<Value, Failure> {
        let until = tokio::time::Instant::now() + ELECTION;
        loop {
            let answer = self.call(reqwest::Method::POST, path, Some(body.clone()), CHANGE).await;
            match answer {
                Err(Failure::Leaderless(_)) if tokio::time::Instant::now() < until => {
                    tokio::time::sleep(AGAIN).await;
                }
                answer => return answer,
            }
        }
    }

    fn call<'a>(
        &'a self,
        method: reqwest::Method,
        path: &'a str,
        body: Option<Value>,
        within: Duration,
    ) -> BoxFuture<'a, Result<Value, Failure>> {
        Box::pin(async move {
            let url = format!("http://{}{path}", self.address);
            let mut request = tls::requests()
                .request(method, &url)
                .bearer_auth(self.secret.reveal())
                .timeout(within);
            if let Some(body) = body {
                request = request.json(&body);
            }
            let answer = self.http.send(request).await.map_err(|error| self.unreached(&error))?;
            let status = answer.status();
            let text = answer.text().await.map_err(|error| self.unreached(&error.into()))?;
            let value: Value = serde_json::from_str(&text).unwrap_or(Value::Null);
            if status.is_success() && value.is_object() {
                return Ok(value);
            }
            if status.is_success() || status.is_redirection() {
                return Err(Failure::Refused(format!(
                    "the server at {} is not a node's cluster listener (status {}); check --cluster",
                    self.address,
                    status.as_u16()
                )));
            }
            let why =
                value["message"].as_str().map_or_else(|| text.trim().to_owned(), str::to_owned);
            let line = format!("{} returned {}: {why}", self.address, status.as_u16());
            Err(match status.as_u16() {
                403 if value["error"] == "tls_required" => Failure::Refused(format!(
                    "{line}; `tls` is off for this command: remove that setting or pass --tls require"
                )),
                401 | 403 => Failure::Refused(format!(
                    "{line}; pass the cluster secret with --secret-file, or the directory that \
                 contains it with --dir"
                )),
                503 if matches!(value["error"].as_str(), Some("no_quorum" | "not_leader")) => {
                    Failure::Leaderless(line)
                }
                503 | 504 => Failure::NoAnswer(line),
                _ => Failure::Refused(line),
            })
        })
    }

    fn unreached(&self, error: &tls::Error) -> Failure {
        if let Some(refusal) = error.refusal() {
            return Failure::Refused(format!(
                "{refusal}; pass the cluster secret with --secret-file, or the directory that \
                 contains it with --dir"
            ));
        }
        Failure::NoAnswer(format!(
            "no response from {}: {}; check that the node is running, or try another with --cluster",
            self.address,
            error.cause()
        ))
    }
}

/// `botmesh yield-leader`.
pub(crate) async fn yield_leader(settings: &Settings, args: &CallArgs) -> Result<String, Failure> {
    let answer = Client::new(settings)?.change("/cluster/yield-leader", json!({})).await?;
    if args.json {
        return Ok(pretty(&answer));
    }
    Ok(format!("node {} transferred leadership to node {}", answer["from"], answer["to"]))
}

/// `botmesh leave`.
pub(crate) async fn leave(settings: &Settings, args: &LeaveArgs) -> Result<String, Failure> {
    let client = Client::new(settings)?;
    let (status, _) = client.status().await?;
    let id = match &args.node {
        None => status.node_id.ok_or_else(|| {
            Failure::Refused(format!("{} has not joined a cluster yet", status.name))
        })?,
        Some(node) => find(&status, node)?,
    };
    let answer = client.change("/cluster/leave", json!({ "node_id": id })).await?;
    if args.call.json {
        return Ok(pretty(&answer));
    }
    let mut text = format!("node {id} has left; voters now: {}\n", answer["voters"]);
    if let Some(warning) = answer["warning"].as_str() {
        text += &format!("warning: {warning}\n");
    }
    Ok(text + "stop its process and remove its data directory; its id will never be reused")
}

/// A member by id or by name.
pub(crate) fn find(status: &Status, wanted: &str) -> Result<NodeId, Failure> {
    let id: Option<NodeId> = wanted.parse().ok();
    let found: Vec<NodeId> = status
        .nodes
        .iter()
        .filter(|node| Some(node.id) == id || node.name == wanted)
        .map(|node| node.id)
        .collect();
    match found[..] {
        [one] => Ok(one),
        [] => {
            let mut names: Vec<&str> = status.nodes.iter().map(|node| node.name.as_str()).collect();
            names.sort_unstable();
            let names = names.join(", ");
            Err(Failure::Usage(format!(
                "the cluster has no node {wanted:?}; its nodes are {names}"
            )))
        }
        _ => Err(Failure::Usage(format!(
            "several nodes match {wanted:?}; use one of the ids {found:?}"
        ))),
    }
}

pub(crate) fn pretty(value: &Value) -> String {
    // A `Value` has string keys only, so it always prints.
    serde_json::to_string_pretty(value).unwrap_or_default()
}

/// Left-aligned columns, as wide as their widest cell.
pub(crate) fn columns<const N: usize>(
    head: &[&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut table = vec![head.map(str::to_owned)];
    // A line break in a cell could pass for another row.
    table.extend(rows.map(|row| row.map(|cell| escape_line(&cell))));
    let width = |column: usize| {
        table.iter().map(|row| row[column].chars().count()).max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..N).map(width).collect();
    let line = |row: &[String; N]| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned() + "\n"
    };
    table.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn l7_a_node_that_says_nothing_more_is_not_waited_for_for_ever() {
        // Nobody is asked.
        let address = HostPort::parse("127.0.0.1:1").unwrap();
        let client = Client::with(address, Secret::random(), Tls::off());
        let told = client.in_time(PIECE, std::future::pending::<()>()).await.unwrap_err();
        assert!(matches!(&told, Failure::NoAnswer(why) if why.contains("60 s")), "{told}");
        assert_eq!(client.in_time(PIECE, async { 7 }).await.unwrap(), 7);
    }
}
