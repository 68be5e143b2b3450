//! Distributes the rules of drouting over prefix files.
//!
//! A rule may be for many groups, and a file for each group would repeat it as often. So groups with
//! the same rules share their file, and a group with a few exceptions to a large common plan gets a
//! small file in front of that plan's.

use std::collections::BTreeMap;
use std::io;

use hashbrown::HashMap;

use super::gateways::{Gateways, Parts};
use super::rules::Rules;
use crate::import::Import;
use crate::plan::{Keys, Plan};
use crate::report::RowLocation;
use crate::routing::prefix_file::{PrefixFile, REJECT};

/// A common plan with fewer rules is repeated, which is easier to read.
const COMMON_MIN: usize = if cfg!(test) { 4 } else { 1_000 };

/// The routes of each group, in their order.
pub(super) type Routes = BTreeMap<u32, Vec<Keys>>;

/// With `fallback`, a call goes on to the next rule when the gateways of one have failed.
pub(super) fn write(
    import: &mut Import<'_>,
    rules: &Rules,
    gateways: &Gateways,
    fallback: bool,
) -> io::Result<Routes> {
    let mut layout = Layout {
        rules,
        gateways,
        fallback,
        of_audience: vec![Vec::new(); rules.audiences.all.len()],
        common: HashMap::new(),
        parts: Parts::new(),
        is_reached: vec![false; rules.all.len()],
        lacks_group: vec![false; rules.all.len()],
    };
    for (index, rule) in rules.all.iter().enumerate() {
        layout.of_audience[rule.audience].push(index);
    }
    let mut audiences_of: BTreeMap<u32, Vec<usize>> = BTreeMap::new();
    for (audience, groups) in rules.audiences.all.iter().enumerate() {
        groups.iter().for_each(|group| audiences_of.entry(*group).or_default().push(audience));
    }
    let mut written: HashMap<&[usize], Vec<Keys>> = HashMap::new();
    let mut routes = Routes::new();
    for (group, audiences) in &audiences_of {
        if !written.contains_key(audiences.as_slice()) {
            written.insert(audiences, layout.group(&mut import.plan, *group, audiences)?);
        }
        routes.insert(*group, written[audiences.as_slice()].clone());
    }
    for (rule, _) in rules.all.iter().zip(layout.is_reached).filter(|(_, reached)| !reached) {
        let location = RowLocation { table: "dr_rules", id: rule.id.to_string() };
        let reason = "another rule for this prefix always comes first";
        import.report.skip(&location, "prefix", &rule.prefix, reason);
    }
    for (rule, _) in rules.all.iter().zip(layout.lacks_group).filter(|(_, lacks)| *lacks) {
        let location = RowLocation { table: "dr_rules", id: rule.id.to_string() };
        let reason =
            "too many different parts: if one gateway fails, the others of its part follow";
        import.report.note(&location, "gwlist", &rule.gateways, reason);
    }
    Ok(routes)
}

/// Rules are indexes into [`Rules::all`] here, so sorted rules are in the order of their rows.
struct Layout<'r> {
    rules: &'r Rules,
    gateways: &'r Gateways,
    fallback: bool,
    of_audience: Vec<Vec<usize>>,
    /// The route to the file of each audience that is a common plan.
    common: HashMap<usize, Option<Keys>>,
    parts: Parts,
    is_reached: Vec<bool>,
    lacks_group: Vec<bool>,
}

impl<'r> Layout<'r> {
    /// Writes the files of a group, and returns its routes.
    fn group(&mut self, plan: &mut Plan, group: u32, audiences: &[usize]) -> io::Result<Vec<Keys>> {
        let preferred_name = format!("dr-{group}");
        let Some((common, mut own)) = self.exceptions(audiences) else {
            let all = self.rules_of(audiences.iter());
            return Ok(self.file(plan, &preferred_name, &all)?.into_iter().collect());
        };
        // Rules without a prefix would take the calls of the files after theirs.
        let defaults: Vec<usize> =
            own.extract_if(.., |rule| self.prefix(*rule).is_empty()).collect();
        if !self.common.contains_key(&common) {
            let mut rules = self.of_audience[common].clone();
            rules.retain(|rule| !self.prefix(*rule).is_empty());
            let route = self.file(plan, "dr-common", &rules)?;
            self.common.insert(common, route);
        }
        let first = self.file(plan, &preferred_name, &own)?;
        let last = self.file(plan, &format!("{preferred_name}-default"), &defaults)?;
        Ok([first, self.common[&common].clone(), last].into_iter().flatten().collect())
    }

    /// The common plan of a group, and the rules that cannot be left to it: the group's own, those
    /// of the plan that compete with them, and those without a prefix.
    fn exceptions(&self, audiences: &[usize]) -> Option<(usize, Vec<usize>)> {
        let shared = audiences.iter().filter(|at| self.rules.audiences.all[**at].len() > 1);
        let common = *shared.max_by_key(|at| self.of_audience[**at].len())?;
        let plan = &self.of_audience[common];
        // Rows continue only within their file.
        if self.fallback || plan.len() < COMMON_MIN {
            return None;
        }
        let mut own = self.rules_of(audiences.iter().filter(|at| **at != common));
        let mut competing: Vec<usize> = Vec::new();
        let mut done = plan.partition_point(|rule| self.prefix(*rule).is_empty());
        competing.extend(&plan[..done]);
        for prefix in own.iter().map(|rule| self.prefix(*rule)).filter(|p| !p.is_empty()) {
            let first = done + plan[done..].partition_point(|rule| self.prefix(*rule) < prefix);
            done = first
                + plan[first..].partition_point(|rule| self.prefix(*rule).starts_with(prefix));
            competing.extend(&plan[first..done]);
        }
        own.extend(competing);
        own.sort_unstable();
        (own.len() < plan.len()).then_some((common, own))
    }

    fn rules_of<'a>(&self, audiences: impl Iterator<Item = &'a usize>) -> Vec<usize> {
        let mut rules: Vec<usize> =
            audiences.flat_map(|at| &self.of_audience[*at]).copied().collect();
        rules.sort_unstable();
        rules
    }

    fn prefix(&self, rule: usize) -> &'r str {
        &self.rules.all[rule].prefix
    }

    fn file(
        &mut self,
        plan: &mut Plan,
        preferred_name: &str,
        rules: &[usize],
    ) -> io::Result<Option<Keys>> {
        let mut file = PrefixFile::new(preferred_name, ["if-days", "if-hours"]);
        // The last prefix with a row that takes all of its calls.
        let mut settled = None;
        for &index in rules {
            let rule = &self.rules.all[index];
            if settled == Some(&rule.prefix) {
                continue;
            }
            self.is_reached[index] = true;
            let list = self.gateways.list(&rule.gateways).unwrap_or_default();
            let (target, lacks_group) = match list.is_empty() {
                true if self.fallback => continue,
                true => (REJECT.to_owned(), false),
                false => self.gateways.target(&list, rule.is_weighted, &mut self.parts, plan),
            };
            self.lacks_group[index] = lacks_group;
            let windows = &self.rules.times.all[rule.times].windows;
            for [days, hours] in windows {
                file.add(plan, &rule.prefix, &target, [days, hours], self.fallback)?;
            }
            if windows.is_empty() {
                file.add(plan, &rule.prefix, &target, ["", ""], self.fallback)?;
                settled = (!self.fallback).then_some(&rule.prefix);
            }
        }
        file.finish()
    }
}
