//! The headers that reach the phone of another tenant, and the tenant of a phone with an odd From.

use super::basic::{SDP_A, SDP_B, sdp};
use super::hoster::*;
use super::world::*;
use crate::sip::{HeaderName, Message};

const INTERCOM: &str = "Call-Info: <sip:a.example>;answer-after=0\nAnswer-Mode: Auto\n\
    Alert-Info: <http://a.example>;info=alert-autoanswer\nX-Vendor-Answer: yes\n";

/// A hoster that lets every header cross between phones.
fn permissive() -> Hoster {
    let mut settings = hoster();
    settings.one.trusted = true;
    settings.one.headers.accept = vec!["*".into()];
    settings.one.headers.pass = vec!["*".into()];
    Hoster::begin(settings)
}

fn asks_to_answer(message: &Message) -> bool {
    message.headers().any(|h| format!("{}{}", h.name, h.value).to_lowercase().contains("answer"))
}

#[track_caller]
fn assert_shows_no(extension: &str, message: &Message) {
    for header in message.headers() {
        let words = [":{}@", "{}\"", "/{}"].map(|form| form.replace("{}", extension));
        assert!(!words.iter().any(|word| header.value.contains(word)), "{}", header.value);
    }
}

#[test]
fn rfc5373_7_4_only_a_colleague_can_ask_for_an_automatic_answer() {
    for (uri, phone, asks) in [("sip:101@a.example", A101, true), ("tel:+4940222101", B101, false)]
    {
        let mut h = permissive();
        A100.sends(&mut h.w, "INVITE", uri, &format!("{INTERCOM}{}", sdp(SDP_A)));
        assert_eq!(asks_to_answer(&phone.got(&h.w).unwrap()), asks);
    }
}

#[test]
fn a_diverted_call_brings_no_header_and_no_extension_into_another_tenant() {
    let uri = "sip:+4940222101@a.example?Answer-Mode=Auto";
    for cause in [Cause::Redirect, Cause::Transfer] {
        let mut h = permissive();
        h.causes(A100, cause, uri);
        assert!(!asks_to_answer(&B101.got(&h.w).unwrap()), "{cause:?}");
    }
    for cause in Cause::ALL {
        let mut h = permissive();
        h.causes(A100, cause, "sip:+4940222101@a.example");
        assert_shows_no("100", &B101.got(&h.w).unwrap());
    }
}

#[test]
fn no_header_shows_an_extension_to_another_tenant() {
    for (phone, name) in [(A100, "100"), (A102, "102")] {
        let own = format!("<sip:{name}@a.example>");
        let names =
            ["P-Asserted-Identity", "Remote-Party-ID", "Referred-By", "Diversion", "Reply-To"];
        let headers = names.map(|header| format!("{header}: {own}\n")).concat();
        let mut h = permissive();
        let rest = format!("{headers}{}", sdp(SDP_A));
        phone.sends_as(
            &mut h.w,
            &format!("\"Desk {name}\" {own}"),
            "INVITE",
            "tel:+4940222101",
            &rest,
        );
        let invite = B101.got(&h.w).unwrap();
        assert_shows_no(name, &invite);
        let rest = format!(
            "Contact: <sip:192.0.2.2>\nP-Asserted-Identity: <sip:101@b.example>\n{}",
            sdp(SDP_B)
        );
        h.w.answer(Who::C, &invite, 200, "phone", &rest);
        let ok = received(&h.w, Who::B).pop().unwrap();
        assert_eq!(ok.status(), Some(200));
        assert_shows_no("101", &ok);
    }
}

#[test]
fn a_registered_phone_is_challenged_in_its_own_realm_whatever_its_from() {
    for from in [ANONYMOUS, "<sip:100@192.168.1.20>", "<sip:100@203.0.113.9>"] {
        let mut h = Hoster::begin(hoster());
        B100.sends_as(&mut h.w, from, "INVITE", "sip:+4989777@203.0.113.9", &sdp(SDP_A));
        let invite = h.carrier_got().unwrap_or_else(|| panic!("{from}\n{}", h.w.ladder));
        let asserted = invite.header(HeaderName::PAssertedIdentity).unwrap();
        assert!(asserted.contains("+4940222100"), "{from}: {asserted}");
    }
}

#[test]
fn the_flow_gives_no_right_to_another_name() {
    for from in ["<sip:101@192.168.1.20>", "<sip:+4930111100@a.example>"] {
        let mut h = Hoster::begin(hoster());
        B100.sends_as(&mut h.w, from, "INVITE", "sip:+4989777@203.0.113.9", &sdp(SDP_A));
        assert_eq!(B100.status(&h.w), Some(403), "{from}");
    }
}
