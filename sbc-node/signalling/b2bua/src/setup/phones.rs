//! A registered user as a target: its contacts, which ring together or one after the other.

use std::time::Duration;

use smallvec::SmallVec;

use super::steering::PhoneSteering;
use super::users::{locate, lookup_of, next_hop, own_targets};
use crate::call::{Attempt, CallTimer, CalledUser, Leg, STAND_IN_TAG, Trying};
use crate::consult::WakeCall;
use crate::contract::Locate;
use crate::env::{Cx, NO_ATTEMPT, PendingAdmission, PendingPhones, ResolveFor};
use crate::inbound::tenancy;
use crate::message::{secure, wire};
use crate::net::{NextHop, Target};
use crate::parts::Dialer;
use crate::registrar::{Device, LocatedContact, PushTarget};
use crate::routing::{Claims, Plan};
use crate::sip::{Lines, UriRef};
use crate::user_id::UserId;

/// A phone with a push service that has not answered an INVITE in this time is woken.
const SILENT_AFTER: Duration = Duration::from_secs(2);

impl Dialer<'_> {
    /// The target of an attempt is the registrar's users: looks up the contacts of the called one.
    pub(super) fn locate(&mut self, cx: &mut Cx<'_>, number: u16) {
        let search = &mut self.setup.search;
        let Some(trying) = self.setup.stage.trying_mut() else { return };
        let Some(at) = trying.attempt(number).map(|attempt| attempt.hop) else { return };
        let Some(hop) = search.plan.targets.get(at) else { return cx.bug(NO_ATTEMPT) };
        let ask = match lookup_of(cx, &search.invite, &search.plan, hop) {
            Ok(ask) => ask,
            Err(status) => return self.attempt_failed(cx, number, status, None),
        };
        let user = UserId::new(&*ask.aor);
        let trunk = hop.trunk.clone();
        let caller = match &self.setup.bridged_dial {
            Some(dial) => dial.user.as_ref(),
            None => self.account.a.user.as_ref(),
        };
        let sender = (&self.account.a.trunk.config, caller);
        tenancy::present_caller(cx, &mut search.plan, at, sender, &user);
        self.account.facts.user_called(&user);
        trying.users.push(CalledUser { user: user.clone(), attempt: number, trunk });
        if self.reach_service(cx, number, &user) {
            return;
        }
        let whom = ResolveFor::Attempt { call: self.account.key, attempt: number };
        if let Some(found) = locate(cx, ask, whom) {
            self.located(cx, number, found);
        }
    }

    /// Takes the contacts of the called user, best first; without one the attempt fails with 480.
    /// `number` is the attempt that waited for them.
    pub(crate) fn located(&mut self, cx: &mut Cx<'_>, number: u16, mut found: Vec<LocatedContact>) {
        // A silent phone has registered again, or has not woken in time.
        if self.setup.attempt(number).is_some_and(|a| a.is_waking && !a.proceeding) {
            self.give_up_invite(cx, number);
        }
        let waiting = self.setup.attempt(number).filter(|attempt| attempt.leg.is_none());
        let Some(hop) = waiting.map(|attempt| attempt.hop) else { return };
        let is_over = match self.steer_callee(cx, number, &mut found) {
            PhoneSteering::None => self.is_turned_away(cx, number, &found),
            PhoneSteering::Ring => false,
            PhoneSteering::Ended => true,
        };
        if is_over {
            return;
        }
        let search = &mut self.setup.search;
        if search.invite.wants_tls() {
            let all = found.len();
            found.retain(secure::may_be_given);
            search.insecure |= found.len() < all;
        }
        let contacts = own_targets(cx, &mut search.plan, &mut search.next_hop, hop, found);
        let call = self.account.key;
        let phones = PendingPhones { call, attempt: number, contacts, claims: Claims::default() };
        self.ring_after_services(cx, phones);
    }

    /// Calls the contacts that the limits of their trunks admit.
    pub(crate) fn admit_phones(&mut self, cx: &mut Cx<'_>, mut phones: PendingPhones) {
        let plan = &self.setup.search.plan;
        let Some(trying) = self.setup.stage.trying_mut() else { return };
        if trying.attempt(phones.attempt).is_none() {
            return;
        }
        while let Some(request) = phones.contacts.iter().find_map(|(at, _)| {
            if trying.has_permit(*at) {
                return None;
            }
            let hop = plan.targets.get(*at)?;
            cx.env.routing.claim_hop(cx.now, plan, (*at, hop), &mut phones.claims)
        }) {
            if cx.may_wait_for_capacity() {
                cx.wait_for_capacity(request, PendingAdmission::Phones(Box::new(phones)));
                return;
            }
        }
        let PendingPhones { attempt: number, mut contacts, mut claims, .. } = phones;
        contacts.retain(|(at, _)| trying.admits(cx, plan, *at, &mut claims));
        drop(claims);
        if contacts.is_empty() {
            return self.attempt_failed(cx, number, 480, None);
        }
        let waited = trying.take_attempt(number).filter(|attempt| attempt.stand_in.is_some());
        // A phone that has woken or moved has had its turn among the user's contacts.
        if let Some(mut waited) = waited {
            cx.disarm(&mut waited.timer);
            let (hop, contact) = contacts.swap_remove(0);
            let attempt = Attempt { hop, contact: Some(contact), ..*waited };
            let number = self.setup.search.add_attempt(trying, attempt);
            return self.call_contact(cx, number);
        }
        trying.contacts.extend(contacts.into_iter().rev());
        self.next_contacts(cx);
    }

    /// Calls the user's next contact, together with all that have the same `q`
    /// (RFC 3261 §16.6, §16.7). The others wait until all of these have failed.
    pub(super) fn next_contacts(&mut self, cx: &mut Cx<'_>) {
        let is_parallel = cx.users.registrar.as_ref().is_some_and(|r| r.policy().parallel);
        let together = if is_parallel { cx.env.config.calls.max_forks.max(1) } else { 1 };
        let Some(trying) = self.setup.stage.trying_mut() else { return cx.bug(NO_ATTEMPT) };
        let q = trying.contacts.last().map(|(_, c)| c.q);
        let mut numbers: SmallVec<u16, 4> = SmallVec::new();
        while numbers.len() < together
            && let Some((hop, contact)) = trying.contacts.pop_if(|(_, c)| Some(c.q) == q)
        {
            let attempt = Attempt { hop, contact: Some(contact), ..Attempt::default() };
            numbers.push(self.setup.search.add_attempt(trying, attempt));
        }
        // All attempts exist before the first is started. If some fail at once, only the last
        // failure moves on to the next contacts or target.
        for number in numbers {
            self.call_contact(cx, number);
        }
    }

    fn call_contact(&mut self, cx: &mut Cx<'_>, number: u16) {
        // The failure of another contact may have ended the call.
        let Some(attempt) = self.setup.attempt_mut(number) else { return };
        let Some(contact) = &attempt.contact else { return };
        let Some(push) = &contact.push else {
            let next_hop = next_hop(contact);
            return self.resolve(cx, number, next_hop);
        };
        let token = push.device.clone();
        self.wake(cx, number, token, Device::Sleeping);
    }

    /// The early dialog that an attempt shows until its phone rings.
    pub(super) fn stand_in(&self, cx: &mut Cx<'_>, number: u16) -> Option<Box<Leg>> {
        let attempt = self.setup.attempt(number)?;
        let mut leg = match attempt.leg.as_ref().or(attempt.stand_in.as_ref()) {
            Some(leg) => leg.clone(),
            None => self.new_leg(cx, number, nominal_target(cx, attempt.contact.as_ref()?)?)?,
        };
        leg.dialog.establish(STAND_IN_TAG.into(), Vec::new());
        Some(leg)
    }

    /// Lets an attempt wait until its phone is awake. It then gets the contact, or none (RFC 8599
    /// §5.6.2).
    fn wake(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        token: Box<str>,
        device: fn(Box<str>) -> Device,
    ) {
        let Some(stand_in) = self.stand_in(cx, number) else {
            return self.cancel_attempt(cx, number, 480);
        };
        let search = &self.setup.search;
        let Some(trying) = self.setup.stage.trying_mut() else { return cx.bug(NO_ATTEMPT) };
        // A device with several accounts may be called for each of them.
        let is_first = !trying.woken.contains(&token);
        let call = is_first.then(|| Box::new(wake_call(&stand_in)));
        trying.woken.push(token.clone());
        trying.owes_ringing = true;
        let Some(attempt) = trying.attempt_mut(number) else { return cx.bug(NO_ATTEMPT) };
        attempt.stand_in = Some(stand_in);
        // The round of a steering may end before the phone wakes.
        if let (None, Some(left)) = (&attempt.timer, search.steerings.time_left(cx.now)) {
            attempt.timer =
                Some(cx.arm(cx.now + left, self.account.key, CallTimer::Attempt(number)));
        }
        let hop = search.plan.targets.get(attempt.hop);
        let ask = hop.and_then(|hop| lookup_of(cx, &search.invite, &search.plan, hop).ok());
        let Some(ask) = ask else { return self.cancel_attempt(cx, number, 480) };
        let whom = ResolveFor::Attempt { call: self.account.key, attempt: number };
        // Always answered later, by the shard that owns the user.
        let _ = locate(cx, Locate { device: device(token), call, ..ask }, whom);
    }

    /// The push token of an attempt's phone, if the phone may be asleep although it can be sent to: a
    /// mobile system suspends an app without closing its connection.
    fn token_of_silent(&self, cx: &Cx<'_>, number: u16) -> Option<Box<str>> {
        cx.users.registrar.as_ref()?.policy().push.as_ref()?;
        let trying = self.setup.trying()?;
        let attempt = trying.attempt(number).filter(|attempt| !attempt.proceeding)?;
        let token = PushTarget::of(&attempt.contact.as_ref()?.uri)?.device;
        (!trying.woken.contains(&token)).then_some(token)
    }

    /// The time after which the phone of an attempt is woken if it stays silent.
    pub(super) fn silence_max(&self, cx: &Cx<'_>, number: u16) -> Option<Duration> {
        self.token_of_silent(cx, number).map(|_| SILENT_AFTER)
    }

    /// Wakes the phone of an attempt that has no response; `false` if no push notification can help.
    /// The INVITE stays in force, because the phone may still read it.
    pub(super) fn wake_silent(&mut self, cx: &mut Cx<'_>, number: u16) -> bool {
        let token = self.token_of_silent(cx, number);
        let Some(attempt) = self.setup.attempt_mut(number) else { return false };
        let Some(token) = token else { return attempt.is_waking && !attempt.proceeding };
        attempt.is_waking = true;
        self.wake(cx, number, token, Device::Silent);
        true
    }

    /// Cancels the INVITE to a silent phone. The attempt stays, and waits for the phone's contact.
    pub(super) fn give_up_invite(&mut self, cx: &mut Cx<'_>, number: u16) {
        let Some(attempt) = self.setup.attempt_mut(number) else { return };
        cx.cancel(attempt.client, Lines::default());
        attempt.forget(cx);
        let Attempt { hop, contact, stand_in, former, ring_until, .. } = std::mem::take(attempt);
        *attempt =
            Attempt { number, hop, contact, stand_in, former, ring_until, ..Attempt::default() };
    }
}

/// An address for the stand-in of a contact. Nothing is sent there, so a name is not resolved.
fn nominal_target(cx: &Cx<'_>, contact: &LocatedContact) -> Option<Target> {
    if let NextHop::Address(target) = next_hop(contact) {
        return Some(target);
    }
    let interface = cx.env.config.interfaces.get(usize::from(contact.interface().0))?;
    interface.listeners.first().map(|listener| Target::new(listener.transport, listener.local))
}

fn wake_call(leg: &Leg) -> WakeCall {
    let from = &leg.dialog.local;
    let caller = UriRef::parse(wire::uri_of(from)).map(|uri| Box::from(&*uri.user_decoded()));
    WakeCall {
        call_id: (*leg.dialog.call_id).into(),
        caller: caller.unwrap_or_default(),
        caller_name: wire::display_name_of(from).into(),
    }
}

impl Trying {
    fn has_permit(&self, at: usize) -> bool {
        self.permits.iter().any(|(hop, _)| *hop == at)
    }

    /// Whether the plan's target `at` has a permit under the limits of its trunk, or gets one now.
    fn admits(&mut self, cx: &Cx<'_>, plan: &Plan, at: usize, claims: &mut Claims) -> bool {
        if self.has_permit(at) {
            return true;
        }
        let hop = plan.targets.get(at);
        let permit = hop.and_then(|hop| cx.env.routing.admit_hop(cx.now, plan, hop, claims).ok());
        let Some(permit) = permit else { return false };
        self.permits.push((at, permit));
        true
    }
}
