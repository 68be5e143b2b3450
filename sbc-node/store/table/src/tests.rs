//! A table that follows the rows in memory.

use std::time::Duration;

use bytes::Bytes;

use crate::item_kinds::{KINDS, SMS_UNMATCHED, index_of};
use crate::{Kind, Memory, Row, RowUpdates, Table, Write};

#[derive(Debug, PartialEq)]
struct Digit(u8);

impl Row for Digit {
    const KIND: &'static Kind = &SMS_UNMATCHED;

    fn encode(&self) -> Bytes {
        self.0.to_string().into()
    }

    fn decode(value: &[u8]) -> Option<Digit> {
        str::from_utf8(value).ok()?.parse().ok().map(Digit)
    }
}

fn changed(table: &mut Table<Digit>, updates: &RowUpdates) -> Vec<(String, Option<u8>)> {
    table.take(updates).into_iter().map(|(key, former)| (key, former.map(|it| it.0))).collect()
}

#[test]
fn a_table_takes_only_its_folder_and_reports_only_new_values() {
    let (mut memory, mut table) = (Memory::default(), Table::within("a/"));
    memory.write(0, table.put("x", &Digit(1), None));
    memory.write(0, Write::put("b/x", &Digit(2), None));
    assert_eq!(changed(&mut table, &memory.updates(0)), [("x".to_owned(), None)]);
    assert_eq!((table.name("x").as_str(), table.room()), ("sms/unmatched/a/x", 999));
    memory.rewind();
    assert_eq!(changed(&mut table, &memory.updates(0)), []);
    let nothing = RowUpdates { are_all: true, ..RowUpdates::default() };
    assert_eq!(changed(&mut table, &nothing), [("x".to_owned(), Some(1))]);
    assert!(table.is_empty());
}

#[test]
fn of_two_swaps_from_one_value_only_the_first_is_applied() {
    let (mut memory, mut table) = (Memory::default(), Table::default());
    let unreadable = Some(Bytes::from_static(b"?"));
    memory.write(0, Write { value: unreadable, ..table.delete("x") });
    table.take(&memory.updates(0));
    assert_eq!(table.get("x"), None);
    memory.write(0, table.swap("x", Some(&Digit(1))));
    memory.write(0, table.swap("x", None));
    let updates = memory.updates(0);
    assert_eq!(updates.written, [(table.name("x"), true), (table.name("x"), false)]);
    table.take(&updates);
    assert_eq!(table.get("x"), Some(Digit(1)));
}

#[test]
fn a_row_expires_after_the_lifetime_of_its_last_write() {
    let (mut memory, mut table) = (Memory::default(), Table::default());
    for now_ms in [0, 500] {
        memory.write(now_ms, table.put("x", &Digit(1), Some(Duration::from_secs(1))));
    }
    table.take(&memory.updates(1_499));
    assert_eq!(table.len(), 1);
    assert_eq!(changed(&mut table, &memory.updates(1_500)), [("x".to_owned(), Some(1))]);
}

/// A prefix never changes, and no name is of two kinds.
#[test]
fn the_prefixes_of_releases_keep_their_backup_rules() {
    let saved = "acme/account/ acme/certificate/ console/account/ document/blob/ document/versions/ \
        switch/trunk/ blocked/b/ numbers/b/ user/all/ own/all/ set/all/";
    let left_out = "acme/request/ cdr/bundle/ cdr/held/ cloud/node/ console/session/ credit/call/ msg/ \
        pub/ queue/agent/ queue/caller/ restore/last sub/ watch/ sms/bases/ sms/bind/ sms/closed/ sms/in/ \
        sms/joined/ sms/out/ sms/parts/ sms/receipts/ sms/submitted/ sms/tallies/ sms/unmatched/ \
        connection/open/";
    for (prefixes, is_saved) in [(saved, true), (left_out, false)] {
        for prefix in prefixes.split(' ') {
            let kind = &KINDS[index_of(prefix.as_bytes()).expect(prefix)];
            assert_eq!((kind.prefix, kind.saved.is_some()), (prefix, is_saved));
        }
    }
    for kind in KINDS {
        let below = KINDS.iter().filter(|other| other.prefix.starts_with(kind.prefix));
        assert_eq!(below.count(), 1, "{}", kind.prefix);
    }
}
