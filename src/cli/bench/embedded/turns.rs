//! What a turn and a message cost: `botmesh bench turns`.
//!
//! Figures of one machine say nothing about another, so its bare limits (one fdatasync, one loopback round trip,
//! one commit of nothing) are measured in the same run: compare ratios.
//!
//! A turn: take a ticket → the *own* node applies the grant → release, answered after the own node applied it.
//! Every turn is checked: no two of a chat at one instant, fences only grow.
//!
//! Messages go a longer way: a bot on the node of this process journals each, takes it through a step of a
//! persistent flow and sends the reply.

use std::path::Path;
use std::time::Duration;

use super::cluster::{Cluster, Who};
use super::cpu::CpuTime;
use super::{Fault, limits, load, messages, reminders, spread, timeline};
use crate::bot::Bot;
use crate::cli::bench::args::TurnsArgs;
use crate::cli::bench::report::Report;
use crate::tls::Mode;

/// Chats the load is spread over.
const CHATS: usize = 10_000;
/// Chats of a bot that messages are spread over.
pub(super) const MESSAGE_CHATS: usize = 1_000;
/// Turns in flight.
pub(super) const IN_FLIGHT: usize = 256;
/// Calls one after the other, for each second that a measurement is to take.
const SINGLE: usize = 200;

/// Measures.
pub(crate) async fn run(program: &Path, tls: Mode, args: &TurnsArgs) -> Result<Report, Fault> {
    let parts = [
        (" --turns", args.turns),
        (" --connection", args.connection),
        (" --spread", args.spread),
        (" --messages", args.messages),
        (" --reminders", args.reminders),
    ];
    let flags: String = parts.iter().filter(|(_, asked)| *asked).map(|(flag, _)| *flag).collect();
    let mut run = Run {
        cluster: Cluster::start(program, tls).await?,
        report: Report::new(format!("botmesh bench turns --seconds {}{flags}", args.seconds), 1),
        length: Duration::from_secs(args.seconds.into()),
        single: SINGLE * args.seconds as usize,
    };
    run.report.add("fdatasync", "ms", limits::fdatasync(run.cluster.dir())?);
    run.report.add("loopback_round_trip", "ms", limits::round_trip()?);
    let all = flags.is_empty();
    if all {
        // First: nothing has grown yet.
        run.idle().await?;
    }
    if all || args.turns {
        run.one_client().await?;
        run.many_clients().await?;
    }
    if all || args.connection {
        run.outside().await?;
    }
    if all || args.messages {
        // Last: the message ids it leaves remembered are no part of what a turn costs.
        run.messages().await?;
    }
    if args.reminders {
        run.cluster.lead(Who::Here).await?;
        reminders::run(&run.cluster, run.length, &mut run.report).await?;
    }
    run.cluster.stop().await;
    if all || args.spread {
        spread::run(program, tls, (CHATS, IN_FLIGHT), run.length, &mut run.report).await?;
    }
    Ok(run.report)
}

struct Run {
    cluster: Cluster,
    report: Report,
    /// Of one measurement under load.
    length: Duration,
    /// Calls of one measurement with one client.
    single: usize,
}

impl Run {
    async fn idle(&mut self) -> Result<(), Fault> {
        let Self { cluster, report, length, .. } = self;
        report.add("idle_rss", "MiB", cluster.resident_mib()?);
        cluster.lead(Who::Here).await?;
        let led = cluster.idle(*length).await;
        report.add("idle_entries", "1/s", vec![led.entries]);
        report.add("idle_requests_to_leader", "1/s", vec![led.requests]);
        cluster.lead(Who::There).await?;
        report.add("idle_requests_to_follower", "1/s", vec![cluster.idle(*length).await.requests]);
        Ok(())
    }

    async fn one_client(&mut self) -> Result<(), Fault> {
        let Self { cluster, report, single, .. } = self;
        timeline::run(cluster, *single, report).await?;
        cluster.lead(Who::Here).await?;
        let before = CpuTime::now(cluster)?;
        let one = load::one_client(cluster, *single).await?;
        // Each round is a bare commit and the two of a turn.
        before.elapsed(cluster)?.report("commit", 3.0 * *single as f64, report);
        report.add("bare_commit_1_client", "ms", one.commits);
        report.add("ticket_to_grant_1_client", "ms", one.grants);
        report.add("whole_turn_1_client", "ms", one.turns);
        report.add("hand_over", "ms", load::hand_overs(cluster, *single / 4).await?);
        Ok(())
    }

    async fn many_clients(&mut self) -> Result<(), Fault> {
        let Self { cluster, report, length, .. } = self;
        cluster.lead(Who::Here).await?;
        let turns = load::many(cluster.coordinator().await?, CHATS, IN_FLIGHT, *length);
        let (leader, cpu) = tokio::try_join!(turns, CpuTime::under_load(cluster, *length))?;
        cpu.report("turn", leader.per_second.iter().sum(), report);
        report.add("turns_through_leader", "1/s", leader.per_second);
        report.add("ticket_to_grant_256_clients", "ms", leader.grants);
        report.checked(leader.checks);

        cluster.lead(Who::There).await?;
        let follower = load::many(cluster.coordinator().await?, CHATS, IN_FLIGHT, *length).await?;
        report.add("turns_through_follower", "1/s", follower.per_second);
        report.checked(follower.checks);
        Ok(())
    }

    /// Programs that embed no node, talking to the leader in another process.
    async fn outside(&mut self) -> Result<(), Fault> {
        let Self { cluster, report, length, .. } = self;
        cluster.lead(Who::There).await?;
        let coordinator = cluster.remote_coordinator().await?;
        let remote = load::many(coordinator, CHATS, IN_FLIGHT, *length).await?;
        report.add("turns_over_one_connection", "1/s", remote.per_second);
        report.add("ticket_to_grant_over_one_connection", "ms", remote.grants);
        report.checked(remote.checks);

        let http = load::over_http(cluster, CHATS, IN_FLIGHT, *length).await?;
        report.add("turns_over_http", "1/s", http.per_second);
        report.checked(http.checks);
        report.add("loaded_rss", "MiB", cluster.resident_mib()?);
        Ok(())
    }

    async fn messages(&mut self) -> Result<(), Fault> {
        let Self { cluster, report, length, single } = self;
        cluster.lead(Who::Here).await?;
        let bot = messages::flows(Bot::builder());
        let messages =
            messages::through_bot(cluster, "messages", bot, MESSAGE_CHATS, IN_FLIGHT, *length)
                .await?;
        report.add("message_to_reply_1_client", "ms", messages.one);
        report.add("entries_per_message_1_client", "1", vec![messages.entries]);
        messages.cpu.report("message", messages.many.per_second.iter().sum(), report);
        report.add("messages_through_leader", "1/s", messages.many.per_second);
        report.add("message_to_reply_256_clients", "ms", messages.many.grants);
        report.checked(messages.many.checks);
        for (name, entries) in messages::costs(cluster, *single / 16).await? {
            report.add(name, "1", vec![entries]);
        }
        Ok(())
    }
}
