//! The fallback of a number in the table of numbers.
//!
//! When all targets have failed, the call goes on as if the number's trunk had forwarded it
//! (`redirect.rs`): by the routes of that trunk or of the called user, and with a Diversion. A call
//! falls back once, so numbers that name each other make no loop.

use super::failure::keep_best;
use super::{loops, users};
use crate::call::{
    CalledUser, Contact, Diverted, Facts, Failure, Initiation, Owner, Redirection, Search,
};
use crate::contract::AttemptCause;
use crate::env::Cx;
use crate::routing::Fallback;
use crate::user_id::UserId;

/// The reason in Diversion (RFC 5806 §4).
const REASON: &str = "unavailable";

impl Search {
    /// Makes the fallback of the plan the next redirection; `false` if the call does not go there.
    pub(super) fn fall_back(&mut self, cx: &Cx<'_>, facts: &mut Facts) -> bool {
        let Some(fallback) = self.plan.fallback.take() else { return false };
        let Fallback { number, by, called, unusable } = *fallback;
        // No target was tried, and the CDR still has to name the trunk whose number was called.
        if let Some(reject) = unusable {
            let cause = match reject.about.limit {
                Some(_) => AttemptCause::full(reject.about.limit),
                None => AttemptCause::Unreachable,
            };
            let status = reject.status;
            keep_best(&mut self.failure, Failure::own(status, cause.clone()));
            facts.target_skipped(by.name().clone(), status, cause);
        }
        // The target's own redirection or forwarding comes first.
        if self.redirections.has_fallen_back || self.redirections.lead_on() {
            return false;
        }
        self.redirections.has_fallen_back = true;
        self.next_hop = self.plan.targets.len();
        let first = self.plan.targets.first();
        let user = first.and_then(|hop| users::callee(cx, &self.invite, &self.plan, hop));
        if let (Some(user), Some(hop)) = (user, first) {
            let by = CalledUser { user, attempt: 0, trunk: hop.trunk.clone() };
            return self.forward(cx, facts, &by, &number.to_string(), REASON);
        }
        let uri = format!("tel:{number}");
        let diverting = self.invite.request_uri_str();
        if loops::returns(&self.invite, diverting, &uri) {
            return false;
        }
        let mut diverted = self.redirections.diverted.clone();
        diverted.push(Diverted {
            prepaid_trunk: None,
            uri: diverting.into(),
            reason: REASON.into(),
        });
        let owner = Owner::new(None, by.clone(), None);
        let contact = Contact::new(Initiation::NumberFallback, uri.into(), by, Some(owner));
        let contact = Contact { fallback_of: Some(UserId::new(called)), diverted, ..contact };
        self.try_first(facts, vec![Redirection::Contact(Box::new(contact))]);
        true
    }
}
