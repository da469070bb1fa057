//! Assistants: streamed answers, Markdown, bursts of messages and the chat page.

#![allow(clippy::unwrap_used, reason = "a test that cannot continue fails")]

#[path = "assistant/failover.rs"]
mod failover;
#[path = "assistant/gather.rs"]
mod gather;
#[path = "assistant/markdown.rs"]
mod markdown;
#[path = "assistant/markdown_platforms.rs"]
mod markdown_platforms;
#[path = "assistant/model_server.rs"]
mod model_server;
#[path = "assistant/page.rs"]
mod page;
#[path = "assistant/shop.rs"]
mod shop;
#[path = "assistant/stream.rs"]
mod stream;
