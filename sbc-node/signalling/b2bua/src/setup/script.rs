//! The script's `on_failure`: it decides what becomes of a call whose target has failed.

use std::sync::Arc;

use super::targets::Verdict;
use crate::call::{
    CallAccount, Clearance, Contact, Initiation, Member, Redirection, Redirections, Search,
};
use crate::consult::{Decision, Destination, ServiceQuery};
use crate::env::{Cx, Waiter};
use crate::hooks::scene_of;
use crate::inbound::originator::Originator;
use crate::message::numbers;
use crate::parts::Dialer;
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
            if cx.ask(ServiceQuery::LookUp(look_up), waiter).is_ok() {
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
        self.reroute(cx, &by, &destinations)
    }

    /// Replaces the targets that are left by those of the script. Each further number among them has to pass
    /// the limits like the contact of a redirection.
    fn reroute(&mut self, cx: &mut Cx<'_>, by: &Originator, all: &[Destination]) -> Verdict {
        let invite = self.invite.clone();
        let Ok(query) = by.query(cx, &invite) else { return Verdict::Usual };
        let is_emergency = query.emergency || self.plan.emergency;
        let mut runs =
            all.chunk_by(|one, next| is_emergency || next.together || one.called == next.called);
        let first = runs.find_map(|run| {
            let number = run.first()?.called.as_deref().unwrap_or_default();
            let emergency = is_emergency || cx.env.routing.table().is_emergency(number);
            let query = RouteQuery { emergency, ..query };
            let plan = by.route(cx, Initiation::Reroute, &query, &Decision::Route(run.into()));
            Some((run, plan.ok()?))
        });
        let Some((first, plan)) = first else { return Verdict::Usual };
        // The script knows that the number has rung.
        self.rung = None;
        self.redirections.drop_reroutes();
        let later: Vec<_> = runs.map(|run| self.rerouted(by, query.ruri_user, run)).collect();
        self.redirections.left.extend(later.into_iter().rev());
        // Another carrier for the same number: the call counts for that number already.
        if plan.called() == self.plan.called() {
            self.plan = plan;
            self.next_hop = 0;
            return Verdict::Routed;
        }
        self.next_plan = Some(Box::new(plan));
        self.redirections.left.push(self.rerouted(by, query.ruri_user, first));
        Verdict::Diverted
    }

    /// The redirection to some targets of the script, the first of which gives the number.
    fn rerouted(&self, by: &Originator, dialled: &str, run: &[Destination]) -> Redirection {
        let Redirections { forwarder, diverted, member_ring, .. } = &self.redirections;
        let chosen = run.first().and_then(|first| first.called.clone());
        let decision = Decision::Route(run.into());
        let uri = self.invite.request_uri_str().into();
        Redirection::Contact(Box::new(Contact {
            rerouted_to: chosen.filter(|chosen| !end_alike(chosen, dialled)),
            member: member_ring.map(|ring| Member { ring, is_together: false }),
            clearance: Clearance::Decided { invite: self.invite.clone(), decision, route: None },
            diverted: diverted.clone(),
            ..Contact::new(Initiation::Reroute, uri, by.trunk().clone(), forwarder.clone())
        }))
    }
}

/// Whether two numbers may be one in the forms of two carriers, which differ only in their prefixes.
pub(super) fn end_alike(one: &str, other: &str) -> bool {
    const DIGITS: usize = 7;
    one.bytes().rev().take(DIGITS).eq(other.bytes().rev().take(DIGITS))
}
