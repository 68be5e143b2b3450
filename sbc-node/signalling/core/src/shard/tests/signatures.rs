//! PASSporTs in our INVITEs: caller and callee, the form of their numbers, and diversions (RFC
//! 8224, RFC 8946).

use std::sync::Arc;

use data_encoding::BASE64URL_NOPAD;
use regex::Regex;

use super::basic::*;
use super::hoster::{A100, A102, Cause, Hoster, hoster};
use super::screening::numbers;
use super::world::*;
use crate::contract::{AdoptMode, Input, ShardCore};
use crate::passport::Signature;
use crate::routing::{Assignment, Field, Translation};
use crate::sip::value::{Date, FromValue};
use crate::sip::{HeaderName, Message};
use crate::stir::{Attestation, AttestationPolicy, Customer, Signer, Statement, Traced};

/// A signer that writes the claims as plain text: `A 4989555 4930123`, `div 4989555 4930123
/// 4940777`.
#[derive(Debug)]
struct Plain;

impl Signer for Plain {
    fn sign(&self, _: Customer<'_>, unix_s: u64, statement: &Statement<'_>) -> Option<String> {
        assert_eq!(unix_s, 1_000);
        Some(match statement {
            Statement::Caller { attestation, caller, called, .. } => {
                format!("{} {caller} {called}", attestation.letter())
            }
            Statement::Diverted { caller, from, called } => format!("div {caller} {from} {called}"),
        })
    }

    fn traced(&self, identities: &[&str]) -> Option<Traced> {
        let mut words = identities.last()?.split(' ').skip(1);
        let caller = words.next()?.to_owned();
        Some(Traced { caller, called: words.last()?.to_owned() })
    }
}

/// Settings in which the trunk `one` wants signatures, and the PBX is trusted.
pub(super) fn signing() -> Settings {
    let mut settings = Settings::new();
    settings.signer = Some(Arc::new(Plain));
    settings.pbx.trusted = true;
    settings.pbx.attestation = AttestationPolicy::Fixed(Attestation::Full);
    settings.one.signed = true;
    settings
}

/// The INVITE that B gets for a call of A with further headers.
fn sent(settings: Settings, headers: &str, change: impl Fn(String) -> String) -> (World, Message) {
    let mut w = settings.begin();
    let invite = invite_text(&mut w, &format!("{headers}{}", sdp(SDP_A)));
    w.says(Who::A, &change(invite));
    let invite = w.expect(Who::B, "INVITE");
    (w, invite)
}

pub(super) fn identities(invite: &Message) -> Vec<&str> {
    invite.lines(HeaderName::Identity).collect()
}

#[test]
fn rfc8588_a_trunk_that_wants_it_learns_who_calls_under_signature() {
    let (mut w, invite) = sent(signing(), "Identity: A 1 2\n", |text| text);
    assert_eq!(identities(&invite), ["A 4989555 4930123"]);
    // The next target wants no signature.
    w.answer(Who::B, &invite, 503, "b", "");
    let next = w.expect(Who::C, "INVITE");
    assert!(!next.has(HeaderName::Identity) && !next.has(HeaderName::Date));
}

#[test]
fn rfc8224_6_1_the_time_of_a_signature_stands_in_date() {
    let date = |invite: &Message| {
        let lines: Vec<_> = invite.lines(HeaderName::Date).collect();
        assert_eq!(lines.len(), 1, "{lines:?}");
        Date::from_value(lines[0]).unwrap().0
    };
    let old = "Date: Sat, 13 Nov 2010 23:29:00 GMT\n";
    for headers in ["", old] {
        assert_eq!(date(&sent(signing(), headers, |text| text).1), 1_000);
    }
    // An Identity header that is only passed on keeps its Date, or gets one.
    let passing = || {
        let mut settings = Settings::new();
        settings.pbx.headers.accept = vec!["Identity".into()];
        settings.one.headers.pass = vec!["Identity".into()];
        settings
    };
    let theirs = "Identity: A 4989555 4930123\n";
    assert_eq!(date(&sent(passing(), theirs, |text| text).1), 1_000);
    assert!(date(&sent(passing(), &format!("{theirs}{old}"), |text| text).1) > 1_000);
}

#[test]
fn rfc3323_a_signature_names_nobody_that_the_trunk_does_not_see() {
    let signed = |headers: &str, trusted: bool| {
        let mut settings = signing();
        settings.one.trusted = trusted;
        identities(&sent(settings, headers, |text| text).1).join(",")
    };
    let asserted = "P-Asserted-Identity: <sip:+4989777@pbx.inside.example>\n";
    for wish in [
        "Privacy: id\n",
        "Privacy: user;critical\n",
        "Privacy: header\n",
        "Remote-Party-ID: <sip:+4989555@x>;party=calling;privacy=full\n",
    ] {
        assert_eq!(signed(wish, false), "", "{wish}");
        assert_eq!(signed(&format!("{wish}{asserted}"), false), "", "{wish}");
        assert_eq!(signed(&format!("{wish}{asserted}"), true), "A 4989777 4930123", "{wish}");
    }
    // An untrusted trunk gets no P-Asserted-Identity, so the signature is over the number in From.
    assert_eq!(signed(asserted, false), "A 4989555 4930123");
    assert_eq!(signed(asserted, true), "A 4989777 4930123");
    // The operator asserts one number for all callers. Signing it discloses no withheld number.
    let mut settings = signing();
    let own = "<sip:+4989100@sbc.example>";
    settings.one.headers.set = vec![("P-Asserted-Identity".into(), own.into())];
    let invite = sent(settings, &format!("Privacy: id\n{asserted}"), |text| text).1;
    assert_eq!(identities(&invite), ["A 4989100 4930123"]);
}

#[test]
fn rfc8224_8_3_numbers_are_signed_as_they_were_before_the_trunks_own_form() {
    let rule = |fields: &[Field], pattern: &str, replace: &str| Translation {
        fields: fields.to_vec(),
        when: vec![],
        pattern: Regex::new(pattern).unwrap(),
        replace: replace.into(),
    };
    for (rule, shown) in [
        (rule(&[Field::RequestUri], r"^\+(.*)$", "9910$1"), "99104930123456"),
        (rule(&[], r"^\+49(.*)$", "0$1"), "030123456"),
        (rule(&[], r"^\+(.*)$", "00$1"), "004930123456"),
        (rule(&[], r"^\+", ""), "4930123456"),
    ] {
        let mut settings = signing();
        settings.one.translate_out = vec![rule];
        let longer =
            |text: String| text.replace("+4930123", "+4930123456").replace("555", "555555");
        let (_, invite) = sent(settings, "", longer);
        assert!(invite.request_uri_str().contains(shown), "{}", invite.request_uri_str());
        assert_eq!(identities(&invite), ["A 4989555555 4930123456"], "{shown}");
    }
    // The trunk sees the switchboard's number instead of the caller's, so that number is signed.
    let mut settings = signing();
    settings.one.translate_out = vec![rule(&[Field::From], "^.*$", "+4989100")];
    assert_eq!(identities(&sent(settings, "", |text| text).1), ["A 4989100 4930123"]);
}

#[test]
fn rfc8946_a_call_that_was_forwarded_before_is_signed_from_its_first_number() {
    let other = |text: String| text.replacen("sip:+4930123@", "sip:+4940777888@", 1);
    let first = |text: String| other(text).replace("To: <sip:+4930123@", "To: <sip:+4930123456@");
    let (_, invite) = sent(signing(), "", first);
    let chain = ["A 4989555 4930123456", "div 4989555 4930123456 4940777888"];
    assert_eq!(identities(&invite), chain);
    // A short number in To means nothing to other networks, so it gets no `div` PASSporT.
    let short = |text: String| other(text).replace("To: <sip:+4930123@", "To: <sip:12@");
    assert_eq!(identities(&sent(signing(), "", short).1), ["A 4989555 4940777888"]);
}

#[test]
fn rfc8946_signatures_that_came_with_a_call_are_continued() {
    let signed = |theirs: &str| {
        let mut settings = signing();
        settings.pbx.headers.accept = vec!["Identity".into()];
        settings.one.headers.pass = vec!["Identity".into()];
        let (_, invite) = sent(settings, &format!("Identity: {theirs}\n"), |text| text);
        identities(&invite).join(",")
    };
    assert_eq!(signed("A 4989555 4930123"), "A 4989555 4930123");
    // A PBX has forwarded the call. Only the PASSporT that it received shows the diversion.
    let theirs = "A 1202 4930999888";
    assert_eq!(signed(theirs), format!("{theirs},div 1202 4930999888 4930123"));
}

#[test]
fn rfc8946_a_diversion_by_the_target_itself_is_signed() {
    let mut settings = signing();
    settings.two.signed = true;
    let longer = |text: String| text.replace("+4930123", "+4930123456");
    let (mut w, invite) = sent(settings, "", longer);
    let moved = "Contact: <sip:+4940777888@192.0.2.2:5060>\n";
    w.answer(Who::B, &invite, 302, "b", moved);
    let invite = w.expect(Who::C, "INVITE");
    let chain = ["A 4989555 4930123456", "div 4989555 4930123456 4940777888"];
    assert_eq!(identities(&invite), chain);
}

/// An Identity value with a PASSporT that can be read, though not verified.
pub(super) fn token(attestation: char, origid: &str, url: &str) -> String {
    token_for("4930123", attestation, origid, url)
}

pub(super) fn token_for(called: &str, attestation: char, origid: &str, url: &str) -> String {
    let header = format!(r#"{{"alg":"ES256","ppt":"shaken","typ":"passport","x5u":"{url}"}}"#);
    let numbers = format!(r#""dest":{{"tn":["{called}"]}},"iat":1000,"orig":{{"tn":"4989555"}}"#);
    let payload = format!(r#"{{"attest":"{attestation}",{numbers},"origid":"{origid}"}}"#);
    let parts = [header, payload].map(|part| BASE64URL_NOPAD.encode(part.as_bytes()));
    format!("{}.AA;info=<{url}>;alg=ES256;ppt=shaken", parts.join("."))
}

/// Writes such PASSporTs. Their URL names the customer whose key would sign.
#[derive(Debug)]
pub(super) struct Readable;

impl Signer for Readable {
    fn sign(&self, customer: Customer<'_>, _: u64, statement: &Statement<'_>) -> Option<String> {
        let Statement::Caller { attestation, origid, .. } = statement else { return None };
        Some(token(attestation.letter(), origid, customer.tenant.unwrap_or(customer.trunk)))
    }

    fn traced(&self, _: &[&str]) -> Option<Traced> {
        None
    }
}

pub(super) fn signature_in(invite: &Message) -> Signature {
    Signature::of_caller(identities(invite)).unwrap()
}

#[test]
fn rfc8224_6_2_a_signature_crosses_in_transit_unless_the_caller_is_withheld_from_the_target() {
    let theirs = "A 4989555 4930123";
    // Whether the source is trusted, whether the target is trusted and signed, and the caller's wish.
    for (trunks, privacy, expected) in [
        ([true, true, false], "", theirs),
        ([true, true, true], "", theirs),
        ([false, false, true], "", theirs),
        ([true, true, false], "Privacy: id\n", theirs),
        ([true, false, true], "Privacy: id\n", ""),
        ([true, false, false], "", ""),
        ([false, true, false], "", ""),
    ] {
        let mut settings = signing();
        settings.pbx.attestation = AttestationPolicy::GATEWAY;
        settings.pbx.expects_signatures = true;
        [settings.pbx.trusted, settings.one.trusted, settings.one.signed] = trunks;
        let (_, invite) = sent(settings, &format!("Identity: {theirs}\n{privacy}"), |text| text);
        assert_eq!(identities(&invite).join(","), expected, "{trunks:?} {privacy}");
    }
}

/// Settings in which the PBX is a trusted carrier.
fn transit() -> Settings {
    let mut settings = signing();
    settings.pbx.attestation = AttestationPolicy::GATEWAY;
    settings
}

#[test]
fn the_signature_of_an_unknown_source_does_not_replace_ours() {
    let mut settings = transit();
    settings.pbx.trusted = false;
    let (_, invite) = sent(settings, "Identity: A 1202 4930999888\n", |text| text);
    assert_eq!(identities(&invite), ["C 4989555 4930123"]);
}

#[test]
fn rfc8946_no_diversion_is_signed_in_transit_from_a_number_that_the_call_was_not_for() {
    let (_, invite) = sent(transit(), "Identity: A 1202 4930999888\n", |text| text);
    assert_eq!(identities(&invite), ["A 1202 4930999888"]);
}

#[test]
fn rfc8946_4_1_no_diversion_is_signed_that_another_network_has_left_unsigned() {
    let theirs = "Identity: A 4989555 4930999888\n";
    let replayed = |text: String| text.replace("To: <sip:+4930123@", "To: <sip:+4930999888@");
    assert_eq!(identities(&sent(transit(), theirs, replayed).1), ["A 4989555 4930999888"]);
    // Our own diversion of a call that came for the signed number is signed.
    let mut settings = transit();
    settings.two.signed = true;
    let (mut w, invite) = sent(settings, theirs, |text| text.replace("+4930123", "+4930999888"));
    w.answer(Who::B, &invite, 302, "b", "Contact: <sip:+4940777888@192.0.2.2:5060>\n");
    let chain = ["A 4989555 4930999888", "div 4989555 4930999888 4940777888"];
    assert_eq!(identities(&w.expect(Who::C, "INVITE")), chain);
}

#[test]
fn rfc8946_a_call_that_a_pbx_forwards_from_its_own_number_keeps_its_signature_and_gets_a_div() {
    let signed = |policy, headers: &str, theirs: &str| {
        let mut settings = signing();
        settings.pbx.attestation = policy;
        settings.pbx.callers = Some(Arc::new(numbers(&["+4930999*"])));
        let (_, invite) = sent(settings, &format!("{headers}Identity: {theirs}\n"), |text| text);
        identities(&invite).join(",")
    };
    let auto = AttestationPolicy::ByOwnership;
    let diversion = "Diversion: <sip:+4930999888@x>\n";
    let history = "History-Info: <sip:+4930999888@x>;index=1, <sip:+4930123@x>;index=1.1\n";
    let theirs = "A 4989555 4930999888";
    for policy in [auto, AttestationPolicy::GATEWAY] {
        for headers in [diversion, history] {
            let chain = format!("{theirs},div 4989555 4930999888 4930123");
            assert_eq!(signed(policy, headers, theirs), chain);
        }
    }
    // Without a diversion, from a foreign number, or for another caller, we sign the caller ourselves.
    for (headers, theirs) in
        [("", theirs), (diversion, "A 4989555 4940111222"), (diversion, "A 1202 4930999888")]
    {
        assert_eq!(signed(auto, headers, theirs), "B 4989555 4930123", "{headers}{theirs}");
    }
    assert_eq!(signed(auto, &format!("Privacy: id\n{diversion}"), theirs), "");
}

#[test]
fn a_signature_does_not_cross_if_we_replace_its_caller() {
    let mut settings = transit();
    settings.one.translate_out = vec![Translation {
        fields: vec![Field::From],
        when: vec![],
        pattern: Regex::new("^.*$").unwrap(),
        replace: "+4989100".into(),
    }];
    let theirs = format!("Identity: {}\n", token('A', "theirs", "other"));
    let (_, invite) = sent(settings, &theirs, |text| text);
    assert_eq!(identities(&invite), ["C 4989100 4930123"]);
}

#[test]
fn a_number_that_cannot_be_global_is_not_signed() {
    for number in ["911", "089555123", "*67555123", "+4989555123456789"] {
        let (_, invite) = sent(signing(), "", |text| text.replace("+4989555", number));
        assert!(!invite.has(HeaderName::Identity) && !invite.has(HeaderName::Date), "{number}");
    }
}

#[test]
fn attestation_by_ownership_gives_an_a_only_for_a_number_of_the_trunk() {
    let diversion = "Diversion: <sip:+4989555@x>\n";
    for (caller, headers, expected) in [
        ("+4989555", "", 'A'),
        ("+49897771", "", 'A'),
        ("+49898881", "", 'B'),
        ("+4940123456", "", 'B'),
        // Anybody can claim to forward a call.
        ("+4940123456", diversion, 'B'),
    ] {
        let mut settings = signing();
        settings.pbx.attestation = AttestationPolicy::ByOwnership;
        settings.pbx.callers = Some(Arc::new(["+4989555".parse().unwrap()].into_iter().collect()));
        let mut w = settings.begin();
        for (block, to) in [("+4989777*", "pbx"), ("+4989888*", "two")] {
            let row = Assignment { to: to.into(), fallback: None };
            w.core.routing().table().rows().numbers.set(block.parse().unwrap(), row).unwrap();
        }
        let invite = invite_text(&mut w, &format!("{headers}{}", sdp(SDP_A)));
        w.says(Who::A, &invite.replacen("+4989555", caller, 1));
        let invite = w.expect(Who::B, "INVITE");
        assert!(identities(&invite)[0].starts_with(expected), "{caller} {headers}");
    }
}

#[test]
fn the_call_of_a_user_is_signed_for_its_tenant_with_an_a_for_its_caller_id() {
    let begin = || {
        let mut settings = hoster();
        settings.signer = Some(Arc::new(Readable));
        settings.pbx.signed = true;
        settings.one.attestation = AttestationPolicy::ByOwnership;
        Hoster::begin(settings)
    };
    let mut h = begin();
    A100.calls(&mut h.w, "sip:+4989777@a.example");
    let signature = signature_in(&h.carrier_got().unwrap());
    assert_eq!((signature.attestation, &*signature.certificate), (Some('A'), "a.example"));
    // A forwarded call is signed with the key of the tenant that sends it out.
    let mut h = begin();
    h.causes(A100, Cause::Forward, "sip:+4989777@a.example");
    assert_eq!(&*signature_in(&h.carrier_got().unwrap()).certificate, "a.example");
    // An extension without a caller ID is not a number of the public network.
    let mut h = begin();
    A102.calls(&mut h.w, "sip:+4989777@a.example");
    assert!(!h.carrier_got().unwrap().has(HeaderName::Identity));
}

#[test]
fn the_cdr_has_both_signatures_with_the_origid_of_all_targets_also_after_a_takeover() {
    let settings = |seed| {
        let mut settings = Settings { seed, signer: Some(Arc::new(Readable)), ..signing() };
        settings.two.signed = true;
        settings
    };
    let theirs = format!("Identity: {}\n", token('B', "theirs", "other"));
    let (mut w, first) = sent(settings(1), &theirs, |text| text);
    w.answer(Who::B, &first, 503, "b", "");
    let second = w.expect(Who::C, "INVITE");
    let ours = signature_in(&second);
    assert_eq!((&ours, &*ours.certificate), (&signature_in(&first), "pbx"));
    w.answer(Who::C, &second, 200, "c", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    a_acks(&mut w, &ok);
    let record = Box::new(w.records.last().unwrap().clone());
    let mut successor = settings(2).begin();
    successor.input(Input::Adopt { record, mode: AdoptMode::Address });
    let bye = a_request(&mut successor, &ok, "BYE", 102, "");
    successor.says(Who::A, &bye);
    successor.ms(70_000);
    let identity = successor.cdrs[0].billing.identity.clone().unwrap();
    assert_eq!(identity.received.unwrap().origid.as_deref(), Some("theirs"));
    assert_eq!(identity.sent, Some(ours));
}
