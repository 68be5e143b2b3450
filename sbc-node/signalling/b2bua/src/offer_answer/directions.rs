//! The directions of streams in a call with a fixed session (`fixed.rs`).

use super::passing::{Passing, Role};
use crate::sdp::{Direction, Sdp};

/// The part of a direction that an answer to `asked` may have (RFC 3264 §6.1).
pub(super) fn answering(direction: Direction, asked: Direction) -> Direction {
    Direction::new(direction.sends() && asked.receives(), direction.receives() && asked.sends())
}

/// Keeps a hold of the other side out of a fixed session, because nothing could take it back.
pub(super) fn set_directions(sdp: &mut Sdp<'_>, p: &Passing<'_>) {
    if !p.reader.sdp.is_fixed() && !p.writer.sdp.is_fixed() {
        return;
    }
    let offer = if p.role == Role::Answer { p.reader.sdp.remote() } else { None };
    let offer = offer.and_then(|text| Sdp::parse(text).ok());
    for index in 0..sdp.media().len() {
        let stream = sdp.stream(index).filter(|stream| stream.active && stream.protocol.is_rtp());
        let Some(written) = stream.map(|stream| stream.direction) else { continue };
        let asked = offer.as_ref().and_then(|offer| offer.stream(index));
        let direction = if p.reader.sdp.is_fixed() { Direction::SendRecv } else { written };
        let direction = asked.map_or(direction, |asked| answering(direction, asked.direction));
        if direction != written
            && let Some(media) = sdp.media_mut().get_mut(index)
        {
            media.set_direction(direction);
        }
    }
}
