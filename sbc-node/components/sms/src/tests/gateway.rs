//! The rows, the order and the timers of one gateway.

use std::time::Duration;

use rusmpp::pdus::{BindTransceiverResp, DeliverSm};
use rusmpp::{Command, CommandStatus, Pdu};
use sbc_table::{RowUpdates, Terms, Write};

use super::MOBILE;
use super::alone::{Alone, encode};
use crate::{Input, Line};

#[test]
fn the_rows_keep_their_names_and_bytes() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, &"a".repeat(161));
    alone.take("00A");
    alone.take("B");
    alone.sent.clear();
    alone.deliver(4, b"id:10 stat:UNDELIV");
    alone.deliver(0x40, b"\x05\0\x03\x07\x02\x01a");
    alone.deliver(0x40, b"\x05\0\x03\x07\x02\x02b");
    let (_, rest) = alone.stored[2].split_once(r#""reference":"#).unwrap();
    let reference = rest.split(',').next().unwrap();
    let stored = alone.stored.join("\n").replace(&format!(r#"e":{reference},"p"#), r#"e":R,"p"#);
    let stored = stored.replace(&"a".repeat(161), "LONG").replace(&"a".repeat(40), "SHORT");
    assert_eq!(stored, include_str!("rows.txt").trim_end());
}

#[test]
fn a_retransmitted_message_is_stored_once_and_a_full_folder_refuses_more() {
    let mut alone = Alone::new();
    alone.write(1, MOBILE, "hi");
    alone.write(1, MOBILE, "hi");
    assert_eq!((alone.gateway.status().waiting_out, &alone.responses[..]), (1, &[202, 202][..]));
    let changes = (1..10_000).map(|n| (format!("sms/out/127.128.0.1/{n}"), Some("?".into())));
    alone.run(Some(Input::Rows(RowUpdates { changes: changes.collect(), ..Default::default() })));
    alone.write(2, MOBILE, "hi");
    assert_eq!(alone.responses, [202, 202, 503]);
}

#[test]
fn a_throttled_message_keeps_its_place_in_the_window() {
    let mut alone = Alone::bound();
    (0..9).for_each(|n| alone.write(n, &format!("+491510000{n}"), "hi"));
    assert_eq!(alone.sent.len(), 8);
    alone.answer(CommandStatus::EsmeRthrottled, Pdu::GenericNack);
    assert_eq!(alone.sent.len(), 7);
    assert_eq!(alone.gateway.deadline(), Some(alone.now.at + Duration::from_secs(1)));
    alone.pass_s(1);
    alone.take("1");
    assert_eq!(alone.sent.len(), 8);
}

#[test]
fn a_receipt_that_overtakes_the_response_waits_for_it() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, "hi");
    alone.deliver(4, b"id:x stat:DELIVRD");
    assert_eq!(alone.sent.len(), 1, "it is not acknowledged yet");
    alone.take("x");
    assert_eq!(alone.read(200), ["Delivered"]);
    assert_eq!(
        alone.sent.iter().map(Command::status).collect::<Vec<_>>(),
        [CommandStatus::EsmeRok]
    );
}

#[test]
fn a_text_that_has_waited_a_day_fails_and_a_long_one_gets_gaps_after_ten_minutes() {
    let mut alone = Alone::new();
    alone.write(1, MOBILE, "hi");
    alone.deliver(0x40, b"\x05\0\x03\x07\x02\x01a");
    alone.now.unix_ms += 24 * 3_600_000;
    alone.pass_s(10);
    alone.answer(CommandStatus::EsmeRok, BindTransceiverResp::default().into());
    assert_eq!(alone.read(200), ["Not delivered", "a…"]);
    assert_eq!(alone.memory.rows().count(), 2, "the holder, and the fingerprint of the part");
}

#[test]
fn a_step_of_the_clock_makes_no_text_overdue() {
    let mut alone = Alone::new();
    alone.write(1, MOBILE, "hi");
    alone.now.unix_ms += 100_000_000;
    alone.now.offset_ms = Some(100_000_000 - 70);
    alone.answer(CommandStatus::EsmeRok, BindTransceiverResp::default().into());
    assert!(matches!(alone.sent[0].pdu(), Some(Pdu::SubmitSm(_))));
}

#[test]
fn a_text_for_a_busy_or_silent_user_is_sent_again_and_keeps_its_order() {
    let mut alone = Alone::bound();
    alone.deliver(0, b"one");
    alone.deliver(0, b"two");
    alone.sent.clear();
    assert_eq!(alone.read(486), ["one"]);
    for seconds in [30, 40] {
        alone.requests.clear();
        alone.pass_s(seconds);
        alone.answer(CommandStatus::EsmeRok, Pdu::EnquireLinkResp);
    }
    assert_eq!(alone.read(200), [""; 0]);
    alone.pass_s(30);
    assert_eq!(alone.read(200), ["one", "two"]);
}

#[test]
fn a_silent_smsc_loses_the_bind_with_growing_pauses_and_a_stop_releases_it() {
    let mut alone = Alone::new();
    for pause_s in [1, 2, 4] {
        alone.pass_s(20);
        assert_eq!((alone.is_connected, alone.memory.rows().count()), (false, 0));
        assert_eq!(alone.gateway.deadline(), Some(alone.now.at + Duration::from_secs(pause_s)));
        alone.pass_s(pause_s);
    }
    assert_eq!(alone.gateway.status().fault.unwrap(), "smsc:2775: no response within 20s");
    alone.run(Some(Input::Stop));
    assert!(alone.gateway.is_stopped() && !alone.is_connected);
    assert_eq!(alone.memory.rows().count(), 0);
}

#[test]
fn the_rows_of_an_earlier_release_are_finished() {
    let mut alone = Alone::new();
    let parties = r#""from":"+4915100001","to":"+4930""#;
    let long = "a".repeat(161);
    for (name, rest) in [
        (
            "out/127.128.0.1/0000000008000-000001-1 +4930",
            format!(r#""text":"{long}","imdn":null,"reference":7,"parts_sent":1"#),
        ),
        (
            "in/127.128.0.1/0000000008000-000002-1 +4930",
            r#""content_type":"text/plain","body":"old""#.to_owned(),
        ),
        (
            "parts/127.128.0.1/+4915100001 +4930 7 2",
            r#""since_ms":8000,"coding":0,"total":2,"by_number":{"1":[97]}"#.to_owned(),
        ),
    ] {
        let value = Some(format!("{{{parties},{rest}}}").into());
        alone.memory.write(
            0,
            Write { name: format!("sms/{name}"), value, terms: Terms::Always { lifetime: None } },
        );
    }
    // The gateway gets these rows without the ends of their writes.
    alone.memory.updates(0);
    alone.memory.rewind();
    alone.answer(CommandStatus::EsmeRok, BindTransceiverResp::default().into());
    alone.take("x");
    assert!(alone.sent.is_empty(), "only the second part is submitted");
    alone.deliver(0x40, b"\x05\0\x03\x07\x02\x02b");
    assert_eq!(alone.read(200), ["old", "ab"]);
}

#[test]
fn a_deletion_that_fails_is_repeated_without_the_message() {
    let mut alone = Alone::bound();
    alone.deliver(0, b"hi");
    alone.fails_writes = true;
    assert_eq!(alone.read(200), ["hi"]);
    alone.pass_s(1);
    alone.fails_writes = false;
    alone.pass_s(1);
    assert_eq!((alone.requests.len(), alone.gateway.status().waiting_in), (0, 0));
}

#[test]
fn overdue_texts_do_not_hold_up_those_of_the_smsc() {
    let mut alone = Alone::new();
    (0..9).for_each(|n| alone.write(n, &format!("+491510000{n}"), "hi"));
    alone.now.unix_ms += 25 * 3_600_000;
    alone.stored.clear();
    let bound = Command::new(CommandStatus::EsmeRok, 1, BindTransceiverResp::default());
    let text = DeliverSm::builder().esm_class(0_u8.into()).build();
    let text = Command::new(CommandStatus::EsmeRok, 7, text);
    alone.run(Some(Input::Received(Line::Main, [encode(&bound), encode(&text)].concat().into())));
    let before = alone.stored.iter().take_while(|row| !row.starts_with("sms/in/"));
    assert_eq!(before.filter(|row| row.starts_with("sms/receipts/")).count(), 1);
}
