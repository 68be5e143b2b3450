//! A bounded map of recent entries that needs no timer and no order.

use std::borrow::Borrow;
use std::hash::Hash;

use hashbrown::HashMap;

/// Keeps at least the last `MAX` entries, and twice as many at most: the older generation is dropped when
/// the recent one is full.
#[derive(Debug)]
pub(super) struct Generations<K, V, const MAX: usize> {
    recent: HashMap<K, V>,
    older: HashMap<K, V>,
}

impl<K, V, const MAX: usize> Default for Generations<K, V, MAX> {
    fn default() -> Self {
        Generations { recent: HashMap::new(), older: HashMap::new() }
    }
}

impl<K: Hash + Eq, V, const MAX: usize> Generations<K, V, MAX> {
    pub(super) fn insert(&mut self, key: K, value: V) {
        if self.recent.len() >= MAX {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, value);
    }

    /// The latest value of a key.
    pub(super) fn get(&self, key: &K) -> Option<&V> {
        self.recent.get(key).or_else(|| self.older.get(key))
    }

    /// Removes the latest value of a key that is wanted.
    pub(super) fn take_if<Q>(&mut self, key: &Q, is_wanted: impl Fn(&V) -> bool) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let mut generations = [&mut self.recent, &mut self.older].into_iter();
        generations.find(|it| it.get(key).is_some_and(&is_wanted))?.remove(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_outlives_one_full_generation_and_not_two() {
        let mut map = Generations::<u32, char, 2>::default();
        for (key, value) in [(1, 'a'), (2, 'b'), (1, 'c'), (3, 'd')] {
            map.insert(key, value);
        }
        assert_eq!([map.get(&1), map.get(&2)], [Some(&'c'), Some(&'b')]);
        assert_eq!(map.take_if(&1, |value| *value == 'a'), Some('a'));
        map.insert(4, 'e');
        assert_eq!([map.get(&1), map.get(&2)], [Some(&'c'), None]);
    }
}
