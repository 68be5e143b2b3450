//! The rules of `deny.toml`, checked on machines without `cargo deny`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::{read, report};

/// The packages that this platform builds. Those of others may not have been downloaded.
pub(super) fn packages() -> Vec<Value> {
    let rustc = std::process::Command::new("rustc").arg("-vV").output().expect("rustc");
    let rustc = String::from_utf8_lossy(&rustc.stdout);
    let host = rustc.lines().find_map(|l| l.strip_prefix("host: ")).expect("a host");
    let out = std::process::Command::new(env!("CARGO"))
        .args([
            "metadata",
            "--format-version=1",
            "--locked",
            "--offline",
            "--filter-platform",
            host,
        ])
        .current_dir(sbc_tests::root())
        .output()
        .expect("cargo metadata");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let metadata: Value = serde_json::from_slice(&out.stdout).expect("JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    assert!(packages.len() > 100);
    packages.clone()
}

/// The strings of a list in `deny.toml`.
fn list<'t>(deny: &'t str, key: &str) -> Vec<&'t str> {
    let (_, rest) = deny.split_once(&format!("\n{key} = [")).expect(key);
    let (list, _) = rest.split_once(']').expect(key);
    list.split('"').skip(1).step_by(2).collect()
}

/// Every second copy makes each build longer.
#[test]
fn a_library_is_built_once_unless_its_second_copy_is_listed() {
    let deny = read(&sbc_tests::root().join("deny.toml"));
    let mut unused = list(&deny, "skip");
    let mut versions: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in packages() {
        let name = package["name"].as_str().expect("a name");
        let version = package["version"].as_str().expect("a version");
        let exception = unused.iter().position(|entry| {
            let (listed, major) = entry.split_once("@^").expect("NAME@^VERSION");
            listed == name && version.starts_with(&format!("{major}."))
        });
        match exception {
            Some(index) => _ = unused.remove(index),
            None => versions.entry(name.to_owned()).or_default().push(version.to_owned()),
        }
    }
    versions.retain(|_, versions| versions.len() > 1);
    assert!(versions.is_empty(), "second copies: {versions:?}");
    assert!(unused.is_empty(), "remove {unused:?} from deny.toml");
}

/// The features of each library when cargo builds the tests of these packages.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let out = std::process::Command::new(env!("CARGO"))
        .args(["tree", "--locked", "--offline", "--prefix=none", "--format={p} {f}"])
        // The tree confuses the copies for build scripts and macros with the others.
        .arg("--edges=normal,dev,no-proc-macro")
        .args(selection)
        .current_dir(sbc_tests::root())
        .output()
        .expect("cargo tree");
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let lines = String::from_utf8_lossy(&out.stdout);
    lines.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

/// Otherwise `make test PART=NAME` compiles libraries again. Add what is missing to `tests/features`.
#[test]
fn the_tests_of_one_crate_have_the_features_of_the_workspace() {
    let all = features(&["--workspace"]);
    let mut others = Vec::new();
    for name in super::crates::shipped().keys() {
        let own = features(&["-p", name, "-p", "sbc-features"]);
        others.extend(own.difference(&all).map(|library| format!("{name}: {library}")));
    }
    report(&others);
}

/// For `OR` and the old `/`, one licence must be on the list; for `AND`, every licence.
#[test]
fn every_dependency_has_a_licence_of_the_list() {
    let root = sbc_tests::root();
    let deny = read(&root.join("deny.toml"));
    let allowed = list(&deny, "allow");
    let packages = packages();
    let denied = deny.split("[bans]").nth(1).expect("bans").split("name = \"").skip(1);
    let denied: Vec<&str> = denied.filter_map(|name| name.split('"').next()).collect();
    assert!(denied.contains(&"openssl-sys"), "{denied:?}");
    // Crates of every platform and every feature.
    let lock = read(&root.join("Cargo.lock"));
    let there = lock.split("name = \"").skip(1).filter_map(|name| name.split('"').next());
    let there: Vec<&str> = there.filter(|name| denied.contains(name)).collect();
    assert!(there.is_empty(), "deny.toml keeps out {there:?}");
    let bad: Vec<String> = packages
        .iter()
        .map(|p| (&p["name"], p["license"].as_str().unwrap_or("no licence")))
        .filter(|(_, licence)| !permits(licence, &allowed))
        .map(|(name, licence)| format!("{name}: {licence}"))
        .collect();
    report(&bad);
    for licence in ["(MIT OR X) AND (X OR ISC)", "X/MIT", "MIT AND ISC", "(X) OR MIT"] {
        assert!(permits(licence, &["MIT", "ISC"]), "{licence}");
    }
    for licence in ["X", "MIT AND X", "(MIT OR ISC) AND (X OR Y)", "X OR (MIT AND Y)"] {
        assert!(!permits(licence, &["MIT", "ISC"]), "{licence}");
    }
}

/// Whether the listed licences satisfy an SPDX expression.
fn permits(expression: &str, allowed: &[&str]) -> bool {
    let parts = |by: &str| {
        let (mut depth, mut begin, mut found) = (0_i32, 0, Vec::new());
        for (at, c) in expression.char_indices() {
            depth += i32::from(c == '(') - i32::from(c == ')');
            if depth == 0 && expression[at..].starts_with(by) {
                found.push(&expression[begin..at]);
                begin = at + by.len();
            }
        }
        found.push(&expression[begin..]);
        found
    };
    for (by, all) in [(" OR ", false), ("/", false), (" AND ", true)] {
        let parts = parts(by);
        if parts.len() > 1 {
            let mut kept = parts.iter().map(|part| permits(part.trim(), allowed));
            return if all { kept.all(|k| k) } else { kept.any(|k| k) };
        }
    }
    match expression.strip_prefix('(').and_then(|e| e.strip_suffix(')')) {
        Some(inner) => permits(inner, allowed),
        None => allowed.contains(&expression),
    }
}
