//! A new INVITE on its way to become a call.
//!
//! ```text
//! received ─ rules ─ numbers ─ blocked callers ─▶ services ─▶ screening ─▶ on_request ─▶ route ─▶ application ─▶ limits ─▶ call
//! ```
//!
//! Services, look-ups of the script and applications answer later. Meanwhile the candidate waits here;
//! its caller has got 100 Trying and may cancel. Emergency calls wait for nobody.

use super::announce::announcement;
use super::invite::{self, Accepted, ConsultingCall, NewCall, NotYet, Treatment};
use super::{blocked, codes, pickup, replacing, screening, signature, users, verstat};
use crate::consult::{Decision, Findings, Reply, ServiceQuery, Subject};
use crate::env::{
    Candidate, Cx, InboundRequest, PendingAdmission, PickupStage, Refuse, Waiter, internal_call_id,
    new_call_id,
};
use crate::inbound::originator::Originator;
use crate::inbound::{refusal, tenancy};
use crate::message::{body, dialect, numbers};
use crate::net::INTERNAL;
use crate::routing::{Claims, Field, RejectCause};
use crate::rules::{Draft, Name, Part};
use crate::script::{Hook, HookResult, Scene, Vars};
use crate::service::{self, IncomingInvite, Rejection};
use crate::sip::{HeaderName, Message, UriRef};
use crate::view::CallViews;

/// The steps of a candidate return `None` if it was refused or waits. `calls` is the number of the
/// shard's calls.
impl Candidate {
    /// An INVITE outside any dialog.
    pub(crate) fn received(
        cx: &mut Cx<'_>,
        mut request: InboundRequest,
        consulting_call: Option<Box<ConsultingCall>>,
        calls: &impl CallViews,
    ) -> Option<NewCall> {
        let sender = match users::sender(cx, &request.incoming()) {
            Ok(sender) => sender,
            Err(refuse) => {
                refusal::refuse_call(cx, &request.incoming(), &refuse);
                return None;
            }
        };
        let received = request.message.clone();
        verstat::distrust(cx, &sender.trunk, &mut request.message);
        cx.apply_inbound_rules(&sender.trunk, &mut request.message);
        // An emergency number admits a locked user, and a phone that is known only by its host. So neither a
        // header nor a speed dial may replace that number by another.
        let is_phones_emergency = sender.trunk.config.users
            && cx.env.routing.table().is_emergency_invite(&sender.trunk, &received);
        if !is_phones_emergency {
            dialect::read_dialled(&mut request.message, &sender.trunk.config);
            if let Some(user) = &sender.user {
                expand(cx, user, &mut request.message);
            }
        }
        let originator = Originator::of_sender(&sender, &request.message, None);
        tenancy::name_tenant(cx, &originator, &mut request.message);
        let named = request.message.clone();
        let asserted = sender.asserted(&named);
        let emergency = cx.env.routing.table().is_emergency_invite(&sender.trunk, &named);
        numbers::internationalise(&mut request.message, &sender.trunk.config, Field::ALL);
        let id = match request.flow.local == INTERNAL {
            true => internal_call_id(cx.ids().hints(), received.call_id().unwrap_or_default()),
            false => new_call_id(cx),
        };
        let mut candidate = Box::new(Candidate {
            id,
            request,
            received,
            named,
            sender,
            asserted,
            emergency,
            findings: Findings::default(),
            screened_by: None,
            screened_as: None,
            decision: Decision::None,
            vars: Vars::new(),
            fields: Vars::new(),
            controlled_route: None,
            redirect: None,
            claims: Claims::default(),
            routed: None,
            pickup: None,
            steering: None,
        });
        if let Some(consulting_call) = consulting_call {
            return candidate.start_consultation(cx, consulting_call, calls.len());
        }
        if let Err(refuse) = replacing::address_user(cx, calls, &mut candidate) {
            return candidate.refused(cx, refuse);
        }
        if let Err(refuse) = blocked::check(cx, &candidate)
            && !emergency
        {
            return candidate.refuse_audibly(cx, refuse, calls.len());
        }
        let invite = IncomingInvite(&candidate);
        match service::find_of_calls(cx, None, |service, cx| service.pickup(cx, invite)) {
            Some((_, Ok(query))) => return pickup::begin(cx, calls, candidate, query),
            Some((_, Err(Rejection(status, reason)))) => {
                return candidate.refused(cx, Refuse::new(status, reason));
            }
            None => {}
        }
        if let Some(query) = pickup::query(cx, calls, &candidate) {
            return pickup::begin(cx, calls, candidate, query);
        }
        if let Some(code) = codes::dialled(cx, &candidate) {
            return codes::carry_out(cx, candidate, &code, calls.len());
        }
        candidate.screen(cx, calls.len())
    }

    /// Passes the INVITE to the services, the screening rules and the script, if there are any.
    pub(super) fn screen(self: Box<Self>, cx: &mut Cx<'_>, calls: usize) -> Option<NewCall> {
        let lookups = screening::lookups(cx, &self);
        let screened =
            cx.env.config.consulting.screens(self.sender.trunk.name()) || !lookups.is_empty();
        let scripted = cx.env.script.as_ref().is_some_and(|script| script.has(Hook::Request));
        if !screened && !scripted {
            return self.apply_screening(cx, calls);
        }
        // Services are not asked about a call that is refused anyway.
        if let Err(refuse) = invite::check_before_routing(cx, &self, calls) {
            return self.refused(cx, refuse);
        }
        // The rules need the services' answers also for a call whose priority does not exempt it.
        if !screened || (self.emergency && !screening::covers(cx, &self)) {
            return self.apply_screening(cx, calls);
        }
        let query = ServiceQuery::Screen(Subject { lookups, ..self.subject() });
        self.wait(cx, query, None)?.apply_screening(cx, calls)
    }

    fn apply_screening(mut self: Box<Self>, cx: &mut Cx<'_>, calls: usize) -> Option<NewCall> {
        if let Err(refuse) = screening::apply(cx, &mut self) {
            return self.refuse_audibly(cx, refuse, calls);
        }
        // The targets of a steered call pass the script and the routes one by one.
        self.steering = self.find_steering(cx);
        if self.steering.is_some() { self.admit(cx, calls) } else { self.run_script(cx, calls) }
    }

    /// Takes the answer of a service, or with `ticket` that to a look-up of the script.
    pub(crate) fn answered(
        mut self: Box<Self>,
        cx: &mut Cx<'_>,
        ticket: Option<u64>,
        reply: Reply,
        calls: usize,
    ) -> Option<NewCall> {
        match (reply, ticket) {
            (Reply::Screened(findings), _) => {
                if let Some((status, reason)) = findings.identity.as_ref().and_then(|i| i.refusal) {
                    let cause = Some(RejectCause::Identity);
                    self.findings = findings;
                    return self.refused(cx, Refuse { cause, ..Refuse::new(status, reason) });
                }
                self.learn(cx, findings);
                self.apply_screening(cx, calls)
            }
            (Reply::Controlled(decision), _) => {
                self.decide(decision);
                self.admit(cx, calls)
            }
            (Reply::Found(found), Some(ticket)) => {
                let Some(script) = &mut cx.env.script else { return self.admit(cx, calls) };
                let result = script.resume(ticket, found);
                self.scripted(cx, result, calls)
            }
            (Reply::Found(_), None)
            | (Reply::Pushed(_) | Reply::Credited(_) | Reply::Line(_) | Reply::Chat(_), _) => None,
        }
    }

    fn run_script(self: Box<Self>, cx: &mut Cx<'_>, calls: usize) -> Option<NewCall> {
        let script = cx.env.script.as_mut().filter(|script| script.has(Hook::Request));
        let Some(script) = script else { return self.admit(cx, calls) };
        let scene = Scene {
            user: self.sender.user.clone(),
            findings: self.findings.clone(),
            ..Scene::new(Draft::renaming(&self.request.message), self.sender.trunk.name())
        };
        let result = script.run(Hook::Request, scene);
        self.scripted(cx, result, calls)
    }

    fn scripted(
        mut self: Box<Self>,
        cx: &mut Cx<'_>,
        result: HookResult,
        calls: usize,
    ) -> Option<NewCall> {
        match result {
            HookResult::Done(scene, decision) => {
                if let Some(changed) = scene.draft.changed() {
                    let changed = signature::without_outdated(&self.request.message, changed);
                    self.rename(changed);
                }
                self.vars = scene.vars;
                self.fields = scene.fields;
                self.decide(decision);
                self.admit(cx, calls)
            }
            HookResult::Waits(ticket, look_up) => {
                let candidate = self.wait(cx, ServiceQuery::LookUp(look_up), Some(ticket))?;
                let script = cx.env.script.as_mut()?;
                let result = script.resume(ticket, Err("too many look-ups wait".into()));
                candidate.scripted(cx, result, calls)
            }
            HookResult::Failed(None) => self.admit(cx, calls),
            HookResult::Failed(Some(_)) if self.emergency => self.admit(cx, calls),
            HookResult::Failed(Some(status)) => {
                let cause = Some(RejectCause::Script);
                self.refused(cx, Refuse { cause, ..Refuse::new(status, "") })
            }
        }
    }

    /// Accepts the call if routing and limits allow it.
    pub(crate) fn admit(mut self: Box<Self>, cx: &mut Cx<'_>, calls: usize) -> Option<NewCall> {
        loop {
            match invite::accept(cx, &mut self, calls) {
                Ok(accepted) if self.is_pickup() => {
                    // The call that is picked up counts the picker from now on.
                    accepted.drop_it(cx);
                    pickup::claim(cx, self);
                    return None;
                }
                Ok(accepted) => {
                    pickup::address_anonymous_caller(cx, &mut self);
                    return Some(NewCall { candidate: self, accepted, service: Treatment::Dial });
                }
                Err(NotYet::Refused(refuse)) => return self.refuse_audibly(cx, refuse, calls),
                Err(NotYet::Capacity(request)) if cx.may_wait_for_capacity() => {
                    cx.wait_for_capacity(request, PendingAdmission::Invite(self));
                    return None;
                }
                Err(NotYet::Capacity(_)) => {}
                Err(NotYet::Control { application, route, redirect }) => {
                    self.redirect = redirect;
                    self.controlled_route = Some(route.clone());
                    let subject = self.subject();
                    self =
                        self.wait(cx, ServiceQuery::Control { application, subject, route }, None)?;
                }
            }
        }
    }

    /// Queries an external service, and waits for it. Returns the candidate if too many wait already.
    fn wait(
        self: Box<Self>,
        cx: &mut Cx<'_>,
        query: ServiceQuery,
        ticket: Option<u64>,
    ) -> Option<Box<Self>> {
        match cx.ask(query, Waiter::Candidate { candidate: self, ticket }) {
            Err(Waiter::Candidate { candidate, .. }) => Some(candidate),
            Ok(()) | Err(_) => None,
        }
    }

    /// Refuses a call that routing does not accept. If there is an announcement for it, the caller
    /// hears that first, as a call that counts for the limits of its trunk.
    pub(crate) fn refuse_audibly(
        mut self: Box<Self>,
        cx: &mut Cx<'_>,
        why: Refuse,
        calls: usize,
    ) -> Option<NewCall> {
        let trunk = &self.sender.trunk;
        let is_audible = announcement(cx, trunk, invite::route_of(&why), why.status).is_some()
            && !why.silent
            && why.headers.is_empty()
            && !why.cause.is_some_and(RejectCause::is_of_guard)
            && body::sdp(&self.request.message).is_some()
            && invite::check(cx, &self, calls).is_ok();
        if !is_audible {
            return self.refused(cx, why);
        }
        while let Some(request) =
            cx.env.routing.claim_source(cx.now, &self.sender.trunk, &mut self.claims)
        {
            if cx.may_wait_for_capacity() {
                cx.wait_for_capacity(request, PendingAdmission::Announcement(self, Box::new(why)));
                return None;
            }
        }
        let admitted = cx.env.routing.admit_source(cx.now, &self.sender.trunk, &mut self.claims);
        let Ok(permit) = admitted else { return self.refused(cx, why) };
        let accepted = Accepted::unrouted(&self, permit);
        Some(NewCall { candidate: self, accepted, service: Treatment::Announce(Box::new(why)) })
    }

    /// The last step of a candidate that is refused.
    pub(super) fn refused(&self, cx: &mut Cx<'_>, refuse: Refuse) -> Option<NewCall> {
        self.refuse(cx, refuse);
        None
    }
}

/// Replaces a user's speed dial code by the full number.
fn expand(cx: &Cx<'_>, user: &str, message: &mut Message) {
    let dials = cx.env.config.registrar.as_ref().map(|config| &config.policy.speed_dials);
    let Some(dials) = dials.filter(|dials| !dials.is_empty()) else { return };
    let mut draft = Draft::renaming(message);
    let dialled = Name::RequestUri.part(Part::User, &draft).into_owned();
    if cx.env.routing.table().is_emergency(&dialled) {
        return;
    }
    if let Some(number) = dials.number(user, &dialled)
        && draft.set_user(Name::RequestUri, number).is_ok()
        && let Some(changed) = draft.changed()
    {
        *message = changed;
    }
}

impl Candidate {
    /// Whether the INVITE joins a call that rings, instead of becoming one.
    fn is_pickup(&self) -> bool {
        self.pickup.as_ref().is_some_and(|pickup| matches!(pickup.stage, PickupStage::Found(..)))
    }

    pub(crate) fn originator(&self) -> Originator {
        Originator::of_sender(&self.sender, &self.named, self.asserted.clone())
    }

    /// Takes the INVITE from the script. Numbers that the script has written are translated like those
    /// of the caller.
    fn rename(&mut self, mut changed: Message) {
        let renamed = numbers::renamed(&self.request.message, &changed);
        if renamed.contains(&Field::From) {
            self.asserted = self.sender.asserted(&changed);
        }
        // The look-up of portability was about the number before.
        if renamed.contains(&Field::RequestUri) {
            self.findings.routing_number = None;
            self.findings.is_portability_known = false;
        }
        numbers::internationalise(&mut changed, &self.sender.trunk.config, &renamed);
        self.request.message = changed;
    }

    pub(crate) fn refuse(&self, cx: &mut Cx<'_>, refuse: Refuse) {
        let sender = refuse.sender.or_else(|| Some(Box::new(self.sender.clone())));
        let received = InboundRequest { message: self.received.clone(), ..self.request };
        let call = Some(self.id);
        let fields = self.fields.clone();
        let refuse = Refuse { sender, call, fields, identity: self.cdr_identity(), ..refuse };
        refusal::refuse_call(cx, &received.incoming(), &refuse);
        service::each_of_calls(cx, |service, cx| service.invite_rejected(cx, IncomingInvite(self)));
    }

    fn decide(&mut self, decision: Decision) {
        if let Decision::Redirect(_, with) = &decision {
            self.redirect = Some(*with);
        }
        if decision != Decision::None {
            self.decision = decision;
        }
    }

    /// Writes what services have found out into the INVITE. The caller's name and the routing number
    /// then reach routes, the script and the other side like those that the caller sends.
    fn learn(&mut self, cx: &Cx<'_>, findings: Findings) {
        let mut draft = Draft::renaming(&self.request.message);
        let host = |uri: &str| UriRef::parse(uri).map_or("", |uri| uri.host()).to_owned();
        // The URI is used only if its domain has a route. Otherwise the call is routed by its
        // number.
        if let Some(uri) = &findings.uri
            && cx.env.routing.table().has_domain(&host(uri))
        {
            let _ = draft.set_request_uri(uri);
        }
        if let Some(name) = &findings.caller_name {
            // An INVITE without a readable From was refused before.
            let _ = draft.set_display(Name::From, name);
        }
        if let Some(number) = &findings.routing_number {
            let called = Name::RequestUri.part(Part::User, &draft);
            let called = called.split(';').next().unwrap_or("");
            let ported = format!("{called};rn={number};npdi");
            let _ = draft.set_user(Name::RequestUri, &ported);
        }
        if let Some(identity) = &findings.identity {
            verstat::write(&mut draft, identity);
        }
        if let Some(changed) = draft.changed() {
            self.request.message = changed;
        }
        self.findings = findings;
    }

    fn subject(&self) -> Subject {
        let trunk = self.sender.trunk.name().clone();
        let source = self.request.flow.remote.ip();
        Subject {
            user: self.sender.user.clone(),
            identities: self.received.lines(HeaderName::Identity).map(Box::from).collect(),
            ..Subject::of(self.id, trunk, source, &self.request.message)
        }
    }
}
