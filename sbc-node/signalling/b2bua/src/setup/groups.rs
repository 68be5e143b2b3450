//! Calls to ring groups, queues and park slots, which the registrar knows as users without phones.
//!
//! A ring group forwards the call to each of its members (`redirect.rs`), so every one of them passes the
//! routes, the script, the limits and the tenant of the group. A queue or a slot lets the waiting room
//! answer (`shard/waiting_room.rs`); the service of queues goes on from there.

use super::redirect::diverting_uri;
use super::{loops, queue_entry, users};
use crate::call::{
    Contact, Diverted, Failure, Initiation, Member, Owner, QueueStay, Redirection, Search,
};
use crate::contract::AttemptCause;
use crate::env::{Cx, queue_plan};
use crate::inbound::originator::Originator;
use crate::inbound::permission::first_trunk;
use crate::parts::Dialer;
use crate::presence::uri_of;
use crate::queues::{
    Address, InheritedPosition, Queue, QueueEntry, QueueOutcome, QueuePlan, RingGroup, RingOrder,
};
use crate::registrar::is_public_number;
use crate::routing::{Claims, TrunkConfig};
use crate::service;
use crate::user_id::UserId;

impl Dialer<'_> {
    /// Serves the attempt that has looked up `called`. Returns `false` if that is an ordinary user.
    pub(super) fn reach_service(&mut self, cx: &mut Cx<'_>, number: u16, called: &UserId) -> bool {
        let Some(plan) = queue_plan(cx).filter(|plan| plan.serves(called.aor())).cloned() else {
            return false;
        };
        // A route or the script may have turned the number of a member into that of a group.
        if self.setup.search.redirections.member_ring.is_some() {
            self.attempt_failed(cx, number, 480, None);
        } else if self.reach_agent(cx, number, &plan) {
            // The queue has served this call already.
        } else if self.is_turned_away(cx, number, &[]) {
            // It forwards its calls or takes none, like any user.
        } else if let Some(group) = plan.group(called.aor()) {
            self.ring_group(cx, number, called, group);
        } else if let Some(queue) = plan.queue(called.aor()) {
            self.enter_queue(cx, number, called, queue);
        }
        true
    }

    /// Sends an INVITE that replaces the call between a queue's caller and its agent to that agent. Its sender
    /// knows only the queue's number. Returns `false` for any other INVITE.
    fn reach_agent(&mut self, cx: &mut Cx<'_>, number: u16, plan: &QueuePlan) -> bool {
        let offer = self.setup.replaced.as_ref().and_then(|replaced| replaced.offer.as_deref());
        let Some(offer) = offer.cloned() else { return false };
        // The dialled queue may have sent the caller on to another, so the offer says whose agent it is.
        let name = &UserId::new(&*offer.queue);
        let Some((agent, queue)) = offer.agent.as_ref().zip(plan.queue(name.aor())) else {
            return false;
        };
        let member = Member { ring: queue.ring, is_together: false };
        let contacts = Vec::from_iter(self.setup.search.member_of(cx, name, agent, member));
        self.account.facts.queued(offer);
        self.divert(cx, number, contacts, Failure::own(480, AttemptCause::Forwarded));
        true
    }

    fn ring_group(&mut self, cx: &mut Cx<'_>, number: u16, name: &UserId, group: &RingGroup) {
        let search = &self.setup.search;
        let mut members: Vec<&Address> = group.members.iter().collect();
        // Of members that ring together, the last stays in the limits and the fraud profile of the group.
        match group.order {
            RingOrder::All => members.sort_by_key(|member| is_outside(cx, member)),
            RingOrder::Listed => {}
            RingOrder::LongestIdle => members.sort_by_key(|member| {
                let idle = service::find(cx, |service| service.idle_since_ms(member));
                (is_outside(cx, member), idle.map_or(0, |(_, since_ms)| since_ms))
            }),
        }
        members
            .retain(|to| !loops::is_caller(cx, self.account.a, &search.invite, name, &uri_of(to)));
        let mut contacts = Vec::new();
        for to in members {
            let is_together = group.order == RingOrder::All && !contacts.is_empty();
            contacts.extend(search.member_of(
                cx,
                name,
                to,
                Member { ring: group.ring, is_together },
            ));
        }
        let fallback = group.fallback.as_ref();
        let initiation = Initiation::GroupFallback;
        contacts.extend(
            fallback
                .and_then(|to| search.contact_of(cx, initiation, name, uri_of(to), "no-answer")),
        );
        self.divert(cx, number, contacts, Failure::own(480, AttemptCause::Forwarded));
    }

    fn enter_queue(&mut self, cx: &mut Cx<'_>, number: u16, name: &UserId, queue: &Queue) {
        if queue.is_slot && !self.is_parked_in(cx, name) {
            return self.divert(cx, number, Vec::new(), Failure::own(404, AttemptCause::Offline));
        }
        let entry = |outcome| QueueEntry::new(name.into(), outcome);
        // The transferor was let in, and has waited for this position.
        if let Some(position) = self.inherited_position(name) {
            let entry = QueueEntry { inherited: Some(position), ..entry(QueueOutcome::Other) };
            return self.call_waiting_room(cx, number, name, entry);
        }
        let Some((_, outcome)) = service::find(cx, |it| it.turns_away(cx, name.aor())) else {
            return self.call_waiting_room(cx, number, name, entry(QueueOutcome::Other));
        };
        // The reason is that of the Diversion header for the queue's fallback (RFC 5806 §4).
        let (reason, failure) = if outcome == QueueOutcome::Full {
            ("user-busy", Failure::own(486, AttemptCause::Full(None)))
        } else if outcome == QueueOutcome::Closed {
            ("time-of-day", Failure::own(480, AttemptCause::Forwarded))
        } else {
            ("unavailable", Failure::own(480, AttemptCause::Forwarded))
        };
        self.account.facts.queued(entry(outcome));
        // The user that tries to park a call in a taken slot keeps the call.
        let fallback = if queue.is_slot { None } else { queue.fallback.as_ref() };
        let initiation = Initiation::GroupFallback;
        let contact = fallback
            .and_then(|to| self.setup.search.contact_of(cx, initiation, name, uri_of(to), reason));
        self.divert(cx, number, Vec::from_iter(contact), failure);
    }

    /// The position of the transferor's own call in this queue, if that waits on another node. On this node the
    /// two calls are joined instead (`calls/join.rs`).
    fn inherited_position(&self, name: &UserId) -> Option<InheritedPosition> {
        self.setup.referred.as_ref()?;
        let (queue, position) = self.setup.replaced.as_ref()?.waits_in.as_deref()?;
        (**queue == *name.aor()).then_some(*position)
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

/// Whether a member is a number in another network.
fn is_outside(cx: &Cx<'_>, member: &str) -> bool {
    let is_user = cx.env.config.registrar.as_ref().is_some_and(|own| own.users.knows(member));
    !is_user && is_public_number(member.rsplit_once('@').map_or(member, |(name, _)| name))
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
        if user.is_some_and(|user| !is_outside(cx, user.aor())) {
            plan.targets.retain(|hop| hop.trunk.config.users);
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
