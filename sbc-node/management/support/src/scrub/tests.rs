//! Tests of the scrubber: the data that must go, and the data that must stay.

use bytes::Bytes;
use proptest::prelude::*;
use serde_json::json;

use super::secrets::pattern;
use super::*;

pub(crate) fn scrubber() -> Scrubber {
    Scrubber::new(Secrets::default(), Some(Pseudonyms::new(&[7; 32])))
}

/// Writes each pseudonym as its kind in capitals.
pub(crate) fn masked(text: &str) -> String {
    let pseudonym = pattern(r"(user|name|number|id)-[b-v]{12}");
    pseudonym.replace_all(text, |found: &regex::Captures<'_>| found[1].to_uppercase()).into_owned()
}

#[test]
fn all_notations_of_a_number_have_one_pseudonym_behind_their_prefix() {
    let mut scrubber = scrubber();
    for (international, notations) in [
        (
            "+4930555100",
            &[
                ("004930555100", "0049-"),
                ("0114930555100", "01149-"),
                ("4930555100", "49-"),
                ("030555100", "0-"),
                ("30555100", ""),
                ("+49 (0)30 555-100", "+49-"),
                ("030/555 100", "0-"),
                ("%2B4930555100", "+49-"),
            ][..],
        ),
        ("+12125550100", &[("(212) 555-0100", ""), ("212.555.0100", ""), ("1-212-555-0100", "1-")]),
        ("+390612345678", &[("0612345678", "0-")]),
        ("+33123456789", &[("01.23.45.67.89", "0-"), ("01 23 45 67 89", "0-")]),
    ] {
        let pseudonym = scrubber.party(international);
        let (_, letters) = pseudonym.split_once('-').unwrap();
        for (written, prefix) in notations {
            assert_eq!(scrubber.party(written), format!("{prefix}{letters}"), "{written}");
            assert_eq!(scrubber.text(&format!("to {written}.")), format!("to {prefix}{letters}."));
        }
    }
    assert_ne!(scrubber.party("+4930555100"), scrubber.party("+4930555101"));
}

#[test]
fn a_pseudonym_depends_on_the_key() {
    let mut other = Scrubber::new(Secrets::default(), Some(Pseudonyms::new(&[8; 32])));
    for party in ["+4930555100", "quirin", "101"] {
        assert_eq!(scrubber().party(party), scrubber().party(party));
        assert_ne!(scrubber().party(party), other.party(party));
    }
}

#[test]
fn technical_data_stays_although_users_have_the_same_digits() {
    let mut scrubber = scrubber();
    for extension in ["101", "168", "200", "486", "2027", "5060"] {
        scrubber.party(extension);
    }
    for text in [
        "192.168.1.101:5060 and 10.200.0.0/16 and [2001:db8::101]:5060 and 2001:db8::200",
        "sip:pbx.example.com:5060;transport=tcp",
        "2027-01-08T13:47:30.123456Z 11:52:54.151 20270108T134730",
        "sbc-node 0.3.0, kernel 6.1.101, load 0.123456789",
        "answered 486 Busy Here, status 200, 101 calls, 123456789 bytes at index 1234567",
        "ports 20000-24999 of call d5d5c6714d313178 in /etc/sbc/sbc.toml:101",
        "sip:112@example.com sip:*72@example.com sip:anonymous@anonymous.invalid",
        "control token: changed",
        "https://<secret>@crm.example:8443/who?number={1}&key=<secret>",
    ] {
        assert_eq!(scrubber.text(text), text);
    }
}

#[test]
fn numbers_and_names_are_found_in_sentences() {
    let mut scrubber = scrubber();
    scrubber.party("101");
    scrubber.party("j%C3%BCrgen.k@example.com");
    scrubber.field("from_name", "Quirin Müller-Lang");
    for (text, expected) in [
        ("101 calls 089123456", "USER calls 0-NUMBER"),
        ("Jürgen.K is busy", "USER is busy"),
        ("Mr Müller and quirin müller-lang", "Mr NAME and NAME"),
        ("\"Xaver Y\" <sip:xaver@example.com>", "\"NAME\" <sip:USER@example.com>"),
        ("by Yvonne Zett <tel:+4930555100;npdi>", "by NAME <tel:+49-NUMBER;npdi>"),
        ("sip:sip:+4930555100;rn=+4940555@h", "sip:sip:+49-NUMBER;rn=+49-NUMBER@h"),
        ("sip%3Awanda%40example.com", "sip:USER@example.com"),
        ("user=viktor forward=7 user \"ulla\"", "user=USER forward=USER user \"USER\""),
        ("^\\+4930555100(\\d)$ x4930555100y", "^\\+49-NUMBER(\\d)$ x49-NUMBERy"),
        ("abc4930555100def0", "ID"),
        ("^\\+4930(555100|555200)$", "^\\+49-NUMBER(<hidden>|NUMBER)$"),
        ("busy (030 555100)", "busy (0-NUMBER)"),
        ("sip:*21*030555100%23@h", "sip:*21*0-NUMBER#@h"),
    ] {
        assert_eq!(masked(&scrubber.text(text)), expected);
    }
}

#[test]
fn the_ids_of_calls_and_the_names_of_nodes_stay_but_not_the_subject_of_an_alarm() {
    let mut scrubber = scrubber();
    scrubber.learn_node("sbc2");
    let kept = json!({ "id": "1234567890123456", "to": "sbc2", "account": "node sbc2" });
    assert_eq!(scrubber.json("", &kept), kept);
    assert_eq!(masked(&scrubber.field("id", "fraud/+4930555100")), "fraud/+49-NUMBER");
}

#[test]
fn a_sentence_in_a_technical_field_is_scrubbed() {
    assert_eq!(
        masked(&scrubber().field("status", "no route to 030555100")),
        "no route to 0-NUMBER"
    );
}

#[test]
fn credentials_go_also_if_personal_data_stays() {
    let mut secrets = Secrets::default();
    secrets.learn("known-MARK");
    let mut scrubber = Scrubber::new(secrets, None);
    for text in [
        "it is known-MARK.",
        "GET https://u:MARK@h/a?b=MARK#MARK failed",
        "https://chat.example/hooks/T0/0123456789MARK",
        "host=db password=MARK",
        "{\"api_key\": \"a MARK\"}",
        "Token: MARK",
        "sent Bearer abcdMARK",
        "sip:u:MARK@h;pn-prid=MARK",
        "Digest response=\"MARK\"",
        "key inline:abcdMARK|2^20",
        "eyJhbGciOiJF.MARK.MARK",
        "-----BEGIN EC PRIVATE KEY-----\nMARK\n-----END EC PRIVATE KEY-----",
        "unknown setting \"MARK\"; known here: name",
        "users-file: line 2: \"a\"MARK\" is not KEY=VALUE",
    ] {
        assert!(!scrubber.text(text).contains("MARK"), "{}", scrubber.text(text));
    }
    let fields = json!({ "user": "quirin", "auth_token": "MARK" });
    assert_eq!(scrubber.json("", &fields), json!({ "user": "quirin", "auth_token": SECRET }));
}

#[test]
fn a_message_keeps_its_protocol_and_loses_its_people() {
    let (written, expected): (Vec<_>, Vec<_>) = [
        (
            "INVITE sip:+4930555100@192.0.2.1;user=phone SIP/2.0",
            "INVITE sip:+49-NUMBER@192.0.2.1;user=phone SIP/2.0",
        ),
        (
            "Via: SIP/2.0/UDP 192.0.2.2:5060;rport=5060;branch=z9hG4bKq",
            "Via: SIP/2.0/UDP 192.0.2.2:5060;rport=5060;branch=z9hG4bK-ID",
        ),
        ("f: \"Q <\\\"x\\\">, Z\"\r\n <sip:q@h>;tag=1", "f: \"NAME\" <sip:USER@h>;tag=ID"),
        ("To: quirin z <sip:7@h>", "To: \"NAME\" <sip:USER@h>"),
        (
            "Diversion: <tel:030555100>;reason=busy, sip:x@h",
            "Diversion: <tel:0-NUMBER>;reason=busy, sip:USER@h",
        ),
        (
            "Contact: <sip:q@h;line=x>;+sip.instance=\"<urn:imei:1>\"",
            "Contact: <sip:USER@h;line=ID>;+sip.instance=ID",
        ),
        ("Call-ID: 030555100@h", "Call-ID: ID"),
        ("CSeq: 1234567 INVITE", "CSeq: 1234567 INVITE"),
        (
            "Authorization: Digest username=\"q\", realm=\"h\", response=\"ab\"",
            "Authorization: Digest username=\"USER\", realm=\"h\", response=\"xx\"",
        ),
        ("User-Agent: Desk 1.2 001565aabbcc", "User-Agent: Desk 1.2 ID"),
        ("Server: Desk (00:15:65:AA:BB:CC)", "Server: Desk (ID)"),
        ("c: application/sdp", "c: application/sdp"),
        (
            "Content-Disposition: render;handling=optional;filename=\"Xaver.pdf\"",
            "Content-Disposition: render;handling=optional;filename=ID",
        ),
        ("Subject: Xaver", "Subject: <hidden>"),
        ("", ""),
        ("--part\r\nDear Xaver", "<hidden>"),
        ("v=0", "v=0"),
        (
            "o=xaver 3912345678 3912345679 IN IP4 192.0.2.2",
            "o=USER 3912345678 3912345679 IN IP4 192.0.2.2",
        ),
        ("s=Xaver", "s=<hidden>"),
        ("m=audio 20000 RTP/SAVP 8 101", "m=audio 20000 RTP/SAVP 8 101"),
        (
            "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:abc",
            "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:xxx",
        ),
        ("a=ssrc:1 cname:xaver", "a=ssrc:<hidden>"),
    ]
    .into_iter()
    .unzip();
    let shown = scrubber().sip(&Bytes::from(written.join("\r\n")));
    assert_eq!(masked(&shown).lines().collect::<Vec<_>>(), expected);
}

proptest! {
    #[test]
    fn no_text_around_a_number_keeps_it_or_panics(
        pieces in prop::collection::vec(
            prop::sample::select(&[
                "sip:", "tel:", "<", ">", "\"", "\\", "@", ";", "=", ":", "%", "%40", " ", "+", "0", "ü", "İ",
                "Ab ", "user=", "\r\n", "From: ", "v=0\r\n", "o=", "<secret>", " calls", "4930555100", ".",
            ][..]),
            0..14,
        ),
        cut in 0_usize..14,
    ) {
        let (before, after) = pieces.split_at(cut.min(pieces.len()));
        let text = format!("{} +4940777123 {}", before.concat(), after.concat());
        let mut scrubber = scrubber();
        let message = Bytes::from(format!("SIP/2.0 200 OK\r\nTo: {text}"));
        scrubber.sip(&message);
        for shown in [scrubber.text(&text), scrubber.party(&text)] {
            prop_assert!(!shown.contains("40777123"), "{shown}");
        }
    }
}
