//! The stand-in for the network devices of a machine, and for the fence of its floating addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use sbc_edge::floating::{Gateway, Lifetime, Mac, Placed};
use sbc_store::takeover::{DeviceCommand, DeviceReport, Devices, Link};

use crate::clock::{ms, now};
use crate::plan::Bug;

/// The longest time for which Linux keeps an address beyond its lifetime.
const KERNEL_LATE: Duration = ms(250);

/// The addresses in the kernel of a machine. Floating ones outlive a process until they expire.
#[derive(Clone, Default)]
pub(crate) struct Kernel(Arc<Mutex<Addresses>>);

#[derive(Default)]
struct Addresses {
    terms: BTreeMap<IpAddr, Term>,
    added: Vec<IpAddr>,
    announced: Vec<IpAddr>,
    /// Whether the devices towards the phones have lost their carrier.
    lacks_carrier: bool,
}

/// The times at which an address leaves its device, and at which the fence silences it.
#[derive(Clone, Copy)]
struct Term {
    expires: Duration,
    closes: Duration,
}

impl Addresses {
    fn answers(&self, address: IpAddr) -> bool {
        self.terms.get(&address).is_some_and(|term| now() < term.expires.min(term.closes))
    }

    fn put(&mut self, address: IpAddr, term: Term) {
        let answered = self.answers(address);
        self.terms.insert(address, term);
        if !answered && self.answers(address) {
            self.added.push(address);
        }
    }
}

impl Kernel {
    fn addresses(&self) -> MutexGuard<'_, Addresses> {
        self.0.lock()
    }

    pub(crate) fn add_fixed(&self, address: IpAddr) {
        let term = Term { expires: Duration::MAX, closes: Duration::MAX };
        self.addresses().terms.insert(address, term);
    }

    /// Whether an address is on a device. It may be fenced.
    pub(crate) fn has(&self, address: IpAddr) -> bool {
        self.addresses().terms.get(&address).is_some_and(|term| now() < term.expires)
    }

    /// Whether packets reach an address and leave from it.
    pub(crate) fn answers(&self, address: IpAddr) -> bool {
        self.addresses().answers(address)
    }

    pub(crate) fn set_carrier(&self, has_carrier: bool) {
        self.addresses().lacks_carrier = !has_carrier;
    }

    /// Removes all floating addresses, as a guardian or a power failure does.
    pub(crate) fn clear(&self) {
        self.addresses().terms.retain(|_, term| term.expires == Duration::MAX);
    }

    /// The addresses that have begun to answer since the last call.
    pub(crate) fn take_added(&self) -> Vec<IpAddr> {
        std::mem::take(&mut self.addresses().added)
    }

    /// The addresses that were announced since the last call.
    pub(crate) fn take_announced(&self) -> Vec<IpAddr> {
        std::mem::take(&mut self.addresses().announced)
    }
}

/// The devices as one process uses them.
pub(crate) struct Netlink {
    kernel: Kernel,
    lifetime: Duration,
    /// The end of the last permit; for ever on a node without a fence.
    permit: Duration,
    bug: Option<Bug>,
    held: Vec<IpAddr>,
}

impl Netlink {
    pub(crate) fn new(kernel: Kernel, handover: Duration, bug: Option<Bug>) -> Netlink {
        let seconds = Lifetime::within(handover).map_or(1, |lifetime| lifetime.seconds);
        let seconds = if bug == Some(Bug::LongLifetime) { 60 } else { seconds };
        let lifetime = Duration::from_secs(seconds.into()) + KERNEL_LATE;
        Netlink { kernel, lifetime, permit: Duration::MAX, bug, held: Vec::new() }
    }
}

impl Devices for Netlink {
    async fn execute(&mut self, order: DeviceCommand) -> DeviceReport {
        let mut addresses = self.kernel.addresses();
        let term = Term { expires: now() + self.lifetime, closes: self.permit };
        let mut report = DeviceReport::default();
        match order {
            DeviceCommand::Permit(_) if self.bug == Some(Bug::OpenFence) => {}
            DeviceCommand::Permit(until) => {
                self.permit = now() + until.saturating_duration_since(Instant::now());
            }
            DeviceCommand::Take(placed) => {
                self.held.push(placed.address);
                addresses.put(placed.address, term);
                addresses.announced.push(placed.address);
            }
            DeviceCommand::Refresh => {
                for held in &self.held {
                    if addresses.terms.get(held).is_none_or(|term| term.expires <= now()) {
                        report.back.push(*held);
                    }
                    addresses.put(*held, term);
                }
            }
            DeviceCommand::Release(placed) => {
                self.held.retain(|held| *held != placed.address);
                addresses.terms.remove(&placed.address);
            }
            DeviceCommand::Announce if self.bug == Some(Bug::AnnouncesOnce) => {}
            DeviceCommand::Announce => addresses.announced.extend(&self.held),
        }
        report
    }

    fn link(&self, _: &str) -> Link {
        if self.kernel.addresses().lacks_carrier { Link::NoCarrier } else { Link::Up }
    }

    /// No machine outside the cluster has a floating address.
    fn probe(&mut self, _: &Placed) -> Option<Mac> {
        None
    }

    fn end_probe(&mut self, _: IpAddr) {}

    /// No machine outside the cluster has an address.
    fn read_claims(&mut self, _: &Placed) -> Option<Mac> {
        None
    }

    fn end_claims(&mut self, _: IpAddr) {}

    fn ask_gateway(&mut self, _: &Gateway) -> bool {
        !self.kernel.addresses().lacks_carrier
    }
}
