//! DTMF (RFC 4733) between endpoints that use telephone-event at different clock rates.
//!
//! Browsers send events only at the clock rate of their codec: 48 kHz with Opus. Most phones know
//! events at 8 kHz only. An offer therefore gets the rates that its reader may need, the answer
//! names a format that the offerer knows, and the relay translates where the two differ.

use media_types::{Dtmf, EventFormat};
use smallvec::SmallVec;

use crate::b2bua::demand;
use crate::b2bua::passing::{AnsweredStream, Passing, Securities};
use crate::sdp::{Media, Sdp};

/// The telephone-event clock rate that every phone supports.
const USUAL_HZ: u32 = 8_000;

/// Adds telephone-event to an offer at the clock rates that its reader may need.
pub(crate) fn offer(sdp: &mut Sdp<'_>, p: &Passing<'_>, securities: &Securities) {
    let by_codec = demand::counts_events_by_codec(p.reader);
    if !by_codec && !has_odd_events(p.sdp) {
        return;
    }
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        let ended = securities.get(index).is_some_and(Option::is_some);
        if media.port() != 0 && (ended || !media.may_be_secured()) {
            complete(media, by_codec);
        }
    }
}

/// Rewrites the telephone-event formats of an answer to those that its reader has offered. Returns
/// the translation of events from the writer, and of events from the reader.
pub(crate) fn answer(
    sdp: &mut Sdp<'_>,
    p: &Passing<'_>,
    answered: &[AnsweredStream],
) -> SmallVec<[Option<[Dtmf; 2]>; 1]> {
    let asked = p.reader.sdp.remote.as_deref();
    let offered = p.writer.sdp.local.as_deref();
    let (Some(asked), Some(offered)) = (asked, offered) else { return SmallVec::new() };
    if ![p.sdp, asked, offered].into_iter().any(has_odd_events) {
        return SmallVec::new();
    }
    let (Ok(asked), Ok(offered)) = (Sdp::parse(asked), Sdp::parse(offered)) else {
        return SmallVec::new();
    };
    let by_codec = demand::counts_events_by_codec(p.reader);
    let mut translations = SmallVec::new();
    for (index, media) in sdp.media_mut().iter_mut().enumerate() {
        let ended = answered.get(index).is_some_and(|answered| answered.security.is_some());
        // The relay cannot read a stream that passes with the SRTP keys of the endpoints.
        let is_readable = ended || !media.may_be_secured();
        let before = asked.media().get(index).zip(offered.media().get(index));
        translations.push(match before {
            Some((asked, offered)) if is_readable && media.port() != 0 => {
                let theirs = media.clone();
                fit(media, asked, by_codec);
                translations_of((offered, &theirs), (media, asked))
            }
            Some(_) | None => None,
        });
    }
    translations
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
    let mut wanted: SmallVec<[u32; 2]> = SmallVec::from_slice(&[USUAL_HZ]);
    if by_codec {
        wanted.extend(media.codecs().iter().filter(|c| !c.is_auxiliary()).map(|c| c.clock_hz));
    }
    for clock_hz in wanted {
        let is_known = at(&media.events(), clock_hz).is_some();
        if is_known || clock_hz == 0 {
            continue;
        }
        let used: SmallVec<[u8; 16]> = media.codecs().iter().map(|c| c.payload).collect();
        // RFC 3551 §6: dynamic payload types.
        let free = (96..=127).find(|payload_type| !used.contains(payload_type));
        if let Some(payload_type) = free {
            media.add_events(EventFormat { payload_type, clock_hz });
        }
    }
}

/// The format of events at a clock rate.
fn at(events: &[EventFormat], clock_hz: u32) -> Option<EventFormat> {
    events.iter().copied().find(|event| event.clock_hz == clock_hz)
}

/// Limits an answered stream to the telephone-event formats of the offer `asked`. With `by_codec`,
/// the offerer needs them at the clock rate of its codec.
fn fit(answer: &mut Media<'_>, asked: &Media<'_>, by_codec: bool) {
    let answered = answer.events();
    let asked = asked.events();
    if answered.is_empty() {
        return;
    }
    let clock_hz = answer.clock_hz().unwrap_or(USUAL_HZ);
    let fits_codec = at(&answered, clock_hz).is_some();
    let is_known = answered.iter().any(|event| at(&asked, event.clock_hz).is_some());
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
    if let Some(event) = instead {
        answer.add_events(event);
    }
}

/// A stream in our last SDP on a leg and in that of its peer.
pub(crate) type Stream<'m, 'a> = (&'m Media<'a>, &'m Media<'a>);

/// The translation of each endpoint's events for the other one; `None` if they pass as they are.
pub(crate) fn translations_of(a: Stream<'_, '_>, b: Stream<'_, '_>) -> Option<[Dtmf; 2]> {
    // The SDP with the fewest codecs is the answer, which determines the codec in use.
    let count = |media: &&Media<'_>| media.codecs().iter().filter(|c| !c.is_auxiliary()).count();
    let clock_hz = [a.0, a.1, b.0, b.1].into_iter().min_by_key(count)?.clock_hz()?;
    let (a_sends, a_takes) = used(a, clock_hz)?;
    let (b_sends, b_takes) = used(b, clock_hz)?;
    (a_takes.clock_hz != b_takes.clock_hz)
        .then_some([Dtmf { from: a_sends, to: b_takes }, Dtmf { from: b_sends, to: a_takes }])
}

/// The formats in which an endpoint sends and takes events.
fn used((ours, theirs): Stream<'_, '_>, clock_hz: u32) -> Option<(EventFormat, EventFormat)> {
    let theirs = theirs.events();
    let both = |ours: EventFormat| {
        let same = theirs.iter().find(|theirs| theirs.clock_hz == ours.clock_hz);
        same.map(|theirs| (ours, *theirs))
    };
    let common: SmallVec<[_; 2]> = ours.events().into_iter().filter_map(both).collect();
    let fits = common.iter().find(|(ours, _)| ours.clock_hz == clock_hz);
    fits.or(common.first()).copied()
}
