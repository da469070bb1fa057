//! What the WhatsApp Web provider sends besides text, and how it handles groups (guarantees WW1 to WW7).
//!
//! The tests run against a fake server and media host. Linking and failover are tested in `bot/whatsapp_web.rs`.

mod failures;
mod files;
mod gestures;
mod mentions;
mod rate_limit;
mod setup;
