//! Finds emergency numbers that are barred, have no route, or leave as another number.

use hashbrown::HashSet;
use sbc_contract::registrar::is_public_number;
use sbc_contract::routing::{RouteConfig, RouteDecision, RouteMatch, RouteTarget, is_service};

use super::callers::Caller;
use super::findings::{Cause, Findings};
use super::prober::{Call, Prober, Trace, as_sent, target_names, targets_with};
use super::shapes::Shape;

const STEPS_MAX: usize = 4_000_000;
/// A route for a prefix of at most this length, such as `+353`, is an outside line. Longer ones are for DIDs.
const OUTSIDE_PREFIX_MAX: usize = 4;
/// The most prefixes of routes that are tried to find a caller's carrier.
const SHAPES_MAX: usize = 64;
/// Two spellings of an ordinary number.
const ORDINARY: [&str; 2] = ["+15550123456", "0015550123456"];

pub(super) fn check(prober: &Prober<'_>, findings: &mut Findings) {
    let listed = &prober.config.routing.admission.emergency;
    // The list may have `+112` only so that this spelling of 112 is exempt from limits too.
    let is_spelling =
        |it: &str| it.strip_prefix('+').is_some_and(|it| prober.table.is_emergency(it));
    let numbers = listed.iter().map(|number| number.trim_start_matches("tel:"));
    let numbers: Vec<&str> = numbers.filter(|it| !is_service(it) && !is_spelling(it)).collect();
    if numbers.is_empty() {
        return;
    }
    prober.allow(STEPS_MAX);
    let with_line = callers_with_outside_line(prober);
    let barred = barred_callers(prober, &with_line);
    let callers = with_line.iter().map(|it| (it, true)).chain(barred.iter().map(|it| (it, false)));
    let mut reported = HashSet::new();
    for (caller, needs_route) in callers {
        for number in &numbers {
            if prober.must_stop() {
                return;
            }
            let mut calls = prober.times.iter().map(|time| Call::new(caller, number, *time));
            let Some(cause) = calls.find_map(|call| fault(prober, call, needs_route)) else {
                continue;
            };
            // A fault of the whole trunk is not repeated for each of its barred users.
            if reported.insert((caller.trunk.id, *number, cause.clone())) || needs_route {
                let subject = format!("to {number} from {caller}");
                findings.add(format!("emergency {subject}"), subject, cause);
            }
        }
    }
}

/// The callers that may call the public network, and so must reach the emergency services.
fn callers_with_outside_line<'a>(prober: &Prober<'a>) -> Vec<Caller<'a>> {
    let networks = targets_with(prober, |trunk| trunk.config.leads_to_network());
    let external = targets_with(prober, |trunk| prober.callers.is_external(trunk));
    let leads_to = |route: &RouteConfig, targets: &HashSet<&str>| {
        target_names(route).iter().any(|name| targets.contains(&**name))
    };
    let lines = prober.routes().filter(|(_, route)| leads_to(route, &networks) && is_broad(route));
    // Many routes differ only in their numbers, and have the same callers.
    let mut seen = HashSet::new();
    let lines = lines.filter(|(_, route)| {
        let RouteMatch { trunks, realms, from, from_domains, users, tenants, .. } = &route.matches;
        from.is_some()
            || seen.insert((trunks, realms, from_domains, users, tenants, target_names(route)))
    });
    let of_lines = lines.flat_map(|(_, route)| {
        let is_wholesale = leads_to(route, &external) && !route.matches.trunks.is_empty();
        // Any route, also a later one, may be the one for emergency calls.
        prober.callers.of_route(usize::MAX - 1, &route.matches).filter(move |caller| {
            let trunk = caller.trunk;
            let is_target = |name: &_| prober.table.leads_to(name, trunk.name());
            !trunk.config.is_bot()
                && (is_wholesale || !prober.callers.is_external(trunk))
                && !target_names(route).iter().any(|name| is_target(&**name))
        })
    });
    let mut callers = prober.gather(of_lines);
    if !callers.is_empty() {
        let known: HashSet<_> = callers.iter().map(|caller| caller.trunk.id).collect();
        let phones = prober.callers.representatives().filter(|caller| caller.trunk.config.users);
        callers.extend(phones.filter(|caller| !known.contains(&caller.trunk.id)));
    }
    callers
}

fn is_broad(route: &RouteConfig) -> bool {
    let is_short = |shape: &Shape| {
        shape.stem.len() <= OUTSIDE_PREFIX_MAX && is_public_number(&shape.number(0))
    };
    let matches = &route.matches;
    !matches.for_users
        && matches.to.is_none()
        && matches.domains.is_empty()
        && matches.ruri.as_ref().is_none_or(|ruri| Shape::all_of(ruri).iter().any(is_short))
}

/// The users, tenants and extensions that routes with `reject` name, on the trunks of `with_line`.
fn barred_callers<'a>(prober: &Prober<'a>, with_line: &[Caller<'a>]) -> Vec<Caller<'a>> {
    let trunks: HashSet<_> = with_line.iter().map(|caller| caller.trunk.id).collect();
    let rules = prober.routes().filter(|(_, route)| matches!(route.target, RouteTarget::Reject(_)));
    let callers = rules.flat_map(|(index, route)| {
        prober.callers.of_route(index, &route.matches).filter(move |caller| {
            let is_stranger = caller.identity.from.as_deref().is_some_and(is_public_number);
            !is_stranger || !route.matches.trunks.is_empty()
        })
    });
    let mut callers = prober.gather(callers);
    callers.retain(|it| trunks.contains(&it.trunk.id) && it.identity != Default::default());
    callers
}

fn fault(prober: &Prober<'_>, call: Call<'_>, needs_route: bool) -> Option<Cause> {
    let trace = prober.trace(call);
    let winner = trace.winner();
    let route = winner.map(|(index, _)| *index);
    let add_route = format!("Add a route for the emergency numbers{}", prober.above(route));
    let (detail, advice) = match winner.map(|(_, decision)| decision) {
        Some(RouteDecision::Refused(_)) => (String::new(), add_route),
        _ if !needs_route => return None,
        // The script may choose a target for calls that no route takes.
        None if prober.is_scripted => return None,
        None => (String::new(), add_route),
        Some(RouteDecision::Forwarded { trunks, called, .. }) => {
            if trunks.iter().all(|trunk| !trunk.config.enabled) {
                (", which has no enabled trunk".to_owned(), add_route)
            } else if trunks.iter().all(|trunk| trunk.config.users) {
                if may_be_user(prober, call.caller, called) {
                    return None;
                }
                (", where no user has that number".to_owned(), add_route)
            } else if ends_inside(prober, call, &trace) {
                (", which has no route for them to a carrier".to_owned(), add_route)
            } else if misses_emergency_route(prober, call, &trace) {
                let advice = format!("{add_route}, even if they shall stay inside");
                (", which is meant for other numbers".to_owned(), advice)
            } else {
                let sent = accidental_rewrite(prober, call, &trace)?;
                let advice = "Exempt the emergency numbers from translate-in, strip, prepend and translate-out";
                (format!(", rewritten to {sent}"), advice.to_owned())
            }
        }
        Some(_) => return None,
    };
    let is_timed = prober.times.len() > 1
        && prober.times.iter().any(|unix_s| {
            prober.trace(Call { unix_s: *unix_s, ..call }).winner().map(|(index, _)| *index)
                != route
        });
    let hours = if is_timed { " at some times of the week" } else { "" };
    let (handling, reservation) = (prober.describe(winner), prober.reservation(None));
    Some(Cause {
        before_subjects: "emergency calls ".to_owned(),
        after_subjects: format!(" {handling}{detail}{hours}{reservation}. {advice}"),
        route,
    })
}

/// Whether a route for extensions, such as `^1\d\d$`, keeps the call from the carrier that the caller uses otherwise.
/// A route for the emergency number alone, which may lead to a security desk, is intended.
fn ends_inside(prober: &Prober<'_>, call: Call<'_>, trace: &Trace<'_>) -> bool {
    let Some((route, RouteDecision::Forwarded { trunks, called, .. })) = trace.winner() else {
        return false;
    };
    let leaves = |call: Call<'_>| {
        prober.trace(call).winner().is_some_and(|(_, it)| prober.callers.is_outbound(it))
    };
    let is_dead_end = trunks.iter().all(|trunk| {
        let (pbx, number) = (Caller::of_trunk(trunk), as_sent(trunk, called));
        !prober.callers.is_external(trunk) && !leaves(Call::new(&pbx, &number, call.unix_s))
    });
    is_dead_end
        && takes_similar_number(prober, call, *route)
        && ordinary_numbers(prober).any(|number| leaves(Call { number: &number, ..call }))
}

/// Whether a general route keeps the call inside, although the caller has an emergency route to a carrier. That
/// route then comes too late, or lacks this number.
fn misses_emergency_route(prober: &Prober<'_>, call: Call<'_>, trace: &Trace<'_>) -> bool {
    let Some((route, _)) = trace.winner() else { return false };
    if !prober.goes_inside(trace) || !takes_similar_number(prober, call, *route) {
        return false;
    }
    prober.config.routing.admission.emergency.iter().any(|number| {
        let call = Call { number, ..call };
        let all = prober.trace_until(call, |_, _| false);
        all.matches.iter().any(|(index, decision)| {
            prober.callers.is_outbound(decision) && !takes_similar_number(prober, call, *index)
        })
    })
}

/// Whether a route also matches an ordinary number that resembles the emergency number of the call.
fn takes_similar_number(prober: &Prober<'_>, call: Call<'_>, route: usize) -> bool {
    let Some(number) = similar_number(prober, call.number) else { return false };
    let trace = prober.trace_until(Call { number: &number, ..call }, |index, _| index >= route);
    trace.matches.iter().any(|(index, _)| *index == route)
}

/// Some public numbers, also for callers that may dial only their own country.
fn ordinary_numbers(prober: &Prober<'_>) -> impl Iterator<Item = String> {
    let conditions = prober.routes().filter_map(|(_, route)| route.matches.ruri.as_ref());
    let of_routes = conditions.flat_map(Shape::all_of).take(SHAPES_MAX).map(|it| it.number(0));
    ORDINARY.into_iter().map(str::to_owned).chain(of_routes.filter(|it| is_public_number(it)))
}

/// An ordinary number that differs from an emergency number in its last digit.
fn similar_number(prober: &Prober<'_>, emergency: &str) -> Option<String> {
    let mut head = emergency.to_owned();
    head.pop();
    let mut similar = ['7', '4', '3'].into_iter().map(|digit| format!("{head}{digit}"));
    similar.find(|number| !prober.table.is_emergency(number))
}

fn may_be_user(prober: &Prober<'_>, caller: &Caller<'_>, number: &str) -> bool {
    let Some(registrar) = &prober.config.registrar else { return true };
    let first = registrar.policy.domains.first().map(|domain| &**domain);
    let domain = caller.identity.domain.or(first).unwrap_or("");
    registrar.users.knows(&format!("{number}@{domain}"))
}

/// The number that a trunk gets in place of the emergency number, if a rule for ordinary numbers has made it.
/// A rule for the emergency number alone, which may name the local PSAP, is intended.
fn accidental_rewrite(prober: &Prober<'_>, call: Call<'_>, trace: &Trace<'_>) -> Option<String> {
    let (route, RouteDecision::Forwarded { trunks, called, .. }) = trace.winner()? else {
        return None;
    };
    let similar = similar_number(prober, call.number)?;
    trunks.iter().find_map(|trunk| {
        let sent_by_same_route = |number: &str| match prober.trace(Call { number, ..call }).winner()
        {
            Some((other, RouteDecision::Forwarded { called, .. })) if other == route => {
                Some(as_sent(trunk, called))
            }
            Some(_) | None => None,
        };
        let sent = as_sent(trunk, called);
        if prober.table.is_emergency(&sent) || is_service(&sent) {
            return None;
        }
        // The carrier demands a technical prefix before every number.
        let prefix = sent.strip_suffix(call.number).filter(|prefix| !prefix.contains('+'));
        let is_technical = prefix.is_some_and(|prefix| {
            let mut ordinary = ORDINARY.into_iter().filter_map(sent_by_same_route);
            prefix != "00" && ordinary.any(|number| number.starts_with(prefix))
        });
        let is_general = sent_by_same_route(&similar).is_some_and(|it| it != similar && it != sent);
        (is_general && !is_technical).then_some(sent)
    })
}
