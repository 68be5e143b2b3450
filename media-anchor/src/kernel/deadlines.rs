//! The deadlines of the fence, for packets that bypass its rules.
//!
//! They are global, because a fence holds for all packets of its network namespace, whichever part of
//! the process sends them.

use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::{Instant, SystemTime};

use arc_swap::ArcSwap;
use smallvec::SmallVec;

/// The end of an address's permit. Either clock ends it: the first one stands still while the machine is
/// suspended, and the second one can be set back.
#[derive(Clone, Copy)]
struct Deadline {
    address: IpAddr,
    until: Instant,
    time_of_day: SystemTime,
}

static DEADLINES: LazyLock<ArcSwap<Vec<Deadline>>> = LazyLock::new(ArcSwap::default);

/// Fenced addresses whose permits have ended.
pub(crate) type Silenced = SmallVec<IpAddr, 4>;

pub(crate) fn silenced(now: Instant) -> Silenced {
    let (deadlines, time_of_day) = (DEADLINES.load(), SystemTime::now());
    let ended = deadlines.iter().filter(|d| now >= d.until || time_of_day >= d.time_of_day);
    ended.map(|deadline| deadline.address).collect()
}

/// Follows `Fence::permit`.
pub(super) fn permit(addresses: &[IpAddr], until: Instant, time_of_day: SystemTime) {
    DEADLINES.rcu(|former| {
        let others = former.iter().filter(|other| !addresses.contains(&other.address));
        let others = others.map(|other| Deadline { until: until.min(other.until), ..*other });
        let permitted = addresses.iter().map(|&address| Deadline { address, until, time_of_day });
        others.chain(permitted).collect::<Vec<_>>()
    });
}

/// Follows `Fence::lift`.
pub(super) fn lift(lifted: IpAddr) {
    DEADLINES.rcu(|former| {
        former.iter().copied().filter(|other| other.address != lifted).collect::<Vec<_>>()
    });
}
