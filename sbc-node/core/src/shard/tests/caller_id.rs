//! The numbers that a trusted carrier sees in From and P-Asserted-Identity of the calls of users.

use super::basic::{SDP_A, sdp};
use super::hoster::*;
use crate::registrar::UserSettings;
use crate::sip::{HeaderName, NameAddr};

const OUTSIDE: &str = "tel:+4989777";

/// The user parts of From and P-Asserted-Identity, and Privacy, as the carrier gets them.
fn shown(h: &Hoster) -> [String; 3] {
    let invite = h.carrier_got().unwrap_or_else(|| panic!("no call\n{}", h.w.ladder));
    let user = |header| {
        let name = invite.first::<NameAddr<'_>>(header).unwrap();
        name.map_or("", |name| name.uri().unwrap().user().unwrap()).to_owned()
    };
    let privacy = invite.header(HeaderName::Privacy).unwrap_or_default().to_owned();
    [user(HeaderName::From), user(HeaderName::PAssertedIdentity), privacy]
}

#[test]
fn rfc3325_every_call_of_a_user_asserts_its_caller_id() {
    for cause in Cause::ALL {
        let mut h = Hoster::begin(hoster());
        h.causes(B100, cause, OUTSIDE);
        let (from, privacy) = match cause {
            Cause::Dial | Cause::TransferByApi | Cause::ClickToDial => ("+4940222100", ""),
            Cause::DialAnonymously => ("anonymous", "id"),
            Cause::Forward | Cause::ForwardBusy | Cause::Redirect | Cause::Transfer => {
                ("+4989555", "")
            }
        };
        assert_eq!(shown(&h), [from, "+4940222100", privacy], "{cause:?}");
    }
}

#[test]
fn the_forwarded_call_of_a_colleague_shows_no_extension() {
    // User 102 has no caller ID of its own.
    for (caller, from) in [(A101, "+4930111101"), (A102, "+4930111100")] {
        let mut h = Hoster::begin(hoster());
        h.set(A100, UserSettings { always: Some("+4989777".into()), ..Default::default() });
        caller.calls(&mut h.w, "sip:100@a.example");
        assert_eq!(shown(&h), [from, "+4930111100", ""]);
    }
}

#[test]
fn rfc3323_a_withheld_number_never_stands_in_from() {
    let named = "\"Ann\" <sip:101@a.example>";
    for (from, headers) in [
        (ANONYMOUS, ""),
        (ANONYMOUS, "Privacy: id\n"),
        (named, "Privacy: id\n"),
        (named, "Remote-Party-ID: <sip:101@a.example>;privacy=full\n"),
    ] {
        for (called, asserted) in [("+4989777", "+4930111101"), ("100", "+4930111100")] {
            let mut h = Hoster::begin(hoster());
            h.set(A100, UserSettings { always: Some("+4989777".into()), ..Default::default() });
            let rest = format!("{headers}{}", sdp(SDP_A));
            A101.sends_as(&mut h.w, from, "INVITE", &format!("sip:{called}@a.example"), &rest);
            assert_eq!(shown(&h), ["anonymous", asserted, "id"], "{from} {headers} {called}");
        }
    }
}

#[test]
fn an_emergency_call_withholds_nothing() {
    let mut settings = hoster();
    settings.admission.emergency = vec!["+4989777".into()];
    let mut h = Hoster::begin(settings);
    B100.sends(&mut h.w, "INVITE", OUTSIDE, &format!("Privacy: id\n{}", sdp(SDP_A)));
    assert_eq!(shown(&h), ["+4940222100", "+4940222100", "id"]);
}

#[test]
fn rfc8224_a_forwarded_call_keeps_the_number_that_is_signed() {
    let mut h = Hoster::begin(hoster());
    h.set(A100, UserSettings { always: Some("+4989777".into()), ..Default::default() });
    h.carrier_calls(
        A100,
        "P-Asserted-Identity: <sip:+4989555@x>\nIdentity: a.b.c;info=<https://x>\n",
    );
    assert_eq!(shown(&h), ["+4989555", "+4989555", ""]);
}

#[test]
fn rfc3325_9_1_a_forwarded_call_asserts_one_party() {
    let mut h = Hoster::begin(hoster());
    h.set(A100, UserSettings { always: Some("+4989777".into()), ..Default::default() });
    h.carrier_calls(A100, "P-Asserted-Identity: \"Carl\" <sip:+4989555@x>, <tel:+4989555>\n");
    let invite = h.carrier_got().unwrap();
    let asserted: Vec<&str> = invite.values(HeaderName::PAssertedIdentity).collect();
    assert!(matches!(*asserted, [only] if only.starts_with("<sip:+4930111100@")), "{asserted:?}");
}
