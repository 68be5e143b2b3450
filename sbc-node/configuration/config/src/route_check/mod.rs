//! The routing check: whether barring, users, DIDs, queues and emergency numbers work as intended.
//!
//! It has no model of the matching rules. It makes up witness calls and asks the real routing table about
//! them, so each finding has a call that shows it. `callers.rs` chooses the callers, `shapes.rs` the numbers,
//! and `prober.rs` asks the table. The other files each judge one kind of subject.
//!
//! Findings are warnings. `reach.rs` has the certain mistakes, for which a change is refused.

mod barring;
mod callers;
mod did_routes;
mod emergency;
mod findings;
mod numbers;
mod prober;
mod shapes;
#[cfg(test)]
mod tests;
mod translated;
mod users;

use std::time::Instant;

use sbc_contract::fleet::Role;
use sbc_contract::registrar::Users;
use sbc_contract::routing::{RoutingConfig, Rows, Table};

pub use self::findings::Findings;
use self::prober::Prober;
use crate::Config;

/// The subjects of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    Everything,
    /// Only barring and emergency numbers. The time does not grow with the number of users and DIDs.
    Rules,
}

/// Checks a configuration. `rows` is `None` outside a node, where the table of numbers is unknown. Blocks.
pub fn check(config: &Config, rows: Option<&Rows>, scope: Scope) -> Findings {
    let routing = RoutingConfig { rows: rows.cloned(), ..config.routing.clone() };
    // Loading the configuration has built the same table.
    let Ok(table) = Table::build(routing, None, Instant::now()) else { return Findings::default() };
    probe(config, &table, rows.is_some(), |prober, findings| {
        emergency::check(prober, findings);
        barring::check(prober, findings);
        if scope == Scope::Rules {
            return;
        }
        translated::check(prober, findings);
        did_routes::check(prober, findings);
        if let Some(registrar) = &config.registrar {
            users::check(prober, &registrar.users, findings);
        }
        let numbers = &table.rows().numbers;
        let rows = numbers.patterns().filter_map(|key| Some((key, numbers.get(key)?.to)));
        numbers::check(prober, rows, findings);
    })
}

/// The findings that `new` has and `old` has not. Blocks.
pub fn introduced(old: &Config, new: &Config, rows: &Rows, scope: Scope) -> Findings {
    let findings = check(new, Some(rows), scope);
    if findings.is_empty() {
        return Findings::default();
    }
    findings.without(&check(old, Some(rows), scope))
}

/// Checks the names and aliases that `users` would add to a running configuration. Blocks.
pub fn check_new_users(config: &Config, table: &Table, users: &Users) -> Findings {
    probe(config, table, true, |prober, findings| users::check_new(prober, users, findings))
}

/// Checks rows for the table of numbers, each a number and its target. They need not be written yet. Blocks.
pub fn check_new_numbers<'r>(
    config: &Config,
    table: &Table,
    rows: impl Iterator<Item = (&'r str, &'r str)>,
) -> Findings {
    let rows = rows.filter_map(|(number, to)| Some((number.parse().ok()?, to.into())));
    probe(config, table, true, |prober, findings| numbers::check(prober, rows, findings))
}

fn probe(
    config: &Config,
    table: &Table,
    knows_numbers: bool,
    run: impl FnOnce(&Prober<'_>, &mut Findings),
) -> Findings {
    let mut findings = Findings::default();
    // The front of a fleet only chooses a cell. The cells route the calls, and check the routes.
    if config.routing.fleet.as_ref().is_none_or(|fleet| fleet.role != Role::Front) {
        let prober = Prober::new(config, table, knows_numbers);
        run(&prober, &mut findings);
        findings.is_partial = prober.is_partial();
    }
    findings
}
