//! Converts drouting: each group of rules becomes the set `dr-GROUP`.
//!
//! A call takes the rule with the longest prefix, and of those the one with the highest priority
//! whose time has come. The rows of a prefix file decide in the same way.

mod callers;
mod gateways;
mod layout;
mod rules;

use self::gateways::Gateways;
use self::rules::Rules;
use super::Options;
use crate::import::Import;

pub(super) fn convert(
    import: &mut Import<'_>,
    options: &Options,
    now_s: i64,
) -> anyhow::Result<()> {
    let gateways = Gateways::read(import, options.dr_sort_order)?;
    let rules = Rules::read(import, &gateways, now_s)?;
    let routes = layout::write(import, &rules, &gateways, options.dr_fallback)?;
    for (group, routes) in &routes {
        let name = format!("dr-{group}");
        let set = import.plan.route_set(&name);
        for route in routes {
            import.plan.route(set, &name, route.clone());
        }
    }
    callers::convert(import, &routes)
}
