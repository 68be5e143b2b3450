//! The CANCEL of an INVITE that waits (RFC 3261 §9.2).

use super::user_lookup::refuse;
use crate::env::{Cx, InboundRequest, Waiter};
use crate::transaction::ServerId;

/// Answers a waiting INVITE with 487. Returns the requests that waited behind it.
pub fn cancel_waiting(cx: &mut Cx<'_>, server: ServerId) -> Vec<InboundRequest> {
    if let Some(request) = cx.env.waiters.take_behind(server) {
        refuse(cx, &request.incoming(), 487);
    }
    let Some(waiter) = cx.env.waiters.take_request(server) else { return Vec::new() };
    if let Some(request) = waiter.request() {
        refuse(cx, &request.incoming(), 487);
    }
    match waiter {
        Waiter::Dialog(lookup) => return lookup.behind,
        Waiter::Candidate { ticket, .. } => cx.forget_ticket(ticket),
        Waiter::Address(_)
        | Waiter::Admission(_)
        | Waiter::Contact { .. }
        | Waiter::Failure { .. }
        | Waiter::HeldInvite(..)
        | Waiter::HeldPhones(..)
        | Waiter::HeldText(_)
        | Waiter::HeldSubscription(..)
        | Waiter::Pickup(_)
        | Waiter::User(_)
        | Waiter::Forwarder(..)
        | Waiter::Served(_) => {}
    }
    Vec::new()
}
