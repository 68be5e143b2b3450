//! Finds sessions and calls by what they belong to, so that nothing has to look at all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sbc_contract::call_id::CallId;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Link {
    Call(CallId),
    /// Our tag on a leg.
    Leg(Arc<str>),
    Owner(u64),
}

pub(crate) struct Index<K> {
    links: BTreeMap<K, Vec<Link>>,
    /// `None` sorts before every key, and only begins a search.
    keys: BTreeSet<(Link, Option<K>)>,
}

impl<K> Default for Index<K> {
    fn default() -> Index<K> {
        Index { links: BTreeMap::new(), keys: BTreeSet::new() }
    }
}

impl<K: Clone + Ord> Index<K> {
    /// Replaces the links of a key. Without links it is removed.
    pub(crate) fn set(&mut self, key: &K, links: Vec<Link>) {
        if self.links.get(key) == Some(&links) {
            return;
        }
        for link in self.links.remove(key).unwrap_or_default() {
            self.keys.remove(&(link, Some(key.clone())));
        }
        if !links.is_empty() {
            self.keys.extend(links.iter().map(|link| (link.clone(), Some(key.clone()))));
            self.links.insert(key.clone(), links);
        }
    }

    pub(crate) fn find(&self, link: Link) -> impl Iterator<Item = &K> {
        let from = self.keys.range((link.clone(), None)..);
        from.take_while(move |(own, _)| *own == link).filter_map(|(_, key)| key.as_ref())
    }

    /// The number of keys.
    pub(crate) fn len(&self) -> usize {
        self.links.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }
}
