//! The status of the kernel relay: which one is in use, why, and its counters.
//!
//! The driver thread writes it, status commands and metrics read it.

use parking_lot::Mutex;

use super::plan::Reason;

/// The status of the kernel relay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KernelStatus {
    /// `ebpf`, `nftables`, or `off`.
    pub backend: &'static str,
    /// The reason for this choice, as a sentence for operators.
    pub reason: String,
    /// The reason for which the host's rules have lately kept a flow in userspace.
    pub obstacle: Option<String>,
    /// The reason why relay threads that wanted the bypass get no packets from the kernel relay.
    pub intake_error: Option<String>,
    /// The attached devices, whose incoming packets are looked up.
    pub devices: Vec<String>,
    /// Number of flows in the kernel. A flow is one direction of one component.
    pub flows: u64,
    /// The standby flows among `flows`.
    pub standby: u64,
    pub totals: Totals,
    /// Flows refused or evicted since the start, in the order of [`Reason::ALL`].
    pub refused: [u64; Reason::ALL.len()],
}

/// Counters since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub installed: u64,
    pub removed: u64,
    /// Removals after which the last packets may not be counted (eBPF before Linux 5.14).
    pub inexact: u64,
    /// Flows that were changed in place because their next hop changed.
    pub replanned: u64,
    /// Standby flows that were taken over by their calls without a change in the kernel.
    pub promoted: u64,
    pub evicted: u64,
    /// Elements that were missing in the kernel and were added again.
    pub missing: u64,
    /// Elements in the kernel without a flow, which were deleted.
    pub leaked: u64,
    /// The number of times that the whole table was rebuilt.
    pub rebuilt: u64,
    /// Commits that were split because they did not fit.
    pub split: u64,
}

/// The place where the status is shared.
#[derive(Debug, Default)]
pub struct Report {
    status: Mutex<KernelStatus>,
}

impl Report {
    /// The current status, up to one poll (100 ms) old.
    pub fn status(&self) -> KernelStatus {
        self.status.lock().clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut KernelStatus)) {
        change(&mut self.status.lock());
    }
}
