//! SRTP and SRTCP (RFC 3711, RFC 7714): one [`Sender`] and one [`Receiver`] per side of a stream.
//!
//! Packets are changed in place: [`Sender`] needs [`GROWTH_MAX`] spare bytes after the packet.
//! [`Receiver`] changes its state only for authentic packets.

mod cipher;
mod index;
mod mac;
mod packet;
mod receiver;
mod search;
mod sender;
#[cfg(test)]
mod tests;

pub use receiver::Receiver;
pub use sender::Sender;

/// The most bytes that a packet can grow by: the authentication tag and the SRTCP index.
pub const GROWTH_MAX: usize = 20;

/// Number of sources (SSRCs) with state in one direction. Beyond it the source that has been silent
/// for the longest time is forgotten.
pub const SOURCES_MAX: usize = 32;

/// The reason why a packet was not encrypted or decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the packet is malformed")]
    Malformed,
    #[error("no space for the authentication tag")]
    NoSpace,
    #[error("authentication failed")]
    NotAuthentic,
    #[error("the packet came before")]
    Repeated,
    #[error("the key has protected as many packets or sources as it may")]
    Exhausted,
}
