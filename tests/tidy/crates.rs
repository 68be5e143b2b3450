//! The dependencies between the crates of the workspace: those that are allowed, and their table in the manual.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::dependencies::packages;
use super::{files, read, report};

/// The crates that may depend on the B2BUA. A change to a call rebuilds each of them, so a crate that
/// only drives or queries a shard takes `sbc-contract`.
const ABOVE_THE_B2BUA: &[&str] = &[
    "sbc-bots-call",
    "sbc-chat-call",
    "sbc-core",
    "sbc-cpl-call",
    "sbc-duration-warning-call",
    "sbc-lines-call",
    "sbc-node",
    "sbc-prepaid-call",
    "sbc-queues-call",
    "sbc-rehearsal",
    "sbc-supervision-call",
];

/// The core and all crates that it may depend on. None of them gives it a socket, a clock or a file.
const WITHOUT_IO: &[&str] = &[
    "media-crypto",
    "media-types",
    "sbc-b2bua",
    "sbc-base",
    "sbc-bot-types",
    "sbc-bots-call",
    "sbc-cdr-words",
    "sbc-chat-call",
    "sbc-compression",
    "sbc-contract",
    "sbc-core",
    "sbc-cpl-call",
    "sbc-cpl-script",
    "sbc-duration-warning-call",
    "sbc-line-types",
    "sbc-lines-call",
    "sbc-prepaid-call",
    "sbc-presence",
    "sbc-proxy",
    "sbc-queue-types",
    "sbc-queues-call",
    "sbc-routing",
    "sbc-sip",
    "sbc-supervision-call",
    "sbc-supervision-types",
    "sbc-transaction",
];

pub(super) struct Crate {
    /// From the root of the repository.
    pub(super) folder: PathBuf,
    /// The crates of the workspace that its shipped code names.
    dependencies: BTreeSet<String>,
}

/// The crates of the product, by their names.
pub(super) fn shipped() -> BTreeMap<String, Crate> {
    let mut crates = BTreeMap::new();
    for package in packages().iter().filter(|package| package["source"].is_null()) {
        let manifest = Path::new(package["manifest_path"].as_str().expect("a manifest"));
        let folder = manifest.parent().expect("a folder").strip_prefix(sbc_tests::root());
        let folder = folder.expect("a member").to_owned();
        if folder.starts_with("tests") {
            continue;
        }
        let all = package["dependencies"].as_array().expect("dependencies").iter();
        let own = all.filter(|one| one["kind"].is_null() && one["path"].is_string());
        let dependencies =
            own.map(|one| one["name"].as_str().expect("a name").to_owned()).collect();
        let name = package["name"].as_str().expect("a name").to_owned();
        crates.insert(name, Crate { folder, dependencies });
    }
    crates
}

/// The crates on which `name` depends, directly or through others.
fn below<'c>(crates: &'c BTreeMap<String, Crate>, name: &str) -> BTreeSet<&'c str> {
    let mut found = BTreeSet::new();
    let mut open: Vec<&String> = crates[name].dependencies.iter().collect();
    while let Some(next) = open.pop() {
        if found.insert(next.as_str()) {
            open.extend(&crates[next].dependencies);
        }
    }
    found
}

/// The longest chain from the contract up to `name`; empty if `name` does not depend on the contract.
fn chain<'c>(crates: &'c BTreeMap<String, Crate>, name: &'c str) -> Vec<&'c str> {
    let chains = crates[name].dependencies.iter().map(|lower| chain(crates, lower));
    let mut longest = chains.max_by_key(Vec::len).unwrap_or_default();
    if name == "sbc-contract" || !longest.is_empty() {
        longest.push(name);
    }
    longest
}

/// The table of `docs/internals/crates.md`.
pub(super) fn table() -> String {
    let crates = shipped();
    let mut rows = Vec::new();
    for (name, own) in &crates {
        let implied: BTreeSet<&str> =
            own.dependencies.iter().flat_map(|direct| below(&crates, direct)).collect();
        let direct = own.dependencies.iter().filter(|direct| !implied.contains(direct.as_str()));
        let direct: Vec<String> = direct.map(|direct| format!("`{direct}`")).collect();
        rows.push((&own.folder, format!("| `{name}` | {} |", direct.join(", "))));
    }
    rows.sort();
    let rows = rows.iter().map(|(folder, rest)| format!("| `{}` {rest}\n", folder.display()));
    format!("| folder | crate | depends on |\n|---|---|---|\n{}", rows.collect::<String>())
}

#[test]
fn a_change_to_a_call_rebuilds_only_the_crates_that_run_calls() {
    let crates = shipped();
    let above = crates.keys().filter(|name| below(&crates, name).contains("sbc-b2bua"));
    assert_eq!(above.collect::<Vec<_>>(), ABOVE_THE_B2BUA);
}

#[test]
fn the_proxy_and_the_b2bua_do_not_depend_on_each_other() {
    let crates = shipped();
    assert!(!below(&crates, "sbc-proxy").contains("sbc-b2bua"));
    assert!(!below(&crates, "sbc-b2bua").contains("sbc-proxy"));
}

#[test]
fn the_b2bua_names_no_crate_of_a_component() {
    let crates = shipped();
    let named = crates["sbc-b2bua"].dependencies.iter();
    let bad = named.filter(|name| crates[*name].folder.starts_with("sbc-node/components"));
    report(&bad.map(|name| format!("sbc-b2bua depends on {name}")).collect::<Vec<_>>());
}

/// The B2BUA exports more than that module, but only for `sbc-core`.
#[test]
fn a_service_uses_only_the_service_module_of_the_b2bua() {
    let mut bad = Vec::new();
    let components = sbc_tests::root().join("sbc-node/components");
    for path in files("rs").iter().filter(|path| path.starts_with(&components)) {
        if read(path).split("sbc_b2bua::").skip(1).any(|rest| !rest.starts_with("service")) {
            bad.push(format!("{}: uses more than sbc_b2bua::service", path.display()));
        }
    }
    report(&bad);
}

/// The crates of a chain are compiled one after the other, however many cores the machine has.
#[test]
fn a_change_of_the_contract_rebuilds_at_most_seven_crates_in_turn() {
    let crates = shipped();
    let chains = crates.keys().map(|name| chain(&crates, name));
    let too_long = chains.filter(|chain| chain.len() > 7);
    report(&too_long.map(|chain| chain.join(" → ")).collect::<Vec<_>>());
}

#[test]
fn the_core_depends_only_on_crates_without_io() {
    let crates = shipped();
    let others = below(&crates, "sbc-core").into_iter().filter(|name| !WITHOUT_IO.contains(name));
    report(&others.map(|name| format!("sbc-core depends on {name}")).collect::<Vec<_>>());
}
