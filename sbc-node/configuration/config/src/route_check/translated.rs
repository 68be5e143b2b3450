//! Finds conditions that are written as callers dial, such as `0171`, although `translate-in` rewrites those
//! numbers before routes and limits see them.

use sbc_contract::routing::{
    CallsBy, Field, RouteConfig, RouteDecision, RouteTarget, Trunk, UserMatch, translate_number,
};

use super::findings::{Cause, Findings};
use super::prober::{Call, Prober, as_sent};
use super::shapes::{Shape, VARIANTS};

const STEPS_MAX: usize = 4_000_000;
/// A stem of this length is a public number, even if only some lengths of it are translated. A shorter one may
/// be a range of extensions.
const PUBLIC_STEM_MIN: usize = 6;

pub(super) fn check(prober: &Prober<'_>, findings: &mut Findings) {
    if prober.config.routing.trunks.iter().all(|trunk| trunk.translate_in.is_empty()) {
        return;
    }
    prober.allow(STEPS_MAX);
    check_limits(prober, findings);
    for (index, route) in prober.routes() {
        if prober.must_stop() {
            return;
        }
        check_route(prober, index, route, findings);
    }
}

fn check_route(prober: &Prober<'_>, index: usize, route: &RouteConfig, findings: &mut Findings) {
    let matches = &route.matches;
    let mut conditions = vec![(Field::From, "from", &matches.from)];
    // The check of barring reports the called numbers that a rule misses.
    if !matches!(route.target, RouteTarget::Reject(_)) {
        conditions.push((Field::RequestUri, "to", &matches.ruri));
        conditions.push((Field::To, "to", &matches.to));
    }
    for (field, direction, condition) in conditions {
        let Some(condition) = condition else { continue };
        // Nearly all conditions are in E.164, which needs no search for their callers.
        let mut shapes = Shape::all_of(condition);
        shapes.retain(|shape| !shape.stem.is_empty() && !shape.stem.starts_with('+'));
        for shape in shapes {
            if prober.must_stop() {
                return;
            }
            // A route that strips its prefix expects a whole number behind it.
            let is_public = shape.stem.len() >= PUBLIC_STEM_MIN && route.strip == 0;
            let mut stems = prober.callers.of_route(index, matches).map(|caller| {
                missed_stem(prober, caller.trunk, field, condition, &shape, is_public)
            });
            // A trunk without that translation needs the condition as it is.
            let Some(Some(translated)) = stems.next() else { continue };
            if !stems.all(|stem| stem.is_some()) {
                continue;
            }
            let cause = Cause {
                before_subjects: format!("route \"{}\" gets no calls {direction} ", route.name),
                after_subjects: advice(&translated),
                route: Some(index),
            };
            findings.add(format!("translated {direction} {}", shape.stem), shape.stem, cause);
        }
    }
}

/// A limit sees the number as the target receives it, so `translate-out` may restore the dialled form.
fn check_limits(prober: &Prober<'_>, findings: &mut Findings) {
    for limit in &prober.config.routing.admission.callers {
        let CallsBy::Prefix(prefixes) = &limit.by else { continue };
        let condition = UserMatch::Prefix(prefixes.clone());
        for shape in Shape::all_of(&condition) {
            if shape.stem.starts_with('+') || prober.must_stop() {
                continue;
            }
            let mut translated = None;
            let mut is_counted = false;
            for caller in prober.callers.representatives() {
                let number = shape.number(0);
                let trace = prober.trace(Call::new(&caller, &number, prober.times[0]));
                let Some((_, RouteDecision::Forwarded { trunks, called, .. })) = trace.winner()
                else {
                    continue;
                };
                is_counted |= trunks.iter().any(|trunk| condition.holds(&as_sent(trunk, called)));
                let field = Field::RequestUri;
                translated = translated.or_else(|| {
                    missed_stem(prober, caller.trunk, field, &condition, &shape, false)
                });
            }
            if !is_counted && let Some(translated) = translated {
                let cause = Cause {
                    before_subjects: format!("limit \"{}\" counts no calls to ", limit.name),
                    after_subjects: advice(&translated),
                    route: None,
                };
                findings.add(format!("limit {} {}", limit.name, shape.stem), shape.stem, cause);
            }
        }
    }
}

/// The stem of a shape after the trunk's `translate-in`, if the condition no longer holds for its numbers then.
/// `is_public` says that one such number suffices.
fn missed_stem(
    prober: &Prober<'_>,
    trunk: &Trunk,
    field: Field,
    condition: &UserMatch,
    shape: &Shape,
    is_public: bool,
) -> Option<String> {
    prober.spend(VARIANTS);
    let miss = |dialled: String| {
        let mut translated = dialled.clone();
        translate_number(&trunk.config.translate_in, field, &mut translated);
        if condition.holds(&translated) {
            return None;
        }
        let tail = dialled.strip_prefix(&shape.stem)?;
        translated.strip_suffix(tail).map(str::to_owned)
    };
    // A further 0 would turn the prefix 0 into 00, and 00 into no number at all.
    let adds_zero = |number: &String| number[shape.stem.len()..].starts_with('0');
    let numbers = (0..VARIANTS).map(|variant| shape.number(variant));
    let mut misses = numbers.filter(|number| !adds_zero(number)).map(miss);
    if is_public {
        return misses.find_map(|stem| stem).or_else(|| miss(shape.stem.clone()));
    }
    misses.collect::<Option<Vec<String>>>()?.pop()
}

fn advice(translated: &str) -> String {
    format!(", because translate-in rewrites these numbers first. Write {translated} instead")
}
