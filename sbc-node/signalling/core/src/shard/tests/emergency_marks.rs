//! `Resource-Priority: esnet` makes no emergency call of a number that a phone has chosen.

use super::basic::{SDP_A, sdp};
use super::hoster::*;
use crate::registrar::UserSettings;
use crate::sip::HeaderName;

const ESNET: &str = "Resource-Priority: dsn.flash, ESnet.0\n";

/// An application has to allow the calls to the carrier, as for prepaid.
fn prepaid() -> Hoster {
    let mut settings = hoster();
    settings.routes[1].control = Some("prepaid".into());
    settings.routes.insert(0, route(prefixes(&["112", "urn:"]), to("pbx")));
    settings.routes[0].control = Some("prepaid".into());
    settings.admission.emergency = vec!["112".into()];
    Hoster::begin(settings)
}

#[test]
fn only_the_number_or_urn_makes_the_call_of_a_phone_an_emergency() {
    for (uri, is_emergency) in
        [("sip:+1900555@a.example", false), ("sip:112@a.example", true), ("urn:service:sos", true)]
    {
        let mut h = prepaid();
        A100.sends(&mut h.w, "INVITE", uri, &format!("{ESNET}{}", sdp(SDP_A)));
        assert_eq!(h.w.service_queries.is_empty(), is_emergency, "{uri}");
        let is_marked = h.carrier_got().map(|invite| invite.has(HeaderName::ResourcePriority));
        assert_eq!(is_marked, is_emergency.then_some(true), "{uri}\n{}", h.w.ladder);
    }
}

#[test]
fn the_mark_does_not_exempt_the_target_of_a_forwarding_or_a_transfer() {
    let mut h = prepaid();
    h.set(A100, UserSettings { always: Some("+1900555".into()), ..Default::default() });
    h.carrier_calls(A100, ESNET);
    assert!(h.carrier_got().is_none() && h.w.service_queries.len() == 1, "{}", h.w.ladder);

    let mut h = prepaid();
    h.causes(A100, Cause::Transfer, "sip:+1900555@a.example?Resource-Priority=esnet.0");
    assert!(h.carrier_got().is_none() && h.w.service_queries.len() == 1, "{}", h.w.ladder);
}

#[test]
fn the_mark_of_a_phone_does_not_reach_the_next_hop() {
    for (header, crosses) in [(ESNET, false), ("Resource-Priority: dsn.flash\n", true)] {
        let mut h = Hoster::begin(hoster());
        A100.sends(
            &mut h.w,
            "INVITE",
            "sip:+1900555@a.example",
            &format!("{header}{}", sdp(SDP_A)),
        );
        assert_eq!(h.carrier_got().unwrap().has(HeaderName::ResourcePriority), crosses);
    }
}
