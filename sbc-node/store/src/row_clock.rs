//! Converts the times in a row from the clock of its writer to that of its reader.
//!
//! A row has times of day, which earlier releases read, and the offset of their clock from the cluster's.

use sbc_cluster::Handle;
use sbc_contract::ClockStep;

/// The time of day of a node, as its offset from the cluster's clock. The default converts nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowClock {
    pub offset_ms: Option<i64>,
}

impl RowClock {
    pub fn of(handle: &Handle) -> RowClock {
        RowClock { offset_ms: handle.clock().now().offset_ms }
    }

    /// A time of a row that has the offset `written_ms`, in this clock. Zero stands for no time.
    pub(crate) fn read(self, mut time_ms: u64, written_ms: Option<i64>) -> u64 {
        if let Some(step) = ClockStep::between(written_ms, self.offset_ms) {
            step.apply(&mut time_ms);
        }
        time_ms
    }
}
