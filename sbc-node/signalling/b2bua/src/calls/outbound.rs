//! The limits that follow a leg through transfers, queues and park slots.
//!
//! Each transfer ends one call and begins another, but a carrier sees one call and charges for all of it. So a leg
//! that the SBC has called on a trunk takes its number and its payer's `max-duration` along, as an [`OutboundLeg`].

use std::time::Duration;

use crate::call::{Facts, Leg};
use crate::contract::{Billing, OutboundLeg};
use crate::env::Cx;
use crate::routing::called;
use crate::sip::UriRef;
use crate::user_id::UserId;

/// The terms of leg B of a call. `None` unless the SBC has called it on a trunk.
pub(super) fn terms_of_b(cx: &Cx<'_>, facts: &Facts, [a, b]: [&Leg; 2]) -> Option<OutboundLeg> {
    if let Some(history) = &b.history {
        return history.outbound.clone();
    }
    if !is_on_trunk(b) {
        return None;
    }
    let limit = payer_limit(cx, facts.billing(), a);
    Some(OutboundLeg {
        number: facts.billing().number.clone(),
        payer_limit_ms: limit.map(|limit| u64::try_from(limit.as_millis()).unwrap_or(u64::MAX)),
        is_emergency: calls_emergency(cx, facts, a),
    })
}

/// Whether the party of a leg is the peer of a trunk, and no user, queue or park slot.
fn is_on_trunk(leg: &Leg) -> bool {
    leg.user.is_none() && !leg.trunk.config.is_waiting_room()
}

/// The `max-duration` of the trunk of the user that has dialled leg B, has transferred a call to it, or pays for
/// it as a third party.
fn payer_limit(cx: &Cx<'_>, billing: &Billing, a: &Leg) -> Option<Duration> {
    let payer = UserId::new(billing.user.as_deref()?);
    if a.user.as_ref() == Some(&payer) {
        return a.trunk.config.max_duration;
    }
    let is_sent_by_payer = billing.transfer_of.is_some() || billing.third_party().is_some();
    if !is_sent_by_payer || billing.is_offer() {
        return None;
    }
    cx.env.routing.table().trunk_by_name(billing.user_trunk.as_deref()?)?.config.max_duration
}

/// Whether the number of a call is an emergency number, as dialled or as sent on.
fn calls_emergency(cx: &Cx<'_>, facts: &Facts, a: &Leg) -> bool {
    let table = cx.env.routing.table();
    table.is_emergency(&facts.billing().number)
        || UriRef::parse(facts.dialled())
            .is_ok_and(|uri| table.is_emergency_from(&a.trunk, called(uri)))
}

/// The longest time of a call from its answer. The limits of the node, of a leg's trunk and of its payer's trunk
/// cover the leg's whole dialog, so the time before a transfer counts too, such as the wait in a queue. A call
/// with an emergency service has no limit.
pub(super) fn duration_limit(cx: &Cx<'_>, facts: &Facts, [a, b]: [&Leg; 2]) -> Option<Duration> {
    let carried = |leg: &Leg| leg.outbound().and_then(|outbound| outbound.payer_limit_ms);
    let payer_of_b = match b.history {
        None if is_on_trunk(b) => payer_limit(cx, facts.billing(), a),
        None | Some(_) => carried(b).map(Duration::from_millis),
    };
    let left_for = |(leg, payer): (&Leg, Option<Duration>)| {
        let limits = [leg.trunk.config.max_duration, cx.env.config.calls.max_duration, payer];
        let limit = limits.into_iter().flatten().min()?;
        let before_ms = leg.history.as_ref().map_or(0, |history| history.connected_ms);
        Some(limit.saturating_sub(Duration::from_millis(before_ms)))
    };
    let legs = [(a, carried(a).map(Duration::from_millis)), (b, payer_of_b)];
    let limit = legs.into_iter().filter_map(left_for).min()?;
    (!is_emergency(cx, facts, [a, b])).then_some(limit)
}

/// Whether an emergency service is in the call, also after transfers.
pub(super) fn is_emergency(cx: &Cx<'_>, facts: &Facts, [a, b]: [&Leg; 2]) -> bool {
    calls_emergency(cx, facts, a)
        || [a, b].into_iter().filter_map(Leg::outbound).any(|outbound| outbound.is_emergency)
}
