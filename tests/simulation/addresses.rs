//! Machines that return with other addresses on the cluster's network, and peers that keep their ARP
//! entries until an announcement replaces them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use crate::clock::{ms, now};
use crate::plan::Fault;
use crate::report::Mark;
use crate::story::tell;
use crate::world::World;

/// A holder announces its addresses every 20 s, and a stall may delay that.
const ANNOUNCED_WITHIN: Duration = ms(22_000);

/// The ARP cache that all peers share, as behind one router. It stays empty unless the plan has long caches.
#[derive(Default)]
pub(crate) struct ArpCache {
    /// The machine that has last announced each address.
    entries: BTreeMap<IpAddr, usize>,
    /// The time of the last announcement that did not arrive.
    missed_at: Option<Duration>,
}

impl World {
    /// The machine loses its power, and gets an address that no member knows. No seeds name it.
    pub(crate) fn readdress(&mut self, node: usize) {
        self.cut_power(node);
        self.nodes[node].readdress(new_address(node), Vec::new());
        self.report.mark(Mark::NewAddress);
    }

    /// Both machines lose their power, and each gets the other's address.
    pub(crate) fn swap_addresses(&mut self, one: usize, other: usize) {
        let of_one = self.nodes[one].address.clone();
        let of_other = self.nodes[other].address.clone();
        for (node, address) in [(one, of_other), (other, of_one)] {
            self.cut_power(node);
            self.nodes[node].readdress(address, Vec::new());
        }
        self.report.mark(Mark::SwappedAddresses);
    }

    /// All machines lose their power and get new addresses. The first one has founded the cluster, and
    /// has no seeds. Those of the others name all members, or only the first if no other fault can stop it.
    pub(crate) fn renumber(&mut self) {
        let named = if self.plan.episodes.len() == 1 { 1 } else { self.plan.founders };
        let seeds: Vec<String> = (0..named).map(new_address).collect();
        for node in 0..self.plan.founders {
            self.cut_power(node);
            let seeds = if node == 0 { Vec::new() } else { seeds.clone() };
            self.nodes[node].readdress(new_address(node), seeds);
        }
        self.report.mark(Mark::AllAddressesNew);
    }

    /// Passes the gratuitous ARPs of a machine to the peers.
    pub(crate) fn deliver_announcements(&mut self, node: usize) {
        let announced = self.nodes[node].kernel.take_announced();
        if announced.is_empty() || !self.plan.has_long_arp_caches {
            return;
        }
        if self.ailments.has(node, &[Fault::MissedAnnouncements]) {
            self.arp_cache.missed_at = Some(now());
            return;
        }
        for address in announced {
            let before = self.arp_cache.entries.insert(address, node);
            if before.is_some_and(|before| before != node) {
                tell(None, format!("the peers learn that n{} has {address}", node + 1));
                if self.arp_cache.missed_at.is_some() {
                    self.report.mark(Mark::LateAnnouncement);
                }
            }
        }
    }

    /// Whether the peers send the packets for an address to another machine than this holder.
    pub(crate) fn is_misdirected(&self, address: IpAddr, holder: usize) -> bool {
        self.arp_cache.entries.get(&address).is_some_and(|cached| *cached != holder)
    }

    /// Whether the peers have missed a takeover, and the holder still has time to announce it again.
    pub(crate) fn awaits_announcement(&self) -> bool {
        let is_stale = |address: &IpAddr| {
            self.holder_of(*address).is_some_and(|holder| self.is_misdirected(*address, holder))
        };
        self.arp_cache.missed_at.is_some_and(|at| now() < at + ANNOUNCED_WITHIN)
            && self.arp_cache.entries.keys().any(is_stale)
    }
}

fn new_address(node: usize) -> String {
    format!("new-n{}:1", node + 1)
}
