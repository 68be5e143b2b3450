//! One round of a steering (`steering.rs`): turns its targets into contacts, and counts them in the user's limits.

use std::time::Duration;

use super::clearance::{names_emergency, readdressed};
use super::redirect::{diverting_uri, is_ours};
use super::{loops, users};
use crate::call::{
    CallAccount, Contact, Diverted, Initiation, Leg, Member, Redirection, Search, Setup,
    SteeredRound, SteeredSide, SteeringFrame, SteeringTarget,
};
use crate::consult::Decision;
use crate::contract::AttemptCause;
use crate::env::{Cx, Refuse};
use crate::inbound::originator::Originator;
use crate::parts::Dialer;
use crate::registrar::LocatedContact;
use crate::routing::{Permit, Plan};
use crate::script::Hook;
use crate::sip::UriRef;

/// The targets that all steerings of one call may name. The phones of a callee count as one.
const TARGETS_MAX: usize = 32;

/// The targets of a round, sorted by how they are called.
#[derive(Default)]
struct SortedTargets {
    contacts: Vec<Contact>,
    /// Contacts of the callee's own phones.
    phones: Vec<Box<str>>,
    /// The callee's own address stands for all of its phones.
    has_own_address: bool,
}

impl Dialer<'_> {
    pub(super) fn begin_round(
        &mut self,
        cx: &mut Cx<'_>,
        targets: Vec<SteeringTarget>,
        timeout: Option<Duration>,
        follows_redirects: bool,
    ) {
        let SortedTargets { mut contacts, phones, has_own_address } =
            self.setup.sort_targets(cx, self.account.a, targets);
        let search = &mut self.setup.search;
        let room = TARGETS_MAX.saturating_sub(search.steerings.targets);
        let Some(frame) = search.steerings.frames.last_mut().filter(|_| room > 0) else {
            return self.end_steering(cx, None);
        };
        let rings_phones = has_own_address || !phones.is_empty();
        contacts.truncate(room - usize::from(rings_phones));
        let count = contacts.len() + usize::from(rings_phones);
        // A round without targets counts too, which bounds the number of rounds.
        search.steerings.targets += count.max(1);
        search.redirections.members += count;
        frame.active.round = SteeredRound {
            until: timeout.and_then(|timeout| cx.now.checked_add(timeout)),
            keeps_redirects: !follows_redirects,
            phones: (rings_phones && !has_own_address).then_some(phones),
            ..SteeredRound::default()
        };
        search.invite = frame.origin.invite.clone();
        search.redirections.diverted = frame.origin.diverted.clone();
        search.redirections.forwarder = frame.origin.forwarder.clone();
        search.rung = None;
        self.account.facts.redirection_refused(None);
        // The CDR shows the round as it shows a ring group or a forwarding.
        if frame.active.side == SteeredSide::Callee && !contacts.is_empty() {
            if count > 1 {
                self.account.facts.group_called();
            } else {
                let trunk = frame.owner.trunk.name().clone();
                self.account.facts.target_skipped(trunk, 480, AttemptCause::Forwarded);
            }
        }
        if count > 1 {
            let ring = cx.env.config.calls.ring_timeout;
            for (index, contact) in contacts.iter_mut().enumerate() {
                contact.member = Some(Member { ring, is_together: rings_phones || index > 0 });
            }
        }
        if rings_phones && contacts.is_empty() {
            // The return to the plan counts the call for its number again.
            self.account.permits.iter_mut().for_each(Permit::leave_prefixes);
            search.redirections.left.push(Redirection::Plan(Box::new(frame.origin.clone())));
        } else if rings_phones {
            let mut plan = frame.origin.plan.clone();
            search.pin_callees(cx, &mut plan);
            search.redirections.gathered = Some(Box::new(plan));
        }
        let contacts = contacts.into_iter().rev().map(|it| Redirection::Contact(Box::new(it)));
        search.redirections.left.extend(contacts);
        self.try_redirection(cx);
    }
}

impl Setup {
    /// The user of a steering, as the party that calls its targets. `a` is the leg of the caller.
    pub(super) fn originator_of(&self, cx: &Cx<'_>, a: &Leg, frame: &SteeringFrame) -> Originator {
        let forwarder = (frame.active.side == SteeredSide::Callee).then_some(&frame.owner);
        Originator::of_call(cx, a, &self.search.redirections, forwarder)
    }

    /// Leaves out emergency numbers, and the targets at which the call has been already.
    fn sort_targets(
        &self,
        cx: &mut Cx<'_>,
        a: &Leg,
        targets: Vec<SteeringTarget>,
    ) -> SortedTargets {
        let mut sorted = SortedTargets::default();
        let Some(frame) = self.search.steerings.frames.last() else { return sorted };
        let SteeringFrame { active, owner, origin, .. } = frame;
        let contact = |how, uri| Contact::new(how, uri, owner.trunk.clone(), Some(owner.clone()));
        let by = self.originator_of(cx, a, frame);
        for SteeringTarget { uri, .. } in targets {
            if frame.is_emergency(cx, &by, &uri) {
                continue;
            }
            if active.side == SteeredSide::Caller {
                sorted.contacts.push(contact(Initiation::Dial, uri));
                continue;
            }
            let diverting = diverting_uri(cx, &origin.invite, Some(&active.user));
            if let Some(phone) = frame.phone_at(&uri) {
                sorted.phones.push(phone.into());
            } else if frame.is_own_address(cx, &uri) {
                sorted.has_own_address = true;
            } else if !loops::returns(&origin.invite, &diverting, &uri)
                && !frame.is_caller(cx, a, &uri)
            {
                let mut diverted = origin.diverted.clone();
                let reason = active.reason.into();
                diverted.push(Diverted { prepaid_trunk: None, uri: diverting, reason });
                sorted.contacts.push(Contact { diverted, ..contact(Initiation::Forward, uri) });
            }
        }
        // Credit is reserved for one number: the last of those that ring together.
        if owner.trunk.config.is_prepaid && sorted.contacts.len() > 1 {
            // The operator's script may send any of them to another network.
            let is_scripted = cx.env.script.as_ref().is_some_and(|it| it.has(Hook::Request));
            let leaves = |plan: Plan| !plan.targets.iter().all(|hop| hop.trunk.config.users);
            let is_charged = |contact: &mut Contact| {
                is_scripted || frame.route(cx, &by, &contact.uri).is_ok_and(leaves)
            };
            let charged: Vec<Contact> = sorted.contacts.extract_if(.., is_charged).collect();
            sorted.contacts.extend(charged.into_iter().next());
        }
        sorted
    }
}

impl SteeringFrame {
    /// Asks the routes about a target, without calling it.
    pub(super) fn route(
        &self,
        cx: &mut Cx<'_>,
        by: &Originator,
        uri: &str,
    ) -> Result<Plan, Refuse> {
        let invite = readdressed(cx, by, &self.origin.invite, uri)?;
        let query = by.query(cx, &invite)?;
        by.route(cx, Initiation::Forward, &query, &Decision::None)
    }

    /// Only a person may decide to call an emergency number.
    pub(super) fn is_emergency(&self, cx: &Cx<'_>, by: &Originator, uri: &str) -> bool {
        UriRef::parse(uri).is_ok_and(|uri| names_emergency(cx, by, &self.origin.invite, uri))
    }

    /// The contact of the callee's phone that a URI names.
    pub(super) fn phone_at(&self, uri: &str) -> Option<&str> {
        let uri = UriRef::parse(uri).ok()?;
        let mut contacts = self.active.phones.iter().map(|phone| &*phone.uri);
        contacts.find(|contact| UriRef::parse(contact).is_ok_and(|it| it.is_equivalent(&uri)))
    }

    /// The registrar takes any host for its own, but the same name at another host is somebody else.
    fn is_local(&self, cx: &Cx<'_>, uri: &str) -> bool {
        UriRef::parse(uri).is_ok_and(|uri| is_ours(cx, &self.owner.trunk, uri))
    }

    pub(super) fn is_own_address(&self, cx: &Cx<'_>, uri: &str) -> bool {
        self.is_local(cx, uri) && loops::is_user(cx, &self.active.user, &self.active.user, uri)
    }

    fn is_caller(&self, cx: &Cx<'_>, a: &Leg, uri: &str) -> bool {
        (a.user.is_none() || self.is_local(cx, uri))
            && loops::is_caller(cx, a, &self.origin.invite, &self.active.user, uri)
    }
}

impl SteeredRound {
    /// Keeps the phones that the round names, and lets them ring together.
    pub(super) fn select_phones(&self, found: &mut Vec<LocatedContact>) {
        let Some(wanted) = &self.phones else { return };
        found.retain(|contact| wanted.contains(&contact.uri));
        found.iter_mut().for_each(|contact| contact.q = 1_000);
    }
}

impl Search {
    /// Fixes the users that a plan calls, before it is joined with plans for other Request-URIs and tenants.
    pub(super) fn pin_callees(&self, cx: &Cx<'_>, plan: &mut Plan) {
        let callees = plan.targets.iter().map(|hop| users::callee(cx, &self.invite, plan, hop));
        let callees: Vec<_> = callees.collect();
        for (hop, callee) in plan.targets.iter_mut().zip(callees) {
            hop.callee = callee;
        }
        plan.targets.retain(|hop| hop.callee.is_some() || !hop.trunk.config.users);
    }

    /// The next contact normally takes over the permit of this one. Two kinds of a round's own contacts keep theirs:
    /// one in another network that rings with others, and a caller's call to a user, who may forward it.
    pub(super) fn hold_for_round(&mut self, contact: &Contact) {
        let Some(SteeringFrame { active, .. }) = self.steerings.frames.last_mut() else { return };
        if contact.forwarder.as_ref().and_then(|by| by.user.as_ref()) != Some(&active.user) {
            return;
        }
        if contact.initiation == Initiation::Dial {
            active.dialled = Some(self.invite.clone());
        }
        let is_internal = self.plan.targets.iter().all(|hop| hop.trunk.config.users);
        let keeps_permit = match (contact.initiation, contact.member) {
            (Initiation::Dial | Initiation::Forward, Some(_)) => !is_internal,
            (Initiation::Dial, None) => {
                self.plan.targets.first().is_some_and(|hop| hop.trunk.config.users)
            }
            (_, _) => false,
        };
        if keeps_permit {
            let (permit, fraud_entry) = std::mem::take(&mut self.redirections.counted);
            active.round.held_permits += usize::from(permit);
            active.round.held_fraud_entries += usize::from(fraud_entry);
        }
    }

    /// Ends the round of the innermost steering: drops its targets, and gives back all that they have counted.
    pub(super) fn release_round(&mut self, cx: &Cx<'_>, account: &mut CallAccount<'_>) {
        self.redirections.uncount(cx, account);
        self.redirections.left.clear();
        self.redirections.gathered = None;
        self.redirections.member_ring = None;
        self.next_hop = self.plan.targets.len();
        self.plan.fallback = None;
        let Some(frame) = self.steerings.frames.last_mut() else { return };
        let round = std::mem::take(&mut frame.active.round);
        account.permits.truncate(account.permits.len().saturating_sub(round.held_permits));
        for _ in 0..round.held_fraud_entries {
            if let Some(entry) = account.fraud_entries.pop() {
                entry.end(cx);
            }
        }
    }
}
