//! The preconditions (RFC 3312) in our SDP. They pass between legs that have them. Towards a leg that
//! expects them, the SBC stands in for a side without them, which has nothing to reserve.

use bytes::Bytes;

use super::passing::{Passing, Role};
use crate::call::{Leg, PeerPreconditions};
use crate::media::StreamKind;
use crate::message::body;
use crate::sdp::{Direction, Media, Preconditions, Sdp};
use crate::sip::Message;

/// The offer of the caller's INVITE for a new early dialog, which is with the SBC alone unless it has a leg
/// `b`. A handset keeps its streams inactive until it has its bearer (3GPP TS 24.229 §6.1.2), and reports
/// that only once. So the directions of its last offer count, unless it will report to `b` too.
pub(crate) fn first_offer(invite: &Message, a: &Leg, b: Option<&Leg>) -> Option<Bytes> {
    let first = body::sdp(invite)?;
    let is_met = a.peer.preconditions == PeerPreconditions::Met;
    let reports_again =
        !is_met && b.is_some_and(|b| b.peer.preconditions != PeerPreconditions::Lacking);
    if reports_again || a.sdp.is_stand_in() {
        return Some(first);
    }
    // The first offer is open again if a target has refused its preconditions.
    let last = [a.sdp.remote(), a.sdp.in_force().1].into_iter().flatten().find(|it| **it != first);
    let offer = last.and_then(|last| activated(&first, last, is_met));
    offer.or(Some(first))
}

/// The offer `first`, in which each stream that was waiting for its preconditions also has the directions that
/// it has in `last`. With `is_met`, those streams state that their resources are reserved. `None` if nothing
/// changes.
fn activated(first: &[u8], last: &[u8], is_met: bool) -> Option<Bytes> {
    let first = Sdp::parse(first).ok()?;
    let last = Sdp::parse(last).ok()?;
    let mut offer = first.clone();
    for (index, (media, was)) in offer.media_mut().iter_mut().zip(first.streams()).enumerate() {
        let Some(table) = media.preconditions().filter(|it| !it.is_writer_ready()) else {
            continue;
        };
        // The target may choose the other one of two alternatives, such as audio with and without SRTP.
        let mut candidates = last.streams().nth(index).into_iter().chain(last.streams());
        let Some(is) = candidates.find(|it| it.active && it.kind == was.kind) else { continue };
        let sends = was.direction.sends() || is.direction.sends();
        let direction = Direction::new(sends, was.direction.receives() || is.direction.receives());
        if direction != was.direction {
            media.set_direction(direction);
        }
        if is_met {
            media.set_preconditions(&table.with_writer_ready());
        }
    }
    (offer != first).then(|| offer.to_bytes())
}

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
        let Some(mut table) = asked.preconditions() else { continue };
        if !lacks_them(media) {
            continue;
        }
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
