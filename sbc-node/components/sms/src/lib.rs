//! The gateway to message centres. To the core it is the peer of a trunk, on the internal interface.
//!
//! ```text
//! any node:    MESSAGE ─▶ credit ─▶ row ─▶ 202
//! the holder:  row ─▶ submit_sm          deliver_sm ─▶ row ─▶ deliver_sm_resp
//!                                                      row ─▶ MESSAGE, by the routes of the trunk
//! ```
//!
//! [`Gateway`] is a state machine without I/O, one for each centre on each node. All that must last is in rows,
//! so the next holder of the bind goes on where the last one has stopped. Only `driver.rs` has sockets and tasks.

mod component;
mod contract;
mod desk;
mod driver;
mod erasure;
mod folders;
pub mod fuzz;
mod gateway;
mod intake;
mod letter;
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
mod submits;
#[cfg(test)]
mod tests;
mod text;
mod turns;
mod writes;

pub use component::assemble;
pub use contract::{Fates, Input, Line, Origin, Output, Request, Standing, Status};
pub use gateway::Gateway;
