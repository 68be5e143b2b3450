//! A new INVITE on its way to become a call.
//!
//! ```text
//! received ─ rules ─ numbers ─▶ services ─▶ on_request ─▶ route ─▶ application ─▶ limits ─▶ call
//! ```
//!
//! Services, look-ups of the script and applications answer later. Meanwhile the candidate waits here;
//! its caller has got 100 Trying and may cancel. Emergency calls wait for nobody.

use super::invite::{self, NotYet};
use super::verstat;
use super::{clearance, codes};
use crate::b2bua::admission::wait_for_capacity;
use crate::b2bua::calls::Calls;
use crate::b2bua::env::{Candidate, Cx, InboundRequest, PendingAdmission, Refuse, new_call_id};
use crate::b2bua::inbound::originator::Originator;
use crate::b2bua::inbound::tenancy;
use crate::b2bua::users;
use crate::b2bua::{emergency, numbers};
use crate::b2bua::{refusal, user_lookup};
use crate::consult::{Decision, Findings, Question, Reply, Subject};
use crate::contract::{Output, ResolveId};
use crate::routing::{Field, RejectCause, is_emergency_service};
use crate::rules::{Draft, Name, Part};
use crate::script::{Hook, HookResult, Scene, Vars};
use crate::sip::{HeaderName, Message, UriRef};
use crate::transaction::ServerId;

impl Calls {
    /// An INVITE outside any dialog.
    pub(crate) fn invite(&mut self, cx: &mut Cx<'_>, mut request: InboundRequest) {
        let sender = match users::sender(cx, &request.incoming()) {
            Ok(sender) => sender,
            Err(refuse) => return refusal::refuse_call(cx, &request.incoming(), &refuse),
        };
        let received = request.message.clone();
        verstat::distrust(cx, &sender.trunk, &mut request.message);
        let rules = cx.apply_inbound_rules(&sender.trunk, &mut request.message);
        if let Some(user) = &sender.user {
            expand(cx, user, &mut request.message);
        }
        let originator = Originator::of_sender(&sender, &request.message, None);
        tenancy::name_tenant(cx, &originator, &mut request.message);
        let named = request.message.clone();
        let asserted = sender.asserted(&named);
        let emergency = is_emergency(cx, &named);
        numbers::internationalise(&mut request.message, &sender.trunk.config, Field::ALL);
        let candidate = Box::new(Candidate {
            id: new_call_id(cx),
            request,
            received,
            named,
            sender,
            asserted,
            emergency,
            rules,
            findings: Findings::default(),
            decision: Decision::None,
            vars: Vars::new(),
            fields: Vars::new(),
            controlled_route: None,
            has_waited: false,
        });
        if let Some(wish) = codes::dialled(cx, &candidate) {
            return self.change_settings(cx, &candidate, &wish);
        }
        let screened = cx.env.config.consulting.screens(candidate.sender.trunk.name());
        let scripted = cx.env.script.as_ref().is_some_and(|script| script.has(Hook::Request));
        if !screened && !scripted {
            return self.start_call(cx, candidate);
        }
        // Services are not asked about a call that is refused anyway.
        let incoming = candidate.request.incoming();
        let trunk = &candidate.sender.trunk;
        if let Err(refuse) = invite::check(cx, &incoming, trunk, self.len()) {
            return candidate.refuse(cx, refuse);
        }
        if !screened || candidate.emergency || is_emergency(cx, &candidate.request.message) {
            return self.run_request_hook(cx, candidate);
        }
        let question = Question::Screen(candidate.subject());
        if let Err(candidate) = wait(cx, candidate, question, None) {
            self.run_request_hook(cx, candidate);
        }
    }

    /// Takes the answer of a service, unless the call was cancelled.
    pub(crate) fn answered_from_outside(&mut self, cx: &mut Cx<'_>, id: ResolveId, reply: Reply) {
        if let Some((call, ticket)) = cx.env.candidates.diverted.remove(&id) {
            return clearance::answered(self, cx, call, ticket, reply);
        }
        let Some((mut candidate, ticket)) = cx.env.candidates.new.remove(&id) else {
            return self.failure_answered(cx, id, reply);
        };
        match (reply, ticket) {
            (Reply::Screened(findings), _) => {
                if let Some((status, reason)) = findings.identity.as_ref().and_then(|i| i.refusal) {
                    let refuse = Refuse::new(status, reason);
                    let refuse = Refuse { cause: Some(RejectCause::Identity), ..refuse };
                    return candidate.refuse(cx, refuse);
                }
                candidate.learn(cx, findings);
                self.run_request_hook(cx, candidate);
            }
            (Reply::Controlled(decision), _) => {
                candidate.decide(decision);
                self.start_call(cx, candidate);
            }
            (Reply::Found(found), Some(ticket)) => {
                let Some(script) = &mut cx.env.script else {
                    return self.start_call(cx, candidate);
                };
                let outcome = script.resume(ticket, found);
                self.scripted(cx, candidate, outcome);
            }
            (Reply::Found(_), None) | (Reply::Pushed(_), _) => {}
        }
    }

    /// The look-up of an `on_failure` is answered. Its call may be over.
    fn failure_answered(&mut self, cx: &mut Cx<'_>, id: ResolveId, reply: Reply) {
        let Some(waiting) = cx.env.candidates.failed.remove(&id) else { return };
        let Reply::Found(found) = reply else { return };
        let is_there =
            self.with(cx, waiting.call, |call, cx| call.failure_looked_up(cx, waiting, found));
        if !is_there && let Some(script) = &mut cx.env.script {
            script.forget(waiting.ticket);
        }
    }

    fn run_request_hook(&mut self, cx: &mut Cx<'_>, candidate: Box<Candidate>) {
        let script = cx.env.script.as_mut().filter(|script| script.has(Hook::Request));
        let Some(script) = script else { return self.start_call(cx, candidate) };
        let scene = Scene {
            user: candidate.sender.user.clone(),
            findings: candidate.findings.clone(),
            ..Scene::new(Draft::renaming(&candidate.request.message), candidate.sender.trunk.name())
        };
        let outcome = script.run(Hook::Request, scene);
        self.scripted(cx, candidate, outcome);
    }

    fn scripted(&mut self, cx: &mut Cx<'_>, mut candidate: Box<Candidate>, outcome: HookResult) {
        match outcome {
            HookResult::Done(scene, decision) => {
                if let Some(changed) = scene.draft.changed() {
                    candidate.rename(changed);
                }
                candidate.vars = scene.vars;
                candidate.fields = scene.fields;
                candidate.decide(decision);
                self.start_call(cx, candidate);
            }
            HookResult::Waits(ticket, look_up) => {
                let question = Question::LookUp(look_up);
                if let Err(candidate) = wait(cx, candidate, question, Some(ticket)) {
                    let Some(script) = &mut cx.env.script else { return };
                    let outcome = script.resume(ticket, Err("too many look-ups wait".into()));
                    self.scripted(cx, candidate, outcome);
                }
            }
            HookResult::Failed(None) => self.start_call(cx, candidate),
            HookResult::Failed(Some(status)) => {
                let cause = Some(RejectCause::Script);
                candidate.refuse(cx, Refuse { cause, ..Refuse::new(status, "") });
            }
        }
    }

    /// Makes a call of a candidate if routing and limits allow it.
    pub(crate) fn start_call(&mut self, cx: &mut Cx<'_>, mut candidate: Box<Candidate>) {
        loop {
            match invite::accept(cx, &candidate, self.len()) {
                Ok(accepted) => return self.begin(cx, *candidate, accepted),
                Err(NotYet::Refused(refuse)) => return self.refuse_audibly(cx, &candidate, refuse),
                Err(NotYet::Capacity(place)) => {
                    candidate.has_waited = true;
                    match wait_for_capacity(cx, PendingAdmission::Invite(candidate), place) {
                        Err(PendingAdmission::Invite(back)) => candidate = back,
                        Ok(()) | Err(PendingAdmission::Forwarded(_)) => return,
                    }
                }
                Err(NotYet::Control { application, route }) => {
                    candidate.controlled_route = Some(route.clone());
                    let subject = candidate.subject();
                    let question = Question::Control { application, subject, route };
                    match wait(cx, candidate, question, None) {
                        Ok(()) => return,
                        Err(back) => candidate = back,
                    }
                }
            }
        }
    }
}

/// Queries an external service about a candidate, which waits meanwhile. Returns the candidate if
/// too many are waiting already.
fn wait(
    cx: &mut Cx<'_>,
    candidate: Box<Candidate>,
    question: Question,
    ticket: Option<u64>,
) -> Result<(), Box<Candidate>> {
    if cx.env.candidates.is_full() {
        cx.env.stats.unconsulted += 1;
        return Err(candidate);
    }
    let id = ResolveId(cx.next_id());
    cx.env.candidates.new.insert(id, (candidate, ticket));
    cx.env.out.push_back(Output::Ask { id, question: Box::new(question) });
    Ok(())
}

/// Answers a waiting INVITE that was cancelled with 487.
pub(crate) fn cancelled(cx: &mut Cx<'_>, server: ServerId) {
    let is = |candidate: &Candidate| candidate.request.server == server;
    let found = cx.env.candidates.new.extract_if(|_, (candidate, _)| is(candidate)).next();
    let Some((_, (candidate, ticket))) = found else { return };
    if let (Some(ticket), Some(script)) = (ticket, &mut cx.env.script) {
        script.forget(ticket);
    }
    user_lookup::refuse(cx, &candidate.request.incoming(), 487);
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

fn is_emergency(cx: &Cx<'_>, message: &Message) -> bool {
    let user = message.request_uri().ok().and_then(|uri| uri.user());
    emergency::is_emergency(message)
        || is_emergency_service(message.request_uri_str())
        || user.is_some_and(|user| cx.env.routing.table().is_emergency(user))
}

impl Candidate {
    pub(super) fn originator(&self) -> Originator {
        Originator::of_sender(&self.sender, &self.named, self.asserted.clone())
    }

    /// Takes the INVITE from the script. Numbers that the script has written are translated like those
    /// of the caller.
    fn rename(&mut self, mut changed: Message) {
        let renamed = numbers::renamed(&self.request.message, &changed);
        if renamed.contains(&Field::From) {
            self.asserted = self.sender.asserted(&changed);
        }
        numbers::internationalise(&mut changed, &self.sender.trunk.config, &renamed);
        self.request.message = changed;
    }

    pub(crate) fn refuse(&self, cx: &mut Cx<'_>, refuse: Refuse) {
        let sender = refuse.sender.or_else(|| Some(Box::new(self.sender.clone())));
        let received = InboundRequest { message: self.received.clone(), ..self.request };
        let call = Some(self.id);
        let fields = self.fields.clone();
        let refuse = Refuse { sender, call, fields, ..refuse };
        refusal::refuse_call(cx, &received.incoming(), &refuse);
    }

    fn decide(&mut self, decision: Decision) {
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
