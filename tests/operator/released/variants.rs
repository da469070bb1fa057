//! Every variant and field of the enums that a program of the release may have in its `match`. Only its
//! compilation counts: a variant or a field that is gone or renamed breaks the build here.
#![expect(dead_code, reason = "patterns are checked where they are compiled")]

use botmesh::bot::{
    BotError, ConvoError, Durability, EnterError, Event, Fallback, Fault, Flows, FollowReason,
    HandoverOutcome, Interruption, Missed, OnUnknown, Pass, PostError, ProviderSession, ReplyError,
    Route, RuntimeError, UserError,
};
use botmesh::coordinator::{CoordinationError, CoordinatorEvent, LostReason, UnavailableCause};
use botmesh::provider::{Closed, DeliverError, Notice, ReceiptState, SendError};
use botmesh::raft::{NodeError, OpenError, Role, SecretError, Start};
use botmesh::store::{
    Authority, CommitError, Consistency, Feature, Op, RekeyError, StoreError, Taken, UpdateError,
};

fn reply_error(it: &ReplyError) -> bool {
    matches!(
        it,
        ReplyError::LeaseLost { chat: _, reason: _, .. }
            | ReplyError::NoProvider { channel: _, .. }
            | ReplyError::TooLarge { bytes: _, max: _, .. }
            | ReplyError::Provider(_)
            | ReplyError::Store(_)
    )
}

fn convo_error(it: &ConvoError) -> bool {
    matches!(
        it,
        ConvoError::LeaseLost { chat: _, reason: _, .. }
            | ConvoError::Cancelled
            | ConvoError::TimedOut
            | ConvoError::AttemptsExhausted { attempts: _, .. }
            | ConvoError::SleepTooLong { asked: _, settle: _, .. }
            | ConvoError::Send(_)
    )
}

fn enter_error(it: &EnterError) -> bool {
    matches!(
        it,
        EnterError::UnknownFlow { flow: _, .. }
            | EnterError::AlreadyEntered { entered: _, .. }
            | EnterError::OtherState { flow: _, .. }
            | EnterError::State { flow: _, why: _, .. }
            | EnterError::Store(_)
    )
}

fn user_error(it: &UserError) -> bool {
    matches!(
        it,
        UserError::Store(_)
            | UserError::Commit(_)
            | UserError::Unserialisable { user: _, why: _, .. }
            | UserError::Contended { user: _, tries: _, .. }
    )
}

fn runtime_error(it: &RuntimeError) -> bool {
    matches!(
        it,
        RuntimeError::Coordination(_)
            | RuntimeError::Handler { chat: _, route: _, attempt: _, source: _, .. }
            | RuntimeError::Step { chat: _, flow: _, step: _, attempt: _, source: _, .. }
            | RuntimeError::Panicked { chat: _, place: _, attempt: _, what: _, .. }
            | RuntimeError::Message { chat: _, id: _, why: _, .. }
            | RuntimeError::Store { chat: _, source: _, .. }
            | RuntimeError::Commit { chat: _, source: _, .. }
            | RuntimeError::Checkpoint { chat: _, flow: _, why: _, .. }
            | RuntimeError::Blocked { chat: _, settle: _, .. }
            | RuntimeError::Enter { chat: _, source: _, .. }
            | RuntimeError::Send { chat: _, id: _, source: _, .. }
            | RuntimeError::Job { job: _, attempt: _, source: _, .. }
            | RuntimeError::Item { provider: _, at: _, why: _, .. }
            | RuntimeError::Provider { provider: _, why: _, .. }
    )
}

fn fault(it: &Fault) -> bool {
    matches!(
        it,
        Fault::NoProvider
            | Fault::ProviderTwice { id: _, .. }
            | Fault::ProviderName { id: _, why: _, .. }
            | Fault::FlowTwice { flow: _, .. }
            | Fault::FlowSteps { flow: _, why: _, .. }
            | Fault::RouteTwice { route: _, .. }
            | Fault::Option { option: _, given: _, allowed: _, .. }
            | Fault::NotDurable { lacking: _, .. }
            | Fault::NoStore
            | Fault::PrefixesDiffer { coordinator: _, store: _, .. }
            | Fault::JobId { id: _, why: _, .. }
            | Fault::JobTwice { id: _, .. }
            | Fault::JobWhen { job: _, why: _, .. }
            | Fault::JobZone { job: _, zone: _, .. }
            | Fault::JobNever { job: _, .. }
            | Fault::JobNotDurable { job: _, .. }
            | Fault::SchedulerPrefix { scheduler: _, store: _, .. }
            | Fault::NotListed { id: _, .. }
    )
}

fn bot_error(it: &BotError) -> bool {
    matches!(it, BotError::Started | BotError::Coordination(_))
}

fn follow_reason(it: &FollowReason) -> bool {
    matches!(it, FollowReason::Waiting | FollowReason::Expired | FollowReason::SteppedDown)
}

fn event(it: &Event) -> bool {
    matches!(
        it,
        Event::Leader { name: _, fence: _, .. }
            | Event::Follower { name: _, reason: _, .. }
            | Event::LeaseLost { key: _, reason: _, .. }
            | Event::Handover { key: _, name: _, outcome: _, .. }
            | Event::SendUnknown { key: _, id: _, .. }
            | Event::DeadLetter { key: _, ticket: _, id: _, .. }
            | Event::ReplicaIdShared { other: _, .. }
            | Event::JobGivenUp { id: _, due_ms: _, attempts: _, .. }
            | Event::Receipt { receipt: _, .. }
            | Event::ChatMoved { from: _, to: _, .. }
            | Event::Error { key: _, error: _, .. }
    )
}

fn flows(it: &Flows) -> bool {
    matches!(it, Flows::Keep | Flows::Forward)
}

fn interruption(it: &Interruption) -> bool {
    matches!(
        it,
        Interruption::Changed
            | Interruption::Undecodable
            | Interruption::NotForwarded
            | Interruption::Unserialisable
    )
}

fn handover_outcome(it: &HandoverOutcome) -> bool {
    matches!(
        it,
        HandoverOutcome::Continued
            | HandoverOutcome::Restarted
            | HandoverOutcome::Dropped(_)
            | HandoverOutcome::Notified(_)
            | HandoverOutcome::Reentered(_)
            | HandoverOutcome::Handled(_)
    )
}

fn fallback(it: &Fallback) -> bool {
    matches!(it, Fallback::Drop | Fallback::Notify | Fallback::Restart | Fallback::Function(_))
}

fn post_error(it: &PostError) -> bool {
    matches!(it, PostError::Invalid(_) | PostError::Commit(_) | PostError::NotDurable)
}

fn durability(it: &Durability) -> bool {
    matches!(it, Durability::On | Durability::Off)
}

fn on_unknown(it: &OnUnknown) -> bool {
    matches!(it, OnUnknown::Resend | OnUnknown::Drop)
}

fn provider_session(it: &ProviderSession) -> bool {
    matches!(it, ProviderSession::Auto | ProviderSession::Leader | ProviderSession::Shared)
}

fn pass(it: &Pass) -> bool {
    matches!(it, Pass::On | Pass::Stop)
}

fn route(it: &Route) -> bool {
    matches!(it, Route::Text(_) | Route::Command(_) | Route::Any)
}

fn missed(it: &Missed) -> bool {
    matches!(it, Missed::Skip | Missed::Once | Missed::All(_))
}

fn send_error(it: &SendError) -> bool {
    matches!(
        it,
        SendError::RateLimited { retry_after: _, .. }
            | SendError::ProviderNotLeader { leader: _, .. }
            | SendError::Refused { why: _, .. }
            | SendError::WindowClosed { why: _, .. }
            | SendError::OutcomeUnknown { why: _, .. }
            | SendError::Transport { why: _, .. }
    )
}

fn deliver_error(it: &DeliverError) -> bool {
    matches!(
        it,
        DeliverError::Unavailable { why: _, retry_after: _, .. }
            | DeliverError::Invalid { id: _, why: _, .. }
            | DeliverError::Deposed
    )
}

fn closed(it: &Closed) -> bool {
    matches!(
        it,
        Closed::Asked | Closed::ByPeer | Closed::Replaced | Closed::Unlinked | Closed::Refused(_)
    )
}

fn notice(it: &Notice) -> bool {
    matches!(
        it,
        Notice::Bad(_)
            | Notice::Unknown { kind: _, .. }
            | Notice::Receipt(_)
            | Notice::Moved { from: _, to: _, .. }
    )
}

fn receipt_state(it: &ReceiptState) -> bool {
    matches!(
        it,
        ReceiptState::Sent
            | ReceiptState::Failed
            | ReceiptState::Delivered
            | ReceiptState::Read
            | ReceiptState::Played
    )
}

fn consistency(it: &Consistency<'_>) -> bool {
    matches!(it, Consistency::Linearizable | Consistency::Local | Consistency::Under(_))
}

fn authority(it: &Authority<'_>) -> bool {
    matches!(
        it,
        Authority::Nobody
            | Authority::Turn(_)
            | Authority::Lead(_)
            | Authority::Fence { chat: _, fence: _, .. }
    )
}

fn op(it: &Op) -> bool {
    matches!(
        it,
        Op::Put { row: _, value: _, expect: _, ttl_ms: _, .. }
            | Op::Delete { row: _, expect: _, .. }
            | Op::Acknowledge(_)
            | Op::Send { chat: _, send: _, .. }
            | Op::Release(_)
            | Op::Keep { ticket: _, said: _, .. }
            | Op::Post(_)
            | Op::Home { channel: _, lead: _, .. }
    )
}

fn store_error(it: &StoreError) -> bool {
    matches!(
        it,
        StoreError::Unavailable { why: _, .. }
            | StoreError::Undecodable { key: _, why: _, .. }
            | StoreError::Unsupported { what: _, .. }
    )
}

fn commit_error(it: &CommitError) -> bool {
    matches!(
        it,
        CommitError::Superseded { op: _, found: _, .. }
            | CommitError::Fenced { holder: _, .. }
            | CommitError::OutcomeUnknown { why: _, .. }
            | CommitError::Unavailable { why: _, .. }
            | CommitError::TooLarge { op: _, what: _, .. }
            | CommitError::Unsupported { what: _, .. }
    )
}

fn taken(it: &Taken) -> bool {
    matches!(it, Taken::Refuse | Taken::KeepNew)
}

fn rekey_error(it: &RekeyError) -> bool {
    matches!(
        it,
        RekeyError::Keys { from: _, to: _, why: _, .. }
            | RekeyError::Taken { table: _, key: _, .. }
            | RekeyError::Commit(_)
    )
}

fn feature(it: &Feature) -> bool {
    matches!(
        it,
        Feature::CheckpointCas
            | Feature::AtomicCommit
            | Feature::Durability
            | Feature::Locks
            | Feature::Tasks
    )
}

fn update_error(it: &UpdateError) -> bool {
    matches!(it, UpdateError::Read(_) | UpdateError::Write(_))
}

fn lost_reason(it: &LostReason) -> bool {
    matches!(
        it,
        LostReason::Expired
            | LostReason::Superseded
            | LostReason::SteppedDown
            | LostReason::Settled
    )
}

fn unavailable_cause(it: &UnavailableCause) -> bool {
    matches!(it, UnavailableCause::Timeout | UnavailableCause::NoQuorum)
}

fn coordination_error(it: &CoordinationError) -> bool {
    matches!(
        it,
        CoordinationError::Unavailable {
            cause: _,
            key: _,
            holder: _,
            fence: _,
            age_ms: _,
            advice: _,
            ..
        } | CoordinationError::LeaseLost { key: _, reason: _, .. }
            | CoordinationError::OutcomeUnknown { why: _, .. }
            | CoordinationError::Overloaded { why: _, .. }
            | CoordinationError::Closed
    )
}

fn coordinator_event(it: &CoordinatorEvent) -> bool {
    matches!(
        it,
        CoordinatorEvent::Opened { incarnation: _, .. }
            | CoordinatorEvent::Lost { incarnation: _, reason: _, .. }
            | CoordinatorEvent::ReplicaIdShared { other: _, .. }
            | CoordinatorEvent::OutboxAdopted { chat: _, .. }
            | CoordinatorEvent::OutboxReady { chat: _, .. }
            | CoordinatorEvent::DeadLettered { chat: _, ticket: _, id: _, .. }
    )
}

fn node_error(it: &NodeError) -> bool {
    matches!(
        it,
        NodeError::Options(_)
            | NodeError::Open(_)
            | NodeError::NotAMember { dir: _, .. }
            | NodeError::Orphan(_)
            | NodeError::Raft(_)
            | NodeError::Halted { why: _, .. }
            | NodeError::NotJoined { why: _, .. }
    )
}

fn role(it: &Role) -> bool {
    matches!(it, Role::Leader | Role::Follower | Role::Learner | Role::Candidate)
}

fn start(it: &Start) -> bool {
    matches!(
        it,
        Start::Member
            | Start::Bootstrap
            | Start::Join(_)
            | Start::Expect { count: _, peers: _, .. }
    )
}

fn open_error(it: &OpenError) -> bool {
    matches!(
        it,
        OpenError::Io { path: _, doing: _, source: _, .. }
            | OpenError::InUse { dir: _, pid: _, holder: _, .. }
            | OpenError::Quarantined { dir: _, why: _, .. }
            | OpenError::Newer { dir: _, why: _, .. }
            | OpenError::Damaged { path: _, why: _, .. }
            | OpenError::Foreign { dir: _, found: _, expected: _, .. }
    )
}

fn secret_error(it: &SecretError) -> bool {
    matches!(
        it,
        SecretError::Read { path: _, source: _, .. }
            | SecretError::Length { bytes: _, .. }
            | SecretError::Character
    )
}
