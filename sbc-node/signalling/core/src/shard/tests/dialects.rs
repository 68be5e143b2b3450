//! The keys of a trunk's dialect, and the translation of numbers in all headers.

use super::basic::*;
use super::world::*;
use crate::contract::Control;
use crate::media::Side;
use crate::routing::{
    CallerHeader, DialledHeader, Diversions, Field, OwnUser, RegisterConfig, Translation,
    TrunkConfig,
};
use crate::sip::{HeaderName, Message};

/// A world in which B is on a trunk with these changes.
fn with_carrier(change: impl FnOnce(&mut TrunkConfig)) -> World {
    let mut settings = Settings::new();
    settings.pbx.trusted = true;
    change(&mut settings.one);
    settings.begin()
}

fn line(message: &Message, name: HeaderName) -> String {
    let value = message.lines(name).collect::<Vec<_>>().join(", ");
    value.split(";tag=").next().unwrap().to_owned()
}

/// B calls, with these headers besides the usual ones.
fn b_calls(w: &mut World, uri: &str, headers: &str) {
    let branch = w.branch();
    let invite = format!(
        "INVITE {uri} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1:5060;branch={branch}\n\
         From: <sip:+4940777@carrier.example>;tag=b\nCall-ID: {branch}\nCSeq: 1 INVITE\n\
         Contact: <sip:192.0.2.1>\n{headers}{}",
        sdp(SDP_B)
    );
    w.says(Who::B, &invite);
}

#[test]
fn rfc4904_every_contact_of_a_call_has_the_trunk_group() {
    let mut w = with_carrier(|trunk| {
        trunk.dialect.trunk_group = Some(";tgrp=tg1;trunk-context=a.example".into());
        trunk.dialect.contact_host = Some("sbc.example".into());
    });
    let contact = "<sip:+4989555;tgrp=tg1;trunk-context=a.example@sbc.example:5060;user=phone>";
    let call = set_up(&mut w, "", "");
    assert_eq!(line(&call.invite, HeaderName::Contact), contact);
    assert_eq!(line(&call.ok, HeaderName::Contact), "<sip:10.0.0.9:5060>");
    w.b_sends(&call.invite, "bobtag", "UPDATE", 1, "");
    assert_eq!(line(&w.expect(Who::B, "200"), HeaderName::Contact), contact);
}

#[test]
fn a_call_has_the_account_with_its_number_or_else_the_first() {
    for (second, user) in [("4989555", "4989555"), ("other", "first")] {
        let mut w = with_carrier(|trunk| {
            let accounts = ["first", second].map(|user| format!("{user}@carrier.example"));
            trunk.register = accounts.iter().map(|aor| RegisterConfig::new(aor)).collect();
            trunk.dialect.from_user = Some(OwnUser::Account);
        });
        let invite = w.a_calls(&sdp(SDP_A));
        assert_eq!(line(&invite, HeaderName::Contact), format!("<sip:{user}@203.0.113.9:5060>"));
        assert_eq!(line(&invite, HeaderName::From), format!("\"Alice\" <sip:{user}@203.0.113.9>"));
    }
}

#[test]
fn with_the_account_in_from_only_a_trusted_trunk_gets_a_withheld_number() {
    for (privacy, is_trusted, name, caller) in [
        ("", false, "Alice", "\"Alice\" <sip:+4989555@203.0.113.9>"),
        ("Privacy: id\n", false, "Anonymous", ""),
        ("Privacy: id\n", true, "Anonymous", "<sip:+4989555@203.0.113.9>"),
    ] {
        let mut w = with_carrier(|trunk| {
            trunk.trusted = is_trusted;
            trunk.dialect.from_user = Some(OwnUser::Text("acme".into()));
            trunk.dialect.caller_in = CallerHeader::PPreferredIdentity;
        });
        let invite = w.a_calls(&format!("{privacy}{}", sdp(SDP_A)));
        assert_eq!(line(&invite, HeaderName::From), format!("\"{name}\" <sip:acme@203.0.113.9>"));
        assert_eq!(line(&invite, HeaderName::PPreferredIdentity), caller);
        assert_eq!(invite.header(HeaderName::Privacy).is_some(), !privacy.is_empty());
    }
}

#[test]
fn rfc3261_19_1_1_user_phone_is_added_to_numbers_or_removed() {
    for (is_wanted, written) in [(true, ""), (true, ";user=phone"), (false, ";user=phone")] {
        let mut w = with_carrier(|trunk| {
            trunk.trusted = true;
            trunk.dialect.user_phone = Some(is_wanted);
        });
        let headers = format!(
            "P-Asserted-Identity: <sip:+4989555@h{written}>\nDiversion: <sip:desk@h>\n{}",
            sdp(SDP_A)
        );
        let text = invite_text(&mut w, &headers)
            .replace("123@10.0.0.9", &format!("123@10.0.0.9{written}"))
            .replace("inside.example", &format!("inside.example{written}"));
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        let head = String::from_utf8_lossy(invite.as_bytes()).into_owned();
        assert_eq!(head.matches("user=phone").count(), if is_wanted { 4 } else { 0 }, "{head}");
    }
}

#[test]
fn the_dialled_number_is_read_from_the_header_that_the_trunk_names() {
    let headers = "To: <sip:+49301@h>\nP-Called-Party-ID: <tel:+49-302>\n";
    for (place, number) in [
        (DialledHeader::Ruri, "acme"),
        (DialledHeader::To, "+49301"),
        (DialledHeader::PCalledPartyId, "+49302"),
        (DialledHeader::PPreferredIdentity, "acme"),
    ] {
        let mut w = with_carrier(|trunk| trunk.dialect.dialled_in = place);
        b_calls(&mut w, "sip:acme@203.0.113.9", headers);
        w.expect(Who::A, &format!("INVITE sip:{number}@"));
    }
}

#[test]
fn a_call_to_the_contact_host_of_a_trunk_with_the_same_peers_is_that_trunks() {
    for (peer_of_two, host) in [("192.0.2.1", "two.example"), ("192.0.2.2", "203.0.113.9")] {
        let mut settings = Settings::new();
        settings.two.peers = vec![peer(peer_of_two)];
        settings.two.outbound_only = true;
        settings.two.dialect.contact_host = Some("two.example".into());
        let mut w = settings.begin();
        b_calls(&mut w, "sip:100@TWO.example", "To: <sip:100@two.example>\n");
        let invite = w.expect(Who::A, "INVITE");
        w.answer(Who::A, &invite, 180, "a", "");
        assert_eq!(
            line(&w.expect(Who::B, "180"), HeaderName::Contact),
            format!("<sip:{host}:5060>")
        );
    }
}

#[test]
fn numbers_are_translated_in_every_header_that_a_rule_covers() {
    let rule = |fields: &[Field], pattern: &str, replace: &str| {
        let pattern = regex::Regex::new(pattern).unwrap();
        vec![Translation {
            fields: fields.to_vec(),
            when: vec![],
            pattern,
            replace: replace.into(),
        }]
    };
    let named = &[Field::Pai, Field::ReferTo][..];
    for (fields, diverting, referred) in [(&[][..], "0049", "+49"), (named, "+49", "0049")] {
        let mut settings = Settings::new();
        settings.pbx.trusted = true;
        let all = [Field::ALL, &[Field::Diversion, Field::ReferTo]].concat();
        settings.pbx.translate_in = rule(&all, "^0", "+49");
        settings.one.trusted = true;
        settings.one.diversions = Diversions::Both;
        settings.one.translate_out = rule(fields, r"^\+", "00");
        let mut w = settings.begin();
        let headers = "P-Asserted-Identity: <sip:0891@h>, <tel:0891>\nP-Preferred-Identity: <sip:0892@h>\n\
            Remote-Party-ID: <sip:0893@h>;party=calling\nDiversion: <sip:0894@h>;reason=unknown\n\
            History-Info: <sip:0895@h>;index=1\n";
        let call = set_up(&mut w, headers, "");
        w.a_sends(&call.ok, "REFER", 102, "Refer-To: <sip:0896@h>\nReferred-By: <sip:0897@h>\n");
        let refer = w.expect(Who::B, "REFER");
        let text = [&call.invite, &refer].map(|it| String::from_utf8_lossy(it.as_bytes())).concat();
        for number in ["<sip:0049891@", "<tel:0049891>", ":0049892@", ":0049893@"] {
            assert!(text.contains(number), "{number}: {text}");
        }
        assert!(text.contains(&format!(":{referred}896@")), "{text}");
        for number in ["894", "895", "897"] {
            assert!(text.contains(&format!(":{diverting}{number}@")), "{number}: {text}");
        }
    }
}

#[test]
fn a_number_in_refer_to_is_marked_as_its_trunk_wants() {
    for (user_phone, target, passed) in [
        (Some(true), "+4940777@h", "+4940777@203.0.113.9;user=phone"),
        (Some(true), "desk@h", "desk@203.0.113.9"),
        (Some(false), "+4940777@h;user=phone", "+4940777@203.0.113.9"),
        (None, "+4940777@h;user=phone", "+4940777@203.0.113.9;user=phone"),
    ] {
        let mut w = with_carrier(|trunk| trunk.dialect.user_phone = user_phone);
        let call = set_up(&mut w, "", "");
        w.a_sends(&call.ok, "REFER", 102, &format!("Refer-To: <sip:{target}>\n"));
        let refer = w.expect(Who::B, "REFER");
        assert_eq!(line(&refer, HeaderName::ReferTo), format!("<sip:{passed}>"));
    }
}

#[test]
fn an_application_holds_a_peer_that_takes_no_reinvite_at_the_relay() {
    let mut w = with_carrier(|trunk| trunk.takes_reinvites = false);
    let set = set_up(&mut w, "", "");
    let call = super::audio::call_id(&w);
    for (control, way) in [(Control::Hold, "a=inactive\n"), (Control::Resume, "a=sendrecv\n")] {
        w.control(call, &control).unwrap();
        let invite = w.expect(Who::A, "INVITE");
        w.answer(Who::A, &invite, 200, "", &sdp(&format!("{SDP_A}{way}")));
        w.expect(Who::A, "ACK");
        w.ms(1_000);
        w.nothing(Who::B);
        if control == Control::Hold {
            w.b_sends(&set.invite, "bobtag", "INVITE", 7, &sdp(&format!("{SDP_B}a=sendrecv\n")));
            let ok = w.expect(Who::B, "200");
            assert!(!String::from_utf8_lossy(ok.body()).contains("only"));
            w.b_sends(&set.invite, "bobtag", "ACK", 7, "");
            w.nothing(Who::A);
        }
        let is_heard = w.anchor.side(0, Side::B).remote.unwrap().sends;
        assert_eq!(is_heard, control == Control::Resume);
    }
}
