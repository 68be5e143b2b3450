//! The first call of a callback, and the check of its number. It is a click-to-dial (`dial.rs`) whose
//! owner is the queue: an agent rings as for any offer, and the caller once the agent has answered.

use std::sync::Arc;

use super::clearance::{names_emergency, readdressed};
use super::dial::{First, own_flow, own_invite};
use super::invite::Opening;
use crate::call::{CallKey, Initiation, Member, Owner, Redirections};
use crate::consult::Decision;
use crate::env::{Cx, GroupState};
use crate::inbound::originator::Originator;
use crate::inbound::permission::first_trunk;
use crate::message::wire;
use crate::net::Flow;
use crate::presence::uri_of;

use crate::routing::{Plan, RejectCause, Trunk};
use crate::script::Hook;
use crate::service::{Dial, RingTarget};
use crate::sip::UriRef;
use crate::user_id::UserId;

/// Whether a queue may promise to call a number. Limits, fraud profiles, credit and the script decide
/// only when it does. An emergency number would pass all of those.
pub(crate) fn may_call_back(cx: &mut Cx<'_>, queue: &UserId, to: &str) -> bool {
    let Some(trunk) = first_trunk(cx).cloned() else { return false };
    let users = cx.env.config.registrar.as_ref().map(|config| &config.users);
    let called = users.map_or(to, |users| users.main_address(users.resolve(to)));
    if cx.is_service_address(called) {
        return false;
    }
    let by = Originator::of_owner(cx, Owner::new(None, trunk.clone(), Some(queue.clone())));
    let uri = uri_of(to);
    let invite = own_invite(cx, &trunk, &uri, &format!("<{}>", uri_of(queue.aor())));
    let Some(invite) = invite.and_then(|it| readdressed(cx, &by, &it, &uri).ok()) else {
        return false;
    };
    let Ok(target) = UriRef::parse(&uri) else { return false };
    if names_emergency(cx, &by, &invite, target) {
        return false;
    }
    let Ok(query) = by.query(cx, &invite) else { return false };
    let is_scripted = cx.env.script.as_ref().is_some_and(|script| script.has(Hook::Request));
    match by.route(cx, Initiation::Callback, &query, &Decision::None) {
        Ok(plan) => !plan.emergency,
        Err(refuse) if refuse.cause == Some(RejectCause::NoRoute) => is_scripted,
        // A trunk that is down or full now may take the call later.
        Err(refuse) => refuse.status == 503 && refuse.cause != Some(RejectCause::Blocked),
    }
}

/// The trunk and the flow for the call to an agent; `None` if this node makes no calls at the moment.
pub(crate) fn trunk_to_agents(cx: &Cx<'_>) -> Option<(Arc<Trunk>, Flow)> {
    let trunk = first_trunk(cx)?.clone();
    let flow = own_flow(cx, &trunk)?;
    let group = cx.listener(&wire::hop_of_flow(&flow))?.group;
    let node = &cx.env.node;
    if node.is_draining || node.lacks_majority() || node.groups.state(group) != GroupState::Here {
        return None;
    }
    Some((trunk, flow))
}

/// The call to the first party of a service's [`Dial`], before it is in the table of calls.
pub(crate) struct AgentCall {
    first: First,
    uri: String,
    target: RingTarget,
}

impl AgentCall {
    /// `None` if this node makes no calls at the moment.
    pub(crate) fn new(cx: &mut Cx<'_>, dial: Dial) -> Option<AgentCall> {
        let (trunk, flow) = trunk_to_agents(cx)?;
        let uri = uri_of(&dial.first);
        let invite = own_invite(cx, &trunk, &uri, &dial.from)?;
        let owner = Owner::new(None, trunk, Some(UserId::new(&*dial.owner)));
        let first = First {
            user: Originator::of_owner(cx, owner),
            flow,
            invite,
            plan: Plan::default(),
            aor: Box::from(&*dial.owner),
            to: Box::from(&*dial.second),
        };
        Some(AgentCall { first, uri, target: dial.target })
    }

    /// The call. It has no plan yet, because the first party passes the gate as the target of a transfer does.
    pub(crate) fn open(self, cx: &mut Cx<'_>, key: CallKey) -> Opening {
        let owner = self.first.user.owner().clone();
        let mut opening = self.first.open(cx, key);
        let member = Member { ring: self.target.ring, is_together: false };
        opening.setup.search.redirections =
            Redirections::referred(Initiation::Offer, self.uri.into(), owner, Some(member));
        opening.facts.queued(*self.target.entry);
        opening
    }
}
