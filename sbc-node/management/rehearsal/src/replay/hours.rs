//! The times of the week at which routing differs.

use std::sync::Arc;

use hashbrown::HashSet;
use sbc_contract::routing::{RouteTarget, RoutingConfig, Schedule};

const WEEK_MINUTES: u64 = 7 * 24 * 60;

/// Now, and the first time of the next week for each other combination of routes and rows with hours.
pub(super) fn times(routings: [&RoutingConfig; 2], now_ms: u64) -> Vec<u64> {
    let mut all = Vec::new();
    for routing in routings {
        all.extend(schedules(routing).into_iter().map(|schedule| (schedule, &routing.zone)));
    }
    let mut seen = HashSet::new();
    let is_new = |at_ms: &u64| {
        let holding = all.iter().map(|(schedule, zone)| schedule.holds(zone, at_ms / 1_000));
        seen.insert(holding.collect::<Vec<bool>>())
    };
    (0..WEEK_MINUTES).map(|minute| now_ms + minute * 60_000).filter(is_new).collect()
}

fn schedules(routing: &RoutingConfig) -> HashSet<Schedule> {
    let mut hours = HashSet::new();
    let mut seen = HashSet::new();
    for route in &routing.routes {
        hours.extend(route.matches.schedule);
        if let RouteTarget::Table(table) = &route.target
            && seen.insert(Arc::as_ptr(table))
        {
            hours.extend(table.entries().iter().filter_map(|row| row.terms.as_ref()?.schedule));
        }
    }
    hours
}
