//! What a group costs that has met many chats: `botmesh bench size`.
//!
//! Each chat says one word through a webhook's provider and gets one answer, or `--replies`, which stay listed. Then a follower
//! in a process of its own does what operators ask of a node, and the clock and the kernel say what it took.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Who};
use super::{Fault, load, process};
use crate::bot::{Bot, Convo, Coordination, Ctx, Flow, FlowId, Idle, Next, Route};
use crate::cli::bench::args::SizeArgs;
use crate::cli::bench::report::{Checks, Report};
use crate::cli::output::with_progress;
use crate::coordinator::CoordinatorOptions;
use crate::provider::webhook::WebhookProvider;
use crate::raft;
use crate::steps;
use crate::store::{Feature, GroupStore, Store};
use crate::tls::Mode;
use crate::types::{ChatKey, Message, Prefix};

/// Replies that one delivery of messages causes.
const AT_ONCE: u32 = 250;
/// Replies in each of the long chats, which are added last.
const MANY_REPLIES: u32 = 200;
/// Deliveries that are not handled yet.
const IN_FLIGHT: u32 = 4;
/// How long the bot may take for those.
const PATIENCE: Duration = Duration::from_secs(60);
/// Chats whose replies are read again, spread evenly over all.
const SAMPLE: u32 = 10_000;
/// The request of an open console, and the seconds between two of them.
const CONSOLE: [&str; 1] = ["/console/overview"];
const CONSOLE_INTERVAL_S: u32 = 5;

const GREETING: &str = "Hello! What would you like to eat today?";

steps! { enum At { Dish } }

/// Longer than any run, so that no timer fires.
const DAY: Duration = Duration::from_secs(24 * 3_600);

/// The state says whether the question has timers.
const ORDER: FlowId<bool> = FlowId::new("order");

async fn order(_at: At, c: &mut Convo<bool>) -> crate::bot::Result<Next<At>> {
    if c.state {
        c.idle(DAY, Idle::say("Are you still there?"));
        c.ask(GREETING).timeout(2 * DAY).await?;
    } else {
        c.ask(GREETING).await?;
    }
    c.end()
}

/// Measures.
pub(crate) async fn run(program: &Path, tls: Mode, args: &SizeArgs) -> Result<Report, Fault> {
    let SizeArgs { chats, replies, seconds, conversations, unload_after, .. } = *args;
    let length = Duration::from_secs(seconds.into());
    let mut command = format!("botmesh bench size --chats {chats} --seconds {seconds}");
    command.extend((replies > 1).then(|| format!(" --replies {replies}")));
    command.extend(conversations.then_some(" --conversations"));
    command.extend(args.timers.then_some(" --timers"));
    command.extend(unload_after.map(|after| format!(" --unload-after {}ms", after.as_millis())));
    let mut report = Report::new(command, 1);
    let mut cluster = Cluster::start(program, tls).await?;
    idle(&cluster, "empty", &[], seconds, &mut report).await?;
    idle(&cluster, "empty_with_console", &CONSOLE, seconds, &mut report).await?;

    let (bot, room) = start_bot(&cluster, args, replies).await?;
    let filling = fill(&bot, &room, 0..chats, replies);
    report.add("fill", "s", timed("creating the chats", filling).await?);
    with_progress(|| "writing the state to disk".to_owned(), cluster.saved()).await;
    report.add("rss_with_bot", "MiB", vec![process::resident_mib(std::process::id())?]);
    report.add("conversations_in_memory", "1", vec![bot.chats_in_memory() as f64]);
    if let Some(silence) = unload_after {
        let unloaded = async {
            while bot.chats_in_memory() > 0 {
                sleep(Duration::from_millis(100)).await;
            }
        };
        let waited = timeout(silence.saturating_add(PATIENCE), unloaded);
        with_progress(|| "unloading the conversations".to_owned(), waited).await?;
        let name = if args.timers { "rss_unloaded_with_timers" } else { "rss_unloaded" };
        report.add(name, "MiB", vec![process::resident_mib(std::process::id())?]);
    }
    bot.stop().await?;
    idle(&cluster, "filled", &[], seconds, &mut report).await?;

    read_back(&cluster, args, &mut report).await?;

    cluster.lead(Who::Here).await?;
    let (client, file) = (cluster.client()?, cluster.dir().join("backup"));
    let ((), grants) = load::grants_during(&cluster, sleep(length)).await?;
    report.add("ticket_to_grant", "ms", grants);
    let backup = timed("a backup", client.download("/cluster/backup", &file));
    let (took, grants) = load::grants_during(&cluster, backup).await?;
    report.add("ticket_to_grant_during_backup", "ms", grants);
    report.add("backup", "s", took?);
    report.add("backup_file", "MiB", vec![file.metadata()?.len() as f64 / f64::from(1 << 20)]);

    report.add("restart", "s", timed("a restart", cluster.restart()).await?);
    idle(&cluster, "restarted", &[], seconds, &mut report).await?;
    report.add(
        "snapshot",
        "s",
        timed("a snapshot", client.change("/cluster/snapshot", json!({}))).await?,
    );
    report.add("join", "s", timed("a join", cluster.add()).await?);

    // Compare with `rss_filled`: these chats add twice as many replies as there were chats.
    let (bot, room) = start_bot(&cluster, args, MANY_REPLIES).await?;
    let long_chats = chats..chats.saturating_add(chats.div_ceil(100));
    timed("creating chats with long histories", fill(&bot, &room, long_chats, MANY_REPLIES))
        .await?;
    with_progress(|| "writing the state to disk".to_owned(), cluster.saved()).await;
    bot.stop().await?;
    idle(&cluster, "with_long_chats", &[], seconds, &mut report).await?;

    cluster.stop().await;
    // The node is never started, so nobody dials its address.
    let (dir, first) = (cluster.dir().join("restored"), ("n1", "127.0.0.1:9101"));
    report.add("restore", "s", timed("a restore", raft::restore(&file, &dir, first)).await?);
    Ok(report)
}

/// The seconds it took, as the one sample of a figure.
async fn timed<T, E>(what: &str, work: impl Future<Output = Result<T, E>>) -> Result<Vec<f64>, E> {
    let began = Instant::now();
    with_progress(|| what.to_owned(), work).await?;
    Ok(vec![began.elapsed().as_secs_f64()])
}

/// Processor time and memory of a follower that is asked for nothing but these paths.
async fn idle(
    cluster: &Cluster,
    name: &str,
    paths: &[&str],
    seconds: u32,
    report: &mut Report,
) -> Result<(), Fault> {
    let (client, pid) = (
        cluster.client()?,
        cluster
            .pids()
            .next()
            .ok_or("cannot measure idle CPU time because no other node is running")?,
    );
    let (began, before) = (Instant::now(), process::time_us(pid)?);
    for second in 0..seconds {
        for path in paths.iter().filter(|_| second % CONSOLE_INTERVAL_S == 0) {
            client.get(path).await?;
        }
        sleep(Duration::from_secs(1)).await;
    }
    let share = (process::time_us(pid)? - before) / began.elapsed().as_micros() as f64;
    report.add(format!("cpu_{name}"), "% of a core", vec![share * 100.0]);
    report.add(format!("rss_{name}"), "MiB", vec![process::resident_mib(pid)?]);
    Ok(())
}

fn chat(number: u32) -> ChatKey {
    ChatKey::new("web", format!("user-{number}"))
}

/// Reads all replies of some chats at rest.
async fn read_back(cluster: &Cluster, args: &SizeArgs, report: &mut Report) -> Result<(), Fault> {
    let (chats, expected) = (args.chats, args.replies as usize);
    let store = GroupStore::new(cluster.group(), Prefix::new("size")?);
    let (mut took, mut checks) = (Vec::new(), Checks::default());
    for number in (0..chats).step_by((chats / SAMPLE).max(1) as usize) {
        let began = Instant::now();
        let replies = store.outbox(&chat(number).to_string(), 0, expected + 1).await?;
        took.push(began.elapsed().as_secs_f64() * 1_000.0);
        let id = format!("m-{number}");
        let found = replies.iter().filter(|reply| reply.in_reply_to == id).count();
        checks.lost += expected.saturating_sub(found) as u64;
        checks.doubled += u64::from(replies.len() > expected);
    }
    report.add("read_at_rest", "ms", took);
    report.checked(checks);
    Ok(())
}

/// Starts a bot on the node of this process. It adds a permit to the semaphore for each message.
async fn start_bot(
    cluster: &Cluster,
    args: &SizeArgs,
    replies: u32,
) -> Result<(Bot, Arc<Semaphore>), Fault> {
    let room = Arc::new(Semaphore::new((IN_FLIGHT * AT_ONCE.div_ceil(replies)) as usize));
    let store = GroupStore::new(cluster.group(), Prefix::new("size")?);
    let coordination = Coordination::new(store.coordinator(CoordinatorOptions::default()));
    let (converses, has_timers, handled) = (args.conversations, args.timers, room.clone());
    let mut bot = Bot::builder().flow(Flow::new(ORDER, order).persistent());
    bot = bot.on(Route::Any, async move |ctx: &mut Ctx| {
        for _ in 1..replies {
            ctx.reply(GREETING).await?;
        }
        match converses {
            true => ctx.enter(ORDER, has_timers).await?,
            false => ctx.reply(GREETING).await?,
        }
        handled.add_permits(1);
        Ok(())
    });
    if let Some(silence) = args.unload_after {
        bot = bot.unload_after(silence);
    }
    let bot = bot.provider(WebhookProvider::new("web")).store(store).coordination(coordination);
    let bot = bot.build().await?;
    bot.start().await?;
    // Until then, timers would stay in memory.
    let upgraded = async {
        while has_timers && !bot.store().supports(Feature::DurableSteps) {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, upgraded).await?;
    Ok((bot, room))
}

async fn fill(bot: &Bot, room: &Semaphore, chats: Range<u32>, replies: u32) -> Result<(), Fault> {
    let at_once = AT_ONCE.div_ceil(replies);
    let message = |n| Message::text(format!("m-{n}"), chat(n), "hello");
    for first in chats.clone().step_by(at_once as usize) {
        let count = at_once.min(chats.end - first);
        timeout(PATIENCE, room.acquire_many(count)).await??.forget();
        bot.link().deliver((first..first + count).map(message).collect()).await?;
    }
    timeout(PATIENCE, room.acquire_many(IN_FLIGHT * at_once)).await??.forget();
    Ok(())
}
