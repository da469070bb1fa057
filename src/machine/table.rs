//! The maps of what is active: sessions, queues, tickets. What stays of a chat at rest is in [`super::paged`].
//!
//! Problem: a snapshot and a periodic save point each need the whole state as of one log entry, while the
//! next entries are being applied; copying a million chats under the apply stalls every writer for
//! hundreds of milliseconds.
//!
//! Idea: a table is a number of shards, each an `Arc` of a map, and the shards stand in groups,
//! each an `Arc` of its shards. Holding a table still clones the groups' `Arc`s; a later write copies
//! the list of its group and the one shard it touches, once. Both are small at a million chats: one
//! entry of the log may touch hundreds of shards right after a save point, and the next waits for all those
//! copies. Beside each group stand the keys touched since the last save point, each with whether it existed at
//! that save point, so a key that came and went in between leaves no record.
//!
//! A small table is one shard in one group, so it stays in the processor's cache. Past [`SMALL_RECORDS`] it is spread
//! over all its groups, each of which doubles its shards as it fills.
//!
//! A shard is a [`HashMap`], except where a table must be walked in order ([`Shelf`]): with keys
//! that are strings behind pointers, each step of a sorted search is a miss of the cache, and
//! lookups are half of what an apply costs.
//!
//! Invariants: which shard a key lives in, and where in it, is nobody's business outside this file:
//! everything that leaves a table (records, hashes) is in key order or independent of order.

use std::borrow::Borrow;
use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, Hash};
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest;
use super::encoding::{decode, encode, record_key};
use super::records::LoadError;

/// A map by hash. Chats are named by strangers, so the hash is seeded in every process anew: nobody
/// can choose names that collide, and an order that mattered after all would differ between nodes,
/// which their state marks and the tests compare.
pub(crate) type Hashed<K, V> = HashMap<K, V, RandomState>;

/// A shard's capacity up to which it is not worth giving memory back.
const ROOM_MIN: usize = 7;

/// Shards of a group at the most; two in the machine's own tests, so that they have several groups.
const GROUP: usize = if cfg!(test) { 2 } else { 64 };

/// Records of a shard, on average, at which its group doubles them.
const SHARD_RECORDS: usize = if cfg!(test) { 2 } else { 32 };

/// Records up to which a table is one shard. A copy of so many takes some 100 µs.
const SMALL_RECORDS: u64 = if cfg!(test) { 4 } else { 2_048 };

/// What a shard has to be able to do.
pub(crate) trait Shelf<K, V>: Clone + Default {
    fn find<Q>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized;
    fn find_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized;
    fn put(&mut self, key: K, value: V) -> Option<V>;
    fn take<Q>(&mut self, key: &Q) -> Option<(K, V)>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized;
    fn all<'a>(&'a self) -> impl Iterator<Item = (&'a K, &'a V)>
    where
        K: 'a,
        V: 'a;
    /// Gives back the room that a burst has left.
    fn shrink(&mut self) {}
}

/// Both kinds of map do this alike, under the same names.
macro_rules! as_the_map_does {
    () => {
        fn find<Q>(&self, key: &Q) -> Option<(&K, &V)>
        where
            K: Borrow<Q>,
            Q: Ord + Hash + ?Sized,
        {
            self.get_key_value(key)
        }

        fn find_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
        where
            K: Borrow<Q>,
            Q: Ord + Hash + ?Sized,
        {
            self.get_mut(key)
        }

        fn put(&mut self, key: K, value: V) -> Option<V> {
            self.insert(key, value)
        }

        fn take<Q>(&mut self, key: &Q) -> Option<(K, V)>
        where
            K: Borrow<Q>,
            Q: Ord + Hash + ?Sized,
        {
            self.remove_entry(key)
        }

        fn all<'a>(&'a self) -> impl Iterator<Item = (&'a K, &'a V)>
        where
            K: 'a,
            V: 'a,
        {
            self.iter()
        }
    };
}

impl<K: Ord + Clone, V: Clone> Shelf<K, V> for BTreeMap<K, V> {
    as_the_map_does!();
}

impl<K: Eq + Hash + Clone, V: Clone> Shelf<K, V> for Hashed<K, V> {
    as_the_map_does!();

    fn shrink(&mut self) {
        if self.capacity() > ROOM_MIN && self.len() < self.capacity() / 8 {
            self.shrink_to(self.len() * 2);
        }
    }
}

/// The shards of one group.
type Shards<S> = Arc<[Arc<Shard<S>>]>;

#[derive(Debug, Clone, Default)]
struct Shard<S> {
    map: S,
    /// The hash of its records, until it changes. The state is hashed every few seconds, which so costs what has
    /// changed and not all there is.
    hash: OnceLock<u64>,
}

/// Where a key lives.
#[derive(Debug, Clone)]
struct Places {
    /// Seeded apart from the shards' own maps.
    spread: RandomState,
    groups: usize,
    /// The most shards of a group.
    each: usize,
}

impl Places {
    fn is_spread(&self) -> bool {
        self.each > 1
    }

    /// The group of a key, and the bits that pick its shard there.
    fn of<Q: Hash + ?Sized>(&self, key: &Q) -> (usize, usize) {
        if !self.is_spread() {
            return (0, 0);
        }
        let hash = self.spread.hash_one(key);
        ((hash >> 32) as usize & (self.groups - 1), hash as usize)
    }
}

/// The shard that these bits pick. A group has a power of two of them.
fn pick<S>(shards: &Shards<S>, bits: usize) -> &S {
    &shards[bits & (shards.len() - 1)].map
}

/// A sharded, copy-on-write map that knows what changed since its last save point.
#[derive(Debug, Clone)]
pub(crate) struct Table<K, V, S = Hashed<K, V>> {
    groups: Vec<Group<K, V, S>>,
    places: Places,
    /// The most shards, once it is spread.
    shards_max: usize,
    len: u64,
    /// Whether anything was touched since the last save point; spares a look at every group.
    touched: bool,
}

#[derive(Debug, Clone)]
struct Group<K, V, S> {
    live: Shards<S>,
    len: usize,
    /// Keys touched since the last save point → whether the last save point had them.
    touched: Hashed<K, bool>,
    value: PhantomData<V>,
}

/// A table held still.
#[derive(Debug, Clone)]
pub(crate) struct FrozenTable<K, V, S = Hashed<K, V>> {
    groups: Vec<Shards<S>>,
    len: u64,
    entry: PhantomData<(K, V)>,
}

/// What changed in a table between two save points, held still.
#[derive(Debug)]
pub(crate) struct SavePointTable<K, V, S = Hashed<K, V>> {
    groups: Vec<SavePointGroup<K, S>>,
    places: Places,
    value: PhantomData<V>,
}

#[derive(Debug)]
struct SavePointGroup<K, S> {
    live: Shards<S>,
    touched: Hashed<K, bool>,
}

impl<K: Ord + Hash + Clone, V: Clone, S: Shelf<K, V>> Table<K, V, S> {
    /// An empty table. `shards` at most, a power of two: many where a table grows with the chats, one
    /// where it is small or must be walked in order.
    pub(crate) fn new(shards: usize) -> Self {
        assert!(shards.is_power_of_two(), "a shard is picked by masking");
        Self {
            groups: vec![Group::new()],
            places: Places { spread: RandomState::default(), groups: 1, each: 1 },
            shards_max: shards,
            len: 0,
            touched: false,
        }
    }

    /// Counts a record that was put; whether its key is new.
    fn count(&mut self, is_new: bool) {
        self.len += u64::from(is_new);
        if self.len > SMALL_RECORDS && !self.places.is_spread() && self.shards_max > 1 {
            self.reshard(self.shards_max);
        }
    }

    /// Moves all records, so only while they are few.
    #[cold]
    fn reshard(&mut self, shards: usize) {
        self.places.each = shards.min(GROUP);
        self.places.groups = shards / self.places.each;
        for old in std::mem::replace(&mut self.groups, vec![Group::new(); self.places.groups]) {
            for (key, value) in old.live.iter().flat_map(|shard| shard.map.all()) {
                let (group, shard) = self.places.of(key);
                self.groups[group].put(&self.places, shard, key.clone(), value.clone());
            }
            for (key, existed) in old.touched {
                self.groups[self.places.of(&key).0].touched.insert(key, existed);
            }
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    fn find<Q>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        if self.len == 0 {
            return None;
        }
        let (group, shard) = self.places.of(key);
        pick(&self.groups[group].live, shard).find(key)
    }

    pub(crate) fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        self.find(key).map(|(_, value)| value)
    }

    /// The key as it is stored, to share it.
    pub(crate) fn get_key<Q>(&self, key: &Q) -> Option<&K>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        self.find(key).map(|(key, _)| key)
    }

    pub(crate) fn contains<Q>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        self.get(key).is_some()
    }

    /// A value to change; counts as touched.
    pub(crate) fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        let (group, shard) = self.places.of(key);
        let group = &mut self.groups[group];
        if !group.touched.contains_key(key) {
            let (owned, _) = pick(&group.live, shard).find(key)?;
            group.touched.insert(owned.clone(), true);
            self.touched = true;
        }
        group.shard_mut(shard).find_mut(key)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let (group, shard) = self.places.of(&key);
        let group = &mut self.groups[group];
        if !group.touched.contains_key(&key) {
            group.touched.insert(key.clone(), pick(&group.live, shard).find(&key).is_some());
            self.touched = true;
        }
        let old = group.put(&self.places, shard, key, value);
        self.count(old.is_none());
        old
    }

    /// Takes a record that is on disk already; whether its key is new.
    pub(crate) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<bool, LoadError>
    where
        K: DeserializeOwned,
        V: DeserializeOwned,
    {
        let (key, value): (K, V) = (decode(key)?, decode(value)?);
        let (group, shard) = self.places.of(&key);
        let is_new = self.groups[group].put(&self.places, shard, key, value).is_none();
        self.count(is_new);
        Ok(is_new)
    }

    pub(crate) fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        if self.len == 0 {
            return None;
        }
        let (group, shard) = self.places.of(key);
        let group = &mut self.groups[group];
        // Looked up first, so that removing what is absent copies no shard.
        pick(&group.live, shard).find(key)?;
        let shard = group.shard_mut(shard);
        let (key, old) = shard.take(key)?;
        // A small table keeps its room: tickets come and go by the batch.
        if self.places.is_spread() {
            shard.shrink();
        }
        match group.touched.entry(key) {
            Entry::Vacant(untouched) => drop(untouched.insert(true)),
            // Came and went since the last save point: to that save point it is as if it never was.
            Entry::Occupied(came) if !came.get() => drop(came.remove()),
            Entry::Occupied(_) => {}
        }
        self.touched = true;
        group.len -= 1;
        self.len -= 1;
        Some(old)
    }

    /// Everything, shard by shard. For what does not depend on order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.shards().flat_map(|shard| shard.all())
    }

    fn shards(&self) -> impl Iterator<Item = &S> {
        self.groups.iter().flat_map(|group| group.live.iter()).map(|shard| &shard.map)
    }

    /// Holds the table still.
    pub(crate) fn freeze(&self) -> FrozenTable<K, V, S> {
        let groups = self.groups.iter().map(|group| group.live.clone()).collect();
        FrozenTable { groups, len: self.len, entry: PhantomData }
    }

    /// What changed since the last save point; the next one starts here.
    pub(crate) fn save_point(&mut self) -> SavePointTable<K, V, S> {
        let mut groups = Vec::new();
        if std::mem::take(&mut self.touched) {
            for group in self.groups.iter_mut().filter(|group| !group.touched.is_empty()) {
                let touched = std::mem::take(&mut group.touched);
                groups.push(SavePointGroup { live: group.live.clone(), touched });
            }
        }
        let changes = SavePointTable { groups, places: self.places.clone(), value: PhantomData };
        if self.places.is_spread() && self.len <= SMALL_RECORDS / 2 {
            self.reshard(1);
        }
        changes
    }

    /// Forgets what changed: the state as it stands is on disk.
    pub(crate) fn mark_clean(&mut self) {
        self.touched = false;
        for group in &mut self.groups {
            group.touched = Hashed::default();
        }
    }
}

impl<K: Hash + Clone, V: Clone, S: Shelf<K, V>> Group<K, V, S> {
    fn new() -> Self {
        Self {
            live: [Arc::default()].into(),
            len: 0,
            touched: Hashed::default(),
            value: PhantomData,
        }
    }

    fn put(&mut self, places: &Places, shard: usize, key: K, value: V) -> Option<V> {
        let old = self.shard_mut(shard).put(key, value);
        self.len += usize::from(old.is_none());
        if self.len > self.live.len() * SHARD_RECORDS && self.live.len() < places.each {
            let twice = (0..self.live.len() * 2).map(|_| Arc::default()).collect();
            let before = std::mem::replace(&mut self.live, twice);
            for (key, value) in before.iter().flat_map(|shard| shard.map.all()) {
                self.shard_mut(places.of(key).1).put(key.clone(), value.clone());
            }
        }
        old
    }

    /// A shard to change; copied first where somebody holds it still.
    fn shard_mut(&mut self, shard: usize) -> &mut S {
        let shard = shard & (self.live.len() - 1);
        let shard = Arc::make_mut(&mut Arc::make_mut(&mut self.live)[shard]);
        shard.hash.take();
        &mut shard.map
    }
}

impl<K: Ord + Hash + Clone, V: Clone> Table<K, V, BTreeMap<K, V>> {
    /// The entries of a range in key order.
    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        assert_eq!(self.shards_max, 1, "a sorted table has one shard");
        self.groups[0].live[0].map.range(range)
    }
}

impl<K: Ord + Serialize, V: Serialize, S: Shelf<K, V>> FrozenTable<K, V, S> {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    fn entries(&self) -> impl Iterator<Item = (&K, &V)> {
        self.groups.iter().flat_map(|group| group.iter()).flat_map(|shard| shard.map.all())
    }

    /// Its records in key order.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let mut entries: Vec<(&K, &V)> = self.entries().collect();
        entries.sort_unstable_by_key(|(key, _)| *key);
        entries.into_iter().map(move |(key, value)| (record_key(tag, key), encode(value)))
    }

    /// The hash of its records.
    pub(crate) fn hash(&self, tag: u8) -> u64 {
        let of_record =
            |(key, value): (&K, &V)| digest::of_record(&record_key(tag, key), &encode(value));
        let of_map = |map: &S| map.all().map(of_record).fold(0, u64::wrapping_add);
        let shards = self.groups.iter().flat_map(|group| group.iter());
        shards
            .map(|shard| *shard.hash.get_or_init(|| of_map(&shard.map)))
            .fold(0, u64::wrapping_add)
    }
}

impl<K: Ord + Hash + Serialize, V: Serialize, S: Shelf<K, V>> SavePointTable<K, V, S> {
    /// The value that a group had at the save point.
    fn value<'a>(&self, group: &'a SavePointGroup<K, S>, key: &K) -> Option<&'a V>
    where
        K: 'a,
    {
        let (_, shard) = self.places.of(key);
        pick(&group.live, shard).find(key).map(|(_, value)| value)
    }

    /// Records that changed, in key order: so the database reads and writes each of its pages once.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> + '_ {
        let mut changed: Vec<(&K, Option<&V>)> = Vec::new();
        for group in &self.groups {
            for (key, existed) in &group.touched {
                let value = self.value(group, key);
                if *existed || value.is_some() {
                    changed.push((key, value));
                }
            }
        }
        changed.sort_unstable_by_key(|(key, _)| *key);
        changed.into_iter().map(move |(key, value)| (record_key(tag, key), value.map(encode)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.iter().all(|group| {
            let mut touched = group.touched.iter();
            touched.all(|(key, existed)| !existed && self.value(group, key).is_none())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_reads_the_shards_that_changed_and_is_that_of_all_records() {
        let mut table: Table<u32, u32> = Table::new(16);
        (0..1_000).for_each(|key| assert!(table.insert(key, 0).is_none()));
        let changes: [fn(&mut Table<u32, u32>); 3] = [
            |table| assert_eq!(table.insert(7, 1), Some(0)),
            |table| *table.get_mut(&8).unwrap() = 2,
            |table| assert_eq!(table.remove(&9), Some(0)),
        ];
        for change in changes {
            let before = table.freeze().hash(1);
            change(&mut table);
            let held = table.freeze();
            let shards = held.groups.iter().flat_map(|group| group.iter());
            assert_eq!(shards.filter(|shard| shard.hash.get().is_none()).count(), 1);
            let terms = held.records(1).map(|(key, value)| digest::of_record(&key, &value));
            assert_eq!(held.hash(1), terms.fold(0, u64::wrapping_add));
            assert_ne!(held.hash(1), before);
        }
    }

    #[test]
    fn a_table_that_is_spread_and_gathered_again_knows_what_changed() {
        let mut table: Table<u8, u8> = Table::new(16);
        let mut saved = BTreeMap::new();
        for keys in [0..3, 1..100, 98..100, 99..102] {
            (0..keys.start).for_each(|key| _ = table.remove(&key));
            keys.clone().for_each(|key| _ = table.insert(key, keys.end));
            saved.extend(table.save_point().records(1));
            let saved = saved.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?)));
            assert!(saved.eq(table.freeze().records(1)), "{keys:?}");
            assert_eq!(table.places.is_spread(), keys.len() > 4);
        }
    }

    #[test]
    fn a_range_is_in_order() {
        let mut table: Table<u32, u32, BTreeMap<_, _>> = Table::new(1);
        (0..1_000).for_each(|key| assert!(table.insert(key, key + 1).is_none()));
        let found = table.range(100..900).map(|(key, value)| (*key, *value));
        assert!(found.eq((100..900).map(|key| (key, key + 1))));
        assert_eq!(table.range(1_000..).next(), None);
    }

    #[test]
    fn a_write_copies_one_shard_of_what_is_held_still() {
        let mut table: Table<u32, u32> = Table::new(16);
        for key in 0..1_000 {
            table.insert(key, 0);
        }
        let held = table.freeze();
        table.insert(7, 1);
        let groups = || table.groups.iter().zip(&held.groups);
        let copied = groups().filter(|(group, held)| !Arc::ptr_eq(&group.live, held));
        assert_eq!(copied.count(), 1);
        let shards = groups().flat_map(|(group, held)| group.live.iter().zip(held.iter()));
        assert_eq!(shards.filter(|(live, held)| !Arc::ptr_eq(live, held)).count(), 1);
        assert_eq!(held.entries().find(|(key, _)| **key == 7), Some((&7, &0)));
    }
}
