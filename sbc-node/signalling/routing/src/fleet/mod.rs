//! A fleet: clusters, called cells, behind the proxy of one further cluster, the front.
//!
//! ```text
//! peer ── any transport ── front ══ sealed datagrams ══ cell
//!   └────────────────────── media ───────────────────────┘
//! ```
//!
//! All have the same trunks, users and routes. `routing/table/cells.rs` chooses the cell of a request,
//! `seal.rs` signs what front and cells send each other, and the core's `shard/link.rs` applies that.

mod seal;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use parking_lot::RwLock;

pub use seal::{Claim, Keys, Opened, Replays, SealFault};

use crate::net::InterfaceId;

/// The trunk by which a cell knows its front. No trunk of a file can have a colon in its name.
pub const FRONT_TRUNK: &str = "fleet:front";

/// The parameter in the front's Via that names the trunk from which a request has come.
pub const TRUNK_PARAM: &str = "trunk";

/// The parameter in the front's Via that names the tenant for whose user it has chosen the cell.
pub const TENANT_PARAM: &str = "tenant";

/// The addresses of a cell that a request tries while it has another cell left.
pub const ADDRESSES_TRIED_MAX: usize = 2;

/// An address counts as alive for this long after its last datagram. The probes need as long to find it dead.
const HEARD_TIME: Duration = Duration::from_secs(3);
const HEARD_MAX: usize = 4_096;

/// The name of the trunk by which the front knows a cell.
pub fn trunk_of_cell(cell: &str) -> String {
    format!("cell:{cell}")
}

/// The part that a node has in its fleet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    Front,
    Cell(Arc<str>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    pub name: Arc<str>,
    /// Its share of the calls and of the limits; never 0.
    pub weight: u32,
    /// The registrar's domains whose users live here, in lower case.
    pub tenants: Vec<Box<str>>,
}

#[derive(Debug)]
pub struct Fleet {
    pub role: Role,
    /// The interface between front and cells. All its datagrams are sealed.
    pub link: InterfaceId,
    pub keys: Keys,
    pub cells: Vec<Cell>,
    /// The cell of each tenant.
    homes: HashMap<Box<str>, Arc<str>>,
    /// The time of a recent datagram from each address of the link.
    heard: RwLock<HashMap<SocketAddr, Instant>>,
}

impl Fleet {
    pub fn new(role: Role, link: InterfaceId, keys: Keys, cells: Vec<Cell>) -> Fleet {
        let mut homes = HashMap::new();
        for cell in &cells {
            homes.extend(cell.tenants.iter().map(|domain| (domain.clone(), cell.name.clone())));
        }
        Fleet { role, link, keys, cells, homes, heard: RwLock::default() }
    }

    /// A sealed datagram has come from this address. All shards share the table, so it is seldom written.
    pub fn note_heard(&self, now: Instant, from: SocketAddr) {
        if self.heard.read().get(&from).is_some_and(|at| now < *at + HEARD_TIME / 6) {
            return;
        }
        let mut heard = self.heard.write();
        if heard.len() >= HEARD_MAX {
            heard.clear();
        }
        heard.insert(from, now);
    }

    /// Whether an address is alive, though its probes may fail: its node has just started, or drains.
    pub fn has_heard(&self, now: Instant, from: SocketAddr) -> bool {
        self.heard.read().get(&from).is_some_and(|at| now < *at + HEARD_TIME)
    }

    /// All addresses that are alive by that measure.
    pub fn heard(&self, now: Instant) -> Vec<SocketAddr> {
        let heard = self.heard.read();
        heard.iter().filter(|(_, at)| now < **at + HEARD_TIME).map(|(addr, _)| *addr).collect()
    }

    pub fn cell_of_tenant(&self, domain: &str) -> Option<&Arc<str>> {
        self.homes.get(domain.to_ascii_lowercase().as_str())
    }

    /// Whether this node belongs to the cell with this name.
    pub fn is_in(&self, cell: &str) -> bool {
        matches!(&self.role, Role::Cell(own) if **own == *cell)
    }
}
