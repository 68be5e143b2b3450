//! Tells intended exceptions to a barring rule from mistakes.
//!
//! No key marks a route as an exception. It counts as one if it is more specific than the rule: it names
//! some of the barred numbers, or singles out callers that a general route below the rule serves too.

use std::cell::OnceCell;

use sbc_contract::registrar::is_public_number;
use sbc_contract::routing::{RouteDecision, RouteMatch, RouteTarget, Trunk};

use super::super::callers::Caller;
use super::super::prober::{Call, Prober};
use super::super::shapes::Shape;
use super::{Leak, Rule, Survey};

/// With these statuses a route says that a number does not exist.
const NO_SUCH_NUMBER: [u16; 4] = [404, 410, 484, 604];
/// A row of a prefix file with this many characters names one subscriber, and not a part of a country.
const SUBSCRIBER_LENGTH_MIN: usize = 8;

/// The part of the barred calls that an earlier route lets pass on purpose.
pub(super) enum Exception {
    /// Some of the numbers.
    Numbers,
    /// All numbers, for some callers or at some times.
    Callers,
}

pub(super) struct Intent<'p, 'a> {
    prober: &'p Prober<'a>,
    /// The sorted stems of each route's condition on the called number.
    stems: Vec<OnceCell<Vec<String>>>,
    /// For each route with a prefix file, one number of each region of the world that the file has a row for.
    regions: Vec<OnceCell<Vec<String>>>,
}

impl<'p, 'a> Intent<'p, 'a> {
    pub(super) fn new(prober: &'p Prober<'a>) -> Self {
        let stems = vec![OnceCell::new(); prober.config.routing.routes.len()];
        Intent { prober, regions: stems.clone(), stems }
    }

    /// The exception that the conditions of the leak's route show by themselves.
    pub(super) fn exception(&self, rule: &Rule<'_>, leak: &Leak<'_>) -> Option<Exception> {
        let route = self.prober.route(leak.route);
        let (own, barred) = (&route.matches, &rule.route.matches);
        if own.for_users || matches!(route.target, RouteTarget::Numbers) {
            return Some(Exception::Numbers);
        }
        let named = self.named_part(leak);
        if !rule.names_numbers {
            // `+` and `0` stand for all outside numbers, so they allow nothing in particular.
            let is_particular = !named.trim_start_matches(['+', '0']).is_empty();
            let is_for_phones = leak.target.as_ref().is_some_and(|(_, trunk)| trunk.config.users);
            let has_condition = own.ruri.is_some() || own.to.is_some();
            let is_allowed = is_particular
                || (has_condition && (is_for_phones || names_same_callers(own, barred)))
                || own.schedule.is_some();
            return is_allowed.then_some(Exception::Numbers);
        }
        let tail = leak.dialled.len() - leak.stem.len();
        if self.allows_number(leak, tail) {
            let is_chosen =
                named.len() >= SUBSCRIBER_LENGTH_MIN || !self.is_general_table(rule, leak);
            return is_chosen.then_some(Exception::Numbers);
        }
        let names_all = !named.is_empty() && named.len() + tail == leak.routed.len();
        let is_table = matches!(route.target, RouteTarget::Table(_));
        (names_all && !is_table && is_for_fewer(own, barred)).then_some(Exception::Callers)
    }

    /// Whether the leak's route names more digits of the number than the rule, which leaves `tail` digits open.
    pub(super) fn allows_number(&self, leak: &Leak<'_>, tail: usize) -> bool {
        self.named_part(leak).len() + tail > leak.routed.len()
    }

    /// Whether the leak's route has a prefix file that also serves regions which the rule does not bar.
    /// A carrier's file lists the mobile networks of a barred country without meaning to allow them.
    fn is_general_table(&self, rule: &Rule<'_>, leak: &Leak<'_>) -> bool {
        let RouteTarget::Table(table) = &self.prober.route(leak.route).target else { return false };
        let regions = self.regions[leak.route].get_or_init(|| {
            let numbers = (100..1000).map(|region| format!("+{region}23456789"));
            numbers.filter(|number| table.prefix_of(number).is_some()).collect()
        });
        let is_barred = |number: &String| {
            self.prober.spend(1);
            match &rule.route.target {
                RouteTarget::Table(barred) => barred.prefix_of(number).is_some(),
                _ => rule.route.matches.ruri.as_ref().is_none_or(|ruri| ruri.holds(number)),
            }
        };
        !regions.iter().all(is_barred)
    }

    /// The longest beginning of the called number that the leak's route names.
    fn named_part<'l>(&self, leak: &'l Leak<'_>) -> &'l str {
        let route = self.prober.route(leak.route);
        let stems = self.stems[leak.route].get_or_init(|| {
            let conditions = route.matches.ruri.iter().chain(&route.matches.to);
            let mut stems: Vec<_> = conditions.flat_map(Shape::all_of).map(|it| it.stem).collect();
            stems.sort_unstable();
            stems
        });
        let mut beginnings = (1..=leak.routed.len()).rev().filter_map(|end| leak.routed.get(..end));
        let of_condition =
            beginnings.find(|it| stems.binary_search_by(|stem| (**stem).cmp(it)).is_ok());
        let of_table = match &route.target {
            RouteTarget::Table(table) => table.prefix_of(&leak.routed),
            _ => None,
        };
        of_condition.max(of_table).unwrap_or("")
    }

    /// Whether a leak without an [`Exception`] is a mistake, in the light of all calls of the rule.
    pub(super) fn is_mistake(&self, rule: &Rule<'_>, leak: &Leak<'_>, survey: &Survey<'_>) -> bool {
        let is_no_such_number = matches!(rule.route.target, RouteTarget::Reject(status) if NO_SUCH_NUMBER.contains(&status));
        if is_no_such_number && !(rule.names_numbers && leak.is_shadowed) {
            return false;
        }
        if !survey.bars_any_call {
            return true;
        }
        let barred = &rule.route.matches;
        let Some((target, trunk)) = &leak.target else { return false };
        let is_named = barred.trunks.contains(leak.caller.trunk.name());
        if !is_named && leak.is_shadowed && self.is_privileged(leak, survey) {
            return false;
        }
        if !is_named && self.is_barred_behind_pbx(rule, leak, trunk) {
            return false;
        }
        let callers = &self.prober.callers;
        let is_from_outside = callers.is_external(leak.caller.trunk);
        // A rule against a public caller number is meant for inbound calls.
        if !rule.names_numbers && leak.caller.identity.from.as_deref().is_some_and(is_public_number)
        {
            return is_named || is_from_outside;
        }
        if trunk.config.users {
            return !rule.names_numbers && is_named;
        }
        // Any other rule without a source also matches inbound calls, which it need not bar.
        let is_outbound = !is_from_outside && callers.is_external(trunk);
        is_named
            || is_outbound
            || leak.caller.trunk.config.users
            || (!leak.is_inbound(self.prober) && survey.guarded_targets.contains(target))
    }

    /// Whether the call goes to a PBX, and the rule bars it when the PBX sends it on to a carrier.
    fn is_barred_behind_pbx(&self, rule: &Rule<'_>, leak: &Leak<'_>, pbx: &Trunk) -> bool {
        let callers = &self.prober.callers;
        if !rule.names_numbers || callers.is_external(pbx) || !pbx.config.leads_to_network() {
            return false;
        }
        let caller = Caller::of_trunk(pbx);
        self.prober.times.iter().all(|unix_s| {
            let trace = rule.trace(self.prober, Call::new(&caller, &leak.routed, *unix_s));
            let has_carrier =
                matches!(trace.matches.last(), Some((_, it)) if callers.is_outbound(it));
            has_carrier && matches!(trace.winner(), Some((_, RouteDecision::Refused(_))))
        })
    }

    /// Whether the leak's route singles out a trunk or tenant that a general route below the rule would serve.
    /// Its only purpose is then to skip the rule.
    fn is_privileged(&self, leak: &Leak<'_>, survey: &Survey<'_>) -> bool {
        let route = self.prober.route(leak.route);
        let own = &route.matches;
        let chooses_by_number = own.ruri.is_some() || matches!(route.target, RouteTarget::Table(_));
        let trunk = &leak.caller.trunk.config;
        self.prober.spend(survey.guarded_routes.len());
        survey.guarded_routes.iter().map(|index| self.prober.route(*index)).any(|general| {
            let on = &general.matches;
            let has_trunk = on.trunks.is_empty()
                || on.trunks.iter().any(|it| *it == trunk.name || Some(it) == trunk.class.as_ref());
            let has_realm = on.realms.is_empty() || on.realms.contains(&trunk.realm);
            let has_same_target = leak.target.as_ref().is_some_and(
                |(target, _)| matches!(&general.target, RouteTarget::To(to) if to == target),
            );
            let names_some =
                !own.trunks.is_empty() || !own.tenants.is_empty() || !own.realms.is_empty();
            names_some
                && has_trunk
                && has_realm
                && on.tenants.is_empty()
                && own.schedule.is_none()
                && (!chooses_by_number || has_same_target)
        })
    }
}

/// Whether a route has each kind of condition on the caller that a rule has.
fn names_same_callers(own: &RouteMatch, barred: &RouteMatch) -> bool {
    (own.from.is_some() || barred.from.is_none())
        && (!own.from_domains.is_empty() || barred.from_domains.is_empty())
        && (!own.users.is_empty() || barred.users.is_empty())
        && (!own.tenants.is_empty() || barred.tenants.is_empty())
        && barred.schedule.is_none()
}

/// Whether a route leaves some callers or times to a rule for the same numbers.
fn is_for_fewer(own: &RouteMatch, barred: &RouteMatch) -> bool {
    fn is_narrower<T: PartialEq>(own: &[T], barred: &[T]) -> bool {
        !own.is_empty() && (barred.is_empty() || barred.iter().any(|it| !own.contains(it)))
    }
    if own.schedule.is_some() && own.schedule != barred.schedule {
        return true;
    }
    if is_narrower(&own.users, &barred.users) || is_narrower(&own.tenants, &barred.tenants) {
        return true;
    }
    // A rule for one user is more specific than a route for the user's whole trunk.
    !super::names_callers(barred)
        && (is_narrower(&own.trunks, &barred.trunks) || is_narrower(&own.realms, &barred.realms))
}
