//! Tests of REFER, Replaces, NOTIFY, challenges, identities and requests outside dialogs.

use sbc_base::secret::Secret;

use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::contract::{Input, ResolveError, ShardCore};
use crate::net::{Target, Transport};
use crate::routing::{Credential, HeaderPolicy, Peer, Transfers};
use crate::sip::{HeaderName, Repeat, percent_decode};

#[test]
fn refer_crosses_with_our_host_and_notify_comes_back() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok,
        "REFER",
        102,
        "Refer-To: <sip:+4940777@pbx.inside.example;transport=tcp>\nReferred-By: <sip:alice@inside.example>\n",
    );
    let refer = w.expect(Who::B, "REFER");
    assert_eq!(refer.header(HeaderName::ReferTo), Some("<sip:+4940777@203.0.113.9>"));
    assert_eq!(refer.header(HeaderName::ReferredBy), Some("<sip:alice@203.0.113.9>"));
    w.answer(Who::B, &refer, 202, "", "");
    w.expect(Who::A, "202");
    let seq = refer.cseq().unwrap().number;
    w.b_sends(&call.invite,
        "bobtag",
        "NOTIFY",
        1,
        &format!(
            "Event: refer;id={seq}\nSubscription-State: active;expires=60\nContent-Type: message/sipfrag\n\nSIP/2.0 180 Ringing\nServer: secret\n"
        ),
    );
    let notify = w.expect(Who::A, "NOTIFY");
    assert_eq!(notify.header(HeaderName::Event), Some("refer;id=102"));
    assert_eq!(notify.header(HeaderName::SubscriptionState), Some("active;expires=60"));
    assert_eq!(notify.body(), b"SIP/2.0 180 Ringing\r\n");
    w.answer(Who::A, &notify, 200, "", "");
    w.expect(Who::B, "200");
    hang_up(&mut w, &call);
}

/// A's second call. It reaches C after B has failed.
fn second_call(w: &mut World) -> UpCall {
    let text = invite_text(w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 503, "x", "");
    w.expect(Who::B, "ACK");
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 200, "caroltag", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    a_acks(w, &ok);
    w.expect(Who::C, "ACK");
    UpCall { invite, ok }
}

#[test]
fn rfc3891_an_attended_transfer_names_dialogs_that_the_other_side_knows() {
    let mut w = World::new();
    let first = set_up(&mut w, "", "");
    let second = second_call(&mut w);
    // A asks B to call C in place of A's second call.
    let replaces = format!(
        "inside-call-2%4010.0.0.1%3Bto-tag%3D{}%3Bfrom-tag%3Dalicetag",
        second.ok.to_tag().unwrap()
    );
    let refer_to = format!("Refer-To: <sip:+4930999@10.0.0.9?Replaces={replaces}>\n");
    w.a_sends(&first.ok, "REFER", 102, &refer_to);
    let refer = w.expect(Who::B, "REFER");
    let refer_to = refer.header(HeaderName::ReferTo).unwrap().to_owned();
    let value = percent_decode(refer_to.split("Replaces=").nth(1).unwrap().trim_end_matches('>'))
        .into_owned();
    let known = format!(
        "{};to-tag=caroltag;from-tag={}",
        second.invite.call_id().unwrap(),
        second.invite.from_tag()
    );
    assert_eq!(value, known, "C knows this dialog");
    assert!(!refer_to.contains("10.0.0"));

    // An unknown dialog is refused.
    let bad = "Refer-To: <sip:x@10.0.0.9?Replaces=nowhere%3Bto-tag%3D1%3Bfrom-tag%3D2>\n";
    w.a_sends(&first.ok, "REFER", 103, bad);
    w.expect(Who::A, "481");
}

#[test]
fn an_invite_that_replaces_an_unknown_dialog_is_481() {
    let mut w = World::new();
    let rest = format!("Replaces: nowhere;to-tag=1;from-tag=2\n{}", sdp(SDP_A));
    w.a_invites(&rest);
    w.expect(Who::A, "481");
    w.nothing(Who::B);
    w.assert_clean();
}

#[test]
fn rfc3891_an_invite_names_the_dialog_as_its_receiver_knows_it() {
    let mut w = World::new();
    let first = set_up(&mut w, "", "");
    // C calls A in place of B's call, which it names with the identifiers that B knows.
    let replaces = format!(
        "Replaces: {};to-tag={};from-tag=bobtag\n",
        first.invite.call_id().unwrap(),
        first.invite.from_tag()
    );
    let text = invite_text(&mut w, &format!("{replaces}{}", sdp(SDP_B)))
        .replace("inside-call-1@10.0.0.1", "outside-call-1")
        .replace("10.0.0.1:5060", "192.0.2.2:5060");
    w.says(Who::C, &text);
    let invite = w.expect(Who::A, "INVITE");
    let known =
        format!("inside-call-1@10.0.0.1;to-tag=alicetag;from-tag={}", first.ok.to_tag().unwrap());
    assert_eq!(invite.header(HeaderName::Replaces), Some(known.as_str()));
    assert!(invite.lists(HeaderName::Require, "replaces"));
}

#[test]
fn rfc3515_headers_for_the_new_call_cross_in_refer_to_as_they_would_in_a_message() {
    let mut settings = Settings::new();
    settings.pbx.headers.accept = vec!["X-Ticket".into()];
    settings.one.headers.pass = vec!["X-Ticket".into()];
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let uri = "sip:+4940777@pbx.example?User-to-User=56a390%3Bencoding%3Dhex&X-Secret=1&X-Ticket=7";
    w.a_sends(&call.ok, "REFER", 102, &format!("Refer-To: <{uri}>\n"));
    let refer = w.expect(Who::B, "REFER");
    let wanted = "<sip:+4940777@203.0.113.9?User-to-User=56a390%3Bencoding%3Dhex&X-Ticket=7>";
    assert_eq!(refer.header(HeaderName::ReferTo), Some(wanted));
}

#[test]
fn refer_may_be_forbidden() {
    let mut settings = Settings::new();
    settings.pbx.transfers = Transfers::Refuse;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "REFER", 102, "Refer-To: <sip:x@10.0.0.1>\n");
    w.expect(Who::A, "403");
    w.nothing(Who::B);
}

#[test]
fn a_peer_behind_nat_is_where_it_last_sent_from() {
    let mut settings = Settings::new();
    settings.one.symmetric = true;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "Contact: <sip:bob@172.16.0.5:5066>\n");
    w.a_sends(&call.ok, "BYE", 102, "");
    let bye = w.expect(Who::B, "BYE sip:bob@172.16.0.5:5066");
    w.answer(Who::B, &bye, 200, "", "");
    w.assert_clean();
}

pub(super) fn with_credentials() -> World {
    let mut settings = Settings::new();
    settings.one.credentials = vec![Credential {
        realm: "carrier".into(),
        username: "sbc".into(),
        password: Secret::new("hunter2"),
        is_ha1: false,
    }];
    settings.begin()
}

pub(super) const CHALLENGE: &str =
    "Proxy-Authenticate: Digest realm=\"carrier\", nonce=\"abc\", qop=\"auth\", algorithm=MD5\n";

#[test]
fn a_challenge_is_answered_for_our_realm_only_and_once() {
    let mut w = with_credentials();
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &first, 407, "bobtag", CHALLENGE);
    w.expect(Who::B, "ACK");
    let second = w.expect(Who::B, "INVITE");
    assert_eq!(first.call_id().unwrap(), second.call_id().unwrap());
    assert_eq!(second.cseq().unwrap().number, first.cseq().unwrap().number + 1);
    assert_eq!(first.body(), second.body());
    let credentials = second.header(HeaderName::ProxyAuthorization).unwrap();
    assert!(credentials.contains("username=\"sbc\"") && credentials.contains("realm=\"carrier\""));
    // A second challenge means that the password is wrong.
    w.answer(Who::B, &second, 407, "bobtag", CHALLENGE);
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "403");
    w.nothing(Who::B);

    let mut w = with_credentials();
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &first, 407, "bobtag", &CHALLENGE.replace("carrier", "another"));
    w.expect(Who::B, "ACK");
    w.expect(Who::A, "403");
    w.nothing(Who::B);
}

/// A re-INVITE sent in place of an UPDATE may take only as long as the UPDATE's sender waits.
#[test]
fn an_update_is_answered_in_time_although_its_reinvite_is_challenged() {
    let mut w = with_credentials();
    let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE\n");
    let moved = SDP_A.replace("40000", "42000").replace("2353687637", "2353687638");
    w.a_sends(&call.ok, "UPDATE", 102, &sdp(&moved));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 407, "", CHALLENGE);
    w.expect(Who::B, "ACK");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 100, "", "");
    w.ms(32_000);
    assert!(w.all(Who::A).iter().any(|answer| answer.status() == Some(504)), "{}", w.ladder);
}

#[test]
fn a_challenged_bye_is_sent_again_with_credentials() {
    let mut w = with_credentials();
    let call = set_up(&mut w, "", "");
    w.a_sends(&call.ok, "BYE", 102, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 407, "", CHALLENGE);
    let again = w.expect(Who::B, "BYE");
    assert!(again.has(HeaderName::ProxyAuthorization));
    assert_eq!(again.cseq().unwrap().number, bye.cseq().unwrap().number + 1);
    assert_ne!(again.via().unwrap().branch(), bye.via().unwrap().branch());
    w.answer(Who::B, &again, 200, "", "");
    w.assert_clean();
}

#[test]
fn credentials_never_follow_a_dialog_away_from_their_trunk() {
    // The Contact of the trunk leads to a stranger, which sends a challenge for the trunk's realm.
    let mut w = with_credentials();
    let invite = w.a_calls(&sdp(SDP_A));
    let elsewhere = format!("Contact: <sip:bob@192.0.2.2:5060>\n{}", sdp(SDP_B));
    w.answer(Who::B, &invite, 200, "bobtag", &elsewhere);
    let ok = w.expect(Who::A, "200");
    a_acks(&mut w, &ok);
    w.expect(Who::C, "ACK");
    w.a_sends(&ok, "BYE", 102, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::C, "BYE sip:bob@192.0.2.2:5060");
    w.answer(Who::C, &bye, 407, "", CHALLENGE);
    w.nothing(Who::C);
    w.nothing(Who::B);
    assert_eq!(w.core.stats().credentials_withheld, 1);
    w.assert_clean();
}

#[test]
fn a_redirection_draws_no_credentials_to_where_it_points() {
    let mut w = with_credentials();
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &first, 302, "bobtag", "Contact: <sip:evil@192.0.2.2>\n");
    w.expect(Who::B, "ACK");
    let next = w.expect(Who::C, "INVITE sip:evil@192.0.2.2");
    w.answer(Who::C, &next, 407, "x", CHALLENGE);
    w.expect(Who::C, "ACK");
    w.expect(Who::A, "403");
    w.nothing(Who::B);
    w.nothing(Who::C);
}

#[test]
fn a_challenge_from_another_source_is_answered_to_the_trunk_alone() {
    let mut w = with_credentials();
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::C, &first, 407, "bobtag", CHALLENGE);
    w.expect(Who::B, "ACK");
    w.nothing(Who::C);
    let second = w.expect(Who::B, "INVITE");
    assert!(second.has(HeaderName::ProxyAuthorization));
}

#[test]
fn a_peer_that_calls_every_nonce_stale_is_given_up() {
    let mut w = with_credentials();
    w.a_invites(&sdp(SDP_A));
    let stale = CHALLENGE.replace("nonce=", "stale=true, nonce=");
    let mut sent = 0;
    loop {
        let invite = w.expect(Who::B, "INVITE");
        sent += 1;
        w.answer(Who::B, &invite, 407, "bobtag", &stale);
        w.expect(Who::B, "ACK");
        if sent == 4 {
            break;
        }
    }
    w.expect(Who::A, "403");
    w.nothing(Who::B);
}

const IDENTITY: &str =
    "P-Asserted-Identity: \"Alice\" <sip:+4989555@pbx.inside.example>, <tel:+4989555>
Privacy: id
Diversion: <sip:+4989111@pbx.inside.example>;reason=unconditional
";

#[test]
fn rfc3325_identity_crosses_between_trusted_trunks_only() {
    let mut w = World::new();
    let invite = w.a_calls(&format!("{IDENTITY}{}", sdp(SDP_A)));
    for name in [HeaderName::PAssertedIdentity, HeaderName::Privacy, HeaderName::Diversion] {
        assert!(!invite.has(name), "{name}");
    }

    let mut settings = Settings::new();
    settings.pbx.trusted = true;
    settings.one.trusted = true;
    let mut w = settings.begin();
    let invite = w.a_calls(&format!("{IDENTITY}{}", sdp(SDP_A)));
    let identities: Vec<&str> = invite.values(HeaderName::PAssertedIdentity).collect();
    assert_eq!(identities, ["\"Alice\" <sip:+4989555@203.0.113.9>", "<tel:+4989555>"]);
    assert_eq!(invite.header(HeaderName::Privacy), Some("id"));
    let diverted = "<sip:+4989111@203.0.113.9>;reason=unconditional";
    assert_eq!(invite.header(HeaderName::Diversion), Some(diverted));
}

#[test]
fn rfc3323_a_caller_that_wants_no_name_has_none_outside() {
    let mut w = World::new();
    let invite = w.a_calls(&format!("Privacy: user;id\n{}", sdp(SDP_A)));
    let from = invite.header(HeaderName::From).unwrap();
    assert!(from.starts_with("\"Anonymous\" <sip:anonymous@anonymous.invalid>;tag="), "{from}");
    let text = String::from_utf8_lossy(invite.as_bytes());
    assert!(!text.contains("4989555") && !text.contains("Alice"));
}

#[test]
fn headers_cross_by_policy_of_both_trunks() {
    let mut settings = Settings::new();
    settings.pbx.headers.accept = vec!["X-*".into(), "Alert-Info".into()];
    settings.one.headers.pass = vec!["X-Inside".into()];
    settings.one.headers.set = vec![("X-From-SBC".into(), "yes".into())];
    let mut w = settings.begin();
    let invite = w.a_calls(&format!("Alert-Info: <http://pbx/ring>\n{}", sdp(SDP_A)));
    assert_eq!(invite.other("X-Inside"), Some("secret-header"));
    assert_eq!(invite.other("X-From-SBC"), Some("yes"));
    assert!(!invite.has(HeaderName::AlertInfo));
}

#[test]
fn message_is_routed_with_failover() {
    let mut w = World::new();
    let text =
        invite_text(&mut w, "Content-Type: text/plain\n\nhello").replace("INVITE", "MESSAGE");
    w.says(Who::A, &text);
    let first = w.expect(Who::B, "MESSAGE");
    assert_eq!(first.body(), b"hello");
    assert!(!String::from_utf8_lossy(first.as_bytes()).contains("10.0.0"));
    w.answer(Who::B, &first, 503, "bobtag", "");
    let second = w.expect(Who::C, "MESSAGE");
    w.answer(Who::C, &second, 202, "caroltag", "");
    w.expect(Who::A, "202");
    w.assert_clean();
}

#[test]
fn rfc4320_a_message_that_nobody_answers_gets_no_408() {
    let mut w = World::new();
    let text =
        invite_text(&mut w, "Content-Type: text/plain\n\nhello").replace("INVITE", "MESSAGE");
    w.says(Who::A, &text);
    w.ms(12_000);
    w.expect(Who::B, "MESSAGE");
    w.expect(Who::A, "100");
    w.expect(Who::A, "504");
    w.assert_clean();
}

#[test]
fn a_trunk_given_by_name_is_resolved_and_its_addresses_tried() {
    let mut settings = Settings::new();
    settings.one.peers =
        vec![Peer { host: "sip.carrier.example".into(), port: None, transport: None }];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    w.nothing(Who::B);
    let (id, host) = w.resolves.pop_front().unwrap();
    assert_eq!(host, "sip.carrier.example");
    let target = |who: Who| Target::new(Transport::Udp, who.addr());
    w.input(Input::Resolved { id, result: Ok(vec![target(Who::B), target(Who::C)]) });
    let invite = w.expect(Who::B, "INVITE sip:+4930123@sip.carrier.example SIP/2.0");
    w.ms(6000);
    // The request times out and goes to the plan's next target: C, by its own trunk.
    let second = w.expect(Who::C, "INVITE");
    assert_ne!(invite.call_id().unwrap(), second.call_id().unwrap());
}

#[test]
fn a_name_that_does_not_resolve_fails_over() {
    let mut settings = Settings::new();
    settings.one.peers =
        vec![Peer { host: "sip.carrier.example".into(), port: None, transport: None }];
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = w.resolves.pop_front().unwrap();
    w.input(Input::Resolved { id, result: Err(ResolveError::NotFound) });
    w.expect(Who::C, "INVITE");
}

#[test]
fn a_contact_that_is_a_name_is_resolved_for_later_requests() {
    let mut w = World::new();
    let call = set_up(&mut w, "", "Contact: <sip:bob@host.carrier.example>\n");
    let (id, host) = w.resolves.pop_front().unwrap();
    assert_eq!(host, "host.carrier.example");
    let target = Target::new(Transport::Udp, Who::C.addr());
    w.input(Input::Resolved { id, result: Ok(vec![target]) });
    w.a_sends(&call.ok, "BYE", 102, "");
    let bye = w.expect(Who::C, "BYE sip:bob@host.carrier.example SIP/2.0");
    w.answer(Who::C, &bye, 200, "", "");
    w.expect(Who::A, "200");
    w.assert_clean();
}

const REFERRER: &str = "Refer-To: <sip:+4940777@10.0.0.9>\n\
                        Referred-By: \"Alice\" <sip:+4989555@inside.example>\n";

/// RFC 3323 §4.1: what the INVITE withheld, later requests of the dialog withhold too.
#[test]
fn a_transfer_does_not_name_a_caller_that_withheld_its_number() {
    let anonymous = "\"Anonymous\" <sip:anonymous@anonymous.invalid>";
    for (from, privacy, later, trusted, named) in [
        ("", "", "", false, true),
        ("", "Privacy: id\n", "", false, false),
        ("", "Privacy: id\n", "", true, true),
        ("", "", "Privacy: user\n", false, false),
        ("", "Privacy: id\n", "Privacy: none\n", false, true),
        (anonymous, "", "", false, false),
        ("", "Remote-Party-ID: <sip:+4989555@inside.example>;privacy=full\n", "", false, false),
    ] {
        let mut settings = Settings::new();
        settings.one.trusted = trusted;
        let mut w = settings.begin();
        let mut text = invite_text(&mut w, &format!("{privacy}{}", sdp(SDP_A)));
        if !from.is_empty() {
            text = text.replace("\"Alice\" <sip:+4989555@pbx.inside.example>", from);
        }
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.a_confirms();
        w.a_sends(&ok, "REFER", 102, &format!("{later}Subject: Alice\n{REFERRER}"));
        let refer = w.expect(Who::B, "REFER");
        let text = String::from_utf8_lossy(refer.as_bytes()).into_owned();
        assert!(refer.has(HeaderName::ReferTo));
        assert_eq!(refer.has(HeaderName::ReferredBy), named, "{privacy}{later}{text}");
        let wish = refer.header(HeaderName::Privacy);
        assert_eq!(wish == Some("id"), trusted && !privacy.is_empty(), "{text}");
        let was_shown = from.is_empty() && privacy.is_empty();
        let shows = text.contains("4989555") || text.contains("Alice");
        assert!(named || was_shown || !shows, "{text}");
    }
}

#[test]
fn a_transfer_does_not_name_a_callee_that_withheld_its_number() {
    for (privacy, named) in [("", true), ("Privacy: id\n", false)] {
        let mut w = World::new();
        let call = set_up(&mut w, "", privacy);
        w.b_sends(&call.invite, "bobtag", "REFER", 1, REFERRER);
        let refer = w.expect(Who::A, "REFER");
        assert_eq!(refer.has(HeaderName::ReferredBy), named);
    }
}

#[test]
fn a_refer_outside_calls_does_not_name_a_private_sender() {
    for (privacy, named) in [("", true), ("Privacy: id\n", false)] {
        let mut w = World::new();
        let text = invite_text(&mut w, &format!("{privacy}{REFERRER}")).replace("INVITE", "REFER");
        w.says(Who::A, &text);
        let refer = w.expect(Who::B, "REFER");
        assert_eq!(refer.has(HeaderName::ReferredBy), named);
    }
}

/// A name that the check of the configuration accepts in `set` must reach the trunk.
#[test]
fn each_header_that_may_be_set_is_set() {
    for name in HeaderName::all().filter(|name| HeaderPolicy::may_name(name.as_str())) {
        let value = match name {
            HeaderName::Expires | HeaderName::MinExpires | HeaderName::RetryAfter => "60",
            HeaderName::PAssertedIdentity
            | HeaderName::PPreferredIdentity
            | HeaderName::RemotePartyId
            | HeaderName::ReferredBy
            | HeaderName::ReplyTo
            | HeaderName::HistoryInfo
            | HeaderName::Diversion => "<sip:sbc@203.0.113.9>",
            _ => "set-by-us",
        };
        let mut settings = Settings::new();
        settings.one.headers.set = vec![(name.as_str().to_lowercase().into(), value.into())];
        let mut w = settings.begin();
        let invite = w.a_calls(&sdp(SDP_A));
        let values: Vec<&str> = invite.lines(name).collect();
        assert!(values.contains(&value), "{name}: {values:?}");
        assert!(name.repeat() != Repeat::Once || values.len() == 1, "{name}: {values:?}");
    }
}
