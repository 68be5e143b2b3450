//! Keeps numbers and the configuration in agreement: no number names a trunk or group that is not there.
//!
//! Two checks do it, and the log puts them in order. A write of numbers names the version whose
//! targets it has checked. A version that removes a target names the count of writes that it has seen.
//! Whichever comes second is rejected, and checks again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashSet;
use sbc_base::supervisor::supervised;
use sbc_cluster::{ROWS_BYTES_MAX, RowWrite, Versions};
use sbc_config::Config;
use sbc_store::journal::Step;
use sbc_store::rows::bucket::{self, RowTable};
use sbc_store::rows::plan::{Plan, RowEdit};
use sbc_store::rows::{self, ClusterRows};
use tonic::Status;

use crate::assembly::Assembly;
use crate::replication::Replication;

/// The names that a number may have as its target: groups, and trunks with peers.
pub fn targets(config: &Config) -> HashSet<&str> {
    let trunks = config.routing.trunks.iter().filter(|trunk| !trunk.is_waiting_room());
    let trunks = trunks.filter(|trunk| !trunk.peers.is_empty());
    let groups = config.routing.groups.iter().map(|group| &*group.name);
    trunks.map(|trunk| &*trunk.name).chain(groups).collect()
}

/// The message about a name that is not among them.
pub fn no_target(name: &str) -> String {
    format!("{name:?} is neither a group nor a trunk with peers")
}

/// The names of the trunks and groups in a document, as it writes them.
pub fn names_in(document: &str) -> BTreeSet<String> {
    let document: toml::Table = document.parse().unwrap_or_default();
    let sections = ["trunk", "group"].into_iter().filter_map(|section| document.get(section));
    let entries = sections.flat_map(|one| one.as_array().map_or(std::slice::from_ref(one), |a| a));
    entries.filter_map(|entry| Some(entry.get("name")?.as_str()?.to_owned())).collect()
}

/// The targets of the numbers that the edits set.
pub fn named_by(edits: &[RowEdit]) -> BTreeSet<String> {
    let numbers = edits.iter().filter(|edit| edit.table == RowTable::Numbers);
    numbers.filter_map(|edit| Some(bucket::fields(edit.value.as_ref()?).0.to_owned())).collect()
}

/// Checks that new numbers may name these targets in `config`, and also after the cluster has taken
/// back a change that waits. `provisioned` is the text that goes with `config`. Blocks.
pub fn check_targets(
    named: &BTreeSet<String>,
    config: &Config,
    versions: &Versions,
    provisioned: &str,
) -> Result<(), Status> {
    if named.is_empty() {
        return Ok(());
    }
    let targets = targets(config);
    if let Some(name) = named.iter().find(|name| !targets.contains(name.as_str())) {
        return Err(Status::invalid_argument(no_target(name)));
    }
    let Some((waiting, fallback)) = versions.unconfirmed().zip(versions.fallback()) else {
        return Ok(());
    };
    let fallback = sbc_versions::fetch(versions, &fallback);
    let fallback = fallback.map_err(|error| Status::unavailable(error.to_string()))?;
    let (earlier, provisioned) = (names_in(&fallback.document), names_in(provisioned));
    match named.iter().find(|name| !earlier.contains(*name) && !provisioned.contains(*name)) {
        Some(name) => Err(Status::failed_precondition(format!(
            "{name:?} came with version {}, which may still be rolled back: confirm it first",
            waiting.version
        ))),
        None => Ok(()),
    }
}

/// The writes of a plan, if one entry of the log holds them.
pub fn writes_of(plan: &Plan) -> Result<Vec<RowWrite>, Status> {
    let writes = rows::writes(plan);
    if writes.iter().map(RowWrite::size).sum::<usize>() > ROWS_BYTES_MAX {
        let message = "too many rows for one change of so large a table: split it, or import them";
        return Err(Status::invalid_argument(message));
    }
    Ok(writes)
}

/// The part of a version's commit that concerns rows.
#[derive(Debug, Default)]
pub struct RowCommit {
    pub rows: Vec<RowWrite>,
    pub rows_seen: Option<u64>,
    /// The rows that change.
    pub steps: Vec<Step>,
}

/// A version that is about to be committed.
pub struct NextVersion<'a> {
    /// The versions that it follows.
    pub versions: &'a Versions,
    /// The configuration of its parent; `None` if this node could not load that.
    pub parent: Option<&'a Config>,
    pub config: &'a Config,
    pub provisioned: &'a str,
    /// The edits of rows that go with it.
    pub edits: &'a [RowEdit],
}

/// Checks a version against the numbers. Blocks.
///
/// # Errors
/// It removes a target of numbers, or one of its edits cannot be made.
pub fn check_version(
    cluster: Option<&Replication>,
    rows: Option<&ClusterRows>,
    next: &NextVersion<'_>,
) -> Result<RowCommit, Status> {
    let (Some(cluster), Some(rows)) = (cluster, rows) else {
        return Ok(RowCommit::default());
    };
    // The count is read before the rows, so that it cannot cover a write that they lack.
    let seen = cluster.versions.read().row_writes();
    check_targets(&named_by(next.edits), next.config, next.versions, next.provisioned)?;
    let plan = Plan::of(next.edits, |table, index| rows.bucket(table, index))?;
    let mut commit = RowCommit { rows: writes_of(&plan)?, rows_seen: None, steps: plan.steps() };
    let (before, after) = (next.parent.map(targets), targets(next.config));
    if before.as_ref().is_some_and(|before| before.is_subset(&after)) {
        return Ok(commit);
    }
    let mut numbers = rows.snapshot(RowTable::Numbers);
    plan.apply(RowTable::Numbers, &mut numbers);
    check_removals(&numbers, before.as_ref(), &after).map_err(Status::failed_precondition)?;
    commit.rows_seen = Some(seen);
    Ok(commit)
}

/// The reason why a reload of a plain file must not go from `old` to `new`. Blocks.
pub(crate) fn check_reload(
    rows: Option<&ClusterRows>,
    old: &Config,
    new: &Config,
) -> Result<(), String> {
    let (before, after) = (targets(old), targets(new));
    match rows.filter(|_| !before.is_subset(&after)) {
        Some(rows) => check_removals(&rows.snapshot(RowTable::Numbers), Some(&before), &after),
        None => Ok(()),
    }
}

/// A target that was missing before does not count, so that it cannot stop all changes.
fn check_removals(
    numbers: &bucket::Snapshot,
    before: Option<&HashSet<&str>>,
    after: &HashSet<&str>,
) -> Result<(), String> {
    let mut orphans: BTreeMap<&str, (usize, &str)> = BTreeMap::new();
    for (number, value) in numbers.rows() {
        let (to, _) = bucket::fields(value);
        if !after.contains(to) && before.is_none_or(|before| before.contains(to)) {
            orphans.entry(to).or_insert((0, number)).0 += 1;
        }
    }
    let Some((name, (count, example))) = orphans.pop_first() else { return Ok(()) };
    let numbers = match count {
        1 => format!("the number {example} names it"),
        _ => format!("{count} numbers name it, such as {example}"),
    };
    Err(format!(
        "{name:?} cannot be removed or lose its peers: {numbers}. See `sbcctl numbers list --to {name}`"
    ))
}

/// Loads the numbers and blocked callers of the cluster into the routing, and follows them.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let Some(cluster) = node.find::<Arc<Replication>>() else { return Ok(()) };
    let core: Arc<sbc_contract::Config> = node.get()?;
    let rows = ClusterRows::load(cluster.handle.clone(), core.routing.rows().clone());
    tokio::spawn(supervised("numbers", Arc::clone(&rows).follow(cluster.items.clone())));
    node.put(node.metrics.with(rows));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use sbc_store::rows::plan::Precondition;

    #[test]
    fn only_the_removal_of_a_target_that_numbers_name_is_refused() {
        let edits = [("+4930", "acme"), ("+4940*", "acme"), ("+4950", "gone")];
        let edits = edits.map(|(number, to)| RowEdit {
            table: RowTable::Numbers,
            key: number.to_owned(),
            value: Some(bucket::assignment(to, "")),
            precondition: Precondition::Any,
        });
        let mut numbers = bucket::Snapshot::default();
        Plan::of(&edits, |_, _| None).unwrap().apply(RowTable::Numbers, &mut numbers);
        let before = HashSet::from(["acme", "beta"]);
        let check = |before, after| check_removals(&numbers, before, &HashSet::from([after]));
        assert_eq!(check(Some(&before), "acme"), Ok(()));
        assert!(check(Some(&before), "beta").unwrap_err().contains("2 numbers name it"));
        assert!(check(None, "acme").unwrap_err().contains("the number +4950 names it"));
    }

    #[test]
    fn a_document_names_its_trunks_and_groups_in_either_form() {
        let names =
            names_in("[[trunk]]\nname = \"a\"\n[group]\nname = \"b\"\n[[route]]\nname = \"c\"\n");
        assert_eq!(Vec::from_iter(names), ["a", "b"]);
    }
}
