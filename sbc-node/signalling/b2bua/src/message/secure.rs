//! SIPS (RFC 5630, RFC 3261 §26.2.2): a request for a `sips:` URI comes over TLS and goes on over
//! TLS, or it is refused.
//!
//! A leg with `secure` in its dialog has a `sips:` Contact. With or without that, a leg that has TLS
//! keeps it (`Leg::move_to`), and `wire.rs` reads the URIs of its next hops accordingly.

use super::wire;
use crate::call::{Leg, PendingRequest};
use crate::env::Cx;
use crate::net::Flow;
use crate::registrar::{LocatedContact, Reach};
use crate::sip::value::FromValue;
use crate::sip::{Builder, HeaderName, Message, Method, NameAddr, is_sips};

/// The URI by which a `sips:` call goes on to another target (RFC 5630 §5.3). A `tel:` URI gets our host
/// on `leg` (RFC 3261 §19.1.6), and a service URN stays as it is. `None` if the leg has lost its listener.
pub(crate) fn as_sips(cx: &Cx<'_>, leg: &Leg, uri: &str) -> Option<String> {
    let (scheme, rest) = uri.split_once(':')?;
    if scheme.eq_ignore_ascii_case("sip") {
        Some(format!("sips:{rest}"))
    } else if scheme.eq_ignore_ascii_case("tel") {
        Some(format!("sips:{rest}@{};user=phone", cx.listener(&leg.hop)?.advertise_host))
    } else {
        Some(uri.to_owned())
    }
}

/// Whether the dialog that a request creates is secure on its sender's side (RFC 3261 §12.1.1).
/// This depends on its Request-URI and on its topmost Record-Route or, without one, its Contact.
pub(crate) fn makes_secure(request: &Message, flow: &Flow) -> bool {
    if !flow.transport.is_secure() {
        return false;
    }
    let route = request.values(HeaderName::RecordRoute).next();
    let named = match route {
        Some(route) => NameAddr::from_value(route).ok(),
        None => request.contact().ok().flatten(),
    };
    request.wants_tls() || named.is_some_and(|named| is_sips(named.uri_str))
}

/// Whether the response to a request would carry a session of a leg with TLS in the clear. Other
/// requests are served by any transport: some peers send their BYE by UDP, whatever our Contact says.
pub(crate) fn exposes_session(leg: &Leg, pending: &PendingRequest) -> bool {
    if !leg.began_secure || pending.flow.transport.is_secure() {
        return false;
    }
    match pending.request.method() {
        Some(Method::Invite) => true,
        Some(Method::Update | Method::Prack) => !pending.request.body().is_empty(),
        Some(_) | None => false,
    }
}

/// The Warning of a refused `sips:` request (RFC 5630 §5.3).
pub(crate) fn not_allowed(cx: &Cx<'_>, flow: &Flow) -> Option<String> {
    Some(cx.listener(&wire::hop_of_flow(flow))?.sips_warning())
}

/// Adds the Warning about a refused `sips:` request to a response.
pub(crate) fn warn(cx: &Cx<'_>, flow: &Flow, out: &mut Builder) {
    if let Some(warning) = not_allowed(cx, flow) {
        out.header(HeaderName::Warning, warning);
    }
}

/// Whether a contact may get a request for a `sips:` URI (RFC 5630 §5.3): it must have a `sips:`
/// URI itself, and be reached over TLS.
pub(crate) fn may_be_given(contact: &LocatedContact) -> bool {
    let flow = match contact.reach {
        Reach::Flow(flow) => flow.transport.is_secure(),
        Reach::Uri(_) => {
            let path = contact.path.first().and_then(|p| NameAddr::from_value(p).ok());
            path.is_none_or(|path| is_sips(path.uri_str))
        }
    };
    flow && is_sips(&contact.uri)
}
