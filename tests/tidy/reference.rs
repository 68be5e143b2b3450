//! The reference pages under `docs/`: their tables are made from the doc comments of the code.
//!
//! `make docs` writes them; without it the test fails when a page is out of date. A generated
//! part of a page lies between two HTML comments, and the rest is written by hand.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use sbc_snmp::mib::Metric;

use super::{files, is_test, manual, read, report, shipped};

const BEGIN: &str = "<!-- `make docs` writes this part from the code -->\n";
const END: &str = "<!-- end of the generated part -->\n";
const REASON_PHRASES: &str = "sbc-node/signalling/sip/src/sip/method.rs";

#[test]
fn reference_pages_are_up_to_date() {
    let pages = [
        ("configuration.md", vec![configuration()]),
        ("call-records.md", vec![super::call_records::generated()]),
        ("crates.md", vec![super::crates::table()]),
        ("metrics.md", vec![alarms(), metrics()]),
        ("response-codes.md", vec![response_codes()]),
    ];
    let mut bad = Vec::new();
    for (name, parts) in pages {
        let path = manual::page(name);
        let old = read(&path);
        let new = with_parts(&old, &parts, &path);
        if new == old {
            continue;
        }
        match std::env::var_os("WRITE_DOCS") {
            Some(_) => std::fs::write(&path, new).expect(name),
            None => bad.push(format!("{} is out of date: run `make docs`", path.display())),
        }
    }
    report(&bad);
}

/// The text of the page at `path` with these generated parts, in their order.
fn with_parts(mut text: &str, parts: &[String], path: &Path) -> String {
    let mut new = String::new();
    for part in parts {
        let (before, rest) = text.split_once(BEGIN).expect("the begin of a generated part");
        let (_, after) = rest.split_once(END).expect("the end of a generated part");
        new += &format!("{before}{BEGIN}\n{}\n\n{END}", manual::resolve_links(part, path).trim());
        text = after;
    }
    new + text
}

/// The table of response codes has exactly the failure statuses that the code can send.
#[test]
fn every_status_that_the_sbc_sends_is_documented() {
    let table = response_codes();
    let responses = table.lines().filter_map(|row| row.split('|').nth(1));
    // "480 with Warning 380" and "491, 500 with Retry-After" name their statuses before "with".
    let statuses = responses.filter_map(|response| response.split("with").next());
    let documented: BTreeSet<&str> = statuses
        .flat_map(|text| text.split([',', ' ']))
        .filter(|word| word.parse::<u16>().is_ok())
        .collect();
    let sent = sent_statuses();
    let mut bad = Vec::new();
    for (status, place) in &sent {
        if !documented.contains(status.as_str()) {
            bad.push(format!("{place}: add {status} to the doc comment of `reason_phrase`"));
        }
    }
    for status in documented.iter().filter(|status| !sent.contains_key(**status)) {
        bad.push(format!("the doc comment of `reason_phrase` has {status}, which nothing sends"));
    }
    report(&bad);
}

#[test]
fn a_sent_status_differs_from_a_matched_one_and_from_other_numbers() {
    let sending = [
        r#"return Err(Refuse::new(410, ""));"#,
        "self.answer(cx, side, &pending, 410, &[]);",
        "    410,",
        "Fault::Gone => 410,",
        "(true, _) => Some(410),",
        "let status = if gone { 410 } else { 404 };",
        "Refusal { status: 410, reason }",
        "const GONE: u16 = 410;",
    ];
    for line in sending {
        assert!(sends(line, "410"), "{line}");
    }
    let others = [
        "(Method::Notify, 410) => end(),",
        "404 | 410 => end(),",
        "if matches!(status, 410) {",
        "if message.status() == Some(410) {",
        "codes: vec![410, 500],",
        "Duration::from_secs(410),",
        "rate: 410,",
        "take(4100, 1410)",
        "// Refuse::new(410, reason)",
    ];
    for line in others {
        assert!(!sends(line, "410"), "{line}");
    }
}

/// The SIP failure statuses that shipped code produces, each with one place that does.
///
/// A status is a plain `u16`, so this searches the text for the numbers that `reason_phrase` has a
/// phrase for.
fn sent_statuses() -> BTreeMap<String, String> {
    let phrases = source(REASON_PHRASES);
    let arms = phrases.lines().filter_map(|line| line.trim().split_once(" => \""));
    let failures: Vec<&str> = arms
        .map(|(status, _)| status)
        .filter(|status| status.parse::<u16>().is_ok_and(|status| status >= 400))
        .collect();
    let root = sbc_tests::root();
    let crates = [
        "signalling",
        "services/policy",
        "components/msrp",
        "components/prepaid",
        "components/sms",
    ]
    .map(|name| root.join("sbc-node").join(name));
    let mut sent = BTreeMap::new();
    for path in files("rs") {
        let is_source = path.components().any(|part| part.as_os_str() == "src");
        if is_test(&path) || !is_source || !crates.iter().any(|folder| path.starts_with(folder)) {
            continue;
        }
        for (index, line) in shipped(&read(&path)).lines().enumerate() {
            for status in failures.iter().filter(|status| sends(line, status)) {
                sent.insert((*status).to_owned(), format!("{}:{}", path.display(), index + 1));
            }
        }
    }
    sent
}

/// Whether a line has `status` as an argument or a result. Patterns and comparisons concern
/// received statuses, and do not count.
fn sends(line: &str, status: &str) -> bool {
    const BEFORE_VALUE: [&str; 7] = ["(", ",", "{", "=>", "status:", "status =", "u16 ="];
    const NOT_SENT: [&str; 7] =
        ["//", "matches!(", "== Some(", "!= Some(", "vec![", "from_secs(", "from_millis("];
    line.match_indices(status).any(|(at, _)| {
        let (before, rest) = line.split_at(at);
        let before = before.trim();
        let after = rest.trim_start_matches(status).trim();
        let begins = before.is_empty() || BEFORE_VALUE.iter().any(|mark| before.ends_with(mark));
        let ends = after.is_empty() || after.starts_with([',', ')', '}', ';']);
        let is_pattern = after.contains("=>");
        begins && ends && !is_pattern && !NOT_SENT.iter().any(|mark| before.contains(mark))
    })
}

fn source(path: &str) -> String {
    read(&sbc_tests::root().join(path))
}

/// The doc comment that ends right above `item`, without its slashes. Attributes may stand between.
fn doc_of(text: &str, item: &str) -> Vec<String> {
    let (above, _) = text.split_once(&format!("\n{item}")).unwrap_or_else(|| panic!("no {item}"));
    let lines = above.lines().rev().skip_while(|line| !line.starts_with("///"));
    let mut doc: Vec<String> = lines.map_while(doc_line).collect();
    doc.reverse();
    doc
}

fn doc_line(line: &str) -> Option<String> {
    let text = line.trim_start().strip_prefix("///")?;
    Some(text.strip_prefix(' ').unwrap_or(text).to_owned())
}

/// Text for a cell of a table.
pub(super) fn cell(text: &str) -> String {
    text.replace('|', "\\|")
}

/// Turns each list of `- term: meaning` into a table with these headings.
fn tables(doc: &[String], headings: &str) -> String {
    let mut out = String::new();
    let mut in_table = false;
    let mut lines = doc.iter().peekable();
    while let Some(line) = lines.next() {
        let Some(item) = line.strip_prefix("- ") else {
            in_table = false;
            out += &format!("{line}\n");
            continue;
        };
        let mut item = item.to_owned();
        while let Some(more) = lines.next_if(|line| line.starts_with("  ")) {
            item += &format!(" {}", more.trim());
        }
        if !std::mem::replace(&mut in_table, true) {
            out += &format!("{headings}\n|---|---|\n");
        }
        let (term, meaning) = item.split_once(": ").unwrap_or_else(|| panic!("no colon: {item}"));
        out += &format!("| {} | {} |\n", cell(term), cell(meaning));
    }
    out
}

/// `KebabCase` as `kebab-case`.
fn kebab(name: &str) -> String {
    let mut out = String::new();
    for (at, c) in name.char_indices() {
        if c.is_ascii_uppercase() && at > 0 {
            out.push('-');
        }
        out.push(if c == '_' { '-' } else { c.to_ascii_lowercase() });
    }
    out
}

fn response_codes() -> String {
    let text = source(REASON_PHRASES);
    let doc = doc_of(&text, "pub fn reason_phrase(");
    let begin = doc.iter().position(|line| line.starts_with("- ")).expect("a list");
    tables(&doc[begin..], "| response | causes |")
}

/// A row for each `- TEXTS: MEANING` in the doc comments of the kinds of alarms.
fn alarms() -> String {
    let text = source("sbc-node/base/src/alarm.rs");
    let (_, kinds) = text.split_once("\nkinds! {\n").expect("the kinds");
    let mut out = "| alarm | means | kind | alert |\n|---|---|---|---|\n".to_owned();
    let mut doc = Vec::new();
    for line in kinds.lines().take_while(|line| *line != "}") {
        if let Some(text) = doc_line(line) {
            doc.push(text);
            continue;
        }
        let [_, kind, _, alert, _] = line.split('"').collect::<Vec<_>>()[..] else {
            panic!("not a kind of alarms: {line}")
        };
        let alert = format!("[{alert}](runbook.md#{})", alert.to_lowercase());
        for item in std::mem::take(&mut doc).join("\n").split("\n- ").skip(1) {
            let item = item.replace("\n  ", " ");
            // The texts have colons of their own, between backticks.
            let is_outside = |at: &usize| item[..*at].matches('`').count().is_multiple_of(2);
            let colon = item.match_indices(": ").map(|(at, _)| at).find(is_outside).expect(&item);
            let (texts, meaning) = (cell(&item[..colon]), cell(&item[colon + 2..]));
            out += &format!("| {texts} | {meaning} | `{kind}` | {alert} |\n");
        }
    }
    out
}

/// The metrics that `samples!` and the like define, each with its labels.
pub(super) fn metric_definitions() -> Vec<(Metric, String)> {
    let mut found = Vec::new();
    for path in
        files("rs").iter().filter(|path| path.starts_with(sbc_tests::root().join("sbc-node")))
    {
        let text = read(path);
        let mut doc: Vec<String> = Vec::new();
        for line in shipped(&text).lines() {
            if let Some(text) = doc_line(line) {
                doc.push(text);
                continue;
            }
            let meaning = std::mem::take(&mut doc).join(" ");
            let Some((kind, rest)) = line.trim().split_once(" \"") else { continue };
            let Some((name, rest)) = rest.split_once('"') else { continue };
            if !matches!(kind, "counter" | "gauge" | "histogram") || meaning.is_empty() {
                continue;
            }
            let labels = rest.split_once(" = ").map_or("", |(labels, _)| labels);
            let labels = labels.trim().trim_matches(['{', '}']).split(", ");
            let labels: Vec<&str> = labels.filter_map(|label| label.split(':').next()).collect();
            let metric = Metric { name: name.to_owned(), kind: kind.to_owned(), help: meaning };
            found.push((metric, labels.join(", ")));
        }
    }
    found
}

fn metrics() -> String {
    let mut rows = Vec::new();
    for (Metric { name, kind, help }, labels) in metric_definitions() {
        let name = format!("{name}{}", if kind == "counter" { "_total" } else { "" });
        rows.push(format!("| `{name}` | {kind} | {labels} | {} |\n", cell(&help)));
    }
    rows.sort();
    assert!(rows.len() > 150, "{}", rows.len());
    format!("| metric | kind | labels | meaning |\n|---|---|---|---|\n{}", rows.concat())
}

/// A key of the configuration.
struct Key {
    name: String,
    kind: &'static str,
    default: String,
    meaning: String,
}

/// A struct of the configuration's raw form.
struct Section {
    /// As in the file: `[[trunk]]`.
    heading: String,
    about: Vec<String>,
    keys: Vec<Key>,
}

impl Section {
    fn path(&self) -> &str {
        self.heading.trim_matches(['[', ']'])
    }
}

fn configuration() -> String {
    let folder = sbc_tests::root().join("sbc-node/configuration/config/src");
    let mut sections = Vec::new();
    for path in files("rs").iter().filter(|path| path.starts_with(&folder)) {
        sections.extend(sections_of(path));
    }
    let raw = source("sbc-node/configuration/config/src/raw.rs");
    let (_, file) = raw.split_once("struct File {\n").expect("the whole file");
    let names = file.lines().map_while(|line| line.trim().strip_prefix("pub(super) "));
    let mut out = machine_keys(&sections);
    for name in names.filter_map(|line| line.split(':').next()) {
        write_section(&sections, &kebab(name), &mut out);
    }
    out
}

/// The tables of the keys that a reload cannot change, and of those that stay with the machine.
fn machine_keys(sections: &[Section]) -> String {
    let table = source("sbc-node/configuration/config/src/machine.rs");
    let rows = table.lines().filter_map(|line| line.trim().strip_prefix("(\"")?.split_once('"'));
    let rows: Vec<(&str, bool)> = rows.map(|(key, rest)| (key, rest.contains("Restart"))).collect();
    let mut restart: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    let mut machine = restart.clone();
    for &(path, needs_restart) in &rows {
        let (section, key) = match path.split_once('.') {
            Some((section, key)) => (section, format!("`{key}`")),
            None => (path, "every key".to_owned()),
        };
        let whole = rows.iter().find(|(other, _)| *other == section && section != path);
        if whole.is_none() {
            machine.entry(section).or_default().push(key.clone());
        }
        if needs_restart {
            restart.entry(section).or_default().push(key);
        } else if whole.is_some_and(|(_, needs_restart)| *needs_restart) {
            restart.entry(section).or_default().push(format!("except {key}"));
        }
    }
    let write = |keys: BTreeMap<&str, Vec<String>>| {
        let mut out = "| section | keys |\n|---|---|\n".to_owned();
        for (path, keys) in keys {
            let Some(section) = sections.iter().find(|s| s.path() == path) else { continue };
            out += &format!("| [`{}`](#{path}) | {} |\n", section.heading, keys.join(", "));
        }
        out
    };
    format!(
        "### Keys that need a restart\n\n{}\n### Keys that stay with the machine\n\n\
         With `configuration = \"cluster\"`, a node takes these settings from its own file, and all \
         others from the active version of the shared configuration.\n\n{}\n",
        write(restart),
        write(machine)
    )
}

/// Writes the section at `path`, followed by the sections below it in the order of their keys.
fn write_section(sections: &[Section], path: &str, out: &mut String) {
    let find = |path: &str| sections.iter().find(|section| section.path() == path);
    let section = find(path).unwrap_or_else(|| panic!("no struct for {path}"));
    let level = if path.contains('.') { "###" } else { "##" };
    *out += &format!("{level} `{}`\n\n", section.heading);
    if !section.about.is_empty() {
        *out += &format!("{}\n\n", section.about.join("\n").trim());
    }
    if section.keys.is_empty() {
        // A class has the keys of a trunk, and a table of its own.
        let own = sections.iter().filter(|inner| inner.path().starts_with(&format!("{path}.")));
        return own.for_each(|inner| write_section(sections, inner.path(), out));
    }
    *out += "| key | type | default | meaning |\n|---|---|---|---|\n";
    let mut below = Vec::new();
    for key in &section.keys {
        let inner = format!("{path}.{}", key.name);
        let kind = match find(&inner) {
            None => key.kind.to_owned(),
            Some(table) => {
                let kind = if table.heading.starts_with("[[") { "tables" } else { "table" };
                below.push(inner.clone());
                format!("[{kind}](#{})", inner.replace('.', ""))
            }
        };
        let (name, meaning) = (&key.name, cell(&key.meaning));
        *out += &format!("| `{name}` | {kind} | {} | {meaning} |\n", cell(&key.default));
    }
    out.push('\n');
    for path in below {
        write_section(sections, &path, out);
    }
}

/// The structs of a file whose doc comment begins with the name of a section. The struct in
/// `trunk_keys!` is indented, and its keys follow it up to the end of the macro.
fn sections_of(path: &Path) -> Vec<Section> {
    let text = read(path);
    let (mut found, mut doc, mut attributes) = (Vec::new(), Vec::new(), String::new());
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        if let Some(text) = doc_line(line) {
            doc.push(text);
        } else if line.starts_with(['#', ' ', ')']) && !line.starts_with("    struct ") {
            attributes += line;
        } else {
            let is_section = |first: &String| first.starts_with("`[") && first.ends_with("]`");
            if doc.first().is_some_and(is_section) {
                let heading = doc.remove(0).trim_matches('`').to_owned();
                // A section that is another name for a type has the keys of that one.
                let keys = match line.contains("struct ") {
                    true => keys(&mut lines, has_default(&attributes)),
                    false => Vec::new(),
                };
                found.push(Section { heading, about: std::mem::take(&mut doc), keys });
            }
            doc.clear();
            attributes.clear();
        }
    }
    found
}

/// Whether serde's attributes give a default.
fn has_default(attributes: &str) -> bool {
    attributes.split(['(', ',', ')']).any(|word| word.trim().split(' ').next() == Some("default"))
}

/// The fields of a struct up to its end.
fn keys<'t>(lines: impl Iterator<Item = &'t str>, all_optional: bool) -> Vec<Key> {
    let (mut found, mut doc, mut attributes) = (Vec::new(), Vec::new(), String::new());
    for line in lines.take_while(|line| *line != "}").filter(|line| !line.is_empty()) {
        let line = line.trim();
        if let Some(text) = doc_line(line) {
            doc.push(text);
        } else if line.starts_with('#') {
            attributes += line;
        } else {
            let (field, kind) = line.trim_end_matches(',').split_once(": ").expect(line);
            // In `trunk_keys!`, an optional key is `[InProxy] key: Type` with or without `=> field`.
            let is_optional_trunk_key = field.starts_with('[');
            let kind = kind.split(" => ").next().unwrap_or(kind);
            let field = field.rsplit(' ').next().unwrap_or(field);
            let renamed =
                attributes.split_once("rename = \"").and_then(|(_, r)| r.split('"').next());
            let name = renamed.map_or_else(|| kebab(field), str::to_owned);
            let text = doc.join(" ");
            assert!(!text.is_empty(), "the key {name} has no doc comment");
            let optional = all_optional
                || is_optional_trunk_key
                || kind.starts_with("Option")
                || has_default(&attributes);
            let (meaning, default) = match text.split_once("Default: ") {
                Some((meaning, default)) => (meaning.trim(), default.trim_end_matches('.')),
                None => (text.as_str(), if optional { "none" } else { "needed" }),
            };
            found.push(Key {
                name,
                kind: type_name(kind),
                default: default.to_owned(),
                meaning: meaning.to_owned(),
            });
            doc.clear();
            attributes.clear();
        }
    }
    found
}

/// The TOML type of a value; the plural stands for a list.
fn type_name(rust: &str) -> &'static str {
    let inner = rust.trim_end_matches('>').rsplit(['<', ':']).next().unwrap_or(rust);
    match (inner, rust.contains("Vec<")) {
        ("bool", _) => "boolean",
        ("CertificateOrNone", _) => "table or string",
        ("ProbeSwitch", _) => "boolean or table",
        ("u8" | "u16" | "u32" | "u64" | "usize", false) => "integer",
        ("u8" | "u16" | "u32" | "u64" | "usize", true) => "integers",
        ("f64", _) => "number",
        ("Span" | "SpanOrOff", _) => "duration",
        ("PathBuf", false) => "path",
        ("PathBuf", true) => "paths",
        ("Certificate" | "Etcd" | "RawBounds", false) => "table",
        ("Certificate" | "ServerText" | "Translate", true) => "tables",
        (pair, _) if pair.starts_with('[') => "two integers",
        _ if rust.starts_with("BTreeMap") => "table",
        (_, false) => "string",
        (_, true) => "strings",
    }
}
