//! The preconditions (RFC 3312) in our SDP. They pass between legs that have them. Towards a leg that
//! expects them, the SBC stands in for a side without them, which has nothing to reserve.

use super::passing::{Passing, Role};
use crate::b2bua::call::{Leg, PeerPreconditions};
use crate::media::StreamKind;
use crate::sdp::{Media, Preconditions, Sdp};

/// Adds or removes the preconditions of an SDP for its reader.
pub(super) fn adapt(sdp: &mut Sdp<'_>, p: &Passing<'_>) {
    let of_reader = p.reader.peer.preconditions;
    if of_reader == PeerPreconditions::Unknown && !p.writer.peer.preconditions.are_expected() {
        return;
    }
    let theirs = p.reader.sdp.remote().and_then(|text| Sdp::parse(text).ok());
    let has_shown_none = theirs.as_ref().is_some_and(|sdp| sdp.preconditions().next().is_none());
    if has_shown_none || of_reader == PeerPreconditions::Lacking {
        return sdp.media_mut().iter_mut().for_each(Media::remove_preconditions);
    }
    match &theirs {
        Some(theirs) => complete(sdp, p.reader, theirs),
        None if p.role != Role::Answer && of_reader.are_expected() => {
            let lacking = sdp.media_mut().iter_mut().filter(|media| lacks_them(media));
            lacking.for_each(|media| media.set_preconditions(&Preconditions::of_ready_offerer()));
        }
        None => {}
    }
}

/// Replies to the preconditions in `theirs`, the last SDP of a leg's peer, in each stream that has none.
pub(super) fn complete(sdp: &mut Sdp<'_>, leg: &Leg, theirs: &Sdp<'_>) {
    if !leg.peer.preconditions.are_expected() {
        return;
    }
    for (media, asked) in sdp.media_mut().iter_mut().zip(theirs.media()) {
        let Some(mut table) = asked.preconditions().filter(|_| lacks_them(media)) else { continue };
        // RFC 3312 §5.2: a new early dialog answers the first offer, but we know its later status.
        if leg.peer.preconditions == PeerPreconditions::Met && media.kind() == StreamKind::Audio {
            table = table.with_writer_ready();
        }
        media.set_preconditions(&table.reply());
    }
}

fn lacks_them(media: &Media<'_>) -> bool {
    media.port() != 0 && media.preconditions().is_none()
}
