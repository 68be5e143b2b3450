//! The shares that tenants have of what a node does only a few times at once. They leave the operator a rest.

use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;

use super::Tenant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Events,
    CdrExport,
    SearchExport,
    History,
}

impl Usage {
    /// The most for one tenant, and for all.
    fn limits(self) -> (usize, usize) {
        match self {
            Usage::Events => (4, 48),
            Usage::CdrExport => (1, 1),
            Usage::SearchExport => (2, 8),
            Usage::History => (8, 16),
        }
    }
}

static TAKEN: Mutex<Vec<(Usage, Arc<str>)>> = Mutex::new(Vec::new());

/// One use by a tenant, until it is dropped.
pub(crate) struct Slot((Usage, Arc<str>));

impl Tenant {
    pub(crate) fn slot(&self, usage: Usage) -> Result<Slot, Status> {
        let (own_max, all_max) = usage.limits();
        let own = (usage, Arc::clone(&self.domain));
        let mut taken = TAKEN.lock();
        let all = taken.iter().filter(|(other, _)| *other == usage).count();
        if all >= all_max || taken.iter().filter(|other| **other == own).count() >= own_max {
            return Err(Status::resource_exhausted("too many such requests are under way"));
        }
        taken.push(own.clone());
        Ok(Slot(own))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut taken = TAKEN.lock();
        if let Some(at) = taken.iter().position(|other| *other == self.0) {
            taken.swap_remove(at);
        }
    }
}
