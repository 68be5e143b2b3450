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
use super::{Options, local};
use crate::import::Import;
use crate::report::RowLocation;
use crate::row::Skip;

pub(super) fn convert(
    import: &mut Import<'_>,
    options: &Options,
    now_s: i64,
) -> anyhow::Result<()> {
    let gateways = Gateways::read(import, options.dr_sort_order)?;
    let rules = Rules::read(import, &gateways, now_s)?;
    let routes = layout::write(import, &rules, &gateways, options.dr_fallback)?;
    for at in local::hidden(&import.plan, &rules.all, |rule| &rule.prefix) {
        let rule = &rules.all[at];
        let location = RowLocation { table: "dr_rules", id: rule.id.to_string() };
        import.report.note(&location, "prefix", &rule.prefix, local::HIDDEN);
    }
    for (group, routes) in &routes {
        let name = format!("dr-{group}");
        let set = import.plan.route_set(&name);
        for route in routes {
            import.plan.route(set, &name, route.clone());
        }
    }
    import.read("dr_partitions", &["partition_name"], |_, _| {
        Err(Skip::new("partition_name", "the tables of each partition need an import of their own"))
    })?;
    callers::convert(import, &routes, options.dr_default_group)
}
