//! Brings what a batch is going to look up into the processor's cache. It decides nothing.
//!
//! Chats speak at random, so each command finds its queue outside the cache, and an apply mostly waits for memory.

use super::command::{Authority, Command, QueueKind};
use super::state::Machine;
use crate::types::Prefix;

/// Hashes as the [`QueueKey`](super::QueueKey) with these fields does.
type QueueName<'a> = (QueueKind, &'a Prefix, &'a str);

impl Machine {
    pub(crate) fn prefetch(&self, commands: &[Command]) {
        let queues = || commands.iter().flat_map(queues_of);
        self.tables.queues.prefetch(
            queues(),
            &[
                |key, queue| key.name.len() + queue.line.len(),
                |key, _| key.name.bytes().next().map_or(0, usize::from),
            ],
        );
        self.tables.kept.prefetch(queues(), &[|_, kept| kept.said as usize]);
    }
}

/// The queues of the commands that come with every message.
fn queues_of(command: &Command) -> impl Iterator<Item = QueueName<'_>> {
    let named = match command {
        Command::TakeTicket { queue, .. }
        | Command::Commit { by: Authority::Holder { queue, .. }, .. } => {
            Some((queue.kind, &queue.prefix, &*queue.name))
        }
        _ => None,
    };
    let admitted = match command {
        Command::Admit { prefix, messages, .. } => Some((prefix, messages)),
        _ => None,
    };
    named.into_iter().chain(admitted.into_iter().flat_map(|(prefix, messages)| {
        messages.iter().map(move |message| (QueueKind::Turn, prefix, &*message.chat))
    }))
}

#[cfg(test)]
mod tests {
    use std::hash::BuildHasher;
    use std::sync::Arc;

    use super::*;
    use crate::machine::index::turn_of;
    use crate::types::Incarnation;

    #[test]
    fn a_name_hashes_as_its_queue_does() {
        let queue = turn_of(&Prefix::new("shop").unwrap(), "web:ann");
        let take =
            Command::TakeTicket { session: Incarnation(1), queue: queue.clone(), if_free: false };
        let hasher = foldhash::fast::RandomState::default();
        let hashes: Vec<u64> = queues_of(&take).map(|name| hasher.hash_one(name)).collect();
        assert_eq!(hashes, [hasher.hash_one(Arc::new(queue))]);
    }
}
