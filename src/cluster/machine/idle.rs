//! Idle queues in the order in which they became so.
//!
//! Each turn takes a queue out of the middle and puts it at the end. Their numbers are consecutive, so a recent one's
//! place is how far its number is from the first. Those that stay idle while many others come and go move to a sorted
//! map, which bounds the empty places.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::command::QueueKey;

/// Places for each idle queue, at most.
const PLACES_EACH: usize = 4;

#[derive(Clone, Debug, Default)]
pub(crate) struct IdleQueues {
    /// All below `first`.
    old: BTreeMap<u64, Arc<QueueKey>>,
    /// The number of the first place.
    first: u64,
    recent: VecDeque<Option<Arc<QueueKey>>>,
    len: usize,
}

impl IdleQueues {
    /// Of queues with their numbers, in any order. `None` if a number comes twice or is above `last`.
    pub(crate) fn of(
        queues: impl Iterator<Item = (u64, Arc<QueueKey>)>,
        last: u64,
    ) -> Option<Self> {
        let mut idle = Self { first: last.checked_add(1)?, ..Self::default() };
        for (number, queue) in queues {
            if number > last || idle.old.insert(number, queue).is_some() {
                return None;
            }
        }
        Some(Self { len: idle.old.len(), ..idle })
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Its number is the one after that of the queue before.
    pub(crate) fn push(&mut self, number: u64, queue: Arc<QueueKey>) {
        self.first = number - self.recent.len() as u64;
        self.recent.push_back(Some(queue));
        self.len += 1;
        while self.recent.len() > self.len * PLACES_EACH {
            let number = self.first;
            if let Some(queue) = self.pop_place().flatten() {
                self.old.insert(number, queue);
            }
        }
    }

    fn pop_place(&mut self) -> Option<Option<Arc<QueueKey>>> {
        let place = self.recent.pop_front()?;
        self.first += 1;
        Some(place)
    }

    pub(crate) fn remove(&mut self, number: u64) {
        let found = match number.checked_sub(self.first) {
            Some(place) => self.recent.get_mut(place as usize).and_then(Option::take),
            None => self.old.remove(&number),
        };
        self.len -= usize::from(found.is_some());
    }

    pub(crate) fn pop_oldest(&mut self) -> Option<Arc<QueueKey>> {
        let mut oldest = self.old.pop_first().map(|(_, queue)| queue);
        while oldest.is_none() {
            oldest = self.pop_place()?;
        }
        self.len -= 1;
        oldest
    }

    fn iter(&self) -> impl Iterator<Item = (u64, &Arc<QueueKey>)> {
        let recent = self.recent.iter().zip(self.first..);
        let recent = recent.filter_map(|(queue, number)| Some((number, queue.as_ref()?)));
        self.old.iter().map(|(number, queue)| (*number, queue)).chain(recent)
    }
}

/// Which are in the map depends on the history, and does not count.
impl PartialEq for IdleQueues {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::machine::index::turn_of;
    use crate::types::Prefix;

    proptest! {
        #[test]
        fn i2_it_does_as_an_ordered_map_does(steps in proptest::collection::vec(0..40_u64, 0..300)) {
            let (mut idle, mut map, mut last) = (IdleQueues::default(), BTreeMap::new(), 0_u64);
            for step in steps {
                match step {
                    0 => prop_assert_eq!(idle.pop_oldest(), map.pop_first().map(|(_, queue)| queue)),
                    1 => idle = IdleQueues::of(map.clone().into_iter(), last).unwrap(),
                    2..12 => {
                        last += 1;
                        let queue = Arc::new(turn_of(&Prefix::new("p").unwrap(), &last.to_string()));
                        idle.push(last, queue.clone());
                        map.insert(last, queue);
                        prop_assert!(idle.recent.len() <= map.len() * PLACES_EACH);
                    }
                    _ => {
                        let number = last.saturating_sub(step - 12);
                        idle.remove(number);
                        map.remove(&number);
                    }
                }
                prop_assert!(idle.iter().eq(map.iter().map(|(number, queue)| (*number, queue))));
                prop_assert_eq!(idle.len(), map.len());
            }
        }
    }
}
