//! Every public path of the release, but for methods: a program may name each. Only its compilation counts.
#![expect(unused_imports, reason = "a path is checked where it is imported")]

mod bot {
    use botmesh::bot::{
        Ask, Bot, BotBuilder, BotError, BotHandle, BoxError, BuildError, Convo, ConvoError,
        Coordination, Ctx, Dialogue, Durability, EnterError, Event, Events, Fallback, FallbackFn,
        Fault, Figure, Flow, FlowId, Flows, FollowReason, Handler, Handover, HandoverOutcome, Hook,
        Idle, Interrupted, Interruption, Job, JobHandler, Migration, Missed, Next, OnUnknown, Pass,
        PostError, ProviderSession, ReplyError, Result, Route, RuntimeError, Script, SharedError,
        State, Steps, Tick, UserError, UserState, Verify, Within,
    };
}
mod cli {
    use botmesh::cli::{Flows, main, main_with};
}
mod cli_demo {
    use botmesh::cli::demo::{DemoError, ORDER, Order, WEBHOOK, bot, flows};
}
mod clock {
    use botmesh::clock::{BootInstant, Clock, ManualClock, SystemClock};
}
mod codec {
    use botmesh::codec::{
        DECODE_BYTES_MAX, DecodeError, FORMAT, HEADER_BYTES, Kind, MAGIC, open, open_raw, seal,
        seal_raw,
    };
}
mod config {
    use botmesh::config::{Beginning, Error, HostPort, KEYS, Key, Layers, Place, Settings, find};
}
mod coordinator {
    use botmesh::coordinator::{
        Admission, Admit, CoordinationError, Coordinator, CoordinatorEvent, CoordinatorOptions,
        GroupCoordinator, JournalRecord, JournaledTurn, Lead, LostReason, MemoryCoordinator, Pulse,
        RaftCoordinator, Sticky, Ticket, Turn, UnavailableCause,
    };
}
mod coordinator_conformance {
    use botmesh::coordinator::conformance::{Rig, suite};
}
mod group {
    use botmesh::group::{
        Deadlines, ExecuteError, Group, Limits, MemoryHub, SessionEvent, SessionEvents, Topic,
        Unavailable, Waiter, Wakeups, look,
    };
}
mod http {
    use botmesh::http::ApiError;
}
mod http_cluster {
    use botmesh::http::cluster::{CALLS_MAX, Parts, Probe, router};
}
mod http_coordination {
    use botmesh::http::coordination::{OPENAPI, Options, router, router_with};
}
mod http_gate {
    use botmesh::http::gate::{Gate, admit};
}
mod http_listen {
    use botmesh::http::listen::{Limits, serve};
}
mod http_metrics {
    use botmesh::http::metrics::{CONTENT_TYPE, Requests, Text, count, write_bot};
}
mod http_public {
    use botmesh::http::public::{
        WEBHOOK_BYTES_MAX, WEBHOOKS_IN_FLIGHT_MAX, Webhooks, router, webhooks,
    };
}
mod http_webchat {
    use botmesh::http::webchat::{Options, Origin, OriginError, cors, router};
}
mod machine {
    use botmesh::machine::{
        Admission, Admit, Authority, Batch, BatchReply, Change, ClientId, Command, Cut, DeadLetter,
        Effect, EndReason, Expect, Frozen, Grant, Holder, IdempotencyKey, JournalRecord, LEVEL,
        LEVEL_LOWEST, Limit, Limits, LoadError, Machine, Op, OutboxEntry, Outgoing, QueueKey,
        QueueKind, Refusal, Reply, Row, RowKey, SessionKind, SessionView, Table, TaskView,
        TicketState, hash_of,
    };
}
mod provider {
    use botmesh::provider::{
        BadItem, Batch, Body, Capabilities, Closed, DeliverError, Delivered, Delivery, Inbox, Link,
        Notice, Provider, ProviderError, Receipt, ReceiptState, Reply, Secret, SendError, SentId,
        Webhook, WebhookRequest, WebhookResponse, replies, room,
    };
}
mod provider_conformance {
    use botmesh::provider::conformance::provider;
}
mod provider_discord {
    use botmesh::provider::discord::Discord;
}
mod provider_discord_intents {
    use botmesh::provider::discord::intents::GUILDS;
}
mod provider_email {
    use botmesh::provider::email::{AddressError, Email, Ingested, Server};
}
mod provider_meta {
    use botmesh::provider::meta::{Meta, Surface};
}
mod provider_scripted {
    use botmesh::provider::scripted::{Heard, ScriptedProvider, ScriptedUser};
}
mod provider_telegram {
    use botmesh::provider::telegram::Telegram;
}
mod provider_telegram_entities {
    use botmesh::provider::telegram::entities::{byte_range, marked};
}
mod provider_webchat {
    use botmesh::provider::webchat::{CHANNEL, LISTED, Webchat, room};
}
mod provider_webhook {
    use botmesh::provider::webhook::{
        ErrorBody, LISTED, Mapping, PathError, Posted, ReplyUrlError, WebhookProvider, take_post,
    };
}
mod provider_whatsapp_web {
    use botmesh::provider::whatsapp_web::{AfterUnlinked, Pairing, Storage, WhatsAppWeb, qr};
}
mod raft {
    use botmesh::raft::{
        ApplyHook, Boot, DataDir, DeathAnswer, DeathReport, Identity, JoinAnswer, JoinRequest,
        KnownPeer, LeadStatus, LeaveAnswer, LeaveRequest, Node, NodeError, NodeLimits, NodeOptions,
        NodeStatus, OpenError, Peer, Problem, Readiness, RestoredDirectory, Role, Secret,
        SecretError, SessionStatus, Start, StateMark, Status, Timing, TurnCounts, YieldAnswer,
        YieldRequest,
    };
}
mod store {
    use botmesh::store::{
        Admit, Authority, Claim, CommitError, Consistency, DeadLetter, Expect, Feature, FencedLock,
        GroupStore, JournalRecord, MemoryStore, Op, OutboxEntry, Outgoing, RaftStore, RekeyError,
        Row, RowKey, Store, StoreError, StoreExt, Table, Taken, Task, UpdateError,
    };
}
mod store_conformance {
    use botmesh::store::conformance::{Rig, suite};
}
mod supervise {
    use botmesh::supervise::{
        Contacts, DEATH_PATH, Event, Link, Options, Order, OrphanError, Output, PARENT_VARIABLE,
        SOCKET_VARIABLE, Spec, attach, run,
    };
}
mod testing {
    use botmesh::testing::{
        CoordinatorOptions, Gone, Heard, Limits, ManualClock, MemoryCoordinator, MemoryHub,
        MemoryStore, Replica, ScriptedProvider, ScriptedUser, Sim, SimCluster, SimCounts,
        SimReport, SimUser,
    };
}
mod types {
    use botmesh::types::{
        ChatKey, Fence, Incarnation, KEY_BYTES_MAX, Message, NameError, NodeId, Prefix,
        ProcessToken, ReplicaId, Revision, TicketId, VALUE_BYTES_MAX, check_key, check_name,
    };
}
