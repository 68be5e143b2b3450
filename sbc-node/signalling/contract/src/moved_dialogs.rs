//! Dialogs that an attended transfer has moved to a call of another shard.
//!
//! Our tag leads a request to the shard of the call in which its dialog began, and a tag never changes.
//! That shard looks here before it takes a dialog for unknown.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashMap;
use parking_lot::RwLock;

/// The moved dialogs of a node, by our tag. Each belongs to a leg, so the calls bound their number.
#[derive(Debug, Default)]
pub struct MovedDialogs {
    locations: RwLock<HashMap<Arc<str>, DialogLocation>>,
    /// Spares a node without such dialogs the lock.
    has_any: AtomicBool,
}

#[derive(Debug)]
struct DialogLocation {
    shard: u32,
    /// The number of [`MovedDialog`]s. The call that a dialog has left may outlast the move.
    holders: usize,
}

/// Keeps a dialog in [`MovedDialogs`].
#[derive(Debug)]
pub struct MovedDialog {
    table: Arc<MovedDialogs>,
    tag: Arc<str>,
}

impl MovedDialogs {
    pub fn enter(self: &Arc<Self>, tag: Arc<str>, shard: u32) -> Arc<MovedDialog> {
        let mut locations = self.locations.write();
        let holders = locations.get(&tag).map_or(0, |location| location.holders) + 1;
        locations.insert(tag.clone(), DialogLocation { shard, holders });
        self.has_any.store(true, Ordering::Release);
        Arc::new(MovedDialog { table: self.clone(), tag })
    }

    pub fn is_empty(&self) -> bool {
        !self.has_any.load(Ordering::Acquire)
    }

    pub fn shard_of(&self, tag: &str) -> Option<u32> {
        if self.is_empty() {
            return None;
        }
        self.locations.read().get(tag).map(|location| location.shard)
    }
}

impl Drop for MovedDialog {
    fn drop(&mut self) {
        let mut locations = self.table.locations.write();
        let Some(location) = locations.get_mut(&self.tag) else { return };
        location.holders -= 1;
        if location.holders == 0 {
            locations.remove(&self.tag);
            self.table.has_any.store(!locations.is_empty(), Ordering::Release);
        }
    }
}

/// A message between the calls of an attended transfer. It may hold a live leg, whose type is private to
/// the calls, so the edge only carries it.
#[derive(Debug)]
pub struct JoinMessage(pub Box<dyn Any + Send>);
