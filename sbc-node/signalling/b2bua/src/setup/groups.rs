//! Calls to ring groups, queues and park slots, which the registrar knows as users without phones.
//!
//! The service of such an address chooses a [`Destination`], and this file sends the call there. Members are called
//! by forwarding (`redirect.rs`), so every one of them passes the routes, the script, the limits and the tenant of
//! the group. For a caller that waits, the waiting room answers (`shard/waiting_room.rs`).

use std::sync::Arc;

use super::redirect::diverting_uri;
use super::{loops, queue_entry, users};
use crate::call::{
    Contact, Diverted, Failure, Initiation, Member, Owner, QueueStay, Redirection, Search,
};
use crate::contract::{AttemptCause, QueueEntry};
use crate::env::Cx;
use crate::inbound::originator::Originator;
use crate::inbound::permission::first_trunk;
use crate::parts::Dialer;
use crate::presence::uri_of;
use crate::routing::{Claims, TrunkConfig};
use crate::service::{self, CallToService, Destination};
use crate::user_id::UserId;

impl Dialer<'_> {
    /// Serves the attempt that has looked up `called`. Returns `false` if that is an ordinary user.
    pub(super) fn reach_service(&mut self, cx: &mut Cx<'_>, number: u16, called: &UserId) -> bool {
        if !cx.is_service_address(called.aor()) {
            return false;
        }
        // A route or the script may have turned the number of a member into that of a group.
        if self.setup.search.redirections.member_ring.is_some() {
            self.attempt_failed(cx, number, 480, None);
            return true;
        }
        let call = CallToService {
            called,
            replaced: self.setup.replaced.as_ref(),
            is_referred: self.setup.referred.is_some(),
        };
        let Some((_, destination)) = service::find(cx, |it| it.destination(cx, call)) else {
            cx.bug("no service takes the calls to a service's address");
            self.attempt_failed(cx, number, 500, None);
            return true;
        };
        if !matches!(destination, Destination::Replace { .. }) {
            // The address may forward its calls or take none, like any user.
            if self.is_turned_away(cx, number, &[]) {
                return true;
            }
            if cx.is_park_slot(called.aor()) && !self.is_parked_in(cx, called) {
                self.divert(cx, number, Vec::new(), Failure::own(404, AttemptCause::Offline));
                return true;
            }
        }
        self.send_to_destination(cx, number, called, destination);
        true
    }

    fn send_to_destination(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        name: &UserId,
        to: Destination,
    ) {
        let forwarded = Failure::own(480, AttemptCause::Forwarded);
        match to {
            Destination::Replace { owner, to, target } => {
                let member = Member { ring: target.ring, is_together: false };
                let contact = self.setup.search.member_of(cx, &owner, &to, member);
                self.account.facts.queued(*target.entry);
                self.divert(cx, number, Vec::from_iter(contact), forwarded);
            }
            Destination::Ring { members, ring, is_together, fallback } => {
                let mut contacts =
                    self.members_to_ring(cx, name, &members, Member { ring, is_together });
                contacts.extend(self.setup.search.fallback_of(cx, name, fallback, "no-answer"));
                self.divert(cx, number, contacts, forwarded);
            }
            Destination::Wait(entry) => self.call_waiting_room(cx, number, name, *entry),
            Destination::Reject { entry, status, cause, fallback, reason } => {
                self.account.facts.queued(*entry);
                let contact = self.setup.search.fallback_of(cx, name, fallback, reason);
                self.divert(cx, number, Vec::from_iter(contact), Failure::own(status, cause));
            }
        }
    }

    /// The contacts of a group's members, without the caller itself and without those that have sent the call here.
    fn members_to_ring(
        &self,
        cx: &Cx<'_>,
        group: &UserId,
        members: &[Arc<str>],
        terms: Member,
    ) -> Vec<Contact> {
        let search = &self.setup.search;
        let mut contacts = Vec::new();
        for to in members {
            if loops::is_caller(cx, self.account.a, &search.invite, group, &uri_of(to)) {
                continue;
            }
            // `is_together` says that a member rings with the one before it, so the first never has it.
            let is_together = terms.is_together && !contacts.is_empty();
            contacts.extend(search.member_of(cx, group, to, Member { is_together, ..terms }));
        }
        contacts
    }

    /// Whether the call may enter a slot. Only a transfer to the slot itself parks a call, and no redirection
    /// behind it. A user that dials the slot picks its call up, or reserves it (`pickup.rs`).
    fn is_parked_in(&self, cx: &Cx<'_>, slot: &UserId) -> bool {
        let redirections = &self.setup.search.redirections;
        let reserves = matches!(self.setup.stay.as_deref(), Some(QueueStay::Reserves));
        if (!self.setup.is_transfer() && !reserves) || redirections.followed > 0 {
            return false;
        }
        let parker = redirections.forwarder.as_ref();
        Originator::of_call(cx, self.account.a, redirections, parker).may_park(cx, slot)
    }

    /// Gives an attempt the waiting room as its target, in place of the phones.
    fn call_waiting_room(
        &mut self,
        cx: &mut Cx<'_>,
        number: u16,
        name: &UserId,
        mut entry: QueueEntry,
    ) {
        let from = self.setup.referred.as_ref().map_or(&self.account.a.trunk, |it| &it.trunk);
        let brought = self.setup.stay.as_deref().map_or(&[][..], QueueStay::context);
        let context = queue_entry::context_of(self.setup.invite(), &from.config, brought);
        let room = cx.env.routing.table().trunk_of_leg(TrunkConfig::WAITING_ROOM).cloned();
        let at = self.setup.attempt(number).map(|attempt| attempt.hop);
        let hop = at.and_then(|at| self.setup.search.plan.targets.get_mut(at));
        let (Some(room), Some(hop)) = (room, hop) else {
            return self.attempt_failed(cx, number, 503, None);
        };
        // No header crosses from one tenant to another.
        if !hop.numbers.is_apart {
            entry.context = context;
        }
        self.account.facts.queued(entry);
        *hop = hop.by_trunk(&room);
        name.name().clone_into(&mut hop.numbers.ruri);
        let next_hop = hop.next_hop(false);
        if let Some(trying) = self.setup.trying_mut() {
            // A caller that waits takes no call of the phones' trunk.
            trying.permits.retain(|(hop, _)| Some(*hop) != at);
        }
        self.resolve(cx, number, next_hop);
    }

    /// Ends an attempt, and sends the call to these contacts in place of the route's further targets.
    fn divert(&mut self, cx: &mut Cx<'_>, number: u16, contacts: Vec<Contact>, failure: Failure) {
        let is_alone = self.setup.attempts().count() == 1;
        let search = &mut self.setup.search;
        let followed = is_alone && !contacts.is_empty() && search.redirections.may_follow();
        if is_alone {
            search.next_hop = search.plan.targets.len();
        }
        if followed {
            search.redirections.members += contacts.len();
            let contacts = contacts.into_iter().map(|it| Redirection::Contact(Box::new(it)));
            search.try_first(self.account.facts, contacts.collect());
        }
        self.end_attempt(cx, number, Failure { followed, ..failure });
    }
}

impl Search {
    /// The contact to which the group or queue `by` sends the call; `None` if it has come from there.
    pub(super) fn contact_of(
        &self,
        cx: &Cx<'_>,
        initiation: Initiation,
        by: &UserId,
        uri: String,
        reason: &str,
    ) -> Option<Contact> {
        let diverting = diverting_uri(cx, &self.invite, Some(by));
        if loops::returns(&self.invite, &diverting, &uri) {
            return None;
        }
        let mut diverted = self.redirections.diverted.clone();
        diverted.push(Diverted { prepaid_trunk: None, uri: diverting, reason: reason.into() });
        let trunk = first_trunk(cx)?.clone();
        let forwarder = Owner::new(None, trunk.clone(), Some(by.clone()));
        Some(Contact { diverted, ..Contact::new(initiation, uri.into(), trunk, Some(forwarder)) })
    }

    fn fallback_of(
        &self,
        cx: &Cx<'_>,
        by: &UserId,
        to: Option<Arc<str>>,
        reason: &str,
    ) -> Option<Contact> {
        self.contact_of(cx, Initiation::GroupFallback, by, uri_of(&to?), reason)
    }

    fn member_of(&self, cx: &Cx<'_>, by: &UserId, to: &str, member: Member) -> Option<Contact> {
        let contact = self.contact_of(cx, Initiation::Member, by, uri_of(to), "unconditional")?;
        Some(Contact { member: Some(member), ..contact })
    }

    /// Sets the plan of a member aside, until all that ring with it have theirs.
    pub(super) fn gather_member(&mut self, cx: &Cx<'_>) {
        let mut plan = std::mem::take(&mut self.plan);
        plan.fallback = None;
        // Voicemail behind the phones would answer for a member that is away.
        let first = plan.targets.first();
        let user = first.and_then(|hop| users::callee(cx, &self.invite, &plan, hop));
        if let (Some(user), Some(config)) = (user, &cx.env.config.registrar)
            && !config.is_outside_number(user.aor())
        {
            plan.targets.retain(|hop| hop.trunk.config.users);
        }
        if !self.steerings.frames.is_empty() {
            self.pin_callees(cx, &mut plan);
        }
        match &mut self.redirections.gathered {
            Some(gathered) => gathered.ring_with(plan),
            None => self.redirections.gathered = Some(Box::new(plan)),
        }
        self.claims = Claims::default();
        self.failure.take_if(|failure| failure.followed);
    }

    /// Makes the gathered members the targets, unless the next contact rings with them.
    pub(super) fn ring_gathered(&mut self) -> bool {
        let is_incomplete = match self.redirections.left.last() {
            Some(Redirection::Contact(next)) => next.member.is_some_and(|next| next.is_together),
            Some(Redirection::Plan(_)) | None => false,
        };
        let Some(plan) = self.redirections.gathered.take_if(|_| !is_incomplete) else {
            return false;
        };
        self.plan = *plan;
        self.next_hop = 0;
        true
    }
}
