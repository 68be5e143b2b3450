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
