//! The kernel of a simulated machine. It answers for an address until the address's lifetime or its
//! fence ends that, even while the process sleeps or after it has died.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ADDRESSES;
use super::world::World;
use crate::raft_node::LeaseCell;

/// The part of the hand-over delay that is left unused, at least.
const MARGIN: Duration = Duration::from_millis(20);

#[derive(Default)]
pub(super) struct Kernel {
    /// The lease of the running process.
    lease: LeaseCell,
    /// The time from a request for a lease until the addresses are silent.
    lasts: Duration,
    /// The addresses on the devices, each with its end by the machine's clock.
    answers_until: BTreeMap<String, Duration>,
}

impl Kernel {
    /// A process with this hand-over delay starts. Returns the cell for its lease.
    pub(super) fn start(&mut self, handover: Duration) -> LeaseCell {
        // Two clocks of the simulation differ by up to a hundredth.
        self.lasts = handover - MARGIN.max(handover / 64);
        self.lease = LeaseCell::default();
        self.lease.clone()
    }

    /// Whether it answers for an address at this time of the machine's clock.
    pub(super) fn answers(&self, local: Duration, address: &str) -> bool {
        self.answers_until.get(address).is_some_and(|until| local < *until)
    }

    /// The process takes all other addresses off their devices.
    pub(super) fn keep_only(&mut self, addresses: &BTreeSet<String>) {
        self.answers_until.retain(|address, _| addresses.contains(address));
    }
}

impl World {
    /// Lets the running processes refresh their addresses, and checks that no two kernels answer for
    /// one.
    pub(super) fn check_kernels(&mut self) -> Result<(), String> {
        let now = self.now;
        for host in self.hosts.values_mut() {
            let local = host.local(now);
            let runs = host.core.is_some() && host.paused_until <= now;
            let Some(age) = host.kernel.lease.age(local).filter(|_| runs) else { continue };
            let until = local + host.kernel.lasts.saturating_sub(age);
            for address in host.edge.held.intersection(&host.edge.wanted) {
                host.kernel.answers_until.insert(address.clone(), until);
            }
        }
        for (address, _) in ADDRESSES {
            let mut answering =
                self.hosts.iter().filter(|(_, host)| host.kernel.answers(host.local(now), address));
            if let (Some((one, _)), Some((other, _))) = (answering.next(), answering.next()) {
                return Err(format!("{address} is held by two kernels at {now:?}: {one}, {other}"));
            }
        }
        Ok(())
    }
}
