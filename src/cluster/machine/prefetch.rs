//! Brings what a batch is going to look up into the processor's cache. It decides nothing.
//!
//! Chats speak at random, so each command finds its queue and its pages outside the cache, and an apply mostly waits
//! for memory.

use super::command::{Admit, Authority, Command, Op, QueueKind};
use super::dedupe::digest_with_chat;
use super::facts::{pack_chat, pack_entry};
use super::paged::PackedKey;
use super::state::Machine;
use crate::types::Prefix;

/// Commands that are prepared at once: what they need has to stay in the cache until they run.
pub(super) const PREFETCHED_MAX: usize = if cfg!(test) { 2 } else { 32 };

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

        let ops = || commands.iter().flat_map(ops_of);
        self.tables.rows.tree.prefetch(&mut ops().filter_map(|op| match op {
            Op::Put { row, .. } | Op::Delete { row, .. } => Some(row.pack()),
            _ => None,
        }));
        let packed =
            |(prefix, chat): (&Prefix, &String)| Some(pack_chat(self.prefix_id(prefix)?, chat));
        let replied = || {
            let chats = ops().filter_map(|op| match op {
                Op::Send { prefix, chat, .. } => Some((prefix, chat)),
                _ => None,
            });
            chats.filter_map(packed)
        };
        let sent = || {
            let chats = commands.iter().filter_map(|command| match command {
                Command::MarkSent { prefix, chat, .. } => Some((prefix, chat)),
                _ => None,
            });
            chats.filter_map(packed)
        };
        // A chat's key lies right before those of its entries.
        for tree in [&self.tables.outboxes.tree, &self.tables.entries.tree] {
            tree.prefetch(&mut replied().chain(sent()));
        }
        // A reply's id is looked for from the chat's first on, and once it is sent it is put behind the last.
        let behind_last = sent().map(|chat| pack_entry(chat, u64::MAX));
        self.tables.sent_ids.tree.prefetch(&mut replied().chain(behind_last));
        let messages = commands.iter().flat_map(messages_of);
        let mut ids = messages
            .map(|(prefix, message)| digest_with_chat(prefix, message, &message.chat).pack());
        self.tables.seen.tree.prefetch(&mut ids);
    }
}

fn ops_of(command: &Command) -> &[Op] {
    match command {
        Command::Commit { ops, .. } => ops,
        _ => &[],
    }
}

fn messages_of(command: &Command) -> impl Iterator<Item = (&Prefix, &Admit)> {
    let admitted = match command {
        Command::Admit { prefix, messages, .. } => Some((prefix, messages)),
        _ => None,
    };
    admitted
        .into_iter()
        .flat_map(|(prefix, messages)| messages.iter().map(move |one| (prefix, one)))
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
    let admitted = messages_of(command);
    named
        .into_iter()
        .chain(admitted.map(|(prefix, message)| (QueueKind::Turn, prefix, &*message.chat)))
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
