//! Asks the routing table about witness calls, and bounds the work.
//!
//! The bound counts steps and not time, so that every node comes to the same findings.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::Arc;

use hashbrown::HashSet;
use sbc_contract::net::Mode;
use sbc_contract::registrar::{KnownUsers, Users};
use sbc_contract::routing::{
    Field, Numbers, Redirecting, RouteConfig, RouteDecision, RouteQuery, RouteTarget, Schedule,
    Table, Trunk, translate_number,
};
use sbc_contract::user_id::UserId;

use super::callers::{Caller, Callers};
use crate::Config;

/// A call costs this many steps, and one more for each route that it tries.
const STEPS_OF_CALL: usize = 10;
/// The registrar searches its domains for each call. So many of them cost one step.
const DOMAINS_PER_STEP: usize = 16;
/// The most times of the week at which a call is tried.
const TIMES_MAX: usize = 16;
/// The most different `hours` and `days` from which these times are chosen.
const SCHEDULES_MAX: usize = 64;
/// A Monday, 00:00 UTC.
const MONDAY_S: u64 = 1_797_811_200;
const DAY_MINUTES: u64 = 24 * 60;
/// The name of a caller that no route names.
const ANYBODY: &str = "anybody";

/// A witness call.
#[derive(Clone, Copy)]
pub(super) struct Call<'c> {
    pub(super) caller: &'c Caller<'c>,
    pub(super) number: &'c str,
    /// The domain of the called user.
    pub(super) domain: Option<&'c str>,
    pub(super) unix_s: u64,
    /// The registrar's users, if they are not those of the configuration.
    pub(super) users: Option<&'c Users>,
    /// The routes see `number` itself, and not the result of `translate-in`.
    pub(super) skips_translation: bool,
}

impl<'c> Call<'c> {
    pub(super) fn new(caller: &'c Caller<'c>, number: &'c str, unix_s: u64) -> Call<'c> {
        Call { caller, number, domain: None, unix_s, users: None, skips_translation: false }
    }
}

/// The path of a call through the routes.
pub(super) struct Trace<'a> {
    /// The called number as the routes see it.
    pub(super) routed: String,
    /// The routes whose conditions hold, in their order.
    pub(super) matches: Vec<(usize, RouteDecision<'a>)>,
}

impl<'a> Trace<'a> {
    /// The route that takes the call.
    pub(super) fn winner(&self) -> Option<&(usize, RouteDecision<'a>)> {
        self.matches.iter().find(|(_, decision)| is_final(decision))
    }
}

fn is_final(decision: &RouteDecision<'_>) -> bool {
    !matches!(decision, RouteDecision::UnlistedNumber | RouteDecision::NoMatch)
}

pub(super) struct Prober<'a> {
    pub(super) config: &'a Config,
    pub(super) table: &'a Table,
    pub(super) callers: Callers<'a>,
    /// One time for each combination of the routes' hours; never empty.
    pub(super) times: Vec<u64>,
    /// Whether `table` has the cluster's numbers.
    pub(super) knows_numbers: bool,
    /// The script sees each call before the routes do, and may refuse it or choose its target.
    pub(super) is_scripted: bool,
    steps_left: Cell<usize>,
    is_partial: Cell<bool>,
}

impl<'a> Prober<'a> {
    pub(super) fn new(config: &'a Config, table: &'a Table, knows_numbers: bool) -> Prober<'a> {
        Prober {
            config,
            table,
            callers: Callers::new(config, table),
            times: times(config),
            knows_numbers,
            is_scripted: config.script.as_ref().is_some_and(|it| it.text.contains("on_request")),
            steps_left: Cell::new(0),
            is_partial: Cell::new(false),
        }
    }

    pub(super) fn route(&self, index: usize) -> &'a RouteConfig {
        &self.config.routing.routes[index]
    }

    /// The routes that take calls, with their indexes.
    pub(super) fn routes(&self) -> impl Iterator<Item = (usize, &'a RouteConfig)> + use<'a> {
        self.config.routing.routes.iter().enumerate().filter(|(_, it)| it.matches.takes_calls())
    }

    /// Sets the bound for the next part of the check.
    pub(super) fn allow(&self, steps: usize) {
        self.steps_left.set(steps);
    }

    pub(super) fn steps_left(&self) -> usize {
        self.steps_left.get()
    }

    /// The distinct callers, as far as half of the remaining steps can find them.
    pub(super) fn gather(&self, mut callers: impl Iterator<Item = Caller<'a>>) -> Vec<Caller<'a>> {
        let mut seen = HashSet::new();
        let mut distinct = Vec::new();
        for caller in callers.by_ref().take(self.steps_left() / 2 / STEPS_OF_CALL) {
            self.spend(STEPS_OF_CALL);
            if seen.insert((caller.trunk.id, caller.identity.clone())) {
                distinct.push(caller);
            }
        }
        if callers.next().is_some() {
            self.is_partial.set(true);
        }
        distinct
    }

    pub(super) fn spend(&self, steps: usize) {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
    }

    /// Whether the work that remains must be left out. The findings then say so.
    pub(super) fn must_stop(&self) -> bool {
        let must_stop = self.steps_left.get() == 0;
        self.is_partial.set(self.is_partial.get() || must_stop);
        must_stop
    }

    pub(super) fn is_partial(&self) -> bool {
        self.is_partial.get()
    }

    /// Follows a call up to the route that takes it.
    pub(super) fn trace(&self, call: Call<'_>) -> Trace<'a> {
        self.trace_until(call, |_, _| true)
    }

    /// Follows a call past the route that takes it, up to one for which `is_last` holds.
    pub(super) fn trace_until(
        &self,
        call: Call<'_>,
        is_last: impl Fn(usize, &RouteDecision<'_>) -> bool,
    ) -> Trace<'a> {
        let Caller { trunk, identity } = call.caller;
        let is_b2bua = trunk.config.mode == Mode::B2bua;
        let registrar = self.config.registrar.as_ref().filter(|_| is_b2bua);
        let domains = registrar.map_or(&[][..], |registrar| &registrar.policy.domains);
        let own_domain = identity.domain.or(call.domain).or(domains.first().map(|it| &**it));
        let own_domain = own_domain.filter(|_| trunk.config.users);
        let from_user = identity.from.as_deref().or(identity.user).unwrap_or(ANYBODY);
        let name = identity.user.unwrap_or(from_user);
        let user = own_domain.map(|domain| UserId::new(format!("{name}@{domain}")));
        let has_tenants = registrar.is_some_and(|registrar| registrar.policy.tenants);
        let tenant = own_domain.filter(|_| has_tenants).or(trunk.config.bot_tenant.as_deref());
        let host = identity.host.or(tenant).or(call.domain).or(own_domain).unwrap_or("");
        let is_other_domain = tenant.is_some_and(|tenant| !tenant.eq_ignore_ascii_case(host));
        let query = RouteQuery {
            ruri_user: call.number,
            ruri_host: host,
            to_user: call.number,
            from_user,
            from_host: own_domain.or(identity.domain).unwrap_or(""),
            user: user.as_ref(),
            tenant,
            leaves_tenant: is_other_domain && registrar.is_some_and(|it| it.policy.serves(host)),
            known_users: registrar.map(|registrar| KnownUsers {
                policy: &registrar.policy,
                users: call.users.unwrap_or(&registrar.users),
            }),
            // The caller's number is made from a route's condition, so it is translated already.
            foreign: if call.skips_translation { &[] } else { &[Field::RequestUri, Field::To] },
            redirecting: match is_b2bua {
                true => Redirecting::of_dialled(trunk, self.table.is_emergency(call.number), None),
                false => Redirecting::Never,
            },
            unix_s: call.unix_s,
            ..RouteQuery::default()
        };
        self.spend(STEPS_OF_CALL + domains.len() / DOMAINS_PER_STEP);
        let numbers = Numbers::of(&query, &trunk.config);
        let mut matches = Vec::new();
        for (index, decision) in self.table.decisions(trunk, &query, &numbers) {
            self.spend(1);
            let is_done = is_final(&decision) && is_last(index, &decision);
            if !matches!(decision, RouteDecision::NoMatch) {
                matches.push((index, decision));
            }
            if is_done {
                break;
            }
        }
        Trace { routed: numbers.ruri, matches }
    }

    /// Whether a call is connected within the operator's own network.
    pub(super) fn goes_inside(&self, trace: &Trace<'_>) -> bool {
        trace.winner().is_some_and(|(_, decision)| {
            matches!(decision, RouteDecision::Forwarded { .. })
                && !self.callers.is_outbound(decision)
        })
    }

    /// The handling of calls that a route, or no route, has taken: the end of a sentence that begins with "calls".
    pub(super) fn describe(&self, winner: Option<&(usize, RouteDecision<'_>)>) -> String {
        let Some((index, decision)) = winner else { return "match no route".to_owned() };
        let name = &self.route(*index).name;
        match decision {
            RouteDecision::Refused(status) => {
                format!("are refused with {status} by route \"{name}\"")
            }
            RouteDecision::Forwarded { target, .. } => {
                format!("go to \"{target}\" by route \"{name}\"")
            }
            RouteDecision::OwnUri | RouteDecision::UnlistedNumber | RouteDecision::NoMatch => {
                format!("are sent to their own URI by route \"{name}\"")
            }
        }
    }

    /// The place for a route that shall take calls from this one, as the end of a sentence.
    pub(super) fn above(&self, route: Option<usize>) -> String {
        route.map(|index| format!(" above \"{}\"", self.route(index).name)).unwrap_or_default()
    }

    /// The words that a finding needs if more than the routes may decide about the call.
    pub(super) fn reservation(&self, route: Option<usize>) -> &'static str {
        if self.is_scripted {
            ", unless the script decides otherwise"
        } else if route.is_some_and(|index| self.route(index).control.is_some()) {
            ", unless its application decides otherwise"
        } else {
            ""
        }
    }
}

/// A called number as a trunk receives it.
pub(super) fn as_sent(trunk: &Trunk, called: &str) -> String {
    let mut number = called.to_owned();
    translate_number(&trunk.config.translate_out, Field::RequestUri, &mut number);
    number
}

/// The groups and trunks that a route names.
pub(super) fn target_names(route: &RouteConfig) -> &[Arc<str>] {
    match &route.target {
        RouteTarget::To(name) => std::slice::from_ref(name),
        RouteTarget::Table(table) => table.names(),
        RouteTarget::Numbers | RouteTarget::Reject(_) | RouteTarget::OwnUri => &[],
    }
}

/// The names of the trunks that meet a condition, and of the groups that have such a trunk.
pub(super) fn targets_with<'a>(
    prober: &Prober<'a>,
    condition: impl Fn(&Trunk) -> bool,
) -> HashSet<&'a str> {
    let trunks = prober.table.trunks().filter(|trunk| condition(trunk));
    let mut names: HashSet<&str> = trunks.map(|trunk| &**trunk.name()).collect();
    for group in &prober.config.routing.groups {
        if group.members.iter().any(|member| names.contains(&*member.trunk)) {
            names.insert(&group.name);
        }
    }
    names
}

fn times(config: &Config) -> Vec<u64> {
    let routing = &config.routing;
    let mut schedules: Vec<Schedule> = Vec::new();
    for route in &routing.routes {
        let rows = match &route.target {
            RouteTarget::Table(table) => table.entries(),
            _ => &[],
        };
        let of_rows = rows.iter().filter_map(|row| row.terms.as_ref()?.schedule);
        for schedule in route.matches.schedule.into_iter().chain(of_rows) {
            if schedules.len() < SCHEDULES_MAX && !schedules.contains(&schedule) {
                schedules.push(schedule);
            }
        }
    }
    let mut minutes = BTreeSet::from([0]);
    minutes.extend(schedules.iter().flat_map(|it| [it.from, it.until].map(u64::from)));
    let (day, minute) = routing.zone.day_and_minute(MONDAY_S);
    let local_monday_s = MONDAY_S - (u64::from(day) * DAY_MINUTES + u64::from(minute)) * 60;
    let week = (0..7).flat_map(|day| minutes.iter().map(move |minute| day * DAY_MINUTES + minute));
    let mut seen = HashSet::new();
    let is_new = |unix_s: &u64| {
        seen.insert(Vec::from_iter(schedules.iter().map(|it| it.holds(&routing.zone, *unix_s))))
    };
    week.map(|minute| local_monday_s + minute * 60).filter(is_new).take(TIMES_MAX).collect()
}
