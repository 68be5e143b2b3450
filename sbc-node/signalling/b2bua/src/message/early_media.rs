//! P-Early-Media (RFC 5009): the authorisation of media before the answer, for which nobody pays.
//!
//! A direction is that of the callee: `sendonly` lets its media reach the caller, and none the other way.

use super::body;
use crate::call::{Leg, Peer};
use crate::routing::{EarlyMedia, TrunkConfig};
use crate::sdp::Direction;
use crate::sip::{Builder, HeaderName, Message};

const NAME: HeaderName = HeaderName::PEarlyMedia;

/// The directions that a message asks for in any of its streams; `None` if it names none.
pub(crate) fn requested(message: &Message) -> Option<Direction> {
    if !message.has(NAME) {
        return None;
    }
    let named =
        Direction::ALL.into_iter().filter(|direction| message.lists(NAME, direction.as_str()));
    named.reduce(|all, direction| {
        Direction::new(all.sends() || direction.sends(), all.receives() || direction.receives())
    })
}

/// Notes a request of a peer. It holds until the next one (§8).
pub(crate) fn read(message: &Message, peer: &mut Peer) {
    peer.early_media = requested(message).or(peer.early_media);
}

/// Whether the caller of this INVITE lets early media through only if it is authorised.
fn is_expected(invite: &Message, caller: &TrunkConfig) -> bool {
    caller.early_media == EarlyMedia::Gated || invite.has(NAME)
}

/// Whether the caller gets a request of leg `b`, or the part of it that is authorised.
pub(crate) fn crosses(invite: &Message, a: &Leg, b: &Leg) -> bool {
    b.trunk.config.is_believed_for(NAME) || is_expected(invite, &a.trunk.config)
}

/// The directions that the peer of leg `b` has authorised. An untrusted one may only send (§10).
fn authorised(b: &Leg) -> Direction {
    match b.peer.early_media {
        Some(direction) if b.trunk.config.is_believed_for(NAME) => direction,
        Some(direction) => Direction::new(direction.sends(), false),
        None => Direction::SendOnly,
    }
}

/// The directions in which the relay lets media through before the answer. Many phones and carriers say
/// `supported` in each INVITE, and still send digits to a callee that prompts without knowing the header.
pub(crate) fn allowed(invite: &Message, a: &Leg, b: &Leg) -> Direction {
    let is_gated = [a, b].iter().any(|leg| leg.trunk.config.early_media == EarlyMedia::Gated)
        || (b.peer.early_media.is_some() && invite.has(NAME));
    if is_gated { authorised(b) } else { Direction::SendRecv }
}

/// Tells a target that its requests are understood. No direction crosses in an INVITE.
pub(crate) fn write_support(
    out: &mut Builder,
    invite: &Message,
    from: &TrunkConfig,
    to: &TrunkConfig,
) {
    if is_expected(invite, from) || to.early_media == EarlyMedia::Gated {
        out.remove(NAME).header(NAME, "supported");
    }
}

/// Authorises audio that the SBC plays to the caller, in place of a request that has crossed.
pub(crate) fn authorise_own(out: &mut Builder, invite: &Message, a: &Leg, b: Option<&Leg>) {
    if is_expected(invite, &a.trunk.config) {
        let direction = Direction::new(true, b.is_some_and(|b| authorised(b).receives()));
        out.remove(NAME).header(NAME, direction.as_str());
    }
}

/// A PSAP may speak and listen before its answer, whatever its trunk is.
pub(crate) fn authorise_emergency(out: &mut Builder, invite: &Message, a: &Leg) {
    if is_expected(invite, &a.trunk.config) {
        out.remove(NAME).header(NAME, Direction::SendRecv.as_str());
    }
}

/// Authorises the early media in a message of leg `b`, unless its own request has crossed.
pub(crate) fn authorise(out: &mut Builder, invite: &Message, a: &Leg, b: &Leg, response: &Message) {
    if !is_expected(invite, &a.trunk.config) {
        return;
    }
    let callee = &b.trunk.config;
    let is_believed = callee.is_believed_for(NAME);
    let is_due = match requested(response) {
        Some(_) => !is_believed,
        // A network that knows the header means no media without it, and the caller makes its own ringback.
        None if is_believed && callee.early_media == EarlyMedia::Gated => false,
        // The answer to preconditions comes long before any media (RFC 3960 §3.2).
        None => {
            body::sdp(response).is_some_and(|it| memchr::memmem::find(&it, b"\na=des:").is_none())
        }
    };
    if is_due {
        out.remove(NAME).header(NAME, authorised(b).as_str());
    }
}
