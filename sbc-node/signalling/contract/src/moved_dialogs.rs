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
    places: RwLock<HashMap<Arc<str>, Place>>,
    /// Spares a node without such dialogs the lock.
    has_any: AtomicBool,
}

#[derive(Debug)]
struct Place {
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
        let mut places = self.places.write();
        let holders = places.get(&tag).map_or(0, |place| place.holders) + 1;
        places.insert(tag.clone(), Place { shard, holders });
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
        self.places.read().get(tag).map(|place| place.shard)
    }
}

impl Drop for MovedDialog {
    fn drop(&mut self) {
        let mut places = self.table.places.write();
        let Some(place) = places.get_mut(&self.tag) else { return };
        place.holders -= 1;
        if place.holders == 0 {
            places.remove(&self.tag);
            self.table.has_any.store(!places.is_empty(), Ordering::Release);
        }
    }
}

/// A message between the calls of an attended transfer. It may hold a live leg, whose type is private to
/// the calls, so the edge only carries it.
#[derive(Debug)]
pub struct JoinMessage(pub Box<dyn Any + Send>);
