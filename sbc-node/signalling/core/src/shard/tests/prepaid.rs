//! Prepaid calls: no INVITE leaves without credit.

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::world::*;
use crate::consult::{Question, Reply, Subject};
use crate::contract::{Command, EndCause, EndedBy, Input};
use crate::routing::Transfers;

fn prepaid_caller() -> World {
    let mut settings = Settings::new();
    settings.pbx.is_prepaid = true;
    settings.begin()
}

/// Answers the one question that is open, and returns its subject.
fn credit(w: &mut World, result: Result<(), u16>) -> Subject {
    let Some((id, Question::Credit(subject))) = w.questions.pop_front() else {
        panic!("{}", w.ladder)
    };
    assert!(w.questions.is_empty());
    w.input(Input::Answered { id, reply: Reply::Credited(result) });
    subject
}

#[test]
fn a_call_asks_once_for_all_its_targets_and_ends_when_its_credit_does() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    w.nothing(Who::B);
    let subject = credit(&mut w, Ok(()));
    assert_eq!(
        [&*subject.trunk, &subject.caller, &subject.called],
        ["pbx", "+4989555", "+4930123"]
    );
    assert_eq!(w.core.charged_call(subject.id, None).unwrap().answered, None);
    let first = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &first, 503, "b", "");
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 200, "c", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    super::basic::a_acks(&mut w, &ok);
    w.expect(Who::C, "ACK");
    assert!(w.questions.is_empty());
    assert_eq!(
        w.core.charged_call(subject.id, None).unwrap().answered.unwrap().1,
        invite.from_tag()
    );

    w.input(Input::Command(Command::NoCredit(subject.id)));
    w.expect(Who::A, "BYE");
    w.expect(Who::C, "BYE");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::NoCredit));
    assert_eq!(w.core.charged_call(subject.id, Some(invite.from_tag())), None);
}

#[test]
fn a_call_without_credit_is_refused_unless_it_is_an_emergency_call() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    credit(&mut w, Err(402));
    w.expect(Who::A, "402");
    w.nothing(Who::B);
    w.assert_clean();

    let mut w = prepaid_caller();
    let invite = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &invite.replacen("sip:+4930123@10.0.0.9", "urn:service:sos", 1));
    w.expect(Who::B, "INVITE");
    assert!(w.questions.is_empty());
}

#[test]
fn a_transferor_pays_for_its_target_and_the_leg_that_it_has_called_is_still_found() {
    let mut settings = Settings::new();
    settings.pbx.is_prepaid = true;
    settings.pbx.transfers = Transfers::CarryOut;
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let first = credit(&mut w, Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.a_confirms();

    w.a_sends(&ok, "REFER", 102, "Refer-To: <sip:+4940999@10.0.0.9>\n");
    w.nothing(Who::B);
    let second = credit(&mut w, Ok(()));
    assert_eq!([&*second.trunk, &second.caller, &second.called], ["pbx", "", "+4940999"]);
    let target = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &target, 200, "target", &sdp(SDP_B));
    let moved = w.core.charged_call(first.id, Some(invite.from_tag())).unwrap();
    assert_eq!(moved.id, second.id);
}

const TO_PREMIUM: &str = "Contact: <sip:+49900123@10.0.0.9>\n";

#[test]
fn a_caller_is_rated_again_for_the_number_of_a_redirection() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    credit(&mut w, Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 302, "b", TO_PREMIUM);
    w.expect(Who::B, "ACK");
    w.nothing(Who::B);
    assert_eq!(&*credit(&mut w, Err(402)).called, "+49900123");
    w.expect(Who::A, "402");
}

#[test]
fn a_trunk_pays_for_its_redirection_unless_the_call_goes_back_to_its_route() {
    let mut settings = Settings::new();
    settings.one.is_prepaid = true;
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 302, "b", TO_PREMIUM);
    w.expect(Who::B, "ACK");
    w.nothing(Who::B);
    let paid = credit(&mut w, Ok(()));
    assert_eq!([&*paid.trunk, &paid.caller, &paid.called], ["one", "", "+49900123"]);
    for who in [Who::B, Who::C] {
        let invite = w.expect(who, "INVITE");
        w.answer(who, &invite, 503, "failed", "");
        w.expect(who, "ACK");
    }
    let (id, question) = w.questions.pop_front().unwrap();
    assert_eq!(question, Question::CreditUnused(paid));
    w.input(Input::Answered { id, reply: Reply::Credited(Ok(())) });
    assert!(w.expect(Who::C, "INVITE").request_uri().unwrap().user() == Some("+4930123"));
}
