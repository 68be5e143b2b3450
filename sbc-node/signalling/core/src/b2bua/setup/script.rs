//! The script's `on_failure`: it decides what becomes of a call whose target has failed.

use std::sync::Arc;

use super::targets::Verdict;
use crate::b2bua::call::{
    CallAccount, Clearance, Contact, Initiation, Member, Redirection, Redirections, Search,
};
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
        let chosen = destinations.first().and_then(|first| first.called.clone());
        let rerouted_to = chosen.filter(|chosen| !end_alike(chosen, query.ruri_user));
        let decision = Decision::Route(destinations);
        let Ok(mut plan) = by.route(cx, Initiation::Reroute, &query, &decision) else {
            return Verdict::Usual;
        };
        // The script knows that the number has rung.
        self.rung = None;
        // Another carrier for the same number: the call counts for that number already.
        if plan.called() == self.plan.called() {
            self.plan = plan;
            self.next_hop = 0;
            return Verdict::Routed;
        }
        let table = cx.env.routing.table();
        plan.emergency |= rerouted_to.as_deref().is_some_and(|number| table.is_emergency(number));
        let Redirections { forwarder, diverted, member_ring, .. } = &self.redirections;
        let uri = self.invite.request_uri_str().into();
        let contact = Contact {
            rerouted_to,
            member: member_ring.map(|ring| Member { ring, is_together: false }),
            clearance: Clearance::Decided { invite: self.invite.clone(), decision, route: None },
            diverted: diverted.clone(),
            ..Contact::new(Initiation::Reroute, uri, by.trunk().clone(), forwarder.clone())
        };
        self.next_plan = Some(Box::new(plan));
        self.redirections.left.push(Redirection::Contact(Box::new(contact)));
        Verdict::Diverted
    }
}

/// Whether two numbers may be one in the forms of two carriers, which differ only in their prefixes.
fn end_alike(one: &str, other: &str) -> bool {
    const DIGITS: usize = 7;
    one.bytes().rev().take(DIGITS).eq(other.bytes().rev().take(DIGITS))
}
