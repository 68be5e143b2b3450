//! `<Dial>`, as a bridge and as a transfer.

use sbc_base::secret::Secret;

use super::*;

/// The session that calls the target of the caller's `<Dial>`, and its INVITE.
fn target_of(caller: &mut World) -> (World, Message) {
    let (consultation_request, setup) =
        (caller.consultation_requests.pop().expect("a second call"), scripted(None, None));
    let new = new_call(&setup);
    let mut target = World::of(
        caller.now,
        Session::consultation(caller.now, setup, &new, &consultation_request).unwrap(),
    );
    let invite = target.sip.pop().expect("an INVITE");
    (target, invite)
}

/// Lets the target answer, and talk with the caller for 1.2 s.
fn answered_target(caller: &mut World) -> World {
    let (mut target, invite) = target_of(caller);
    target.callee(&invite, 200);
    talk([&mut *caller, &mut target], 60);
    assert!(caller.played().ends_with(&[2; 160]) && target.played().ends_with(&[1; 160]));
    target
}

#[test]
fn a_dial_is_a_transfer_only_if_the_script_has_no_further_use_for_the_call() {
    let mut with_resource = without_callback();
    with_resource.settings.account = Some("AC1".into());
    with_resource.settings.secret = Some(Secret::new("secret"));
    for (setup, verbs, is_bridge) in [
        (without_callback(), "<Dial>1</Dial>", false),
        (without_callback(), "<Dial><Number>1</Number><Number>2</Number></Dial><Hangup/>", false),
        (without_callback(), "<Dial action='/a'><Sip>sips:a@b.example</Sip></Dial>", false),
        (without_callback(), "<Dial action='/a'>1</Dial>", true),
        (without_callback(), "<Dial>1</Dial><Dial>2</Dial>", true),
        (scripted(None, None), "<Dial>1</Dial>", true),
        (with_resource, "<Dial>1</Dial>", true),
    ] {
        let mut w = incoming(setup);
        w.document(verbs);
        w.acknowledged();
        let refers = w.sip.iter().any(|it| it.has(HeaderName::ReferTo));
        assert_eq!(
            (w.consultation_requests.len() == 1, refers),
            (is_bridge, !is_bridge),
            "{verbs}"
        );
    }
}

#[test]
fn a_transfer_tries_its_numbers_in_turn() {
    let mut w = incoming(without_callback());
    w.document("<Dial timeout='5'><Number>1</Number><Number>2</Number></Dial>");
    w.acknowledged();
    assert!(w.refers_to(202).starts_with("<sip:1@"));
    w.frames(251);
    assert!(w.refers_to(202).ends_with(";method=CANCEL>"));
    w.core("NOTIFY", 2, "SIP/2.0 487 X\r\n");
    assert!(w.refers_to(202).starts_with("<sip:2@"));
}

#[test]
fn the_action_learns_the_outcome_of_the_last_number() {
    for (responses, status) in
        [([100, 486], "busy"), ([180, 408], "no-answer"), ([100, 408], "failed")]
    {
        let mut w = with("<Dial action='/after'><Number>1</Number><Number>2</Number></Dial>");
        w.acknowledged();
        for uri in ["sip:1@127.0.0.9", "sip:2@127.0.0.9"] {
            let (mut target, invite) = target_of(&mut w);
            assert_eq!(invite.request_uri_str(), uri);
            responses.iter().for_each(|response| target.callee(&invite, *response));
            talk([&mut w, &mut target], 1);
        }
        let fields = w.fetch().expect("the action").fields;
        assert_eq!((&*fields["DialCallStatus"], fields.get("DialCallDuration")), (status, None));
    }
}

#[test]
fn the_action_follows_when_the_target_hangs_up_and_its_document_runs() {
    let mut w = with("<Dial action='/after'>1</Dial>");
    w.acknowledged();
    let mut target = answered_target(&mut w);
    assert_eq!((w.fetch(), w.row().status), (None, Status::InProgress));
    target.core("BYE", 1, "");
    talk([&mut w, &mut target], 1);
    let fields = w.document(CONNECT).fields;
    assert_eq!([&fields["DialCallStatus"], &fields["DialCallDuration"]], ["completed", "2"]);
    assert_eq!(w.handshake().url, "wss://bot.example/ws");
}

#[test]
fn a_time_limit_or_an_update_ends_both_calls_of_a_dial() {
    for update in ["TimeLimit=1", "Status=completed"] {
        let mut w = with("<Dial action='/after'>1</Dial><Say>a</Say>");
        w.acknowledged();
        let mut target = answered_target(&mut w);
        w.update(1, update);
        talk([&mut w, &mut target], 23);
        w.responds("BYE", 200);
        target.responds("BYE", 200);
        assert_eq!(
            (w.row().status, w.callbacks("DialCallStatus")),
            (Status::Completed, vec!["completed"])
        );
    }
}

#[test]
fn the_target_sees_the_caller_unless_it_withholds_its_number() {
    for (privacy, shown) in
        [("", "<sip:+4940100@"), ("Privacy: id\r\n", "\"Anonymous\" <sip:anonymous@")]
    {
        let invite = request("INVITE", (NUMBER, ""), 1, privacy, OFFER);
        let mut w = World::invited(scripted(None, None), &invite);
        w.document("<Dial>1</Dial>");
        w.core("ACK", 1, "");
        let (_, invite) = target_of(&mut w);
        assert!(invite.header(HeaderName::From).unwrap().starts_with(shown), "{invite:?}");
    }
}

#[test]
fn an_attribute_that_would_change_the_call_is_named_in_the_cdr() {
    let mut w = with("<Dial><Number sendDigits='1'>1</Number></Dial>");
    w.acknowledged();
    w.frames(1);
    assert_eq!(
        (w.consultation_requests.len(), &*w.fault()),
        (1, "TwiML Has The Ignored Attribute sendDigits")
    );
}
