//! Hooks of the script in a call that exists. The hook for a new request is in `candidate.rs`, and
//! `on_failure` in `setup/script.rs`.
//!
//! These hooks cannot look anything up: they work on a message that is about to be sent.
//! A hook gets copies of the call's variables, so a hook that fails has no effect.

use std::sync::Arc;

use bytes::Bytes;

use super::call::{CallAccount, Facts};
use super::env::{Cx, Refuse, Sender};
use super::message::local::run;
use super::view::CallView;
use crate::consult::Decision;
use crate::contract::CdrAttempt;
use crate::media::Side;
use crate::routing::{RejectCause, Trunk};
use crate::rules::Draft;
use crate::script::{Hook, HookResult, Scene, Tried, Vars};
use crate::sip::{Limits, Message, parse};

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

/// The data about a call that the script gets besides a message.
pub(crate) fn scene_of(vars: &Vars, facts: &Facts, scene: Scene) -> Scene {
    let tried = |attempt: &CdrAttempt| Tried {
        trunk: attempt.trunk.clone(),
        peer: attempt.peer,
        status: attempt.status,
        failure: attempt.failure(),
    };
    Scene {
        vars: vars.clone(),
        fields: facts.billing().fields.clone(),
        tried: facts.attempts().iter().map(tried).collect(),
        ..scene
    }
}

impl CallAccount<'_> {
    /// Lets the script change the INVITE to a target, including Request-URI, From and To. Returns
    /// the changed INVITE.
    ///
    /// # Errors
    /// The status with which the script skips the target.
    pub(crate) fn on_branch(
        &mut self,
        cx: &mut Cx<'_>,
        trunk: &Arc<str>,
        data: &Bytes,
    ) -> Result<Option<Message>, u16> {
        let scene = || {
            let draft = Draft::renaming(&parse(data.clone(), &Limits::NONE).ok()?);
            Some(scene_of(self.vars, self.facts, Scene::new(draft, trunk)))
        };
        let Some((scene, decision)) = run(&mut cx.env.script, Hook::Branch, scene) else {
            return Ok(None);
        };
        let changed = scene.draft.changed();
        *self.vars = scene.vars;
        self.facts.script_ran(scene.fields);
        match decision {
            Decision::Reject { status, .. } => Err(status),
            Decision::None | Decision::Route(_) | Decision::Redirect(..) => Ok(changed),
        }
    }

    /// Lets the script change a response of a trunk to the INVITE before the caller gets it.
    pub(crate) fn on_reply(&mut self, cx: &mut Cx<'_>, trunk: &Arc<str>, message: &mut Message) {
        let scene = || Some(scene_of(self.vars, self.facts, Scene::new(Draft::of(message), trunk)));
        if let Some((scene, _)) = run(&mut cx.env.script, Hook::Reply, scene) {
            if let Some(changed) = scene.draft.changed() {
                *message = changed;
            }
            *self.vars = scene.vars;
            self.facts.script_ran(scene.fields);
        }
    }
}

impl Cx<'_> {
    /// Drops the suspended function of the script for a call that is over.
    pub(crate) fn forget_ticket(&mut self, ticket: Option<u64>) {
        if let (Some(ticket), Some(script)) = (ticket, &mut self.env.script) {
            script.forget(ticket);
        }
    }

    /// Notifies the script that a call was answered.
    pub(crate) fn script_answered(&mut self, call: CallView<'_>) {
        let Some(script) = &mut self.env.script else { return };
        let trunk = |side| call.trunk(side).map_or("", |trunk: &Trunk| &**trunk.name()).to_owned();
        let facts = [
            ("call", call.key.id.to_string()),
            ("from_trunk", trunk(Side::A)),
            ("to_trunk", trunk(Side::B)),
        ];
        script.event("answered", &facts);
    }

    /// Shows the script a message that was refused because it is malformed.
    pub fn on_error(&mut self, message: &Message, reason: &str) {
        let scene = || {
            let mut vars = Vars::new();
            vars.insert("error".into(), reason.into());
            Some(Scene { vars, ..Scene::new(Draft::of(message), &"".into()) })
        };
        run(&mut self.env.script, Hook::Error, scene);
    }
}
