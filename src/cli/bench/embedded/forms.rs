//! The cost of conversations and shared updates in an HTTP handler: `botmesh bench handler --forms`.
//!
//! The handler sends one reply to each message. `/form N` starts a conversation with N questions, `/ticket` adds 1 to
//! the shared value `tickets`, and any other text is echoed. The variants alternate, so that other load affects both.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;

use super::Fault;
use super::cluster::Cluster;
use super::messages::{User, start_bot};
use crate::bot::BotBuilder;
use crate::cli::bench::args::HandlerBenchArgs;
use crate::cli::bench::report::Report;

/// The length of the short form, and the number of users who fill it in at once.
const QUESTIONS: usize = 15;
const USERS: usize = 64;
/// Long enough for a message whose attempts fail.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Adds one handler's rows to the report. Each of `--seconds` stands for one round.
pub(super) async fn measure(
    cluster: &Cluster,
    name: &str,
    bot: BotBuilder,
    args: &HandlerBenchArgs,
    report: &mut Report,
) -> Result<(), Fault> {
    let failures = Arc::new(AtomicU32::new(0));
    let counted = failures.clone();
    let bot = bot.retry_if(move |_, _| {
        counted.fetch_add(1, Relaxed);
        true
    });
    let (bot, ears) = start_bot(cluster, &format!("{name}-forms"), bot).await?;
    let (size, rounds) = (usize::from(args.size), args.seconds as usize);
    let mut users: Vec<User> =
        (0..size).map(|n| User::new(vec![bot.link()], &ears, format!("chat-{n}"))).collect();
    let mut add = |row: &str, unit: &'static str, mut samples: Vec<f64>| {
        samples.sort_by(f64::total_cmp);
        let median = samples[samples.len() / 2];
        report.add(format!("{name}_{row}"), unit, samples);
        median
    };
    let (echoes, ticket) = (vec!["hello".to_owned(); QUESTIONS + 1], ["/ticket".to_owned()]);
    // Opens the connections.
    together(&mut users, &ticket).await?;

    let mut times = Vec::new();
    for _ in 0..rounds {
        // The last answer ends the conversation, so it is not comparable.
        for questions in [QUESTIONS, QUESTIONS, QUESTIONS, size + 1] {
            times.push(talk(&mut users[0], &form(questions)).await?);
        }
    }
    let answer = |nth: usize| -> Vec<f64> {
        times.iter().filter(|form| nth + 1 < form.len()).map(|form| form[nth]).collect()
    };
    let first = add("answer_1", "ms", answer(1));
    for nth in [QUESTIONS - 1, size] {
        let later = add(&format!("answer_{nth}"), "ms", answer(nth));
        add(&format!("answer_{nth}_relative_latency"), "1", vec![later / first]);
    }

    let crowd = USERS.min(size);
    let times = alternate(&mut users[..crowd], [&echoes, &form(QUESTIONS)], rounds).await?;
    let rate = |ms: f64| (crowd * echoes.len()) as f64 * 1_000.0 / ms;
    let [echo, forms] = times.map(|times| times.into_iter().map(rate).collect::<Vec<_>>());
    let echo = add(&format!("echo_{crowd}_users"), "1/s", echo);
    let forms = add(&format!("form_{crowd}_users"), "1/s", forms);
    add("form_relative_throughput", "1", vec![forms / echo]);

    let [echo, updates] = alternate(&mut users, [&echoes[..1], &ticket], rounds).await?;
    let echo = add(&format!("{size}_echoes"), "ms", echo);
    let updates = add(&format!("{size}_shared_updates"), "ms", updates);
    add("shared_updates_relative_time", "1", vec![updates / echo]);
    add("failed_attempts", "1", vec![f64::from(failures.load(Relaxed))]);

    let (stored, sent) =
        (bot.handle().shared::<usize>("tickets").get().await?, size * (rounds + 1));
    bot.stop().await?;
    if stored != sent {
        return Err(format!("the shared value `tickets` is {stored} after {sent} updates").into());
    }
    Ok(())
}

/// Returns the messages that start a form and answer its questions.
fn form(questions: usize) -> Vec<String> {
    let answers = (1..=questions).map(|nth| format!("answer {nth}"));
    [format!("/form {questions}")].into_iter().chain(answers).collect()
}

/// Returns the milliseconds from each message to its reply.
async fn talk(user: &mut User, texts: &[String]) -> Result<Vec<f64>, Fault> {
    let mut times = Vec::new();
    for text in texts {
        let began = Instant::now();
        user.sends(text, TIMEOUT).await?;
        times.push(began.elapsed().as_secs_f64() * 1_000.0);
    }
    Ok(times)
}

/// Returns the milliseconds until all users have sent all texts and received the replies.
async fn together(users: &mut [User], texts: &[String]) -> Result<f64, Fault> {
    let began = Instant::now();
    let talks: Vec<_> = users.iter_mut().map(|user| talk(user, texts)).collect();
    try_join_all(talks).await?;
    Ok(began.elapsed().as_secs_f64() * 1_000.0)
}

async fn alternate(
    users: &mut [User],
    [one, other]: [&[String]; 2],
    rounds: usize,
) -> Result<[Vec<f64>; 2], Fault> {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..rounds {
        times[0].push(together(users, one).await?);
        times[1].push(together(users, other).await?);
    }
    Ok(times)
}
