//! A chat platform that people talk on, and what they must be told there.
//!
//! One replica at a time is connected to it. A reply that was under way when its sender died may come
//! again, and then before the next one; whatever else is lost, doubled or out of order is a violation.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::json;

use super::load::{PATIENCE, Seen};
use support::bot_api::{BotApi, TOKEN};

/// The settings that connect a node to the platform.
pub(crate) fn settings(api: &BotApi) -> String {
    format!("[providers.telegram]\ntoken = {TOKEN:?}\nbase_url = {:?}\n", api.url)
}

/// The platform answers nothing but errors, each kind for so long; `first` says which begins.
pub(crate) async fn fail(api: &BotApi, first: usize, lasts: Duration) {
    let refusals = [
        (500, "Internal Server Error", json!({})),
        (429, "Too Many Requests: retry after 1", json!({ "retry_after": 1 })),
        (401, "Unauthorized", json!({})),
    ];
    for turn in 0..refusals.len() {
        api.refuse_all(Some(refusals[(first + turn) % refusals.len()].clone()));
        tokio::time::sleep(lasts).await;
    }
    api.refuse_all(None);
}

/// What was sent to one person.
#[derive(Default)]
struct Heard {
    /// How many of the platform's texts were looked at.
    seen: usize,
    /// How many different answers came.
    answers: usize,
    /// How many came again.
    doubled: usize,
}

impl Heard {
    /// Looks at the next texts; an error for one that must not come there.
    async fn more(&mut self, api: &BotApi, person: i64) -> Result<(), String> {
        let sent = api.sent_after(self.seen).await;
        self.seen += sent.len();
        for text in sent.into_iter().filter(|sent| sent.chat == person).map(|sent| sent.text) {
            if text == answer(self.answers) {
                self.answers += 1;
            } else if self.answers > 0 && text == answer(self.answers - 1) {
                self.doubled += 1;
            } else {
                return Err(format!("{person} heard {text:?} after {} answers", self.answers));
            }
        }
        Ok(())
    }
}

fn answer(number: usize) -> String {
    format!("echo: word {number}")
}

/// One person, who says a few things, hears the answers and goes on.
pub(crate) async fn talk(
    api: BotApi,
    (person, answers): (i64, Arc<AtomicU64>),
    mut random: StdRng,
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
) {
    let (mut heard, mut said) = (Heard::default(), 0);
    while !stop.load(Relaxed) {
        for _ in 0..random.random_range(1..4) {
            api.says(person, &format!("word {said}"));
            said += 1;
        }
        let (began, doubled) = (Instant::now(), heard.doubled);
        while heard.answers < said {
            let left = PATIENCE.saturating_sub(began.elapsed());
            let more = tokio::time::timeout(left, heard.more(&api, person)).await;
            let more = more.unwrap_or_else(|_| {
                panic!("{person} heard {} of {said} answers in {PATIENCE:?}", heard.answers)
            });
            if let Err(violation) = more {
                seen.lock().unwrap().violations.push(violation);
                return;
            }
        }
        answers.fetch_add(1, Relaxed);
        {
            let mut seen = seen.lock().unwrap();
            seen.heard.push(began.elapsed());
            seen.doubled += heard.doubled - doubled;
        }
        // The platform allows a message a second.
        let thinks = Duration::from_millis(random.random_range(500..2_500));
        tokio::time::sleep(thinks).await;
    }
    seen.lock().unwrap().platform_messages += said;
}
