use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use proptest::collection::vec;
use proptest::prelude::*;

use super::body::BodyReader;
use super::*;

/// A file of pages in memory, which counts its reads.
#[derive(Debug, Default)]
pub(crate) struct FakeFile {
    pub(crate) pages: Mutex<Vec<(Vec<u8>, Vec<u8>)>>,
    pub(crate) reads: AtomicUsize,
}

impl PageSource for FakeFile {
    fn bodies(&self, at: Location) -> Vec<u8> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.pages.lock().unwrap()[at.offset as usize].1.clone()
    }
}

impl PageSink for Arc<FakeFile> {
    type Error = Infallible;

    fn has(&self, page: &Extent) -> bool {
        std::ptr::addr_eq(Arc::as_ptr(self), Arc::as_ptr(&page.source))
    }

    fn append(&mut self, head: &[u8], bodies: &[u8]) -> Result<Extent, Infallible> {
        let mut pages = self.pages.lock().unwrap();
        let at = Location { offset: pages.len() as u64, head_len: 1, bodies_len: 0 };
        pages.push((head.to_vec(), bodies.to_vec()));
        Ok(Extent { source: self.clone(), at })
    }

    fn append_apart(&mut self, body: &[u8]) -> Result<u64, Infallible> {
        self.append(&[], body).map(|extent| extent.at.offset)
    }
}

fn empty() -> Tree {
    empty_with(false)
}

fn empty_with(apart: bool) -> Tree {
    Tree::new(apart, |record, key, facts, body| {
        (record.key, record.value) = (key.to_vec(), [facts, body].concat());
    })
}

fn evict(tree: &mut Tree, before: &Tree, saved: &Tree) {
    let mut from = Some(Arc::default());
    while let Some(key) = from {
        from = tree.evict(before, saved, &key);
    }
}

fn reopened(saved: &Tree, file: &Arc<FakeFile>) -> Tree {
    let (mut tree, mut heads) = (empty_with(saved.apart), Heads::default());
    for (_, branch) in saved.directory() {
        for at in branch {
            let head = &file.pages.lock().unwrap()[at.offset as usize].0;
            heads.push(head, Extent { source: file.clone(), at });
        }
        heads.end_branch();
        if heads.fill_a_slab() {
            tree.load_branches(&std::mem::take(&mut heads)).unwrap();
        }
    }
    tree.load_branches(&heads).unwrap();
    tree
}

/// The same records, as they come in a snapshot.
fn pushed(from: &Tree) -> Tree {
    let (mut tree, mut last_key, mut reader) =
        (empty_with(from.apart), Vec::new(), BodyReader::default());
    for (key, facts, body) in from.walk(&[], |key, facts, body| (key.to_vec(), facts, body())) {
        tree.push(&last_key, &key, facts, reader.read(&body));
        last_key = key;
    }
    tree
}

#[derive(Clone, Debug)]
enum Step {
    Put(Vec<u8>, Option<usize>),
    Remove,
    /// Of as many neighbours as empty a page or a branch.
    RemoveFrom(usize),
    /// Begins a save point, or does the next branch of the one that is under way.
    Save {
        new_file: bool,
    },
    Restart,
    Install,
}

fn step() -> impl Strategy<Value = (Vec<u8>, Step)> {
    let body = proptest::option::weighted(
        0.8,
        prop_oneof![20 => 0..200_usize, 10 => Just(0), 1 => Just(20_000)],
    );
    let step = prop_oneof![
        40 => (vec(any::<u8>(), 0..3), body).prop_map(|(facts, body)| Step::Put(facts, body)),
        10 => Just(Step::Remove),
        2 => (1..12_usize).prop_map(Step::RemoveFrom),
        12 => any::<bool>().prop_map(|new_file| Step::Save { new_file }),
        1 => Just(Step::Restart),
        1 => Just(Step::Install),
    ];
    (vec(0..3_u8, 0..6), step)
}

proptest! {
    #[test]
    fn r5_a_tree_is_an_ordered_map_wherever_its_bodies_are(steps in vec(step(), 0..300), apart in any::<bool>()) {
        let (mut tree, mut file) = (empty_with(apart), Arc::<FakeFile>::default());
        let mut map = BTreeMap::<Vec<u8>, (Vec<u8>, Vec<u8>)>::new();
        let mut saving: Option<(Tree, Tree, Arc<[u8]>)> = None;
        for (nth, (key, step)) in steps.into_iter().enumerate() {
            match step {
                Step::Put(facts, body) => {
                    let body = body.map(|len| vec![nth as u8; len]);
                    let (old_facts, old_body) = map.remove(&key).unzip();
                    prop_assert_eq!(tree.put(&key, &facts, body.as_deref()), old_facts.map(Into::into));
                    map.insert(key.clone(), (facts, body.or(old_body).unwrap_or_default()));
                }
                Step::Remove => prop_assert_eq!(tree.remove(&key), map.remove(&key).map(|(facts, _)| facts.into())),
                Step::RemoveFrom(count) => {
                    let keys = map.range(key.clone()..).take(count).map(|(key, _)| key.clone());
                    for key in keys.collect::<Vec<_>>() {
                        prop_assert_eq!(tree.remove(&key), map.remove(&key).map(|(facts, _)| facts.into()));
                    }
                }
                Step::Save { new_file } => saving = match saving {
                    Some((before, saved, from)) => {
                        tree.evict(&before, &saved, &from).map(|next| (before, saved, next))
                    }
                    None => {
                        file = if new_file { Arc::default() } else { file };
                        Some((tree.clone(), tree.write(1, &mut file).unwrap(), Arc::default()))
                    }
                },
                Step::Restart => tree = reopened(&tree.write(1, &mut file).unwrap(), &file),
                Step::Install => (tree, saving) = (pushed(&tree), None),
            }
            let mut reader = BodyReader::default();
            let found = tree.walk(&key, |key, facts, body| {
                (key.to_vec(), (facts.to_vec(), reader.read(&body()).to_vec()))
            });
            prop_assert!(found.eq(map.clone().split_off(&key)));
            prop_assert!(tree.facts_from(&key).eq(map.range(key.clone()..).map(|(_, (facts, _))| &facts[..])));
            let odd = tree.matching(|facts| facts.len() == 1).map(|(key, _)| key.to_vec());
            prop_assert!(odd.eq(map.iter().filter(|(_, (facts, _))| facts.len() == 1).map(|(key, _)| key.clone())));
            prop_assert_eq!(tree.len(), map.len() as u64);
        }
        let records = map.into_iter().map(|(key, (facts, body))| (key, [facts, body].concat()));
        // With bodies apart, the hash is taken from the facts, which are arbitrary here.
        prop_assert!(apart || tree.hash(1) == crate::machine::hash_of(records));
    }
}

#[test]
fn r5_a_save_point_writes_what_changed_and_only_newer_bodies_stay_in_memory() {
    let (mut tree, mut file) = (empty(), Arc::<FakeFile>::default());
    let put =
        |tree: &mut Tree, key: u16| drop(tree.put(&key.to_be_bytes(), b"facts", Some(b"body")));
    let in_memory =
        |tree: &Tree| tree.walk(&[], |_, _, body| body()).filter(|body| !body.is_on_disk()).count();
    (0..1_000).for_each(|key| put(&mut tree, key * 2));
    let before = tree.clone();
    let saved = before.write(1, &mut file).unwrap();
    // Every page changes while it is being written.
    (0..500).for_each(|key| put(&mut tree, key * 4 + 1));
    evict(&mut tree, &before, &saved);
    assert_eq!(in_memory(&tree), 500);

    let mut tree = tree.write(1, &mut file).unwrap();
    let pages = file.pages.lock().unwrap().len();
    put(&mut tree, 700);
    assert_eq!(in_memory(&tree.write(1, &mut file).unwrap()), 0);
    assert_eq!(file.pages.lock().unwrap().len(), pages + 1);
}

#[test]
fn r5_slabs_keep_little_more_than_their_pages_however_those_change() {
    let (mut tree, mut file) = (empty(), Arc::<FakeFile>::default());
    let put = |tree: &mut Tree, key: u32| drop(tree.put(&key.to_be_bytes(), b"facts", None));
    (0..2_000).for_each(|key| put(&mut tree, key));
    for round in 0..100 {
        (0..20).for_each(|nth| put(&mut tree, (round * 20 + nth) * 7_919 % 2_000));
        let before = tree.clone();
        let saved = before.write(1, &mut file).unwrap();
        evict(&mut tree, &before, &saved);
        let (cells, slabs) = tree.cell_and_slab_bytes();
        assert!(
            (cells * 9 / 10..cells * 8 / 7).contains(&slabs),
            "{slabs} for {cells}, round {round}"
        );
    }
    let (cells, slabs) = reopened(&tree, &file).cell_and_slab_bytes();
    assert!((cells - slab::SLAB_BYTES..=cells).contains(&slabs), "{slabs} for {cells}");
}
