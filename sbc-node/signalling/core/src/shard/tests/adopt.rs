//! A node carries on the calls of another.

mod in_flight;
mod in_transit;
mod outage;
mod paused;
mod removed_trunk;

use super::basic::*;
use super::recording::renegotiate;
use super::session::hang_up;
use super::world::*;
use crate::contract::{
    AdoptMode, EndCause, EndedBy, Input, MessageOwner, Output, ReplicatedCall, ShardCore,
};
use crate::media::Side;
use crate::net::{ConnId, Destination, Flow};
use crate::sip::HeaderName;

/// A call whose node dies: its record, and the messages that its peers have.
pub(super) fn lost_call() -> (ReplicatedCall, UpCall) {
    let mut w = World::new();
    let call = set_up(&mut w, "", "");
    // The answer is too old for its 2xx or its ACK to be repeated.
    let mut record = ReplicatedCall { answered_ms: 0, ..w.records[0].clone() };
    record.b.moving_seq = None;
    (record, call)
}

fn survivor() -> World {
    let mut settings = Settings::new();
    settings.seed = 2;
    settings.begin()
}

#[test]
fn with_its_addresses_nothing_is_sent_and_everything_goes_on() {
    let (record, call) = lost_call();
    let mut w = survivor();
    let id = record.id;
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    w.nothing(Who::A);
    w.nothing(Who::B);
    assert_eq!(w.core.stats().adopted, 1);
    let local = |side| w.anchor.side(0, side).local;
    assert_eq!(
        (local(Side::A), local(Side::B)),
        (record.streams[0].a.local, record.streams[0].b.local)
    );
    let remote = w.anchor.side(0, Side::B).remote.unwrap().rtp.unwrap();
    assert_eq!(remote.to_string(), "192.0.2.55:50000");
    let counted = |w: &mut World| {
        let mut count = |name| w.core.routing().table().trunk_by_name(name).unwrap().calls();
        (count("pbx"), count("one"))
    };
    assert_eq!(counted(&mut w), (1, 1), "on the trunks of both legs");
    // A second `Adopt` changes nothing.
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    assert_eq!(w.core.calls().count(), 1);

    // B's 2xx comes again: its ACK was lost with the node.
    w.answer(Who::B, &call.invite, 200, "bobtag", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    w.nothing(Who::B);

    w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
    w.expect(Who::B, "200");
    let bye = w.expect(Who::A, "BYE sip:alice@10.0.0.1:5060");
    assert_eq!(bye.call_id().unwrap(), "inside-call-1@10.0.0.1");
    assert!(bye.cseq().unwrap().number > 1000, "beyond what the other node may have used");
    w.answer(Who::A, &bye, 200, "", "");
    assert_eq!((w.cdrs[0].call, w.cdrs[0].started_ms), (id, 1_000_000));
    assert_eq!(counted(&mut w), (0, 0));
    w.assert_clean();
}

#[test]
fn without_its_addresses_both_sides_are_reinvited() {
    let (record, call) = lost_call();
    let mut w = survivor();
    w.anchor.next_port = 30_500;
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Reinvite });
    let to_a = w.expect(Who::A, "INVITE sip:alice@10.0.0.1:5060");
    let to_b = w.expect(Who::B, "INVITE");
    assert_eq!(to_a.to_tag(), Some("alicetag"));
    assert_eq!(to_b.to_tag(), Some("bobtag"));
    assert_eq!(to_b.call_id().unwrap(), call.invite.call_id().unwrap());
    let text = |m: &crate::sip::Message| String::from_utf8_lossy(m.body()).into_owned();
    assert!(text(&to_a).contains("m=audio 305"), "new ports: {}", text(&to_a));
    assert!(!text(&to_a).contains("192.0.2"));
    assert!(text(&to_b).contains("m=audio 305"), "{}", text(&to_b));
    let old = crate::sdp::Sdp::parse(call.invite.body()).unwrap();
    let new = crate::sdp::Sdp::parse(to_b.body()).unwrap();
    let version = |s: &crate::sdp::Sdp<'_>| s.origin().unwrap().version.parse::<u64>().unwrap();
    assert_eq!(old.origin().unwrap().session_id, new.origin().unwrap().session_id);
    assert!(version(&new) > version(&old));
    // A answers. B has an open offer of its own (491), and gets our re-INVITE again later.
    w.answer(Who::A, &to_a, 200, "", &sdp(SDP_A));
    w.expect(Who::A, "ACK");
    w.answer(Who::B, &to_b, 491, "", "");
    w.expect(Who::B, "ACK");
    w.ms(2_000);
    w.nothing(Who::B);
    w.until(Who::B);
    assert!(w.now - w.t0 <= std::time::Duration::from_millis(4_050));
    let to_b = w.expect(Who::B, "INVITE");
    assert!(text(&to_b).contains("m=audio 305"));
    w.answer(Who::B, &to_b, 200, "", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    w.nothing(Who::A);
    assert_eq!((w.core.stats().legs_moved, w.core.stats().move_refusals), (2, 0));
    hang_up(&mut w, &call);
}

#[test]
fn rfc3261_14_2_a_peer_that_is_busy_with_an_earlier_offer_is_asked_again_when_it_says() {
    let mut w = survivor();
    w.input(Input::Adopt { record: Box::new(lost_call().0), mode: AdoptMode::Reinvite });
    let to_b = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &to_b, 500, "", "Retry-After: 2\n");
    w.expect(Who::B, "ACK");
    w.ms(1_900);
    w.nothing(Who::B);
    w.ms(200);
    w.expect(Who::B, "INVITE");
}

#[test]
fn rfc3261_13_3_1_4_the_callee_gets_the_ack_that_a_failed_node_has_owed_it() {
    let mut first = World::new();
    set_up(&mut first, "", "");
    for (age_ms, is_owed) in [(31_000, true), (32_000, false)] {
        let mut w = survivor();
        let mut record = Box::new(first.records[0].clone());
        w.ms(record.written_ms.unwrap() - 1_000_000 + age_ms);
        from_another_address(&mut record, Side::B);
        w.input(Input::Adopt { record, mode: AdoptMode::Reinvite });
        if is_owed {
            assert_eq!(w.expect(Who::B, "ACK").cseq().unwrap().number, 1);
        }
        w.expect(Who::B, "INVITE");
    }
}

#[test]
fn rfc3261_13_3_1_4_the_reinvite_of_a_node_that_has_failed_too_gets_its_ack() {
    let seq = |message: crate::sip::Message| message.cseq().unwrap().number;
    let mut second = survivor();
    second.input(Input::Adopt { record: Box::new(lost_call().0), mode: AdoptMode::Reinvite });
    let lost = seq(second.expect(Who::B, "INVITE"));

    let mut w = survivor();
    let record = Box::new(second.records.pop().unwrap());
    w.input(Input::Adopt { record, mode: AdoptMode::Reinvite });
    assert_eq!(seq(w.expect(Who::B, "ACK")), lost);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "", &sdp(SDP_B));
    assert_eq!(seq(w.expect(Who::B, "ACK")), lost, "the peer may have answered late");
    assert_eq!(seq(w.expect(Who::B, "ACK")), seq(invite));
    assert_eq!(w.records.last().unwrap().b.moving_seq, None);
}

/// Changes a record as if its node had used another address on one side.
fn from_another_address(record: &mut ReplicatedCall, side: Side) {
    let (leg, stream, ours, theirs) = match side {
        Side::A => (&mut record.a, &mut record.streams[0].a, "10.0.0.9", "10.0.0.8"),
        Side::B => (&mut record.b, &mut record.streams[0].b, "203.0.113.9", "203.0.113.8"),
    };
    assert!(leg.contact.contains(ours), "{}", leg.contact);
    leg.contact = leg.contact.replace(ours, theirs);
    let said = String::from_utf8(leg.sdp_local.clone().unwrap().to_vec()).unwrap();
    leg.sdp_local = Some(said.replace(ours, theirs).into());
    let local = stream.local.as_mut().unwrap();
    local.rtp.set_ip(theirs.parse().unwrap());
    local.rtcp.set_ip(theirs.parse().unwrap());
}

#[test]
fn only_the_leg_whose_address_stayed_behind_is_reinvited() {
    for (side, who, other, ours) in
        [(Side::A, Who::A, Who::B, "10.0.0.9"), (Side::B, Who::B, Who::A, "203.0.113.9")]
    {
        let (mut record, call) = lost_call();
        from_another_address(&mut record, side);
        let port = |side: Side| match side {
            Side::A => record.streams[0].a.local.unwrap().rtp.port(),
            Side::B => record.streams[0].b.local.unwrap().rtp.port(),
        };
        let mut w = survivor();
        w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
        w.nothing(other);
        let invite = w.expect(who, "INVITE");
        assert_eq!(invite.header(HeaderName::Contact), Some(&*format!("<sip:{ours}:5060>")));
        let body = String::from_utf8(invite.body().to_vec()).unwrap();
        assert!(body.contains(&format!("c=IN IP4 {ours}\r\n")), "{body}");
        assert!(body.contains(&format!("m=audio {} ", port(side))), "the same port: {body}");
        let local = w.anchor.side(0, side.other()).local.unwrap().rtp.port();
        assert_eq!(local, port(side.other()), "what came along stays");
        let answer = if side == Side::A { SDP_A } else { SDP_B };
        w.answer(who, &invite, 200, "", &sdp(answer));
        w.expect(who, "ACK");
        let written = w.records.last().unwrap();
        let leg = if side == Side::A { &written.a } else { &written.b };
        assert_eq!(leg.contact, format!("<sip:{ours}:5060>"));
        assert_eq!((w.core.stats().legs_moved, w.core.stats().move_refusals), (1, 0));
        // A node with the same addresses sends nothing.
        let written = written.clone();
        let mut third = survivor();
        third.input(Input::Adopt { record: Box::new(written), mode: AdoptMode::Address });
        third.nothing(Who::A);
        third.nothing(Who::B);
        hang_up(&mut w, &call);
    }
}

/// Many calls are adopted at once, together with their floating addresses. The re-INVITEs to their
/// other peers are limited to the configured rate.
#[test]
fn re_invites_of_many_calls_that_came_at_once_are_spread() {
    let (mut record, _) = lost_call();
    from_another_address(&mut record, Side::B);
    let mut settings = Settings::new();
    (settings.seed, settings.calls.reinvite_rate) = (2, 10);
    let mut w = settings.begin();
    for number in 1..=3 {
        let mut record = record.clone();
        record.id = crate::call_id::CallId(number);
        for leg in [&mut record.a, &mut record.b] {
            leg.dialog.local_tag = format!("{}{number}", leg.dialog.local_tag).into();
            leg.dialog.call_id = format!("{}{number}", leg.dialog.call_id).into();
        }
        // No two calls can have the same port.
        let local = record.streams[0].a.local.as_mut().unwrap();
        let (former, port) = (local.rtp.port(), 31_000 + 2 * u16::try_from(number).unwrap());
        local.rtp.set_port(port);
        local.rtcp.set_port(port + 1);
        let said = String::from_utf8(record.a.sdp_local.take().unwrap().to_vec()).unwrap();
        record.a.sdp_local = Some(said.replace(&former.to_string(), &port.to_string()).into());
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    }
    for number in 1..=3 {
        let invite = w.expect(Who::B, "INVITE");
        assert!(invite.call_id().unwrap().ends_with(&number.to_string()));
        w.answer(Who::B, &invite, 200, "", &sdp(SDP_B));
        w.expect(Who::B, "ACK");
        w.ms(80);
        w.nothing(Who::B);
        w.ms(20);
    }
    assert_eq!(w.core.stats().legs_moved, 3);
    w.nothing(Who::A);
}

/// The second node dies after one peer has answered its re-INVITE and the other has not.
#[test]
fn a_peer_that_has_not_moved_yet_gets_a_reinvite_from_the_next_node() {
    let (mut record, _) = lost_call();
    from_another_address(&mut record, Side::A);
    from_another_address(&mut record, Side::B);
    let mut w = survivor();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.expect(Who::B, "INVITE");
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 200, "", &sdp(SDP_A));
    w.expect(Who::A, "ACK");
    let written = w.records.last().unwrap().clone();
    let mut next = survivor();
    next.input(Input::Adopt { record: Box::new(written), mode: AdoptMode::Address });
    next.nothing(Who::A);
    next.expect(Who::B, "ACK");
    next.expect(Who::B, "INVITE");
}

/// Media does not pass through us, so only the Contact decides whether the peer reaches us.
#[test]
fn a_call_without_anchored_media_moves_by_its_contact() {
    let mut settings = Settings::new();
    settings.calls.anchor_media = false;
    let mut w = settings.begin();
    set_up(&mut w, "", "");
    let mut record = ReplicatedCall { answered_ms: 0, ..w.records[0].clone() };
    record.b.moving_seq = None;
    assert!(record.streams.is_empty());
    let said = record.b.sdp_local.clone().unwrap();
    for contact in ["<sip:203.0.113.9:5060>", "", "<sip:203.0.113.8:5060>"] {
        record.b.contact = contact.to_owned();
        let mut settings = Settings::new();
        (settings.calls.anchor_media, settings.seed) = (false, 2);
        let mut w = settings.begin();
        w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
        w.nothing(Who::A);
        if contact.contains("113.8") {
            let invite = w.expect(Who::B, "INVITE");
            assert_eq!(invite.body(), said, "as it was said");
        }
        w.nothing(Who::B);
    }
}

/// RFC 3261 §12.2.1.1, RFC 4028 §7.4, RFC 4566 §5.2, RFC 3264 §8.4: the exact messages of the new
/// node in a call that was on hold.
#[test]
fn what_is_sent_after_a_takeover_goes_on_where_the_other_node_stopped() {
    let (mut record, call) = lost_call();
    let routes = ["<sip:192.0.2.1:5060;lr>", "<sip:core.example;lr>"];
    record.b.dialog.routes = routes.iter().map(|&r| r.into()).collect();
    record.b.dialog.target = "sip:desk@192.0.2.1:5099;x=1".into();
    record.b.allow = 0;
    record.b.session_timer =
        Some(crate::contract::ReplicatedSessionTimer { expires_s: 600, we_refresh: true });
    let said = String::from_utf8(record.b.sdp_local.clone().unwrap().to_vec()).unwrap();
    let held = said.replace("sendrecv", "sendonly");
    assert_ne!(held, said);
    record.b.sdp_local = Some(held.clone().into());
    record.a.session_timer = None;
    let mut w = survivor();
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    let counted = |w: &mut World| {
        let mut count = |name| w.core.routing().table().trunk_by_name(name).unwrap().calls();
        (count("pbx"), count("one"))
    };
    assert_eq!(counted(&mut w), (1, 1));
    w.until(Who::B);
    let refresh = w.expect(Who::B, "INVITE sip:desk@192.0.2.1:5099;x=1 SIP/2.0");
    assert_eq!(refresh.values(HeaderName::Route).collect::<Vec<_>>(), routes);
    let step = crate::contract::CallPolicy::default().adopt_cseq_step;
    assert_eq!(refresh.cseq().unwrap().number, record.b.dialog.local_seq + step + 1);
    assert_eq!(refresh.header(HeaderName::SessionExpires), Some("600;refresher=uac"));
    assert_eq!(refresh.call_id().unwrap(), &*record.b.dialog.call_id);
    assert_eq!(
        (refresh.from_tag(), refresh.to_tag()),
        (&*record.b.dialog.local_tag, Some("bobtag"))
    );
    let body = |m: &crate::sip::Message| String::from_utf8(m.body().to_vec()).unwrap();
    assert_eq!(body(&refresh), held, "on hold, in the words of the node that died");
    w.answer(
        Who::B,
        &refresh,
        200,
        "",
        &format!("Session-Expires: 600;refresher=uac\n{}", sdp(SDP_B)),
    );
    // The Contact of the 2xx has refreshed the target.
    w.expect(Who::B, "ACK sip:peer@192.0.2.1:5060 SIP/2.0");

    // The caller ends the hold: a new SDP, of a later version of the same session.
    w.a_sends(&call.ok, "INVITE", 102, &sdp(&SDP_A.replace("2353687637", "2353687638")));
    let offer = w.expect(Who::B, "INVITE sip:peer@192.0.2.1:5060 SIP/2.0");
    assert_eq!(offer.cseq().unwrap().number, record.b.dialog.local_seq + step + 2);
    assert_eq!(offer.values(HeaderName::Route).collect::<Vec<_>>(), routes);
    let origin = |text: &str| {
        let words: Vec<u64> = text
            .lines()
            .find_map(|l| l.strip_prefix("o="))
            .unwrap()
            .split(' ')
            .filter_map(|word| word.parse().ok())
            .collect();
        (words[0], words[1])
    };
    let (before, after) = (origin(&held), origin(&body(&offer)));
    assert_eq!(after.0, before.0);
    assert!(after.1 > before.1 + 99, "past what the dead node may have said: {before:?} {after:?}");
    assert!(!body(&offer).contains("sendonly"), "{}", body(&offer));
    w.answer(Who::B, &offer, 200, "", &sdp(SDP_B));
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "ACK", 102, "");
    w.expect(Who::B, "ACK");
    w.a_sends(&call.ok, "BYE", 103, "");
    w.expect(Who::A, "200");
    let bye = w.expect(Who::B, "BYE");
    assert_eq!(bye.cseq().unwrap().number, record.b.dialog.local_seq + step + 3);
    w.answer(Who::B, &bye, 200, "", "");
    assert_eq!(counted(&mut w), (0, 0));
    w.assert_clean();
}

/// Lets B hang up a call that was adopted, and returns the trunk of B in its CDR.
fn trunk_after_bye(w: &mut World, call: &UpCall) -> String {
    w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
    w.expect(Who::B, "200");
    let bye = w.expect(Who::A, "BYE");
    w.answer(Who::A, &bye, 200, "", "");
    w.assert_clean();
    w.cdrs[0].b.as_ref().unwrap().trunk.to_string()
}

#[test]
fn a_call_goes_on_unnoticed_after_its_trunk_or_interface_was_renamed() {
    for (trunk, interface) in [("former", "public"), ("one", "former"), ("former", "former")] {
        let (mut record, call) = lost_call();
        record.b.trunk = trunk.to_owned();
        record.b.interface = interface.to_owned();
        record.streams[0].b.interface = interface.to_owned();
        let mut w = survivor();
        w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
        w.ms(1_000);
        w.nothing(Who::B);
        assert_eq!(w.anchor.side(0, Side::B).local, record.streams[0].b.local);
        assert_eq!(trunk_after_bye(&mut w, &call), "one");
    }
}

#[test]
fn a_call_goes_on_after_its_trunk_was_removed() {
    let (mut record, call) = lost_call();
    record.b.trunk = "removed".to_owned();
    let mut settings = Settings::new();
    settings.seed = 2;
    settings.one.peers = vec![peer("192.0.2.77")];
    let mut w = settings.begin();
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    assert_eq!(w.anchor.side(0, Side::B).local, record.streams[0].b.local);
    assert_eq!(trunk_after_bye(&mut w, &call), "removed");
}

#[test]
fn a_call_without_an_interface_or_a_port_gets_byes_and_a_cdr() {
    for cause in [EndCause::AddressMoved, EndCause::Media] {
        let (mut record, _) = lost_call();
        let mut w = survivor();
        if cause == EndCause::Media {
            w.anchor.has_free_ports = false;
        } else {
            record.a.trunk = "removed".to_owned();
            record.a.interface = "removed".to_owned();
            record.a.our_address = None;
        }
        w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Reinvite });
        for who in [Who::A, Who::B] {
            let bye = w.expect(who, "BYE");
            w.answer(who, &bye, 200, "", "");
        }
        let cdr = &w.cdrs[0];
        assert_eq!((cdr.call, cdr.ended_by, cdr.status), (record.id, EndedBy::Sbc(cause), 200));
        w.assert_clean();
    }
}

#[test]
fn a_record_holds_both_legs() {
    let (record, call) = lost_call();
    assert_eq!(&*record.a.dialog.call_id, "inside-call-1@10.0.0.1");
    assert_eq!(&*record.a.dialog.remote_tag, "alicetag");
    assert_eq!(Some(&*record.a.dialog.local_tag), call.ok.to_tag());
    assert_eq!(&*record.b.dialog.call_id, call.invite.call_id().unwrap());
    assert_eq!(&*record.b.dialog.local_tag, call.invite.from_tag());
    assert_eq!((record.a.trunk.as_str(), record.b.trunk.as_str()), ("pbx", "one"));
    assert_eq!((record.a.interface.as_str(), record.b.interface.as_str()), ("core", "public"));
    assert_eq!(&*record.b.dialog.target, "sip:peer@192.0.2.1:5060");
    assert_eq!(
        record.a.sdp_remote.as_deref().map(|s| s.len()),
        Some(SDP_A.replace('\n', "\r\n").len())
    );
    assert!(!call.ok.has(HeaderName::SessionExpires));
    assert_eq!(record.a.session_timer.unwrap().expires_s, 1800);
}

/// A node of a cluster that has no call.
fn other_node() -> World {
    let mut settings = Settings::new();
    (settings.seed, settings.node) = (2, Some(2));
    settings.begin()
}

#[test]
fn a_request_of_an_unknown_dialog_may_be_another_nodes() {
    let (record, call) = lost_call();
    let mut w = other_node();
    w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
    w.nothing(Who::B);
    let (wanted, flow, data) = w.elsewhere.remove(0);
    assert_eq!(wanted, MessageOwner::Dialog((*record.b.dialog.call_id).into()));
    assert!(data.starts_with(b"BYE "));
    // The request is handed back, because no other node has the dialog either.
    w.input(Input::Here { flow, data: data.clone() });
    w.expect(Who::B, "481");
    assert!(w.elsewhere.is_empty());
    // The call is adopted here before the request comes back.
    let mut w = other_node();
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.input(Input::Here { flow, data });
    w.expect(Who::B, "200");
    w.expect(Who::A, "BYE");
}

#[test]
fn a_copy_of_a_bye_that_another_node_passes_on_is_answered_by_way_of_that_node() {
    let (record, call) = lost_call();
    let mut w = other_node();
    w.b_sends(&call.invite, "bobtag", "BYE", 1, "");
    let (_, flow, data) = w.elsewhere.remove(0);
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.input(Input::Message { flow, data: data.clone() });
    w.expect(Who::B, "200");
    let flow = Flow { conn: Some(ConnId(7)), ..flow };
    w.core.handle(w.now, Input::Here { flow, data }, &mut w.anchor);
    let sent = std::iter::from_fn(|| w.core.poll()).find_map(|output| match output {
        Output::Transmit(sent) => Some(sent),
        _ => None,
    });
    let sent = sent.expect("a response");
    assert!(matches!(sent.dest, Destination::Flow(by) if by.conn == flow.conn), "{sent:?}");
    assert!(sent.data.starts_with(b"SIP/2.0 200"));
}

#[test]
fn a_repeated_2xx_of_a_call_that_has_moved_is_left_to_its_node() {
    let mut w = other_node();
    let call = set_up(&mut w, "", "");
    w.input(Input::Command(crate::contract::Command::Forget(w.records[0].id)));
    w.answer(Who::B, &call.invite, 200, "bobtag", &sdp(SDP_B));
    w.nothing(Who::B);
    // No node has the call any more.
    let (_, flow, data) = w.elsewhere.remove(0);
    w.input(Input::Here { flow, data });
    w.expect(Who::B, "ACK");
    w.expect(Who::B, "BYE");
}

#[test]
fn a_response_goes_back_to_the_node_whose_branch_it_carries() {
    let mut settings = Settings::new();
    settings.node = Some(1);
    let mut one = settings.begin();
    let invite = a_invite(&mut one);
    let mut w = other_node();
    w.answer(Who::B, &invite, 180, "bobtag", "");
    assert_eq!(w.elsewhere.len(), 1);
    assert_eq!(w.elsewhere[0].0, MessageOwner::Node(1));
    assert_eq!(w.core.transaction_stats().stray_responses, 0);
    one.answer(Who::B, &invite, 180, "bobtag", "");
    assert!(one.elsewhere.is_empty(), "its own stays");
    one.expect(Who::A, "180");
}

/// A's INVITE as B receives it.
fn a_invite(w: &mut World) -> crate::sip::Message {
    w.a_calls(&sdp(SDP_A))
}

/// RFC 3261 §13.3.1.4: the node died before the caller's ACK, or before it sent the 2xx.
#[test]
fn the_2xx_of_a_young_call_is_said_again_until_its_ack() {
    let (mut record, call) = lost_call();
    let mut w = survivor();
    record.answered_ms = 1_000_000;
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    let ok = w.expect(Who::A, "200");
    assert_eq!(ok.as_bytes(), call.ok.as_bytes(), "a retransmission");
    w.ms(500);
    assert_eq!(w.expect(Who::A, "200").as_bytes(), call.ok.as_bytes());
    a_acks(&mut w, &call.ok);
    w.ms(40_000);
    w.nothing(Who::A);
    assert_eq!(w.core.calls().count(), 1);
}

/// A caller that ACKed the 2xx of the dead node and ignores the repeated one keeps its call.
#[test]
fn a_2xx_that_is_never_acked_again_ends_nothing() {
    let (mut record, _) = lost_call();
    let mut w = survivor();
    record.answered_ms = 1_000_000;
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.expect(Who::A, "200");
    for wait_ms in [500, 1_000, 2_000, 4_000, 4_000, 4_000, 4_000, 4_000, 4_000, 4_000] {
        w.nothing(Who::A);
        w.ms(wait_ms);
        w.expect(Who::A, "200");
    }
    w.ms(40_000);
    w.nothing(Who::A);
    assert_eq!(w.core.calls().count(), 1);
}

/// A re-INVITE and its CANCEL that arrive at another node are handled by the node that
/// has the call.
#[test]
fn a_cancel_of_a_reinvite_may_come_by_another_node() {
    let mut settings = Settings::new();
    settings.node = Some(1);
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let other = Flow { conn: Some(ConnId(1 << 60 | 7)), ..Who::A.flow() };
    let held = sdp(SDP_A).replace("sendrecv", "sendonly");
    let text = a_request(&mut w, &call.ok, "INVITE", 102, &held);
    w.input(Input::Here { flow: other, data: wire_form(&text).into() });
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 180, "", "");
    w.expect(Who::A, "180");
    let lines = text.lines().take_while(|l| !l.starts_with("Contact"));
    let cancel = lines.map(|l| l.replace("INVITE", "CANCEL")).collect::<Vec<_>>().join("\n");
    // A node without the call asks for its owner by the Call-ID.
    let mut stranger = other_node();
    stranger.says(Who::A, &cancel);
    stranger.nothing(Who::A);
    let (wanted, ..) = stranger.elsewhere.remove(0);
    assert_eq!(wanted, MessageOwner::Dialog("inside-call-1@10.0.0.1".into()));
    w.input(Input::Here { flow: other, data: wire_form(&cancel).into() });
    assert_eq!(w.expect(Who::A, "200").cseq().unwrap().method, "CANCEL");
    let passed = w.expect(Who::B, "CANCEL");
    assert_eq!(passed.branch(), invite.branch());
    w.answer(Who::B, &passed, 200, "", "");
    w.answer(Who::B, &invite, 487, "", "");
    w.expect(Who::B, "ACK");
    assert_eq!(w.expect(Who::A, "487").cseq().unwrap().number, 102);
    assert_eq!(w.core.calls().count(), 1, "the call goes on");
}

#[test]
fn a_call_whose_srtp_keys_are_lost_ends_with_a_cdr() {
    let (mut record, _) = lost_call();
    for leg in [&mut record.a, &mut record.b] {
        (leg.sdp_local, leg.sdp_remote) = (None, None);
    }
    let mut w = survivor();
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::End });
    for who in [Who::A, Who::B] {
        let bye = w.expect(who, "BYE");
        let reason = bye.header(HeaderName::Reason).unwrap_or_default();
        assert!(reason.contains("the keys of the media are lost"), "{reason}");
        w.answer(who, &bye, 200, "", "");
    }
    let cdr = &w.cdrs[0];
    assert_eq!((cdr.call, cdr.ended_by), (record.id, EndedBy::Sbc(EndCause::MediaSecurity)));
    assert_eq!((cdr.status, &cdr.billing), (200, &record.billing));
    w.assert_clean();
}

#[test]
fn a_call_is_written_again_only_if_the_next_node_would_miss_something() {
    let mut settings = Settings::new();
    settings.calls.adopt_cseq_step = 20;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    assert_eq!(w.records.len(), 1);
    let moved = SDP_A.replace("40000", "40002").replace("2353687637", "2353687638");
    renegotiate(&mut w, &call, 102, &sdp(&moved), SDP_B);
    assert_eq!(w.records.len(), 4, "before the offer, before the 2xx, and after the ACK");
    assert_eq!(w.records[2].streams[0].a.remote.unwrap().rtp.unwrap().port(), 40_002);

    w.a_sends(&call.ok, "UPDATE", 103, &sdp(SDP_A));
    let update = w.all(Who::B).pop().unwrap();
    assert_eq!(w.records[4].streams, w.records[3].streams, "an open offer is not in force");
    w.answer(Who::B, &update, 488, "", "");
    w.forget(Who::B);
    assert_eq!(w.records.last().unwrap().streams, w.records[3].streams);

    // The next node must get beyond our CSeq, however many requests have crossed.
    let before = w.records.len();
    for seq in 104..134 {
        w.a_sends(&call.ok, "INFO", seq, "");
        let info = w.expect(Who::B, "INFO");
        w.answer(Who::B, &info, 200, "", "");
        assert!(info.cseq().unwrap().number < w.records.last().unwrap().b.dialog.local_seq + 20);
    }
    assert!((2..=3).contains(&(w.records.len() - before)));
}

#[test]
fn a_second_takeover_repeats_no_cseq() {
    let (mut record, call) = lost_call();
    let mut last = 0;
    for seq in [102, 103, 104] {
        let mut w = survivor();
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
        assert_eq!(w.records.len(), 0, "a takeover alone needs no write");
        w.a_sends(&call.ok, "INFO", seq, "");
        let sent = w.expect(Who::B, "INFO").cseq().unwrap().number;
        assert!(sent > last);
        last = sent;
        record = w.records.pop().unwrap();
    }
}

#[test]
fn the_duration_limit_outlasts_a_takeover() {
    let mut settings = Settings::new();
    settings.one.max_duration = Some(std::time::Duration::from_secs(60));
    let mut first = settings.begin();
    set_up(&mut first, "", "");
    let [record] = &first.records[..] else { panic!("{:?}", first.records) };
    let mut w = World::new();
    w.ms(40_000);
    w.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    w.ms(19_000);
    assert!(w.cdrs.is_empty());
    w.ms(5_000);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::DurationLimit));
}

/// The last refresh may be half an interval ago, and the peer hangs up 32 s before the end of it.
#[test]
fn rfc4028_10_our_refresh_after_a_takeover_comes_before_the_peer_gives_up() {
    for (age_s, due_s) in [(100, 200..=201), (299, 0..=75), (590, 0..=75), (899, 0..=75)] {
        let (mut record, _) = lost_call();
        record.answered_ms = 1_000_000 - age_s * 1_000;
        record.a.session_timer = None;
        record.b.session_timer =
            Some(crate::contract::ReplicatedSessionTimer { expires_s: 600, we_refresh: true });
        let mut w = survivor();
        let adopted_at = w.now;
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
        w.until(Who::B);
        let waited_s = (w.now - adopted_at).as_secs();
        assert!(due_s.contains(&waited_s), "{waited_s} s in a call of {age_s} s");
    }
}
