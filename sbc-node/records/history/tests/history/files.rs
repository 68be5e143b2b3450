//! The files: position, retention, damage and format.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use sbc_history::{Added, Record};
use sbc_proto::admin::v1 as pb;

use crate::node::*;

#[test]
fn the_last_position_survives_a_restart_and_a_repetition_adds_nothing() {
    let mut node = Node::new("sbc1");
    assert_eq!(node.writer.position(), None);
    let old = answered("too old", NOW - 31 * DAY).to_string();
    let lines = [answered("1", NOW - DAY).to_string(), old, "{\"call\":".into(), "7".into()];
    let records = Record::parse_all(&lines);
    assert_eq!(records.len(), 2);
    let added = node.writer.add_records(NOW, &records, b"first").unwrap();
    assert_eq!(added, Added { stored: 1, skipped: 1, ..Added::default() });
    // The clock was set back.
    let added = node.writer.add_records(NOW - DAY, &records[..1], b"second").unwrap();
    assert_eq!(added, Added { repeated: 1, ..Added::default() });
    let node = node.restart(|_| {});
    assert_eq!(node.writer.position(), Some(&b"second"[..]));
    assert_eq!(total(&[&node]).attempts, 1);
}

#[test]
fn old_days_go_and_the_position_and_other_files_stay() {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", NOW - 30 * DAY), answered("2", NOW - 29 * DAY)]);
    let foreign = node.settings.directory.join("2020-01-01.txt");
    fs::write(&foreign, "notes").unwrap();
    node.writer.maintain(NOW + DAY).unwrap();
    assert_eq!(found(&[&node], |_| {}), ["2"]);
    node.writer.maintain(NOW + 40 * DAY).unwrap();
    assert_eq!(found(&[&node], |_| {}), [""; 0]);
    assert!(node.writer.outgoing("sbc2").unwrap().is_none());
    let node = node.restart(|_| {});
    assert_eq!(node.writer.position(), Some(&b"position"[..]));
    assert!(foreign.exists());
}

#[test]
fn above_the_size_the_oldest_days_go_and_then_calls_are_only_counted() {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", NOW - 2 * DAY), answered("2", NOW - DAY), answered("3", NOW)]);
    let node = node.restart(|_| {});
    let bytes = node.writer.bytes();
    let node = node.restart(|settings| settings.max_bytes = bytes - 1_000);
    assert_eq!(found(&[&node], |_| {}), ["3", "2"]);
    assert_eq!(node.writer.problems(NOW), [""; 0]);

    let mut node = node.restart(|settings| settings.max_bytes = 1);
    assert_eq!(node.add(&[refused("4", NOW, 503)]).omitted, 1);
    assert_eq!(found(&[&node], |_| {}), ["3"]);
    assert_eq!(total(&[&node]).attempts, 2);
    assert!(node.writer.problems(NOW)[0].ends_with("calls are only counted"));
}

#[test]
fn a_damaged_file_is_set_aside_and_its_calls_can_be_read_again() {
    let mut node = Node::new("sbc1");
    let records = [answered("1", NOW - DAY), answered("2", NOW)];
    node.add(&records);
    let file = node.settings.directory.join(TODAYS_FILE);
    let mut node = node.restart(|_| fs::write(&file, [0x55; 8_192]).unwrap());
    assert!(node.writer.problems(NOW)[0].contains("2026-12-21.sqlite.damaged"));
    assert_eq!(node.writer.position(), None);
    node.add(&records);
    assert_eq!(total(&[&node]).attempts, 2);

    let mut node = node.restart(|_| {});
    assert!(node.writer.problems(NOW)[0].contains("2026-12-21.sqlite.damaged"));
    fs::remove_file(file.with_added_extension("damaged")).unwrap();
    node.writer.maintain(NOW).unwrap();
    assert_eq!(node.writer.problems(NOW), [""; 0]);
}

#[test]
fn strangers_cannot_read_the_files() {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", NOW)]);
    let modes: Vec<_> = fs::read_dir(&node.settings.directory)
        .unwrap()
        .map(|file| file.unwrap().metadata().unwrap().permissions().mode() & 0o007)
        .collect();
    assert_eq!(modes, [0; 3], "the database, its log and its index");
}

#[test]
fn a_day_is_read_also_if_its_index_cannot_be_made() {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", NOW - 3 * DAY), answered("2", NOW)]);
    let node = node.restart(|settings| {
        let index = settings.directory.join("2026-12-18.sqlite-shm");
        let _ = fs::remove_file(&index);
        symlink("absent/index", index).unwrap();
    });
    assert_eq!(found(&[&node], |_| {}), ["2", "1"]);
}

/// A node whose file of today has a damaged table of calls, which a start does not notice.
fn with_damaged_calls() -> Node {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", NOW - DAY), answered("2", NOW)]);
    node.restart(|settings| {
        let file = settings.directory.join(TODAYS_FILE);
        let mut bytes = fs::read(&file).unwrap();
        // The second page is the root of the first table.
        bytes[4_096..8_192].fill(0x55);
        fs::write(file, bytes).unwrap();
    })
}

#[test]
fn a_search_names_a_damaged_file_and_goes_on_with_the_others() {
    let mut node = with_damaged_calls();
    let reply = search(&[&node], &pb::SearchCallsRequest::default());
    assert_eq!(reply.calls.len(), 1);
    assert!(reply.coverage.unwrap().problems[0].contains("2026-12-21.sqlite: the file is damaged"));
    node.writer.maintain(NOW).unwrap();
    assert_eq!(found(&[&node], |_| {}), ["1"]);
}

#[test]
fn the_writer_goes_on_in_a_new_file_and_an_older_report_does_not_hit_that() {
    let mut node = with_damaged_calls();
    search(&[&node], &pb::SearchCallsRequest::default());
    assert_eq!(node.add(&[answered("3", NOW)]).stored, 1);
    node.writer.maintain(NOW).unwrap();
    assert_eq!(found(&[&node], |_| {}), ["3", "1"]);
}

#[test]
fn a_file_of_a_later_format_is_named_and_left_alone() {
    let mut node = Node::new("sbc1");
    node.add(&[answered("1", NOW - DAY)]);
    let file = node.settings.directory.join("2026-12-20.sqlite");
    let mut node = node.restart(|_| {
        rusqlite::Connection::open(&file)
            .unwrap()
            .execute_batch("PRAGMA user_version = 2")
            .unwrap();
    });
    let coverage = search(&[&node], &pb::SearchCallsRequest::default()).coverage.unwrap();
    assert!(coverage.problems[0].ends_with("format 2, which a later release has written"));
    node.writer.maintain(NOW).unwrap();
    node.writer.outgoing("sbc2").unwrap();
    assert!(file.exists());
}

/// The file is as the first release with history wrote it. It must never be made again.
#[test]
fn a_file_of_format_1_is_read_and_continued() {
    let bytes = zstd::decode_all(&include_bytes!("format-1.sqlite.zst")[..]).unwrap();
    let mut node = Node::new("sbc1")
        .restart(|settings| fs::write(settings.directory.join(TODAYS_FILE), bytes).unwrap());
    assert_eq!(node.writer.position(), Some(&b"position"[..]));
    let request = |r: &mut pb::SearchCallsRequest| {
        (r.number, r.address, r.trunk) = ("4567".into(), "192.0.2.2".into(), "alpha".into());
    };
    assert_eq!(found(&[&node], request), ["1"]);
    let reply = by_id(&[&node], "1@pbx");
    assert_eq!((reply.summary.unwrap().score, reply.ladder.len()), (4.2, 2));
    assert_eq!(alarms(&[&node], &Default::default()).alarms[0].id, "disk");
    assert_eq!(node.writer.outgoing("sbc2").unwrap().unwrap().copy.records.len(), 2);

    let added = node.add(&[failed_over("1", NOW), answered("3", NOW)]);
    assert_eq!((added.repeated, added.stored), (1, 1));
    assert_eq!(total(&[&node]).attempts, 3);
}
