//! The parts of a message that cross a call: headers with their parameters, identities, privacy,
//! bodies.

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::routing::{Field, Translation};
use crate::sip::{HeaderName, Message};

/// A's INVITE as B receives it. `rest` is further headers.
fn crossed(w: &mut World, rest: &str) -> Message {
    w.a_calls(&format!("{rest}{}", sdp(SDP_A)))
}

fn trusted() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.trusted = true;
    settings.one.trusted = true;
    settings
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(message.as_bytes()).into_owned()
}

#[test]
fn rfc3892_a_new_invite_says_who_referred_it() {
    for settings in [Settings::new(), trusted()] {
        let mut w = settings.begin();
        let invite = crossed(&mut w, "b: \"Bob\" <sip:+4930@pbx.inside.example;user=phone>\n");
        let by = "\"Bob\" <sip:+4930@203.0.113.9;user=phone>";
        assert_eq!(invite.header(HeaderName::ReferredBy), Some(by));
    }
}

#[test]
fn rfc7044_identities_keep_what_they_say_about_the_call() {
    let mut w = trusted().begin();
    for (name, value, wanted) in [
        ("History-Info", "<sip:+491@a;cause=408>;index=1.1", "<sip:+491@H;cause=408>;index=1.1"),
        (
            "History-Info",
            "<sip:+491@a?Reason=SIP%3Bcause%3D302&X=y&Privacy=history>;index=1;rc=1",
            "<sip:+491@H?Reason=SIP%3Bcause%3D302&Privacy=history>;index=1;rc=1",
        ),
        (
            "Diversion",
            "<sip:+491@a;user=phone>;reason=unknown;counter=1;privacy=off",
            "<sip:+491@H;user=phone>;reason=unknown;counter=1;privacy=off",
        ),
        ("Diversion", "<tel:+491;cpc=payphone>;limit=3", "<tel:+491;cpc=payphone>;limit=3"),
        (
            "P-Asserted-Identity",
            "<sip:+491;cpc=payphone;rn=+492;tgrp=x@a;transport=tcp>",
            "<sip:+491;cpc=payphone;rn=+492;tgrp=x@H>",
        ),
        ("Remote-Party-ID", "<sip:+491@a;cpc=test>;screen=yes", "<sip:+491@H;cpc=test>;screen=yes"),
    ] {
        let invite = crossed(&mut w, &format!("{name}: {value}\n"));
        let wanted = wanted.replace('H', "203.0.113.9");
        let found = invite.header(HeaderName::from_bytes(name.as_bytes()));
        assert_eq!(found, Some(wanted.as_str()), "{value}");
        w = trusted().begin();
    }
}

#[test]
fn rfc3326_every_reason_and_user_to_user_cross() {
    let mut w = World::new();
    let reasons = ["SIP;cause=480", "Q.850;cause=16;text=\"bye\""];
    let lines = reasons.map(|r| format!("Reason: {r}\n")).concat();
    let invite = crossed(&mut w, &format!("{lines}User-to-User: 56a390;encoding=hex\n"));
    assert_eq!(invite.lines(HeaderName::Reason).collect::<Vec<_>>(), reasons);
    assert_eq!(invite.header(HeaderName::UserToUser), Some("56a390;encoding=hex"));
    w.answer(Who::B, &invite, 486, "bobtag", &lines);
    w.expect(Who::B, "ACK");
    let busy = w.expect(Who::A, "486");
    assert_eq!(busy.lines(HeaderName::Reason).collect::<Vec<_>>(), reasons);
}

/// RFC 3261 §19.1.6 and RFC 3966 §5.1.1.
#[test]
fn a_tel_uri_goes_on_as_digits_with_their_context() {
    for (uri, wanted) in [
        ("tel:+4930555001", "sip:+4930555001@192.0.2.1:5060;user=phone"),
        ("tel:+49-30-555-001", "sip:+4930555001@192.0.2.1:5060;user=phone"),
        (
            "tel:+4930555001;npdi;rn=+4930999",
            "sip:+4930555001;npdi;rn=+4930999@192.0.2.1:5060;user=phone",
        ),
        (
            "tel:7001;phone-context=+4930555",
            "sip:7001;phone-context=+4930555@192.0.2.1:5060;user=phone",
        ),
        ("sip:+49(30)555@10.0.0.9;user=phone", "sip:+4930555@192.0.2.1:5060;user=phone"),
        ("sip:+4930@10.0.0.9;cause=302", "sip:+4930@192.0.2.1:5060;cause=302"),
        ("sip:john.doe@10.0.0.9", "sip:john.doe@192.0.2.1:5060"),
    ] {
        let mut w = World::new();
        let invite = invite_text(&mut w, &sdp(SDP_A))
            .replace("INVITE sip:+4930123@10.0.0.9", &format!("INVITE {uri}"))
            .replace("To: <sip:+4930123@10.0.0.9>", &format!("To: <{uri}>"))
            .replace("sip:+4989555@pbx.inside.example", "tel:+49-89-555;cpc=ordinary");
        w.says(Who::A, &invite);
        let invite = w.expect(Who::B, "INVITE");
        assert_eq!(invite.request_uri_str(), wanted);
        let to = format!("<{}>", wanted.replace(":5060", ""));
        assert_eq!(invite.header(HeaderName::To), Some(to.as_str()));
        let from = invite.from().unwrap();
        assert_eq!(from.uri_str, "sip:+4989555;cpc=ordinary@203.0.113.9;user=phone");
    }
}

/// RFC 5031: the URN is routed as it is. A trunk that accepts only SIP URIs gets a number by
/// translation.
#[test]
fn a_call_to_the_emergency_service_goes_on() {
    let sos = regex::Regex::new("^urn:service:sos.*").unwrap();
    for (translated, ruri, to) in [
        (false, "urn:service:sos.fire", "<urn:service:sos.fire>"),
        (true, "sip:112@192.0.2.1:5060", "<sip:112@192.0.2.1>"),
    ] {
        let mut settings = Settings::new();
        if translated {
            settings.one.translate_out = vec![Translation {
                fields: vec![Field::RequestUri],
                when: vec![],
                pattern: sos.clone(),
                replace: "112".into(),
            }];
        }
        let mut w = settings.begin();
        let geo = "Geolocation: <https://lis.example/loc?token=1>\nGeolocation-Routing: yes\n";
        let text = invite_text(&mut w, &format!("{geo}{}", sdp(SDP_A)))
            .replace("sip:+4930123@10.0.0.9", "urn:service:sos.fire");
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        assert_eq!(invite.request_uri_str(), ruri);
        assert_eq!(invite.header(HeaderName::To), Some(to));
        let place = invite.header(HeaderName::Geolocation);
        assert_eq!(place, Some("<https://lis.example/loc?token=1>"));
        assert_eq!(invite.header(HeaderName::GeolocationRouting), Some("yes"));
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.a_confirms();
        hang_up(&mut w, &UpCall { invite, ok });
    }
}

/// The ways to withhold a number, and the Privacy that a trusted trunk gets.
const WISHES: [(&str, &str); 7] = [
    ("Privacy: id\n", "id"),
    ("Privacy: user\n", "user"),
    ("Privacy: header;id;critical\n", "header;id;critical"),
    ("Remote-Party-ID: \"Alice\" <sip:+4989555@a>;party=calling;privacy=full\n", ""),
    ("From: anonymous\n", "id"),
    ("", ""),
    ("Privacy: none\n", "none"),
];

/// RFC 3323, RFC 3325: every combination of trusted and untrusted sides with every way
/// to withhold a number.
#[test]
fn a_withheld_number_never_shows() {
    let identifying = "P-Asserted-Identity: \"Alice\" <sip:+4989555@a>, <tel:+49-89-555>
P-Preferred-Identity: <sip:+4989555@a>
Diversion: \"Alice\" <sip:+4989555@a>;reason=no-answer
History-Info: <sip:+4989555@a>;index=1
Referred-By: <sip:+4989555@a>
Reply-To: <sip:+4989555@a>
Call-Info: <http://a/+4989555.jpg>;purpose=icon
";
    let named = ["P-Asserted-Identity", "Diversion", "History-Info", "Reply-To", "Call-Info"];
    for (wish, privacy) in WISHES {
        for (from, to, by_name) in [
            (true, true, false),
            (true, false, false),
            (false, true, false),
            (false, false, false),
            // Header policies that let identities through do not reveal a withheld number.
            (true, false, true),
            (false, false, true),
        ] {
            let mut settings = Settings::new();
            (settings.pbx.trusted, settings.one.trusted) = (from, to);
            if by_name {
                settings.pbx.headers.accept = named.map(Into::into).to_vec();
                settings.one.headers.pass = named.map(Into::into).to_vec();
            }
            let mut w = settings.begin();
            let anonymous = wish.starts_with("From");
            let wish = if anonymous { "" } else { wish };
            let mut invite = invite_text(&mut w, &format!("{identifying}{wish}{}", sdp(SDP_A)));
            if anonymous {
                invite = invite.replace(
                    "\"Alice\" <sip:+4989555@pbx.inside.example>",
                    "\"Anonymous\" <sip:anonymous@anonymous.invalid>",
                );
            }
            w.says(Who::A, &invite);
            let invite = w.expect(Who::B, "INVITE");
            let shown = text(&invite);
            let case = format!("{wish:?}, anonymous: {anonymous}, {from} to {to}\n{shown}");
            let withheld = !matches!(privacy, "" | "none") || wish.contains("privacy=full");
            if withheld && !to {
                assert!(!shown.contains("555") && !shown.contains("Alice"), "{case}");
                assert!(invite.header(HeaderName::From).unwrap().starts_with("\"Anonymous\" <"));
            } else if anonymous || (withheld && from) {
                assert!(invite.from().unwrap().uri_str.contains("anonymous"), "{case}");
            } else {
                assert_eq!(invite.from().unwrap().uri_str, "sip:+4989555@203.0.113.9", "{case}");
            }
            let asserted = invite.has(HeaderName::PAssertedIdentity);
            assert_eq!(asserted, (from && to) || (by_name && !withheld), "{case}");
            // A side that may see the number also learns that it is withheld.
            let wanted = match (to, privacy) {
                (true, "") if withheld => "id",
                (true, wanted) => wanted,
                (false, "none") => "none",
                (false, _) => "",
            };
            assert_eq!(invite.header(HeaderName::Privacy).unwrap_or(""), wanted, "{case}");
        }
    }
}

/// The callee may withhold its number too.
#[test]
fn rfc3325_a_response_asserts_nothing_to_an_untrusted_side() {
    for to in [true, false] {
        let mut settings = Settings::new();
        (settings.pbx.trusted, settings.one.trusted) = (to, true);
        let mut w = settings.begin();
        let invite = crossed(&mut w, "");
        let said = "P-Asserted-Identity: \"Bob\" <sip:+49777@b>\nPrivacy: id\n";
        w.answer(Who::B, &invite, 180, "bobtag", said);
        let ringing = w.expect(Who::A, "180");
        assert_eq!(ringing.has(HeaderName::PAssertedIdentity), to);
        assert_eq!(ringing.header(HeaderName::Privacy), to.then_some("id"));
        assert!(to || !text(&ringing).contains("49777"));
    }
}

const PLACE: &str = "<presence entity=\"pres:c@example.com\">12 Test Street</presence>\n";

fn with_place(disposition: &str) -> String {
    format!(
        "Content-Type: multipart/mixed;boundary=edge7\n\n--edge7\nContent-Type: application/sdp\n\n{SDP_A}\n\
         --edge7\nContent-Type: application/pidf+xml\nContent-ID: <here@example.com>\nX-Inside: secret\n\
         {disposition}\n{PLACE}\n--edge7--\n"
    )
}

fn has_place(message: &Message) -> bool {
    let text = text(message);
    assert!(!text.contains("secret") && !text.contains("edge7") && !text.contains("10.0.0.77"));
    assert!(text.contains("m=audio 3000"), "the SDP is ours:\n{text}");
    text.contains("Content-ID: <here@example.com>")
        && text.contains("12 Test Street</presence>\r\n")
}

/// RFC 6442 §3.2, RFC 5621.
#[test]
fn a_body_crosses_by_policy_or_with_the_header_that_refers_to_it() {
    let all = || Some(vec!["application/*".into()]);
    let geo = || vec!["Geolocation*".into()];
    for (caller, callee, headers, crosses) in [
        (None, None, false, false),
        (None, None, true, true),
        (all(), None, false, false),
        (all(), all(), false, true),
        (all(), Some(vec!["application/isup".into()]), false, false),
    ] {
        let mut settings = Settings::new();
        (settings.pbx.bodies, settings.one.bodies) = (caller.clone(), callee.clone());
        if headers {
            (settings.pbx.headers.accept, settings.one.headers.pass) = (geo(), geo());
        }
        let mut w = settings.begin();
        w.a_invites(&format!("Geolocation: <cid:here@example.com>\n{}", with_place("")));
        let invite = w.expect(Who::B, "INVITE");
        assert_eq!(has_place(&invite), crosses, "{caller:?} {callee:?} {headers}");
        assert_eq!(invite.has(HeaderName::Geolocation), headers);
    }
    let mut w = trusted().begin();
    w.a_invites(&with_place(""));
    assert!(has_place(&w.expect(Who::B, "INVITE")));
}

#[test]
fn rfc3261_8_2_3_a_body_that_must_be_understood_and_cannot_cross_is_415() {
    for (handling, refused) in [("required", true), ("optional", false)] {
        let mut w = World::new();
        let said = format!("Content-Disposition: signal;handling={handling}\n");
        w.a_invites(&with_place(&said));
        if refused {
            let answer = w.expect(Who::A, "415");
            assert_eq!(answer.header(HeaderName::Accept), Some("application/sdp"));
        } else {
            assert!(!has_place(&w.expect(Who::B, "INVITE")));
        }
    }
}

#[test]
fn rfc3204_isup_crosses_in_both_directions() {
    let isup = |body: &str| {
        format!(
            "Content-Type: multipart/mixed;boundary=b\n\n--b\nContent-Type: application/sdp\n\n{body}\n--b\n\
             Content-Type: application/isup;version=itu-t92+\nContent-Disposition: signal;handling=optional\n\n\
             isup-{}\n--b--\n",
            body.len()
        )
    };
    let mut w = trusted().begin();
    let invite = w.a_calls(&isup(SDP_A));
    let crossed = format!(
        "Content-Type: application/isup;version=itu-t92+\r\n\
         Content-Disposition: signal;handling=optional\r\n\r\nisup-{}\r\n",
        SDP_A.len()
    );
    assert!(text(&invite).contains(&crossed), "{}", text(&invite));
    // Here ISUP is the whole body.
    let alone =
        "Content-Type: application/isup\nContent-Disposition: signal;handling=optional\n\nACM";
    w.answer(Who::B, &invite, 180, "bobtag", alone);
    let ringing = w.expect(Who::A, "180");
    assert_eq!(ringing.body(), b"ACM");
    assert_eq!(ringing.header(HeaderName::ContentType), Some("application/isup"));
    w.answer(Who::B, &invite, 200, "bobtag", &isup(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(
        text(&ok).contains(&format!("isup-{}\r\n", SDP_B.len())) && text(&ok).contains("m=audio")
    );
}

#[test]
fn allow_says_what_the_other_side_can_do() {
    for (said, wanted) in [
        (
            "",
            "INVITE, ACK, CANCEL, BYE, OPTIONS, PRACK, UPDATE, INFO, MESSAGE, REFER, NOTIFY, SUBSCRIBE, PUBLISH",
        ),
        ("Allow: INVITE, ACK, BYE, INFO\n", "INVITE, ACK, CANCEL, BYE, OPTIONS, PRACK, INFO"),
        (
            "Allow: INVITE, UPDATE\nAllow: REFER\n",
            "INVITE, ACK, CANCEL, BYE, OPTIONS, PRACK, UPDATE, REFER",
        ),
    ] {
        let mut w = World::new();
        let invite = crossed(&mut w, said);
        let allow: Vec<&str> = invite.values(HeaderName::Allow).collect();
        assert_eq!(allow, wanted.split(", ").collect::<Vec<_>>());
    }
}

/// RFC 7852, RFC 8147: the data that a car sends to the emergency service.
#[test]
fn the_data_of_an_emergency_crosses_with_its_reference() {
    let body = format!(
        "Call-Info: <cid:1@car>;purpose=EmergencyCallData.eCall.MSD, <http://pbx/icon>;purpose=icon\n\
         Content-Type: multipart/mixed;boundary=b\n\n--b\nContent-Type: application/sdp\n\n{SDP_A}\n--b\n\
         Content-Type: application/EmergencyCallData.eCall.MSD\nContent-ID: <1@car>\n\nmsd-data\n--b--\n"
    );
    for emergency in [true, false] {
        let mut w = World::new();
        let mut text = invite_text(&mut w, &body);
        if emergency {
            text = text.replace("sip:+4930123@10.0.0.9", "urn:service:sos.ecall.automatic");
        }
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        let data = "<cid:1@car>;purpose=EmergencyCallData.eCall.MSD";
        assert_eq!(invite.header(HeaderName::CallInfo), emergency.then_some(data));
        assert_eq!(super::crossing::text(&invite).contains("msd-data"), emergency);
    }
}

#[test]
fn an_emergency_call_takes_its_location_along() {
    let mut settings = Settings::new();
    settings.admission.emergency = vec!["112".into()];
    let mut w = settings.begin();
    let required = "Content-Disposition: render;handling=required\n";
    let place = format!("Geolocation: <cid:here@example.com>\n{}", with_place(required));
    let text = invite_text(&mut w, &place).replace("sip:+4930123@10.0.0.9", "tel:1-1-2");
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    assert!(has_place(&invite));
    assert_eq!(invite.header(HeaderName::Geolocation), Some("<cid:here@example.com>"));
}

#[test]
fn the_far_sides_product_stands_for_ours_by_policy() {
    let mut settings = Settings::new();
    settings.pbx.headers.accept = vec!["user-agent".into()];
    settings.one.headers.pass = vec!["User-Agent".into()];
    settings.one.headers.set = vec![("Subject".into(), "ours".into())];
    let mut w = settings.begin();
    let invite = crossed(&mut w, "");
    assert_eq!(invite.header(HeaderName::UserAgent), Some("SecretPBX/1.0"));
    // A header that may occur only once is replaced.
    assert_eq!(invite.lines(HeaderName::Subject).collect::<Vec<_>>(), ["ours"]);
}

/// RFC 3326, RFC 7433, RFC 3204 §4: the reason for the end of a call, and other data in
/// the BYE or CANCEL.
#[test]
fn what_a_bye_or_cancel_says_reaches_the_other_side() {
    let reasons = ["SIP;cause=200;text=\"done\"", "Q.850;cause=16"];
    let said = format!(
        "Reason: {}\nReason: {}\nUser-to-User: 56a390;encoding=hex\nX-Case: 7\nX-Other: secret\n",
        reasons[0], reasons[1]
    );
    let settings = || {
        let mut settings = trusted();
        settings.pbx.headers.accept = vec!["X-*".into()];
        settings.one.headers.pass = vec!["X-Case".into()];
        settings
    };
    let check = |ended: &Message| {
        assert_eq!(ended.values(HeaderName::Reason).collect::<Vec<_>>(), reasons);
        assert_eq!(ended.header(HeaderName::UserToUser), Some("56a390;encoding=hex"));
        assert_eq!((ended.other("X-Case"), ended.other("X-Other")), (Some("7"), None));
    };
    let mut w = settings().begin();
    let call = set_up(&mut w, "", "");
    let rel = "Content-Type: application/isup;version=itu-t92+\n\nREL";
    w.a_sends(&call.ok, "BYE", 102, &format!("{said}{rel}"));
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    check(&bye);
    assert_eq!(bye.body(), b"REL");
    w.answer(Who::B, &bye, 200, "", "");
    w.assert_clean();

    let mut w = settings().begin();
    let text = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    let head = text.split("Contact:").next().unwrap().replace("INVITE", "CANCEL");
    w.says(Who::A, &format!("{head}{said}"));
    check(&w.expect(Who::B, "CANCEL"));
}

#[test]
fn info_carries_what_phones_say_and_by_policy_what_networks_do() {
    for (trusted_sides, kind, crosses) in [
        (false, "application/dtmf-relay", true),
        (false, "application/isup", false),
        (true, "application/isup", true),
    ] {
        let mut settings = Settings::new();
        (settings.pbx.trusted, settings.one.trusted) = (trusted_sides, trusted_sides);
        let mut w = settings.begin();
        let call = set_up(&mut w, "", "");
        let body = format!("Content-Type: {kind}\n\nSignal=5");
        w.a_sends(&call.ok, "INFO", 102, &body);
        if crosses {
            let info = w.expect(Who::B, "INFO");
            assert_eq!(
                (info.header(HeaderName::ContentType), info.body()),
                (Some(kind), &b"Signal=5"[..])
            );
        } else {
            w.expect(Who::A, "415");
            w.nothing(Who::B);
        }
    }
}
