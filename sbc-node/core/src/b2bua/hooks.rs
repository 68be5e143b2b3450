//! Hooks of the script in a call that exists. The hook for a new request is in `candidate.rs`.
//!
//! Only `on_failure` can look something up: the other hooks work on a message that is about to be
//! sent. A hook gets copies of the call's variables, so a hook that fails has no effect.

use std::sync::Arc;

use bytes::Bytes;

use super::call::{Call, Facts, Phase};
use super::env::{Cx, FailedTarget, Refuse, Sender};
use super::numbers;
use crate::b2bua::inbound::originator::Originator;
use crate::consult::{Decision, LookUp, Question};
use crate::contract::{CdrAttempt, Event, Output, ResolveId};
use crate::media::Side;
use crate::routing::{RegistrationState, RejectCause, RouteQuery, Trunk};
use crate::rules::{self, Draft, Rules};
use crate::script::{Hook, HookResult, Scene, Script, Tried, Vars};
use crate::sip::{Limits, Message, parse};

/// The script of a shard, if there is one.
pub(crate) type Running = Option<Box<dyn Script>>;

/// Runs a hook that cannot wait. `None` if the script lacks the hook or the hook has failed; the
/// message then goes on unchanged.
fn run(
    script: &mut Running,
    hook: Hook,
    scene: impl FnOnce() -> Option<Scene>,
) -> Option<(Box<Scene>, Decision)> {
    let script = script.as_mut().filter(|script| script.has(hook))?;
    match script.run(hook, scene()?) {
        HookResult::Done(scene, decision) => Some((scene, decision)),
        HookResult::Waits(ticket, _) => {
            script.forget(ticket);
            None
        }
        HookResult::Failed(_) => None,
    }
}

/// Finishes a request that the SBC makes itself: the script may change it, then the trunk's rules do.
pub(crate) fn finish_local(
    script: &mut Running,
    rules: &Rules,
    trunk: &Arc<str>,
    data: Bytes,
) -> Bytes {
    rules::finish(rules, trunk, on_local(script, trunk, data))
}

/// Lets the script change a request that the SBC makes itself.
pub(crate) fn on_local(script: &mut Running, trunk: &Arc<str>, data: Bytes) -> Bytes {
    let scene = || {
        let draft = Draft::of(&parse(data.clone(), &Limits::NONE).ok()?);
        Some(Scene::new(draft, trunk))
    };
    let changed = run(script, Hook::Local, scene);
    changed.and_then(|(scene, _)| scene.draft.finish()).unwrap_or(data)
}

/// Lets the script change, refuse or route a request that is not a call. Returns the changed request and
/// the decision.
///
/// # Errors
/// The refusal if the script has failed and `on-error` says so.
pub(crate) fn on_other_request(
    cx: &mut Cx<'_>,
    sender: &Sender,
    message: &Message,
) -> Result<(Option<Message>, Decision), Refuse> {
    let script = cx.env.script.as_mut().filter(|script| script.has(Hook::Other));
    let Some(script) = script else { return Ok((None, Decision::None)) };
    let draft = Draft::renaming(message);
    let scene = Scene { user: sender.user.clone(), ..Scene::new(draft, sender.trunk.name()) };
    let cause = Some(RejectCause::Script);
    match script.run(Hook::Other, scene) {
        HookResult::Done(_, Decision::Reject { status, reason }) => {
            Err(Refuse { cause, ..Refuse::new(status, &reason) })
        }
        HookResult::Done(scene, decision) => Ok((scene.draft.changed(), decision)),
        HookResult::Failed(Some(status)) => Err(Refuse { cause, ..Refuse::new(status, "") }),
        HookResult::Failed(None) => Ok((None, Decision::None)),
        HookResult::Waits(ticket, _) => {
            script.forget(ticket);
            Ok((None, Decision::None))
        }
    }
}

/// The next step after the script has seen the failure of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The call goes on as usual.
    Usual,
    /// It goes on to targets that the script has chosen.
    Routed,
    /// It ends with this status.
    Ends(u16),
    /// The script looks something up.
    Waits,
}

/// The data about a call that the script gets besides a message.
fn scene_of(vars: &Vars, facts: &Facts, scene: Scene) -> Scene {
    let tried = |attempt: &CdrAttempt| Tried {
        trunk: attempt.trunk.clone(),
        peer: attempt.peer,
        status: attempt.status,
        failure: attempt.failure(),
    };
    Scene {
        vars: vars.clone(),
        fields: facts.billing.fields.clone(),
        tried: facts.attempts.iter().map(tried).collect(),
        ..scene
    }
}

/// Starts an external lookup for the `on_failure` of a call; `false` if too many lookups are
/// pending.
fn look_up_failure(cx: &mut Cx<'_>, waiting: FailedTarget, look_up: LookUp) -> bool {
    if cx.env.candidates.is_full() {
        cx.env.stats.unconsulted += 1;
        return false;
    }
    let id = ResolveId(cx.next_id());
    cx.env.candidates.failed.insert(id, waiting);
    let question = Box::new(Question::LookUp(look_up));
    cx.env.out.push_back(Output::Ask { id, question });
    true
}

impl Call {
    /// Lets the script change the INVITE to a target, including Request-URI, From and To. Returns
    /// the changed INVITE.
    ///
    /// # Errors
    /// The status with which the script skips the target.
    pub(crate) fn on_branch(
        (vars, facts): (&mut Vars, &mut Facts),
        cx: &mut Cx<'_>,
        trunk: &Arc<str>,
        data: &Bytes,
    ) -> Result<Option<Message>, u16> {
        let scene = || {
            let draft = Draft::renaming(&parse(data.clone(), &Limits::NONE).ok()?);
            Some(scene_of(vars, facts, Scene::new(draft, trunk)))
        };
        let Some((scene, decision)) = run(&mut cx.env.script, Hook::Branch, scene) else {
            return Ok(None);
        };
        let changed = scene.draft.changed();
        *vars = scene.vars;
        facts.billing.fields = scene.fields;
        match decision {
            Decision::Reject { status, .. } => Err(status),
            Decision::None | Decision::Route(_) => Ok(changed),
        }
    }

    /// Lets the script change a response to the INVITE before the caller gets it.
    pub(crate) fn on_reply(&mut self, cx: &mut Cx<'_>, message: &mut Message) {
        let Some(trunk) = self.trunk(Side::B).map(|trunk| trunk.name().clone()) else { return };
        let scene = || {
            let scene = Scene::new(Draft::of(message), &trunk);
            Some(scene_of(&self.vars, &self.facts, scene))
        };
        if let Some((scene, _)) = run(&mut cx.env.script, Hook::Reply, scene) {
            if let Some(changed) = scene.draft.changed() {
                *message = changed;
            }
            self.vars = scene.vars;
            self.facts.billing.fields = scene.fields;
        }
    }

    /// Asks the script what becomes of the call after a target has failed. `over` says whether the
    /// plan's next target is tried anyway.
    pub(crate) fn on_failure(&mut self, cx: &mut Cx<'_>, trunk: &Arc<str>, over: bool) -> Verdict {
        let Some(status) = self.facts.attempts.last().map(|attempt| attempt.status) else {
            return Verdict::Usual;
        };
        let Phase::Setup(setup) = &self.phase else { return Verdict::Usual };
        let Some(script) = cx.env.script.as_mut().filter(|script| script.has(Hook::Failure)) else {
            return Verdict::Usual;
        };
        let scene = Scene::new(Draft::renaming(&setup.invite), trunk);
        let scene = Scene { failure: Some(status), ..scene_of(&self.vars, &self.facts, scene) };
        let outcome = script.run(Hook::Failure, scene);
        self.apply_verdict(cx, outcome, over)
    }

    /// The look-up of `on_failure` is answered. The caller may have given up meanwhile.
    pub(crate) fn failure_looked_up(
        &mut self,
        cx: &mut Cx<'_>,
        waiting: FailedTarget,
        found: Result<Option<Box<str>>, Box<str>>,
    ) {
        let Some(script) = &mut cx.env.script else {
            return self.after_failure(cx, waiting.over, Verdict::Usual);
        };
        if !matches!(self.phase, Phase::Setup(_)) {
            return script.forget(waiting.ticket);
        }
        let outcome = script.resume(waiting.ticket, found);
        let verdict = self.apply_verdict(cx, outcome, waiting.over);
        self.after_failure(cx, waiting.over, verdict);
    }

    fn apply_verdict(&mut self, cx: &mut Cx<'_>, mut outcome: HookResult, over: bool) -> Verdict {
        loop {
            let (ticket, look_up) = match outcome {
                HookResult::Done(scene, decision) => {
                    return self.failure_decided(cx, *scene, decision);
                }
                HookResult::Failed(_) => return Verdict::Usual,
                HookResult::Waits(ticket, look_up) => (ticket, look_up),
            };
            if look_up_failure(cx, FailedTarget { call: self.key, ticket, over }, look_up) {
                return Verdict::Waits;
            }
            let Some(script) = &mut cx.env.script else { return Verdict::Usual };
            outcome = script.resume(ticket, Err("too many look-ups wait".into()));
        }
    }

    fn failure_decided(&mut self, cx: &mut Cx<'_>, scene: Scene, decision: Decision) -> Verdict {
        let caller = self.a.trunk.clone();
        let Phase::Setup(setup) = &mut self.phase else { return Verdict::Usual };
        let by = Originator::of_call(cx, &self.a, setup, setup.redirections.forwarder.as_ref());
        self.vars = scene.vars;
        self.facts.billing.fields = scene.fields;
        if let Some(mut changed) = scene.draft.changed() {
            let renamed = numbers::renamed(&setup.invite, &changed);
            numbers::internationalise(&mut changed, &caller.config, &renamed);
            setup.invite = changed;
        }
        let destinations = match decision {
            Decision::None => return Verdict::Usual,
            Decision::Reject { status, .. } => return Verdict::Ends(status),
            Decision::Route(destinations) => destinations,
        };
        let Ok(query) = by.query(cx, &setup.invite) else { return Verdict::Usual };
        let query = RouteQuery { emergency: query.emergency || setup.plan.emergency, ..query };
        match cx.env.routing.route_via(cx.now, by.trunk(), &query, &destinations) {
            Ok(plan) => {
                setup.plan = plan;
                setup.next_hop = 0;
                Verdict::Routed
            }
            Err(_) => Verdict::Usual,
        }
    }
}

impl Cx<'_> {
    /// Notifies the script that a call was answered.
    pub(crate) fn script_answered(&mut self, call: &Call) {
        let Some(script) = &mut self.env.script else { return };
        let trunk = |side| call.trunk(side).map_or("", |trunk: &Trunk| &**trunk.name()).to_owned();
        let facts = [
            ("call", call.key.id.to_string()),
            ("from_trunk", trunk(Side::A)),
            ("to_trunk", trunk(Side::B)),
        ];
        script.event("answered", &facts);
    }

    /// Passes an event for observers to the script too.
    pub(crate) fn notify_script(&mut self, event: &Event) {
        let Some(script) = &mut self.env.script else { return };
        match event {
            Event::Cdr(cdr) => {
                let seconds =
                    cdr.answered_ms.map_or(0, |at| cdr.ended_ms.saturating_sub(at) / 1_000);
                let facts = [
                    ("call", cdr.call.to_string()),
                    ("from", cdr.from.clone()),
                    ("to", cdr.to.clone()),
                    ("status", cdr.status.to_string()),
                    ("seconds", seconds.to_string()),
                ];
                script.event("ended", &facts);
            }
            Event::Peer { trunk, host, up, .. } => {
                let facts = [("trunk", trunk.to_string()), ("host", host.to_string())];
                script.event(if *up { "trunk_up" } else { "trunk_down" }, &facts);
            }
            Event::Registration(changed) => {
                let facts = [("aor", changed.aor.to_string())];
                script.event(
                    if changed.contacts == 0 { "unregistered" } else { "registered" },
                    &facts,
                );
            }
            Event::TrunkRegistration { trunk, aor, state, .. } => {
                let facts = [("trunk", trunk.to_string()), ("aor", aor.to_string())];
                if *state == RegistrationState::Failed {
                    script.event("registration_failed", &facts);
                }
            }
            Event::Answered(_)
            | Event::Audio(_)
            | Event::Quality { .. }
            | Event::Trace(_)
            | Event::Refused(_)
            | Event::UserSettings { .. }
            | Event::Recording(_)
            | Event::Drained => {}
        }
    }

    /// Shows the script a message that was refused because it is malformed.
    pub(crate) fn on_error(&mut self, message: &Message, reason: &str) {
        let scene = || {
            let mut vars = Vars::new();
            vars.insert("error".into(), reason.into());
            Some(Scene { vars, ..Scene::new(Draft::of(message), &"".into()) })
        };
        run(&mut self.env.script, Hook::Error, scene);
    }
}
