//! The numbers that a trusted carrier sees in From and P-Asserted-Identity of the calls of users.

use std::sync::Arc;
use std::time::Duration;

use super::basic::{SDP_A, sdp};
use super::hoster::*;
use crate::contract::Input;
use crate::registrar::{DirectoryReply, RemotePolicy, User, UserSettings};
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
            Cause::Forward
            | Cause::ForwardBusy
            | Cause::Redirect
            | Cause::Transfer
            | Cause::Member
            | Cause::GroupFallback
            | Cause::Agent
            | Cause::QueueFallback => ("+4989555", ""),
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
fn rfc3325_a_withheld_name_moves_from_from_to_the_asserted_identity() {
    let mut h = Hoster::begin(hoster());
    // User 102 has no caller ID.
    let rest = format!("Privacy: id\n{}", sdp(SDP_A));
    A102.sends_as(&mut h.w, "<sip:+4930111102@a.example>", "INVITE", OUTSIDE, &rest);
    assert_eq!(shown(&h), ["anonymous", "+4930111102", "id"]);
}

/// The carrier calls a user of `a.example` that only the user directory knows, and that forwards all
/// calls. `describes` is set for SQL, and not for RADIUS.
fn forwarded_by_directory_user(name: &str, describes: bool) -> Hoster {
    let mut settings = hoster();
    let registrar = settings.registrar.as_mut().unwrap();
    let keep = Duration::from_secs(60);
    Arc::make_mut(&mut registrar.policy).auth.as_mut().unwrap().remote = Some(RemotePolicy {
        keep,
        keep_unknown: keep,
        users_max: 100,
        waiting_max: 2,
        unavailable: 503,
        challenges: false,
        describes,
    });
    let mut h = Hoster::begin(settings);
    let always = UserSettings { always: Some("+4989777".into()), ..Default::default() };
    h.registrar.settings.set(&format!("{name}@a.example"), Some(always)).unwrap();
    h.carrier_dials(&format!("sip:{name}@a.example"), "");
    h
}

#[test]
fn a_user_of_a_database_forwards_with_its_caller_id() {
    let entry = User { caller_id: Some("+4930111555".into()), ..User::default() };
    for (found, asserted) in
        [(DirectoryReply::User(Arc::new(entry)), "+4930111555"), (DirectoryReply::Unavailable, "")]
    {
        let mut h = forwarded_by_directory_user("zoe", true);
        assert!(h.carrier_got().is_none());
        let (id, ask) = h.w.asked.pop().unwrap();
        assert_eq!((&*ask.name, &*ask.realm), ("zoe", "a.example"));
        h.w.input(Input::UserFound { id, found });
        assert_eq!(shown(&h), ["+4989555", asserted, ""]);
        h.carrier_dials("sip:zoe@a.example", "");
        assert_eq!(h.w.asked.is_empty(), !asserted.is_empty(), "only an answer is cached");
    }
}

#[test]
fn a_user_in_radius_forwards_with_its_name_if_that_is_a_public_number() {
    for (name, asserted) in [("+4930111555", "+4930111555"), ("zoe", "")] {
        let h = forwarded_by_directory_user(name, false);
        assert_eq!(shown(&h), ["+4989555", asserted, ""]);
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
