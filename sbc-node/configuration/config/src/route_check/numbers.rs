//! Finds rows of the table of numbers whose calls do not reach their trunk or group.

use std::sync::Arc;

use sbc_contract::routing::{Number, NumberPattern, RouteDecision, RouteTarget};

use super::callers::Caller;
use super::findings::{Cause, Findings};
use super::prober::{Call, Prober, Trace};
use super::shapes::numbers_in;

const STEPS_MAX: usize = 12_000_000;
/// The callers that are still tried after one has reached the number.
const COMPARED_MAX: usize = 4;

pub(super) fn check(
    prober: &Prober<'_>,
    rows: impl Iterator<Item = (NumberPattern, Arc<str>)>,
    findings: &mut Findings,
) {
    let mut rows = rows.peekable();
    // The script may look the number up itself.
    if prober.is_scripted || rows.peek().is_none() {
        return;
    }
    prober.allow(STEPS_MAX);
    let routes = || prober.routes().filter(|(_, it)| matches!(it.target, RouteTarget::Numbers));
    let last_route = routes().last().map(|(index, _)| index);
    let of_routes = routes().flat_map(|(index, it)| prober.callers.of_route(index, &it.matches));
    let mut callers = prober.gather(of_routes.chain(prober.callers.representatives()));
    // DIDs are called from outside.
    callers.sort_by_key(|it| (!prober.callers.is_external(it.trunk), it.trunk.config.users));
    for (pattern, to) in rows {
        if prober.must_stop() {
            return;
        }
        let name = pattern.to_string();
        let row = Row { prober, numbers: numbers_in(&name), to: &to, last_route };
        if let Some(cause) = row.fault(&callers) {
            findings.add(format!("number {name}"), format!("the number {name}"), cause);
        }
    }
}

struct Row<'r, 'a> {
    prober: &'r Prober<'a>,
    /// The number, or some numbers of the block.
    numbers: Vec<String>,
    to: &'r str,
    /// The index of the last route with `numbers`.
    last_route: Option<usize>,
}

impl<'a> Row<'_, 'a> {
    fn fault(&self, callers: &[Caller<'a>]) -> Option<Cause> {
        let mut first_miss = None;
        let mut is_reached = false;
        let others = callers.iter().filter(|caller| **caller.trunk.name() != *self.to);
        for (position, caller) in others.enumerate() {
            if (is_reached && position >= COMPARED_MAX) || self.prober.must_stop() {
                return None;
            }
            match self.miss(caller) {
                None => is_reached = true,
                Some(trace) if self.is_shadowed(caller, &trace) => {
                    return Some(self.cause(caller, &trace));
                }
                Some(trace) => _ = first_miss.get_or_insert((caller, trace)),
            }
        }
        let (caller, trace) = first_miss.filter(|_| !is_reached)?;
        Some(self.cause(caller, &trace))
    }

    /// The path of a call that misses the row's target; `None` if any call of the caller arrives.
    fn miss(&self, caller: &Caller<'a>) -> Option<Trace<'a>> {
        let mut miss = None;
        for number in &self.numbers {
            for unix_s in &self.prober.times {
                let is_last = |index, _: &RouteDecision<'_>| Some(index) >= self.last_route;
                let trace = self.prober.trace_until(Call::new(caller, number, *unix_s), is_last);
                if self.arrives(number, &trace) {
                    return None;
                }
                miss.get_or_insert(trace);
            }
        }
        miss
    }

    fn arrives(&self, number: &str, trace: &Trace<'_>) -> bool {
        // The row may not be written yet, so a route with `numbers` counts whatever it has decided.
        let is_same_number = trace.routed.parse::<Number>() == number.parse();
        let mut matches = trace.matches.iter();
        let first = matches.find(|(index, _)| is_same_number || !self.has_numbers(*index));
        let Some((index, decision)) = first else { return false };
        if self.has_numbers(*index) || self.prober.route(*index).control.is_some() {
            return true;
        }
        let RouteDecision::Forwarded { target, trunks, .. } = decision else { return false };
        **target == *self.to || trunks.iter().any(|trunk| **trunk.name() == *self.to)
    }

    fn has_numbers(&self, index: usize) -> bool {
        matches!(self.prober.route(index).target, RouteTarget::Numbers)
    }

    /// Whether a route with `numbers` is meant for this caller, and comes too late.
    fn is_shadowed(&self, caller: &Caller<'_>, trace: &Trace<'_>) -> bool {
        let callers = &self.prober.callers;
        let Some((winner, RouteDecision::Forwarded { trunks, .. })) = trace.winner() else {
            return false;
        };
        let is_inbound = callers.is_external(caller.trunk)
            && !trunks.iter().any(|trunk| callers.is_external(trunk));
        let later = trace.matches.iter().filter(|(at, _)| at > winner && self.has_numbers(*at));
        let mut later = later.map(|(index, _)| &self.prober.route(*index).matches);
        later.any(|matches| is_inbound || !matches.trunks.is_empty() || !matches.realms.is_empty())
    }

    fn cause(&self, caller: &Caller<'_>, trace: &Trace<'_>) -> Cause {
        let route = trace.winner().map(|(index, _)| *index);
        let is_translated = trace.routed.parse::<Number>() != self.numbers[0].parse();
        let advice = match is_translated {
            true => "Write the number in the form that translate-in gives it".to_owned(),
            false => format!("Add a route with numbers = true{}", self.prober.above(route)),
        };
        Cause {
            before_subjects: format!("calls from {caller} to "),
            after_subjects: format!(" {}. {advice}", self.prober.describe(trace.winner())),
            route,
        }
    }
}
