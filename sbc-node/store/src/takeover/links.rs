//! Watches whether the devices of the floating addresses have a carrier.
//!
//! A node that has lost the link to its clients cannot serve their calls, even if the cluster still
//! reaches it. So its calls and addresses go to other nodes until the link is back. This notices
//! only the node's own link, not a failure behind the next switch.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::contract::{Host, Link, LinkFault};
use super::step::Step;

/// Shorter losses of a link are ignored.
const LOST_FOR: Duration = Duration::from_millis(200);
/// The time for which all links must be up before this node takes calls again.
const BACK_FOR: Duration = Duration::from_secs(2);

/// Filters the devices' carrier states over time.
#[derive(Debug)]
pub(super) struct Links {
    devices: BTreeSet<String>,
    is_lost: bool,
    /// The time since which the devices have differed from `is_lost`.
    differs_since: Option<Instant>,
}

impl Links {
    pub(super) fn new(devices: impl Iterator<Item = String>) -> Links {
        Links { devices: devices.collect(), is_lost: false, differs_since: None }
    }

    /// Reads the devices, and notes in the status whether a link counts as lost.
    pub(super) fn look(&mut self, step: &mut Step<'_, impl Host>) {
        let fault = |device: &String| match step.host.link(device) {
            Link::Up => None,
            link => Some(LinkFault { device: device.clone(), is_missing: link == Link::Missing }),
        };
        let faults: Vec<LinkFault> = self.devices.iter().filter_map(fault).collect();
        step.status.is_link_lost = self.judge(step.now, !faults.is_empty());
        // The alarm still names the devices while the links have to prove that they are back.
        if !faults.is_empty() {
            step.status.link_faults = faults;
        }
    }

    fn judge(&mut self, now: Instant, is_down: bool) -> bool {
        if is_down == self.is_lost {
            self.differs_since = None;
            return self.is_lost;
        }
        let since = *self.differs_since.get_or_insert(now);
        if is_down && now >= since + LOST_FOR {
            tracing::error!(
                "a link of the floating addresses is lost: other nodes take over if they can"
            );
        } else if !is_down && now >= since + BACK_FOR {
            tracing::info!("the links of the floating addresses are back");
        } else {
            return self.is_lost;
        }
        self.differs_since = None;
        self.is_lost = is_down;
        self.is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_loss_is_ignored_and_a_lasting_one_ends_late() {
        let mut links = Links::new(std::iter::empty());
        let begin = Instant::now();
        for (ms, is_down, is_lost) in [
            (0, true, false),
            (100, false, false),
            (150, true, false),
            (349, true, false),
            (350, true, true),
            (500, false, true),
            (2_499, false, true),
            (2_500, false, false),
        ] {
            assert_eq!(links.judge(begin + Duration::from_millis(ms), is_down), is_lost, "{ms}");
        }
    }
}
