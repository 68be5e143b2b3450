//! A text for a message centre has an owner and rates, and one for a ring group reaches its members. Here C
//! is the gateway.

use std::time::Duration;

use sbc_queue_types::{Queue, RingGroup, RingOrder};

use super::centre::{Centre, Services, addresses};
use super::hoster::{A100, A101, A102, B100, B101, Hoster, Phone, received};
use super::receipts::gateway_settings;
use super::world::*;
use crate::consult::Payer;
use crate::contract::{SmscTarget, TEXT_SENDER_HEADER, TextSender};
use crate::guard::OverLimit;
use crate::routing::{CallLimits, CallerLimit, CallsBy};
use crate::user_id::UserId;

const TEXT: &str = "Content-Type: text/plain\n\nhello";
const ONE_A_SECOND: CallLimits = CallLimits { max_calls: None, max_cps: Some(1.0) };

/// The sender that the gateway learns; `None` if the text does not reach it.
fn writes(h: &mut Hoster, phone: Phone) -> Option<TextSender> {
    h.w.seen.clear();
    let forged = TextSender { user: "101@a.example".to_owned(), ..TextSender::default() };
    let rest = format!("{TEXT_SENDER_HEADER}: {forged}\n{TEXT}");
    phone.sends(&mut h.w, "MESSAGE", "tel:+4915100001", &rest);
    let texts = received(&h.w, Who::C);
    texts.iter().find_map(|it| TextSender::parse(it.other(TEXT_SENDER_HEADER)?))
}

#[test]
fn the_gateway_learns_the_verified_owner_and_the_payer() {
    let mut settings = gateway_settings();
    settings.one.is_prepaid = true;
    let sender = writes(&mut Hoster::begin(settings), A100).unwrap();
    assert_eq!((&*sender.trunk, &*sender.user, &*sender.tenant), ("one", A100.0, "a.example"));
    let number = "+4930111100".to_owned();
    let payer = Payer { user: Some(UserId::new(A100.0)), number: Some(number.clone()) };
    assert_eq!((sender.payer, sender.has_next), (Some(payer), false));
    let (smsc, to) = ("192.0.2.2".to_owned(), "+4915100001".to_owned());
    assert_eq!(sender.targets, [SmscTarget { smsc, from: number, to }]);
}

#[test]
fn each_rate_bounds_texts_and_leaves_calls_alone() {
    let limit = |by| {
        let over = OverLimit::Forbidden;
        vec![CallerLimit { name: "l".into(), by, limits: ONE_A_SECOND, over, retry_after_s: 1 }]
    };
    // Whether a colleague and a user of another tenant can still write.
    for (case, others) in
        [(0, [true, true]), (1, [false, true]), (2, [false; 2]), (3, [false; 2]), (4, [false; 2])]
    {
        let mut settings = gateway_settings();
        match case {
            0 => settings.admission.callers = limit(CallsBy::User(Vec::new())),
            1 => settings.admission.callers = limit(CallsBy::Domain(Vec::new())),
            2 => settings.admission.callers = limit(CallsBy::Prefix(vec!["+49".into()])),
            3 => settings.one.limits = ONE_A_SECOND,
            _ => settings.two.limits = ONE_A_SECOND,
        }
        let mut h = Hoster::begin(settings);
        let passed = [A100, A100].map(|phone| writes(&mut h, phone).is_some());
        assert_eq!(passed, [true, false], "{case}\n{}", h.w.ladder);
        assert_eq!([A101, B100].map(|phone| writes(&mut h, phone).is_some()), others, "{case}");
        A100.calls(&mut h.w, "tel:+4989777");
        assert!(h.carrier_got().is_some(), "{case}\n{}", h.w.ladder);
        h.w.ms(1_000);
        h.w.seen.clear();
        A100.sends(&mut h.w, "MESSAGE", "tel:+4915100002", TEXT);
        let is_new = |it: &crate::sip::Message| it.request_uri_str().contains("+4915100002");
        assert!(received(&h.w, Who::C).iter().any(is_new), "{case}\n{}", h.w.ladder);
    }
}

#[test]
fn a_text_for_a_ring_group_reaches_its_users_and_is_never_stored_for_a_group_or_a_queue() {
    let group = |members: &[&str]| RingGroup {
        members: addresses(members),
        order: RingOrder::Listed,
        ring: Duration::from_secs(5),
        fallback: None,
    };
    let mut c = Centre::begin(Services {
        groups: vec![("600", group(&["100", "200", "+4989777"])), ("601", group(&["+4989777"]))],
        queues: vec![("602", Queue::new("music".into(), addresses(&["102"])))],
        ..Services::default()
    });
    for (number, status) in [("601", 404), ("602", 404), ("600", 200)] {
        B100.sends(&mut c.h.w, "MESSAGE", &format!("tel:+4930111{number}"), TEXT);
        c.settle();
        assert_eq!(B100.status(&c.h.w), Some(status), "{number}\n{}", c.h.w.ladder);
    }
    let got = [A100, A101, A102, B101].map(|phone| phone.got(&c.h.w).is_some());
    assert_eq!(got, [true, true, false, false], "{}", c.h.w.ladder);
    assert!(c.h.carrier_got().is_none());
}
