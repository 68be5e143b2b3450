//! SDP (RFC 8866): parsing, reading and rewriting. Unknown lines are kept.
//!
//! ```text
//! let mut sdp = Sdp::parse(body)?;            // SdpError answers with 488
//! let stream = sdp.stream(0);                 // kind, remote rtp/rtcp, direction, mux
//! sdp.filter_codecs(0, &policy);
//! sdp.anchor(&anchor);                        // our o=, s=, c=, ports; their addresses gone
//! let body = sdp.to_bytes();
//! ```
//!
//! The caller decides which addresses, codecs and streams are acceptable.

mod address;
mod bandwidth;
mod bundle;
mod codec;
mod feedback;
mod fit;
mod line;
mod media;
mod msrp;
mod parse;
mod placeholder;
mod precondition;
mod rewrite;
mod security;
mod session;
mod video;

pub use address::{AddressClass, Connection, Origin, address_class, first_address};
pub use bandwidth::{BandwidthBasis, Sizing};
pub use bundle::Group;
pub use codec::{Codec, CodecFilter, Format};
pub use line::Line;
pub use media::{Direction, Media, Protocol};
pub use msrp::MsrpEnd;
pub use parse::{SdpError, SdpErrorKind, formats};
pub use precondition::Preconditions;
pub use rewrite::{Anchoring, StreamAnchor};
pub use security::{Scheme, Security, Setup, has_keys};
pub use session::{Sdp, Stream};

#[cfg(test)]
mod tests;
