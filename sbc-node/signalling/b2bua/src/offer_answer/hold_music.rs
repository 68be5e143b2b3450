//! SDP directions for music on hold: a side that is held with `inactive` would not receive the
//! music.

use super::passing::Passing;
use crate::call::Leg;
use crate::media::StreamKind;
use crate::routing::Hold;
use crate::sdp::{Direction, Media, Sdp};

fn hears_music(leg: &Leg) -> bool {
    leg.trunk.config.audio.hold_music.is_some() && leg.trunk.config.hold == Hold::Pass
}

/// The direction that puts a stream of `leg` on hold.
pub(crate) fn held(leg: &Leg, media: &Media<'_>) -> Direction {
    if hears_music(leg) && media.kind() == StreamKind::Audio {
        Direction::SendOnly
    } else {
        Direction::Inactive
    }
}

/// The indexes of the accepted streams whose direction is `inactive`.
fn inactive(sdp: &Sdp<'_>) -> Vec<usize> {
    let streams = sdp.streams().enumerate();
    let inactive = streams.filter(|(_, s)| s.active && s.direction == Direction::Inactive);
    inactive.map(|(index, _)| index).collect()
}

/// Changes `inactive` audio in a hold offer to `sendonly` if the reader gets music on hold.
pub(super) fn offer(sdp: &mut Sdp<'_>, reader: &Leg) {
    if !hears_music(reader) {
        return;
    }
    for index in inactive(sdp) {
        if let Some(media) = sdp.media_mut().get_mut(index) {
            media.set_direction(held(reader, media));
        }
    }
}

/// Gives an answer the directions for music on hold of either side.
pub(super) fn answer(sdp: &mut Sdp<'_>, p: &Passing<'_>, is_in_dialog: bool) {
    let is_for_reader = is_in_dialog && hears_music(p.reader);
    if !hears_music(p.writer) && !is_for_reader {
        return;
    }
    let Some(Ok(asked)) = p.reader.sdp.remote().map(|text| Sdp::parse(text)) else { return };
    let holding = inactive(sdp);
    let streams = sdp.media_mut().iter_mut().zip(asked.streams()).enumerate();
    for (index, (media, asked)) in streams.filter(|(_, (m, asked))| m.port() != 0 && asked.active) {
        if asked.direction == Direction::Inactive {
            // RFC 3264 §6.1, although we may have offered `sendonly` to the writer.
            media.set_direction(Direction::Inactive);
        } else if is_for_reader && asked.direction.receives() && holding.contains(&index) {
            media.set_direction(held(p.reader, media));
        }
    }
}
