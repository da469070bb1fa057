//! Assistants: streamed answers, Markdown, bursts of messages and the chat page.

mod failover;
mod gather;
mod markdown;
mod markdown_platforms;
mod model_server;
mod page;
mod shop;
mod stream;
