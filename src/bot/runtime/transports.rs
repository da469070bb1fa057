//! Runs providers. One that allows a single session runs only on the replica elected for it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::bot::delivery::admission::BotInbox;
use crate::bot::delivery::later::Later;
use crate::bot::error::RuntimeError;
use crate::bot::events::{Event, FollowReason};
use crate::bot::services::{Phase, lead_of};
use crate::bot::turn::runtime::Runtime;
use crate::coordinator::error::LostReason;
use crate::coordinator::peers::Peers;
use crate::coordinator::{Lead, Permit};
use crate::machine::Heir;
use crate::provider::{Closed, Link, Provider};
use crate::store::{Authority, CommitError, Op};

/// Wait before a provider that ended is started again.
const RESTART_WAIT: Duration = Duration::from_secs(3);
/// How often a stopping bot checks whether it is paused.
const PAUSE_CHECK: Duration = Duration::from_millis(100);
/// How long a replica that steps down waits for its sends in flight, and how often it checks them.
const RECORD_WAIT_MAX: Duration = Duration::from_secs(2);
const RECORD_CHECK: Duration = Duration::from_millis(10);
/// How long a provider has to close, if a healthier replica is waiting for its connection.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(1);
/// Longest wait of a replica whose session another took, before it campaigns again.
const EVICTED_WAIT_MAX: Duration = Duration::from_secs(300);
/// Whoever led for so long is neither evicted in turn nor refused each time: what ends it now is new.
const LED_WELL: Duration = Duration::from_secs(2 * EVICTED_WAIT_MAX.as_secs());

/// Runs a provider, again when it ends, until the bot closes.
pub(crate) async fn providing(runtime: Arc<Runtime>, provider: Arc<dyn Provider>, link: Link) {
    let running = async {
        loop {
            run_once(&runtime, &provider, &link).await;
            if !waited(&runtime, RESTART_WAIT).await {
                return;
            }
        }
    };
    tokio::join!(name_channel_owner(&runtime, provider.id(), false), running);
}

/// Says whose the provider's journaled messages and replies are, once at the start: the elected
/// replica's, or any replica's (guarantee D6).
async fn name_channel_owner(runtime: &Runtime, provider: &str, elected: bool) {
    if !runtime.mode.is_journaled() {
        return;
    }
    loop {
        let lead = elected.then(|| lead_of(provider));
        let owner = Op::Home { channel: provider.to_owned(), lead };
        match runtime.store.commit(Authority::Nobody, vec![owner]).await {
            // A store of the user's own that knows no owners of channels leaves messages where they came in.
            Ok(_) | Err(CommitError::Unsupported { .. }) => return,
            Err(error) => {
                tracing::warn!(
                    %provider, %error,
                    "failed to record which replica handles this provider's messages; retrying"
                )
            }
        }
        if !waited(runtime, RESTART_WAIT).await {
            return;
        }
    }
}

/// Runs a provider to its end; reports an end that nobody asked for.
async fn run_once(runtime: &Runtime, provider: &Arc<dyn Provider>, link: &Link) -> Closed {
    let (closed, why) = match provider.run(link.clone()).await {
        Ok(Closed::Asked) => return Closed::Asked,
        Ok(Closed::Replaced) => (
            Closed::Replaced,
            "another connection to the same account replaced this one".to_owned(),
        ),
        Ok(Closed::Unlinked) => {
            let why = "the token was revoked or the account was unlinked; set a new token or \
                       link the account again";
            (Closed::Unlinked, why.to_owned())
        }
        Ok(Closed::Refused(why)) => {
            (Closed::Refused(why), format!("the platform rejected the connection: {why}"))
        }
        Ok(closed) => (closed, "the platform closed the connection".to_owned()),
        Err(error) => (Closed::ByPeer, error.why),
    };
    if runtime.phase() == Phase::Open {
        runtime.metrics.connection_ended(provider.id(), &closed);
        runtime.health.suspect(provider.id());
        let provider = provider.id().to_owned();
        runtime.events.error(None, RuntimeError::Provider { provider, why });
    }
    closed
}

/// `false` when the bot closes first.
async fn waited(runtime: &Runtime, wait: Duration) -> bool {
    let until = runtime.clock.now() + wait;
    tokio::select! {
        biased;
        () = runtime.reached(Phase::Closing) => false,
        () = runtime.clock.sleep_until(until) => true,
    }
}

/// Runs a provider again and again, until it is no use here (guarantee D2): another session took its place,
/// its account is gone or refused, it was not connected for `down`, or the bot closes.
async fn keep_open(
    runtime: &Runtime,
    provider: &Arc<dyn Provider>,
    link: &Link,
    down: Duration,
) -> Closed {
    let again = async {
        loop {
            let closed = run_once(runtime, provider, link).await;
            runtime.connected(provider.id(), false);
            if !matches!(closed, Closed::ByPeer) {
                return closed;
            }
            tokio::select! {
                biased;
                () = runtime.drain.becomes(true) => return Closed::Asked,
                goes_on = waited(runtime, RESTART_WAIT.min(down)) => if !goes_on { return closed },
            }
        }
    };
    tokio::select! {
        biased;
        closed = again => closed,
        () = disconnected(runtime, provider.id(), down) => Closed::ByPeer,
    }
}

/// Resolves once a provider was not connected for `down`. A connection that does not last for longer
/// than the wait between two tries is none.
async fn disconnected(runtime: &Runtime, provider: &str, down: Duration) {
    let mut all = runtime.connected.subscribe();
    let is = |all: &BTreeMap<String, bool>| all.get(provider).copied().unwrap_or(true);
    loop {
        // The sender is the runtime's own, here and below.
        let _ = all.wait_for(|all| !is(all)).await;
        let due = runtime.clock.now() + down;
        loop {
            tokio::select! {
                biased;
                _ = all.wait_for(is) => {}
                () = runtime.clock.sleep_until(due) => return,
            }
            let lasts = runtime.clock.now() + RESTART_WAIT;
            tokio::select! {
                biased;
                _ = all.wait_for(|all| !is(all)) => {}
                () = runtime.clock.sleep_until(lasts) => break,
            }
        }
    }
}

/// Asks a provider to close once the bot stops, is drained or yields to a healthier replica. Resolves if that replica
/// has waited too long.
async fn closing(runtime: &Runtime, provider: &str, close: tokio::sync::watch::Sender<bool>) {
    tokio::select! {
        biased;
        () = runtime.reached(Phase::Closing) => {}
        () = runtime.drain.becomes(true) => {}
        () = runtime.health.yields(provider, true) => {
            tracing::warn!(%provider, "handing the platform connection to a healthier replica");
            close.send_replace(true);
            return runtime.clock.sleep_until(runtime.clock.now() + CLOSE_WAIT_MAX).await;
        }
    }
    close.send_replace(true);
    std::future::pending().await
}

/// Records the sends in flight, and leaves the waiting replies to the next leader. Any reply that this replica still
/// owns when it releases the lease is in doubt.
async fn settle_replies(runtime: &Runtime, provider: &str, lead: &Lead) {
    let can_transfer = Peers::of(&*runtime.coordinator).is_some();
    runtime.health.set_heir(provider, can_transfer.then(|| Heir::NextLeader(lead.fence())));
    let settled = async {
        let sender = &runtime.sender;
        while sender.has_unrecorded(provider) || (can_transfer && sender.is_sending(provider)) {
            tokio::time::sleep(RECORD_CHECK).await;
        }
    };
    tokio::select! {
        biased;
        _ = lead.lost() => {}
        _ = tokio::time::timeout(RECORD_WAIT_MAX, settled) => {}
    }
    runtime.health.set_heir(provider, None);
}

/// Resolves if the bot is stopping while it is paused. A paused provider cannot close, and would delay the shutdown.
async fn paused_at_shutdown(runtime: &Runtime, permit: &Permit) {
    runtime.reached(Phase::Closing).await;
    while permit.is_valid() {
        runtime.clock.sleep_until(runtime.clock.now() + PAUSE_CHECK).await;
    }
}

/// Runs an exclusive provider while this replica leads it (guarantee D1), and steps down when it stays
/// closed for `down`.
pub(crate) async fn leading(runtime: Arc<Runtime>, provider: Arc<dyn Provider>, down: Duration) {
    let name = lead_of(provider.id());
    name_channel_owner(&runtime, provider.id(), true).await;
    let mut reason = FollowReason::Waiting;
    let mut evictions = 0_u32;
    loop {
        tokio::select! {
            biased;
            () = runtime.reached(Phase::Closing) => return,
            () = async {
                runtime.drain.becomes(false).await;
                runtime.health.yields(provider.id(), false).await;
            } => {}
        }
        runtime.events.emit(Event::Follower { name: name.clone(), reason });
        let lead = tokio::select! {
            biased;
            () = runtime.reached(Phase::Closing) => return,
            () = runtime.drain.becomes(true) => continue,
            () = runtime.health.yields(provider.id(), true) => continue,
            lead = runtime.campaign(&name, provider.takeover_wait()) => lead,
        };
        let lead = match lead {
            Ok(lead) => Arc::new(lead),
            Err(error) => {
                runtime.events.error(None, error);
                if !waited(&runtime, RESTART_WAIT).await {
                    return;
                }
                continue;
            }
        };
        let since = runtime.clock.now();
        runtime.leads(provider.id(), true);
        runtime.events.emit(Event::Leader { name: name.clone(), fence: lead.fence() });
        let later = Arc::new(Later::new(provider.id()));
        let inbox = BotInbox {
            services: runtime.services.clone(),
            lead: Some(Arc::downgrade(&lead)),
            later: runtime.mode.is_journaled().then(|| later.clone()),
        };
        let close = tokio::sync::watch::channel(false).0;
        let link = Link::new(Arc::new(inbox), close.subscribe());
        let mut closed = None;
        let permit = lead.permit();
        tokio::select! {
            biased;
            lost = lead.lost() => {
                reason = FollowReason::Expired;
                runtime.events.emit(Event::LeaseLost { key: name.clone(), reason: lost });
            }
            how = permit.gate(keep_open(&runtime, &provider, &link, down)) => {
                closed = Some(how);
                reason = FollowReason::SteppedDown;
            }
            () = paused_at_shutdown(&runtime, &permit) => {
                closed = Some(Closed::Asked);
                reason = FollowReason::SteppedDown;
            }
            () = later.bring(&runtime.services, &lead), if runtime.mode.is_journaled() => {}
            () = closing(&runtime, provider.id(), close) => reason = FollowReason::SteppedDown,
        }
        runtime.connected(provider.id(), false);
        if closed == Some(Closed::Asked) && lead.check().is_ok() {
            // What still runs may have something to say: the lead goes after it, or with the session.
            tokio::select! {
                biased;
                () = runtime.reached(Phase::Closing) => {
                    return runtime.retained_leads.lock().push(lead);
                }
                () = runtime.health.yields(provider.id(), true) => {}
                () = runtime.is_quiet(provider.id()) => {}
            }
        }
        settle_replies(&runtime, provider.id(), &lead).await;
        runtime.leads(provider.id(), false);
        if reason == FollowReason::SteppedDown && runtime.phase() == Phase::Open {
            let lost = LostReason::SteppedDown;
            runtime.events.emit(Event::LeaseLost { key: name.clone(), reason: lost });
        }
        drop(lead);
        if runtime.clock.now() - since >= LED_WELL {
            evictions = 0;
        }
        // Two that evict each other in turn are to do so ever more seldom.
        evictions = match closed {
            Some(Closed::Replaced | Closed::Unlinked | Closed::Refused(_)) => evictions + 1,
            _ => 0,
        };
        let wait = RESTART_WAIT * 2_u32.saturating_pow(evictions.min(16));
        if evictions > 0 {
            runtime.health.resting.lock().insert(provider.id().to_owned());
            runtime.health.changed.notify_one();
        }
        tokio::select! {
            biased;
            is_open = waited(&runtime, wait.min(EVICTED_WAIT_MAX)) => if !is_open { return },
            () = provider.reconfigured() => evictions = 0,
        }
        runtime.health.resting.lock().remove(provider.id());
    }
}
