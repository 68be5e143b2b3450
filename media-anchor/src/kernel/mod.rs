//! The kernel relay: the kernel forwards flows whose packets need only new addresses.
//!
//! ```text
//! open.rs      the choice between TC eBPF, nftables and userspace
//! relay.rs     the implementation of `Offload`: installs and removes flows
//! mend.rs      repairs after route changes, lost tables, missing or leftover elements
//! review.rs    checks each flow against the routes and the firewall, again and again
//! plan.rs      computes elements from flows and next hops, and operations from differences
//! apply.rs     commits transactions, and handles refusals
//! network.rs   next hops, devices, addresses, and notices of changes
//! ipsec.rs     the policies that keep flows in userspace
//! route_watch.rs, deadlines.rs   changes of routes, and the fence, for the bypass of relay threads
//! firewall/    the rules of other programs, which the kernel relay and that bypass must not skip
//! element.rs   the key and the action of a flow in the kernel
//! backend.rs   the interface of nft/ and ebpf/, and its errors
//! bans.rs      the thread of the ban set
//! nft/         the kernel relay, the ban set and the fence with nftables
//! ebpf/        the kernel relay with a TC eBPF program
//! netlink/     message writer, attribute reader, socket
//! report.rs    status
//! ```
//!
//! Entry points: [`open`] for the relay, [`Bans::start`] for the guard's ban set, [`Fence`] for
//! floating addresses.

mod apply;
mod backend;
mod bans;
mod deadlines;
mod ebpf;
mod element;
mod firewall;
mod ipsec;
mod mend;
mod netlink;
mod network;
mod nft;
mod open;
mod plan;
mod relay;
mod report;
mod review;
mod route_watch;
#[cfg(test)]
mod tests;

pub(crate) use deadlines::{Silenced, silenced};
pub(crate) use ebpf::{LoadError, refused, rejected};
pub use firewall::fuzz_rules;
pub(crate) use route_watch::RouteWatch;

pub use bans::{BanStatus, Bans, NotTaken};
pub use nft::{Ban, BanConfig, BanError, BanSet, BanTarget, Fence, FenceError};
pub use open::{KernelConfig, KernelMode, Opened, open};
pub use plan::Reason;
pub use report::{KernelStatus, Report, Totals};
