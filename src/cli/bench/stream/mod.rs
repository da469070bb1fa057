//! The cost and latency of streamed answers: `botmesh bench stream`.
//!
//! Three supervised nodes run the bot in `bot.rs`. Each page is connected to a different node than the one that
//! receives its messages. All processes share one clock, so the first token can carry the time at which it was produced.

pub(super) mod bot;
mod page;

use std::path::Path;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};

use super::args::StreamArgs;
use super::embedded::Fault;
use super::embedded::process::resident_mib;
use super::group::{Group, Setup};
use super::mode::Strike;
use super::net::{Net, Network};
use super::report::{Checks, Report};
use super::sink::Sink;
use bot::{ANSWERED, EDITS, MODEL_DELAY, Prompt, SENT, TOKENS_PER_SECOND};
use page::{Page, post};

const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);
/// The log is quiet after this time without a new entry.
const QUIET: Duration = Duration::from_secs(1);
/// The concurrent streams start within this time.
const RAMP: Duration = Duration::from_secs(2);
/// An answer that the benchmark stops long before its end.
const ENDLESS: Prompt = Prompt { tokens: 9_000, token_bytes: 5 };

/// Runs the measurements.
pub(crate) async fn run(program: &Path, args: &StreamArgs) -> Result<Report, Fault> {
    let StreamArgs { streams, seconds, runs, kills, .. } = *args;
    let command = format!(
        "botmesh bench stream --streams {streams} --seconds {seconds} --runs {runs} --kills {kills}"
    );
    let mut report = Report::new(command, runs as usize);
    // Each page needs a descriptor. If the limit is still too low, opening a page reports it.
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });

    // With this lease, no renewal is counted as an entry of an answer.
    let bench = Bench::start(program, Some(Duration::from_secs(600))).await?;
    bench.log_entries(&mut report).await?;
    bench.group.stop().await;

    let mut bench = Bench::start(program, None).await?;
    bench.latency(runs, &mut report).await?;
    bench.concurrent(streams, seconds, &mut report).await?;
    bench.failover(kills, &mut report).await?;
    bench.group.stop().await;
    Ok(report)
}

struct Bench {
    group: Group,
    http: reqwest::Client,
    _sink: Sink,
}

impl Bench {
    async fn start(program: &Path, lease: Option<Duration>) -> Result<Self, Fault> {
        let network = Network::open(Net::Loopback, 3)?;
        let sink = Sink::open(&network).await?;
        // Without the demo webhook, the page has its own channel, as it does in a user's bot.
        let flags = vec!["--streams".to_owned(), "--no-demo-webhook".to_owned()];
        let watched_by = &["supervise", "--no-restart", "--"];
        let setup = Setup { lease, watched_by, flags, ..Setup::new(program) };
        let group = Group::start(&setup, &sink, network).await?;
        Ok(Self { group, http: reqwest::Client::builder().no_proxy().build()?, _sink: sink })
    }

    async fn open(&self, node: usize, chat: String) -> Result<Page, Fault> {
        Page::open(&self.http, self.group.public(node % 3), chat).await
    }

    async fn send(&self, node: usize, page: &Page, text: &str) -> Result<(), Fault> {
        post(&self.http, (self.group.public(node % 3), "/webchat/messages"), &page.chat, text).await
    }

    /// Measures the first preview and the stop, on an otherwise idle cluster.
    async fn latency(&self, runs: u32, report: &mut Report) -> Result<(), Fault> {
        let (mut previews, mut stops) = (Vec::new(), Vec::new());
        for run in 0..runs as usize {
            let mut page = self.open(run + 1, format!("latency-{run}")).await?;
            self.send(run, &page, &ENDLESS.text()).await?;
            previews.push(ms(page.preview(None).await?.at.elapsed()?));
            let began = Instant::now();
            self.send(run + 2, &page, "stop").await?;
            page.reply().await?;
            stops.push(ms(began.elapsed()));
        }
        report.add("first_token_to_preview", "ms", previews);
        report.add("stop_to_final_reply", "ms", stops);
        Ok(())
    }

    /// Counts log entries, one answer at a time, because concurrent commands would share entries.
    async fn log_entries(&self, report: &mut Report) -> Result<(), Fault> {
        let (short, long) =
            (Prompt { tokens: 3, token_bytes: 5 }, Prompt { tokens: 120, token_bytes: 5 });
        // The first recorded call of a namespace costs an extra entry.
        self.entries_on_page("warm-up", short).await?;
        let (few_entries, few) = self.entries_on_page("short", short).await?;
        let (entries, many) = self.entries_on_page("long", long).await?;
        report.add("entries_per_answer_page", "1", vec![entries]);
        report.add(
            "entries_per_preview",
            "1",
            vec![(entries - few_entries) / (many - few).max(1.0)],
        );

        let (entries, _) = self.entries_with_edits("one", long).await?;
        let (all, messages) =
            self.entries_with_edits("several", Prompt { token_bytes: 100, ..long }).await?;
        report.add("entries_per_answer_edits", "1", vec![entries]);
        report.add(
            "entries_per_further_message",
            "1",
            vec![(all - entries) / (messages - 1.0).max(1.0)],
        );
        Ok(())
    }

    /// Returns the numbers of log entries and of previews for one answer on the chat page.
    async fn entries_on_page(&self, chat: &str, prompt: Prompt) -> Result<(f64, f64), Fault> {
        let mut page = self.open(1, chat.to_owned()).await?;
        let (before, mut previews) = (self.applied().await?, 0.0);
        self.send(0, &page, &prompt.text()).await?;
        while !page.update().await? {
            previews += 1.0;
        }
        Ok(((self.quiet().await? - before) as f64, previews))
    }

    /// Returns the numbers of log entries and of messages for one answer on the platform with edits.
    async fn entries_with_edits(&self, chat: &str, prompt: Prompt) -> Result<(f64, f64), Fault> {
        let printed = |line| self.group.logged(&[0, 1, 2]).concat().matches(line).count();
        let (before, sent, answered) = (self.applied().await?, printed(SENT), printed(ANSWERED));
        let route = (self.group.public(0), &*format!("/webhooks/{EDITS}"));
        post(&self.http, route, chat, &prompt.text()).await?;
        let until = Instant::now() + PATIENCE;
        while printed(ANSWERED) == answered {
            if Instant::now() >= until {
                return Err(format!("an answer did not end\n{}", self.group.last_words()).into());
            }
            tokio::time::sleep(POLL).await;
        }
        Ok(((self.quiet().await? - before) as f64, (printed(SENT) - sent) as f64))
    }

    async fn applied(&self) -> Result<u64, Fault> {
        Ok(self.group.status(0).await.ok_or("n1 does not report its status")?.applied)
    }

    /// Waits until the log stops growing, and returns its last index.
    async fn quiet(&self) -> Result<u64, Fault> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            let before = self.applied().await?;
            tokio::time::sleep(QUIET).await;
            if self.applied().await? == before {
                return Ok(before);
            }
        }
        Err("cannot count log entries, because the log of an idle cluster keeps growing".into())
    }

    /// Returns the resident memory of all three nodes in bytes.
    fn resident(&self) -> Result<f64, Fault> {
        (0..3).map(|node| Ok(resident_mib(self.group.pid(node)?)? * 1_048_576.0)).sum()
    }

    /// Runs many answers at once, each with an open page.
    async fn concurrent(
        &self,
        streams: u32,
        seconds: u32,
        report: &mut Report,
    ) -> Result<(), Fault> {
        let prompt = Prompt { tokens: seconds * TOKENS_PER_SECOND + 1, token_bytes: 5 };
        let empty = self.resident()?;
        let opening = (0..streams as usize).map(|n| self.open(n + 1, format!("concurrent-{n}")));
        let pages: Vec<Page> = stream::iter(opening).buffered(32).try_collect().await?;
        let with_pages = self.resident()?;

        let reading = pages.into_iter().zip(0..streams).map(|(page, n)| async move {
            tokio::time::sleep(RAMP * n / streams).await;
            self.read(n as usize, page, prompt).await
        });
        let mut reading = std::pin::pin!(future::try_join_all(reading));
        let (mut peak, mut poll) = (with_pages, tokio::time::interval(POLL));
        let answers = loop {
            tokio::select! {
                answers = &mut reading => break answers?,
                _ = poll.tick() => peak = peak.max(self.resident()?),
            }
        };

        let at_once = |at| answers.iter().filter(|it| (it.began..it.ended).contains(&at)).count();
        let at_once = answers.iter().map(|answer| at_once(answer.began)).max().unwrap_or(0);
        report.add("concurrent_streams", "1", vec![at_once as f64]);
        let rate = answers.iter().map(|answer| answer.tokens_per_second);
        report.add("tokens_per_stream_slowest", "1/s", vec![rate.fold(f64::MAX, f64::min)]);
        report.add(
            "longest_pause_of_a_stream",
            "ms",
            answers.iter().map(|it| ms(it.pause)).collect(),
        );
        let per_stream = |bytes: f64| vec![bytes / 1_000.0 / f64::from(streams)];
        report.add("memory_per_stream", "KB", per_stream(peak - with_pages));
        report.add("memory_per_stream_and_page", "KB", per_stream(peak - empty));
        report.note("memory is the peak growth of all three nodes together");
        let lost = answers.iter().filter(|answer| !answer.is_complete).count() as u64;
        let doubled = answers.iter().filter(|answer| answer.has_restarted).count() as u64;
        report.checked(Checks { lost, doubled, out_of_order: 0 });
        Ok(())
    }

    /// Requests an answer and reads it to its end.
    async fn read(&self, node: usize, mut page: Page, prompt: Prompt) -> Result<Answer, Fault> {
        self.send(node, &page, &prompt.text()).await?;
        let origin = page.preview(None).await?;
        let began = Instant::now();
        let (mut ended, mut pause, mut is_final) = (began, Duration::ZERO, false);
        while !is_final {
            is_final = page.update().await?;
            pause = pause.max(ended.elapsed());
            ended = Instant::now();
        }
        let tokens_per_second = f64::from(prompt.tokens - 1) / origin.at.elapsed()?.as_secs_f64();
        let expected: String = (1..prompt.tokens).map(|number| prompt.token(number)).collect();
        let is_complete = page.text.find(' ').is_some_and(|at| page.text[at..] == expected);
        let has_restarted = bot::Origin::of(&page.text).is_some_and(|last| last.at != origin.at);
        Ok(Answer { began, ended, pause, tokens_per_second, is_complete, has_restarted })
    }

    /// Kills the process that writes an answer, and waits for a preview from another process.
    async fn failover(&mut self, kills: u32, report: &mut Report) -> Result<(), Fault> {
        const KILL: Strike = Strike::Signal(Signal::KILL);
        let mut took = [Vec::new(), Vec::new()];
        for run in 0..kills as usize {
            let is_leader = run % 2 == 0;
            let node = (self.group.well().await?.leader + usize::from(!is_leader)) % 3;
            let mut page = self.open(node + 1, format!("failover-{run}")).await?;
            self.send(node, &page, &ENDLESS.text()).await?;
            let writer = page.preview(None).await?.pid;
            if writer != self.group.pid(node)? {
                return Err("the node that received a message did not answer it".into());
            }
            let began = Instant::now();
            self.group.strike(&[node], KILL)?;
            page.preview(Some(writer)).await?;
            took[usize::from(is_leader)].push(ms(began.elapsed()));
            self.send(node + 1, &page, "stop").await?;
            page.reply().await?;
            self.group.revive(&[node], KILL).await?;
        }
        let [follower, leader] = took;
        report.add("kill_follower_to_next_preview", "ms", follower);
        report.add("kill_leader_to_next_preview", "ms", leader);
        report.note(format!("the times after a kill include the model's delay of {MODEL_DELAY:?}"));
        Ok(())
    }
}

/// One of the concurrent answers, as its page saw it.
struct Answer {
    began: Instant,
    ended: Instant,
    /// The longest time between two updates.
    pause: Duration,
    tokens_per_second: f64,
    is_complete: bool,
    /// Whether the model ran a second time.
    has_restarted: bool,
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1_000.0
}
