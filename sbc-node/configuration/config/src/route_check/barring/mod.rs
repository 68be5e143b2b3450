//! Finds barred numbers that can be called nevertheless: an earlier route takes the call, or another
//! spelling of the number passes.
//!
//! A call that passes is a [`Leak`]. `intent.rs` tells the exceptions that the operator has meant from
//! mistakes, and `spellings.rs` has the other ways to dial a number.

mod intent;
mod spellings;

use std::sync::Arc;

use hashbrown::HashSet;
use sbc_contract::routing::{RouteConfig, RouteDecision, RouteMatch, RouteTarget, Trunk};

use self::intent::{Exception, Intent};
use self::spellings::Spellings;
use super::callers::Caller;
use super::findings::{Cause, Findings};
use super::prober::{Call, Prober, Trace};
use super::shapes::{Shape, VARIANTS};

/// The steps for all barring rules. Each prefix gets an equal share.
const STEPS_MAX: usize = 8_000_000;
/// The smallest share, which is enough for a few sources.
const STEPS_MIN: usize = 2_000;
/// The cost of a leak, so that the steps also bound the memory of the findings.
const STEPS_OF_LEAK: usize = 200;
/// The numbers that are tried for a rule that bars all calls of some callers.
const ANY_NUMBER: [&str; 3] = ["+", "0", "2"];

/// A route with `reject`, or the rows with `reject` in a prefix file.
struct Rule<'a> {
    index: usize,
    route: &'a RouteConfig,
    shapes: Vec<Shape>,
    names_numbers: bool,
}

impl<'a> Rule<'a> {
    fn of((index, route): (usize, &'a RouteConfig)) -> Option<Rule<'a>> {
        let matches = &route.matches;
        let shapes = match (&route.target, matches.ruri.as_ref().or(matches.to.as_ref())) {
            (RouteTarget::Reject(_), Some(condition)) => Shape::all_of(condition),
            // A `reject` for everybody's remaining calls bars nothing in particular.
            (RouteTarget::Reject(_), None)
                if names_callers(matches) || matches.schedule.is_some() =>
            {
                let shapes = ANY_NUMBER.map(Shape::of_prefix).into();
                return Some(Rule { index, route, shapes, names_numbers: false });
            }
            (RouteTarget::Table(table), _) => {
                let prefixes = table.barred_prefixes();
                prefixes.iter().filter(|it| !it.is_empty()).map(|it| Shape::of_prefix(it)).collect()
            }
            _ => Vec::new(),
        };
        (!shapes.is_empty()).then_some(Rule { index, route, shapes, names_numbers: true })
    }

    /// Follows a call up to the route that would connect it without the rule.
    fn trace<'p>(&self, prober: &Prober<'p>, call: Call<'_>) -> Trace<'p> {
        prober.trace_until(call, |index, decision| {
            index > self.index && !matches!(decision, RouteDecision::Refused(_))
        })
    }

    fn refuses(&self, trace: &Trace<'_>) -> bool {
        let mut own = trace.matches.iter().filter(|(index, _)| *index == self.index);
        own.any(|(_, decision)| matches!(decision, RouteDecision::Refused(_)))
    }
}

/// Whether a route has a condition on the caller, other than its trunk.
fn names_callers(matches: &RouteMatch) -> bool {
    let RouteMatch { from, from_domains, users, tenants, .. } = matches;
    from.is_some() || !from_domains.is_empty() || !users.is_empty() || !tenants.is_empty()
}

/// A call that a rule should bar, and that another route connects.
struct Leak<'a> {
    caller: Caller<'a>,
    /// The stem of the barred numbers.
    stem: String,
    dialled: String,
    /// The number as the routes see it.
    routed: String,
    route: usize,
    /// The group or trunk that gets the call, and its first trunk. `None` for the call's own URI.
    target: Option<(Arc<str>, &'a Trunk)>,
    /// The rule matches the call, but comes too late. Otherwise it does not match this spelling.
    is_shadowed: bool,
}

impl<'a> Leak<'a> {
    /// `None` if the call is refused.
    fn of(
        caller: &Caller<'a>,
        shape: &Shape,
        dialled: &str,
        trace: &Trace<'a>,
    ) -> Option<Leak<'a>> {
        let (route, decision) = trace.winner()?;
        let target = match decision {
            RouteDecision::Forwarded { target, trunks, .. } => {
                Some((Arc::clone(target), &***trunks.first()?))
            }
            RouteDecision::OwnUri => None,
            RouteDecision::Refused(_) | RouteDecision::UnlistedNumber | RouteDecision::NoMatch => {
                return None;
            }
        };
        Some(Leak {
            caller: caller.clone(),
            stem: shape.stem.clone(),
            dialled: dialled.to_owned(),
            routed: trace.routed.clone(),
            route: *route,
            target,
            is_shadowed: false,
        })
    }

    fn is_inbound(&self, prober: &Prober<'_>) -> bool {
        let callers = &prober.callers;
        callers.is_external(self.caller.trunk)
            && self.target.as_ref().is_some_and(|(_, trunk)| !callers.is_external(trunk))
    }
}

/// The results of all witness calls for one rule.
#[derive(Default)]
struct Survey<'a> {
    leaks: Vec<Leak<'a>>,
    /// The routes that would connect the calls that the rule bars.
    guarded_routes: HashSet<usize>,
    /// The groups and trunks that would get these calls.
    guarded_targets: HashSet<Arc<str>>,
    bars_any_call: bool,
}

pub(super) fn check(prober: &Prober<'_>, findings: &mut Findings) {
    let rules: Vec<Rule<'_>> = prober.routes().filter_map(Rule::of).collect();
    if rules.is_empty() {
        return;
    }
    let intent = Intent::new(prober);
    let spellings = Spellings::new(prober);
    let shapes: usize = rules.iter().map(|rule| rule.shapes.len()).sum();
    let share = (STEPS_MAX / shapes).max(STEPS_MIN);
    let mut steps_left = STEPS_MAX;
    for rule in &rules {
        let allowed = (share * rule.shapes.len()).min(steps_left);
        prober.allow(allowed);
        let mut probe = RuleProbe {
            prober,
            intent: &intent,
            spellings: &spellings,
            rule,
            survey: Survey::default(),
        };
        probe.run();
        steps_left -= allowed - prober.steps_left();
        let leaks = probe.survey.leaks.iter();
        let mut mistakes: Vec<_> =
            leaks.filter(|leak| intent.is_mistake(rule, leak, &probe.survey)).collect();
        // A rule for called numbers is about outbound calls, if it misses any of those.
        let is_from_inside = |leak: &&Leak<'_>| !prober.callers.is_external(leak.caller.trunk);
        if rule.names_numbers && mistakes.iter().any(is_from_inside) {
            let sources = &rule.route.matches.trunks;
            mistakes.retain(|leak| !leak.is_inbound(prober) || !sources.is_empty());
        }
        for leak in mistakes {
            report(prober, rule, leak, findings);
        }
    }
}

/// Makes the witness calls of one rule.
struct RuleProbe<'p, 'a> {
    prober: &'p Prober<'a>,
    intent: &'p Intent<'p, 'a>,
    spellings: &'p Spellings,
    rule: &'p Rule<'a>,
    survey: Survey<'a>,
}

impl<'a> RuleProbe<'_, 'a> {
    fn run(&mut self) {
        let (prober, rule) = (self.prober, self.rule);
        let callers = prober.gather(prober.callers.of_route(rule.index, &rule.route.matches));
        for shape in &rule.shapes {
            for caller in &callers {
                if prober.must_stop() {
                    return;
                }
                let leak =
                    prober.times.iter().find_map(|time| self.find_leak(caller, shape, *time));
                if let Some(leak) = leak {
                    prober.spend(STEPS_OF_LEAK);
                    self.survey.leaks.push(leak);
                }
            }
        }
    }

    fn find_leak(&mut self, caller: &Caller<'a>, shape: &Shape, unix_s: u64) -> Option<Leak<'a>> {
        // The first number that the rule bars, and the first that an exception lets pass.
        let mut barred = None;
        let mut excepted = None;
        for variant in 0..VARIANTS {
            let number = shape.number(variant);
            let call = Call::new(caller, &number, unix_s);
            let trace = self.trace(call);
            if self.prober.table.is_emergency(&trace.routed) {
                continue;
            }
            if !self.rule.refuses(&trace) {
                match self.rewritten(caller, shape, call, &trace) {
                    Some(leak) => return Some(leak),
                    None => continue,
                }
            }
            let Some(leak) = Leak::of(caller, shape, &number, &trace) else {
                self.note_barred(&trace);
                barred.get_or_insert(number);
                continue;
            };
            let leak = Leak { is_shadowed: true, ..leak };
            match self.intent.exception(self.rule, &leak) {
                Some(Exception::Callers) => return None,
                Some(Exception::Numbers) => _ = excepted.get_or_insert(leak),
                None => return Some(leak),
            }
        }
        match barred {
            Some(number) => self.find_spelling(caller, shape, &number, unix_s),
            // Each route takes only some of the numbers, but together they leave none to the rule.
            None => excepted.filter(|it| self.rule.names_numbers && it.dialled != shape.stem),
        }
    }

    fn trace(&self, call: Call<'_>) -> Trace<'a> {
        self.rule.trace(self.prober, call)
    }

    fn note_barred(&mut self, trace: &Trace<'a>) {
        self.survey.bars_any_call = true;
        if let Some((index, RouteDecision::Forwarded { target, .. })) = trace.matches.last() {
            self.survey.guarded_routes.insert(*index);
            self.survey.guarded_targets.insert(Arc::clone(target));
        }
    }

    /// The leak of a rule for `0900`, if `translate-in` makes `+49900` of that before the routes see it.
    fn rewritten(
        &self,
        caller: &Caller<'a>,
        shape: &Shape,
        call: Call<'_>,
        trace: &Trace<'a>,
    ) -> Option<Leak<'a>> {
        let is_respelt = trace.routed.starts_with('+') != call.number.starts_with('+');
        if !is_respelt || !self.rule.refuses(&self.trace(Call { skips_translation: true, ..call }))
        {
            return None;
        }
        // A rule for both +53 and 01153 does not mean the national numbers that begin with 01153.
        if let Some(digits) = call.number.strip_prefix("011")
            && self.rule.refuses(&self.trace(Call { number: &format!("+{digits}"), ..call }))
        {
            return None;
        }
        let leak = Leak::of(caller, shape, call.number, trace)?;
        self.intent.exception(self.rule, &leak).is_none().then_some(leak)
    }

    /// A spelling of a barred number that passes, and arrives at its target as that number.
    fn find_spelling(
        &self,
        caller: &Caller<'a>,
        shape: &Shape,
        barred: &str,
        unix_s: u64,
    ) -> Option<Leak<'a>> {
        if !self.rule.names_numbers {
            return None;
        }
        let international = spellings::international(caller.trunk, barred)?;
        self.spellings.of(&international).find_map(|dialled| {
            let trace = self.prober.trace(Call::new(caller, &dialled, unix_s));
            let (_, RouteDecision::Forwarded { trunks, called, .. }) = trace.winner()? else {
                return None;
            };
            let mut trunks = trunks.iter().filter(|trunk| trunk.config.leads_to_network());
            if !trunks.any(|trunk| spellings::is_same(caller.trunk, trunk, called, &international))
            {
                return None;
            }
            let leak = Leak::of(caller, shape, &dialled, &trace)?;
            let tail = barred.len() - shape.stem.len();
            (!self.intent.allows_number(&leak, tail)).then_some(leak)
        })
    }
}

fn report(prober: &Prober<'_>, rule: &Rule<'_>, leak: &Leak<'_>, findings: &mut Findings) {
    let Leak { caller, stem, dialled, routed, .. } = leak;
    let (name, other) = (&rule.route.name, &prober.route(leak.route).name);
    let reservation = prober.reservation(Some(leak.route));
    let (subject, after_subjects) = if leak.is_shadowed {
        let subject = match rule.names_numbers {
            true if stem.is_empty() => format!("to {dialled} from {caller}"),
            true => format!("to {stem} from {caller}"),
            false => format!("from {caller}"),
        };
        let advice = format!(
            ": route \"{other}\" takes them first{reservation}. Move \"{name}\" above \"{other}\", \
             or give it a source that leaves these callers out"
        );
        (subject, advice)
    } else {
        let seen =
            if routed == dialled { String::new() } else { format!(", translated to {routed}") };
        let advice = format!(
            ": route \"{other}\" connects them{reservation}. Normalise numbers to E.164 with \
             translate-in and bar that form, or bar this spelling too"
        );
        (format!("to {stem} from {caller} (dialled as {dialled}{seen})"), advice)
    };
    let before_subjects = format!("route \"{name}\" does not bar calls ");
    let key = format!("barring {stem} {caller} {}", leak.is_shadowed);
    findings.add(key, subject, Cause { before_subjects, after_subjects, route: Some(rule.index) });
}
