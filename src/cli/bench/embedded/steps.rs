//! The cost of durable steps: `botmesh bench steps`.
//!
//! One handler makes a bare commit, a recorded call and an at-most-once call in turn, so that all three meet the same
//! load. The calls' closures return at once.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Fault;
use super::cluster::{Cluster, Who};
use super::messages::{Ears, User};
use crate::bot::{
    Bot, BotBuilder, Call, Convo, Coordination, Ctx, Flow, FlowId, Next, Result, Route,
};
use crate::cli::bench::args::StepsArgs;
use crate::cli::bench::report::Report;
use crate::coordinator::CoordinatorOptions;
use crate::group::Group;
use crate::machine::Command;
use crate::store::GroupStore;
use crate::tls::Mode;
use crate::types::Prefix;

const PATIENCE: Duration = Duration::from_secs(10);
/// The chats take turns, and the first message of each is not measured.
const CHATS: usize = 50;

crate::steps! { enum At { Wait } }

const WAITING: FlowId<()> = FlowId::new("waiting");

async fn waiting(_at: At, c: &mut Convo<()>) -> Result<Next<At>> {
    c.ask("And?").timeout(Duration::from_secs(3_600)).await?;
    c.goto(At::Wait)
}

/// Runs the measurements.
pub(crate) async fn run(program: &Path, tls: Mode, args: &StepsArgs) -> Result<Report, Fault> {
    let mut report = Report::new(format!("botmesh bench steps --messages {}", args.messages), 1);
    let mut cluster = Cluster::start(program, tls).await?;
    cluster.lead(Who::Here).await?;

    let samples = Arc::new(Mutex::new(Vec::new()));
    let (group, sink) = (cluster.group(), samples.clone());
    let calls = Bot::builder().on(Route::Any, async move |ctx| {
        let took = time_calls(ctx, &*group).await?;
        sink.lock().push(took);
        Ok(ctx.reply("Done.").await?)
    });
    talk(&cluster, "calls", calls, args.messages).await?;
    let samples = samples.lock().split_off(CHATS);
    let mut medians = [0.0; 3];
    for (at, name) in ["bare_commit", "recorded_call", "at_most_once_call"].iter().enumerate() {
        let mut took: Vec<f64> = samples.iter().map(|sample| sample[at]).collect();
        took.sort_by(f64::total_cmp);
        medians[at] = took[took.len() / 2];
        report.add(*name, "ms", took);
    }
    report.add("recorded_call_in_bare_commits", "1", vec![medians[1] / medians[0]]);
    report.add("at_most_once_call_in_bare_commits", "1", vec![medians[2] / medians[0]]);

    let plain = Bot::builder().on(Route::Any, async |ctx| Ok(ctx.reply("Done.").await?));
    let waits = Bot::builder()
        .flow(Flow::new(WAITING, waiting).persistent())
        .on(Route::Any, async |ctx| Ok(ctx.enter(WAITING, ()).await?));
    for (name, bot) in [("plain", plain), ("wait_with_timeout", waits)] {
        let entries = talk(&cluster, name, bot, args.messages).await?;
        report.add(format!("entries_per_message_{name}"), "1", vec![entries]);
    }
    cluster.stop().await;
    Ok(report)
}

/// Returns the milliseconds of a bare commit, a recorded call and an at-most-once call.
async fn time_calls(ctx: &mut Ctx, group: &dyn Group) -> Result<[f64; 3]> {
    async fn charge(call: Call) -> Result<String> {
        Ok(format!("receipt-{}", call.key()))
    }
    let began = Instant::now();
    let deadline = group.clock().now() + PATIENCE;
    group.execute(Command::Noop, deadline).await?;
    let bare = began.elapsed();
    ctx.once("charge", charge).await?;
    let recorded = began.elapsed();
    ctx.once("fax", charge).at_most_once().await?;
    let took = [bare, recorded - bare, began.elapsed() - recorded];
    Ok(took.map(|time| time.as_secs_f64() * 1_000.0))
}

/// Sends a bot one message at a time, and returns the number of log entries per message.
async fn talk(cluster: &Cluster, name: &str, bot: BotBuilder, count: u32) -> Result<f64, Fault> {
    let store = GroupStore::new(cluster.group(), Prefix::new(name)?);
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let ears = Ears::default();
    let bot = bot.provider(ears.clone()).store(store).coordination(coordination).build().await?;
    bot.start().await?;
    let user = |chat| User::new(vec![bot.link()], &ears, format!("{name}-{chat}"));
    let mut users: Vec<User> = (0..CHATS).map(user).collect();
    for user in &mut users {
        user.says().await?;
    }
    let before = cluster.applied();
    for message in 0..count as usize {
        users[message % CHATS].says().await?;
    }
    let entries = (cluster.applied() - before) as f64 / f64::from(count);
    bot.stop().await?;
    Ok(entries)
}
