//! SMSCs that differ in their accounts, and that are slow, fail or are gone.

use std::time::Duration;

use rusmpp::CommandStatus::*;
use rusmpp::{Command, Pdu};
use sbc_base::secret::Secret;
use sbc_config::interconnect::{Alphabet, BindMode, NumberType, SmscConfig};
use sbc_contract::{DeliveryStatus, SmscTarget};

use super::alone::Alone;
use super::{MOBILE, config};
use crate::{Input, Line, pdu};

const SECOND: &str = "127.128.0.2";

fn refuses_connections(alone: &mut Alone) {
    alone.sent.clear();
    alone.run(Some(Input::Closed("refused".to_owned())));
}

fn with_second_smsc(alone: &mut Alone) {
    let target = |smsc: &str, to: &str| SmscTarget {
        smsc: smsc.into(),
        from: "+4930".into(),
        to: to.into(),
    };
    alone.sender.targets = vec![target("127.128.0.1", MOBILE), target(SECOND, "015100001")];
    alone.put(&format!("sms/bind/{SECOND}"), r#"{"node":2,"is_bound":true}"#);
}

fn is_at_second_smsc(alone: &Alone) -> bool {
    let mut rows = alone.memory.rows().filter(|(name, _)| name.starts_with("sms/out/"));
    let is_moved = rows.next().is_some_and(|(name, value)| {
        name.contains(SECOND)
            && String::from_utf8_lossy(value).contains(r#""to":"015100001","text""#)
    });
    is_moved && rows.next().is_none()
}

#[test]
fn the_keys_of_an_account_shape_its_submits() {
    let mut alone = Alone::with(SmscConfig {
        alphabet: Alphabet::Latin1,
        source: NumberType { ton: Some(2), npi: Some(8) },
        destination: NumberType { ton: None, npi: Some(0) },
        validity: Some(Duration::from_secs(25 * 3_600 + 61)),
        ..config()
    })
    .binds();
    alone.write(1, MOBILE, "@ü");
    let submit = alone.submits()[0];
    let types = [submit.source_addr_ton, submit.dest_addr_ton].map(u8::from);
    let plans = [submit.source_addr_npi, submit.dest_addr_npi].map(u8::from);
    assert_eq!((types, plans), ([2, 1], [8, 0]));
    assert_eq!(submit.destination_addr.as_str(), &MOBILE[1..]);
    assert_eq!(submit.validity_period.as_str(), "000001010101000R");
    assert_eq!(&submit.short_message()[..], b"@\xfc");
    let account = SmscConfig { password: Secret::new("more than eight"), ..config() };
    assert_eq!(pdu::bind(&account), b"\0more than eight\0\0\x34\0\0\0");
}

#[test]
fn the_window_and_the_rate_hold_submits_back() {
    let spacing = Duration::from_secs(2);
    let mut alone = Alone::with(SmscConfig { window: 2, spacing, ..config() }).binds();
    (0..4).for_each(|n| alone.write(n, &format!("+491510000{n}"), "hi"));
    let open = [0, 1, 1, 2].map(|seconds| {
        alone.pass_s(seconds);
        alone.submits().len()
    });
    assert_eq!(open, [1, 1, 2, 2]);
    alone.take("a");
    assert_eq!(alone.submits().len(), 2);
}

#[test]
fn separate_binds_submit_on_one_connection_and_receive_on_the_other() {
    let alone = Alone::with(SmscConfig { bind: BindMode::Separate, ..config() });
    let binds = Vec::from_iter(alone.sent.iter().filter_map(Command::pdu));
    assert!(matches!(binds[..], [Pdu::BindTransmitter(_), Pdu::BindReceiver(_)]));
    let mut alone = alone.binds();
    assert!(!alone.gateway.status().is_bound);
    alone.line = Line::Receiver;
    alone = alone.binds();
    alone.write(1, MOBILE, "hi");
    alone.line = Line::Main;
    alone.take("x");
    alone.line = Line::Receiver;
    alone.deliver(4, b"id:x stat:DELIVRD");
    assert_eq!(alone.read(200), ["Delivered"]);
}

#[test]
fn a_passing_error_is_tried_again_for_about_an_hour() {
    for status in [EsmeRsyserr, EsmeRxTAppn, EsmeRsubmitfail] {
        let mut alone = Alone::bound();
        alone.write(1, MOBILE, "hi");
        for pause_s in (0..20).map(|earlier| (1_u64 << earlier).min(300)) {
            alone.refuse(status);
            alone.live_s(pause_s - 1);
            assert!(alone.submits().is_empty());
            alone.live_s(1);
        }
        alone.refuse(status);
        assert_eq!(alone.fates(), [(DeliveryStatus::Refused, 0)]);
        assert_eq!(alone.read(200), ["Not delivered"]);
    }
}

#[test]
fn a_slow_response_is_waited_for_and_a_missing_one_is_reported_without_a_repetition() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, "slow");
    alone.deliver(4, b"id:x stat:DELIVRD");
    alone.live_s(2);
    assert_eq!(alone.sent.pop().map(|it| it.status()), Some(EsmeRok), "the receipt does not wait");
    alone.live_s(57);
    alone.take("x");
    alone.live_s(5);
    assert_eq!(alone.read(200), ["Delivered"]);
    alone.write(2, MOBILE, "never");
    alone.live_s(60);
    assert_eq!((alone.submits().len(), alone.is_connected), (1, true));
    assert_eq!(alone.read(200), ["Not confirmed"]);
    assert_eq!(alone.fates().last(), Some(&(DeliveryStatus::Unconfirmed, 1)));
}

#[test]
fn a_part_on_dead_connections_is_sent_three_times_at_most() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, "hi");
    for _ in 0..3 {
        assert_eq!(alone.submits().len(), 1);
        alone.pass_s(60);
        assert!(!alone.is_connected);
        alone.sent.clear();
        alone.pass_s(1);
        alone = alone.binds();
    }
    assert!(alone.submits().is_empty());
    assert_eq!(alone.read(200), ["Not confirmed"]);
}

#[test]
fn smpp34_4_2_a_stop_and_new_settings_wait_for_the_open_responses_and_unbind() {
    for input in [Input::Stop, Input::Configure(Box::new(config()))] {
        let is_stop = matches!(input, Input::Stop);
        let mut alone = Alone::bound();
        alone.write(1, MOBILE, "one");
        alone.run(Some(input));
        alone.write(2, "+4915100002", "two");
        alone.sent.truncate(1);
        alone.pass_s(22);
        alone.take("x");
        assert_eq!(alone.sent.last().and_then(Command::pdu), Some(&Pdu::Unbind));
        alone.answer(EsmeRok, Pdu::UnbindResp);
        let status = alone.gateway.status();
        assert_eq!((status.waiting_out, status.fault, alone.is_connected), (1, None, false));
        assert_eq!(alone.gateway.is_stopped(), is_stop);
        alone.pass_s(1);
        assert_eq!(alone.is_connected, !is_stop);
    }
}

#[test]
fn without_a_bind_a_text_goes_to_the_next_target_or_waits_and_moves() {
    let mut alone = Alone::new();
    with_second_smsc(&mut alone);
    alone.sender.has_next = true;
    alone.write(1, MOBILE, "hi");
    alone.sender.has_next = false;
    alone.write(2, MOBILE, "hi");
    assert_eq!((&alone.responses[..], is_at_second_smsc(&alone)), (&[503, 202][..], false));
    refuses_connections(&mut alone);
    assert!(is_at_second_smsc(&alone));
}

#[test]
fn the_next_holder_ends_a_move_and_does_not_send_the_text() {
    let mut alone = Alone::new();
    let row = r#"{"from":"+4930","to":"015100001","text":"hi""#;
    alone.put("sms/out/127.128.0.1/9000 a", &format!("{row}}}"));
    alone.put(&format!("sms/out/{SECOND}/9000 a"), &format!(r#"{row},"moves":{{"count":1}}}}"#));
    let alone = alone.binds();
    assert!(alone.sent.is_empty() && is_at_second_smsc(&alone));
}

#[test]
fn a_text_that_has_come_from_another_smsc_leaves_no_row_there() {
    let mut alone = Alone::new();
    let row = r#"{"from":"+4930","to":"015100001","text":"hi""#;
    alone.put(&format!("sms/out/{SECOND}/9000 a"), &format!("{row}}}"));
    alone.put("sms/out/127.128.0.1/9000 a", &format!(r#"{row},"moves":{{"count":1}}}}"#));
    let alone = alone.binds();
    assert_eq!(alone.submits().len(), 1);
    assert!(alone.memory.rows().all(|(name, _)| !name.contains(SECOND)));
}

#[test]
fn two_responses_with_one_id_in_one_turn_both_wait_for_their_receipts() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, "one");
    alone.write(2, "+4915100002", "two");
    let response = |submit: &Command| {
        pdu::frame(pdu::SUBMIT_SM | pdu::IS_RESPONSE, 0, submit.sequence_number(), b"7\0")
    };
    let responses: Vec<u8> = alone.sent.iter().flat_map(response).collect();
    alone.run(Some(Input::Received(Line::Main, responses.into())));
    let rows = alone.memory.rows().filter(|(name, _)| name.starts_with("sms/submitted/"));
    assert_eq!(rows.count(), 2);
}

#[test]
fn a_text_leaves_a_smsc_that_fails_twice_unless_that_has_a_part_of_it() {
    for is_begun in [false, true] {
        let mut alone = Alone::bound();
        with_second_smsc(&mut alone);
        alone.write(1, MOBILE, &"a".repeat(161));
        if is_begun {
            alone.take("x");
        }
        for pause_s in [1, 2] {
            alone.refuse(EsmeRsyserr);
            alone.pass_s(pause_s);
        }
        assert_eq!(is_at_second_smsc(&alone), !is_begun);
    }
}

#[test]
fn the_sender_learns_of_an_expired_text_while_the_smsc_is_still_away() {
    let mut alone = Alone::with(SmscConfig { validity: Some(Duration::from_secs(5)), ..config() });
    alone.write(1, MOBILE, "hi");
    alone.pass_s(6);
    refuses_connections(&mut alone);
    assert_eq!(alone.read(200), ["Not delivered"]);
    assert_eq!(alone.fates(), [(DeliveryStatus::Expired, 0)]);
    assert_eq!(alone.memory.rows().count(), 0);
}
