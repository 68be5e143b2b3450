//! Exchanges the bandwidth that the nodes use on each trunk with a limit.
//!
//! A row has each node's use, not a share. Calls differ in size and change it, so a share would make
//! re-INVITEs wait for the log too. In return, calls that begin on two nodes at once may exceed the limit.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::contract::{Log, Reservation};
use crate::routing::{Bandwidth, Trunk};

/// Rows are read and written once in so many ticks.
const TICKS_PER_EXCHANGE: u64 = 2;
/// A write that the log does not show after so many ticks is repeated.
const TICKS_PER_RETRY: u64 = 20;

#[derive(Debug, Default)]
pub(super) struct BandwidthRows {
    rows: BTreeMap<u64, Row>,
}

#[derive(Debug, Default)]
struct Row {
    /// `None` once the trunk has no limit: the row is dropped when this node's part is 0.
    bandwidth: Option<Arc<Bandwidth>>,
    /// The amount and the tick of a write that the log does not show yet.
    written: Option<(u32, u64)>,
}

impl BandwidthRows {
    /// Takes the trunks of a new configuration.
    pub(super) fn configure<'t>(
        &mut self,
        trunks: impl Iterator<Item = &'t Arc<Trunk>>,
        log: &dyn Log,
    ) {
        self.rows.values_mut().for_each(|row| row.bandwidth = None);
        for trunk in trunks.filter(|trunk| trunk.config.max_kbps.is_some()) {
            let key = log.key(&format!("bandwidth of trunk {}", trunk.name()));
            self.rows.entry(key).or_default().bandwidth = Some(trunk.bandwidth().clone());
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Gives the trunks the use of the other nodes. Returns the writes for the use of this one.
    pub(super) fn tick(&mut self, tick: u64, log: &dyn Log) -> Vec<Reservation> {
        let mut writes = Vec::new();
        if !tick.is_multiple_of(TICKS_PER_EXCHANGE) {
            return writes;
        }
        self.rows.retain(|key, row| {
            let holdings = log.row(*key);
            let mut used = 0;
            if let Some(bandwidth) = &row.bandwidth {
                bandwidth.set_elsewhere(holdings.others.iter().map(|(_, k)| u64::from(*k)).sum());
                used = u32::try_from(bandwidth.here_kbps()).unwrap_or(u32::MAX);
            }
            row.written
                .take_if(|(kbps, at)| *kbps == holdings.own || tick >= *at + TICKS_PER_RETRY);
            // One write at a time, so that a log without a majority gets no backlog.
            if row.written.is_none() && holdings.own != used {
                row.written = Some((used, tick));
                writes.push(Reservation { row: *key, max: u32::MAX, want: used, least: used });
            }
            row.bandwidth.is_some() || row.written.is_some()
        });
        writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::InterfaceId;
    use crate::routing::BandwidthUse;
    use crate::shares::Holdings;

    impl Log for Holdings {
        fn key(&self, _: &str) -> u64 {
            7
        }

        fn row(&self, _: u64) -> Holdings {
            self.clone()
        }
    }

    #[test]
    fn a_node_writes_its_use_until_the_log_shows_it_and_leaves_room_for_the_others() {
        let mut trunk = Trunk::removed("carrier", InterfaceId(0));
        trunk.config.max_kbps = Some(200);
        let trunks = [Arc::new(trunk)];
        let mut log = Holdings { total: 180, own: 0, others: vec![(2, 80)] };
        let mut rows = BandwidthRows::default();
        let written = |rows: &mut BandwidthRows, tick, log: &Holdings| {
            rows.tick(tick, log).pop().map(|write| write.least)
        };
        rows.configure(trunks.iter(), &log);
        let mut leg = BandwidthUse::new(trunks[0].bandwidth());
        leg.set(24);
        assert_eq!(written(&mut rows, 2, &log), Some(24));
        assert_eq!(leg.room_kbps(200), 120);
        assert_eq!(written(&mut rows, 4, &log), None);
        assert_eq!(written(&mut rows, 22, &log), Some(24));
        log.own = 24;
        assert_eq!(written(&mut rows, 60, &log), None);

        rows.configure(std::iter::empty(), &log);
        assert_eq!(written(&mut rows, 62, &log), Some(0));
        log.own = 0;
        assert_eq!(written(&mut rows, 64, &log), None);
        assert!(rows.rows.is_empty());
    }
}
