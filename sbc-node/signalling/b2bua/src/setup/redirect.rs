//! 3xx responses to an INVITE, and where the call goes instead (RFC 3261 §8.1.3.4).
//!
//! ```text
//! 302 ─ Follow ─▶ its contacts, best first ─ all failed ─▶ what was left of the plan
//!     ├ Pass ───▶ the caller, with contacts at our address
//!     └ Refuse ─▶ a failed target
//! ```
//!
//! A phone behind a core registrar redirects a call of that core: the core gets the 302 and forwards the
//! call itself (RFC 3261 §16.7). It would challenge our call in the phone's name.
//!
//! Only configured destinations are followed: the peers and domains of trunks, for numbers that the
//! caller may call, and the result of routing for a number or user at one of our own names. A phone
//! that forwards a call counts as its caller: the routes, limits and fraud profile of its user
//! apply.

use std::cmp::Reverse;
use std::net::IpAddr;

use smallvec::SmallVec;

use super::clearance::{Cleared, target_uri, trunk_of};
use super::failure::keep_best;
use super::targets::Next;
use super::{loops, users};
use crate::call::{
    CallAccount, CalledUser, Contact, Diverted, Facts, Failure, Initiation, Leg, Member, Owner,
    Redirection, Redirections, Rest, Search,
};
use crate::contract::{AttemptCause, Billing, Refused};
use crate::env::{Cx, PendingAdmission, Refuse};
use crate::inbound::originator::public_number_of;
use crate::inbound::{permission, tenancy};
use crate::message::hide::{Crossing, Hosted};
use crate::message::refer_to;
use crate::net::{Host, Listener, Transport};
use crate::parts::Dialer;
use crate::presence::uri_of;
use crate::routing::{Claimed, Claims, CountedIn, Permit, Plan, Redirects, Trunk, called};
use crate::sip::value::FromValue;
use crate::sip::{Builder, HeaderName, Message, NameAddr, Scheme, UriRef, is_sips};
use crate::user_id::UserId;

/// Redirections followed in one call, so that two servers that point at each other do not loop.
const FOLLOWED_MAX: usize = 5;
/// Contacts tried of one redirection.
const CONTACTS_MAX: usize = 8;

impl Redirections {
    /// The redirections of a call requested by REFER: the transfer target is the only contact.
    pub(crate) fn referred(
        initiation: Initiation,
        uri: Box<str>,
        by: Owner,
        member: Option<Member>,
    ) -> Redirections {
        let contact = Contact::new(initiation, uri, by.trunk.clone(), Some(by));
        let contact = Contact { member, ..contact };
        Redirections {
            left: vec![Redirection::Contact(Box::new(contact))],
            ..Redirections::default()
        }
    }

    /// The redirections of a call that rang on another node, with the caller on leg `a`. If another user
    /// than the caller pays for it, that user has forwarded it.
    pub(crate) fn restored(cx: &Cx<'_>, billing: &Billing, a: &Leg) -> Redirections {
        let payer = billing.user.as_deref().map(UserId::new);
        let (Some(user), Some(trunk)) = (payer, permission::trunk_of_payer(cx, billing)) else {
            return Redirections::default();
        };
        if a.user.as_ref() == Some(&user) || billing.called_user.is_none() {
            return Redirections::default();
        }
        let number = public_number_of(cx, &user);
        let uri = target_uri(&user, number.as_deref().unwrap_or(user.name())).into();
        Redirections {
            followed: 1,
            diverted: SmallVec::from([Diverted {
                prepaid_trunk: None,
                uri,
                reason: "unknown".into(),
            }]),
            forwarder: Some(Owner::new(None, trunk.clone(), Some(user))),
            ..Redirections::default()
        }
    }

    /// Whether the next redirection is a contact, not the rest of a plan.
    pub(crate) fn lead_on(&self) -> bool {
        matches!(self.left.last(), Some(Redirection::Contact(_)))
    }

    /// Whether that contact is a member of a ring group.
    pub(super) fn leads_to_member(&self) -> bool {
        matches!(self.left.last(), Some(Redirection::Contact(next)) if next.member.is_some())
    }

    /// Whether that contact comes from a 3xx, a forwarding or a group, and not from the script.
    pub(super) fn is_diverting(&self) -> bool {
        matches!(self.left.last(), Some(Redirection::Contact(next)) if next.initiation != Initiation::Reroute)
    }

    /// The number of extra targets that the call may try: a target that redirects a call has not
    /// failed, so it does not count towards the limit. Neither do the members of ring groups.
    pub(crate) fn extra_targets(&self) -> usize {
        self.followed + self.members
    }

    /// Whether the call may be sent elsewhere once more. A member does not forward the calls of its group.
    pub(super) fn may_follow(&self) -> bool {
        self.followed < FOLLOWED_MAX && self.member_ring.is_none()
    }

    /// Drops all redirections.
    pub(crate) fn end(&mut self) {
        self.left.clear();
    }

    /// Whether the call has not been sent to this URI yet. Remembers it.
    fn is_new(&mut self, uri: UriRef<'_>) -> bool {
        let port = uri.port().unwrap_or(Transport::Udp.default_port());
        let host = uri.host().to_ascii_lowercase();
        let location = format!("{}@{host}:{port}", uri.user_decoded()).into();
        let new = !self.seen.contains(&location);
        if new {
            self.seen.push(location);
        }
        new
    }
}

impl Dialer<'_> {
    /// The INVITE of an attempt got a 3xx: remembers the contacts that the call may go to, or that the
    /// caller is the one to follow them. Returns the failure of the attempt.
    pub(super) fn redirected(
        &mut self,
        cx: &Cx<'_>,
        number: u16,
        status: u16,
        message: &Message,
    ) -> Failure {
        let Some(attempt) = self.setup.attempt(number) else {
            return Failure::answered(status, message);
        };
        // A caller of another tenant would call the contact in its own tenant, and at its own cost. The
        // forwarding of a prepaid party would cost it no credit.
        let is_confined = attempt.leg.as_ref().is_some_and(|leg| {
            leg.trunk.config.redirects == Redirects::Pass
                && (leg.trunk.config.is_prepaid
                    || tenancy::are_apart(cx, self.account.a.user.as_ref(), leg.user.as_ref()))
        });
        if self.setup.search.redirections.member_ring.is_some() {
            return Failure::answered(486, message);
        }
        // The phones of a user may ring by several trunks at once.
        let at = attempt.hop;
        let rang = !attempt.forks.is_empty();
        let hop = self.setup.search.plan.targets.get(at);
        let follows =
            is_confined || hop.is_some_and(|hop| hop.trunk.config.redirects == Redirects::Follow);
        // The party that answers a click-to-dial makes the second call, so it has to be the user itself.
        let followed = follows
            && matches!(status, 300..=302)
            && !self.setup.is_click_to_dial()
            && !self.setup.search.steerings.keep_redirects()
            && self.setup.search.follow(cx, &self.account, at, message, rang);
        if is_confined {
            return Failure { followed, ..Failure::answered(480, message) };
        }
        let passed = followed && self.setup.search.redirections.passed.is_some();
        Failure { followed, passed, ..Failure::answered(status, message) }
    }
}

impl Search {
    /// Follows the 3xx of the plan's target `at`. Returns whether the call goes on elsewhere.
    fn follow(
        &mut self,
        cx: &Cx<'_>,
        account: &CallAccount<'_>,
        at: usize,
        message: &Message,
        rang: bool,
    ) -> bool {
        let Some(hop) = self.plan.targets.get(at) else { return false };
        if !self.redirections.may_follow() {
            return false;
        }
        let trunk = hop.trunk.clone();
        let user = users::callee(cx, &self.invite, &self.plan, hop);
        let domain = user.as_ref().map(UserId::domain);
        if let Some(domain) = domain.filter(|domain| is_core_of(cx, &account.a.trunk, domain)) {
            self.redirections.passed = Some(domain.into());
            return true;
        }
        let diverting = diverting_uri(cx, &self.invite, user.as_ref());
        let forwarder = match &user {
            Some(_) => {
                Some(Owner::new(cx.env.config.registrar.as_ref(), trunk.clone(), user.clone()))
            }
            // If a server redirects a call that a phone has forwarded, the phone's user remains the
            // forwarder.
            None => self.redirections.forwarder.clone(),
        };
        let initiation =
            if user.is_some() { Initiation::PhoneRedirect } else { Initiation::ServerRedirect };
        let dialled = self.invite.request_uri().ok();
        if let Some(uri) = dialled {
            self.redirections.is_new(uri);
        }
        let mut contacts = Vec::new();
        for (_, uri) in contacts_of(message) {
            let Ok(parsed) = UriRef::parse(uri) else { continue };
            // A call to a `sips:` URI does not go on without TLS.
            let clear = self.invite.wants_tls() && !is_sips(uri);
            let known = is_ours(cx, &trunk, parsed) || trunk_of(cx, &trunk, parsed).is_some();
            let returns = user.as_ref().is_some_and(|user| {
                loops::returns(&self.invite, &diverting, uri)
                    || loops::is_caller(cx, account.a, &self.invite, user, uri)
            });
            if clear || !known || returns || !self.redirections.is_new(parsed) {
                continue;
            }
            let mut diverted = self.redirections.diverted.clone();
            // The same number at another address is not a diversion.
            if dialled.is_none_or(|uri| uri.user_decoded() != parsed.user_decoded()) {
                let uri = diverting.clone();
                let pays = user.is_none() && trunk.config.is_prepaid;
                let prepaid_trunk = pays.then(|| trunk.name().clone());
                diverted.push(Diverted {
                    prepaid_trunk,
                    uri,
                    reason: reason(message, rang).into(),
                });
            }
            let contact = Contact::new(initiation, uri.into(), trunk.clone(), forwarder.clone());
            contacts.push(Redirection::Contact(Box::new(Contact { diverted, ..contact })));
        }
        if contacts.is_empty() {
            return false;
        }
        self.try_first(account.facts, contacts);
        true
    }

    /// Sends the call where a registered user forwards it. Returns `false` if it was there already, or was
    /// redirected too often.
    pub(super) fn forward(
        &mut self,
        cx: &Cx<'_>,
        facts: &Facts,
        by: &CalledUser,
        to: &str,
        reason: &str,
    ) -> bool {
        let own = uri_of(by.user.aor());
        let uri = target_uri(&by.user, to);
        let (Ok(own), Ok(parsed)) = (UriRef::parse(&own), UriRef::parse(&uri)) else {
            return false;
        };
        self.redirections.is_new(own);
        let diverting = diverting_uri(cx, &self.invite, Some(&by.user));
        if !self.redirections.may_follow()
            || loops::returns(&self.invite, &diverting, &uri)
            || !self.redirections.is_new(parsed)
        {
            return false;
        }
        let mut diverted = self.redirections.diverted.clone();
        diverted.push(Diverted { prepaid_trunk: None, uri: diverting, reason: reason.into() });
        let config = cx.env.config.registrar.as_ref();
        let forwarder = Owner::new(config, by.trunk.clone(), Some(by.user.clone()));
        let contact =
            Contact::new(Initiation::Forward, uri.into(), by.trunk.clone(), Some(forwarder));
        let contact = Contact { diverted, ..contact };
        self.try_first(facts, vec![Redirection::Contact(Box::new(contact))]);
        true
    }

    /// Tries these contacts next, the best first, and then what is left of the plan.
    pub(super) fn try_first(&mut self, facts: &Facts, contacts: Vec<Redirection>) {
        self.redirections.followed += 1;
        if self.next_hop < self.plan.targets.len() {
            let invite = self.invite.clone();
            let plan = self.plan.clone();
            let next_hop = self.next_hop;
            let diverted = self.redirections.diverted.clone();
            let forwarder = self.redirections.forwarder.clone();
            let billing = facts.billing().clone();
            let rerouted_to = self.redirections.rerouted_to.clone();
            let rest = Rest { invite, plan, next_hop, diverted, forwarder, rerouted_to, billing };
            self.redirections.left.push(Redirection::Plan(Box::new(rest)));
            // The contacts come before the rest of the plan.
            self.next_hop = self.plan.targets.len();
        }
        self.redirections.left.extend(contacts.into_iter().rev());
    }

    /// Sends the call to the next contact that may be called, or back to the rest of a plan. `source`
    /// is the address of the caller.
    pub(super) fn take_redirection(
        &mut self,
        cx: &mut Cx<'_>,
        account: &mut CallAccount<'_>,
        source: IpAddr,
    ) -> Next {
        let mut refused = false;
        let mut why = None;
        while !self.ring_gathered() {
            let Some(redirection) = self.redirections.left.pop() else {
                if refused {
                    account.facts.redirection_refused(why);
                }
                return Next::None;
            };
            self.redirections.uncount(cx, account);
            let mut contact = match redirection {
                // A redirection to a forbidden destination is not a failed target, so the rest of
                // the plan is not tried.
                Redirection::Plan(_) if refused => continue,
                Redirection::Plan(rest) => {
                    self.go_back(cx, account, *rest);
                    return Next::Taken;
                }
                Redirection::Contact(contact) => contact,
            };
            let entered = match self.clear(cx, account, source, &mut contact) {
                Ok(Some(cleared)) => match self.claim(cx, account, &contact, &cleared) {
                    Claimed::Decided => self.enter(cx, account, &contact, cleared),
                    Claimed::Detour => {
                        self.redirections.left.push(Redirection::Contact(contact));
                        continue;
                    }
                    Claimed::Waits(request) => {
                        self.next_plan = Some(Box::new(cleared.plan));
                        self.redirections.left.push(Redirection::Contact(contact));
                        if !cx.may_wait_for_capacity() {
                            continue;
                        }
                        cx.wait_for_capacity(request, PendingAdmission::Contact(account.key));
                        return Next::Waits;
                    }
                },
                Ok(None) => {
                    self.redirections.left.push(Redirection::Contact(contact));
                    return Next::Waits;
                }
                Err(refuse) => Err(refuse),
            };
            let refuse = match entered {
                Ok(()) if contact.member.is_some() => {
                    self.gather_member(cx);
                    continue;
                }
                Ok(()) => return Next::Taken,
                Err(refuse) => refuse,
            };
            refused = true;
            self.claims = Claims::default();
            let cause = AttemptCause::full(refuse.about.limit.clone());
            keep_best(&mut self.failure, Failure::own(refuse.status, cause));
            why = grounds_of(refuse, &contact);
        }
        Next::Taken
    }

    /// Claims capacity for the call to a contact, in place of that for the number called so far.
    fn claim(
        &mut self,
        cx: &Cx<'_>,
        account: &mut CallAccount<'_>,
        contact: &Contact,
        Cleared { invite, plan, .. }: &Cleared,
    ) -> Claimed {
        if contact.member.is_none() || !self.steerings.hold_permits() {
            account.permits.iter_mut().for_each(Permit::leave_prefixes);
        }
        let mut caller = permission::forwarder(cx, contact.forwarder.as_ref(), plan);
        if parks(cx, contact, invite, plan) {
            caller.counted_in = CountedIn::Domain;
        }
        cx.env.routing.claim_call(cx.now, &caller, plan, &mut self.claims)
    }

    /// Makes the plan for a contact the call's plan. Limits, fraud profiles and CDR are then those
    /// of a call to the contact.
    fn enter(
        &mut self,
        cx: &mut Cx<'_>,
        account: &mut CallAccount<'_>,
        contact: &Contact,
        cleared: Cleared,
    ) -> Result<(), Refuse> {
        let Cleared { by, invite, plan, controlled_route } = cleared;
        let forwarder = contact.forwarder.as_ref().and_then(|by| by.user.as_ref());
        let sender = contact.fallback_of.as_ref().or(forwarder);
        if let Some(user) = sender
            && !contact.initiation.is_transfer()
        {
            // A call that goes on to its next contact counts once.
            self.redirections.forwarding = None;
            self.redirections.forwarding = loops::count(cx, user, &invite, &plan)?;
        }
        let mut caller = permission::forwarder(cx, contact.forwarder.as_ref(), &plan);
        let user = match caller.user {
            Some(user) => Some(user.to_ascii_lowercase().into()),
            // The trunk that has the number pays for its fallback.
            None if contact.fallback_of.is_some() => None,
            None => self.redirections.replace_fraud_entry(cx, account),
        };
        if parks(cx, contact, &invite, &plan) {
            caller.counted_in = CountedIn::Domain;
        }
        let charged = user.as_deref().unwrap_or(by.trunk().name());
        let (permit, fraud_entry) =
            permission::admit(cx, &caller, charged, &plan, &mut self.claims)?;
        if contact.initiation != Initiation::Reroute {
            account.facts.redirected(&plan, by.owner());
        }
        self.controlled_routes.extend(controlled_route);
        self.redirections.counted = (true, fraud_entry.is_some());
        account.permits.push(permit);
        account.fraud_entries.extend(fraud_entry);
        self.invite = invite;
        self.plan = plan;
        self.next_hop = 0;
        self.redirections.diverted = contact.diverted.clone();
        self.redirections.forwarder = contact.forwarder.clone();
        self.redirections.rerouted_to = contact.rerouted_to.clone();
        self.redirections.member_ring = contact.member.map(|member| member.ring);
        // A steering chooses its next step by the failure of this contact, and not by the 3xx that led here.
        if !self.steerings.frames.is_empty() {
            self.failure.take_if(|failure| failure.followed);
        }
        self.hold_for_round(contact);
        Ok(())
    }

    /// Goes back to the targets that were left when the call was redirected. The call was admitted
    /// for their number before, so no limit refuses it now.
    fn go_back(&mut self, cx: &mut Cx<'_>, account: &mut CallAccount<'_>, rest: Rest) {
        let Rest { invite, plan, next_hop, diverted, forwarder, rerouted_to, billing } = rest;
        let user: Option<Box<str>> = forwarder.as_ref().and_then(Owner::payer).map(Into::into);
        let charged = match &user {
            Some(user) => Some(user.clone()),
            None => self.redirections.replaced.take().map(|fraud_entry| fraud_entry.user),
        };
        let permit = permission::count(cx, user.as_deref(), plan.called());
        let fraud_entry =
            charged.and_then(|charged| permission::check_fraud(cx, &charged, &plan).ok().flatten());
        self.redirections.counted = (permit.is_some(), fraud_entry.is_some() && user.is_some());
        self.invite = invite;
        self.plan = plan;
        self.next_hop = next_hop;
        self.redirections.diverted = diverted;
        self.redirections.forwarder = forwarder;
        self.redirections.rerouted_to = rerouted_to;
        self.redirections.member_ring = None;
        account.facts.redirection_ended(billing);
        account.permits.extend(permit);
        account.fraud_entries.extend(fraud_entry);
    }
}

impl Redirections {
    /// Takes the caller's own call out of the fraud profiles, because a call of the same user to
    /// another number replaces it. Returns the user.
    fn replace_fraud_entry(
        &mut self,
        cx: &Cx<'_>,
        account: &mut CallAccount<'_>,
    ) -> Option<Box<str>> {
        let fraud_entry = account.fraud_entries.pop().inspect(|entry| entry.end(cx));
        self.replaced = self.replaced.take().or(fraud_entry);
        self.replaced.as_ref().map(|fraud_entry| fraud_entry.user.clone())
    }

    /// The last redirection has failed: gives back its permit and its fraud profile entry.
    pub(super) fn uncount(&mut self, cx: &Cx<'_>, account: &mut CallAccount<'_>) {
        self.forwarding = None;
        let (permit, fraud_entry) = std::mem::take(&mut self.counted);
        if permit {
            account.permits.pop();
        }
        if fraud_entry && let Some(entry) = account.fraud_entries.pop() {
            entry.end(cx);
        }
    }
}

/// Whether a transfer leads into a park slot and nowhere else. The call then does not count in the own limit of the
/// user that parks it, who could otherwise not dial the slot to take it back.
fn parks(cx: &Cx<'_>, contact: &Contact, invite: &Message, plan: &Plan) -> bool {
    let is_slot = |hop| {
        super::users::callee(cx, invite, plan, hop).is_some_and(|to| cx.is_park_slot(to.aor()))
    };
    contact.initiation.is_transfer() && plan.fallback.is_none() && plan.targets.iter().all(is_slot)
}

/// The refusal of a contact for the CDR. That of a transfer has the target as its dialled number already.
fn grounds_of(refuse: Refuse, contact: &Contact) -> Option<Refused> {
    let mut about = refuse.about;
    if !contact.initiation.is_transfer() {
        let named = UriRef::parse(&contact.uri).map_or("", called);
        about.notes.push(format!("sent on to {}", contact.rerouted_to.as_deref().unwrap_or(named)));
    }
    Some(Refused { cause: refuse.cause?, about })
}

/// Whether a trunk leads to the core registrar of a domain.
fn is_core_of(cx: &Cx<'_>, trunk: &Trunk, domain: &str) -> bool {
    let registrar = cx.users.registrar.as_ref();
    let upstream = registrar.and_then(|registrar| registrar.policy().upstream_of(domain));
    upstream.is_some_and(|upstream| upstream.trunk == trunk.config.name)
}

/// The contacts of a redirection, the best first.
pub(super) fn contacts_of(message: &Message) -> SmallVec<(Reverse<u16>, &str), 4> {
    let contact = |value| {
        let contact = NameAddr::from_value(value).ok()?;
        let q = contact.params.get("q").and_then(|q| q.trim().parse::<f32>().ok()).unwrap_or(1.0);
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "0 to 1000")]
        let q = (q.clamp(0.0, 1.0) * 1_000.0) as u16;
        // A peer may not choose headers of our new request.
        let uri = contact.uri_str.split('?').next()?;
        Some((Reverse(q), uri))
    };
    let mut contacts: SmallVec<_, _> =
        message.values(HeaderName::Contact).filter_map(contact).take(CONTACTS_MAX).collect();
    // The sort is stable: contacts of equal `q` keep their order.
    contacts.sort_by_key(|(q, _)| *q);
    contacts
}

/// The diversion reason as a token of RFC 5806: the target's own, or else our guess.
fn reason(message: &Message, rang: bool) -> &str {
    let said = message.values(HeaderName::Diversion).next();
    let said = said.and_then(|value| NameAddr::from_value(value).ok()?.params.get("reason"));
    let is_word = |word: &&str| {
        !word.is_empty() && word.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    };
    said.filter(is_word).unwrap_or(if rang { "deflection" } else { "unconditional" })
}

/// Whether a URI names one of our own addresses or domains, or has no host (`tel:`). Routing
/// decides where it leads.
pub(crate) fn is_ours(cx: &Cx<'_>, from: &Trunk, uri: UriRef<'_>) -> bool {
    if uri.scheme() == Scheme::Tel {
        return true;
    }
    let host = uri.host();
    let served = cx.users.registrar.as_ref().is_some_and(|r| r.policy().is_own_host(host));
    let listens = |at: &Listener| {
        let named = match &at.advertise_host {
            Host::Ip(ip) => uri.ip() == Some(*ip),
            Host::Name(name) => name.eq_ignore_ascii_case(host),
        };
        let port = uri.port().is_none_or(|p| p == at.advertise_port || p == at.local.port());
        port && (named || uri.ip() == Some(at.local.ip()))
    };
    uri.is_sip()
        && (served
            || [&from.config.from_domain, &from.config.dialect.contact_host]
                .into_iter()
                .flatten()
                .any(|own| own.eq_ignore_ascii_case(host))
            || cx.env.config.interfaces.iter().flat_map(|i| &i.listeners).any(listens))
}

/// The URI that Diversion names for a party. Carriers want to see a number of their customer.
pub(super) fn diverting_uri(cx: &Cx<'_>, invite: &Message, user: Option<&UserId>) -> Box<str> {
    let own = user.and_then(|user| Some(target_uri(user, &public_number_of(cx, user)?)));
    own.map_or_else(|| invite.request_uri_str().into(), Into::into)
}

/// Writes the contacts of a redirection that is passed on: the same users at our own address. A
/// call to them is routed like any other. Towards the core registrar of a phone, users of the
/// phone's `domain` keep that domain, because the core serves it itself.
pub(crate) fn contacts(
    cx: &Cx<'_>,
    out: &mut Builder,
    (status, message): (u16, &Message),
    at: &Listener,
    (from, domain): (&Trunk, Option<&str>),
    crossing: &Crossing<'_>,
) {
    if !(300..400).contains(&status) {
        return;
    }
    let domain = domain.map(|domain| Host::Name(domain.into()));
    for value in message.values(HeaderName::Contact) {
        let Ok(contact) = NameAddr::from_value(value) else { continue };
        let Ok(uri) = contact.uri() else { continue };
        let shown = match &domain {
            Some(host) if uri.is_sip() && is_ours(cx, from, uri) => {
                format!("<{}>", Hosted { uri, user: uri.user(), host })
            }
            Some(_) | None => refer_to::crossing(uri, crossing, at, None, ""),
        };
        match contact.params.get("q") {
            Some(q) => out.header(HeaderName::Contact, (&*shown, ";q=", q)),
            None => out.header(HeaderName::Contact, &*shown),
        };
    }
}
