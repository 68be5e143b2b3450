//! Adds floating addresses to devices and removes them again.
//!
//! The replicated log decides which node has an address; this module only carries that out. As a
//! safeguard, an address gets a short lifetime in the kernel and is refreshed while the lease is
//! valid. So a process that is stopped, hangs or is killed loses its addresses without any action.
//! [`Lifetime`] explains how this fits the hand-over delay. With a shorter delay, a [`Permit`] silences
//! the address before its lifetime ends.

mod announce;
mod frames;
mod gateway;
mod netlink;
mod packet_socket;
mod permit;
mod probe;
mod tickle;
mod watch;

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use announce::Announcer;
pub use gateway::{Gateway, GatewayProbe};
use netlink::Netlink;
pub use netlink::remove_all;
pub use permit::{PERMIT_MARGIN, Permit};
pub use probe::{Claims, Mac, Probe};
pub use tickle::tickle;
pub use watch::Watch;

/// One address on one device.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Placed {
    pub address: IpAddr,
    pub device: String,
}

/// The maximum delay after an address's lifetime until the kernel removes it:
/// `ADDRCONF_TIMER_FUZZ`, a quarter of a second, for both families.
const KERNEL_LATE: Duration = Duration::from_millis(250);
/// The minimum of [`Lifetime::fresh`]: a lease confirmation already has some age when it is used.
const FRESH_MIN: Duration = Duration::from_millis(30);

/// The time for which the kernel keeps an address that is not refreshed, and the maximum age of the
/// lease confirmation used for a refresh. Their sum and the kernel's delay never exceed the
/// hand-over delay. So the kernel has removed an address before another node gets it, even if this
/// process was stopped at any point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// The kernel counts whole seconds.
    pub seconds: u32,
    pub fresh: Duration,
}

impl Lifetime {
    /// The longest lifetime that fits the hand-over delay; `None` if not even one second fits.
    pub const fn within(handover: Duration) -> Option<Lifetime> {
        let Some(left) = handover.checked_sub(KERNEL_LATE) else { return None };
        let Some(whole) = left.checked_sub(FRESH_MIN) else { return None };
        let whole = whole.as_secs();
        if whole == 0 || whole > 3_600 {
            return if whole == 0 { None } else { Some(Lifetime { seconds: 3_600, fresh: left }) };
        }
        let Some(fresh) = left.checked_sub(Duration::from_secs(whole)) else { return None };
        #[expect(clippy::cast_possible_truncation, reason = "3,600 at most")]
        Some(Lifetime { seconds: whole as u32, fresh })
    }
}

const _: () = assert!(Lifetime::within(sbc_cluster::Timing::DEFAULT.handover).is_some());

/// The reason why an address could not be added, removed or announced.
#[derive(Debug, thiserror::Error)]
pub enum FloatingError {
    #[error("no network device named {0}")]
    NoDevice(String),
    #[error("looking up the device {device}: {source}")]
    LookUp { device: String, source: nix::Error },
    #[error("{device}: {address}: {source}")]
    Netlink { address: IpAddr, device: String, source: std::io::Error },
    #[error("announcing {address} on {device}: {source}")]
    Announce { address: IpAddr, device: String, source: std::io::Error },
    #[error("opening netlink: {0}")]
    Open(std::io::Error),
    #[error("opening a packet socket for announcements, which needs CAP_NET_RAW: {0}")]
    Packet(std::io::Error),
    #[error("fencing the addresses: {0}")]
    Fence(media_anchor::kernel::FenceError),
    #[error("the lease has ended meanwhile")]
    Late,
}

/// Adds addresses to devices and removes them.
pub struct Floating {
    kernel: Kernel,
    held: HashMap<Placed, Placement>,
}

/// Whether an address of this node is on its device.
#[derive(Clone, Copy, Debug)]
enum Placement {
    /// It is on the device with this index.
    On(u32),
    /// It could not be added or announced. Each refresh tries again.
    Failing,
}

/// The changes that a refresh has found.
#[derive(Debug, Default)]
pub struct Refreshed {
    /// Addresses that have begun to fail; each is reported once.
    pub failed: Vec<FloatingError>,
    /// Addresses that had failed or whose device had changed, and that are there again.
    pub back: Vec<Placed>,
}

struct Kernel {
    netlink: Netlink,
    has_lease: Box<dyn Fn() -> bool + Send>,
    /// The kernel's lifetime for an address that is not refreshed, in whole seconds, at least 1.
    lifetime_s: u32,
    announcer: Announcer,
    /// `None` if the lifetime is the only safeguard.
    permit: Option<Permit>,
}

impl Floating {
    /// Opens netlink. An address is added, refreshed or announced only right after `has_lease` was true,
    /// because the process may have stalled since it decided to do so.
    pub fn new(
        lifetime_s: u32,
        has_lease: impl Fn() -> bool + Send + 'static,
    ) -> Result<Floating, FloatingError> {
        let (netlink, has_lease) = (Netlink::open()?, Box::new(has_lease));
        let announcer = Announcer::new().map_err(FloatingError::Packet)?;
        let kernel =
            Kernel { netlink, has_lease, lifetime_s: lifetime_s.max(1), announcer, permit: None };
        Ok(Floating { kernel, held: HashMap::new() })
    }

    /// Makes every address depend on a permit. Must be called before the first one is taken.
    pub fn fence(&mut self, permit: Permit) {
        self.kernel.permit = Some(permit);
    }

    /// Sets the time until which the addresses that are taken or refreshed from now on may answer.
    pub fn permit(&mut self, until: Instant) {
        if let Some(permit) = &mut self.kernel.permit {
            permit.extend(until);
        }
    }

    /// Adds the address for one lifetime and announces it on the network. Also takes an address
    /// that is already there, left by a process that died. After an error, each refresh tries again
    /// until the address is released.
    pub fn take(&mut self, placed: &Placed) -> Result<(), FloatingError> {
        let put =
            self.kernel.apply_permit(&[placed.address]).and_then(|()| self.kernel.put(placed));
        let held = put.as_ref().map_or(Placement::Failing, |index| Placement::On(*index));
        self.held.insert(placed.clone(), held);
        put.map(drop)
    }

    /// Gives every held address another lifetime. Must be called more often than the lifetime, and
    /// only while the lease is valid. An address that fails does not stop the others.
    pub fn refresh(&mut self) -> Refreshed {
        let mut refreshed = Refreshed::default();
        let addresses: Vec<IpAddr> = self.held.keys().map(|placed| placed.address).collect();
        if let Err(error) = self.kernel.apply_permit(&addresses) {
            return self.withdraw(error);
        }
        for (placed, held) in &mut self.held {
            if let Placement::On(index) = held
                && self.kernel.set(placed, *index).is_ok()
            {
                continue;
            }
            // The device may have been made again, with another index.
            match (self.kernel.put(placed), *held) {
                (Ok(index), _) => {
                    *held = Placement::On(index);
                    refreshed.back.push(placed.clone());
                }
                (Err(FloatingError::Late), _) => break,
                (Err(error), Placement::On(_)) => {
                    *held = Placement::Failing;
                    refreshed.failed.push(error);
                }
                (Err(_), Placement::Failing) => {}
            }
        }
        refreshed
    }

    /// Takes all addresses off their devices, because their fence may be missing. Each refresh tries
    /// again.
    fn withdraw(&mut self, error: FloatingError) -> Refreshed {
        let mut refreshed = Refreshed::default();
        if self.held.values().any(|held| matches!(held, Placement::On(_))) {
            refreshed.failed.push(error);
        }
        for (placed, held) in &mut self.held {
            let deleted = self.kernel.netlink.remove(placed);
            if matches!(held, Placement::On(_)) {
                refreshed.failed.extend(deleted.err());
            }
            *held = Placement::Failing;
        }
        refreshed
    }

    /// Announces the held addresses again. An error does not stop the others; all errors are
    /// returned.
    pub fn announce_held(&self) -> Vec<FloatingError> {
        let announce = |(placed, held): (&Placed, &Placement)| match held {
            Placement::On(index) => self.kernel.announce(placed, *index).err(),
            Placement::Failing => None,
        };
        self.held.iter().filter_map(announce).collect()
    }

    /// Removes the address; true if it was there.
    pub fn release(&mut self, placed: &Placed) -> Result<bool, FloatingError> {
        self.held.remove(placed);
        let was_there = self.kernel.netlink.remove(placed)?;
        if let Some(permit) = &mut self.kernel.permit {
            permit.lift(placed.address);
        }
        Ok(was_there)
    }

    /// The held addresses that could not be added, refreshed or announced.
    pub fn failing(&self) -> impl Iterator<Item = &Placed> {
        let failing = self.held.iter().filter(|(_, held)| matches!(held, Placement::Failing));
        failing.map(|(placed, _)| placed)
    }
}

impl Kernel {
    fn apply_permit(&mut self, addresses: &[IpAddr]) -> Result<(), FloatingError> {
        self.permit.as_mut().map_or(Ok(()), |permit| permit.apply(addresses))
    }

    /// Whether another node may have the addresses by now. A fence covers them only for a time.
    fn is_late(&self) -> bool {
        !(self.has_lease)() || self.permit.as_ref().is_some_and(Permit::has_ended)
    }

    /// Adds the address to its device and announces it; returns the device's index.
    fn put(&self, placed: &Placed) -> Result<u32, FloatingError> {
        let index = device_index(&placed.device)?;
        self.set(placed, index)?;
        self.announce(placed, index)?;
        Ok(index)
    }

    fn announce(&self, placed: &Placed, index: u32) -> Result<(), FloatingError> {
        // A packet socket passes the fence.
        if self.is_late() {
            return Ok(());
        }
        self.announcer.announce(placed.address, &placed.device, index).map_err(|source| {
            FloatingError::Announce {
                address: placed.address,
                device: placed.device.clone(),
                source,
            }
        })
    }

    fn set(&self, placed: &Placed, index: u32) -> Result<(), FloatingError> {
        self.netlink.set(placed, index, self.lifetime_s, || self.is_late())
    }
}

fn device_index(device: &str) -> Result<u32, FloatingError> {
    nix::net::if_::if_nametoindex(device).map_err(|source| match source {
        nix::Error::ENODEV => FloatingError::NoDevice(device.to_owned()),
        source => FloatingError::LookUp { device: device.to_owned(), source },
    })
}
