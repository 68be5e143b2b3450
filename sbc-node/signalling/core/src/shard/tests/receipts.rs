//! A receipt of the gateway to SMS goes to the sender of its text. Here C is that gateway.

use super::hoster::{
    A100, A101, A102, B100, Hoster, hoster, last_status, prefixes, received, route, to,
};
use super::world::*;
use crate::contract::{Input, RETURN_PATH_HEADER};
use crate::net::{Flow, InterfaceId, Transport};
use crate::routing::RouteMatch;

const TEXT: &str = "Content-Type: text/plain\n\nhello";
const MOBILE: &str = "sip:+4915100001@a.example";

pub(super) fn gateway_settings() -> Settings {
    let mut settings = hoster();
    settings.two.interface = InterfaceId(2);
    settings.two.peers = vec![peer("192.0.2.2")];
    settings.two.enabled = true;
    settings.one.foreign_callers = true;
    let matches = RouteMatch { trunks: vec!["one".into(), "pbx".into()], ..prefixes(&["+4915"]) };
    settings.routes.insert(0, route(matches, to("two")));
    settings
}

fn with_gateway() -> Hoster {
    Hoster::begin(gateway_settings())
}

/// The return path of the last text that the gateway has got.
fn return_path(w: &World) -> String {
    let mut texts = received(w, Who::C).into_iter().rev();
    texts.find_map(|it| it.other(RETURN_PATH_HEADER).map(str::to_owned)).unwrap()
}

/// A receipt for the number of user 100 of `a.example`.
fn receipt(w: &mut World, path: &str) -> String {
    let branch = w.branch();
    format!(
        "MESSAGE sip:+4930111100@127.0.0.1 SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.2:5060;branch={branch}\n\
         Max-Forwards: 70\nFrom: <sip:+4915100001@192.0.2.2>;tag=1\nTo: <sip:+4930111100@127.0.0.1>\n\
         Call-ID: {branch}\nCSeq: 1 MESSAGE\n{RETURN_PATH_HEADER}: {path}\n{TEXT}"
    )
}

fn gateway_reports(w: &mut World, path: &str) {
    let data = wire_form(&receipt(w, path)).into();
    let (interface, local) = (InterfaceId(2), crate::net::INTERNAL);
    let flow =
        Flow { interface, transport: Transport::Udp, local, remote: Who::C.addr(), conn: None };
    w.input(Input::Here { flow, data });
}

#[test]
fn a_receipt_reaches_its_sender_and_not_the_user_with_the_number() {
    for phone in [A101, A102, B100] {
        let mut h = with_gateway();
        let from = format!("<sip:+4930111100@{}>", phone.0.split_once('@').unwrap().1);
        let rest = format!("{RETURN_PATH_HEADER}: one:100:100%40a.example\n{TEXT}");
        phone.sends_as(&mut h.w, &from, "MESSAGE", "tel:+4915100001", &rest);
        let path = return_path(&h.w);
        // Another node gets the receipt.
        let mut successor = with_gateway();
        gateway_reports(&mut successor.w, &path);
        assert!(
            phone.got(&successor.w).is_some() && A100.got(&successor.w).is_none(),
            "{path}\n{}",
            successor.w.ladder
        );
    }
}

#[test]
fn a_receipt_for_a_trunk_goes_back_to_it_whatever_number_it_has_written() {
    let mut h = with_gateway();
    let text = format!(
        "MESSAGE {MOBILE} SIP/2.0\nVia: SIP/2.0/UDP 10.0.0.1:5060;branch=z9hG4bKt\nMax-Forwards: 70\n\
         From: <sip:+4930111100@10.0.0.1>;tag=1\nTo: <{MOBILE}>\nCall-ID: t\nCSeq: 1 MESSAGE\n{TEXT}"
    );
    h.w.says(Who::A, &text);
    let path = return_path(&h.w);
    gateway_reports(&mut h.w, &path);
    assert_eq!(h.carrier_got().unwrap().request_uri().unwrap().user(), Some("+4930111100"));
    assert!(A100.got(&h.w).is_none());
}

#[test]
fn a_receipt_whose_sender_is_gone_reaches_nobody_and_only_the_gateway_names_a_sender() {
    let mut h = with_gateway();
    // The name 200 is now an alias of user 101.
    for path in ["removed:100", "one:100", "one:200:200%40a.example", ""] {
        gateway_reports(&mut h.w, path);
        assert_eq!(last_status(&h.w, Who::C), Some(404), "{path}");
    }
    let forged = receipt(&mut h.w, "one:101:101%40a.example").replace("192.0.2.2", "10.0.0.1");
    h.w.says(Who::A, &forged);
    assert!(A100.got(&h.w).is_some() && A101.got(&h.w).is_none());
}
