//! The gateway to SMSCs. To the core it is the peer of a trunk, on the internal interface.
//!
//! ```text
//! any node:    MESSAGE ─▶ credit ─▶ row ─▶ 202
//! the holder:  row ─▶ submit_sm          deliver_sm ─▶ row ─▶ deliver_sm_resp
//!                                                      row ─▶ MESSAGE, by the routes of the trunk
//! ```
//!
//! [`Gateway`] is a state machine without I/O, one for each SMSC on each node. All that must last is in rows,
//! so the next holder of the bind goes on where the last one has stopped. Only `driver.rs` has sockets and tasks.
//!
//! Any gateway accepts an SMS by writing its row. The holder, which has claimed the bind by compare-and-set, does
//! everything else. An SMS is written to its next row before it leaves the previous one, and is confirmed only
//! then. So a node may die between any two writes: that can repeat an SMS, but never loses it.
//!
//! A holder without a lease begins no further write. The log does not fence a write that is already open, which
//! may still repeat a part. That write cannot undo a receipt, because each receipt has its own row.
//!
//! The core checks the rates of an SMS, and gives the gateway its `TextSender`: the owner, the payer and the
//! route's SMSCs. So the holder can move a row to another SMSC, refund it and write its CDR without the core.
//! A holder that cannot bind does these things, and delivers receipts, before it gives up its claim.
//!
//! `intake.rs` accepts an SMS, `submits.rs` has the rules for the SMSC's responses, and `parts.rs` joins the
//! parts of a long SMS.

mod component;
mod contract;
mod desk;
mod driver;
mod erasure;
pub mod fuzz;
mod gateway;
mod intake;
mod link;
mod matching;
mod parts;
mod pdu;
mod phones;
mod quota;
mod receipt;
mod record;
mod reports;
mod session;
mod shared;
mod short_message;
mod submits;
#[cfg(test)]
mod tests;
mod text;
mod turns;
mod writes;

pub use component::assemble;
pub use contract::{DeliveryCounts, Input, Line, NodeMembership, Origin, Output, Request, Status};
pub use gateway::Gateway;
