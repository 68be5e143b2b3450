//! The interface to a kernel relay, and its errors.
//!
//! There are two implementations of [`Backend`]: nftables (`nft/`) and TC eBPF (`ebpf/`). The tests
//! have a third one that fails on command. `apply.rs` does retries, splits and repairs.

use std::sync::Arc;

use nix::errno::Errno;

use super::element::{Counters, Element, Key};
use crate::offload::{Copies, Intake, NO_INTAKE};

/// One change of the kernel's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Op {
    Add(Element),
    Delete(Key),
}

/// A device whose incoming packets are looked up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Device {
    pub(crate) name: String,
    pub(crate) index: u32,
    /// The frames have an Ethernet header.
    pub(crate) ethernet: bool,
    /// VLAN devices use this device. Tagged frames belong to them and must not be relayed here.
    pub(crate) vlan_parent: bool,
    /// Packets arrive with finished checksums, because they come from a wire. A sender on the same
    /// host may leave the checksum for the device to finish.
    pub(crate) wire: bool,
}

/// The reason why the kernel refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("not permitted (CAP_NET_ADMIN is missing or was taken away)")]
    Permission,
    #[error("the request or its answer did not fit the socket buffer or memory")]
    NoSpace,
    #[error("the kernel table is full")]
    Full,
    #[error("an element with that key exists")]
    Exists,
    #[error("no element with that key")]
    Missing,
    #[error("the table is gone")]
    TableGone,
    #[error("no such device")]
    NoDevice,
    #[error("not supported by this kernel ({0})")]
    Unsupported(Errno),
    #[error("refused by the kernel: {0}")]
    Other(Errno),
}

/// A refused commit, of which nothing was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CommitError {
    /// The index of the refused operation, if the kernel names it.
    pub(crate) at: Option<usize>,
    pub(crate) fault: Fault,
}

impl From<Fault> for CommitError {
    fn from(fault: Fault) -> Self {
        CommitError { at: None, fault }
    }
}

/// A kernel relay backend.
pub(crate) trait Backend: Send {
    /// The name shown in the status.
    fn name(&self) -> &'static str;

    /// Whether packets longer than [`super::element::Action::mtu`] are left to userspace.
    fn checks_length(&self) -> bool;

    /// See [`crate::offload::Offload::copies`].
    fn copies(&self) -> Option<Arc<dyn Copies>> {
        None
    }

    /// Creates an empty table without devices. Replaces a table that a dead process left.
    fn reset(&mut self) -> Result<(), Fault>;

    /// See [`crate::offload::Offload::intakes`].
    fn intakes(&mut self, _threads: usize) -> Result<Vec<Box<dyn Intake>>, String> {
        Err(NO_INTAKE.to_owned())
    }

    /// The indexes of the devices on which intakes have cleared flows since the last call.
    fn intake_devices(&mut self) -> Vec<u32> {
        Vec::new()
    }

    /// Does the part of [`Backend::attach`] that would disturb running calls.
    fn prepare(&mut self, _device: &Device) {}

    /// Starts to look up packets that arrive through `device`. Replaces a former attachment.
    fn attach(&mut self, device: &Device) -> Result<(), Fault>;

    /// Stops looking up packets of a device. Succeeds if the device is gone.
    fn detach(&mut self, name: &str) -> Result<(), Fault>;

    /// Applies `ops` completely or not at all, deletions before additions. Appends one entry per
    /// operation: the final counters for a deletion, `None` for an addition.
    fn commit(&mut self, ops: &[Op], done: &mut Vec<Option<Counters>>) -> Result<(), CommitError>;

    /// Appends the counters for each key; `None` if the kernel has no such element.
    fn read(&mut self, keys: &[Key], out: &mut Vec<Option<Counters>>) -> Result<(), Fault>;

    /// Number of deletions whose final counters may lack packets.
    fn inexact(&self) -> u64 {
        0
    }

    /// Whether the table still exists unchanged.
    fn stands(&mut self) -> Result<bool, Fault>;

    /// Appends the next part of a listing of all keys. Returns true at the end; the next call
    /// starts over. If elements change during a listing, it may miss some or contain some twice.
    fn list(&mut self, keys: &mut Vec<Key>) -> Result<bool, Fault>;

    /// Removes everything from the kernel.
    fn remove(&mut self);
}
