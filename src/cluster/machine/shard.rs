//! The map within one shard of a [table](super::table).
//!
//! It is hashed, except where a table must be walked in order: with keys that are strings behind pointers, each step
//! of a sorted search is a miss of the cache, and lookups are half of what an apply costs.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash};

use foldhash::fast::RandomState;
use hashbrown::HashTable;

/// A capacity up to which it is not worth giving memory back.
const ROOM_MIN: usize = 7;

/// Counts the save points of a table in this process.
pub(crate) type Epoch = u32;

/// A value, and when it was written.
#[derive(Clone, Debug)]
pub(crate) struct Record<V> {
    pub(crate) value: V,
    /// When its key was added.
    pub(crate) came: Epoch,
    pub(crate) changed: Epoch,
}

pub(crate) type Unsorted<K, V> = HashTable<(K, Record<V>)>;
/// It has the key twice, since a sorted map does not lend its own together with a value to change.
pub(crate) type Sorted<K, V> = BTreeMap<K, (K, Record<V>)>;

/// What a shard has to be able to do. Each key comes with the hash that its table has computed to find the shard.
pub(crate) trait ShardMap<K, V>: Clone + Default {
    fn find<Q: Ord + ?Sized>(&self, hash: u64, key: &Q) -> Option<(&K, &Record<V>)>
    where
        K: Borrow<Q>;
    fn find_mut<Q: Ord + ?Sized>(&mut self, hash: u64, key: &Q) -> Option<(&K, &mut Record<V>)>
    where
        K: Borrow<Q>;
    /// Of a key that it does not have.
    fn add(&mut self, hasher: &RandomState, hash: u64, key: K, record: Record<V>);
    fn take<Q: Ord + ?Sized>(&mut self, hash: u64, key: &Q) -> Option<(K, Record<V>)>
    where
        K: Borrow<Q>;
    fn all<'a>(&'a self) -> impl Iterator<Item = (&'a K, &'a Record<V>)>
    where
        K: 'a,
        V: 'a;
    /// Gives back the room that a burst has left.
    fn shrink(&mut self, _hasher: &RandomState) {}
}

impl<K: Hash + Clone, V: Clone> ShardMap<K, V> for Unsorted<K, V> {
    fn find<Q: Ord + ?Sized>(&self, hash: u64, key: &Q) -> Option<(&K, &Record<V>)>
    where
        K: Borrow<Q>,
    {
        Self::find(self, hash, |(own, _)| own.borrow() == key).map(|(key, record)| (key, record))
    }

    fn find_mut<Q: Ord + ?Sized>(&mut self, hash: u64, key: &Q) -> Option<(&K, &mut Record<V>)>
    where
        K: Borrow<Q>,
    {
        let (key, record) = Self::find_mut(self, hash, |(own, _)| own.borrow() == key)?;
        Some((key, record))
    }

    fn add(&mut self, hasher: &RandomState, hash: u64, key: K, record: Record<V>) {
        self.insert_unique(hash, (key, record), |(key, _)| hasher.hash_one(key));
    }

    fn take<Q: Ord + ?Sized>(&mut self, hash: u64, key: &Q) -> Option<(K, Record<V>)>
    where
        K: Borrow<Q>,
    {
        Some(self.find_entry(hash, |(own, _)| own.borrow() == key).ok()?.remove().0)
    }

    fn all<'a>(&'a self) -> impl Iterator<Item = (&'a K, &'a Record<V>)>
    where
        K: 'a,
        V: 'a,
    {
        self.iter().map(|(key, record)| (key, record))
    }

    fn shrink(&mut self, hasher: &RandomState) {
        if self.capacity() > ROOM_MIN && self.len() < self.capacity() / 8 {
            self.shrink_to(self.len() * 2, |(key, _)| hasher.hash_one(key));
        }
    }
}

impl<K: Ord + Clone, V: Clone> ShardMap<K, V> for Sorted<K, V> {
    fn find<Q: Ord + ?Sized>(&self, _: u64, key: &Q) -> Option<(&K, &Record<V>)>
    where
        K: Borrow<Q>,
    {
        self.get(key).map(|(key, record)| (key, record))
    }

    fn find_mut<Q: Ord + ?Sized>(&mut self, _: u64, key: &Q) -> Option<(&K, &mut Record<V>)>
    where
        K: Borrow<Q>,
    {
        self.get_mut(key).map(|(key, record)| (&*key, record))
    }

    fn add(&mut self, _: &RandomState, _: u64, key: K, record: Record<V>) {
        self.insert(key.clone(), (key, record));
    }

    fn take<Q: Ord + ?Sized>(&mut self, _: u64, key: &Q) -> Option<(K, Record<V>)>
    where
        K: Borrow<Q>,
    {
        self.remove(key)
    }

    fn all<'a>(&'a self) -> impl Iterator<Item = (&'a K, &'a Record<V>)>
    where
        K: 'a,
        V: 'a,
    {
        self.values().map(|(key, record)| (key, record))
    }
}
