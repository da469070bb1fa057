//! What nodes say to each other, in the encoding of the released version: while a group is upgraded, old
//! and new nodes run together.

use std::collections::{BTreeMap, BTreeSet};

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::admin::api;
use super::admin::messages::{
    DeathAnswer, DeathReport, JoinAnswer, JoinRequest, LeaveAnswer, LeaveRequest, Problem,
    YieldAnswer, YieldRequest,
};
use super::admin::status::Status;
use super::failover::leader_stream::{Attend, Hello};
use super::failover::suspicion::{Claim, Opinion, Suspicion};
use super::membership::levels;
use super::storage::log::test_log_id;
use super::time::renewal_age;
use super::transport::wire::{
    ForwardAnswer, Header, ReadIndex, ReadIndexAnswer, Refusal, SnapshotStart,
};
use super::transport::{raft_network, wire};
use super::types::{Entry, Peer, Proposal, SnapshotMeta, StoredMembership, TypeConfig, Vote};
use crate::codec::Kind;
use crate::codec::golden::{Golden, json};
use crate::types::ProcessToken;

type Membership = openraft::Membership<u64, Peer>;

fn header() -> Header {
    Header {
        cluster: Uuid::from_u128(7),
        from: 1,
        to: 2,
        boot: 3,
        nonce: Uuid::from_u128(9),
        address: "h:1".to_owned(),
        wall_ms: 1_767_225_600_000,
    }
}

/// Two voters of a change that is under way, and a learner.
fn membership() -> Membership {
    let peer = |id: u64| {
        let (name, address) = (format!("n{id}"), format!("h:{id}"));
        (id, Peer { name, address, nonce: 90 + u128::from(id), replaces: Some(80 + id) })
    };
    let nodes: BTreeMap<u64, Peer> = [1, 2, 3].map(peer).into();
    Membership::new(vec![BTreeSet::from([1]), BTreeSet::from([1, 2])], nodes).unwrap()
}

fn entries() -> Vec<Entry> {
    let payloads = [
        EntryPayload::Blank,
        EntryPayload::Normal(Proposal(bytes::Bytes::from_static(b"hi"))),
        EntryPayload::Membership(membership()),
    ];
    let entry = |(payload, index)| Entry { log_id: test_log_id(3, index), payload };
    payloads.into_iter().zip(7..).map(entry).collect()
}

/// A question or an answer, whole: the envelope with its header, and the message alone.
fn said<T: Serialize + DeserializeOwned>(golden: &mut Golden, name: &str, kind: Kind, message: T) {
    golden.value(name, &message);
    golden.bytes(&format!("{name}-sealed"), &wire::seal(kind, &header(), &message));
}

#[test]
fn m5_what_nodes_say_to_each_other_is_what_the_released_version_says() {
    let mut golden = Golden::open("messages");
    let all = &mut golden;
    let vote = Vote::new_committed(3, 1);
    let (prev_log_id, leader_commit) = (Some(test_log_id(3, 6)), Some(test_log_id(2, 5)));
    let last_log = Some(test_log_id(3, 9));
    all.value("Header", &header());

    let entries = entries();
    let append = AppendEntriesRequest::<TypeConfig> { vote, prev_log_id, entries, leader_commit };
    said(all, "Append", Kind::Request, append);
    for (name, answer) in [
        ("AppendSuccess", AppendEntriesResponse::<TypeConfig>::Success),
        ("AppendPartialSuccess", AppendEntriesResponse::PartialSuccess(last_log)),
        ("AppendConflict", AppendEntriesResponse::Conflict),
        ("AppendHigherVote", AppendEntriesResponse::HigherVote(vote)),
    ] {
        said(all, name, Kind::Response, answer);
    }

    said(all, "Vote", Kind::Request, VoteRequest::<TypeConfig>::new(vote, last_log));
    let answer = VoteResponse::<TypeConfig>::new(vote, last_log, true);
    said(all, "VoteAnswer", Kind::Response, answer);
    let transfer = TransferLeaderRequest::<TypeConfig>::new(vote, 2, last_log);
    said(all, "TransferLeader", Kind::Request, transfer);
    let changed = TransferLeaderError::VoteChanged { expected: vote, actual: vote };
    let behind = TransferLeaderError::LogNotFlushed { expected: last_log, actual: prev_log_id };
    for (name, answer) in [
        ("TransferTaken", Ok(())),
        ("TransferVoteChanged", Err(changed)),
        ("TransferNotFlushed", Err(behind)),
    ] {
        said::<TransferLeaderResponse<TypeConfig>>(all, name, Kind::Response, answer);
    }

    let stored = StoredMembership::new(Some(test_log_id(3, 8)), membership());
    let meta = SnapshotMeta { last_log_id: last_log, last_membership: stored };
    said(all, "SnapshotStart", Kind::Request, SnapshotStart { vote, meta: meta.clone(), bytes: 9 });
    said(all, "SnapshotAnswer", Kind::Response, SnapshotResponse::<TypeConfig>::new(vote));
    all.bytes("SnapshotHead", &crate::codec::seal(Kind::SnapshotHead, &meta));

    said(all, "Forward", Kind::Request, Proposal(bytes::Bytes::from_static(b"hi")));
    said(all, "ForwardCommitted", Kind::Response, ForwardAnswer::Committed);
    said(all, "ForwardNotLeader", Kind::Response, ForwardAnswer::NotLeader(Some(5)));
    said(all, "ForwardUnknown", Kind::Response, ForwardAnswer::Unknown);
    said(all, "ReadIndex", Kind::Request, ReadIndex);
    said(all, "ReadIndexAt", Kind::Response, ReadIndexAnswer::At(8));
    said(all, "ReadIndexNotLeader", Kind::Response, ReadIndexAnswer::NotLeader(Some(5)));
    said(all, "ReadIndexNoQuorum", Kind::Response, ReadIndexAnswer::NoQuorum);

    said(all, "Attend", Kind::Request, Attend);
    said(all, "Hello", Kind::Response, Hello { process: ProcessToken(9) });
    for (name, claim) in [
        ("Asks", Claim::Asks),
        ("Suspects", Claim::Suspects),
        ("Dead", Claim::Dead(ProcessToken(9))),
    ] {
        said(all, name, Kind::Request, Suspicion { of: vote, claim, last_log });
    }
    said(all, "Opinion", Kind::Response, Opinion { suspects: true, last_log });
    golden.finish();
}

#[test]
fn m5_headers_between_nodes_are_those_of_the_released_version() {
    let names = [levels::HEADER, renewal_age::HEADER, raft_network::HELD, api::HOP];
    assert_eq!(names, ["botmesh-level", "botmesh-clock", "botmesh-held", "botmesh-hop"]);
}

/// Nodes of both versions, the command line and programs of others read and write these.
#[test]
fn m5_json_bodies_of_nodes_are_those_of_the_released_version() {
    for refusal in [
        r#"{"error":"wrong_cluster","ours":"00000000-0000-0000-0000-000000000001","theirs":"00000000-0000-0000-0000-000000000002"}"#,
        r#"{"error":"wrong_node","ours":3,"meant":2}"#,
        r#"{"error":"restored_directory","why":"w"}"#,
        r#"{"error":"not_serving","why":"w"}"#,
        r#"{"error":"malformed","why":"w"}"#,
        r#"{"error":"failed","why":"w"}"#,
    ] {
        json::<Refusal>(refusal);
    }
    json::<Problem>(r#"{"error":"no_quorum","message":"m","retry_after_ms":500}"#);
    json::<JoinRequest>(
        r#"{"name":"n4","address":"h:4","nonce":"00000000-0000-0000-0000-000000000001","node_id":7,"replaces":3,"wait_ms":9}"#,
    );
    json::<JoinRequest>(
        r#"{"name":"n4","address":"h:4","nonce":"00000000-0000-0000-0000-000000000001"}"#,
    );
    json::<JoinAnswer>(
        r#"{"cluster_id":"c","node_id":7,"role":"learner","voters":[1],"nodes":[{"id":1,"name":"n1","address":"h:1","role":"leader","reachable":true,"level":5}],"note":"n"}"#,
    );
    json::<LeaveRequest>(r#"{"node_id":7,"membership":9}"#);
    json::<LeaveAnswer>(r#"{"node_id":7,"voters":[1],"warning":"w"}"#);
    json::<YieldRequest>(r#"{"to":2}"#);
    json::<YieldAnswer>(r#"{"from":1,"to":2}"#);
    json::<DeathReport>(r#"{"process":"0000000000000000000000000000000a"}"#);
    json::<DeathAnswer>(r#"{"sessions":2}"#);
    json::<Status>(
        r#"{"cluster_id":"c","node_id":1,"name":"n1","role":"candidate","term":2,"leader":3,"applied":4,"committed":5,"purged":6,"state_marks":[{"index":7,"hash":"000000000000000a"}],"nodes":[{"id":2,"name":"n2","address":"h:2","role":"follower","reachable":false,"level":null}],"sessions":[{"replica":"r","incarnation":8,"node_id":1,"valid_ms":9,"shared_with":10}],"leads":[{"name":"p/l","holder":8,"fence":11}],"turns":{"held":12,"waiting":13},"command_level":5,"membership":14}"#,
    );
}
