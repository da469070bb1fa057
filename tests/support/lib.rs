//! Code shared by the integration tests: clusters of real processes, fake platforms and checkers.
//!
//! It is a crate so that it compiles once, not once for each test binary.

#![allow(clippy::unwrap_used, missing_docs, reason = "test code")]

pub mod api;
pub mod bot_api;
pub mod cluster;
mod content_rules;
pub mod demo;
pub mod discord_api;
mod discord_rest;
pub mod disks;
pub mod forms;
pub mod graph_api;
pub mod histories;
pub mod ledger;
pub mod linearize;
pub mod links;
pub mod mail;
pub mod matrix_api;
pub mod member;
pub mod models;
pub mod pages;
pub mod ports;
pub mod programs;
pub mod proxy;
pub mod pulses;
pub mod session;
pub mod simulated;
pub mod slack_api;
pub mod smtp;
pub mod talk;
pub mod turnlog;
pub mod whatsapp_api;
pub mod whatsapp_media;
pub mod whatsapp_people;
mod whatsapp_stanzas;
pub mod whatsapp_wire;
pub mod workload;
