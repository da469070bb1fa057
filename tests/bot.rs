//! Bots on a hub: what a bot author relies on, by guarantee. No process of ours, no disk; the machine
//! under them is the one the Raft group runs. Those by email read from a real server.

#![allow(clippy::unwrap_used, unreachable_pub, reason = "a test panics on what it did not expect")]

mod bot {
    pub mod support;

    mod chat_data;
    mod conform;
    mod content_limits;
    mod conversations;
    mod dialogue;
    mod discord;
    mod discord_gateway;
    mod discord_speaks;
    mod durability;
    mod edits;
    mod edits_failover;
    mod email;
    mod events;
    mod eviction;
    mod fair_sending;
    mod files;
    mod gestures;
    mod handoff;
    mod handover;
    mod jobs;
    mod kept;
    mod late_failures;
    mod life;
    mod local_fence;
    mod messages;
    mod meta;
    mod meta_client;
    mod meta_people;
    mod misleading_answers;
    mod odd_mail;
    mod order_flow;
    mod outreach;
    mod people;
    mod platform_faults;
    mod provider_quirks;
    mod questions;
    mod rate_limit_scope;
    mod rejected_questions;
    mod rekey;
    mod reminders;
    mod reported_answers;
    mod reported_chat_data;
    mod reported_content;
    mod reported_rate_limits;
    mod sends;
    mod sticky;
    mod suspend;
    mod taps;
    mod taps_on_platforms;
    mod telegram;
    mod transports;
    mod typed_input;
    mod undisturbed;
    mod upgrade;
    mod webhook;
    mod webhook_bodies;
    mod whatsapp_web;
    mod whatsapp_web_content;
    mod whatsapp_web_journal;
    mod whatsapp_web_storage;
}
