//! A caller keeps the first answer of its dialog (RFC 3261 §13.2.1): if it has one early dialog for all targets,
//! or could not get an early offer of the callee.
//!
//! The further answer is taken as for any caller, and leg A then returns to the session that the caller knows.
//! The relay converts between the two. After the 2xx and its ACK, the caller is offered the session that it
//! would have got in a new dialog:
//!
//! | that session has other | the offer is | until the caller accepts it |
//! |---|---|---|
//! | audio formats, which the relay can convert | a trial | the relay converts |
//! | streams, directions, addresses or keys | a proposal, which survives a takeover | the audio may have a gap |

use bytes::Bytes;

use super::encryption::{self, LegSdp};
use super::formats::{self, is_audio};
use super::in_dialog::keep_declined;
use super::media::Media;
use super::offer::pad_to;
use crate::call::{Leg, Negotiation, Review};
use crate::env::Cx;
use crate::media::Side;
use crate::sdp::Sdp;

/// The session that a caller knows, while a further answer is taken.
pub(crate) struct FirstAnswer(Negotiation);

impl FirstAnswer {
    pub(crate) fn of(a: &mut Leg) -> FirstAnswer {
        // The further answer may become our offer, whose payload types must keep their meaning.
        a.sdp.remember();
        let mut known = a.sdp.clone();
        known.roll_back();
        FirstAnswer(known)
    }

    /// Follows a swap of two `m=` lines of the leg.
    pub(super) fn swap_lines(&mut self, [from, to]: [u8; 2]) {
        self.0.move_line(from, to);
    }
}

/// The difference between the session that a caller knows and that of a further answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Difference {
    Nothing,
    AudioFormats,
    Session,
}

impl Media {
    pub(crate) fn one_dialog_chosen(&mut self) {
        self.has_one_dialog = true;
        self.applied_basis.get_or_insert_default();
    }

    fn keeps_answer_of(&self, a: &Leg) -> bool {
        self.has_one_dialog && a.sdp.is_agreed()
    }

    /// The caller's first offer for a further target. A stream that the caller has seen declined stays so.
    pub(crate) fn offer_for_next(&self, a: &Leg, offer: Bytes) -> Bytes {
        if !self.keeps_answer_of(a) {
            return offer;
        }
        let Some(ours) = a.sdp.local() else { return offer };
        let text = offer.clone();
        let (Ok(mut sdp), Ok(ours)) = (Sdp::parse(&text), Sdp::parse(ours)) else { return offer };
        let streams = sdp.streams().filter(|stream| stream.active).count();
        keep_declined(&mut sdp, &ours);
        let is_same = sdp.streams().filter(|stream| stream.active).count() == streams;
        if is_same { offer } else { sdp.to_bytes() }
    }

    /// `None` unless the caller has an answer that it keeps.
    pub(crate) fn first_answer(&self, a: &mut Leg) -> Option<FirstAnswer> {
        self.keeps_answer_of(a).then(|| FirstAnswer::of(a))
    }

    /// Returns leg A to the session that the caller knows, and gives our SDP in it.
    pub(crate) fn keep_first_answer(
        &mut self,
        cx: &mut Cx<'_>,
        (a, b): (&mut Leg, &Leg),
        FirstAnswer(known): FirstAnswer,
    ) -> Option<Bytes> {
        a.sdp.return_to(known);
        self.protect_again(cx, a, Some(b));
        // The caller may have moved its media since the offer that the target has got.
        self.return_to_remotes(cx, Side::A, a);
        a.sdp.local().cloned()
    }

    /// Like [`Media::keep_first_answer`] for the target that has taken the call. Plans our offer of its session.
    pub(crate) fn confirm_first_answer(
        &mut self,
        cx: &mut Cx<'_>,
        (a, b): (&mut Leg, &Leg),
        first: FirstAnswer,
    ) -> Option<Bytes> {
        let wanted = a.sdp.local().cloned()?;
        let known = self.keep_first_answer(cx, (&mut *a, b), first)?;
        let mut offer = Sdp::parse(&wanted).ok()?;
        // RFC 3264 §8: the caller may have added a line since the offer that the target has got.
        if let Ok(ours) = Sdp::parse(&known)
            && ours.media().len() > offer.media().len()
        {
            pad_to(&mut offer, &ours);
        }
        let can_convert = !self.direct.is_on && (self.is_transcoded() || cx.anchor.can_transcode());
        let difference = difference(&LegSdp::new(&a.sdp), &LegSdp::new(&b.sdp), &offer);
        let offer = a.sdp.redraft(&mut offer);
        match difference {
            Difference::Nothing => {}
            Difference::AudioFormats if can_convert => a.sdp.plan_trial(offer),
            Difference::AudioFormats | Difference::Session => {
                a.sdp.propose(offer);
                a.moved = true;
                self.protect_again(cx, a, Some(b));
            }
        }
        if self.review.is_some() || difference != Difference::Nothing {
            let review = self.review.unwrap_or_default();
            let has_replaced_answer = review.has_replaced_answer && !self.has_one_dialog;
            self.review = Some(Review { has_replaced_answer, has_kept_answer: true, ..review });
        }
        Some(known)
    }

    /// The caller's first answer, for an announcement. `None` if the relay cannot play one in that session.
    pub(crate) fn first_answer_alone(&mut self, cx: &mut Cx<'_>, a: &mut Leg) -> Option<Bytes> {
        a.sdp.roll_back();
        let ours = a.sdp.local()?.clone();
        let can_play = Sdp::parse(&ours).is_ok_and(|sdp| {
            sdp.streams().zip(sdp.media()).any(|(stream, media)| {
                is_audio(media) && stream.direction.sends() && !media.audio_codecs().is_empty()
            })
        });
        if !can_play || self.direct.is_on {
            return None;
        }
        self.protect_again(cx, a, None);
        Some(ours)
    }
}

/// Compares our SDP on leg `a` with the one that fits leg `b`.
fn difference(a: &LegSdp<'_>, b: &LegSdp<'_>, wanted: &Sdp<'_>) -> Difference {
    let Some(known) = a.ours().filter(|known| known.media().len() == wanted.media().len()) else {
        return Difference::Session;
    };
    // `None` means that the stream differs in a way that the relay cannot bridge.
    let of_stream = |index: usize| {
        let (old, new) = known.media().get(index).zip(wanted.media().get(index))?;
        if old.port() == 0 && new.port() == 0 {
            return Some(Difference::Nothing);
        }
        let direction =
            |sdp: &Sdp<'_>| sdp.stream(index).map(|it| (it.active, it.rtp, it.direction));
        if direction(known) != direction(wanted)
            || !old.attributes("crypto").eq(new.attributes("crypto"))
        {
            return None;
        }
        if old.formats().eq(new.formats()) {
            return Some(Difference::Nothing);
        }
        let is_readable = is_audio(old) && !encryption::is_end_to_end(a, b, index);
        let is_convertible = formats::is_convertible(a.stream(index)?, b.stream(index)?);
        (is_readable && is_convertible).then_some(Difference::AudioFormats)
    };
    let all = (0..known.media().len()).map(|index| of_stream(index).unwrap_or(Difference::Session));
    all.max().unwrap_or(Difference::Nothing)
}
