//! Typed tables among the items of the cluster, for state machines without I/O.
//!
//! ```text
//! machine ── Write ──▶ the cluster's log, or Memory on a node alone
//!         ◀─ RowUpdates ─ all rows, then their changes and the ends of the writes
//! ```
//!
//! A new table is a line in [`item_kinds`] and a type that implements [`Row`]. A machine keeps a [`Table`] of
//! it, and its driver a `Feed` of `sbc-store`. Code that may wait uses the typed methods of `ClusterItems`.

mod claim;
pub mod item_kinds;
mod memory;
mod row;
mod table;
#[cfg(test)]
mod tests;

pub use claim::{Claim, NodeMembership};
pub use item_kinds::Kind;
pub use memory::Memory;
pub use row::{JsonRow, Row};
pub use table::{RowUpdates, Table, Terms, Write};
