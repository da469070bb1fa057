//! Reads the settings that limit messages and new identities.

use std::sync::Arc;
use std::time::Duration;

use crate::config::{Error, Layers, Settings, rate};
use crate::provider::limits::{PublicLimits, Window};
use crate::provider::proxies::TrustedProxies;
use crate::types::ChatAccess;

const SIGNED_MESSAGES: (usize, Duration) = (120, Duration::from_secs(60));
const IDENTITIES: (usize, Duration) = (60, Duration::from_secs(3_600));
/// Uploads leave this much free space, plus twice the low-water mark. It covers the uploads in flight.
const DISK_RESERVE: u64 = 64 << 20;

pub(super) fn read(
    layers: &Layers,
    settings: &Settings,
    answers_blocked: bool,
) -> Result<PublicLimits, Error> {
    let is_signed = settings.webchat == ChatAccess::Signed;
    let messages = layers.read("chat_rate_limit", rate)?;
    let identities = layers.read("webchat_identity_limit", rate)?;
    let proxies = layers.read("trusted_proxies", TrustedProxies::parse)?;
    if is_signed && identities.flatten().is_some() && proxies.is_none() {
        tracing::warn!(
            "`webchat_identity_limit` has no effect until you set `trusted_proxies` to the \
             addresses of your proxies, or to \"direct\""
        );
    }
    let dir = settings.dir.clone();
    let reserve = settings.disk_low_water.saturating_mul(2).saturating_add(DISK_RESERVE);
    // If the disk cannot be read, the write reports the error.
    let has_space = move || {
        !rustix::fs::statvfs(&dir)
            .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < reserve)
    };
    let identities = identities.unwrap_or(Some(IDENTITIES)).filter(|_| is_signed);
    Ok(PublicLimits {
        page_channel: crate::provider::webchat::CHANNEL,
        page_messages: messages.unwrap_or(is_signed.then_some(SIGNED_MESSAGES)).map(Window::new),
        other_messages: messages.flatten().map(Window::new),
        identities: identities.map(Window::new).zip(proxies),
        answers_blocked,
        has_space: Arc::new(has_space),
    })
}
