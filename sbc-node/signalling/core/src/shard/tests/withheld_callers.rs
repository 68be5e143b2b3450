//! A withheld number stays in the trust domain, in signatures and in CDRs, also through a transfer (RFC 3325).

use super::basic::*;
use super::signatures::{identities, signing};
use super::world::*;
use crate::contract::{AdoptMode, Cdr, Control, Input, ReplicatedCall, ShardCore};
use crate::fixtures;
use crate::media::Side;
use crate::routing::{RouteMatch, RouteTarget, Transfers};
use crate::sip::{HeaderName, Message};

const OWN_FROM: &str = "\"Alice\" <sip:+4989555@pbx.inside.example>";
const ANONYMOUS: &str = "\"Anonymous\" <sip:anonymous@anonymous.invalid>";
const ASSERTED: &str = "P-Asserted-Identity: <sip:+4989555@pbx.inside.example>\nPrivacy: id\n";
/// The From and the further headers with which callers withhold +4989555.
const WITHHELD: [(&str, &str); 3] = [
    (OWN_FROM, "Privacy: id\n"),
    (ANONYMOUS, ASSERTED),
    (ANONYMOUS, "P-Asserted-Identity: <tel:+4989555>\n"),
];

fn settings(is_target_trusted: bool) -> Settings {
    let mut settings = signing();
    settings.one.transfers = Transfers::CarryOut;
    settings.one.trusted = is_target_trusted;
    // The usual routes would lead a transfer by B to the trunk of A.
    let from_b = RouteMatch { realms: vec!["public".into()], ..RouteMatch::default() };
    settings.routes.push(fixtures::route("back", from_b, RouteTarget::To("one".into())));
    settings
}

/// A calls B, and B answers. Returns the INVITE that B has received.
fn call(w: &mut World, from: &str, headers: &str) -> Message {
    let text = invite_text(w, &format!("{headers}{}", sdp(SDP_A)));
    w.says(Who::A, &text.replace(OWN_FROM, from));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.forget(Who::B);
    let ok = w.all(Who::A).pop().unwrap();
    a_acks(w, &ok);
    w.forget(Who::B);
    invite
}

/// B transfers A by a REFER. Returns the INVITE to the target, which is on the trunk of B.
fn refer(w: &mut World, invite: &Message) -> Message {
    w.b_sends(invite, "bobtag", "REFER", 1, "Refer-To: <sip:+4940777@203.0.113.9>\n");
    let is_invite = |message: &Message| message.as_bytes().starts_with(b"INVITE");
    w.all(Who::B).into_iter().find(is_invite).unwrap()
}

/// An application connects A with another number. Returns the INVITE for that.
fn connect(w: &mut World, _: &Message) -> Message {
    let call = w.core.calls().next().unwrap().id;
    w.control(call, &Control::Connect { stays: Side::A, to: "+4940777".into() }).unwrap();
    w.expect(Who::B, "INVITE sip:+4940777@")
}

/// The world of a call, and that of a node which has taken it over.
fn before_and_after_takeover(first: World, settings: Settings) -> [World; 2] {
    // The answer is too old for its 2xx to be repeated.
    let record = ReplicatedCall { answered_ms: 0, ..first.records.last().unwrap().clone() };
    let mut next = Settings { seed: 2, ..settings }.begin();
    next.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    [first, next]
}

fn asserted(cdr: &Cdr) -> Option<&str> {
    cdr.billing.identity.as_ref()?.asserted.as_deref()
}

#[test]
fn a_trusted_target_of_a_transfer_gets_the_number_asserted_and_signed() {
    for (from, headers) in WITHHELD {
        for transfer in [refer, connect] {
            let mut first = settings(true).begin();
            let invite = call(&mut first, from, headers);
            for mut w in before_and_after_takeover(first, settings(true)) {
                let sent = transfer(&mut w, &invite);
                assert_eq!(sent.from().unwrap().uri_str, "sip:anonymous@anonymous.invalid");
                assert_eq!(sent.header(HeaderName::Privacy), Some("id"));
                assert!(sent.header(HeaderName::PAssertedIdentity).unwrap().contains("+4989555"));
                assert!(identities(&sent)[0].ends_with(" 4989555 4940777"), "{headers}");
            }
        }
    }
}

#[test]
fn an_untrusted_target_of_a_transfer_does_not_learn_the_number() {
    for (from, headers) in WITHHELD {
        for transfer in [refer, connect] {
            let mut w = settings(false).begin();
            let invite = call(&mut w, from, headers);
            let sent = transfer(&mut w, &invite);
            let text = String::from_utf8_lossy(sent.as_bytes());
            assert!(!text.contains("4989555") && !text.contains("Alice"), "{text}");
        }
    }
}

#[test]
fn rfc3325_5_a_transfer_does_not_assert_what_an_untrusted_caller_has_claimed() {
    let mut settings = settings(true);
    settings.pbx.trusted = false;
    let mut w = settings.begin();
    let invite = call(&mut w, ANONYMOUS, ASSERTED);
    let sent = refer(&mut w, &invite);
    assert!(!String::from_utf8_lossy(sent.as_bytes()).contains("4989555"));
}

#[test]
fn the_cdr_has_a_number_that_only_a_trusted_trunk_asserts() {
    let number = Some("sip:+4989555@pbx.inside.example");
    for (from, is_trusted, recorded) in
        [(ANONYMOUS, true, number), (ANONYMOUS, false, None), (OWN_FROM, true, None)]
    {
        let mut settings = settings(true);
        settings.pbx.trusted = is_trusted;
        let mut w = settings.begin();
        let invite = call(&mut w, from, ASSERTED);
        let sent = refer(&mut w, &invite);
        w.answer(Who::B, &sent, 486, "caroltag", "");
        w.b_sends(&invite, "bobtag", "BYE", 2, "");
        w.ms(40_000);
        assert_eq!(w.cdrs.iter().map(asserted).collect::<Vec<_>>(), [recorded; 2]);
    }
}
