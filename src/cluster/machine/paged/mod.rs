//! Tables that grow with every chat that ever spoke.
//!
//! Problem: most chats are at rest, and as entries of hash maps each costs a kilobyte for ever. Idea: a record has
//! *facts*, which applies decide by, and a *body*, which only readers need. Keys and facts stay in memory, sorted and
//! packed into pages. A save point writes the pages that changed, and their bodies leave memory.
//!
//! A table with large bodies stores each of them *apart* from its page. Such a page holds as many records as any other,
//! and rewriting it copies no body.
//!
//! Invariant: where a body is, and where pages begin, differs between nodes and decides nothing. Snapshots and hashes
//! are of whole records.

mod body;
mod bounds;
mod cell;
mod head;
mod page;
mod record;
mod slab;
#[cfg(test)]
pub(crate) mod tests;
mod tree;

use std::borrow::Cow;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{ShortBytes, decode, encode_short};
use super::records::LoadError;
pub use body::{Body, BodyReader, Extent, Fetch, Location, PageSink, PageSource};
pub(crate) use head::{Heads, apart_in_head, hash_of_head};
pub(crate) use tree::Tree;

/// A key with a form in bytes that sorts as the key does.
pub(crate) trait PackedKey: Serialize + DeserializeOwned {
    fn pack(&self) -> ShortBytes;
    /// Of what [`PackedKey::pack`] made.
    fn unpack(packed: &[u8]) -> Self;
    /// Appends the encoding of what [`PackedKey::unpack`] would return, without allocating that.
    fn encode_packed(packed: &[u8], onto: &mut Vec<u8>);
}

/// What stays in memory of a record's value. By default that is all of it.
pub(crate) trait Facts: Serialize + DeserializeOwned {
    type Key: PackedKey;

    /// Whether bodies are stored apart from their pages. If so, the encoded facts begin with the hash of the whole
    /// record (8 bytes, little-endian), so that hashing a page reads no body.
    const BODIES_APART: bool = false;

    /// Facts and body of a value as snapshots have it.
    fn split<'a>(_key: &Self::Key, value: &'a [u8]) -> Result<(Self, Cow<'a, [u8]>), LoadError> {
        Ok((decode(value)?, Cow::default()))
    }

    /// Appends that value again, of encoded facts and the body.
    fn join(facts: &[u8], _body: &[u8], onto: &mut Vec<u8>) {
        onto.extend_from_slice(facts);
    }
}

/// Decodes facts that a table holds.
pub(crate) fn unpack<F: Facts>(facts: &[u8]) -> F {
    decode(facts).expect("they were encoded by their table")
}

/// See the module.
#[derive(Clone, Debug)]
pub(crate) struct PagedTable<F> {
    pub(crate) tree: Tree,
    /// As it was at the last save point.
    base: Tree,
    /// The greatest key so far, while the table is being loaded.
    last_loaded: ShortBytes,
    facts: PhantomData<F>,
}

impl<F: Facts> PagedTable<F> {
    pub(crate) fn new() -> Self {
        let tree = Tree::new(F::BODIES_APART, |record, key, facts, body| {
            F::Key::encode_packed(key, &mut record.key);
            F::join(facts, body, &mut record.value);
        });
        Self { base: tree.clone(), tree, last_loaded: ShortBytes::new(), facts: PhantomData }
    }

    pub(crate) fn len(&self) -> u64 {
        self.tree.len()
    }

    pub(crate) fn get(&self, key: &F::Key) -> Option<F> {
        self.tree.facts(&key.pack()).map(unpack)
    }

    pub(crate) fn get_with_body(&self, key: &F::Key) -> Option<(F, Body)> {
        self.tree.get(&key.pack()).map(|(facts, body)| (unpack(facts), body))
    }

    /// Sets the facts of a record, which keeps its body if it has one.
    pub(crate) fn set(&mut self, key: &F::Key, facts: &F) {
        self.tree.put(&key.pack(), &encode_short(facts), None);
    }

    /// Returns the facts it had.
    pub(crate) fn set_with_body(&mut self, key: &F::Key, facts: &F, body: &[u8]) -> Option<F> {
        self.tree.put(&key.pack(), &encode_short(facts), Some(body)).map(|old| unpack(&old))
    }

    pub(crate) fn remove(&mut self, key: &F::Key) -> Option<F> {
        self.tree.remove(&key.pack()).map(|old| unpack(&old))
    }

    /// The records from this key on, in order.
    pub(crate) fn range(
        &self,
        from: &F::Key,
    ) -> impl Iterator<Item = (F::Key, F, Body)> + use<'_, F> {
        self.tree
            .walk(&from.pack(), |key, facts, body| (F::Key::unpack(key), unpack(facts), body()))
    }

    /// Their encoded facts alone, which is several times as fast.
    pub(crate) fn encoded_facts(&self, from: &F::Key) -> impl Iterator<Item = &[u8]> + use<'_, F> {
        self.tree.facts_from(&from.pack())
    }

    /// Facts and bodies from this key on, as long as the packed keys begin with `stem`.
    pub(crate) fn range_within(
        &self,
        from: &F::Key,
        stem: ShortBytes,
    ) -> impl Iterator<Item = (F, Body)> + use<'_, F> {
        self.suffixes_within(from, stem, |_| ()).map(|((), facts, body)| (facts, body))
    }

    /// The same, each with what `read` makes of the rest of its packed key.
    pub(crate) fn suffixes_within<T>(
        &self,
        from: &F::Key,
        stem: ShortBytes,
        read: fn(&[u8]) -> T,
    ) -> impl Iterator<Item = (T, F, Body)> + use<'_, F, T> {
        let found = self.tree.walk(&from.pack(), move |key, facts, body| {
            key.strip_prefix(&stem[..]).map(|suffix| (read(suffix), unpack(facts), body()))
        });
        found.map_while(|record| record)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (F::Key, F)> {
        self.tree.walk(&[], |key, facts, _| (F::Key::unpack(key), unpack(facts)))
    }

    /// The same with packed keys and encoded facts.
    pub(crate) fn iter_packed(&self) -> impl Iterator<Item = (ShortBytes, &[u8])> {
        self.tree.walk(&[], |key, facts, _| (ShortBytes::from_slice(key), facts))
    }

    /// The records with such facts. The keys of the others are not unpacked.
    pub(crate) fn matching(&self, is_wanted: fn(&F) -> bool) -> impl Iterator<Item = (F::Key, F)> {
        let found = self.tree.matching(move |facts| is_wanted(&unpack(facts)));
        found.map(|(key, facts)| (F::Key::unpack(&key), unpack(facts)))
    }

    /// Takes a record into a table that has got all others this way; whether its key is new. Those of a snapshot
    /// come in order, which is several times as fast.
    pub(crate) fn load(&mut self, key: &[u8], value: &[u8]) -> Result<bool, LoadError> {
        let key = decode(key)?;
        let (facts, body) = F::split(&key, value)?;
        let (key, facts) = (key.pack(), encode_short(&facts));
        if key <= self.last_loaded {
            return Ok(self.tree.put(&key, &facts, Some(&body)).is_none());
        }
        self.tree.push(&self.last_loaded, &key, &facts, &body);
        self.last_loaded = key;
        Ok(true)
    }

    /// Holds the table still.
    pub(crate) fn freeze(&self) -> Tree {
        self.tree.clone()
    }

    /// What changed since the last save point; the next one starts here.
    pub(crate) fn save_point(&mut self) -> PagedChanges {
        PagedChanges {
            before: std::mem::replace(&mut self.base, self.tree.clone()),
            after: self.freeze(),
        }
    }

    /// Forgets what changed: the state as it stands is on disk.
    pub(crate) fn mark_clean(&mut self) {
        self.base = self.freeze();
    }

    /// For an owner who saves pages and not records: the earlier version would keep its bodies in memory.
    pub(crate) fn forget_base(&mut self) {
        self.base = Self::new().base;
    }
}

/// A paged table at two save points.
#[derive(Debug)]
pub(crate) struct PagedChanges {
    before: Tree,
    after: Tree,
}

impl PagedChanges {
    /// The records that differ.
    pub(crate) fn records(&self, tag: u8) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> {
        let mut gone = self.before.records_apart_from(tag, &self.after);
        let mut changed = self.after.records_apart_from(tag, &self.before);
        changed.retain(|key, value| gone.remove(key).as_ref() != Some(value));
        let changed = changed.into_iter().map(|(key, value)| (key, Some(value)));
        changed.chain(gone.into_keys().map(|key| (key, None)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        // The tag only names the records.
        self.records(0).next().is_none()
    }
}
