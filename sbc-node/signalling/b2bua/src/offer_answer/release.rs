//! The SBC's own re-INVITEs for direct media. They release the media of a call that needs no relay, and
//! bring it back when the call does.

use media_types::{DtmfForm, DtmfUse, Processing, Tap};

use super::direct::{Endpoints, Neighbours, host_of};
use super::in_dialog::{Negotiator, keep_declined};
use super::media::Media;
use crate::call::{Leg, Revision, StreamSide};
use crate::env::Cx;
use crate::media::Side;
use crate::sdp::{Anchoring, Sdp, StreamAnchor};

/// After so many changes in a row the media stays with the relay. Two peers that take a new port for
/// each answer would otherwise chase each other.
const CHANGES_MAX: u8 = 3;

/// Whether a call may have direct media, or has it.
pub(crate) fn is_concerned(media: &Media, a: &Leg, b: &Leg) -> bool {
    media.is_direct() || (media.direct.changes < CHANGES_MAX && Neighbours::of(a, b).is_some())
}

impl Negotiator<'_> {
    /// Revises our SDP on each leg that sends to the wrong place. No offer may be open.
    pub(crate) fn place_media(&mut self, cx: &mut Cx<'_>) {
        let Some(b) = self.b.as_deref_mut().filter(|b| b.sdp.is_agreed()) else { return };
        let media = &mut *self.media;
        let mut legs = [(Side::A, &mut *self.a), (Side::B, b)];
        if let Some(peers) = media.peers_without_relay(legs[0].1, legs[1].1) {
            let mut has_changed = false;
            let mut is_refused = false;
            // Offer each peer the endpoints of the other peer.
            for ((side, leg), endpoints) in legs.iter_mut().zip(peers.iter().rev()) {
                let Some(sdp) = pointed_at(leg, endpoints, &media.anchors(*side)) else { continue };
                leg.sdp.propose(sdp);
                is_refused |= leg.sdp.revised().is_none();
                has_changed |= offer_revision(cx, leg);
            }
            media.direct.is_on = true;
            media.direct.changes += u8::from(has_changed);
            if !is_refused && media.direct.changes < CHANGES_MAX {
                return;
            }
            media.direct.changes = CHANGES_MAX;
        }
        // The call needs the relay. If its media was direct, point both peers back at the relay.
        if !std::mem::take(&mut media.direct.is_on) {
            return;
        }
        for (side, leg) in legs {
            let anchors = media.anchors(side);
            if let Some(sdp) = pointed_at(leg, &anchors, &anchors) {
                leg.sdp.revise(sdp, Revision::Own);
                offer_revision(cx, leg);
            }
            media.expect_packets(cx, side);
        }
    }
}

impl Media {
    /// The endpoints of the peers of A and B, if they can do without the relay.
    fn peers_without_relay(&self, a: &Leg, b: &Leg) -> Option<[Endpoints; 2]> {
        if self.direct.changes >= CHANGES_MAX {
            return None;
        }
        let neighbours = Neighbours::of(a, b)?;
        let mut sides = self.streams.iter().flat_map(|stream| [&stream.a, &stream.b]);
        if !self.may_leave_relay(a, b) || !sides.all(is_only_forwarded) {
            return None;
        }
        let peers = [self.peer_endpoints(Side::A)?, self.peer_endpoints(Side::B)?];
        neighbours.connects(host_of(&peers[0])?, host_of(&peers[1])?).then_some(peers)
    }

    /// Lets the relay latch a side again, which also restarts its RTP timeout.
    fn expect_packets(&mut self, cx: &mut Cx<'_>, side: Side) {
        for index in 0..self.streams.len() {
            let remote = self.streams.get(index).and_then(|stream| stream.of(side).remote);
            if remote.is_some_and(|remote| self.set_remote(cx, index, side, remote, true).is_err())
            {
                cx.env.stats.media_errors += 1;
            }
        }
    }
}

/// Whether the relay would pass the packets of a side as they are.
fn is_only_forwarded(side: &StreamSide) -> bool {
    let is_idle = |processing: &Processing| {
        processing.convert.is_empty()
            && processing.t38.is_none()
            && processing.play.is_none()
            && processing.dtmf_form == DtmfForm::Events
            && processing.dtmf_use == DtmfUse::Pass
            && processing.tap == Tap::default()
            && processing.rtcp != media_types::OwnRtcp::Always
    };
    !side.is_protected && side.processing.as_deref().is_none_or(is_idle)
}

/// Schedules a re-INVITE if the peer has not been sent our revised SDP, and returns whether that is so.
fn offer_revision(cx: &Cx<'_>, leg: &mut Leg) -> bool {
    let is_due = leg.sdp.revised().is_some() && !leg.sdp.is_sent();
    if is_due && !leg.moved {
        leg.moved = true;
        leg.dialog.refresh_at(cx.now);
    }
    is_due
}

/// Our SDP on a leg, rewritten to name `endpoints`; `None` if it names them already. `anchors` are the relay's
/// own ports, whose address stays in `o=`.
fn pointed_at(
    leg: &Leg,
    endpoints: &[StreamAnchor],
    anchors: &[StreamAnchor],
) -> Option<bytes::Bytes> {
    let mut sdp = Sdp::parse(leg.sdp.local()?).ok()?;
    let is_wrong = sdp.streams().zip(endpoints).any(|(stream, endpoint)| match endpoint {
        StreamAnchor::Relay { rtp, .. } => stream.active && stream.rtp != Some(*rtp),
        StreamAnchor::Off => false,
    });
    if !is_wrong {
        return None;
    }
    let own = host_of(anchors).or(host_of(endpoints))?;
    keep_declined(&mut sdp, &Sdp::parse(leg.sdp.remote()?).ok()?);
    sdp.anchor(&Anchoring {
        username: "-",
        session_id: leg.sdp.session(),
        version: leg.sdp.version(),
        address: host_of(endpoints).unwrap_or(own),
        streams: endpoints,
        rtcp_mux: true,
        crypto: true,
        dtls: true,
    });
    sdp.set_origin("-", leg.sdp.session(), leg.sdp.version(), own);
    Some(leg.sdp.draft(&mut sdp, own))
}
