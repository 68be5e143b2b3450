//! The manual has every alarm that the code raises, and names only CDR fields that exist.

use sbc_base::alarm::AlarmKind;

use super::{files, is_test, manual, read, report, shipped};

/// Words in code type that stand near "CDR" in the manual, and are not meant as its fields.
const NOT_FIELDS: &[&str] = &[
    "called",
    "id",
    "info",
    "offer_answer",
    "on_request",
    "sdp",
    "takeover",
    "targets",
    "unsettled",
];

/// The alarms that a source file raises: the kind where it is written out, and the subject with its
/// placeholders. A subject that comes from another function is not found.
fn raised(source: &str) -> Vec<(Option<AlarmKind>, &str)> {
    let mut found = Vec::new();
    for constructor in ["Alarm::new(", "Alarm::of_kind("] {
        for (at, _) in source.match_indices(constructor) {
            let (before, call) = source.split_at(at + constructor.len());
            let Some((kind, rest)) = call.split_once(',') else { continue };
            let is_named = |known: &&AlarmKind| kind.trim() == format!("AlarmKind::{known:?}");
            if let Some(subject) = first_argument(rest, before) {
                found.push((AlarmKind::ALL.iter().find(is_named).copied(), subject));
            }
        }
    }
    found
}

/// The string literal that `arguments` begin with, or to which `before` has bound their first name.
fn first_argument<'t>(arguments: &'t str, before: &'t str) -> Option<&'t str> {
    let arguments = arguments.trim_start().trim_start_matches('&');
    let name = arguments.split([',', ')']).next()?;
    // The parameter of a closure hides an earlier variable of the same name.
    let scope = before.rsplit_once(&format!("|{name}|")).map_or(before, |(_, inner)| inner);
    let value = scope.rsplit_once(&format!("let {name} =")).map_or(arguments, |(_, value)| value);
    let value = value.trim_start().trim_start_matches("format!(");
    let value = value.trim_start_matches("format_args!(").trim_start();
    value.strip_prefix('"')?.split('"').next()
}

#[test]
fn every_alarm_has_a_row() {
    let page = read(&manual::page("metrics.md"));
    let (_, section) = page.split_once("\n## Alarms\n").expect("the section");
    let rows: Vec<Vec<&str>> = section
        .lines()
        .take_while(|line| !line.starts_with('#'))
        .map(|row| row.split(" | ").collect())
        .collect();
    let has_row = |kind: Option<AlarmKind>, beginning: &str| {
        rows.iter().any(|row| {
            let [texts, _, name, ..] = row[..] else { return false };
            texts.contains(&format!("`{beginning}"))
                && kind.is_none_or(|kind| name.starts_with(&format!("`{}`", kind.name())))
        })
    };
    let mut bad = Vec::new();
    for kind in AlarmKind::ALL.iter().filter(|kind| !has_row(Some(**kind), "")) {
        bad.push(format!("alarm.rs lists no text for the kind {}", kind.name()));
    }
    let mut subjects = 0;
    for path in files("rs").iter().filter(|path| !is_test(path)) {
        for (kind, subject) in raised(shipped(&read(path))) {
            subjects += 1;
            if !has_row(kind, subject.split('{').next().unwrap_or(subject).trim_end()) {
                bad.push(format!("{}: list {subject:?} in alarm.rs", path.display()));
            }
        }
    }
    assert!(subjects > 30, "only {subjects} alarms were found");
    report(&bad);
}

#[test]
fn the_subject_of_an_alarm_is_found_in_place_and_in_a_variable() {
    let source = r#"
        Alarm::new(AlarmKind::Service, "msrp", why);
        let subject = format!("cdr sink {name}");
        Alarm::new(
            kind,
            &subject, "no subject");
        Alarm::new(AlarmKind::Service, self.subject(), "no subject");"#;
    assert_eq!(raised(source), [(Some(AlarmKind::Service), "msrp"), (None, "cdr sink {name}")]);
}

fn is_about_a_cdr(text: &str) -> bool {
    let text = text.replace("CDRs", "").replace("CDR file", "");
    text.contains("CDR") || text.contains("in `attempts`")
}

/// The words in code type that look like a field, in the sentences about a CDR and in the columns
/// that have it in their heading.
fn named_fields(page: &str) -> Vec<&str> {
    let prose = page.split("```").step_by(2);
    let mut texts = Vec::new();
    for block in prose.flat_map(|text| text.split("\n\n")).flat_map(|text| text.split("\n- ")) {
        let sentences = block.split('|').flat_map(|cell| cell.split(". "));
        texts.extend(sentences.flat_map(|text| text.split(".\n")).filter(|it| is_about_a_cdr(it)));
        let heading = block.lines().next().filter(|line| line.starts_with('|'));
        if let Some(column) = heading.and_then(|line| line.split('|').position(is_about_a_cdr)) {
            texts.extend(block.lines().skip(1).filter_map(|row| row.split('|').nth(column)));
        }
    }
    let words = texts.into_iter().flat_map(|text| text.split('`').skip(1).step_by(2));
    words.filter(|word| word.bytes().all(|b| b.is_ascii_lowercase() || b == b'_')).collect()
}

#[test]
fn every_cdr_field_that_a_page_names_exists() {
    // `make docs` writes the fields and their values from their declarations.
    let records = read(&manual::page("call-records.md"));
    let (_, fields) = records.split_once("<!--").expect("the generated part");
    let keys = read(&manual::page("configuration.md"));
    let mut bad = Vec::new();
    for page in manual::pages() {
        for word in named_fields(&read(&page)) {
            let is_other = NOT_FIELDS.contains(&word)
                || word.starts_with("sbc")
                || keys.contains(&format!("\n| `{word}` |"));
            if !is_other && !fields.contains(&format!("`{word}`")) {
                bad.push(format!("{}: a CDR has no field `{word}`", page.display()));
            }
        }
    }
    report(&bad);
}

#[test]
fn a_field_is_found_in_a_sentence_about_a_cdr_and_below_such_a_heading() {
    let page = "Set `probe`. The CDR has the picker\nin `number`, with `feature-code`.\n\n\
                | CDR | fix |\n|---|---|\n| `refusal` | Set `sources`. |";
    assert_eq!(named_fields(page), ["number", "refusal"]);
}
