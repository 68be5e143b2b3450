//! Errors of the media relay.

use std::net::SocketAddr;

/// The reason why the media relay refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MediaError {
    /// All ports of the interface's range are in use or in quarantine, or the process can open no
    /// more sockets.
    #[error("no free media port on the interface")]
    NoPorts,
    #[error("the interface has no media address of that family")]
    NoAddress,
    /// The session limit is reached, one session has too many streams, or too many commands wait
    /// for the relay.
    #[error("too many media sessions")]
    TooManySessions,
    /// The session or stream does not exist, or a new session's id is already in use.
    #[error("no such media session or stream")]
    Unknown,
    /// Media must not be sent to the signalled address (own, loopback, multicast, …).
    #[error("the media address may not be used: {0}")]
    Forbidden(SocketAddr),
}
