//! The parts of a call in its record, and on the node that carries it on.

mod leg;
mod media;
mod services;
pub(crate) mod side;

use bytes::Bytes;

pub(crate) use self::leg::{group_here, knows_our_contact, leg_record, restored_leg, unseen_ok};
pub use self::media::standby_settings;
pub(crate) use self::media::{bind_side, renew_sdp, stream_records};
pub(crate) use self::services::services_record;
use crate::contract::ReplicatedAnswer;
use crate::net::Flow;

/// The data that another node needs to retransmit this 2xx. `None` if it could not do so: a
/// connection dies with its node, and an offer in the 2xx has its answer in the ACK. `body` is the
/// SDP that the 2xx usually ends with.
pub(crate) fn answer_record(
    ok: &[u8],
    body: &[u8],
    flow: &Flow,
    offered: bool,
    seq: u32,
) -> Option<ReplicatedAnswer> {
    if flow.transport.is_reliable() || !offered {
        return None;
    }
    let head = ok.strip_suffix(body).filter(|head| !body.is_empty() && wants_body(head));
    let head = Bytes::copy_from_slice(head.unwrap_or(ok));
    Some(ReplicatedAnswer { head, source: flow.remote, seq })
}

/// Whether a message ends before the body that its Content-Length announces.
pub(crate) fn wants_body(head: &[u8]) -> bool {
    head.ends_with(b"\r\n\r\n") && !head.ends_with(b"\r\nContent-Length: 0\r\n\r\n")
}
