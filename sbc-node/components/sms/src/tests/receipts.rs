//! The reports that the receipts of an SMSC cause.

use sbc_table::{Memory, Write};

use super::{MOBILE, config, start};
use crate::receipt::{PartOutcome, Receipt, Share};
use crate::shared::{SharedState, Step, Verdict};
use crate::short_message::Outgoing;
use crate::writes::Batch;

struct Smsc {
    shared: SharedState,
    memory: Memory,
}

impl Smsc {
    fn new() -> Smsc {
        Smsc { shared: SharedState::new(config(), 1, start(), 1), memory: Memory::default() }
    }

    /// Takes one step, with all its writes.
    fn step<T>(&mut self, step: impl FnOnce(&mut SharedState, &mut Batch) -> T) -> T {
        let mut batch = Batch::default();
        let result = step(&mut self.shared, &mut batch);
        self.shared.writes.begin(Step::Desk, batch);
        while let Some(write) = self.shared.writes.poll() {
            self.memory.write(0, write);
            self.shared.take(&self.memory.updates(0));
        }
        result
    }

    fn await_receipt(&mut self, message: &Outgoing, id: &str, share: Share) {
        self.step(|shared, batch| shared.await_receipt(batch, message, id, share));
    }
}

fn message(text: &str, to: &str) -> Outgoing {
    let (from, to, text) = ("+493055510".to_owned(), to.to_owned(), text.to_owned());
    Outgoing { from, to, text, return_path: Some("phones:11".to_owned()), ..Outgoing::default() }
}

fn share(text: &str, numbers: &[usize], total: usize) -> Share {
    Share { text: text.to_owned(), numbers: numbers.iter().copied().collect(), total }
}

/// Submits a text of one part for each id. The text is the id.
fn submit(smsc: &mut Smsc, ids: &str, to: &str) {
    for id in ids.split(' ') {
        smsc.await_receipt(&message(id, to), id, share(id, &[1], 1));
    }
}

/// The reports that a receipt from [`MOBILE`] causes.
fn reports(smsc: &mut Smsc, id: &str, is_delivered: bool) -> Vec<String> {
    let ids = [None, Some(id.to_owned())];
    let addresses = ["015100001".to_owned(), String::new()];
    let receipt = Receipt { ids, is_delivered, addresses, ..Receipt::default() };
    assert_eq!(smsc.step(|shared, batch| shared.take_receipt(batch, &receipt)), Verdict::Stored);
    for key in Vec::from_iter(smsc.shared.unmatched.keys_from("").map(str::to_owned)) {
        smsc.step(|shared, batch| shared.retry_receipt(batch, &key));
    }
    take_reports(smsc)
}

fn take_reports(smsc: &mut Smsc) -> Vec<String> {
    smsc.step(|shared, batch| {
        let reports = &shared.reports.rows;
        reports.keys_from("").for_each(|key| batch.push(reports.delete(key)));
        reports.rows().map(|(_, report)| report.0.body).collect()
    })
}

const NONE: [&str; 0] = [];

#[test]
fn an_id_is_found_in_any_base_case_and_width() {
    let smsc = &mut Smsc::new();
    for (given, named) in [
        ("39f99dd5", "0972660181"),
        ("00B8BE19", "b8be19"),
        ("1101C1-C9D03D", "1101c1-c9d03d"),
        ("870928761", "33E95179"),
        ("1ffffffffffffffff", "36893488147419103231"),
        ("0", "000"),
    ] {
        submit(smsc, given, MOBILE);
        assert_eq!(reports(smsc, named, true), [format!("Delivered: {given}")]);
    }
}

#[test]
fn an_id_that_fits_two_messages_waits_until_the_smsc_has_shown_its_base() {
    for (proof, wanted) in
        [("11", ["Delivered: b", "Not delivered: a"]), ("b", ["Delivered: b", "Not delivered: 10"])]
    {
        let smsc = &mut Smsc::new();
        submit(smsc, "a b 10", MOBILE);
        assert_eq!(reports(smsc, "10", false), NONE);
        assert_eq!(reports(smsc, proof, true), wanted);
        assert_eq!(reports(smsc, "10", false), NONE, "a repetition");
    }
}

#[test]
fn the_recipient_and_the_form_of_an_id_decide_between_messages() {
    for (ours, others, named, wanted) in [
        ("a", "10", "10", "a"),
        ("10", "a", "10", "10"),
        ("a 10", "b", "0000000010", "a"),
        ("000a 0010", "b", "0010", "0010"),
        ("10 16 22", "17", "16", "16"),
    ] {
        let smsc = &mut Smsc::new();
        submit(smsc, ours, MOBILE);
        submit(smsc, others, "+4915100002");
        assert_eq!(reports(smsc, named, true), [format!("Delivered: {wanted}")]);
    }
}

#[test]
fn an_unknown_id_does_not_find_the_text_for_another_recipient_by_another_base() {
    let smsc = &mut Smsc::new();
    submit(smsc, "a", "+4915100002");
    assert_eq!(reports(smsc, "10", false), NONE);
}

#[test]
fn the_addresses_decide_between_messages_with_one_id() {
    let smsc = &mut Smsc::new();
    let id = "a-long-id";
    for (text, to) in [("1 other", "+4915100002"), ("2 ours", MOBILE), ("3 other", "+4915100003")] {
        smsc.await_receipt(&message(text, to), id, share(text, &[1], 1));
    }
    assert_eq!(reports(smsc, id, false), ["Not delivered: 2 ours"]);
    assert_eq!(reports(smsc, id, false), NONE, "a repetition");
    assert_eq!(smsc.shared.submitted.len(), 2);
}

#[test]
fn a_long_text_is_delivered_with_its_last_part_and_fails_with_its_first() {
    for (states, wanted) in [
        ([true, true, true], ["", "", "Delivered: long"]),
        ([true, false, true], ["", "Not delivered: long", ""]),
        ([false, true, false], ["Not delivered: long", "", ""]),
    ] {
        let smsc = &mut Smsc::new();
        for (number, id) in [(1, "x"), (2, "y"), (3, "z"), (4, "z")] {
            smsc.await_receipt(&message("long", MOBILE), id, share("t", &[number], 4));
        }
        for ((id, is_delivered), wanted) in ["z", "x", "y"].into_iter().zip(states).zip(wanted) {
            assert_eq!(reports(smsc, id, is_delivered).concat(), wanted);
        }
        assert_eq!(smsc.shared.tallies.len(), 0);
    }
}

#[test]
fn a_text_whose_second_part_is_refused_fails_once() {
    let smsc = &mut Smsc::new();
    let long = message("long", MOBILE);
    smsc.await_receipt(&long, "x", share("t", &[1], 3));
    smsc.step(|shared, batch| {
        shared.settle(batch, &long, &share("t", &[2, 3], 3), PartOutcome::Failed)
    });
    assert_eq!(take_reports(smsc), ["Not delivered: long"]);
    assert_eq!(reports(smsc, "x", false), NONE);
}

#[test]
fn a_row_that_names_no_sender_gets_a_receipt_without_its_text() {
    let smsc = &mut Smsc::new();
    let row = r#"{"from":"+493055510","to":"+4915100001","text":"secret","imdn":null,"reference":7,"parts_sent":1}"#;
    smsc.step(|shared, batch| {
        batch.push(Write { value: Some(row.into()), ..shared.submitted.delete("ff") })
    });
    assert_eq!(reports(smsc, "0255", false), ["Not delivered"]);
}

#[test]
fn a_key_of_an_earlier_release_has_a_time_without_an_offset() {
    let shared = Smsc::new().shared;
    assert_eq!(shared.age_ms("0000000008000-000001-2 +49301"), Some(1_000));
    assert_eq!(shared.age_ms("0000000008000-000001-2@-570 +49301"), Some(500));
}
