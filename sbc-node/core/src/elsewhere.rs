//! The address groups that other nodes of the cluster currently hold. The edge sets them, and all
//! shards read them.
//!
//! Packets to an address of such a group reach the other node. That node forwards signalling to the
//! node of the call, but not media. So a call must not use the media addresses of these groups.

use arc_swap::ArcSwap;

/// See the [module](self).
#[derive(Debug, Default)]
pub struct Elsewhere(ArcSwap<Vec<u32>>);

impl PartialEq for Elsewhere {
    fn eq(&self, other: &Self) -> bool {
        *self.0.load() == *other.0.load()
    }
}

impl Eq for Elsewhere {}

impl Elsewhere {
    /// Must be called whenever a group has moved.
    pub fn set(&self, groups: Vec<u32>) {
        self.0.store(groups.into());
    }

    /// Whether another node holds the group. Always false for group 0, the addresses that do not
    /// float.
    pub fn has(&self, group: u32) -> bool {
        group != 0 && self.0.load().contains(&group)
    }
}
