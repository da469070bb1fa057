//! Queries which nodes hold the stored files, for `can-stop`, `drain`, `doctor` and `status`.

use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;

use super::client::Client;
use super::failure::Failure;
use crate::config::HostPort;
use crate::raft::Status;
use crate::raft::blobs::report::FileReport;

/// Longer than a node waits for the other members' checks.
const CHECK_WITHIN: Duration = Duration::from_secs(30);
/// The number of lost files that a message names.
const NAMED_MAX: usize = 10;

/// Has all members check their files. `status` and `json` are the response of the node that `client` calls.
///
/// A node of an earlier version cannot do that, so another member is queried. Returns `None` if none can.
pub(super) async fn check(
    client: &Client,
    status: &Status,
    json: &Value,
) -> Result<Option<FileReport>, Failure> {
    let mut able = json.get("files").map(|_| client.clone());
    let others =
        status.nodes.iter().filter(|node| node.reachable && Some(node.id) != status.node_id);
    for address in others.filter_map(|node| HostPort::parse(&node.address).ok()) {
        if able.is_some() {
            break;
        }
        let other = client.at(address);
        // The advertised address may not be reachable from this machine.
        if other.status().await.is_ok_and(|(_, json)| json.get("files").is_some()) {
            able = Some(other);
        }
    }
    let Some(client) = able else { return Ok(None) };
    let report = client.get_within("/cluster/files", CHECK_WITHIN).await?;
    let report = FileReport::deserialize(report).map(Some);
    report.map_err(|error| Failure::Other(format!("unexpected response: {error}")))
}

/// Names the lost files, if there are any.
pub(super) fn lost(report: &FileReport) -> Option<String> {
    let named = &report.lost_files[..report.lost_files.len().min(NAMED_MAX)];
    let more = if report.own.lost > named.len() as u64 { ", …" } else { "" };
    (report.own.lost > 0).then(|| {
        format!(
            "{} of {} stored files are lost ({}{more}); have the bot send them again",
            report.own.lost,
            report.own.referenced,
            named.join(", ")
        )
    })
}

/// Returns the lines that `status` adds about files and impaired members.
pub(super) fn status_lines(json: &Value) -> String {
    let mut text = String::new();
    if let Ok(report) = FileReport::deserialize(&json["files"])
        && report.own.referenced > 0
    {
        let (referenced, missing) = (report.own.referenced, report.own.missing);
        text += &format!("files: {referenced} referenced, {missing} missing on this node\n");
        text.extend(lost(&report).map(|lost| format!("warning: {lost}\n")));
    }
    let impaired = json["impaired"].as_array().into_iter().flatten();
    text.extend(
        impaired.filter_map(|one| Some(format!("warning: {}\n", one["message"].as_str()?))),
    );
    if json["can_commit"] == false && json["leader"].is_u64() {
        text += "warning: the cluster cannot commit writes\n";
    }
    text
}
