//! The switchboard of shared lines: it gives each appearance one holder in the cluster. It has no I/O.
//!
//! ```text
//! shards ── reports of calls and seizures, queries ──▶ Switchboard ── compare-and-set ──▶ one row for each line
//!        ◀─ the state of each line, replies ────────────             ◀─ the rows ─────────
//! ```
//!
//! Every node runs one, and none leads. A node works out the row that its own holders need, and writes it in
//! place of the one that it has read. If another node was faster, it works it out again. Phones are shown only
//! committed rows, so all of them see the same.

mod claims;
mod switchboard;
#[cfg(test)]
mod tests;

pub use switchboard::{Cluster, Input, KINDS, Output, Switchboard, Ticket};
