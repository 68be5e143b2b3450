//! The sources that a cell knows only from its front.
//!
//! A change of the configuration reaches the cells before their front. Until the front has changed too, it admits a
//! trunk from its former address and refuses the new one. So the front names the trunk in each request, and a cell
//! believes that name if its own configuration has no trunk for the source.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashMap;
use parking_lot::RwLock;

use super::Table;
use crate::net::{Flow, InterfaceId, Transport};
use crate::routing::TrunkId;

/// A full table is emptied. The next request of each source brings its entry back.
const SOURCES_MAX: usize = 4_096;

type Source = (InterfaceId, Transport, SocketAddr);

/// The trunk that the front has named in the latest new request of each such source.
#[derive(Debug, Default)]
pub(super) struct FrontSources {
    trunks: RwLock<HashMap<Source, TrunkId>>,
    /// Whether `trunks` has entries. It can be read without the lock.
    has_any: AtomicBool,
}

impl FrontSources {
    pub(super) fn find(&self, flow: &Flow) -> Option<TrunkId> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        self.trunks.read().get(&source_of(flow)).copied()
    }

    fn set(&self, flow: &Flow, trunk: Option<TrunkId>) {
        if self.find(flow) == trunk {
            return;
        }
        let mut trunks = self.trunks.write();
        if trunks.len() >= SOURCES_MAX {
            trunks.clear();
        }
        match trunk {
            Some(trunk) => trunks.insert(source_of(flow), trunk),
            None => trunks.remove(&source_of(flow)),
        };
        self.has_any.store(!trunks.is_empty(), Ordering::Relaxed);
    }
}

fn source_of(flow: &Flow) -> Source {
    (flow.interface, flow.transport, flow.remote)
}

impl Table {
    /// Notes the trunk that the front has named in a sealed request from `flow`. `None` takes an earlier name back.
    pub fn note_front_source(&self, flow: &Flow, name: Option<&str>) {
        let named = name.filter(|_| self.configured_source(flow).is_none());
        let trunk = named.and_then(|name| self.trunk_by_name(name)).filter(|trunk| {
            trunk.config.interface == flow.interface
                && !trunk.is_open()
                && !trunk.config.outbound_only
        });
        self.front_sources.set(flow, trunk.map(|trunk| trunk.id));
    }
}
