//! A third party in a call: who hears whom in each mode, rights, transfers and takeovers.
//!
//! The carrier calls agent 100. User 101 supervises 100, and user 102 supervises nobody.

use std::sync::Arc;
use std::time::Duration;

use super::basic::{SDP_A, sdp};
use super::centre::{Centre, Services};
use super::hoster::*;
use super::world::*;
use crate::call_id::CallId;
use crate::contract::{
    AdoptMode, CallState, CallSummary, Command, Control, Input, MediaReport, Obstacle, Requester,
    ShardCore, SupervisionAction, SupervisionMode, SupervisionPolicy, SupervisionRefusal,
    SupervisionRequest, SupervisorRights,
};
use crate::media::{Digit, Mixing, Side};
use crate::sip::HeaderName;
use SupervisionMode::{Join, Listen, Whisper};

const NOBODY: [bool; 2] = [false, false];
const AGENT: [bool; 2] = [false, true];
const BOTH: [bool; 2] = [true, true];

fn settings(highest_mode: SupervisionMode, supervised: &[Phone]) -> Settings {
    let supervises = supervised.iter().map(|phone| phone.0.into()).collect();
    let policy = SupervisionPolicy {
        code: Some("*55".into()),
        ring: Duration::from_secs(30),
        supervisors: [(A101.0.into(), SupervisorRights { supervises, highest_mode })].into(),
        ..SupervisionPolicy::default()
    };
    let mut settings = hoster();
    settings.calls.supervision = Some(Arc::new(policy));
    settings.admission.emergency = vec!["112".into()];
    settings.routes.insert(0, route(prefixes(&["112"]), to("pbx")));
    settings
}

struct Office(Centre);

impl Office {
    /// The agent talks with the carrier's caller.
    fn begin(settings: Settings) -> Office {
        let mut c = Centre::begin_with(settings, Services::default());
        c.h.carrier_calls(A100, "");
        c.settle();
        c.responds(A100, 200);
        Office(c)
    }

    /// The supervisor listens, by its feature code.
    fn supervised(settings: Settings) -> Office {
        let mut office = Office::begin(settings);
        assert_eq!(office.0.dials(A101, "*55100"), Some(200));
        office.0.wait_s(2);
        office.0.responds(A101, 200);
        office
    }

    fn call(&self, is_third_party: bool) -> Option<CallSummary> {
        let mut calls = self.0.h.w.core.calls().filter(|call| call.state == CallState::Up);
        calls.find(|call| call.third_party.is_some() == is_third_party)
    }

    fn watched(&self) -> CallId {
        self.call(false).unwrap().id
    }

    fn mixing(&self, is_third_party: bool, side: Side) -> Mixing {
        let session = self.call(is_third_party).unwrap().media.unwrap();
        let port = self.0.h.w.anchor.port((session, 0, side)).unwrap();
        port.processing.mixing.as_deref().cloned().unwrap_or_default()
    }

    /// Whether the caller and the callee hear the third party. Checks that the third party hears both.
    #[track_caller]
    fn hearers(&self) -> [bool; 2] {
        let third = self.mixing(true, Side::B);
        Side::BOTH.map(|side| {
            let own = self.mixing(false, side);
            assert!(third.hears.contains(&own.speaks_as.unwrap()), "{}", self.0.h.w.ladder);
            assert!(own.hears.iter().all(|voice| Some(*voice) == third.speaks_as));
            !own.hears.is_empty()
        })
    }

    #[track_caller]
    fn assert_unwatched(&self) {
        assert!(self.call(true).is_none(), "{}", self.0.h.w.ladder);
        assert_eq!(Side::BOTH.map(|side| self.mixing(false, side)), <[Mixing; 2]>::default());
    }

    /// Whether the two sides and the third party hear a tone, which then ends.
    fn take_tones(&mut self) -> [bool; 3] {
        [(false, Side::A), (false, Side::B), (true, Side::B)].map(|(is_third_party, side)| {
            let session = self.call(is_third_party).unwrap().media.unwrap();
            let w = &mut self.0.h.w;
            let play = w.anchor.port((session, 0, side)).unwrap().processing.play.clone();
            let Some(play) = play else { return false };
            let report = MediaReport::Played { side, began_ms: play.began_ms };
            w.input(Input::MediaReport { session, report });
            true
        })
    }

    fn ask(&mut self, action: SupervisionAction, side: Option<Side>) -> Result<(), Obstacle> {
        let by = Requester::Application("ann".into());
        let control = Control::ThirdParty(Box::new(SupervisionRequest { by, action, side }));
        let result = self.0.h.w.control(self.watched(), &control);
        self.0.settle();
        result
    }

    fn invite(&mut self, to: &str, mode: SupervisionMode) -> Result<(), Obstacle> {
        self.ask(SupervisionAction::Invite { to: to.into(), mode }, None)
    }

    fn presses(&mut self, key: char) {
        let session = self.call(true).unwrap().media.unwrap();
        let report = MediaReport::Digit { side: Side::B, digit: Digit::new(key, 120).unwrap() };
        self.0.h.w.input(Input::MediaReport { session, report });
        self.0.settle();
    }

    fn hang_up(&mut self, call: CallId) {
        self.0.h.w.input(Input::Command(Command::Hangup(call)));
        self.0.settle();
    }

    /// The agent transfers the caller to a colleague, who answers.
    fn transfers_to(&mut self, phone: Phone) {
        let refer = Control::Refer { by: Side::B, to: phone.0.into() };
        self.0.h.w.control(self.watched(), &refer).unwrap();
        self.0.settle();
        self.0.responds(phone, 200);
    }

    /// Ends the watched call, and returns the steps in its CDR as `step by`.
    fn finish(mut self) -> Vec<String> {
        let id = self.watched();
        self.hang_up(id);
        assert!(self.call(true).is_none());
        self.0.assert_empty();
        self.0.h.w.assert_clean();
        let cdr = self.0.h.w.cdrs.iter().find(|cdr| cdr.call == id).unwrap();
        let entries = cdr.billing.supervision.iter().flat_map(|it| &it.entries);
        entries.map(|entry| format!("{} {}", entry.step.as_str(), entry.by)).collect()
    }
}

#[test]
fn an_application_changes_the_mode_without_a_message_to_the_two_sides() {
    let mut office = Office::begin(settings(Listen, &[]));
    let seen = |office: &Office| [Who::A, A100.who()].map(|it| received(&office.0.h.w, it).len());
    let before = seen(&office)[0];
    office.invite("102", Listen).unwrap();
    assert_eq!(office.mixing(false, Side::B), Mixing::default());
    let invite = office.0.responds(A102, 200);
    let from = invite.header(HeaderName::From).unwrap();
    assert!(from.starts_with("\"Supervision\" <sip:100@"), "{from}");
    assert_eq!((office.hearers(), office.take_tones()), (NOBODY, [false; 3]));

    office.ask(SupervisionAction::SetMode(Whisper), None).unwrap();
    assert_eq!((office.hearers(), office.take_tones()), (AGENT, [false; 3]));
    office.ask(SupervisionAction::SetMode(Whisper), Some(Side::A)).unwrap();
    assert_eq!(office.hearers(), [true, false]);
    office.ask(SupervisionAction::SetMode(Join), None).unwrap();
    assert_eq!((office.hearers(), office.take_tones()), (BOTH, [true; 3]));
    assert_eq!(Side::BOTH.map(|side| office.mixing(false, side).is_recorded), [true, false]);
    // User 102 supervises nobody, so its digits mean nothing.
    office.presses('4');
    assert_eq!(office.hearers(), BOTH);

    assert_eq!(office.invite("101", Listen), Err(SupervisionRefusal::Occupied.into()));
    office.ask(SupervisionAction::Dismiss, None).unwrap();
    office.assert_unwatched();
    assert_eq!(seen(&office)[0], before);
    let wanted = [
        "invited ann",
        "listen 102@a.example",
        "whisper ann",
        "whisper ann",
        "join ann",
        "refused ann",
        "left ann",
    ];
    assert_eq!(office.finish(), wanted);
}

#[test]
fn a_supervisor_is_called_back_and_changes_its_mode_within_its_rights() {
    let mut office = Office::supervised(settings(Whisper, &[A100]));
    for (key, wanted) in [('1', NOBODY), ('5', AGENT), ('6', AGENT), ('4', NOBODY)] {
        office.presses(key);
        assert_eq!(office.hearers(), wanted, "after {key}");
    }
    let refused = Err(SupervisionRefusal::NoRight.into());
    assert_eq!(office.ask(SupervisionAction::SetMode(Join), None), refused);
    assert_eq!(office.ask(SupervisionAction::SetMode(Whisper), Some(Side::A)), refused);
    let own = office.call(true).unwrap().id;
    office.hang_up(own);
    office.assert_unwatched();
    let steps: Vec<String> = office.finish();
    let steps: Vec<&str> = steps.iter().map(|step| step.split(' ').next().unwrap()).collect();
    let wanted =
        ["invited", "listen", "whisper", "refused", "listen", "refused", "refused", "left"];
    assert_eq!(steps, wanted);
}

#[test]
fn the_feature_code_needs_a_right_to_the_user_and_a_call_of_it() {
    let mut office = Office::begin(settings(Join, &[A102]));
    assert_eq!(office.0.dials(A102, "*55100"), Some(403));
    assert_eq!(office.0.dials(B101, "*55100"), Some(403));
    assert_eq!(office.0.dials(A101, "*55102"), Some(404));
    assert_eq!(office.0.dials(A101, "*55100"), Some(403));
    office.0.wait_s(2);
    office.assert_unwatched();
    assert_eq!(office.finish(), ["refused 101@a.example"]);
}

#[test]
fn other_tenants_emergency_calls_and_a_node_without_the_section_are_refused() {
    let mut office = Office::begin(settings(Join, &[A100]));
    assert_eq!(office.invite(B101.0, Listen), Err(SupervisionRefusal::OtherTenant.into()));
    assert_eq!(office.invite("1 <x>", Listen), Err(Obstacle::Target));
    let no_third_party = Err(SupervisionRefusal::NoThirdParty.into());
    assert_eq!(office.ask(SupervisionAction::SetMode(Join), None), no_third_party);
    office.finish();

    let mut office = Office::begin(hoster());
    assert_eq!(office.invite("101", Listen), Err(SupervisionRefusal::Disabled.into()));

    let mut office = Office(Centre::begin_with(settings(Join, &[A100]), Services::default()));
    office.0.dials(A100, "112");
    let invite = office.0.h.carrier_got().unwrap();
    office.0.h.w.answer(Who::A, &invite, 200, "carrier", &sdp(SDP_A));
    office.0.settle();
    assert_eq!(office.invite("101", Join), Err(SupervisionRefusal::Emergency.into()));
}

#[test]
fn a_third_party_that_does_not_answer_leaves_the_call_as_it_was() {
    let mut office = Office::begin(settings(Join, &[A100]));
    office.invite("101", Join).unwrap();
    office.0.responds(A101, 486);
    office.assert_unwatched();
    office.invite("101", Join).unwrap();
    office.0.responds(A101, 180);
    // The end of the watched call cancels the second invitation.
    assert_eq!(office.finish(), ["invited ann", "left 101@a.example", "invited ann"]);
}

#[test]
fn a_whisper_becomes_listening_in_a_transfer_and_a_joined_party_stays() {
    for (key, hearers, tones) in [('5', NOBODY, [false; 3]), ('6', BOTH, [true, true, false])] {
        let mut office = Office::supervised(settings(Join, &[A100, A102]));
        office.presses(key);
        office.take_tones();
        let first = office.watched();
        office.transfers_to(A102);
        assert_ne!(office.watched(), first);
        assert_eq!((office.hearers(), office.take_tones()), (hearers, tones));
        assert_eq!(office.call(true).unwrap().third_party.unwrap().call, office.watched());
        office.0.wait_s(20);
        office.presses('5');
        assert_eq!(office.hearers(), AGENT);
        office.finish();
    }
}

#[test]
fn an_outside_listener_does_not_follow_the_call_to_another_tenant() {
    for (target, number, stays) in [(A102, "102", true), (B101, "+4940222101", false)] {
        let mut office = Office::begin(settings(Join, &[]));
        office.invite("+4989123456", Listen).unwrap();
        let invite = office.0.h.carrier_got().unwrap();
        office.0.h.w.answer(Who::A, &invite, 200, "carrier", &sdp(SDP_A));
        office.0.settle();
        assert_eq!(office.hearers(), NOBODY);
        let refer = Control::Refer { by: Side::B, to: number.into() };
        office.0.h.w.control(office.watched(), &refer).unwrap();
        office.0.settle();
        office.0.responds(target, 200);
        assert_eq!(office.call(true).is_some(), stays, "{}", office.0.h.w.ladder);
    }
}

#[test]
fn a_tenant_cannot_change_the_operators_third_party_and_refusals_leave_room_in_the_cdr() {
    let mut office = Office::begin(settings(Join, &[]));
    office.invite("102", Listen).unwrap();
    office.0.responds(A102, 200);
    for _ in 0..40 {
        let by = Requester::Tenant("ben".into());
        let request =
            SupervisionRequest { by, action: SupervisionAction::SetMode(Join), side: None };
        let result =
            office.0.h.w.control(office.watched(), &Control::ThirdParty(Box::new(request)));
        assert_eq!(result, Err(SupervisionRefusal::NoThirdParty.into()));
    }
    office.ask(SupervisionAction::SetMode(Join), None).unwrap();
    let steps = office.finish();
    assert_eq!((steps.len(), steps.last().unwrap().as_str()), (2 + 8 + 1, "join ann"));
}

#[test]
fn a_supervisor_loses_a_call_that_its_rights_no_longer_cover() {
    let mut office = Office::supervised(settings(Join, &[A100]));
    office.transfers_to(A102);
    office.assert_unwatched();
    assert_eq!(office.finish(), ["left sbc"]);

    let mut office = Office::supervised(settings(Join, &[A100]));
    office.presses('6');
    let mut reconfigure = |settings: Settings| {
        let w = &mut office.0.h.w;
        let mut config = crate::contract::Config::clone(&w.config);
        config.calls.supervision = settings.calls.supervision;
        w.input(Input::Configure(Arc::new(config)));
        office.0.settle();
        office.call(true).map(|_| office.hearers())
    };
    assert_eq!(reconfigure(settings(Whisper, &[A100])), Some(NOBODY));
    assert_eq!(reconfigure(settings(Whisper, &[A102])), None);
    office.assert_unwatched();
}

#[test]
fn the_next_node_connects_the_two_calls_in_either_order_and_ends_a_third_party_that_is_alone() {
    let mut former = Office::supervised(settings(Join, &[A100]));
    former.presses('5');
    let record = |is_third_party| {
        let id = former.call(is_third_party).unwrap().id;
        Box::new(former.0.h.w.records.iter().rfind(|record| record.id == id).unwrap().clone())
    };
    for order in [&[false, true][..], &[true, false], &[true]] {
        let mut next = Office(Centre::begin_with(settings(Join, &[A100]), Services::default()));
        for is_third_party in order {
            next.0
                .h
                .w
                .input(Input::Adopt { record: record(*is_third_party), mode: AdoptMode::Address });
            next.0.wait_s(1);
        }
        assert!(next.call(true).is_some(), "{}", next.0.h.w.ladder);
        next.0.wait_s(15);
        match order.len() {
            1 => assert!(next.call(true).is_none()),
            _ => assert_eq!(next.hearers(), AGENT),
        }
    }
}
