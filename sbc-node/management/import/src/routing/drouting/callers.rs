//! Converts `dr_groups` into the set `dr-groups`, in which From selects the group of rules.

use std::collections::BTreeMap;

use anyhow::Context as _;
use hashbrown::HashSet;

use super::layout::Routes;
use crate::import::{Import, Server};
use crate::plan::Keys;
use crate::row::Skip;
use crate::uri;

/// Names in the regular expression of one route, which has a limited size.
const NAMES_MAX: usize = 500;
const SET: &str = "dr-groups";

/// Callers without a row take the rules of `default_group`.
pub(super) fn convert(
    import: &mut Import<'_>,
    routes: &Routes,
    default_group: Option<u32>,
) -> anyhow::Result<()> {
    let mut seen = HashSet::new();
    // Users without a domain come last, because they fit every domain.
    let mut users: BTreeMap<(bool, Option<String>, u32), Vec<String>> = BTreeMap::new();
    import.read("dr_groups", &["username", "groupid"], |row, _| {
        row.ignore(&["description"]);
        let name = row.text("username");
        if name.is_empty() {
            return Err(Skip::new("username", "it is empty"));
        }
        let domain = match row.text("domain") {
            "" => None,
            text => Some(uri::host(text).ok_or(Skip::new("domain", "not a domain"))?),
        };
        let group = row.number("groupid")?.unwrap_or(0);
        if !seen.insert((name.to_owned(), domain.clone())) {
            return Err(Skip::new("username", "an earlier row has this user"));
        }
        if routes.get(&group).is_none_or(Vec::is_empty) {
            const NO_RULES: &str = "the group has no rules, so the user's calls get 404";
            if default_group.is_none() {
                return Err(Skip::new("groupid", NO_RULES));
            }
            row.note("groupid", NO_RULES);
        }
        users.entry((domain.is_none(), domain, group)).or_default().push(regex::escape(name));
        Ok(())
    })?;
    if import.server == Server::OpenSips && default_group.is_none() && !users.is_empty() {
        let task = "Callers without a row in dr_groups get 404. If the script had a default_group, \
                    give --dr-default-group.";
        import.plan.tasks.push(task.to_owned());
    }
    for ((_, domain, group), names) in users {
        let set = import.plan.route_set(SET);
        let preferred_name = format!("dr-groups-{group}");
        for names in names.chunks(NAMES_MAX) {
            let callers = Keys::new()
                .with("from-regex", format!("^(?:{})$", names.join("|")))
                .with_list("from-domain", domain.as_deref());
            for route in routes.get(&group).into_iter().flatten() {
                import.plan.route(set, &preferred_name, callers.clone().and(route.clone()));
            }
            // The default group is for other callers, not for other numbers of these.
            if default_group.is_some() {
                import.plan.route(set, &preferred_name, callers.with("reject", 404));
            }
        }
    }
    if let Some(group) = default_group {
        let missing = || format!("--dr-default-group: no rule is for the group {group}");
        let set = import.plan.route_set(SET);
        for route in routes.get(&group).with_context(missing)? {
            import.plan.route(set, "dr-groups-default", route.clone());
        }
    }
    Ok(())
}
