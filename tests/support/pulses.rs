//! Checks that no handler is polled after another replica has taken over its chat.
//!
//! The `pulse` handler of the `poisonous` bot appends `CHAT FENCE PID BEFORE NOW` to a file at each poll. Both times
//! come from the boot clock that all processes share. A process can be frozen just after a poll has passed its check, so
//! `NOW` proves nothing. `BEFORE` was read in the previous poll, and therefore precedes the check.

use std::collections::BTreeMap;
use std::path::Path;

/// One poll of the handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pulse {
    pub chat: String,
    pub fence: u64,
    pub pid: u32,
    pub before: u64,
    pub now: u64,
}

/// Reads all complete lines of the file, which need not exist yet.
pub fn read(file: &Path) -> Vec<Pulse> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let pulse = |line: &str| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [chat, fence, pid, before, now] = fields[..] else { panic!("invalid pulse {line:?}") };
        let [fence, before, now] = [fence, before, now].map(|number| number.parse().unwrap());
        Pulse { chat: chat.to_owned(), fence, pid: pid.parse().unwrap(), before, now }
    };
    lines.map(pulse).collect()
}

/// Returns the polls that began after a poll of the same chat with a higher fencing token.
pub fn late(pulses: &[Pulse]) -> Vec<Pulse> {
    let mut by_fence: BTreeMap<(&str, u64), Vec<&Pulse>> = BTreeMap::new();
    for pulse in pulses {
        by_fence.entry((&pulse.chat, pulse.fence)).or_default().push(pulse);
    }
    let (mut superseded, mut late) = (BTreeMap::new(), Vec::new());
    for ((chat, _), pulses) in by_fence.into_iter().rev() {
        let at: &mut u64 = superseded.entry(chat).or_insert(u64::MAX);
        late.extend(pulses.iter().filter(|pulse| pulse.before > *at).map(|pulse| (*pulse).clone()));
        *at = pulses.iter().map(|pulse| pulse.now).fold(*at, u64::min);
    }
    late
}
