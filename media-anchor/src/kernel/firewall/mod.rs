//! The firewall rules of other programs, which the kernel relay and the bypass must not skip.
//!
//! The rules are read into one form, and a packet is followed through them. For the kernel relay that is
//! a packet of one flow. For the bypass it is any packet of a range of media ports.
//!
//! ```text
//! flows.rs       the verdict on one flow of the kernel relay; conntrack.rs asks about NAT
//! watch.rs       the thread that reads the rules, and the verdict on the bypass
//! trace.rs       follows a packet (packet.rs) through the rules
//! nftables.rs    reads nftables and iptables-nft; expressions.rs decodes their rules
//! legacy.rs      reads iptables-legacy; legacy_table.rs decodes its tables
//! xtables.rs     the matches and targets of both kinds of iptables
//! tc.rs          finds the ingress filters of other programs
//! ruleset.rs     the form of the rules; set.rs has their sets, and value.rs their comparisons
//! ```

mod conntrack;
mod expressions;
mod flows;
mod fuzz;
mod legacy;
mod legacy_table;
mod nftables;
mod packet;
mod ruleset;
mod set;
mod tc;
mod trace;
mod value;
mod watch;
mod xtables;

pub(super) use flows::{FlowCheck, RoutedFlow};
pub use fuzz::fuzz_rules;
