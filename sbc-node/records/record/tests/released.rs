//! The CDRs of earlier releases are read whole.

use std::path::Path;

use sbc_record::{CallRecord, Leg, Stream};
use serde_json::Value;

/// A failed call as the tests of a382893, 99b7e30 and bdf9ecc hold it, then calls from the fixture of
/// bdf9ecc.
const RECORDS: &str = include_str!("released.jsonl");

/// Whether `whole` has every value of `part`.
fn contains(whole: &Value, part: &Value) -> bool {
    match part {
        Value::Object(fields) => fields.iter().all(|(key, field)| contains(&whole[key], field)),
        Value::Array(items) => {
            items.iter().enumerate().all(|(at, item)| contains(&whole[at], item))
        }
        _ => whole == part,
    }
}

#[test]
fn a_record_of_each_release_is_read_without_loss() {
    for line in RECORDS.lines() {
        let record = CallRecord::parse(line).unwrap();
        let shown = format!("{record:?}");
        assert!(!shown.contains("Later(") && !shown.contains("unknown: {\""), "{shown}");
        let read = serde_json::to_value(&record).unwrap();
        assert!(contains(&read, &serde_json::from_str(line).unwrap()), "{line}\n{read}");
    }
}

#[test]
fn every_field_in_the_fixture_of_a_release_is_known() {
    let record = CallRecord {
        b: Some(Leg::default()),
        media: vec![Stream::default()],
        ..CallRecord::default()
    };
    let known = serde_json::to_value(record).unwrap();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/released");
    let lists = fixtures.read_dir().unwrap().map(|entry| entry.unwrap().path().join("records.txt"));
    let lists: Vec<String> = lists.filter_map(|list| std::fs::read_to_string(list).ok()).collect();
    assert!(lists.len() >= 3);
    for field in lists.iter().flat_map(|list| list.lines()) {
        let pointer = format!("/{}", field.replace("media.", "media.0.").replace('.', "/"));
        assert!(known.pointer(&pointer).is_some(), "{field}");
    }
}
