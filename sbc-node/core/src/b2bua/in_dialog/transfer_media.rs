//! The SDP and media of a transfer: the offer to the target, and the transferee's side of the
//! streams, which moves to the new call. `transfer.rs` has the signalling.

use bytes::Bytes;

use crate::b2bua::call::{Call, Leg, SdpState};
use crate::b2bua::env::Cx;
use crate::contract::ReplicatedStreamSide;
use crate::media::Side;
use crate::sdp::Sdp;

/// The transferee's side of each stream, between the two calls.
pub(super) struct MovingMedia {
    streams: Vec<ReplicatedStreamSide>,
}

/// The offer that the transferee would send to the target.
pub(super) fn offer_of(transferee: &Leg) -> Option<Bytes> {
    let mut offer = Sdp::parse(transferee.sdp.remote.as_ref()?).ok()?;
    // The transferor has usually put the transferee on hold before.
    offer.resume();
    Some(offer.to_bytes())
}

/// Leg A of the call to the target, until the transferee's own leg moves there.
pub(super) fn stand_in(_: &Cx<'_>, transferee: &Leg, _transferor: &Leg) -> Leg {
    transferee.clone()
}

impl Call {
    /// The media of the transferee, before this call ends.
    pub(super) fn give_media(&mut self, cx: &mut Cx<'_>, transferee: Side) -> MovingMedia {
        let streams = self.stream_records(cx).into_iter().map(|stream| match transferee {
            Side::A => stream.a,
            Side::B => stream.b,
        });
        MovingMedia { streams: streams.collect() }
    }

    /// Makes the transferee's leg, with its media, leg A of the call to the target. The peer learns
    /// about the target's media by the re-INVITE that follows.
    pub(super) fn take_transferee(&mut self, cx: &mut Cx<'_>, leg: Leg, media: MovingMedia) {
        let sdp = SdpState {
            version: leg.sdp.version.max(self.a.sdp.version),
            local: self.a.sdp.local.take(),
            ..leg.sdp.clone()
        };
        self.a = Leg { sdp, moved: true, ..leg };
        self.take_side(cx, Side::A, &media.streams);
    }
}
