//! A phone that changes its network while it rings is called again at its new contact.
//!
//! ```text
//! former contact ◀─ INVITE ── SBC ◀─ REGISTER ── new contact
//!                ─── 180 ───▶     ─── INVITE ──▶ with the same Call-ID
//!                ◀─ CANCEL ──     ◀──── 180 ────
//! ```
//!
//! Most apps lose their INVITE transaction with the network. One that has kept it refuses the second
//! INVITE and answers the first, so that one goes on until the second rings.

use super::answered::ELSEWHERE;
use crate::call::{Attempt, Failure};
use crate::env::Cx;
use crate::parts::Dialer;
use crate::registrar::{LocatedContact, PhoneMove, PushTarget};
use crate::sip::Lines;
use crate::user_id::UserId;

/// Moves that one target of a call follows.
const MOVES_MAX: u8 = 8;

impl Attempt {
    /// The user whose phone is called or woken.
    pub(crate) fn called_user(&self) -> Option<&UserId> {
        self.leg.as_deref().or(self.stand_in.as_deref())?.user.as_ref()
    }

    /// The contact that is called. After a takeover only the dialog has it.
    fn contact_uri(&self) -> Option<&str> {
        let of_leg = self.leg.as_ref().map(|leg| &*leg.dialog.target);
        self.contact.as_ref().map(|contact| &*contact.uri).or(of_leg)
    }

    fn is_at_contact(&self, other: &LocatedContact) -> bool {
        self.contact.as_ref().is_some_and(|own| {
            own.push.is_none()
                && (&own.uri, own.reach, &own.path) == (&other.uri, other.reach, &other.path)
        })
    }
}

impl Dialer<'_> {
    /// Calls a phone at its new contact, if it was called at its former one.
    pub(crate) fn call_moved_phone(&mut self, cx: &mut Cx<'_>, moved: &PhoneMove) {
        if !moved.former_flow.transport.may_change_to(moved.contact.transport) {
            return;
        }
        let Some(number) = self.attempt_left_behind(moved) else { return };
        let stand_in = self.stand_in(cx, number);
        let Some(trying) = self.setup.stage.trying_mut() else { return };
        trying.moves += 1;
        let Some(old) = trying.attempt(number) else { return };
        let may_be_answered = old.client.is_some() && !old.forks.is_empty();
        let attempt = Attempt {
            hop: old.hop,
            stand_in,
            former: if may_be_answered { Some(number) } else { old.former },
            ring_until: old.ring_until,
            ..Attempt::default()
        };
        let next = self.setup.search.add_attempt(trying, attempt);
        if !may_be_answered {
            self.withdraw_attempt(cx, number);
        }
        self.located(cx, next, vec![moved.contact.clone()]);
    }

    /// The attempt at the former contact of a phone, unless the call has followed the phone already.
    fn attempt_left_behind(&self, moved: &PhoneMove) -> Option<u16> {
        let trying = self.setup.trying().filter(|trying| trying.moves < MOVES_MAX)?;
        let is_of_user =
            |a: &&Attempt| a.called_user().is_some_and(|user| user.aor() == &*moved.aor);
        let attempts = || self.setup.attempts().filter(is_of_user);
        if attempts().any(|attempt| attempt.is_at_contact(&moved.contact)) {
            return None;
        }
        let is_followed =
            |old: &Attempt| trying.attempts.iter().any(|a| a.former == Some(old.number));
        let old =
            attempts().find(|a| a.contact_uri() == Some(&*moved.former_contact) && !is_followed(a));
        old.map(|attempt| attempt.number)
    }

    /// A phone has got the INVITE of an attempt, so the one to its former contact is cancelled.
    pub(crate) fn withdraw_former(&mut self, cx: &mut Cx<'_>, number: u16) {
        if let Some(former) =
            self.setup.attempt_mut(number).and_then(|attempt| attempt.former.take())
        {
            self.withdraw_attempt(cx, former);
        }
    }

    /// Drops an attempt that has failed at a phone's new contact, if the phone may still ring for the former
    /// one. Returns `false` if the failure counts.
    pub(super) fn stays_with_former(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        failure: &Failure,
    ) -> bool {
        let former = self.setup.attempt(number).and_then(|attempt| attempt.former);
        let is_running = former.is_some_and(|former| self.setup.attempt(former).is_some());
        // A phone that has the call takes the second INVITE for a loop, or for another call.
        let stays =
            is_running && (failure.message.is_none() || matches!(failure.status, 482 | 486));
        if stays {
            self.withdraw_attempt(cx, number);
        } else {
            self.withdraw_former(cx, number);
        }
        stays
    }

    /// The only connection by which a phone could answer has closed. Returns `true` if it is an app that
    /// rings: it has the rest of the ring time to register again.
    pub(super) fn waits_for_app(&mut self, cx: &Cx<'_>, number: u16) -> bool {
        let has_push = cx.users.registrar.as_ref().is_some_and(|r| r.policy().push.is_some());
        let Some(attempt) = self.setup.attempt_mut(number) else { return false };
        let is_app = has_push && attempt.contact_uri().and_then(PushTarget::of).is_some();
        if !is_app || !attempt.proceeding {
            return false;
        }
        attempt.client = None;
        true
    }

    /// Ends an attempt without a failure, because another one calls the same phone.
    fn withdraw_attempt(&mut self, cx: &mut Cx<'_>, number: u16) {
        let attempt = self.setup.trying_mut().and_then(|trying| trying.take_attempt(number));
        let Some(mut attempt) = attempt else { return };
        attempt.forget(cx);
        if let Some(leg) = &attempt.leg {
            self.account.facts.target_cancelled(leg);
        }
        // With this reason the phone shows no missed call (RFC 3326).
        cx.cancel(attempt.client, Lines::reason(ELSEWHERE));
    }
}
