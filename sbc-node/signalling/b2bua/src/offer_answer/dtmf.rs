//! DTMF (RFC 4733) between endpoints that use telephone-event at different clock rates.
//!
//! Browsers send events only at the clock rate of their codec: 48 kHz with Opus. Most phones know
//! events at 8 kHz only. An offer therefore gets the rates that its reader may need, the answer
//! names a format that the offerer knows, and the relay translates where the two differ.

use std::iter::once;
use std::ops::RangeInclusive;

use media_types::{AudioCodec, EventFormat};
use smallvec::SmallVec;

use super::demand;
use super::passing::{Passing, Securities, is_readable};
use crate::sdp::{Media, Sdp};

/// The telephone-event clock rate that every phone supports.
const USUAL_HZ: u32 = 8_000;
/// The dynamic payload types (RFC 3551 §6).
const DYNAMIC: RangeInclusive<u8> = 96..=127;

/// Adds telephone-event to an offer at the clock rates that its reader may need. Returns whether both
/// sides need only the usual rate.
pub(crate) fn offer(sdp: &mut Sdp<'_>, p: &Passing<'_>, securities: &Securities) -> bool {
    // A mobile network has events only at the clock rate of its codec (3GPP TS 26.114 annex G).
    let is_amr = |codec: &AudioCodec| matches!(codec, AudioCodec::Amr(_));
    let by_codec = demand::counts_events_by_codec(p.reader)
        || p.reader.trunk.config.audio.transcode.iter().any(is_amr);
    if !by_codec && !has_odd_events(p.sdp) {
        return true;
    }
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        if media.port() != 0 && is_readable(media, securities, index) {
            complete(media, by_codec);
        }
    }
    false
}

/// Rewrites the telephone-event formats of an answer to those that its reader has offered.
pub(crate) fn answer(sdp: &mut Sdp<'_>, p: &Passing<'_>, securities: &Securities) {
    let (Some(asked), Some(offered)) = (p.reader.sdp.remote(), p.writer.sdp.local()) else {
        return;
    };
    if ![p.sdp, asked, offered].into_iter().any(has_odd_events) {
        return;
    }
    let Ok(asked) = Sdp::parse(asked) else { return };
    let by_codec = demand::counts_events_by_codec(p.reader);
    for (index, (media, asked)) in sdp.media_mut().iter_mut().zip(asked.media()).enumerate() {
        if media.port() != 0 && is_readable(media, securities, index) {
            fit(media, asked, by_codec);
        }
    }
}

/// Whether an SDP has events at another rate than the usual one.
fn has_odd_events(sdp: &[u8]) -> bool {
    let name = b"telephone-event/";
    memchr::memmem::find_iter(sdp, name)
        .any(|at| sdp.get(at + name.len()..).is_some_and(|rest| !rest.starts_with(b"8000")))
}

/// Adds telephone-event to an offered stream at the clock rates that its reader may need. With
/// `by_codec`, the reader sends events only at the clock rate of its codec.
fn complete(media: &mut Media<'_>, by_codec: bool) {
    let events = media.events();
    if events.is_empty() {
        return;
    }
    let mut wanted: SmallVec<u32, 2> = SmallVec::from([USUAL_HZ]);
    if by_codec {
        wanted.extend(media.codecs().iter().filter(|c| !c.is_auxiliary()).map(|c| c.clock_hz));
    }
    for clock_hz in wanted {
        let is_known = at(&media.events(), clock_hz).is_some();
        if is_known || clock_hz == 0 {
            continue;
        }
        if let Some(payload_type) = DYNAMIC.into_iter().find(|pt| !media.has_format(*pt)) {
            media.add_events(EventFormat { payload_type, clock_hz });
        }
    }
}

/// The format of events at a clock rate.
fn at(events: &[EventFormat], clock_hz: u32) -> Option<EventFormat> {
    events.iter().copied().find(|event| event.clock_hz == clock_hz)
}

/// Limits an answered stream to the telephone-event formats of its offer. With `by_codec`,
/// the offerer needs them at the clock rate of its codec.
fn fit(answer: &mut Media<'_>, offer: &Media<'_>, by_codec: bool) {
    let answered = answer.events();
    let asked = offer.events();
    if answered.is_empty() {
        return;
    }
    let clock_hz = answer.clock_hz().unwrap_or(USUAL_HZ);
    let fits_codec = at(&answered, clock_hz).is_some();
    let is_known = answered.iter().any(|event| at(&asked, event.clock_hz).is_some());
    // Choose one offered format to replace the answered ones, if the offerer cannot use those.
    let mut instead = None;
    if by_codec && !fits_codec {
        instead = at(&asked, clock_hz);
    }
    if instead.is_none() && !is_known {
        instead = asked.first().copied();
    }
    for event in &answered {
        if instead.is_some() || at(&asked, event.clock_hz).is_none() {
            answer.remove_format(event.payload_type);
        }
    }
    let Some(event) = instead else { return };
    // The answerer may have a codec under the offerer's number for events.
    if let Some(payload_type) =
        once(event.payload_type).chain(DYNAMIC).find(|pt| !answer.has_format(*pt))
    {
        answer.add_answered_events(EventFormat { payload_type, ..event }, offer);
    }
}

/// A stream in our last SDP on a leg and in that of its peer.
pub(crate) type Stream<'m, 'a> = (&'m Media<'a>, &'m Media<'a>);
