//! Serves a request, such as a SUBSCRIBE, on the shard of its user. A `CallService` may reject it first, or
//! let it wait for the reply of its component, as shared lines do when a phone seizes an appearance.

use crate::consult::Reply;
use crate::contract::{Input, ResolveId};
use crate::env::{Cx, ServiceId, Waiter};
use crate::presence::{Ask, PresenceReply};
use crate::service::{self, SubscriptionStep};

/// Answers the request of a shard for a user of this one. `asker` is that shard, and its id of the request.
pub fn serve(cx: &mut Cx<'_>, asker: (u32, ResolveId), ask: Box<Ask>) {
    match service::find(cx, |service| service.before_subscription(cx, &ask)) {
        None => {
            let response = super::answer(cx, &ask);
            respond(cx, asker, response);
        }
        Some((_, SubscriptionStep::Reject(response))) => respond(cx, asker, response),
        Some((by, SubscriptionStep::Wait(query))) => {
            let unanswered = query.unanswered();
            let waiter = Waiter::HeldSubscription(by, asker, ask);
            if let Err(Waiter::HeldSubscription(_, _, ask)) = cx.ask(query, waiter) {
                release_subscription(cx, by, asker, &ask, &unanswered);
            }
        }
    }
}

/// Takes the reply for which a request has waited.
pub(crate) fn release_subscription(
    cx: &mut Cx<'_>,
    by: ServiceId,
    asker: (u32, ResolveId),
    ask: &Ask,
    reply: &Reply,
) {
    let verdict = service::with(cx, by, |service, _| service.subscription_reply(reply));
    if let Some(Err(rejection)) = verdict {
        return respond(cx, asker, rejection);
    }
    let mut response = super::answer(cx, ask);
    service::with(cx, by, |service, cx| service.subscription_served(cx, ask, reply, &mut response));
    respond(cx, asker, response);
}

fn respond(cx: &mut Cx<'_>, (shard, id): (u32, ResolveId), response: PresenceReply) {
    cx.send_to_shard(shard, Input::Served { id, answer: Box::new(response) });
}
