//! Checks each reply as it arrives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// A reply is in doubt only if its sender fails, and one fault strikes at most three senders.
const REPEATS_MAX: usize = 3;

#[derive(Default)]
pub(super) struct Chat {
    pub(super) answered: usize,
    /// The times at which the unanswered messages were sent.
    pub(super) waiting: VecDeque<Instant>,
    last_id: String,
    /// The replies that were repeated during the current fault.
    repeats: usize,
}

impl Chat {
    pub(super) fn sent(&self) -> usize {
        self.answered + self.waiting.len()
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) chats: BTreeMap<String, Chat>,
    /// The nodes whose handlers have answered a probe.
    pub(super) probed: BTreeSet<String>,
    pub(super) violations: Vec<String>,
    longest_wait: Duration,
}

fn reply_to(number: usize) -> String {
    format!("message {number} count {number}")
}

impl Ledger {
    /// Records a new message and returns its number, unless `window` messages are unanswered.
    pub(super) fn send(&mut self, chat: &str, window: usize) -> Option<usize> {
        let chat = self.chats.entry(chat.to_owned()).or_default();
        (chat.waiting.len() < window).then(|| {
            chat.waiting.push_back(Instant::now());
            chat.sent()
        })
    }

    /// Records a reply. `id` is empty if the platform has no ids.
    pub(super) fn receive(&mut self, name: &str, id: &str, text: &str) {
        if name.starts_with("probe") {
            self.probed.insert(text.to_owned());
            return;
        }
        let chat = self.chats.entry(name.to_owned()).or_default();
        if text == reply_to(chat.answered + 1)
            && let Some(sent) = chat.waiting.pop_front()
        {
            (chat.answered, chat.last_id) = (chat.answered + 1, id.to_owned());
            self.longest_wait = self.longest_wait.max(sent.elapsed());
        } else if text == reply_to(chat.answered)
            && id == chat.last_id
            && chat.repeats < REPEATS_MAX
        {
            chat.repeats += 1;
        } else {
            let Chat { answered, last_id, repeats, .. } = chat;
            self.violations.push(format!(
                "chat {name} received {text:?} (id {id:?}) after reply {answered} (id {last_id:?}) \
                 and {repeats} repeats"
            ));
        }
    }

    /// Returns and resets the longest wait and the number of repeated replies.
    pub(super) fn end_fault(&mut self) -> (Duration, usize) {
        let repeats = self.chats.values_mut().map(|chat| std::mem::take(&mut chat.repeats));
        (std::mem::take(&mut self.longest_wait), repeats.sum())
    }
}

#[test]
fn only_the_latest_reply_may_be_repeated() {
    let is_valid = |replies: &[(&str, usize, usize)]| {
        let mut ledger = Ledger::default();
        while ledger.send("ann", 3).is_some() {}
        for (id, number, count) in replies {
            ledger.receive("ann", id, &format!("message {number} count {count}"));
        }
        ledger.violations.is_empty()
    };
    assert!(is_valid(&[("a", 1, 1), ("a", 1, 1), ("b", 2, 2)]));
    assert!(!is_valid(&[("a", 1, 1), ("c", 3, 3)]), "a lost reply");
    assert!(!is_valid(&[("a", 1, 1), ("b", 1, 1)]), "a repeat with another id");
    assert!(!is_valid(&[("a", 1, 1), ("b", 2, 3)]), "a message that took effect twice");
    assert!(!is_valid(&[("a", 1, 1), ("b", 2, 2), ("a", 1, 1)]), "a late repeat");
    assert!(!is_valid(&[("a", 1, 1); 5]), "too many repeats");
}
