//! The attended transfers of a user that has been locked during its calls.

use std::sync::Arc;

use sbc_queue_types::QueuePlan;

use super::super::basic::{SDP_A, sdp};
use super::super::hoster::*;
use super::super::world::Who;
use crate::registrar::{User, Users};
use crate::routing::Transfers;
use crate::sip::Message;

fn lock(h: &mut Hoster, phone: Phone) {
    let mut users = Users::default();
    for (name, user) in h.registrar.users.iter() {
        let md5 = if name == phone.0 { None } else { user.md5.clone() };
        users.insert(name, User { md5, ..user.clone() });
    }
    h.registrar.users = Arc::new(users);
    h.plan(QueuePlan::default());
}

/// A phone with a call from the carrier consults `number`, is locked, and transfers to `refer_to`.
fn transfers(transfers: Transfers, number: &str, refer_to: &str) -> Hoster {
    let mut settings = hoster();
    settings.one.transfers = transfers;
    settings.admission.emergency = vec!["112".into()];
    settings.routes.insert(0, route(prefixes(&["112"]), to("pbx")));
    let mut h = Hoster::begin(settings);
    let first = h.talks(A100);
    A100.calls(&mut h.w, &format!("sip:{number}@a.example"));
    let invite = h.carrier_got().unwrap();
    h.w.answer(Who::A, &invite, 200, "carrier", &sdp(SDP_A));
    let ok = received(&h.w, Who::B).pop().unwrap();
    acknowledge(&mut h.w, Who::B);
    lock(&mut h, A100);
    h.w.seen.clear();
    let replaces =
        format!("{}%3Bto-tag%3D{}%3Bfrom-tag%3Dphone", ok.call_id().unwrap(), ok.to_tag().unwrap());
    A100.refers(&mut h.w, &first, &format!("sip:{refer_to}@a.example?Replaces={replaces}"));
    h
}

#[test]
fn the_sbc_joins_the_calls_itself_so_that_nobody_dials_the_uri_of_the_refer() {
    for mode in [Transfers::Pass, Transfers::CarryOut] {
        let h = transfers(mode, "112", "+1900555");
        let accepted = received(&h.w, Who::B).iter().any(|it| it.status() == Some(202));
        assert!(accepted, "{}", h.w.ladder);
        let is_reinvite =
            |it: &Message| it.as_bytes().starts_with(b"INVITE") && it.to_tag().is_some();
        let requests: Vec<_> =
            received(&h.w, Who::A).into_iter().filter(Message::is_request).collect();
        assert!(!requests.is_empty() && requests.iter().all(is_reinvite), "{}", h.w.ladder);
    }
}

#[test]
fn an_emergency_number_in_the_refer_does_not_connect_another_call() {
    let h = transfers(Transfers::CarryOut, "+1900555", "112");
    assert_eq!(A100.status(&h.w), Some(403));
}
