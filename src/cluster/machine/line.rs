//! The tickets of one queue, in the order of their numbers.

use std::collections::VecDeque;

use crate::types::TicketId;

/// Nearly all queues have one ticket or none, and then it allocates nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Line {
    /// `None` only if there is none at all.
    front: Option<TicketId>,
    behind: VecDeque<TicketId>,
}

impl Line {
    pub(crate) fn len(&self) -> usize {
        usize::from(self.front.is_some()) + self.behind.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.front.is_none()
    }

    pub(crate) fn front(&self) -> Option<TicketId> {
        self.front
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &TicketId> {
        self.front.iter().chain(&self.behind)
    }

    /// How many stand before a ticket.
    pub(crate) fn position(&self, ticket: TicketId) -> Option<usize> {
        match self.front == Some(ticket) {
            true => Some(0),
            false => self.behind.binary_search(&ticket).ok().map(|place| place + 1),
        }
    }

    /// Puts a ticket where its number belongs.
    pub(crate) fn insert(&mut self, ticket: TicketId) {
        let Some(front) = self.front.replace(ticket) else { return };
        self.front = Some(front.min(ticket));
        let later = front.max(ticket);
        self.behind.insert(self.behind.partition_point(|other| *other < later), later);
    }

    /// Whether it stood here.
    pub(crate) fn remove(&mut self, ticket: TicketId) -> bool {
        match self.position(ticket) {
            None => return false,
            Some(0) => self.front = self.behind.pop_front(),
            Some(place) => drop(self.behind.remove(place - 1)),
        }
        if self.is_empty() {
            self.behind = VecDeque::new();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_does_as_an_ordered_set_does(tickets in proptest::collection::vec(1..6_u64, 0..60)) {
            let (mut line, mut set) = (Line::default(), BTreeSet::new());
            for ticket in tickets.into_iter().map(TicketId) {
                prop_assert_eq!(line.position(ticket), set.iter().position(|one| *one == ticket));
                let stood = set.remove(&ticket);
                prop_assert_eq!(line.remove(ticket), stood);
                if !stood {
                    set.insert(ticket);
                    line.insert(ticket);
                }
                prop_assert!(line.iter().eq(&set));
                prop_assert_eq!((line.len(), line.front()), (set.len(), set.first().copied()));
            }
        }
    }
}
