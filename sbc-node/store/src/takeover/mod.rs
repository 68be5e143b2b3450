//! Takes over and gives up floating addresses and calls, as the cluster decides.
//!
//! [`Takeover`] is a state machine without I/O. At every step it compares this node with the tables
//! and the lease, and orders what removes the difference. Events only make it look sooner, so a lost
//! event costs time and nothing else. [`Driver`] runs it.
//!
//! | file | |
//! |---|---|
//! | `contract.rs` | inputs, outputs, and the reads of the machine |
//! | `machine.rs` | one step, and the order of its parts |
//! | `step.rs` | the facts and the outputs of one step; proposals |
//! | `addresses.rs` | the addresses on the devices |
//! | `conflicts.rs` | an address that another machine answers for is not taken |
//! | `defence.rs` | a held address that another machine claims is announced again |
//! | `groups.rs`, `group_moves.rs` | the address groups in the shards, and their hand-over |
//! | `drain.rs` | the stages of a drain, whether an operator or the leader has begun it |
//! | `kept_drain.rs` | an operator's drain outlasts a time in which the node is declared down |
//! | `links.rs`, `carriers.rs` | the links of the floating addresses, which are part of this node's condition |
//! | `gateways.rs` | the gateways on those links, which are another part of it |
//! | `cloud_gate.rs` | planned moves and drains wait for the cloud |
//! | `version_gate.rs` | a node that lacks the cluster's configuration does not serve |
//! | `adoptions.rs`, `outage.rs`, `rate_limit.rs` | calls on their way to the shards |
//! | `audit.rs` | the comparison of the shards' calls with the dialogs table |
//! | `declarations.rs` | the comparison of the configured addresses with the addresses table |
//! | `driver.rs`, `devices.rs` | the task, and the kernel |

mod addresses;
mod adoptions;
mod audit;
mod carriers;
mod cloud_gate;
mod conflicts;
mod contract;
mod declarations;
mod defence;
mod devices;
mod drain;
mod driver;
mod gateways;
mod group_moves;
mod groups;
mod kept_drain;
mod links;
mod machine;
mod outage;
mod rate_limit;
mod step;
#[cfg(test)]
mod tests;
mod version_gate;

pub use conflicts::{PROBE_EVERY, PROBES};
pub use contract::*;
pub use declarations::regrouped;
pub use devices::{Devices, KernelDevices};
pub use driver::{Driver, TakeoverHandle, drained};
pub use machine::Takeover;
pub use outage::OutageProgress;
pub use version_gate::OwnVersion;
