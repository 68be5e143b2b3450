//! Shared lines in the set-up of a call. A phone's INVITE never waits for its key. A call to a line does, because
//! the INVITE of each phone names it.

use super::users::callee;
use crate::call::{CallKey, Failure, Leg};
use crate::call_id::CallId;
use crate::consult::Question;
use crate::contract::{AttemptCause, PickupQuery, PickupTarget};
use crate::env::{CallLines, Candidate, Cx, PendingPhones, Refuse, Waiter};
use crate::lines::{AppearanceState, Holder, LineQuestion, LineReply};
use crate::message::wire;
use crate::parts::Dialer;
use crate::presence::{call_info, index_in};
use crate::sip::{Builder, HeaderName, Message};
use crate::user_id::UserId;

/// The holder for a call while it rings at a line.
pub(crate) fn ringing(call: CallId) -> Holder {
    Holder(call.0)
}

/// The user that has sent an INVITE, if it may have a shared line.
fn caller(cx: &Cx<'_>, candidate: &Candidate) -> Option<UserId> {
    if !candidate.sender.trunk.config.users || !cx.env.config.has_shared_lines() {
        return None;
    }
    candidate.sender.owner(&candidate.named)
}

/// The held call that an INVITE asks for: a phone calls its own line, and names the key.
///
/// # Errors
/// The call at that key has ended, is not held, or is held privately.
pub(super) fn held_call(cx: &Cx<'_>, candidate: &Candidate) -> Result<Option<PickupQuery>, Refuse> {
    let Some((picker, index, state)) = own_key(cx, candidate) else { return Ok(None) };
    match state.ok_or_else(|| Refuse::new(404, "No Held Call"))? {
        // The phone has a dial tone, and calls the other phones of its line.
        AppearanceState::Seized(_) => Ok(None),
        AppearanceState::Held => {
            let domain = Some(picker.domain().into());
            Ok(Some(PickupQuery { picker, domain, target: PickupTarget::Appearance(index) }))
        }
        AppearanceState::HeldPrivate => Err(Refuse::new(403, "Private Call")),
        AppearanceState::Progressing | AppearanceState::Alerting | AppearanceState::Active => {
            Err(Refuse::new(403, "Appearance In Use"))
        }
    }
}

/// The sender of an INVITE to its own line, and the key that it names. An idle key has no state.
fn own_key(cx: &Cx<'_>, candidate: &Candidate) -> Option<(UserId, u8, Option<AppearanceState>)> {
    let user = caller(cx, candidate).filter(|_| !candidate.emergency)?;
    let index = index_in(&candidate.received)?;
    let line = cx.shared_line(user.aor())?.name;
    let uri = candidate.named.request_uri().ok()?;
    let registrar = cx.users.registrar.as_ref()?;
    let scope = candidate.originator();
    let called = registrar.user_at(scope.scope(cx), &uri)?;
    if cx.shared_line(&called)?.name != line {
        return None;
    }
    let mut appearances = cx.users.presence.as_ref()?.appearances(line).iter();
    let state = appearances.find(|it| it.index == index).map(|it| it.state);
    Some((user, index, state))
}

/// Notes the key that the caller of a new call names.
pub(super) fn call_begins(cx: &mut Cx<'_>, call: CallKey, a: &Leg, invite: &Message) {
    if a.user.as_ref().is_some_and(|user| cx.shared_line(user.aor()).is_some()) {
        cx.users.lines.insert(call, CallLines { wanted: index_in(invite), ..CallLines::default() });
    }
}

/// Frees the key that the sender of a refused INVITE has seized for it.
pub(super) fn call_refused(cx: &mut Cx<'_>, candidate: &Candidate) {
    let Some(user) = caller(cx, candidate) else { return };
    let (Some(presence), Some(line), Some(contact)) =
        (&cx.users.presence, cx.shared_line(user.aor()), wire::contact(&candidate.received))
    else {
        return;
    };
    let phone = presence.phone_id(candidate.request.flow.remote.ip(), contact.uri_str);
    cx.release_seizure(line.name.into(), phone);
}

/// Writes the key at which a call rings into the INVITE on leg `b`, if it has one.
pub(super) fn name_appearance(cx: &Cx<'_>, out: &mut Builder, call: CallId, b: &Leg) {
    let (Some(user), Some(presence)) = (&b.user, &cx.users.presence) else { return };
    let line = cx.shared_line(user.aor());
    if let Some(appearance) = line.and_then(|it| presence.appearance_of(it.name, ringing(call))) {
        out.header(HeaderName::CallInfo, call_info(user.aor(), appearance.index).as_str());
    }
}

impl Dialer<'_> {
    /// Calls the contacts of a user. Those of a shared line wait for its key first.
    pub(super) fn ring_at_appearance(&mut self, cx: &mut Cx<'_>, phones: PendingPhones) {
        let Some(question) = self.question_for_appearance(cx, &phones) else {
            return self.admit_phones(cx, phones);
        };
        if let Some(attempt) = self.setup.attempt_mut(phones.attempt) {
            attempt.wants_appearance = true;
        }
        let waiter = Waiter::Appearance(Box::new(phones));
        if let Err(Waiter::Appearance(phones)) = cx.ask(Question::Line(question), waiter) {
            self.admit_phones(cx, *phones);
        }
    }

    fn question_for_appearance(&self, cx: &Cx<'_>, phones: &PendingPhones) -> Option<LineQuestion> {
        let setup = &*self.setup;
        // A call that replaces another gets that one's key once it is answered.
        if !cx.env.config.has_shared_lines() || setup.is_emergency() || setup.replaced.is_some() {
            return None;
        }
        // The line of a phone that has woken or moved rings already.
        let attempt = setup.attempt(phones.attempt)?;
        if phones.contacts.is_empty() || attempt.stand_in.is_some() {
            return None;
        }
        let plan = &setup.search.plan;
        let user = callee(cx, setup.invite(), plan, plan.targets.get(attempt.hop)?)?;
        let line = cx.shared_line(user.aor())?.name.into();
        Some(LineQuestion::Index { line, holder: ringing(self.account.key.id) })
    }

    /// Takes the switchboard's reply. Without a decision the phones ring at keys of their own choice.
    pub(crate) fn appearance_decided(
        &mut self,
        cx: &mut Cx<'_>,
        phones: PendingPhones,
        reply: LineReply,
    ) {
        match reply {
            LineReply::Granted | LineReply::Undecided => self.admit_phones(cx, phones),
            LineReply::Busy => {
                self.end_attempt(cx, phones.attempt, Failure::own(486, AttemptCause::LineBusy));
            }
        }
    }
}
