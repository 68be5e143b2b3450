//! The script's `on_failure`: it decides what becomes of a call whose target has failed.

use std::sync::Arc;

use super::targets::Verdict;
use crate::b2bua::call::{CallAccount, Initiation, Search};
use crate::b2bua::env::{Cx, Waiter};
use crate::b2bua::hooks::scene_of;
use crate::b2bua::inbound::originator::Originator;
use crate::b2bua::message::numbers;
use crate::b2bua::parts::Dialer;
use crate::consult::{Decision, Question};
use crate::routing::RouteQuery;
use crate::rules::Draft;
use crate::script::{Hook, HookResult, Scene};

impl Dialer<'_> {
    /// The look-up of `on_failure` is answered. `over` is as in [`Search::on_failure`].
    pub(crate) fn failure_looked_up(
        &mut self,
        cx: &mut Cx<'_>,
        ticket: u64,
        over: bool,
        found: Result<Option<Box<str>>, Box<str>>,
    ) {
        // A reload may have removed the script.
        let verdict = match cx.env.script.as_mut().map(|script| script.resume(ticket, found)) {
            Some(result) => self.setup.search.verdict(cx, &mut self.account, result, over),
            None => Verdict::Usual,
        };
        self.after_failure(cx, over, verdict);
    }
}

impl Search {
    /// Runs `on_failure`. `over` says whether the plan's next target is tried anyway.
    pub(super) fn on_failure(
        &mut self,
        cx: &mut Cx<'_>,
        account: &mut CallAccount<'_>,
        trunk: &Arc<str>,
        over: bool,
    ) -> Verdict {
        let script = cx.env.script.as_mut().filter(|script| script.has(Hook::Failure));
        let (Some(script), Some(failed)) = (script, account.facts.attempts().last()) else {
            return Verdict::Usual;
        };
        let scene = Scene::new(Draft::renaming(&self.invite), trunk);
        let scene = scene_of(account.vars, account.facts, scene);
        let result = script.run(Hook::Failure, Scene { failure: Some(failed.status), ..scene });
        self.verdict(cx, account, result, over)
    }

    fn verdict(
        &mut self,
        cx: &mut Cx<'_>,
        account: &mut CallAccount<'_>,
        mut result: HookResult,
        over: bool,
    ) -> Verdict {
        loop {
            let (ticket, look_up) = match result {
                HookResult::Done(scene, decision) => {
                    return self.decided(cx, account, *scene, decision);
                }
                HookResult::Failed(_) => return Verdict::Usual,
                HookResult::Waits(ticket, look_up) => (ticket, look_up),
            };
            let waiter = Waiter::Failure { call: account.key, ticket, over };
            if cx.ask(Question::LookUp(look_up), waiter).is_ok() {
                return Verdict::Waits;
            }
            let Some(script) = &mut cx.env.script else { return Verdict::Usual };
            result = script.resume(ticket, Err("too many look-ups wait".into()));
        }
    }

    fn decided(
        &mut self,
        cx: &mut Cx<'_>,
        account: &mut CallAccount<'_>,
        scene: Scene,
        decision: Decision,
    ) -> Verdict {
        let forwarder = self.redirections.forwarder.as_ref();
        let by = Originator::of_call(cx, account.a, &self.redirections, forwarder);
        *account.vars = scene.vars;
        account.facts.script_ran(scene.fields);
        if let Some(mut changed) = scene.draft.changed() {
            let renamed = numbers::renamed(&self.invite, &changed);
            numbers::internationalise(&mut changed, &account.a.trunk.config, &renamed);
            self.invite = changed;
        }
        let destinations = match decision {
            Decision::None | Decision::Redirect(..) => return Verdict::Usual,
            Decision::Reject { status, reason } => return Verdict::Ends { status, reason },
            Decision::Route(destinations) => destinations,
        };
        let Ok(query) = by.query(cx, &self.invite) else { return Verdict::Usual };
        let query = RouteQuery { emergency: query.emergency || self.plan.emergency, ..query };
        match by.route(cx, Initiation::Reroute, &query, &Decision::Route(destinations)) {
            Ok(plan) => {
                self.plan = plan;
                self.next_hop = 0;
                Verdict::Routed
            }
            Err(_) => Verdict::Usual,
        }
    }
}
