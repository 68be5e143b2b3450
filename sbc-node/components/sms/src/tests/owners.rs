//! The records, the credit and the share of a text's owner.

use rusmpp::CommandStatus;
use sbc_config::interconnect::SmscConfig;
use sbc_contract::DeliveryStatus::*;
use sbc_contract::consult::Payer;
use sbc_runtime::text_credit::TextDebit;
use sbc_table::RowUpdates;

use super::alone::Alone;
use super::{MOBILE, config};
use crate::Input;

/// A prepaid user writes a text of three parts, and the charging system answers.
fn pays(alone: &mut Alone, result: Result<(), u16>) {
    alone.sender.payer = Some(Payer::default());
    alone.write(1, MOBILE, &"a".repeat(400));
    assert!(alone.responses.is_empty() && alone.sent.is_empty());
    let (name, charge) = alone.debits.remove(0);
    assert_eq!((&*charge.trunk, &*charge.called, charge.parts), ("phones", MOBILE, 3));
    let debit = TextDebit { parts: charge.parts, ..TextDebit::default() };
    alone.run(Some(Input::Debited(name, result.map(|()| Some(debit)))));
}

#[test]
fn a_text_has_a_record_with_its_owner_and_one_for_its_receipt() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, &"a".repeat(161));
    alone.take("x");
    alone.take("y");
    alone.deliver(4, b"id:x stat:DELIVRD");
    alone.deliver(4, b"id:y stat:EXPIRED err:027");
    alone.deliver(0, b"for nobody");
    alone.read(404);
    assert_eq!(alone.fates(), [(Submitted, 2), (Undelivered, 0), (Dropped, 0)]);
    let [sent, receipt, came] = &alone.records[..] else { unreachable!() };
    assert_eq!(
        (sent.billing.user.as_deref(), &*sent.billing.number),
        (Some("10@a.example"), MOBILE)
    );
    assert_eq!((&*sent.a.trunk, sent.last_trunk(), &*came.a.trunk), ("phones", Some("sms"), "sms"));
    let text = receipt.billing.sms.as_ref().unwrap();
    assert_eq!((text.receipt_of, text.said.as_deref()), (Some(sent.call), Some("EXPIRED err:027")));
    assert_ne!(receipt.call, sent.call);
}

#[test]
fn a_text_without_credit_does_not_leave() {
    let mut alone = Alone::bound();
    pays(&mut alone, Err(402));
    alone.write(1, MOBILE, "its retransmission");
    assert_eq!((&alone.responses[..], alone.fates()), (&[402, 402][..], vec![(NoCredit, 0)]));
    assert!(alone.sent.is_empty() && alone.debits.is_empty());
}

#[test]
fn each_part_that_does_not_arrive_is_given_back_once() {
    let mut alone = Alone::bound();
    pays(&mut alone, Ok(()));
    alone.take("x");
    alone.refuse(CommandStatus::EsmeRinvdstadr);
    assert_eq!((&alone.refunds[..], alone.fates()), (&[2][..], vec![(Refused, 1)]));
    for _ in 0..2 {
        alone.deliver(4, b"id:x stat:UNDELIV");
    }
    assert_eq!(alone.refunds, [2, 1]);
}

#[test]
fn a_text_that_is_not_stored_in_time_costs_nothing_and_a_late_write_does_not_keep_it() {
    let mut alone = Alone::bound();
    alone.fails_writes = true;
    pays(&mut alone, Ok(()));
    assert_eq!((alone.responses, alone.refunds), (vec![503], vec![3]));
    alone.unconfirmed.into_iter().for_each(|late| alone.memory.write(0, late));
    assert_eq!(alone.memory.rows().count(), 1, "only the holder");
}

#[test]
fn a_sender_has_so_many_parts_a_day() {
    let mut alone = Alone::with(SmscConfig { max_per_day: Some(2), ..config() });
    alone.write(1, MOBILE, &"a".repeat(161));
    alone.write(2, MOBILE, "hi");
    alone.sender.user = "11@a.example".to_owned();
    alone.write(3, MOBILE, "hi");
    assert_eq!(alone.responses, [202, 403, 202]);
}

#[test]
fn a_tenant_with_a_backlog_takes_neither_the_room_nor_the_turn_of_another() {
    let mut alone = Alone::with(SmscConfig { window: 1, ..config() });
    let row = r#"{"from":"1","to":"2","text":"offer","owner":{"tenant":"a.example"}}"#;
    let changes = (0..8_000).map(|n| (format!("sms/out/127.128.0.1/0-{n} {n}"), Some(row.into())));
    alone.run(Some(Input::Rows(RowUpdates { changes: changes.collect(), ..Default::default() })));
    for (branch, tenant) in ["a.example", "b.example"].into_iter().enumerate() {
        alone.sender.tenant = tenant.to_owned();
        alone.write(branch, MOBILE, "code");
    }
    assert_eq!(alone.responses, [503, 202]);
    let mut alone = alone.binds();
    alone.take("x");
    assert_eq!(&alone.submits()[0].short_message()[..], b"code");
}

#[test]
fn an_erased_text_is_not_written_again() {
    let mut alone = Alone::bound();
    alone.write(1, MOBILE, &"a".repeat(161));
    let name = alone.stored.pop().unwrap().split(" = ").next().unwrap().to_owned();
    alone.stored.clear();
    alone.run(Some(Input::Rows(RowUpdates { changes: vec![(name, None)], ..Default::default() })));
    alone.take("x");
    assert!(alone.stored.is_empty() && alone.sent.is_empty() && alone.is_connected);
}
