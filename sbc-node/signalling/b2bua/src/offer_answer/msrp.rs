//! MSRP streams (RFC 4975). The SBC is the MSRP endpoint of each leg, at the TCP port that has the number
//! of the stream's RTP port. So ports, takeovers and transfers need nothing of their own, and the settings for
//! the relay follow from the SDPs in force.

use std::net::SocketAddr;

use data_encoding::HEXLOWER;
use rand::Rng as _;

use super::encryption::LegSdp;
use super::media::Media;
use super::passing::{Passing, Role};
use super::peer_network::PeerNetwork;
use crate::call::{Leg, Phase, StreamState, slot};
use crate::env::Cx;
use crate::media::{Latch, MsrpPeer, MsrpSide, MsrpStream, Remote, Side, StreamKind};
use crate::routing::MediaSecurity;
use crate::sdp::{MsrpEnd, Sdp, Setup};
use crate::sip::value::parse_ip;

/// Whether a trunk's MSRP must use TLS, or must not; `None` if it takes both.
fn needs_tls(leg: &Leg) -> Option<bool> {
    match leg.trunk.config.media_security? {
        MediaSecurity::Plain => Some(false),
        MediaSecurity::Sdes | MediaSecurity::Dtls => Some(true),
        MediaSecurity::Optional | MediaSecurity::EndToEnd => None,
    }
}

/// A new MSRP session id. Whoever knows it can take over the session, so it needs at least 80 random bits (RFC
/// 4975 §14.1).
fn new_session_id(cx: &mut Cx<'_>) -> String {
    let mut bytes = [0; 12];
    cx.ids().rng().fill_bytes(&mut bytes);
    HEXLOWER.encode(&bytes)
}

/// Our role in the answer to an offer. We prefer to listen, because a peer may be behind NAT.
fn answering(offered: &MsrpEnd) -> Setup {
    if offered.setup == Some(Setup::PASSIVE) { Setup::ACTIVE } else { Setup::PASSIVE }
}

/// Whether our SDP on a leg has an MSRP stream.
pub(crate) fn has_msrp(leg: &Leg) -> bool {
    let has_stream = |sdp: Sdp<'_>| (0..sdp.media().len()).any(|index| sdp.msrp(index).is_some());
    let text = leg.sdp.local().filter(|text| memchr::memmem::find(text, b"/MSRP ").is_some());
    text.and_then(|text| Sdp::parse(text).ok()).is_some_and(has_stream)
}

/// Gives our MSRP streams new sessions, for which the peer connects again (RFC 4975 §8.4).
pub(crate) fn renew(cx: &mut Cx<'_>, ours: &mut Sdp<'_>) {
    for index in 0..ours.media().len() {
        let Some(former) = ours.msrp(index) else { continue };
        let fingerprint = cx.anchor.msrp_terms().map(|terms| terms.fingerprint);
        let fingerprint = if former.is_tls { fingerprint.or(former.fingerprint) } else { None };
        let end = MsrpEnd::own(&new_session_id(cx), Setup::ActPass, fingerprint);
        if let Some(media) = ours.media_mut().get_mut(index) {
            media.set_msrp(&end);
        }
    }
}

/// Chooses the roles that our last offer has left open, so that it can answer `offer`.
pub(super) fn as_answer(ours: &mut Sdp<'_>, offer: &Sdp<'_>) {
    for index in 0..ours.media().len() {
        let Some((end, offered)) = ours.msrp(index).zip(offer.msrp(index)) else { continue };
        let end = MsrpEnd { setup: Some(answering(&offered)), has_cema: offered.has_cema, ..end };
        if let Some(media) = ours.media_mut().get_mut(index) {
            media.set_msrp(&end);
        }
    }
}

impl Media {
    /// Declines the MSRP streams of an offer that cannot be relayed.
    pub(super) fn decline_msrp(&self, cx: &Cx<'_>, offer: &mut Sdp<'_>, writer: &Leg) {
        for index in 0..offer.media().len() {
            let end = offer.msrp(index);
            let media = offer.media_mut().get_mut(index);
            let Some(media) = media.filter(|m| m.port() != 0 && m.protocol().is_msrp()) else {
                continue;
            };
            let is_running = self.msrp.as_ref().is_some_and(|msrp| !msrp.settings.is_empty());
            let has_room = cx.anchor.msrp_terms().is_some_and(|terms| terms.has_room || is_running);
            if !has_room || !end.is_some_and(|end| end.is_tls || needs_tls(writer) != Some(true)) {
                media.reject();
            }
        }
    }

    /// Puts our own end in place of the writer's in each MSRP stream.
    pub(super) fn write_msrp(&mut self, cx: &mut Cx<'_>, sdp: &mut Sdp<'_>, p: &Passing<'_>) {
        if !sdp.media().iter().any(|media| media.protocol().is_msrp()) {
            return;
        }
        let known = LegSdp::new(&p.reader.sdp);
        let terms = cx.anchor.msrp_terms();
        for (index, media) in sdp.media_mut().iter_mut().enumerate() {
            if media.port() == 0 || !media.protocol().is_msrp() {
                continue;
            }
            let ours = known.ours().and_then(|sdp| sdp.msrp(index));
            let offered = known.theirs().and_then(|sdp| sdp.msrp(index));
            let offered = if p.role == Role::Answer { offered } else { None };
            // TLS follows the reader's offer, else our previous SDP, else the trunk's setting, else the writer.
            let as_written = media.protocol() == crate::sdp::Protocol::MsrpTls;
            let is_tls = offered.as_ref().or(ours.as_ref()).map(|end| end.is_tls);
            let had_tls = p.reader.sdp.history().encryption.has_chat_tls;
            let is_tls = is_tls.or(needs_tls(p.reader)).unwrap_or(as_written || had_tls);
            // Phones that ring together share the port, and so the session.
            let ids = &mut self.msrp.get_or_insert_default().session_ids;
            let id = match &ours {
                Some(ours) => ours.session_id(),
                None => ids[slot(p.from.other())].get_or_insert_with(|| new_session_id(cx)),
            };
            let fingerprint = match &terms {
                Some(terms) if is_tls => Some(terms.fingerprint.clone()),
                Some(_) | None => None,
            };
            let setup = offered.as_ref().map_or(Setup::ActPass, answering);
            // RFC 6714 §4.3: an answer has the attribute only if its offer has.
            let has_cema = offered.as_ref().is_none_or(|offered| offered.has_cema);
            media.set_msrp(&MsrpEnd { has_cema, ..MsrpEnd::own(id, setup, fingerprint) });
            // RFC 4975 §8.6: the reader's messages must fit both the writer and the relay.
            let stated = media.attribute("max-size").and_then(|size| size.trim().parse().ok());
            let sizes = stated.into_iter().chain(terms.as_ref().map(|terms| terms.max_bytes));
            if let Some(size) = sizes.min() {
                media.remove_attribute("max-size");
                media.push_attribute("max-size", &size.to_string());
            }
        }
    }

    /// Gives the relay of MSRP its settings, if they have changed.
    pub(crate) fn configure_msrp(&mut self, cx: &mut Cx<'_>, a: &Leg, phase: &Phase) {
        let may_have = self.streams.iter().any(|stream| stream.kind == StreamKind::Application);
        if !self.open || !(may_have || self.msrp.is_some()) {
            return;
        }
        // A target may connect as soon as it has sent its answer.
        let called = || match phase {
            Phase::Setup(setup) => setup.trying()?.leg(),
            Phase::Up(_) | Phase::Ending(_) => None,
        };
        let b = phase.b_at(self.fork).or_else(called);
        let mut settings = Vec::new();
        for (index, stream) in self.streams.iter().enumerate() {
            let sides = [(Side::A, Some(a)), (Side::B, b)]
                .map(|(side, leg)| self.msrp_side(cx, (index, stream), side, leg?));
            if sides.iter().any(Option::is_some) {
                settings.push(MsrpStream { index, sides });
            }
        }
        let known = &mut self.msrp.get_or_insert_default().settings;
        if *known != settings {
            cx.anchor.relay_msrp(self.id, &settings);
            *known = settings;
        }
    }

    /// The MSRP relay's settings for one side of a stream: our port and URI, and the peer once its SDP is in
    /// force. `None` if the stream is not MSRP on this leg.
    fn msrp_side(
        &self,
        cx: &mut Cx<'_>,
        (index, stream): (usize, &StreamState),
        side: Side,
        leg: &Leg,
    ) -> Option<MsrpSide> {
        let is_muted = self.muted[slot(side)];
        let side = stream.of(side);
        if leg.sdp.is_stand_in() {
            return None;
        }
        let (spec, local) = side.spec.zip(side.local)?;
        let sdps = LegSdp::of(leg.sdp.in_force());
        let agreed = sdps.ours().and_then(|sdp| sdp.msrp(index));
        let is_settled = agreed.is_some() && leg.sdp.revised().is_none();
        let theirs = if is_settled { sdps.theirs() } else { None };
        // Our open offer may add the stream.
        let ours = agreed.or_else(|| Sdp::parse(leg.sdp.local()?).ok()?.msrp(index))?;
        let peer = theirs.and_then(|sdp| {
            let end = sdp.msrp(index)?;
            // RFC 6135: `a=setup` decides who opens the TCP connection.
            let is_active = ours.setup != Some(Setup::PASSIVE) && end.setup != Some(Setup::ACTIVE);
            // RFC 6714 §4.2: without CEMA, the path says where to connect. A name there is not resolved.
            let hop = if end.has_cema { None } else { end.first_hop() };
            let hop = hop.and_then(|(host, port)| Some(SocketAddr::new(parse_ip(host)?, port)));
            // The addresses that are refused for RTP are refused for a connection, too.
            let address = hop.into_iter().chain(sdp.stream(index)?.rtp).find(|address| {
                let remote = side.remote.map(|known| Remote {
                    rtp: Some(*address),
                    latch: Latch::Off,
                    ..known
                });
                is_active
                    && remote.is_some_and(|remote| cx.anchor.check(self.id, &remote).is_ok())
                    && PeerNetwork::of(cx, leg).has(address.ip())
            });
            Some(MsrpPeer { path: end.path, fingerprint: end.fingerprint, connect_to: address })
        });
        let port = local.rtp.port();
        Some(MsrpSide { spec, port, uri: ours.path, is_tls: ours.is_tls, is_muted, peer })
    }
}
