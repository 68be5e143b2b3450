//! Calls that the SBC handles without a target: feature codes, and refusals with an announcement.

use super::announce::announcement;
use crate::b2bua::call::{Call, FinalRefusal};
use crate::b2bua::calls::Calls;
use crate::b2bua::env::{Candidate, Cx, Purpose, Refuse};
use crate::b2bua::{body, invite};
use crate::contract::{EndCause, EndedBy, Refused};
use crate::media::Side;
use crate::routing::{Permit, RejectCause};

impl Calls {
    /// Makes a call without targets, and lets `act` answer it.
    pub(super) fn begin_unrouted(
        &mut self,
        cx: &mut Cx<'_>,
        candidate: &Candidate,
        permit: Permit,
        act: impl FnOnce(&mut Call, &mut Cx<'_>),
    ) {
        let accepted = invite::Accepted::unrouted(candidate, permit);
        let made =
            self.insert(cx, candidate.id, |cx, key| invite::make(cx, candidate, accepted, key));
        let Some(key) = made else { return };
        cx.own_server(candidate.request.server, Purpose::Invite { call: key, attempt: 0 });
        let flow = candidate.request.flow;
        self.with(cx, key, |call, cx| {
            call.trace_received(cx, Side::A, &flow, &candidate.received, candidate.rules.clone());
            act(call, cx);
        });
    }

    /// Refuses a call that routing does not accept. If there is an announcement for it, the caller
    /// hears that first, as a call that counts for the limits of its trunk.
    pub(super) fn refuse_audibly(&mut self, cx: &mut Cx<'_>, candidate: &Candidate, why: Refuse) {
        let trunk = &candidate.sender.trunk;
        let route = why.about.strip_prefix("route ").and_then(|rest| rest.split(',').next());
        let route = route.unwrap_or("");
        let is_audible = announcement(cx, trunk, route, why.status).is_some()
            && !why.silent
            && why.headers.is_empty()
            && !why.cause.is_some_and(RejectCause::is_of_guard)
            && body::sdp(&candidate.request.message).is_some()
            && invite::check(cx, &candidate.request.incoming(), trunk, self.len()).is_ok();
        let permit =
            if is_audible { cx.env.routing.admit(cx.now, trunk, false).ok() } else { None };
        let Some(permit) = permit else { return candidate.refuse(cx, why) };
        self.begin_unrouted(cx, candidate, permit, |call, cx| {
            call.facts.billing.route = route.into();
            let about = why.about.clone();
            call.facts.refused = why.cause.map(|cause| Box::new(Refused { cause, about }));
            let refusal = FinalRefusal {
                status: why.status,
                reason: why.reason.clone().into(),
                message: None,
                retry_after_s: None,
                by: EndedBy::Sbc(EndCause::Refused),
            };
            call.refuse(cx, refusal);
        });
    }
}
