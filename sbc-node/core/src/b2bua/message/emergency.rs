//! Emergency calls.

use crate::routing::is_emergency_service;
use crate::sip::{HeaderName, Message};

/// Whether the request marks itself as an emergency call: by its priority (RFC 4412, RFC 7135), or
/// by the emergency service URN (RFC 5031). Anybody can write these, so they are honoured only from
/// trunks and authenticated users.
pub(crate) fn is_emergency(message: &Message) -> bool {
    let esnet = |v: &str| v.get(..6).is_some_and(|p| p.eq_ignore_ascii_case("esnet."));
    message.values(HeaderName::ResourcePriority).any(esnet)
        || is_emergency_service(message.request_uri_str())
}
