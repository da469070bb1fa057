//! Warns when message ids are forgotten before the configured deduplication window ends (guarantee T5).

use std::sync::Arc;
use std::time::Duration;

use crate::raft::member::Member;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often the warning is repeated, unless the window has halved again.
const WARN_EVERY: Duration = Duration::from_secs(3_600);

/// Checks the window for as long as the node runs.
pub(crate) async fn watch(member: Arc<Member>) {
    let mut warned = None;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let (window_ms, limits) =
            member.state.read(|machine| (machine.dedupe_window_ms(), *machine.limits()));
        let now = member.clock.now();
        let is_news = warned.is_none_or(|(at, ms)| now - at >= WARN_EVERY || window_ms < ms / 2);
        if window_ms >= limits.dedupe_ms || !is_news {
            continue;
        }
        warned = Some((now, window_ms));
        let show = |ms: u64| humantime::format_duration(Duration::from_secs(ms / 1_000));
        warn!(
            "the deduplication window has shrunk from {} to {} because the limit of {} message \
             ids has been reached, so a message redelivered after that time will be handled \
             twice; raise dedupe_ids (about 50 bytes of memory each) or lower dedupe_window",
            show(limits.dedupe_ms),
            show(window_ms),
            limits.dedupe_ids_max
        );
    }
}
