//! Checks rules about the source tree that no compiler checks.

mod call_records;
mod crates;
mod dependencies;
mod layers;
mod manual;
mod manual_lists;
mod mib;
mod module;
mod reference;
mod release;
mod released_links;
mod words;

use std::path::{Path, PathBuf};

const LINES_MAX: usize = 800;

fn files(ext: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for dir in ["proto", "cluster", "media-anchor", "sbc-node", "tests"] {
        walk(&sbc_tests::root().join(dir), ext, &mut found);
    }
    found.sort();
    assert!(!found.is_empty());
    found
}

fn walk(dir: &Path, ext: &str, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("read dir") {
        let path = entry.expect("entry").path();
        if path.is_dir() {
            if path.file_name().is_some_and(|n| n != "target" && n != "corpus") {
                walk(&path, ext, found);
            }
        } else if path.extension().is_some_and(|e| e == ext) {
            found.push(path);
        }
    }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The part of a file that is shipped: everything before its test module.
fn shipped(text: &str) -> &str {
    text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text)
}

/// Whether a file of the core is only built for tests.
fn is_test(path: &Path) -> bool {
    let in_folder =
        |c: std::path::Component<'_>| c.as_os_str() == "tests" || c.as_os_str() == "sim";
    let name = path.file_stem().map_or(String::new(), |n| n.to_string_lossy().into_owned());
    path.components().any(in_folder) || name == "tests" || name.ends_with("_tests")
}

fn report(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}", problems.join("\n"));
}

/// `make test` does not run rustdoc, so an example there would never be checked.
#[test]
fn no_doc_comment_has_a_rust_example() {
    let mut bad = Vec::new();
    for path in files("rs") {
        let text = read(&path);
        let fences = text.lines().filter_map(|line| {
            let line = line.trim_start();
            line.strip_prefix("/// ```").or_else(|| line.strip_prefix("//! ```"))
        });
        if fences.step_by(2).any(|language| !["text", "lua", "toml"].contains(&language)) {
            bad.push(format!("{}: make the example a test", path.display()));
        }
    }
    report(&bad);
}

#[test]
fn every_file_says_what_lives_there() {
    let bad: Vec<String> = files("rs")
        .iter()
        .filter(|p| !read(p).trim_start_matches("#!").starts_with("//!"))
        .map(|p| format!("{}: no //! header", p.display()))
        .collect();
    report(&bad);
}

#[test]
fn no_file_is_a_house_with_too_many_rooms() {
    let bad: Vec<String> = files("rs")
        .iter()
        .map(|p| (p, read(p).lines().count()))
        .filter(|(_, n)| *n > LINES_MAX)
        .map(|(p, n)| format!("{}: {n} lines, at most {LINES_MAX}", p.display()))
        .collect();
    report(&bad);
}

#[test]
fn no_stub_no_ignored_test_no_unbounded_channel() {
    let marks = ["todo!(", "unimplemented!(", "#[ignore", "FIXME", "unbounded_channel", "dbg!("];
    let mut bad = Vec::new();
    for path in files("rs").iter().filter(|p| !p.ends_with("tests/tidy/main.rs")) {
        for (n, line) in read(path).lines().enumerate() {
            if let Some(mark) = marks.iter().find(|m| line.contains(**m)) {
                bad.push(format!("{}:{}: {mark}", path.display(), n + 1));
            }
        }
    }
    report(&bad);
}

/// A test that decides by itself whether it may be skipped is missing from the summary.
#[test]
fn only_sbc_skip_reports_a_skipped_test() {
    let marks = ["(\"CI\")", "println!(\"skip", "println!(\"SKIP"];
    let mut bad = Vec::new();
    for path in files("rs").iter().filter(|p| !p.ends_with("tests/skip/src/lib.rs")) {
        for (n, line) in read(path).lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark)) {
                bad.push(format!("{}:{}: call sbc_skip::skip", path.display(), n + 1));
            }
        }
    }
    report(&bad);
}

/// By default an interval of tokio repeats every tick that it has missed. After a machine was paused for a
/// day, a task that runs every 5 s would run 17,280 times in a row.
#[test]
fn every_interval_of_a_node_chooses_its_missed_tick_behaviour() {
    let mut bad = Vec::new();
    // `sbcctl` sends audio frames by an interval, which has to catch up.
    for path in files("rs").iter().filter(|p| !is_test(p) && !p.ends_with("cli/src/call.rs")) {
        let text = read(path);
        let lines = Vec::from_iter(shipped(&text).lines());
        for (n, pair) in lines.windows(2).enumerate() {
            let marks = ["= interval(", "= interval_at(", "time::interval(", "time::interval_at("];
            let is_interval = marks.iter().any(|mark| pair[0].contains(mark));
            if is_interval && !pair[1].contains("set_missed_tick_behavior") {
                bad.push(format!("{}:{}: call set_missed_tick_behavior", path.display(), n + 1));
            }
        }
    }
    report(&bad);
}

/// Core crates get time and randomness as arguments, and use no sockets and no runtime.
#[test]
fn the_core_has_no_clock_no_socket_no_runtime() {
    let marks = [
        "Instant::now(",
        "SystemTime::now(",
        "thread::sleep",
        "rand::rng(",
        "UdpSocket",
        "TcpStream",
        "tokio::",
        "tonic::",
        "prost::",
        "std::fs",
        "std::thread",
    ];
    let mut bad = Vec::new();
    let crates =
        ["b2bua", "contract", "core", "presence", "proxy", "routing", "sip", "transaction"]
            .map(|name| sbc_tests::root().join(format!("sbc-node/signalling/{name}/src")));
    // The services of a call are in `components/NAME/call`.
    let is_service = |path: &Path| path.ancestors().any(|folder| folder.ends_with("call/src"));
    let is_core = |path: &Path| is_service(path) || crates.iter().any(|it| path.starts_with(it));
    for path in files("rs").iter().filter(|path| is_core(path)) {
        let text = read(path);
        if is_test(path) {
            continue;
        }
        for (n, line) in shipped(&text).lines().enumerate() {
            if line.trim_start().starts_with("//") {
                continue;
            }
            if let Some(mark) = marks.iter().find(|m| line.contains(**m)) {
                bad.push(format!("{}:{}: {mark} in the core", path.display(), n + 1));
            }
        }
    }
    report(&bad);
}

/// The crates whose modules still import each other in a circle. New code must not join them.
const WITH_CYCLES: &[&str] = &[
    "media-types",
    "sbc-cloud",
    "sbc-config",
    "sbc-files",
    "sbc-import",
    "sbc-record",
    "sbc-recordings",
    "sbcctl",
];

/// The modules of a crate never import each other in a circle, nor do those of the folders named here.
#[test]
fn modules_import_only_what_lies_below_them() {
    let root = sbc_tests::root();
    let mut crates = crates::shipped();
    let b2bua = crates["sbc-b2bua"].folder.clone();
    crates.retain(|name, _| !WITH_CYCLES.contains(&name.as_str()));
    let mut places: Vec<_> = crates.into_values().map(|own| (own.folder, "")).collect();
    places.extend(
        [
            "call",
            "calls",
            "offer_answer",
            "env",
            "in_dialog",
            "inbound",
            "message",
            "outside",
            "recording",
            "served",
            "service",
            "setup",
            "takeover",
            "waiting",
        ]
        .map(|folder| (b2bua.clone(), folder)),
    );
    let mut bad = Vec::new();
    for (name, folder) in places {
        let sources = root.join(name).join("src");
        let mut imports = module::imports(&sources, folder);
        let sources = sources.join(folder);
        assert!(
            sources.is_dir() && (folder.is_empty() || imports.len() > 2),
            "{}",
            sources.display()
        );
        // Whatever imports nothing that is left lies at the bottom. What remains is in a circle, or
        // above one.
        while let Some(lowest) = imports.iter().find(|(_, below)| below.is_empty()) {
            let lowest = lowest.0.clone();
            imports.remove(&lowest);
            for below in imports.values_mut() {
                below.remove(&lowest);
            }
        }
        let circle = imports.iter().map(|(module, below)| {
            format!("{}: {module} imports {}", sources.display(), module::list(below))
        });
        bad.extend(circle);
    }
    report(&bad);
}

/// A source file that the manual names is there.
#[test]
fn source_files_in_the_manual_exist() {
    let sources = files("rs");
    let mut bad = Vec::new();
    let mut pages = Vec::new();
    walk(&sbc_tests::root().join("docs"), "md", &mut pages);
    for page in &pages {
        let text = read(page);
        for name in text.split('`').skip(1).step_by(2).filter(|code| code.ends_with(".rs")) {
            if !sources.iter().any(|path| path.ends_with(name)) {
                bad.push(format!("{}: there is no {name}", page.display()));
            }
        }
    }
    report(&bad);
}

/// The fuzz targets are a workspace of their own, which no other check builds.
#[test]
fn the_fuzz_targets_find_their_crates() {
    let folder = sbc_tests::root().join("sbc-node/fuzz");
    let manifest = read(&folder.join("Cargo.toml"));
    let paths = manifest.split("path = \"").skip(1).filter_map(|rest| rest.split('"').next());
    let missing = paths.filter(|path| !folder.join(path).exists());
    report(&missing.map(|path| format!("sbc-node/fuzz: there is no {path}")).collect::<Vec<_>>());
}

#[test]
fn every_crate_inherits_the_lints() {
    let bad: Vec<String> = files("toml")
        .iter()
        .filter(|p| p.file_name().is_some_and(|n| n == "Cargo.toml"))
        .filter(|p| !p.to_string_lossy().contains("/fuzz/"))
        .filter(|p| !read(p).contains("[lints]\nworkspace = true"))
        .map(|p| format!("{}: does not inherit the workspace lints", p.display()))
        .collect();
    report(&bad);
}

/// `docs/reference/metrics.md` must explain every metric in the code.
#[test]
fn every_metric_is_documented() {
    let docs = std::fs::read_to_string(sbc_tests::root().join("docs/reference/metrics.md"))
        .unwrap_or_default();
    let mut bad = Vec::new();
    for path in files("rs").iter().filter(|p| !p.starts_with(sbc_tests::root().join("tests"))) {
        let text = read(path);
        for piece in shipped(&text).split('"').skip(1).step_by(2) {
            let metric = piece.starts_with("sbc_")
                && piece.len() > 8
                && piece.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_');
            let named = metric && (piece.ends_with("_total") || piece.matches('_').count() >= 2);
            let is_crate = ["sbc_node_core"].contains(&piece);
            if named && !is_crate && !docs.contains(piece) {
                bad.push(format!(
                    "{}: metric {piece} is not in docs/reference/metrics.md",
                    path.display()
                ));
            }
        }
    }
    bad.sort();
    bad.dedup();
    report(&bad);
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(page: &str) -> Vec<String> {
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let text = headings.map(|line| line.trim_start_matches('#').trim().to_lowercase());
    text.map(|text| text.chars().filter(kept).collect::<String>().replace(' ', "-")).collect()
}

#[test]
fn links_in_the_manual_work() {
    let root = sbc_tests::root();
    let mut pages = ["README.md", "CONTRIBUTING.md", "SECURITY.md"].map(|p| root.join(p)).to_vec();
    walk(&root.join("docs"), "md", &mut pages);
    let mut bad = Vec::new();
    for path in &pages {
        let text = read(path);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            if link.contains("://") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let folder = path.parent().expect("a folder");
            let target = if file.is_empty() { path.clone() } else { folder.join(file) };
            let works = match std::fs::read_to_string(&target) {
                Ok(page) => anchor.is_empty() || anchors(&page).iter().any(|known| known == anchor),
                Err(_) => target.exists(),
            };
            if !works {
                bad.push(format!("{}: {link} leads nowhere", path.display()));
            }
        }
    }
    report(&bad);
}
