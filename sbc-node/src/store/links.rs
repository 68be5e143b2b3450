//! Watches whether the devices of the floating addresses have a carrier.
//!
//! A node that has lost the link to its clients cannot serve their calls, even if the cluster still
//! reaches it. So its calls and addresses go to other nodes until the link is back. This notices
//! only the node's own link, not a failure behind the next switch.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

/// Shorter losses of a link are ignored.
const LOST_FOR: Duration = Duration::from_millis(200);
/// The time for which all links must be up before this node takes calls again.
const BACK_FOR: Duration = Duration::from_secs(2);

/// Filters the devices' carrier states over time.
#[derive(Debug)]
pub struct Links {
    devices: BTreeSet<String>,
    lost: bool,
    /// The time since which the devices have differed from `lost`.
    differs_since: Option<Instant>,
}

impl Links {
    pub fn new(devices: impl Iterator<Item = String>) -> Links {
        Links { devices: devices.collect(), lost: false, differs_since: None }
    }

    /// Reads the devices. `Some(true)` when a link was lost, `Some(false)` when all links are back,
    /// `None` without a change.
    pub fn look(&mut self, now: Instant) -> Option<bool> {
        let lost = self.devices.iter().any(|device| !has_carrier(device));
        self.judge(now, lost)
    }

    fn judge(&mut self, now: Instant, lost: bool) -> Option<bool> {
        if lost == self.lost {
            self.differs_since = None;
            return None;
        }
        let since = *self.differs_since.get_or_insert(now);
        let enough = if lost { LOST_FOR } else { BACK_FOR };
        if now.duration_since(since) < enough {
            return None;
        }
        self.differs_since = None;
        self.lost = lost;
        Some(lost)
    }

    /// Makes the next [`Links::look`] report the last change again, because it could not be
    /// acted on.
    pub fn forget(&mut self) {
        self.lost = !self.lost;
    }
}

/// Whether a device has a carrier. Reading fails for a device that is down or missing: it has none.
fn has_carrier(device: &str) -> bool {
    std::fs::read(format!("/sys/class/net/{device}/carrier"))
        .is_ok_and(|text| text.starts_with(b"1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_loss_is_ignored_and_a_lasting_one_reported_once() {
        let mut links = Links::new(std::iter::empty());
        let begin = Instant::now();
        let at = |ms: u64| begin + Duration::from_millis(ms);
        assert_eq!(links.judge(at(0), true), None);
        assert_eq!(links.judge(at(100), false), None, "it was a flap");
        assert_eq!(links.judge(at(150), true), None);
        assert_eq!(links.judge(at(349), true), None);
        assert_eq!(links.judge(at(350), true), Some(true));
        assert_eq!(links.judge(at(400), true), None, "reported once");
        assert_eq!(links.judge(at(500), false), None);
        assert_eq!(links.judge(at(2_499), false), None);
        assert_eq!(links.judge(at(2_500), false), Some(false));
    }

    #[test]
    fn a_change_that_was_not_applied_is_reported_again() {
        let mut links = Links::new(std::iter::empty());
        let begin = Instant::now();
        assert_eq!(links.judge(begin, true), None);
        assert_eq!(links.judge(begin + LOST_FOR, true), Some(true));
        links.forget();
        assert_eq!(links.judge(begin + LOST_FOR, true), None);
        assert_eq!(links.judge(begin + LOST_FOR * 2, true), Some(true));
    }

    #[test]
    fn loopback_has_a_carrier_and_a_missing_device_has_none() {
        assert!(has_carrier("lo"));
        assert!(!has_carrier("no-such-device"));
    }
}
