//! Audio for a caller that has no final response yet: ringback tone, and the announcement before a
//! refusal.
//!
//! Both go out as early media (RFC 3960), in an early dialog of our own unless a target has
//! answered the offer.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::call::{CallTimer, FinalRefusal, PendingRefusal};
use crate::env::Cx;
use crate::media::{Play, PlayMode, Side};
use crate::message::{early_media, wire};
use crate::offer_answer::preconditions::first_offer;
use crate::parts::Responder;
use crate::routing::{NETWORK_BLOCKED, Trunk};
use crate::sip::HeaderName;

/// The longest announcement. Proxies give up after three minutes without a response (RFC 3261 §16.6).
const ANNOUNCEMENT_MAX: Duration = Duration::from_secs(120);

/// The announcement for a refusal to a caller of `trunk`. That of the call's route comes first.
pub(crate) fn announcement(
    cx: &Cx<'_>,
    trunk: &Trunk,
    route: &str,
    status: u16,
) -> Option<Arc<str>> {
    let of_routes = &cx.env.config.calls.route_announcements;
    let of_route = of_routes.iter().find(|(name, _)| **name == *route);
    let of_route = of_route.and_then(|(_, announcements)| announcements.sound(status));
    of_route.or_else(|| trunk.config.audio.announce.sound(status)).cloned()
}

impl Responder<'_> {
    /// Begins the announcement for a refusal. Gives the refusal back if the caller gets it at once.
    pub(crate) fn announce(
        &mut self,
        cx: &mut Cx<'_>,
        refusal: FinalRefusal,
    ) -> Option<FinalRefusal> {
        // A caller that hangs up during an announcement would never learn where to complain.
        if refusal.reason == NETWORK_BLOCKED {
            return Some(refusal);
        }
        let sound = announcement(cx, &self.a.trunk, &self.facts.billing().route, refusal.status);
        let Some(sound) = sound else { return Some(refusal) };
        let Some(answer) = self.own_answer(cx) else { return Some(refusal) };
        // An early dialog has only one answer (RFC 3261 §13.2.1).
        let tag = if self.setup.a_tag_spent {
            self.tag_of_own_dialog(cx)
        } else {
            self.setup.a_tag.clone()
        };
        cx.env.dialogs.begun(tag.clone(), self.key, Side::A, 0);
        self.send_early_media(cx, &tag, &answer);
        let play = Play { sound, began_ms: cx.unix_ms(), repeat: false, mode: PlayMode::Replace };
        self.media.playback_began(Side::A, play);
        let timer = Some(cx.arm(cx.now + ANNOUNCEMENT_MAX, self.key, CallTimer::Announcement));
        self.setup.announce(PendingRefusal { refusal, timer });
        None
    }

    /// A target rings. The caller hears its trunk's ringback until the target sends media.
    pub(crate) fn ring_back(&mut self, cx: &mut Cx<'_>) {
        let Some(sound) = self.a.trunk.config.audio.ringback.clone() else { return };
        if self.media.services(Side::A).is_some_and(|services| services.play.is_some()) {
            return;
        }
        let setup = &*self.setup;
        if !setup.offered || setup.referred.is_some() {
            return;
        }
        if self.a.sdp.local().is_none() {
            if self.own_answer_harms() {
                return;
            }
            let Some(answer) = self.own_answer(cx) else { return };
            self.open_own_dialog(cx, &answer);
        }
        let play = Play { sound, began_ms: cx.unix_ms(), repeat: true, mode: PlayMode::Until };
        self.media.playback_began(Side::A, play);
    }

    /// Sends our own answer in an early dialog that no target will continue, or in the caller's only one.
    pub(super) fn open_own_dialog(&mut self, cx: &mut Cx<'_>, answer: &Bytes) {
        let tag = self.tag_of_own_dialog(cx);
        // Callers listen to their newest early dialog, so a later target must not get an older one.
        self.setup.a_tag_spent = !self.setup.has_one_dialog;
        self.send_early_media(cx, &tag, answer);
    }

    /// Ends ringback, because a target has answered.
    pub(crate) fn stop_ringback(&mut self) {
        self.media.take_services();
    }

    /// Our answer to the caller's offer; `None` if we cannot play audio to the caller.
    fn own_answer(&mut self, cx: &mut Cx<'_>) -> Option<Bytes> {
        let setup = &*self.setup;
        if !cx.env.config.calls.anchor_media || setup.referred.is_some() {
            return None;
        }
        if setup.has_one_dialog && self.a.sdp.is_agreed() {
            return self.media.first_answer_alone(cx, self.a);
        }
        let offer = first_offer(setup.invite(), self.a, None)?;
        self.media.answer_alone(cx, self.a, &offer, setup.current_trunk()).ok()
    }

    /// Sends 183 with our answer.
    fn send_early_media(&mut self, cx: &mut Cx<'_>, tag: &Arc<str>, answer: &Bytes) {
        let setup = &*self.setup;
        let mut out = cx.response(&setup.received, &setup.flow, 183, "", Some(tag));
        wire::write_dialog(cx, &mut out, setup.invite(), self.a);
        // A caller that only gets a dialog for its reservation has to make its own ringback later.
        let is_reserving = setup.attempts().any(|attempt| attempt.awaits_caller);
        if !is_reserving || self.a.trunk.config.audio.ringback.is_some() {
            early_media::authorise_own(&mut out, setup.invite(), self.a, None);
        }
        // RFC 3312 §11: the caller reports its reservation by UPDATE, after a reliable answer.
        let has_preconditions = self.a.peer.preconditions.are_expected() && self.a.peer.rel100;
        if has_preconditions {
            out.header(HeaderName::Allow, wire::ALLOW);
        }
        let is_reliable = setup.requires_100rel || has_preconditions;
        self.setup.own_dialog = Some(tag.clone());
        self.respond(cx, 183, out, Some(answer), is_reliable.then_some(tag));
    }
}
