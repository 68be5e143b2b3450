//! SIP messages, SDP and digest authentication: parsers and writers without state.
//!
//! Transactions and dialogs are in `sbc-transaction`. `sbc-contract` exports these modules again.

pub mod digest;
pub mod lines;
pub mod redact;
pub mod sdp;
pub mod sip;
pub mod text;
