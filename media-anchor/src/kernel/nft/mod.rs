//! The kernel relay with nftables: a netdev table with an ingress chain per device, and maps per
//! address family.
//!
//! ```text
//! expr.rs      expressions that nftnl lacks
//! ruleset.rs   tables, chains and rules, as nftnl messages
//! elements.rs  adds, deletes, reads and lists map elements
//! ban.rs       the guard's ban set, which has its own table
//! fence.rs     the fence of floating addresses, which has its own tables
//! backend.rs   the implementation of `Backend`
//! ```

mod backend;
mod ban;

mod elements;
mod expr;
mod fence;
mod ruleset;

pub(crate) use backend::Nft;
pub use ban::{Ban, BanConfig, BanError, BanSet, BanTarget};
pub use fence::{Fence, FenceError};
pub(super) use ruleset::msg_type;
