//! Media encryption and connectivity checks: SRTP and SRTCP (RFC 3711, RFC 7714), keys in SDP (RFC
//! 4568), STUN messages (RFC 8489), an ICE agent (RFC 8445) and DTLS-SRTP (RFC 5764). The crate
//! uses no sockets and no clock.
//!
//! [`srtp::Sender`] encrypts outgoing packets, [`srtp::Receiver`] decrypts incoming ones, both in
//! place. Another node can continue from their exported state.

pub mod cache;
#[cfg(feature = "dtls")]
mod certificate;
#[cfg(feature = "dtls")]
pub mod dtls;
mod fingerprint;
pub mod fuzz;
pub mod ice;
mod key;
pub mod sdes;
pub mod srtp;
pub mod stun;
mod suite;

pub use fingerprint::{Fingerprint, Role};
pub use key::MasterKey;
pub use suite::Suite;
