//! The permitted content of a frame on an established stream. The check is a pure function, so that
//! it can be fuzzed.

use bytes::Bytes;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::peer_frame::Body;

use super::RELAY_BYTES_MAX;

/// Content that a peer sends after its hello.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Raft messages as bytes.
    Raft(Vec<Bytes>),
    /// A message for the edge.
    Relay(Bytes),
    /// Keys for sealed values.
    Keys(Vec<pb::SealKey>),
}

/// The frame is not allowed here: a second hello, an empty frame, or a relayed message larger than
/// 1 MiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnexpectedFrame;

/// Returns the content of a frame.
pub(crate) fn parse(frame: pb::PeerFrame) -> Result<Content, UnexpectedFrame> {
    match frame.body {
        Some(Body::Raft(batch)) => Ok(Content::Raft(batch.messages)),
        Some(Body::Relay(data)) if data.len() <= RELAY_BYTES_MAX => Ok(Content::Relay(data)),
        Some(Body::SealKeys(keys)) => Ok(Content::Keys(keys.keys)),
        Some(Body::Relay(_) | Body::Hello(_)) | None => Err(UnexpectedFrame),
    }
}
