//! Finds routes for a DID or a range of DIDs whose calls are taken by wider routes above them.

use sbc_contract::routing::{RouteConfig, RouteDecision, RouteTarget};

use super::callers::{CARRIERS_MAX, Caller};
use super::findings::{Cause, Findings};
use super::prober::{Call, Prober, Trace, targets_with};
use super::shapes::{Shape, VARIANTS};

const STEPS_MAX: usize = 12_000_000;
/// A shorter prefix, such as `+4930`, stands for a region.
const DID_LENGTH_MIN: usize = 7;
/// A prefix of this length, such as `+4930555200`, counts as a whole number.
const WHOLE_LENGTH_MIN: usize = 11;
/// The search for the callers of a route passes all trunks. So many of them cost one step.
const TRUNKS_PER_STEP: usize = 64;

pub(super) fn check(prober: &Prober<'_>, findings: &mut Findings) {
    // The script may choose a target before the routes do.
    if prober.is_scripted {
        return;
    }
    prober.allow(STEPS_MAX);
    let carriers = targets_with(prober, |trunk| prober.callers.is_external(trunk));
    for (index, route) in prober.routes() {
        let (RouteTarget::To(target), Some(ruri)) = (&route.target, &route.matches.ruri) else {
            continue;
        };
        let mut shapes = Shape::all_of(ruri);
        shapes.retain(|shape| shape.stem.len() >= DID_LENGTH_MIN);
        if shapes.is_empty() {
            continue;
        }
        prober.spend(prober.config.routing.trunks.len() / TRUNKS_PER_STEP);
        let mut callers = prober.gather(prober.callers.of_route(index, &route.matches));
        // An inbound route is of no use if only inside trunks reach it.
        let is_carrier = |caller: &Caller<'_>| prober.callers.is_external(caller.trunk);
        let is_inbound = !carriers.contains(&**target) && callers.iter().any(is_carrier);
        if is_inbound {
            callers.retain(is_carrier);
        }
        for shape in &shapes {
            if prober.must_stop() {
                return;
            }
            let mut lost = shadowed_call(prober, index, shape, &callers);
            // The DID may belong to any one of the carriers.
            if lost.is_none() && is_inbound && callers.len() > 1 {
                let each = callers.chunks(1).take(CARRIERS_MAX);
                let mut each = each.filter_map(|one| shadowed_call(prober, index, shape, one));
                lost = each.find(|(_, trace)| prober.goes_inside(trace));
            }
            if let Some((caller, trace)) = lost {
                report(prober, route, shape, caller, &trace, findings);
            }
        }
    }
}

/// A call that the route at `index` loses to a wider route; `None` if any call reaches the route's target.
fn shadowed_call<'a, 'c>(
    prober: &Prober<'a>,
    index: usize,
    shape: &Shape,
    callers: &'c [Caller<'a>],
) -> Option<(&'c Caller<'a>, Trace<'a>)> {
    let mut first = None;
    for number in numbers_of(shape) {
        for caller in callers {
            for unix_s in &prober.times {
                if prober.must_stop() {
                    return None;
                }
                let call = Call::new(caller, &number, *unix_s);
                let trace = prober.trace_until(call, |at, _| at >= index);
                let Some((_, own)) = trace.matches.iter().find(|(at, _)| *at == index) else {
                    continue;
                };
                let (winner, decision) = trace.winner()?;
                if *winner == index || has_same_target(decision, own) {
                    return None;
                }
                if first.is_none() {
                    if !is_wider(prober.route(*winner), shape) {
                        return None;
                    }
                    first = Some((caller, trace));
                }
            }
        }
    }
    first
}

/// A prefix also matches longer numbers, but nobody dials further digits after a whole number.
fn numbers_of(shape: &Shape) -> Vec<String> {
    if shape.stem.len() >= WHOLE_LENGTH_MIN && shape.has_stem_alone() {
        return vec![shape.stem.clone()];
    }
    (0..VARIANTS).map(|variant| shape.number(variant)).collect()
}

fn has_same_target(one: &RouteDecision<'_>, other: &RouteDecision<'_>) -> bool {
    matches!(
        (one, other),
        (RouteDecision::Forwarded { target, .. }, RouteDecision::Forwarded { target: other, .. })
            if target == other
    )
}

/// Whether a route takes the numbers of a shape without naming them. Otherwise it overrides their route on purpose.
fn is_wider(route: &RouteConfig, shape: &Shape) -> bool {
    let mut own = route.matches.ruri.iter().flat_map(Shape::all_of);
    matches!(route.target, RouteTarget::To(_) | RouteTarget::Reject(_))
        && route.control.is_none()
        && !route.matches.for_users
        && route.matches.to.is_none()
        && !own.any(|own| own.stem.starts_with(&shape.stem))
}

fn report(
    prober: &Prober<'_>,
    route: &RouteConfig,
    shape: &Shape,
    caller: &Caller<'_>,
    trace: &Trace<'_>,
    findings: &mut Findings,
) {
    let name = &route.name;
    let winner = trace.winner().map(|(index, _)| *index);
    let cause = Cause {
        before_subjects: format!("route \"{name}\" gets no calls to "),
        after_subjects: format!(
            ": those from {caller} {}. Move \"{name}\"{}",
            prober.describe(trace.winner()),
            prober.above(winner)
        ),
        route: winner,
    };
    findings.add(format!("route for {}", shape.stem), shape.stem.clone(), cause);
}
