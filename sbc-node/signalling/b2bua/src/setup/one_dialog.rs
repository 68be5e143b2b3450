//! One early dialog for a caller that cannot take several, such as a browser.
//!
//! ```text
//! caller                        SBC
//!    ◀─ 183, tag 1, answer 1 ──     ◀─ 183, answer 1; 503 ── first target
//!    ◀─ 200, tag 1, answer 1 ──     ◀─ 200, answer 2 ─────── second target
//!    ◀─ re-INVITE, session 2 ──
//! ```
//!
//! That dialog belongs to no fork, so the SBC is the far end of PRACK and UPDATE for both sides.
//! `offer_answer/first_answer.rs` has the SDP.

use std::sync::Arc;

use super::progress::keep_tag;
use crate::call::{FORK_OVER, Leg, Setup};
use crate::env::Cx;
use crate::media::Side;
use crate::message::body;
use crate::offer_answer::Media;
use crate::offer_answer::demand::needs_one_dialog;
use crate::parts::Responder;
use crate::sdp::Sdp;

impl Setup {
    /// Decides about the dialogs of the caller on leg `a`. Only the relay can stand between two answers.
    pub(crate) fn choose_dialogs(&mut self, cx: &Cx<'_>, a: &Leg, media: &mut Media) {
        if needs_one_dialog(a) && cx.env.config.calls.anchor_media && self.referred.is_none() {
            self.has_one_dialog = true;
            self.a_tag_spent = false;
            media.one_dialog_chosen();
            // After a takeover: only a caller that has got its answer reliably can have made a further offer.
            self.has_reliable_answer |= self.offered
                && a.dialog.last_rseq() > 0
                && a.sdp.remote() != body::sdp(self.invite()).as_ref();
        }
    }
}

impl Responder<'_> {
    /// Our tag for an early dialog that no target will continue, or else that of the caller's one dialog.
    pub(super) fn tag_of_own_dialog(&mut self, cx: &mut Cx<'_>) -> Arc<str> {
        if self.setup.has_one_dialog {
            return self.setup.a_tag.clone();
        }
        let tag: Arc<str> = cx.ids().tag(self.hint).as_str().into();
        keep_tag(cx, self.early_tags, tag.clone());
        cx.env.dialogs.begun(tag.clone(), self.key, Side::A, FORK_OVER);
        tag
    }

    /// Whether an answer for ringback would cost a caller with one dialog its other streams or its preconditions.
    pub(super) fn own_answer_harms(&self) -> bool {
        if !self.setup.has_one_dialog {
            return false;
        }
        let offer = body::sdp(self.setup.invite()).unwrap_or_default();
        let Ok(offer) = Sdp::parse(&offer) else { return false };
        let live = offer.media().iter().filter(|it| it.port() != 0 && it.protocol().is_rtp());
        live.count() > 1 || offer.preconditions().any(|stream| !stream.is_writer_ready())
    }
}
