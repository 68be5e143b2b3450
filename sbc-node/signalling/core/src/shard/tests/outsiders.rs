//! Transfers and redirections by somebody else reach no slot, queue, group or user of a tenant by an inside
//! name. The services are those of `a.example`, and the calls those of `b.example`.

use std::sync::Arc;
use std::time::Duration;

use sbc_queue_types::{Queue, RingGroup, RingOrder};

use super::basic::{SDP_A, b_request, sdp};
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::contract::{Control, ShardCore};
use crate::media::Side;
use crate::registrar::UserSettings;
use crate::routing::Transfers;
use crate::sip::Message;

/// The carrier's `trusted` and `transfers`.
const TRUNKS: [(bool, Transfers); 4] = [
    (false, Transfers::Pass),
    (true, Transfers::Pass),
    (false, Transfers::CarryOut),
    (true, Transfers::CarryOut),
];

fn centre((trusted, transfers): (bool, Transfers)) -> Centre {
    let mut settings = hoster();
    settings.pbx.trusted = trusted;
    settings.pbx.transfers = transfers;
    let ring = Duration::from_secs(20);
    let members = addresses(&["101"]);
    let group = RingGroup { members, order: RingOrder::All, ring, fallback: None };
    let queues = vec![
        ("600", Queue::new("music".into(), addresses(&["102"]))),
        ("701", Queue::slot("music".into())),
    ];
    let services = Services { groups: vec![("500", group)], queues, ..Services::default() };
    Centre::begin_with(settings, services)
}

fn waiting(c: &Centre) -> usize {
    let legs = c.h.w.core.calls().filter_map(|call| call.b);
    legs.filter(|b| &*b.leg.trunk == "(queues)").count()
}

#[track_caller]
fn assert_untouched(c: &mut Centre, what: &str) {
    c.wait_s(1);
    let is_reached = waiting(c) > 0 || !received(&c.h.w, Who::B).is_empty();
    assert!(!is_reached, "{what}\n{}", c.h.w.ladder);
}

/// The carrier calls a phone. Returns the 200 that it gets.
fn talks(c: &mut Centre, phone: Phone) -> Message {
    c.h.talks(phone);
    c.settle();
    received(&c.h.w, Who::A).into_iter().rfind(|it| it.status() == Some(200)).unwrap()
}

fn carrier_refers(c: &mut Centre, ok: &Message, uri: &str) {
    let rest = format!("Contact: <sip:carrier@10.0.0.1>\nRefer-To: <{uri}>\n");
    in_dialog(&mut c.h.w, Who::A, ok, "REFER", &rest);
    c.wait_s(1);
}

/// The ways in which the carrier sends a call of `b.example` to a URI.
#[derive(Clone, Copy, Debug)]
enum Diversion {
    ReferAsCaller,
    ReferAsCallee,
    ReferWhenForwarded,
    Redirect,
    RedirectWhenForwarded,
}

fn carrier_sends(c: &mut Centre, way: Diversion, uri: &str) {
    match way {
        Diversion::ReferAsCaller => {
            let ok = talks(c, B100);
            return carrier_refers(c, &ok, uri);
        }
        Diversion::ReferAsCallee | Diversion::Redirect => {
            B100.calls(&mut c.h.w, "sip:+4989777@b.example")
        }
        Diversion::ReferWhenForwarded | Diversion::RedirectWhenForwarded => {
            c.h.causes(B100, Cause::Forward, "sip:+4989777@b.example");
        }
    }
    let invite = c.h.carrier_got().unwrap();
    if matches!(way, Diversion::Redirect | Diversion::RedirectWhenForwarded) {
        return c.h.w.answer(Who::A, &invite, 302, "far", &format!("Contact: <{uri}>\n"));
    }
    c.h.w.answer(Who::A, &invite, 200, "far", &sdp(SDP_A));
    c.settle();
    let refer = b_request(&mut c.h.w, &invite, "far", "REFER", 1, &format!("Refer-To: <{uri}>\n"));
    c.h.w.says(Who::A, &refer.replace("192.0.2.1", "10.0.0.1"));
}

#[test]
fn a_carrier_sends_no_call_into_another_tenant_by_an_inside_name() {
    let names = ["701", "600", "500", "101", "200"];
    let hosts = ["a.example", "10.0.0.9", "b.example;rd=a.example"];
    let uris = names.iter().flat_map(|name| hosts.map(|host| format!("sip:{name}@{host}")));
    for uri in uris.chain(["tel:+4930111701".to_owned()]) {
        for trunk in TRUNKS {
            for way in [
                Diversion::ReferAsCaller,
                Diversion::ReferAsCallee,
                Diversion::ReferWhenForwarded,
                Diversion::Redirect,
                Diversion::RedirectWhenForwarded,
            ] {
                let mut c = centre(trunk);
                carrier_sends(&mut c, way, &uri);
                assert_untouched(&mut c, &format!("{trunk:?} {way:?} {uri}"));
            }
        }
    }
}

#[test]
fn a_carriers_transfer_reaches_the_calls_own_tenant_and_public_numbers() {
    for (uri, phone) in [("sip:101@10.0.0.9", B101), ("sip:+4930111500@10.0.0.9", A101)] {
        let mut c = centre((false, Transfers::CarryOut));
        carrier_sends(&mut c, Diversion::ReferAsCaller, uri);
        assert_eq!(c.offers(phone), 1, "{uri}\n{}", c.h.w.ladder);
    }
}

#[test]
fn rfc3891_only_a_trusted_pbx_joins_its_calls_with_two_tenants() {
    for trunk in TRUNKS {
        let mut c = centre(trunk);
        let waits = c.caller("600");
        let theirs = c.got(Who::A, &waits, "200").remove(0);
        let ok = talks(&mut c, B100);
        let replaces =
            format!("{waits}%3Bto-tag%3D{}%3Bfrom-tag%3Dcarrier", theirs.to_tag().unwrap());
        carrier_refers(&mut c, &ok, &format!("sip:600@a.example?Replaces={replaces}"));
        let status = if trunk == (true, Transfers::CarryOut) { "202" } else { "481" };
        let answers = c.got(Who::A, ok.call_id().unwrap(), status);
        assert_eq!(answers.len(), 1, "{trunk:?}\n{}", c.h.w.ladder);
    }
}

#[test]
fn a_trunk_parks_in_the_tenant_of_its_call_only_if_the_operator_relies_on_it() {
    for has_tenants in [true, false] {
        for trunk in TRUNKS {
            let mut c = centre(trunk);
            let ok = talks(&mut c, A100);
            Arc::make_mut(&mut c.h.registrar.policy).tenants = has_tenants;
            c.h.plan((*c.h.registrar.queues).clone());
            carrier_refers(&mut c, &ok, "sip:701@a.example");
            let may_park = trunk != (false, Transfers::Pass);
            assert_eq!(waiting(&c), usize::from(may_park), "{trunk:?}\n{}", c.h.w.ladder);
        }
    }
}

#[test]
fn no_user_parks_in_another_tenant_by_a_public_number_or_a_forwarding() {
    for uri in ["tel:+4930111701", "tel:+4930111100"] {
        for cause in Cause::ALL.into_iter().take(8) {
            let mut c = centre((true, Transfers::Pass));
            c.h.set(A100, UserSettings { always: Some("701".into()), ..Default::default() });
            c.h.causes(B100, cause, uri);
            assert_untouched(&mut c, &format!("{cause:?} {uri}"));
        }
    }
}

#[test]
fn an_application_parks_a_carriers_call() {
    let mut c = centre((false, Transfers::Pass));
    talks(&mut c, A100);
    let call = c.h.w.core.calls().next().unwrap().id;
    c.h.w.control(call, &Control::Connect { stays: Side::A, to: "701@a.example".into() }).unwrap();
    c.wait_s(1);
    assert_eq!(waiting(&c), 1, "{}", c.h.w.ladder);
}
