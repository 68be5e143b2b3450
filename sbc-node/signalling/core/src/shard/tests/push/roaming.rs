//! Apps that change their network during a call.

use super::*;
use crate::shard::tests::basic::a_request;
use crate::shard::tests::hoster::acknowledge;

/// An app that has rung by its first connection, and is called again by the second. Returns both INVITEs.
fn moved_while_ringing(w: &mut World) -> [Message; 2] {
    register(w, 1, PUSH);
    call(w);
    let first = w.expect(Who::B, "INVITE");
    phone_answers(w, 1, &first, 180, "");
    expect_ringing(w);
    register(w, 2, PUSH);
    settle(w);
    let second = w.expect(Who::B, "INVITE sip:bob@10.9.9.9:2");
    assert_eq!(second.call_id().unwrap(), first.call_id().unwrap());
    w.nothing(Who::B);
    [first, second]
}

/// A flow over UDP from the other network.
fn mobile() -> Flow {
    Who::C.flow()
}

fn register_by(w: &mut World, flow: Flow, seq: u64) {
    send_register_by(w, flow, seq, &format!("<sip:bob@10.9.9.{seq}{PUSH}>"));
    settle(w);
}

#[test]
fn an_app_that_moves_while_it_rings_is_called_again() {
    let mut w = with_push().begin();
    let [first, second] = moved_while_ringing(&mut w);
    phone_answers(&mut w, 2, &second, 180, "");
    assert_eq!(w.expect(Who::B, "CANCEL").from_tag(), first.from_tag());
    expect_ringing(&mut w);
    phone_answers(&mut w, 2, &second, 200, &sdp(SDP_B));
    w.expect(Who::A, "200");
    assert!(w.service_queries.is_empty());
}

#[test]
fn an_app_that_has_kept_its_invite_may_refuse_the_second_and_answer_the_first() {
    for status in [482, 486] {
        let mut w = with_push().begin();
        let [first, second] = moved_while_ringing(&mut w);
        phone_answers(&mut w, 2, &second, status, "");
        w.nothing(Who::A);
        phone_answers(&mut w, 2, &first, 200, &sdp(SDP_B));
        w.expect(Who::A, "200");
    }
}

#[test]
fn an_app_that_declines_at_its_new_contact_ends_the_call() {
    let mut w = with_push().begin();
    let [_, second] = moved_while_ringing(&mut w);
    phone_answers(&mut w, 2, &second, 480, "");
    w.expect(Who::A, "480");
}

#[test]
fn moves_are_bounded_and_do_not_extend_the_ring_time() {
    let mut settings = with_push();
    settings.calls.ring_timeout = Duration::from_secs(15);
    let mut w = settings.begin();
    register(&mut w, 1, PUSH);
    call(&mut w);
    let mut invites = 0;
    for conn in 1..15 {
        for invite in w.all(Who::B).iter().filter(|m| m.as_bytes().starts_with(b"INVITE")) {
            invites += 1;
            phone_answers(&mut w, conn, invite, 180, "");
        }
        w.ms(1_000);
        send_register(&mut w, conn + 1, PUSH);
        settle(&mut w);
    }
    assert_eq!(invites, 9);
    w.forget(Who::A);
    w.ms(1_100);
    w.expect(Who::A, "408");
}

#[test]
fn a_phone_without_a_token_is_recognised_after_its_connection_has_closed() {
    let mut w = with_push().begin();
    register(&mut w, 1, "");
    call(&mut w);
    let first = w.expect(Who::B, "INVITE");
    phone_answers(&mut w, 1, &first, 180, "");
    w.input(Input::ConnClosed { flow: flow(1) });
    register(&mut w, 2, "");
    settle(&mut w);
    w.expect(Who::B, "INVITE sip:bob@10.9.9.9:2");
}

#[test]
fn an_app_that_moves_to_another_node_is_called_again() {
    let mut other = with_push().begin();
    register_by(&mut other, mobile(), 2);
    let record = other.aors[0].bindings[0].clone();
    let mut w = with_push().begin();
    register_by(&mut w, Who::B.flow(), 1);
    call(&mut w);
    let first = w.all(Who::B).pop().unwrap();
    w.answer(Who::B, &first, 180, "bobtag", "");
    let deleted = vec![crate::registrar::contact_key(first.request_uri_str())];
    let bindings = vec![ReplicatedBinding { record, ours: false, keeper: false }];
    w.input(Input::Bindings(Box::new(AorState {
        aor: "bob@example.com".into(),
        bindings,
        deleted,
    })));
    settle(&mut w);
    w.expect(Who::C, "INVITE sip:bob@10.9.9.2");
}

/// A call to the app that is up. Returns the 2xx that the caller has got.
fn talks(w: &mut World) -> Message {
    register_by(w, Who::B.flow(), 1);
    call(w);
    let invite = w.all(Who::B).pop().unwrap();
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.all(Who::A).pop().unwrap();
    w.a_sends(&ok, "ACK", 101, "");
    w.expect(Who::B, "ACK");
    ok
}

#[test]
fn an_answered_call_follows_the_app_and_asks_for_its_media_address() {
    let mut w = with_push().begin();
    let ok = talks(&mut w);
    register_by(&mut w, mobile(), 2);
    w.expect(Who::C, "200");
    w.ms(2_100);
    let invite = w.expect(Who::C, "INVITE sip:bob@10.9.9.2");
    w.answer(Who::C, &invite, 200, "", &sdp(SDP_B));
    w.expect(Who::C, "ACK");
    w.a_sends(&ok, "BYE", 102, "");
    w.expect(Who::C, "BYE");
    w.nothing(Who::B);
}

#[test]
fn a_request_that_went_to_the_former_network_is_repeated() {
    for (method, rest) in [("BYE", String::new()), ("INVITE", sdp(&format!("{SDP_A}a=sendonly\n")))]
    {
        let mut w = with_push().begin();
        let ok = talks(&mut w);
        let request = a_request(&mut w, &ok, method, 102, &rest);
        w.says(Who::A, &request);
        w.expect(Who::B, method);
        register_by(&mut w, mobile(), 2);
        w.expect(Who::C, "200");
        w.expect(Who::C, method);
    }
}

#[test]
fn another_phone_of_the_user_does_not_get_the_call() {
    let mut w = with_push().begin();
    let ok = talks(&mut w);
    send_register_by(
        &mut w,
        mobile(),
        2,
        &format!("<sip:bob@10.9.9.2{}>", PUSH.replace("00", "11")),
    );
    settle(&mut w);
    w.a_sends(&ok, "BYE", 102, "");
    w.expect(Who::B, "BYE");
}

#[test]
fn an_app_that_moves_while_it_calls_gets_the_answer() {
    for is_answered_before in [false, true] {
        let mut settings = with_push();
        settings.one.symmetric = true;
        let mut w = settings.begin();
        register_by(&mut w, Who::B.flow(), 1);
        says(&mut w, Who::B, "INVITE", "+4989777", &sdp(SDP_B));
        let invite = w.expect(Who::A, "INVITE");
        w.answer(Who::A, &invite, 180, "far", "");
        if is_answered_before {
            w.answer(Who::A, &invite, 200, "far", &sdp(SDP_A));
        }
        register_by(&mut w, mobile(), 2);
        w.expect(Who::C, "200");
        if !is_answered_before {
            w.expect(Who::C, "180");
            w.answer(Who::A, &invite, 200, "far", &sdp(SDP_A));
        }
        assert_eq!(w.expect(Who::C, "200").cseq().unwrap().method, "INVITE");
        acknowledge(&mut w, Who::C);
        w.ms(2_100);
        w.expect(Who::C, "INVITE sip:bob@10.9.9.2");
    }
}

#[test]
fn a_phone_that_changes_its_contact_on_the_same_flow_rings_once() {
    let contacts = [
        "<sip:bob@192.168.1.20:5060;ob>",
        "<sip:bob@192.0.2.1:5060;ob>",
        "<sip:bob@192.0.2.1;rinstance=2>",
        "<sip:bob-2@192.0.2.1:5060>",
    ];
    for (former, new) in contacts.iter().flat_map(|former| contacts.map(|new| (former, new))) {
        let mut w = with_push().begin();
        let instance = ";+sip.instance=\"<urn:uuid:00000000-0000-4000-8000-000000000010>\"";
        send_register_by(&mut w, Who::B.flow(), 1, &format!("{former}{instance}"));
        call(&mut w);
        let invite = w.all(Who::B).pop().unwrap();
        w.answer(Who::B, &invite, 180, "bobtag", "");
        send_register_by(&mut w, Who::B.flow(), 2, &format!("{new}{instance}"));
        w.expect(Who::B, "200");
        settle(&mut w);
        w.nothing(Who::B);
    }
}
