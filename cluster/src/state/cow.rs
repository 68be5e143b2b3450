//! A map in copy-on-write chunks. Cloning it costs one reference per chunk, and a write after that
//! copies only the chunk that it changes. So a snapshot can be written while the state machine goes
//! on. The order of iteration is the same on every node.
//!
//! A chunk is a sorted vector with little spare space. For rows of about fifty bytes a tree, whose
//! nodes are two thirds full, would take half as much memory again. Keys that must be adjacent share
//! a chunk, as all subscriptions do. A large chunk is therefore cut into pages, so that a write never
//! moves or copies more than one page.

use std::sync::Arc;

/// Number of chunks: with 100,000 records each has about a hundred. All nodes must agree on it, as
/// expired rows are looked for chunk by chunk.
pub(crate) const CHUNKS: usize = 1024;

/// A page with more entries is cut in two. Nodes need not agree on it.
const PAGE_MAX: usize = if cfg!(test) { 16 } else { 1024 };

/// Chooses the chunk of a key. Any fixed function that spreads the keys will do.
pub(crate) trait ChunkKey: Ord + Clone {
    fn hash(&self) -> u64;
}

#[derive(Clone)]
pub(crate) struct CowMap<K, V> {
    chunks: Vec<Chunk<K, V>>,
    len: usize,
}

/// Pages in the order of their keys. Most chunks have only one.
#[derive(Clone)]
struct Chunk<K, V> {
    first: Arc<Page<K, V>>,
    /// Each further page with the lowest key that belongs into it. None of them is empty.
    further: Vec<(K, Arc<Page<K, V>>)>,
}

/// Entries in the order of their keys.
struct Page<K, V>(Vec<(K, V)>);

/// A full page grows by an eighth of its size. It shrinks when less than half of it is used.
const GROWTH: usize = 8;

impl<K: Clone, V: Clone> Clone for Page<K, V> {
    /// A page is copied because it is about to change, so the copy has space for a few more
    /// entries.
    fn clone(&self) -> Self {
        let mut entries = Vec::with_capacity(grown(self.0.len()));
        entries.extend_from_slice(&self.0);
        Page(entries)
    }
}

/// The capacity for `len` entries and a few more.
fn grown(len: usize) -> usize {
    len + len / GROWTH + 1
}

impl<K: ChunkKey, V> Page<K, V> {
    fn find(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(known, _)| known.cmp(key))
    }

    fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.find(&key) {
            Ok(at) => self.0.get_mut(at).map(|(_, old)| std::mem::replace(old, value)),
            Err(at) => {
                if self.0.len() == self.0.capacity() {
                    self.0.reserve_exact(grown(self.0.len()) - self.0.len());
                }
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    fn remove(&mut self, at: usize) -> V {
        let (_, value) = self.0.remove(at);
        if self.0.len() < self.0.capacity() / 2 {
            self.0.shrink_to(grown(self.0.len()));
        }
        value
    }

    /// Gives up the upper half of the entries.
    fn split(&mut self) -> Page<K, V> {
        let upper = self.0.split_off(self.0.len() / 2);
        self.0.shrink_to(grown(self.0.len()));
        Page(upper)
    }

    fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }
}

impl<K: ChunkKey, V: Clone> Chunk<K, V> {
    /// The number of the page into which a key belongs; 0 for the first.
    fn number_of(&self, key: &K) -> usize {
        self.further.partition_point(|(lowest, _)| lowest <= key)
    }

    fn page(&self, number: usize) -> &Page<K, V> {
        let further = number.checked_sub(1).and_then(|at| self.further.get(at));
        further.map_or(&self.first, |(_, page)| page)
    }

    /// A page for writing. It is copied if a snapshot shares it.
    fn page_mut(&mut self, number: usize) -> &mut Page<K, V> {
        let further = number.checked_sub(1).and_then(|at| self.further.get_mut(at));
        Arc::make_mut(further.map_or(&mut self.first, |(_, page)| page))
    }

    fn insert(&mut self, key: K, value: V) -> Option<V> {
        let number = self.number_of(&key);
        let page = self.page_mut(number);
        let old = page.insert(key, value);
        if page.0.len() > PAGE_MAX {
            let upper = page.split();
            if let Some((lowest, _)) = upper.0.first() {
                self.further.insert(number, (lowest.clone(), Arc::new(upper)));
            }
        }
        old
    }

    fn remove(&mut self, key: &K) -> Option<V> {
        let number = self.number_of(key);
        let at = self.page(number).find(key).ok()?;
        let value = self.page_mut(number).remove(at);
        if number > 0 && self.page(number).0.is_empty() {
            self.further.remove(number - 1);
        }
        Some(value)
    }

    /// The entries of the pages after page `number`.
    fn after(&self, number: usize) -> impl Iterator<Item = (&K, &V)> {
        self.further.iter().skip(number).flat_map(|(_, page)| page.iter())
    }

    fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.first.iter().chain(self.after(0))
    }

    fn range_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        let number = self.number_of(&key);
        let page = self.page(number);
        let from = page.find(&key).unwrap_or_else(|at| at);
        page.iter().skip(from).chain(self.after(number))
    }
}

impl<K: ChunkKey, V: Clone> CowMap<K, V> {
    pub(crate) fn new() -> Self {
        let empty = Chunk { first: Arc::new(Page(Vec::new())), further: Vec::new() };
        CowMap { chunks: vec![empty; CHUNKS], len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    fn slot(key: &K) -> usize {
        usize::try_from(key.hash() % CHUNKS as u64).unwrap_or(0)
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let chunk = self.chunks.get(Self::slot(key))?;
        let page = chunk.page(chunk.number_of(key));
        let at = page.find(key).ok()?;
        page.0.get(at).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let chunk = self.chunks.get_mut(Self::slot(key))?;
        let number = chunk.number_of(key);
        let at = chunk.page(number).find(key).ok()?;
        chunk.page_mut(number).0.get_mut(at).map(|(_, value)| value)
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let old = self.chunks.get_mut(Self::slot(&key))?.insert(key, value);
        if old.is_none() {
            self.len += 1;
        }
        old
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let value = self.chunks.get_mut(Self::slot(key))?.remove(key)?;
        self.len -= 1;
        Some(value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Entries in the chunk of `key`, from `key` on.
    pub(crate) fn range_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        let chunk = self.chunks.get(Self::slot(&key));
        chunk.map(|chunk| chunk.range_from(key)).into_iter().flatten()
    }

    /// Entries of one chunk, to look for expired ones.
    pub(crate) fn chunk(&self, n: usize) -> impl Iterator<Item = (&K, &V)> {
        self.chunks.get(n).into_iter().flat_map(|chunk| chunk.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    impl ChunkKey for u16 {
        fn hash(&self) -> u64 {
            u64::from(*self / 40)
        }
    }

    fn entries(map: &CowMap<u16, u32>) -> Vec<(u16, u32)> {
        let mut all: Vec<_> = map.iter().map(|(k, v)| (*k, *v)).collect();
        assert_eq!(all.len(), map.len());
        all.sort_unstable();
        all
    }

    proptest! {
        #[test]
        fn it_is_an_ordered_map_and_a_copy_stays_as_it_was(
            writes in prop::collection::vec((0u16..200, prop::option::of(any::<u32>())), 0..400),
            copied_at in 0usize..400,
        ) {
            let (mut map, mut model) = (CowMap::new(), BTreeMap::new());
            let mut copy = None;
            for (n, (key, value)) in writes.into_iter().enumerate() {
                if n == copied_at {
                    copy = Some((map.clone(), model.clone()));
                }
                match value {
                    Some(value) if value % 3 == 0 => {
                        let known = map.get_mut(&key).map(|known| std::mem::replace(known, value));
                        let expected = model.get_mut(&key).map(|known| std::mem::replace(known, value));
                        prop_assert_eq!(known, expected);
                    }
                    Some(value) => {
                        prop_assert_eq!(map.insert(key, value), model.insert(key, value));
                    }
                    None => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                let same_chunk = |k: &u16| *k / 40 == key / 40;
                let from: Vec<u16> = map.range_from(key).map(|(k, _)| *k).collect();
                let expected: Vec<u16> =
                    model.range(key..).map(|(k, _)| *k).take_while(same_chunk).collect();
                prop_assert_eq!(from, expected);
            }
            prop_assert_eq!(entries(&map), Vec::from_iter(model));
            if let Some((copy, model)) = copy {
                prop_assert_eq!(entries(&copy), Vec::from_iter(model));
            }
        }
    }

    #[test]
    fn a_page_has_little_to_spare_and_gives_back_what_it_does_not_use() {
        let mut page = Page(Vec::new());
        for n in 0..40_000u16 {
            page.insert(n, u64::from(n));
            let (len, capacity) = (page.0.len(), page.0.capacity());
            assert!(capacity <= len + len / GROWTH + 1, "{capacity} for {len}");
        }
        for _ in 0..39_000 {
            page.remove(0);
        }
        assert!(page.0.capacity() <= 2_000, "{}", page.0.capacity());
    }

    #[test]
    fn a_write_to_a_large_chunk_copies_one_small_page_and_empty_pages_go() {
        let mut chunk = Chunk { first: Arc::new(Page(Vec::new())), further: Vec::new() };
        let keys = || (0..5_000u16).map(|n| n.wrapping_mul(40_503));
        for key in keys() {
            chunk.insert(key, ());
        }
        assert!(chunk.iter().map(|(key, ())| key).is_sorted());
        assert_eq!(chunk.iter().count(), 5_000);
        assert!((0..=chunk.further.len()).all(|n| chunk.page(n).0.len() <= PAGE_MAX));

        let snapshot = chunk.clone();
        chunk.insert(40_503, ());
        let pages = chunk.further.iter().zip(&snapshot.further);
        assert_eq!(pages.filter(|((_, now), (_, then))| !Arc::ptr_eq(now, then)).count(), 1);

        for key in keys() {
            assert_eq!(chunk.remove(&key), Some(()));
        }
        assert!(chunk.further.is_empty());
    }
}
