//! Prepaid calls: no INVITE leaves without credit.

use std::collections::HashMap;

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::hoster::{A100, A102, B100, Cause, Hoster, hoster};
use super::world::*;
use crate::call_id::CallId;
use crate::consult::{Charge, Payer, Reply, ServiceQuery};
use crate::contract::{
    AdoptMode, CallEnd, ChargedCall, Command, ComponentCommand, EndCause, EndedBy, Input,
    ShardCore, WallClock, WatchReport,
};
use crate::routing::{Assignment, Field, Redirects, Transfers, Translation};
use crate::user_id::UserId;

fn prepaid_caller() -> World {
    let mut settings = Settings::new();
    settings.pbx.is_prepaid = true;
    settings.begin()
}

/// Answers the one query that is open, and returns its charge.
fn credit(w: &mut World, result: Result<(), u16>) -> Charge {
    let Some((id, ServiceQuery::Credit(subject))) = w.service_queries.pop_front() else {
        panic!("{}", w.ladder)
    };
    assert!(w.service_queries.is_empty());
    w.input(Input::Answered { id, reply: Reply::Credited(result) });
    subject
}

/// Takes the reports of charged calls.
pub(super) fn reported(w: &mut World) -> Vec<(CallId, ChargedCall)> {
    let charged = |report| match report {
        WatchReport::Charged(call, state, _) => Some((call, state)),
        _ => None,
    };
    w.watched.drain(..).filter_map(charged).collect()
}

/// Takes the reports, and returns for each one of this call whether its end was pending.
pub(super) fn pending_ends(w: &mut World, call: CallId) -> Vec<bool> {
    let of_call = reported(w).into_iter().filter(|(id, _)| *id == call);
    of_call.map(|(_, report)| report.is_end_pending).collect()
}

/// Lets the node take its own call over, so that the charger gets its reports.
pub(super) fn readopt(w: &mut World, call_id: &str) -> CallId {
    let record = w.records.iter().rfind(|it| *it.a.dialog.call_id == *call_id).unwrap().clone();
    let id = record.id;
    w.input(Input::Command(Command::Forget(id)));
    w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    w.watched.clear();
    id
}

#[test]
fn a_call_asks_once_for_all_its_targets_and_ends_when_its_credit_does() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    w.nothing(Who::B);
    let subject = credit(&mut w, Ok(()));
    assert_eq!([&*subject.trunk, &subject.called], ["pbx", "+4930123"]);
    assert_eq!(reported(&mut w), [(subject.id, ChargedCall::default())]);
    let first = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &first, 503, "b", "");
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 200, "c", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    super::basic::a_acks(&mut w, &ok);
    w.expect(Who::C, "ACK");
    assert!(w.service_queries.is_empty());
    let [(_, up)] = &reported(&mut w)[..] else { panic!("one report of the answer") };
    let (answered_ms, [_, b]) = up.answered.clone().unwrap();
    assert_eq!(&*b, invite.from_tag());
    assert_eq!(&*subject.description.as_ref().unwrap().outgoing_trunk, "one");
    assert_eq!(up.outgoing_trunk.as_deref(), Some("two"));

    w.ms(70);
    w.order(ComponentCommand::NoCredit(subject.id));
    w.expect(Who::A, "BYE");
    w.expect(Who::C, "BYE");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::NoCredit));
    let end = Some(CallEnd { at_ms: answered_ms + 70, status: 200, ..CallEnd::default() });
    assert_eq!(reported(&mut w), [(subject.id, ChargedCall { end, ..up.clone() })]);
}

#[test]
fn the_last_report_has_the_answer_in_the_present_time_of_day() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    let subject = credit(&mut w, Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    w.a_confirms();
    let answered_ms = |w: &mut World| reported(w).pop().unwrap().1.answered.unwrap().0;
    let unix_ms = answered_ms(&mut w) - 60_000;
    w.core.follow_clock(WallClock { at: w.now, unix_ms, offset_ms: None });
    w.input(Input::Command(Command::Forget(subject.id)));
    assert_eq!(answered_ms(&mut w), unix_ms);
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
    assert!(w.service_queries.is_empty());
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
    assert_eq!(
        (&*second.trunk, &second.payer, &*second.called),
        ("pbx", &Payer::default(), "+4940999")
    );
    let target = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &target, 200, "target", &sdp(SDP_B));
    let last: HashMap<_, _> = reported(&mut w).into_iter().collect();
    let CallEnd { is_transferred, may_go_on, .. } = last[&first.id].end.unwrap();
    assert!(is_transferred && !may_go_on);
    assert_eq!(&*last[&second.id].answered.as_ref().unwrap().1[0], invite.from_tag());
}

#[test]
fn the_end_of_a_call_is_pending_while_its_transfer_waits_for_an_open_offer() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    let first = credit(&mut w, Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.a_confirms();
    w.a_sends(&ok, "REFER", 102, "Refer-To: <sip:+4940999@10.0.0.9>\n");
    credit(&mut w, Ok(()));
    let target = w.expect(Who::B, "INVITE");
    w.b_sends(&invite, "b", "INVITE", 1, &format!("{}a=sendonly\n", sdp(SDP_B)));
    assert!(!pending_ends(&mut w, first.id).contains(&true));
    w.answer(Who::B, &target, 200, "target", &sdp(SDP_B));
    assert_eq!(pending_ends(&mut w, first.id), [true], "{}", w.ladder);
}

#[test]
fn a_refer_of_a_prepaid_trunk_never_reaches_the_other_side() {
    let mut w = prepaid_caller();
    w.a_invites(&sdp(SDP_A));
    credit(&mut w, Ok(()));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.a_confirms();
    w.a_sends(&ok, "REFER", 102, "Refer-To: <sip:+49900123@10.0.0.9>\n");
    assert_eq!(&*credit(&mut w, Err(402)).called, "+49900123");
    w.nothing(Who::B);

    let mut w = prepaid_caller();
    let invite = invite_text(&mut w, "Refer-To: <sip:+49900123@10.0.0.9>\n");
    w.says(Who::A, &invite.replace("INVITE", "REFER"));
    w.expect(Who::A, "403");
    w.nothing(Who::B);
}

#[test]
fn a_redirection_by_a_prepaid_trunk_never_reaches_the_caller() {
    let mut settings = Settings::new();
    settings.one.is_prepaid = true;
    settings.one.redirects = Redirects::Pass;
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 302, "b", TO_PREMIUM);
    assert_eq!(&*credit(&mut w, Err(402)).trunk, "one");
    w.expect(Who::A, "480");
}

#[test]
fn a_call_is_terminating_if_it_goes_further_into_the_network() {
    let h = prepaid_phones();
    let ways = [["two", "pbx"], ["two", "one"], ["pbx", "one"], ["one", "two"], ["one", "one"]];
    assert_eq!(ways.map(|way| h.w.core.is_terminating(way)), [true, true, true, false, false]);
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
    assert_eq!((&*paid.trunk, &paid.payer, &*paid.called), ("one", &Payer::default(), "+49900123"));
    for who in [Who::B, Who::C] {
        let invite = w.expect(who, "INVITE");
        w.answer(who, &invite, 503, "failed", "");
        w.expect(who, "ACK");
    }
    let (id, query) = w.service_queries.pop_front().unwrap();
    assert_eq!(query, ServiceQuery::CreditUnused(Charge { description: None, ..paid }));
    w.input(Input::Answered { id, reply: Reply::Credited(Ok(())) });
    assert!(w.expect(Who::C, "INVITE").request_uri().unwrap().user() == Some("+4930123"));
}

fn prepaid_phones() -> Hoster {
    let mut settings = hoster();
    settings.one.is_prepaid = true;
    settings.one.foreign_callers = true;
    Hoster::begin(settings)
}

fn payer(user: &str, number: &str) -> Payer {
    Payer { user: Some(UserId::new(user)), number: Some(number.to_owned()) }
}

#[test]
fn a_user_pays_under_its_own_number_however_it_causes_a_call() {
    // User 102 has no caller ID, but an alias.
    for (phone, number) in [(A100, "+4930111100"), (A102, "+4930111102")] {
        for cause in Cause::ALL
            .into_iter()
            .filter(|it| !matches!(it, Cause::ClickToDial | Cause::TransferByApi))
        {
            let mut h = prepaid_phones();
            h.causes(phone, cause, "sip:+4989100@a.example");
            assert_eq!(credit(&mut h.w, Ok(())).payer, payer(phone.0, number), "{cause:?}");
        }
    }
}

#[test]
fn rfc3325_5_no_header_of_a_phone_names_the_account_of_another() {
    for number in ["+4930111101", "+4940222100", "+4989555"] {
        let mut h = prepaid_phones();
        let name = format!("<sip:{number}@a.example>");
        let rest = format!("P-Asserted-Identity: {name}\nDiversion: {name}\n{}", sdp(SDP_A));
        A100.sends_as(&mut h.w, &name, "INVITE", "sip:+4989100@a.example", &rest);
        let own = payer(A100.0, "+4930111100");
        assert_eq!(credit(&mut h.w, Ok(())).payer, own, "{number}");
        for trunk in ["one", "pbx"] {
            assert_eq!(h.w.core.calling_party(trunk, own.user.as_ref(), number), own);
        }
    }
}

#[test]
fn a_translation_does_not_give_a_user_the_account_of_another_tenant() {
    let mut settings = hoster();
    let (pattern, replace) = (regex::Regex::new("^(1..)$").unwrap(), "+4930111$1".into());
    settings.one.translate_in =
        vec![Translation { fields: vec![Field::From], when: vec![], pattern, replace }];
    let h = Hoster::begin(settings);
    for (phone, number) in [(A100, "+4930111100"), (B100, "+4940222100")] {
        let own = payer(phone.0, number);
        assert_eq!(h.w.core.calling_party("one", own.user.as_ref(), "100"), own);
    }
}

#[test]
fn a_translation_does_not_give_a_user_the_account_of_a_trunk() {
    let mut settings = hoster();
    let (pattern, replace) = (regex::Regex::new("^(1..)$").unwrap(), "+4989555$1".into());
    settings.one.translate_in =
        vec![Translation { fields: vec![Field::From], when: vec![], pattern, replace }];
    let h = Hoster::begin(settings);
    let user = UserId::new(A100.0);
    let charged = || h.w.core.calling_party("one", Some(&user), "100");
    assert_eq!(charged(), payer(A100.0, "+4989555100"));
    let row = Assignment { to: "pbx".into(), fallback: None };
    h.w.config.routing.rows().numbers.set("+4989555100".parse().unwrap(), row).unwrap();
    assert_eq!(charged(), payer(A100.0, "+4930111100"));
}

#[test]
fn a_block_does_not_give_a_user_the_account_of_a_trunk_within_it() {
    let mut settings = hoster();
    let users = std::sync::Arc::make_mut(&mut settings.registrar.as_mut().unwrap().users);
    assert!(users.alias("+49301117*@a.example", A100.0));
    let h = Hoster::begin(settings);
    for number in ["+49*", "+4930111701"] {
        let row = Assignment { to: "pbx".into(), fallback: None };
        h.w.config.routing.rows().numbers.set(number.parse().unwrap(), row).unwrap();
    }
    for (from, number) in [("+4930111700", "+4930111700"), ("+4930111701", "+4930111100")] {
        let own = payer(A100.0, number);
        assert_eq!(h.w.core.calling_party("one", own.user.as_ref(), from), own);
    }
}

#[test]
fn rfc3325_5_a_trunk_names_an_account_if_it_is_trusted_or_has_the_number() {
    let asserted = "P-Asserted-Identity: <tel:+49-89-777>\n";
    let diverted = "Diversion: <sip:+4989888@10.0.0.1>\n";
    for (is_trusted, holder, headers, wanted) in [
        (false, "one", asserted, None),
        (false, "pbx", asserted, Some("+4989555")),
        (true, "one", "", Some("+4989555")),
        (true, "one", asserted, Some("+4989777")),
        (true, "one", "P-Asserted-Identity: <sip:joe@h>, <tel:+4989777>\n", Some("+4989777")),
        (
            true,
            "one",
            "P-Asserted-Identity: <tel:+4989777>\nHistory-Info: <sip:1@h;cause=302>\n",
            None,
        ),
        (true, "one", diverted, Some("+4989888")),
        (true, "one", "History-Info: <sip:1@h;cause=302>;index=1.1\n", None),
    ] {
        let mut settings = Settings::new();
        settings.pbx.is_prepaid = true;
        settings.pbx.trusted = is_trusted;
        let mut w = settings.begin();
        let row = Assignment { to: holder.into(), fallback: None };
        w.config.routing.rows().numbers.set("+49895*".parse().unwrap(), row).unwrap();
        w.a_invites(&format!("{headers}{}", sdp(SDP_A)));
        assert_eq!(credit(&mut w, Ok(())).payer.number.as_deref(), wanted, "{holder} {headers}");
    }
}

#[test]
fn the_record_of_an_untrusted_trunk_never_shows_the_number_of_a_user() {
    let h = prepaid_phones();
    let shown = |trunk, from| h.w.core.calling_party(trunk, None, from).number;
    for from in ["+4930111101", "004930111101", "4930111101"] {
        assert_eq!((shown("two", from), shown("pbx", from).as_deref()), (None, Some(from)));
    }
    assert_eq!(shown("two", "+4989555").as_deref(), Some("+4989555"));
}

#[test]
fn a_name_without_a_password_is_no_account() {
    let mut settings = hoster();
    settings.one.is_prepaid = true;
    std::sync::Arc::make_mut(&mut settings.registrar.as_mut().unwrap().policy).auth = None;
    let mut h = Hoster::begin(settings);
    A100.calls(&mut h.w, "sip:+4989100@a.example");
    assert_eq!(credit(&mut h.w, Ok(())).payer, Payer::default());
    assert_eq!(h.w.core.calling_party("one", Some(&UserId::new(A100.0)), "100"), Payer::default());
}
