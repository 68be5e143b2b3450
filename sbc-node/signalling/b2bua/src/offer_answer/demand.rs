//! The media protection that the trunk and the transport of a leg demand.

use crate::call::Leg;
use crate::net::Transport;
use crate::routing::MediaSecurity;
use crate::sdp::{Scheme, Sdp, Security};

/// Whether a leg's peer is a browser, which accepts nothing but DTLS.
fn is_browser(leg: &Leg) -> bool {
    let transport = leg.hop.flow.map_or(leg.hop.target.transport, |flow| flow.transport);
    matches!(transport, Transport::Ws | Transport::Wss | Transport::FrontWs | Transport::FrontWss)
}

/// The protection that offers from a leg's peer must have. Browsers are exempt from the setting of
/// their trunk.
pub(crate) fn demanded(leg: &Leg) -> Option<MediaSecurity> {
    let setting = leg.trunk.config.media_security?;
    if is_browser(leg) { None } else { Some(setting) }
}

/// The protection to offer on a leg, if its trunk or its transport determines one.
pub(crate) fn to_offer(leg: &Leg) -> Option<MediaSecurity> {
    match is_browser(leg) {
        true => Some(MediaSecurity::Dtls),
        false => leg.media_security.or(leg.trunk.config.media_security),
    }
}

/// Whether a phone that refused our offer may take one with SRTP: it got plain media, and neither its
/// trunk nor its transport determines the protection.
pub(crate) fn may_demand_srtp(leg: &Leg) -> bool {
    let offered = leg.sdp.local().and_then(|sdp| Sdp::parse(sdp).ok());
    let is_plain = |sdp: Sdp<'_>| !sdp.media().iter().any(|media| media.may_be_secured());
    leg.trunk.config.users && to_offer(leg).is_none() && offered.is_some_and(is_plain)
}

/// Whether a leg's peer sends telephone events only at the clock rate of its codec, as browsers do.
pub(crate) fn counts_events_by_codec(leg: &Leg) -> bool {
    to_offer(leg) == Some(MediaSecurity::Dtls)
}

/// Whether a caller cannot take a second early dialog. A browser's offer has only one answer (RFC 8829 §3.8),
/// and a peer that takes no re-INVITE could not be corrected after a second one.
pub(crate) fn needs_one_dialog(leg: &Leg) -> bool {
    let setting = leg.trunk.config.one_early_dialog;
    setting.unwrap_or_else(|| leg.sdp.is_fixed() || to_offer(leg) == Some(MediaSecurity::Dtls))
}

/// Whether we answer an offer on a leg with an SDES key. SRTP keys in an offer of plain RTP
/// (opportunistic SRTP, RFC 8643) are used only on trunks configured for SDES or optional SRTP.
pub(crate) fn answers_with_key(leg: &Leg, asked: &Security) -> bool {
    let setting = leg.trunk.config.media_security;
    let optional = matches!(setting, Some(MediaSecurity::Optional | MediaSecurity::Sdes));
    match asked.scheme {
        Scheme::Plain => optional && !asked.keys.is_empty(),
        Scheme::Sdes => true,
        Scheme::Dtls => false,
    }
}
