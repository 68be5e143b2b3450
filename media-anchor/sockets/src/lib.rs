//! The system calls of the event loops of the relay and of signalling: epoll, and `recvmmsg` and
//! `sendmmsg` for datagrams in batches. All unsafe code on a packet's path is here. So are the queues
//! that replace sockets between the relay and a peer inside the process (`internal.rs`).
//!
//! The `recvmmsg` and `sendmmsg` of `nix` are not used: they cannot give each datagram its own
//! source address, which the relay needs.

mod address;
mod control;
mod internal;
mod messages;
mod poller;

pub use control::{Source, report_devices};
pub use internal::{InternalDatagram, InternalNetwork, InternalSocket, RelayQueue, SocketFull};
pub use messages::{Datagram, Frame, Messages, Received, Unreached};
pub use poller::{Events, Interest, Poller, Ready, Waker};
