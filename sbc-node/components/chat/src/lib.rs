//! Chat rooms by SIP MESSAGE, with the commands of the `imc` module of Kamailio and OpenSIPS.
//!
//! ```text
//! phone ── MESSAGE ──▶ shard (`sbc-chat-call`) ── query ──▶ rooms ── compare-and-set ──▶ the room's row
//! members ◀── the inbox of stored messages ◀── texts ──────┘
//! ```
//!
//! A room is one replicated row, and no node owns it. The node that gets a command changes the row by a
//! compare-and-set, and answers once that is committed. So the loss of a node needs no takeover. A text to the room
//! only reads the row. Its copies go through the inbox of each member, which keeps their order, retries, and wakes
//! sleeping apps.
//!
//! | file | |
//! |---|---|
//! | `component.rs` | the component of a node, and its task |
//! | `rooms.rs` | the machine without I/O: requests, writes and their retries |
//! | `actions.rs` | the effect of each command on a room |
//! | `command.rs` | the syntax of the commands |
//! | `room.rs` | the row of a room |

mod actions;
mod command;
mod component;
mod room;
mod rooms;
#[cfg(test)]
mod tests;

pub use component::assemble;
