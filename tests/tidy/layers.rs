//! Keeps `b2bua` in layers by its method calls.
//!
//! Imports alone do not show the layers: any file can call a method that another one adds to a type.

use std::collections::{BTreeMap, BTreeSet};

use super::{files, is_test, module, read, report};

const SOURCES: &str = "sbc-node/signalling/b2bua/src";

/// An `impl` block without a trait, or the code between two of them.
struct Block<'a> {
    owner: Option<&'a str>,
    code: &'a str,
}

/// The shipped code of each file of `b2bua`, by its path below that folder.
fn sources() -> BTreeMap<String, String> {
    let folder = sbc_tests::root().join(SOURCES);
    let all = files("rs");
    let below = all.iter().filter_map(|path| Some((path.strip_prefix(&folder).ok()?, path)));
    let shipped = below.filter(|(name, _)| !is_test(name));
    shipped.map(|(name, path)| (name.display().to_string(), module::code(&read(path)))).collect()
}

/// The row of each module in the table of `b2bua/src/lib.rs`, counted from the top.
fn rows() -> BTreeMap<String, usize> {
    let text = read(&sbc_tests::root().join(SOURCES).join("lib.rs"));
    let mut rows = BTreeMap::new();
    for (row, line) in text.lines().filter(|line| line.starts_with("//! | `")).enumerate() {
        let names = line.split('|').nth(1).unwrap_or("").split('`').skip(1).step_by(2);
        rows.extend(names.map(|name| (layer_of(name).to_owned(), row)));
    }
    rows
}

fn layer_of(path: &str) -> &str {
    path.split(['/', '.']).next().unwrap_or(path)
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

fn first_name(text: &str) -> &str {
    text.split(|c| !is_in_name(c)).next().unwrap_or("")
}

fn last_name(text: &str) -> &str {
    text.rsplit(|c| !is_in_name(c)).next().unwrap_or("")
}

/// Splits a file at its items. rustfmt ends each of them with a brace in the first column.
fn blocks(code: &str) -> impl Iterator<Item = Block<'_>> {
    code.split("\n}\n").map(|code| {
        let head = code.lines().find(|line| line.starts_with("impl") && !line.contains(" for "));
        let name = head.and_then(|head| head.split(' ').nth(1));
        Block { owner: name.map(first_name), code }
    })
}

fn functions(code: &str) -> impl Iterator<Item = &str> {
    code.split("fn ").skip(1).map(first_name).filter(|name| !name.is_empty())
}

/// The calls in some code as receiver and name: `dialer.end(` and `Dialer::end(` alike.
fn calls(code: &str) -> impl Iterator<Item = (&str, &str)> {
    code.match_indices('(').filter_map(|(at, _)| {
        let name = last_name(&code[..at]);
        let before = &code[..at - name.len()];
        let receiver = before.strip_suffix('.').or(before.strip_suffix("::"))?;
        Some((last_name(receiver.trim_end()), name))
    })
}

/// The calls of methods that a higher layer defines. The type of a receiver is that of the `impl` for
/// `self`, and the one that it is named after otherwise. A name of several words that only one
/// function has needs no receiver.
fn upward_calls(
    sources: &BTreeMap<String, String>,
    rows: &BTreeMap<String, usize>,
    all_code: &[String],
) -> BTreeSet<String> {
    let mut owners_of: BTreeMap<&str, Vec<Option<&str>>> = BTreeMap::new();
    for block in all_code.iter().flat_map(|code| blocks(code)) {
        for name in functions(block.code) {
            owners_of.entry(name).or_default().push(block.owner);
        }
    }
    let mut methods: BTreeMap<&str, Vec<(&str, usize)>> = BTreeMap::new();
    for (path, code) in sources {
        for block in blocks(code) {
            let (Some(owner), Some(row)) = (block.owner, rows.get(layer_of(path))) else {
                continue;
            };
            for name in functions(block.code) {
                methods.entry(name).or_default().push((owner, *row));
            }
        }
    }
    let mut found = BTreeSet::new();
    for (path, code) in sources {
        let layer = layer_of(path);
        let Some(own_row) = rows.get(layer) else { continue };
        for block in blocks(code) {
            for (receiver, name) in calls(block.code) {
                let owners = methods.get(name).map_or(&[][..], Vec::as_slice);
                let everywhere = owners_of.get(name).map_or(&[][..], Vec::as_slice);
                for (owner, row) in owners {
                    let is_meant = match receiver {
                        // `Call` is private to the top layer. Below it, a `Bridge` has that name.
                        "call" if matches!(*owner, "Call" | "Bridge") => *owner == "Bridge",
                        "self" | "Self" => block.owner == Some(owner),
                        _ if receiver.replace('_', "").eq_ignore_ascii_case(owner) => {
                            // Two crates may each have a type of this name with such a method.
                            everywhere.iter().filter(|other| **other == Some(owner)).count() == 1
                        }
                        _ => name.contains('_') && everywhere.len() == 1,
                    };
                    if is_meant && row < own_row {
                        found.insert(format!("{layer}: {owner}::{name}"));
                    }
                }
            }
        }
    }
    found
}

#[test]
fn b2bua_calls_only_the_layers_below() {
    let sources = sources();
    let rows = rows();
    let shipped = files("rs").into_iter().filter(|path| !is_test(path));
    let all_code: Vec<String> = shipped.map(|path| module::code(&read(&path))).collect();
    let found = upward_calls(&sources, &rows, &all_code);
    let upward =
        found.iter().map(|call| format!("{call}: calls a higher layer of b2bua/src/lib.rs"));
    let mut bad: Vec<String> = upward.collect();
    let imports = module::imports(&sbc_tests::root().join(SOURCES), "");
    for (layer, imported) in &imports {
        let Some(row) = rows.get(layer) else {
            bad.push(format!("{layer}: missing in the table of b2bua/src/lib.rs"));
            continue;
        };
        let higher = imported.iter().filter(|other| rows.get(*other).is_some_and(|at| at < row));
        bad.extend(higher.map(|other| format!("{layer}: imports the higher layer {other}")));
    }
    report(&bad);
}

#[test]
fn only_the_gate_asks_for_routes_and_for_the_limits_of_users() {
    let mut bad = Vec::new();
    for (path, code) in sources().iter().filter(|(path, _)| *path != "inbound/permission.rs") {
        // The phones of a click-to-dial, the caller of a pickup, and the server that a redirection names.
        let names_trunk =
            ["setup/dial.rs", "setup/invite.rs", "setup/clearance.rs"].contains(&&**path);
        let is_guarded = |(receiver, name): &(&str, &str)| {
            matches!(*name, "route_via" | "admit_call" | "admit_text" | "call_started")
                || (*name == "route_to" && !names_trunk)
                || (*name == "route" && receiver.starts_with("routing"))
        };
        let found = calls(code).filter(is_guarded);
        bad.extend(
            found.map(|(_, name)| format!("{path}: {name} passes by inbound/permission.rs")),
        );
    }
    report(&bad);
}

#[test]
fn an_upward_call_is_found_by_its_receiver_or_its_name() {
    let high = "impl Dialer {\n    fn end() {}\n    fn hang_up() {}\n    fn ack() {}\n    fn bye() {}\n}\n";
    let low = "impl Dialer {\n    fn a() { self\n        .end(); other.hang_up(); timer.ack(); }\n}\n\
               impl Leg {\n    fn b() { self.ack(); dialer.bye(); }\n}\n";
    let all_code = [high, low].map(str::to_owned);
    let sources = [("high.rs", high), ("low/mod.rs", low)];
    let sources = sources.map(|(path, code)| (path.to_owned(), code.to_owned())).into();
    let rows = |high, low| [("high".to_owned(), high), ("low".to_owned(), low)].into();
    let found: Vec<_> = upward_calls(&sources, &rows(0, 1), &all_code).into_iter().collect();
    assert_eq!(found, ["low: Dialer::bye", "low: Dialer::end", "low: Dialer::hang_up"]);
    assert_eq!(upward_calls(&sources, &rows(1, 0), &all_code), BTreeSet::new());
}
