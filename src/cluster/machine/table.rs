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
//! copies.
//!
//! Each save point begins an *epoch*. A record knows in which one it came and in which it last changed, so a write
//! looks into no second map, and a key that came and went within an epoch leaves nothing to save.
//!
//! A small table is one shard in one group, so it stays in the processor's cache. Past [`SMALL_RECORDS`] it is spread
//! over all its groups, each of which doubles its shards as it fills.
//!
//! Invariants: which shard a key lives in, and where in it, is nobody's business outside this file:
//! everything that leaves a table (records, hashes) is in key order or independent of order.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash};
use std::hint::black_box;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::{Arc, OnceLock};

use foldhash::fast::RandomState;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest;
use super::encoding::{decode, encode, record_key};
use super::records::LoadError;
use super::shard::{Epoch, Record, ShardMap, Sorted, Unsorted};

/// A map by hash. Chats are named by strangers, so the hash is seeded in every process anew: nobody
/// can choose names that collide, and an order that mattered after all would differ between nodes,
/// which their state marks and the tests compare.
pub(crate) type Hashed<K, V> = HashMap<K, V, RandomState>;

/// Shards of a group at the most; two in the machine's own tests, so that they have several groups.
const GROUP: usize = if cfg!(test) { 2 } else { 128 };

/// Records of a shard, on average, at which its group doubles them.
const SHARD_RECORDS: usize = if cfg!(test) { 2 } else { 32 };

/// Records up to which a table is one shard. A copy of so many takes some 100 µs.
const SMALL_RECORDS: u64 = if cfg!(test) { 4 } else { 2_048 };

/// The epoch of what was loaded: before the first of its table.
const LOADED: Epoch = 0;

/// The shards of one group, a power of two of them.
type Shards<S> = Arc<[Arc<Shard<S>>]>;

#[derive(Debug, Clone, Default)]
struct Shard<S> {
    map: S,
    /// None of its records has changed in a later epoch.
    changed: Epoch,
    /// The hash of its records, until it changes. The state is hashed every few seconds, which so costs what has
    /// changed and not all there is.
    hash: OnceLock<u64>,
}

/// A sharded, copy-on-write map that knows what changed since its last save point.
#[derive(Debug, Clone)]
pub(crate) struct Table<K, V, S = Unsorted<K, V>> {
    /// A power of two of them.
    groups: Vec<Group<S>>,
    /// One hash picks the group, the shard and the place in it, each by bits of its own.
    hasher: RandomState,
    /// The most shards of a group; 1 while the table is small.
    group_shards: usize,
    /// The most shards, once it is spread.
    shards_max: usize,
    len: u64,
    epoch: Epoch,
    /// Keys that the last save point had and that were removed since. Some may have come again.
    removed: Vec<K>,
    value: PhantomData<V>,
}

#[derive(Debug, Clone)]
struct Group<S> {
    live: Shards<S>,
    len: usize,
    /// None of its records has changed in a later epoch.
    changed: Epoch,
}

/// A table held still.
#[derive(Debug, Clone)]
pub(crate) struct FrozenTable<K, V, S = Unsorted<K, V>> {
    groups: Vec<Shards<S>>,
    len: u64,
    entry: PhantomData<(K, V)>,
}

/// What changed in a table between two save points, held still.
#[derive(Debug)]
pub(crate) struct SavePointTable<K, V, S = Unsorted<K, V>> {
    /// Those with changes.
    groups: Vec<Shards<S>>,
    epoch: Epoch,
    removed: Vec<K>,
    value: PhantomData<V>,
}

impl<K: Ord + Hash + Clone, V: Clone, S: ShardMap<K, V>> Table<K, V, S> {
    /// An empty table. `shards` at most, a power of two: many where a table grows with the chats, one
    /// where it is small or must be walked in order.
    pub(crate) fn new(shards: usize) -> Self {
        assert!(shards.is_power_of_two(), "a shard is picked by masking");
        Self {
            groups: vec![Group::new()],
            hasher: RandomState::default(),
            group_shards: 1,
            shards_max: shards,
            len: 0,
            epoch: LOADED + 1,
            removed: Vec::new(),
            value: PhantomData,
        }
    }

    fn is_spread(&self) -> bool {
        self.group_shards > 1
    }

    fn group_of(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.groups.len() - 1)
    }

    fn map_of(&self, hash: u64) -> &S {
        let group = &self.groups[self.group_of(hash)];
        &group.live[group.shard_of(hash)].map
    }

    /// Adds a record under a key that it does not have.
    fn add(&mut self, hash: u64, key: K, record: Record<V>) {
        self.place(hash, key, record);
        self.len += 1;
        if self.len > SMALL_RECORDS && !self.is_spread() && self.shards_max > 1 {
            self.reshard(self.shards_max);
        }
    }

    fn place(&mut self, hash: u64, key: K, record: Record<V>) {
        let group = self.group_of(hash);
        let group = &mut self.groups[group];
        group.map_mut(hash, record.changed).add(&self.hasher, hash, key, record);
        group.len += 1;
        if group.len > group.live.len() * SHARD_RECORDS && group.live.len() < self.group_shards {
            let twice = (0..group.live.len() * 2).map(|_| Arc::default()).collect();
            let before = std::mem::replace(&mut group.live, twice);
            group.len = 0;
            self.place_all(&before);
        }
    }

    #[cold]
    fn place_all(&mut self, shards: &Shards<S>) {
        for shard in shards.iter() {
            for (key, record) in shard.map.all() {
                self.place(self.hasher.hash_one(key), key.clone(), record.clone());
            }
        }
    }

    /// Moves all records, so only while they are few.
    #[cold]
    fn reshard(&mut self, shards: usize) {
        self.group_shards = shards.min(GROUP);
        let groups = vec![Group::new(); shards / self.group_shards];
        for old in std::mem::replace(&mut self.groups, groups) {
            self.place_all(&old.live);
        }
    }

    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    fn find<Q>(&self, key: &Q) -> Option<(&K, &Record<V>)>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        if self.len == 0 {
            return None;
        }
        let hash = self.hasher.hash_one(key);
        self.map_of(hash).find(hash, key)
    }

    pub(crate) fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        self.find(key).map(|(_, record)| &record.value)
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
        self.find(key).is_some()
    }

    /// A value to change; counts as changed.
    pub(crate) fn get_mut<Q>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        self.get_key_mut(key).map(|(_, value)| value)
    }

    /// The same with the key as it is stored.
    pub(crate) fn get_key_mut<Q>(&mut self, key: &Q) -> Option<(&K, &mut V)>
    where
        K: Borrow<Q>,
        Q: Ord + Hash + ?Sized,
    {
        let hash = self.hasher.hash_one(key);
        let group = self.group_of(hash);
        let (key, record) = self.groups[group].map_mut(hash, self.epoch).find_mut(hash, key)?;
        record.changed = self.epoch;
        Some((key, &mut record.value))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let hash = self.hasher.hash_one(&key);
        if self.map_of(hash).find(hash, &key).is_some() {
            return self.get_mut(&key).map(|old| std::mem::replace(old, value));
        }
        self.add(hash, key, Record { value, came: self.epoch, changed: self.epoch });
        None
    }

    /// Takes a record that is on disk already; whether its key is new.
    pub(crate) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<bool, LoadError>
    where
        K: DeserializeOwned,
        V: DeserializeOwned,
    {
        let (key, value): (K, V) = (decode(key)?, decode(value)?);
        let hash = self.hasher.hash_one(&key);
        let is_new = self.map_of(hash).find(hash, &key).is_none();
        if is_new {
            self.add(hash, key, Record { value, came: LOADED, changed: LOADED });
        }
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
        let hash = self.hasher.hash_one(key);
        // Looked up first, so that removing what is absent copies no shard.
        self.map_of(hash).find(hash, key)?;
        let (group, is_spread) = (self.group_of(hash), self.is_spread());
        let group = &mut self.groups[group];
        let map = group.map_mut(hash, LOADED);
        let (key, old) = map.take(hash, key)?;
        // A small table keeps its room: tickets come and go by the batch.
        if is_spread {
            map.shrink(&self.hasher);
        }
        if old.came != self.epoch {
            self.removed.push(key);
        }
        group.len -= 1;
        self.len -= 1;
        Some(old.value)
    }

    /// Everything, shard by shard. For what does not depend on order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let shards = self.groups.iter().flat_map(|group| group.live.iter());
        shards.flat_map(|shard| shard.map.all()).map(|(key, record)| (key, &record.value))
    }

    /// Holds the table still.
    pub(crate) fn freeze(&self) -> FrozenTable<K, V, S> {
        let groups = self.groups.iter().map(|group| group.live.clone()).collect();
        FrozenTable { groups, len: self.len, entry: PhantomData }
    }

    /// What changed since the last save point; the next one starts here.
    pub(crate) fn save_point(&mut self) -> SavePointTable<K, V, S> {
        let changed = self.groups.iter().filter(|group| group.changed == self.epoch);
        let changes = SavePointTable {
            groups: changed.map(|group| group.live.clone()).collect(),
            epoch: self.epoch,
            removed: std::mem::take(&mut self.removed),
            value: PhantomData,
        };
        self.mark_clean();
        if self.is_spread() && self.len <= SMALL_RECORDS / 2 {
            self.reshard(1);
        }
        changes
    }

    /// Forgets what changed: the state as it stands is on disk.
    pub(crate) fn mark_clean(&mut self) {
        self.epoch += 1;
        self.removed = Vec::new();
    }
}

impl<S: Clone + Default> Group<S> {
    fn new() -> Self {
        Self { live: [Arc::default()].into(), len: 0, changed: LOADED }
    }

    fn shard_of(&self, hash: u64) -> usize {
        (hash >> 44) as usize & (self.live.len() - 1)
    }

    /// A shard that gets a record of this epoch; copied first where somebody holds it still.
    fn map_mut(&mut self, hash: u64, epoch: Epoch) -> &mut S {
        let shard = self.shard_of(hash);
        let shard = Arc::make_mut(&mut Arc::make_mut(&mut self.live)[shard]);
        self.changed = self.changed.max(epoch);
        shard.changed = shard.changed.max(epoch);
        shard.hash.take();
        &mut shard.map
    }
}

impl<K: Ord + Hash + Clone, V: Clone> Table<K, V> {
    /// Brings the records of these keys, or of what hashes as they do, into the processor's cache.
    ///
    /// A lookup follows half a dozen pointers and waits for memory at each. Taken a step at a time for all keys, those
    /// waits overlap. `steps` are the further ones, behind the pointers of a record.
    pub(crate) fn prefetch<Q: Hash>(
        &self,
        keys: impl Iterator<Item = Q>,
        steps: &[fn(&K, &V) -> usize],
    ) {
        if !self.is_spread() {
            return;
        }
        let hashes: Vec<u64> = keys.map(|key| self.hasher.hash_one(key)).collect();
        black_box(hashes.iter().fold(0, |all, hash| all | self.map_of(*hash).len()));
        let found = hashes.iter().filter_map(|hash| self.map_of(*hash).find(*hash, |_| true));
        let found: Vec<_> = found.collect();
        for step in steps {
            black_box(found.iter().fold(0, |all, (key, record)| all | step(key, &record.value)));
        }
    }
}

impl<K: Ord + Hash + Clone, V: Clone> Table<K, V, Sorted<K, V>> {
    /// The entries of a range in key order.
    pub(crate) fn range(&self, range: impl RangeBounds<K>) -> impl Iterator<Item = (&K, &V)> {
        assert_eq!(self.shards_max, 1, "a sorted table has one shard");
        self.groups[0].live[0].map.range(range).map(|(key, (_, record))| (key, &record.value))
    }
}

impl<K: Ord + Serialize, V: Serialize, S: ShardMap<K, V>> FrozenTable<K, V, S> {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Its records in key order.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> + '_ {
        let entries = changed_since::<K, V, S>(&self.groups, LOADED);
        sorted(entries).filter_map(move |(key, value)| Some((record_key(tag, key), encode(value?))))
    }

    /// The hash of its records.
    pub(crate) fn hash(&self, tag: u8) -> u64 {
        let of_map = |map: &S| {
            let mut sum = 0u64;
            for (key, record) in map.all() {
                let hash = digest::of_record(&record_key(tag, key), &encode(&record.value));
                sum = sum.wrapping_add(hash);
            }
            sum
        };
        let mut sum = 0u64;
        for group in &self.groups {
            for shard in group.iter() {
                sum = sum.wrapping_add(*shard.hash.get_or_init(|| of_map(&shard.map)));
            }
        }
        sum
    }
}

impl<K: Ord + Serialize, V: Serialize, S: ShardMap<K, V>> SavePointTable<K, V, S> {
    /// Records that changed, in key order: so the database reads and writes each of its pages once.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> + '_ {
        let mut records = changed_since::<K, V, S>(&self.groups, self.epoch);
        for key in &self.removed {
            records.push((key, None));
        }
        sorted(records).map(move |(key, value)| (record_key(tag, key), value.map(encode)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.removed.is_empty() && changed_since::<K, V, S>(&self.groups, self.epoch).is_empty()
    }
}

/// Returns the records that changed in `epoch` or later.
///
/// This is compiled for each table, and nested iterator adapters would generate many times more code than loops.
fn changed_since<K, V, S: ShardMap<K, V>>(
    groups: &[Shards<S>],
    epoch: Epoch,
) -> Vec<(&K, Option<&V>)> {
    let mut records = Vec::new();
    for group in groups {
        for shard in group.iter() {
            if shard.changed < epoch {
                continue;
            }
            for (key, record) in shard.map.all() {
                if record.changed >= epoch {
                    records.push((key, Some(&record.value)));
                }
            }
        }
    }
    records
}

/// In key order. Of a key that went and came again, the value stays.
fn sorted<'a, K: Ord, V>(
    records: Vec<(&'a K, Option<&'a V>)>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    let rank = |at: usize| (records[at].0, records[at].1.is_none());
    let mut order = order(records.len(), &|one, other| rank(one).cmp(&rank(other)));
    order.dedup_by_key(|at| records[*at].0);
    order.into_iter().map(move |at| records[at])
}

/// Not generic, or a sort would be compiled for each table.
#[inline(never)]
fn order(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut order: Vec<usize> = (0..len).collect();
    order.sort_unstable_by(|one, other| compare(*one, *other));
    order
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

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
            assert_eq!(table.is_spread(), keys.len() > 4);
        }
    }

    #[test]
    fn a_save_point_has_the_last_word_on_each_key_and_none_on_what_came_and_went() {
        let mut table: Table<u8, u8> = Table::new(16);
        (0..4).for_each(|key| _ = table.insert(key, 0));
        table.save_point();
        // 0 goes and comes, 1 goes twice, 2 changes, 3 stays, 4 comes and goes.
        [0, 1].into_iter().for_each(|key| _ = table.remove(&key));
        [0, 1, 2, 4].into_iter().for_each(|key| _ = table.insert(key, 9));
        [1, 4].into_iter().for_each(|key| _ = table.remove(&key));
        let changes: Vec<_> = table.save_point().records(1).collect();
        let expected = [(0, Some(vec![9])), (1, None), (2, Some(vec![9]))];
        assert_eq!(changes, expected.map(|(key, value)| (vec![1, key], value)));
        table.insert(5, 0);
        table.remove(&5);
        assert!(table.get_mut(&6).is_none() && table.save_point().is_empty());
    }

    #[test]
    fn a_range_is_in_order() {
        let mut table: Table<u32, u32, Sorted<_, _>> = Table::new(1);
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
        assert!(changed_since::<u32, u32, _>(&held.groups, LOADED).contains(&(&7, Some(&0))));
    }
}
