//! The session of a callee after an offer in its early dialog (RFC 3311), as the answer to the INVITE.
//!
//! The callee's last SDP may be an offer then. Only the part that our answer has accepted is in force.

use bytes::Bytes;

use super::encryption::{fit_end_to_end, keep_agreed_key};
use super::in_dialog::{keep_declined, narrowed};
use super::media::Media;
use super::passing::{Passing, Refusal, Role, not_acceptable};
use crate::call::Leg;
use crate::env::Cx;
use crate::media::Side;
use crate::sdp::Sdp;

impl Media {
    /// Puts the session of leg `b` into force, and writes its answer for the caller.
    pub(crate) fn pass_changed_session(
        &mut self,
        cx: &mut Cx<'_>,
        (a, b): (&mut Leg, &mut Leg),
    ) -> Result<Bytes, Refusal> {
        let answer = agreed_answer(b).ok_or(not_acceptable("Bad Session Description"))?;
        // Keys that pass end to end need the caller's tag, and not that of the callee's offer.
        let offers = a.sdp.remote().zip(b.sdp.local());
        let fitted = offers.and_then(|(of_a, ours)| fit_end_to_end(&answer, [of_a, ours], &b.sdp));
        let answer = fitted.unwrap_or(answer);
        // The leg keeps the callee's own text, by which we know its refreshes.
        let agreed = b.sdp.clone();
        b.sdp.receive_answer(answer.clone());
        let passing =
            Passing { from: Side::B, role: Role::Answer, sdp: &answer, writer: b, reader: a };
        let written = self.pass(cx, passing);
        b.sdp.return_to(agreed);
        self.return_to_remotes(cx, Side::B, b);
        written
    }
}

/// The peer's SDP in force with only the streams, directions, codecs and keys that ours has too.
pub(crate) fn agreed_answer(leg: &Leg) -> Option<Bytes> {
    let (Some(ours), Some(theirs)) = leg.sdp.in_force() else { return None };
    let text = narrowed(theirs, ours)?;
    let ours = Sdp::parse(ours).ok()?;
    let theirs = Sdp::parse(&text).ok()?;
    let mut answer = theirs.clone();
    for (index, media) in answer.media_mut().iter_mut().enumerate() {
        if let Some((offered, accepted)) = theirs.security(index).zip(ours.security(index)) {
            keep_agreed_key(media, &offered, &accepted);
        }
    }
    keep_declined(&mut answer, &ours);
    Some(answer.to_bytes())
}
