//! A metric whose labels name trunks, so that its series can be deleted when their trunks are removed.

use std::collections::HashSet;
use std::hash::Hash;
use std::ops::Deref;

use parking_lot::Mutex;
use prometheus_client::metrics::family::Family;

/// The labels of a series that belongs to one or two trunks.
pub(super) trait TrunkLabels: Clone + Eq + Hash {
    /// An empty name stands for no trunk.
    fn trunks(&self) -> impl Iterator<Item = &str>;
}

#[derive(Debug)]
pub(super) struct TrunkFamily<L, M> {
    /// For the registry and for reading. Only [`TrunkFamily::get_or_create`] may add a series.
    pub(super) family: Family<L, M>,
    /// The labels of all series, which a `Family` cannot list. Locked only to add or delete a series.
    labels: Mutex<HashSet<L>>,
}

impl<L: TrunkLabels, M: Default> Default for TrunkFamily<L, M> {
    fn default() -> Self {
        TrunkFamily::new(M::default)
    }
}

impl<L: TrunkLabels, M> TrunkFamily<L, M> {
    pub(super) fn new(constructor: fn() -> M) -> Self {
        TrunkFamily { family: Family::new_with_constructor(constructor), labels: Mutex::default() }
    }

    pub(super) fn get_or_create(&self, labels: &L) -> impl Deref<Target = M> + use<'_, L, M> {
        if let Some(metric) = self.family.get(labels) {
            return metric;
        }
        let mut all = self.labels.lock();
        all.insert(labels.clone());
        self.family.get_or_create(labels)
    }

    /// Deletes each series that names a trunk which is not known.
    pub(super) fn retain_trunks(&self, is_known: &impl Fn(&str) -> bool) {
        let is_outdated = |labels: &L| labels.trunks().any(|it| !it.is_empty() && !is_known(it));
        for labels in self.labels.lock().extract_if(is_outdated) {
            self.family.remove(&labels);
        }
    }
}
