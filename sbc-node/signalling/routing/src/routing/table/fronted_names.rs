//! The host names of the TLS peers that cells reach through their front.
//!
//! The front checks a peer's certificate against its name, but a target holds only the hash of that name. During a
//! change of the configuration the front may lack the name, so a cell writes it into the seal. Both sides keep names
//! over reloads, because calls to a former name may still be up.

use std::sync::Arc;

use hashbrown::HashMap;
use parking_lot::RwLock;

use super::Table;
use crate::net::{DomainId, Target};

/// A full table is emptied. The next seal or reload brings the names in use back.
const NAMES_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(super) struct FrontedNames(RwLock<HashMap<DomainId, Arc<str>>>);

impl Table {
    /// Notes the names of this configuration's peers.
    pub(super) fn note_fronted_names(&self) {
        let trunks = self.trunks().filter(|trunk| trunk.config.through_front);
        for peer in trunks.flat_map(|trunk| &trunk.config.peers).filter(|it| it.ip().is_none()) {
            self.note_fronted_name(DomainId::of_fronted(&peer.host), &peer.host);
        }
    }

    /// Notes the name that `domain` stands for.
    pub fn note_fronted_name(&self, domain: DomainId, name: &str) {
        if self.fronted_names.0.read().contains_key(&domain) {
            return;
        }
        let mut names = self.fronted_names.0.write();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.insert(domain, name.into());
    }

    /// The name for which the certificate of a peer must be valid; `None` without TLS, or without a name.
    pub fn fronted_name(&self, peer: &Target) -> Option<Arc<str>> {
        if !peer.transport.is_secure() {
            return None;
        }
        self.fronted_names.0.read().get(&peer.domain).cloned()
    }
}
