//! Unanswered calls while their address group moves to another node, or is lost.

mod next_holder;

use std::sync::Arc;

use super::basic::*;
use super::dtmf_services::b_dials_and_hangs_up;
use super::session::hang_up;
use super::users;
use super::world::*;
use crate::consult::{Consulting, Findings, Reply};
use crate::contract::HandOverRound::{self, Last, Patient};
use crate::contract::{
    AdoptMode, Command, EndCause, EndedBy, GroupChange, Input, MessageOwner, ReplicatedCall,
    ShardCore, WallClock,
};
use crate::media::Side;
use crate::net::{ConnId, Flow, Transport};
use crate::routing::{Announcements, DtmfMode};
use crate::sip::{HeaderName, Message, parse};

const GROUP: u32 = 1;
const MOVED: EndedBy = EndedBy::Sbc(EndCause::AddressMoved);

fn node_with(number: u8, settings: Settings) -> World {
    Settings { seed: number, node: Some(number.into()), groups: [GROUP; 2], ..settings }.begin()
}

fn node(number: u8) -> World {
    node_with(number, Settings::new())
}

impl World {
    /// One round of the hand-over. Returns the number of calls that need another.
    pub(super) fn hand_over(&mut self, round: HandOverRound) -> usize {
        let waiting = self.core.hand_over(self.now, &mut self.anchor, &[GROUP], round);
        self.input(Input::Tick);
        waiting
    }

    /// Reports a change of the group, and returns the postponed INVITEs to the shard as the edge does.
    fn group_is(&mut self, change: GroupChange) {
        self.input(Input::Command(Command::Group { group: GROUP, change }));
        for (_, input) in std::mem::take(&mut self.shards) {
            self.input(input);
        }
    }

    fn ended_by_move(&self) -> bool {
        matches!(&self.cdrs[..], [cdr] if (cdr.status, cdr.ended_by) == (503, MOVED))
            && self.cdrs[0].answered_ms.is_none()
    }
}

fn moved(records: &[&ReplicatedCall]) -> GroupChange {
    GroupChange::Moved { calls: records.iter().map(|record| record.id).collect() }
}

/// Completes the move of the call that `old` wrote last, with the messages that have waited there.
fn finish_move(old: &mut World, new: &mut World) {
    let record = old.records.last().unwrap().clone();
    old.input(Input::Command(Command::Forget(record.id)));
    old.group_is(moved(&[&record]));
    new.input(Input::Adopt { record: Box::new(record.clone()), mode: AdoptMode::Address });
    for (_, flow, data) in std::mem::take(&mut old.elsewhere) {
        assert!(record.expects(&parse(data.clone(), &Default::default()).unwrap()));
        new.input(Input::Here { flow, data });
    }
}

/// The state of a call when the move of its address group begins.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    NoResponse,
    Trying,
    Ringing,
    EarlyMedia,
    AwaitsPrack,
    Forked,
    Ringback,
    SecondTarget,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Answer,
    Busy,
    Cancel,
}

/// The time of the call's end.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    AfterTheMove,
    DuringTheMove,
    DuringAMoveThatIsCalledOff,
    AfterASecondMove,
}

impl Phase {
    fn settings(self) -> Settings {
        let mut settings = Settings::new();
        if self == Phase::Ringback {
            settings.pbx.audio.ringback = Some("ring".into());
        }
        settings
    }

    /// Brings a call to this phase. Returns the caller's INVITE, the callee, and its INVITE.
    fn reach(self, w: &mut World) -> (String, Who, Message) {
        let text = invite_text(w, &format!("Supported: 100rel\n{}", sdp(SDP_A)));
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        match self {
            Phase::NoResponse => {}
            Phase::Trying => w.answer(Who::B, &invite, 100, "", ""),
            Phase::Ringing | Phase::Ringback => w.answer(Who::B, &invite, 180, "bobtag", ""),
            Phase::EarlyMedia => w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B)),
            Phase::AwaitsPrack => {
                w.answer(Who::B, &invite, 180, "bobtag", "Require: 100rel\nRSeq: 7\n");
            }
            Phase::Forked => {
                w.answer(Who::B, &invite, 183, "other", &sdp(SDP_B));
                w.answer(Who::B, &invite, 180, "bobtag", "");
            }
            Phase::SecondTarget => {
                w.answer(Who::B, &invite, 503, "bobtag", "");
                w.expect(Who::B, "ACK");
                let next = w.expect(Who::C, "INVITE");
                w.answer(Who::C, &next, 180, "bobtag", "");
                return (text, Who::C, next);
            }
        }
        (text, Who::B, invite)
    }
}

fn cancel_of(invite: &str) -> String {
    let lines = invite.lines().take_while(|l| !l.starts_with("Contact"));
    lines.map(|l| l.replace("INVITE", "CANCEL")).collect::<Vec<_>>().join("\n")
}

/// The only message of a peer that begins with `start`.
fn one(messages: &[Message], start: &str) -> Message {
    let begins = |message: &&Message| {
        let text = String::from_utf8_lossy(message.as_bytes());
        text.strip_prefix("SIP/2.0 ").unwrap_or(&text).starts_with(start)
    };
    let found: Vec<&Message> = messages.iter().filter(begins).collect();
    assert_eq!(found.len(), 1, "{start} in {messages:?}");
    found[0].clone()
}

/// Moves a call in this phase, and checks its end on the node that owns it by then.
fn meet(phase: Phase, end: End, moment: Moment) {
    let [mut old, mut new, mut third] = [1, 2, 3].map(|n| node_with(n, phase.settings()));
    let (text, callee, invite) = phase.reach(&mut old);
    old.forget(Who::A);
    assert!(old.records.is_empty(), "a ringing call costs no write until it moves");
    let happen = |w: &mut World| match end {
        End::Answer => w.answer(callee, &invite, 200, "bobtag", &sdp(SDP_B)),
        End::Busy => w.answer(callee, &invite, 486, "bobtag", ""),
        End::Cancel => w.says(Who::A, &cancel_of(&text)),
    };
    assert_eq!((old.hand_over(Patient), old.hand_over(Last)), (0, 0));
    if matches!(moment, Moment::DuringTheMove | Moment::DuringAMoveThatIsCalledOff) {
        happen(&mut old);
    }
    old.nothing(Who::A);
    old.nothing(callee);
    assert_eq!(old.core.stats().calls, 1, "a stopping node waits for the end of the move");
    let (mut w, others) = match moment {
        Moment::DuringAMoveThatIsCalledOff => {
            old.group_is(GroupChange::Held);
            (old, vec![])
        }
        Moment::DuringTheMove => {
            finish_move(&mut old, &mut new);
            (new, vec![old])
        }
        Moment::AfterTheMove => {
            finish_move(&mut old, &mut new);
            happen(&mut new);
            (new, vec![old])
        }
        Moment::AfterASecondMove => {
            finish_move(&mut old, &mut new);
            assert_eq!((new.hand_over(Patient), new.hand_over(Last)), (0, 0));
            finish_move(&mut new, &mut third);
            happen(&mut third);
            (third, vec![old, new])
        }
    };
    let to_caller = w.all(Who::A);
    match end {
        End::Answer => talk(&mut w, &one(&to_caller, "200"), callee, &invite),
        End::Busy => {
            one(&to_caller, "486");
            assert_eq!(one(&w.all(callee), "ACK").branch(), invite.branch());
        }
        End::Cancel => {
            one(&to_caller, "487");
            // A CANCEL waits for a provisional response (RFC 3261 §9.1).
            w.answer(callee, &invite, 100, "", "");
            let cancel = one(&w.all(callee), "CANCEL");
            assert_eq!(cancel.branch(), invite.branch());
            w.answer(callee, &cancel, 200, "bobtag", "");
            w.answer(callee, &invite, 487, "bobtag", "");
            w.expect(callee, "ACK");
        }
    }
    w.assert_clean();
    let status = match end {
        End::Answer => 200,
        End::Busy => 486,
        End::Cancel => 487,
    };
    assert_eq!(w.cdrs.iter().map(|cdr| cdr.status).collect::<Vec<_>>(), [status]);
    for mut other in others {
        other.nothing(Who::A);
        other.assert_clean();
        assert!(other.cdrs.is_empty());
    }
}

/// Checks that the relay connects the addresses that both peers know, and hangs up.
fn talk(w: &mut World, ok: &Message, callee: Who, invite: &Message) {
    for (side, sent, peer) in
        [(Side::A, ok, "10.0.0.77:40000"), (Side::B, invite, "192.0.2.55:50000")]
    {
        let relay = w.anchor.side(0, side);
        let port = format!("m=audio {} ", relay.local.unwrap().rtp.port());
        assert!(String::from_utf8_lossy(sent.body()).contains(&port), "{side:?}");
        assert_eq!(relay.remote.unwrap().rtp.unwrap().to_string(), peer);
    }
    a_acks(w, ok);
    one(&w.all(callee), "ACK");
    w.a_sends(ok, "BYE", 900, "");
    w.expect(Who::A, "200");
    let bye = w.expect(callee, "BYE");
    w.answer(callee, &bye, 200, "", "");
}

#[test]
fn a_call_in_any_phase_ends_as_its_peers_intend_at_any_moment_of_a_move() {
    use Moment::*;
    use Phase::*;
    for phase in
        [NoResponse, Trying, Ringing, EarlyMedia, AwaitsPrack, Forked, Ringback, SecondTarget]
    {
        for end in [End::Answer, End::Busy, End::Cancel] {
            for moment in
                [AfterTheMove, DuringTheMove, DuringAMoveThatIsCalledOff, AfterASecondMove]
            {
                eprintln!("{phase:?}, {end:?}, {moment:?}");
                meet(phase, end, moment);
            }
        }
    }
}

/// A call that rings at B. Returns B's INVITE.
fn ringing(w: &mut World) -> Message {
    let (_, _, invite) = Phase::Ringing.reach(w);
    w.expect(Who::A, "180");
    invite
}

#[test]
fn the_answer_to_a_replicated_ringing_call_waits_for_its_commit_beyond_the_lease() {
    for (is_replicated, wait_ms) in [(false, 500), (true, 8_000)] {
        let mut settings = Settings::new();
        settings.calls.early_records = is_replicated;
        let mut w = node_with(1, settings);
        let invite = ringing(&mut w);
        w.hold_stores = true;
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        assert_eq!(w.last_wait.map(|wait| wait.as_millis()), Some(wait_ms));
        w.nothing(Who::A);
    }
}

#[test]
fn rfc3261_16_7_all_phones_of_a_user_move_and_the_first_answer_wins() {
    let [mut old, mut new] = [1, 2].map(|n| node_with(n, users::settings(false)));
    users::register(&mut old, Who::B, 1, "Contact: <sip:a@192.0.2.1>, <sip:b@192.0.2.1>\n");
    old.expect(Who::B, "200");
    users::call(&mut old);
    let invites = [old.expect(Who::B, "INVITE"), old.expect(Who::B, "INVITE")];
    for invite in &invites {
        old.answer(Who::B, invite, 180, "tag", "");
    }
    old.hand_over(Last);
    old.answer(Who::B, &invites[1], 200, "tag", &sdp(SDP_B));
    finish_move(&mut old, &mut new);
    assert_eq!(new.expect(Who::B, "CANCEL").branch(), invites[0].branch());
    let ok = new.expect(Who::A, "200");
    talk(&mut new, &ok, Who::B, &invites[1]);
}

#[test]
fn a_phone_behind_a_connection_stops_ringing_and_the_others_move() {
    let settings = || {
        let mut settings = Settings { tcp: true, ..users::settings(false) };
        settings.one.symmetric = true;
        settings
    };
    let [mut old, mut new] = [1, 2].map(|n| node_with(n, settings()));
    users::register(&mut old, Who::B, 1, "Contact: <sip:desk@192.0.2.1>\n");
    let text = "REGISTER sip:example.com SIP/2.0\nVia: SIP/2.0/TCP 10.9.9.9;branch=z9hG4bKtcp\n\
        Max-Forwards: 70\nFrom: <sip:bob@example.com>;tag=r\nTo: <sip:bob@example.com>\n\
        Call-ID: reg-2\nCSeq: 1 REGISTER\nContact: <sip:app@10.9.9.9;transport=tcp>\n";
    let flow = Flow { transport: Transport::Tcp, conn: Some(ConnId(5)), ..Who::B.flow() };
    old.input(Input::Message { flow, data: wire_form(text).into() });
    old.forget(Who::B);
    users::call(&mut old);
    let invites = old.all(Who::B);
    let [desk, app] = ["desk", "app"].map(|user| one(&invites, &format!("INVITE sip:{user}@")));
    old.answer(Who::B, &desk, 180, "desk", "");
    old.answer(Who::B, &app, 180, "app", "");
    assert_eq!(old.hand_over(Patient), 0);
    assert_eq!(old.expect(Who::B, "CANCEL").branch(), app.branch());
    finish_move(&mut old, &mut new);
    new.answer(Who::B, &desk, 200, "desk", &sdp(SDP_B));
    let ok = new.expect(Who::A, "200");
    talk(&mut new, &ok, Who::B, &desk);
}

/// A carrier's call over TCP, which rings at the PBX.
fn ringing_over_tcp(symmetric: bool) -> (World, Message) {
    let mut settings = Settings { tcp: true, ..Settings::new() };
    settings.one.symmetric = symmetric;
    let mut w = node_with(1, settings);
    let text = invite_text(&mut w, &sdp(SDP_B)).replace("UDP 10.0.0.1", "TCP 192.0.2.1");
    let flow = Flow { transport: Transport::Tcp, conn: Some(ConnId(5)), ..Who::B.flow() };
    w.input(Input::Message { flow, data: wire_form(&text).into() });
    let invite = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &invite, 180, "pbx", "");
    w.expect(Who::B, "180");
    (w, invite)
}

#[test]
fn a_caller_behind_a_connection_that_only_it_can_open_is_refused_before_the_move() {
    let (mut w, _) = ringing_over_tcp(true);
    assert_eq!(w.hand_over(Patient), 0);
    w.expect(Who::B, "503");
    w.expect(Who::A, "CANCEL");
    assert!(w.ended_by_move() && w.records.is_empty());
}

#[test]
fn rfc3261_18_2_2_a_caller_over_tcp_gets_a_new_connection_or_the_call_ends() {
    for accepts in [true, false] {
        let (mut old, invite) = ringing_over_tcp(false);
        let mut new = node_with(2, Settings { tcp: true, ..Settings::new() });
        new.only_conn = (!accepts).then_some(ConnId(99));
        old.hand_over(Last);
        finish_move(&mut old, &mut new);
        if accepts {
            new.expect(Who::B, "180");
            new.answer(Who::A, &invite, 200, "pbx", &sdp(SDP_A));
            new.expect(Who::B, "200");
            assert_eq!(new.sent_by.last(), Some(&(Who::B, Transport::Tcp)));
        } else {
            new.expect(Who::A, "CANCEL");
            assert!(new.ended_by_move());
        }
    }
}

#[test]
fn a_call_with_an_address_that_stays_behind_ends_before_the_move() {
    for groups in [[GROUP, 0], [0, GROUP], [GROUP, 2], [2, GROUP]] {
        let mut w = Settings { groups, ..Settings::new() }.begin();
        ringing(&mut w);
        assert_eq!(w.hand_over(Patient), 0);
        w.expect(Who::A, "503");
        w.expect(Who::B, "CANCEL");
        assert!(w.ended_by_move(), "{groups:?}");
    }
}

#[test]
fn calls_of_other_groups_notice_nothing() {
    for groups in [[0, 0], [2, 2]] {
        let mut w = Settings { groups, ..Settings::new() }.begin();
        let invite = ringing(&mut w);
        w.hand_over(Last);
        w.group_is(moved(&[]));
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.expect(Who::A, "200");
        talk(&mut w, &ok, Who::B, &invite);
    }
}

#[test]
fn the_move_waits_for_an_answer_until_its_commit_and_its_ack() {
    let mut w = node(1);
    let invite = ringing(&mut w);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    assert_eq!(w.hand_over(Patient), 1);
    let id = w.held.pop_front().unwrap();
    w.input(Input::Stored { id, replicated: true });
    let ok = w.expect(Who::A, "200");
    assert_eq!(w.hand_over(Patient), 1);
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    assert_eq!(w.hand_over(Patient), 0);
}

#[test]
fn an_answer_that_is_still_being_committed_is_sent_by_the_next_node() {
    let (mut old, mut new) = (node(1), node(2));
    let invite = ringing(&mut old);
    old.hold_stores = true;
    old.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    old.hand_over(Last);
    finish_move(&mut old, &mut new);
    let ok = new.expect(Who::A, "200");
    a_acks(&mut new, &ok);
    // The repeated 2xx has the branch of the old node, and must not go there.
    new.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let (_, flow, data) = new.elsewhere.remove(0);
    assert!(old.records[0].expects(&parse(data.clone(), &Default::default()).unwrap()));
    new.input(Input::Here { flow, data });
    new.expect(Who::B, "ACK");
    hang_up(&mut new, &UpCall { invite, ok });
    old.assert_clean();
    assert_eq!((old.cdrs.len(), new.cdrs.len()), (0, 1));
}

#[test]
fn rfc3261_13_2_2_4_a_call_whose_sdp_answer_is_still_due_in_the_ack_ends() {
    let mut w = node(1);
    let invite = w.a_calls("");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.expect(Who::A, "200");
    assert_eq!(w.hand_over(Patient), 1);
    w.hand_over(Last);
    one(&w.all(Who::A), "BYE");
    one(&w.all(Who::B), "BYE");
    assert_eq!(w.cdrs[0].ended_by, MOVED);
}

#[test]
fn an_announcement_is_cut_short_and_its_refusal_is_sent() {
    let mut settings = Settings::new();
    settings.pbx.audio.announce = Announcements { by_status: Vec::new(), other: Some("no".into()) };
    let mut w = node_with(1, settings);
    let invite = ringing(&mut w);
    w.answer(Who::B, &invite, 486, "bobtag", "");
    w.expect(Who::A, "183");
    assert_eq!(w.hand_over(Patient), 0);
    w.expect(Who::A, "486");
    assert_eq!(w.cdrs[0].status, 486);
}

#[test]
fn a_call_that_waits_for_a_look_up_moves_if_that_ends_in_time() {
    for in_time in [true, false] {
        let pbx = || ["pbx".into()].into_iter().collect();
        let consulting = Arc::new(Consulting { screened: pbx(), verified: pbx() });
        let mut w = node_with(1, Settings { consulting, ..Settings::new() });
        users::call(&mut w);
        let (id, _) = w.service_queries.pop_front().unwrap();
        assert_eq!(w.hand_over(Patient), 1);
        w.input(Input::Command(Command::Drain(true)));
        if !in_time {
            w.hand_over(Last);
        }
        w.input(Input::Answered { id, reply: Reply::Screened(Findings::default()) });
        if in_time {
            w.expect(Who::B, "INVITE");
            assert_eq!((w.hand_over(Patient), w.records.len()), (0, 1));
        } else {
            let refusal = w.expect(Who::A, "503");
            assert_eq!(refusal.header(HeaderName::RetryAfter), None);
            w.nothing(Who::B);
        }
    }
}

#[test]
fn rfc3261_17_1_1_2_a_new_invite_is_left_to_the_next_holder() {
    let mut w = node(1);
    let text = invite_text(&mut w, &sdp(SDP_A));
    for round in [Patient, Last] {
        w.hand_over(round);
        w.says(Who::A, &text);
        w.ms(400);
        w.nothing(Who::A);
        w.nothing(Who::B);
    }
    w.group_is(moved(&[]));
    let [(MessageOwner::Holder, flow, data)] = &w.elsewhere[..] else {
        panic!("passed on: {:?}", w.elsewhere);
    };

    let mut next = node(2);
    next.input(Input::Message { flow: *flow, data: data.clone() });
    next.expect(Who::B, "INVITE");
    next.says(Who::A, &text);
    next.nothing(Who::B);
}

#[test]
fn a_new_invite_outlasts_a_move_that_is_called_off_but_not_a_long_one() {
    for (wait_ms, rings) in [(1_900, true), (2_000, false)] {
        let mut w = node(1);
        let text = invite_text(&mut w, &sdp(SDP_A));
        w.hand_over(Patient);
        w.says(Who::A, &text);
        w.ms(wait_ms);
        w.group_is(GroupChange::Held);
        if rings {
            w.expect(Who::B, "INVITE");
        }
        w.nothing(Who::B);
    }
}

#[test]
fn a_call_whose_last_write_failed_ends_on_both_legs() {
    let mut w = node(1);
    ringing(&mut w);
    w.hand_over(Last);
    w.group_is(moved(&[]));
    w.expect(Who::A, "503");
    w.expect(Who::B, "CANCEL");
    assert!(w.ended_by_move());
}

#[test]
fn a_node_that_lost_the_address_answers_no_call() {
    let mut w = node(1);
    let invite = ringing(&mut w);
    w.group_is(GroupChange::Lost);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.nothing(Who::A);
    w.group_is(moved(&[]));
    w.expect(Who::B, "CANCEL");
    assert_hung_up_unanswered(&mut w);
}

#[test]
fn a_2xx_of_an_unknown_call_is_hung_up_only_by_the_holder_of_its_address() {
    let invite = ringing(&mut node(1));
    let mut w = node(2);
    w.group_is(moved(&[]));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let (_, flow, data) = w.elsewhere.remove(0);
    w.input(Input::Here { flow, data: data.clone() });
    w.nothing(Who::B);
    w.group_is(GroupChange::Held);
    w.input(Input::Here { flow, data });
    w.expect(Who::B, "ACK");
    w.expect(Who::B, "BYE");
}

fn assert_hung_up_unanswered(w: &mut World) {
    w.expect(Who::A, "503");
    w.expect(Who::B, "ACK");
    w.expect(Who::B, "BYE");
    assert!(w.ended_by_move());
    w.assert_clean();
}

/// A call whose 2xx was being committed when the lease ended. Returns B's INVITE too.
fn withheld() -> (World, Message) {
    let mut w = node(1);
    let invite = ringing(&mut w);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let id = w.held.pop_front().unwrap();
    w.group_is(GroupChange::Lost);
    w.input(Input::Stored { id, replicated: false });
    w.hold_stores = false;
    w.nothing(Who::A);
    w.nothing(Who::B);
    (w, invite)
}

#[test]
fn an_answer_whose_write_failed_with_the_lease_is_sent_when_the_lease_is_back() {
    let (mut w, invite) = withheld();
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.nothing(Who::A);
    w.group_is(GroupChange::Held);
    let ok = w.expect(Who::A, "200");
    talk(&mut w, &ok, Who::B, &invite);
    assert_eq!(w.cdrs.iter().map(|cdr| cdr.status).collect::<Vec<_>>(), [200]);
}

#[test]
fn an_answer_whose_write_failed_with_the_lease_is_left_to_a_node_that_has_its_record() {
    let (mut w, _) = withheld();
    let record = w.records[0].clone();
    w.group_is(moved(&[&record]));
    w.nothing(Who::A);
    w.nothing(Who::B);
    w.assert_clean();
    assert!(w.cdrs.is_empty());
}

#[test]
fn a_withheld_answer_ends_if_no_node_has_its_record_or_the_callee_has_given_up() {
    for (after_ms, change) in [(0, moved(&[])), (32_000, GroupChange::Held)] {
        let (mut w, _) = withheld();
        w.ms(after_ms);
        w.group_is(change);
        assert_hung_up_unanswered(&mut w);
    }
}

#[test]
fn a_node_without_a_lease_answers_calls_at_addresses_that_do_not_float() {
    let mut w = World::new();
    let invite = ringing(&mut w);
    w.hold_stores = true;
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let id = w.held.pop_front().unwrap();
    w.input(Input::Command(Command::MajorityLost(w.now)));
    w.input(Input::Stored { id, replicated: false });
    let ok = w.expect(Who::A, "200");
    talk(&mut w, &ok, Who::B, &invite);
}

#[test]
fn a_ringing_call_outlasts_a_short_loss_of_its_address() {
    for is_written in [false, true] {
        let mut settings = Settings::new();
        settings.calls.early_records = is_written;
        let mut w = node_with(1, settings);
        let invite = ringing(&mut w);
        w.group_is(GroupChange::Lost);
        if is_written {
            // Another node may get the call, so this one neither answers nor refuses it.
            w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
            w.nothing(Who::A);
            w.nothing(Who::B);
        }
        w.group_is(GroupChange::Held);
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.expect(Who::A, "200");
        talk(&mut w, &ok, Who::B, &invite);
    }
}

#[test]
fn a_replicated_call_gives_up_no_attempt_while_its_address_is_lost() {
    let mut settings = Settings::new();
    settings.calls.early_records = true;
    let mut w = node_with(1, settings);
    ringing(&mut w);
    w.group_is(GroupChange::Lost);
    w.ms(600_000);
    let record = w.records[0].clone();
    w.input(Input::Command(Command::Forget(record.id)));
    w.group_is(moved(&[&record]));
    w.nothing(Who::B);
    assert!(w.cdrs.is_empty());
    w.assert_clean();
}

#[test]
fn a_suspended_call_rings_on_after_a_step_of_the_clock() {
    let mut w = node(1);
    let invite = ringing(&mut w);
    w.hand_over(Patient);
    let clock = WallClock { at: w.now, unix_ms: 8_200_000, offset_ms: None };
    w.core.follow_clock(clock);
    w.group_is(GroupChange::Held);
    w.ms(1_000);
    assert!(w.cdrs.is_empty());
    w.forget(Who::A);
    w.forget(Who::B);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.expect(Who::A, "200");
}

#[test]
fn an_uncommitted_call_ends_when_another_node_has_its_address_but_not_its_record() {
    for has_record in [false, true] {
        let mut w = node(1);
        let invite = ringing(&mut w);
        w.hold_stores = true;
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let id = w.held.pop_front().unwrap();
        w.input(Input::Stored { id, replicated: false });
        w.a_confirms();
        let record = w.records[0].clone();
        w.group_is(if has_record { moved(&[&record]) } else { moved(&[]) });
        let byes = w.all(Who::A).len() + w.all(Who::B).len();
        assert_eq!((byes, w.cdrs.len()), if has_record { (0, 0) } else { (2, 1) });
        w.assert_clean();
    }
}

#[test]
fn a_ringing_call_that_does_not_get_its_ports_on_the_next_node_ends() {
    let (mut old, mut new) = (node(1), node(2));
    ringing(&mut old);
    old.hand_over(Last);
    new.anchor.has_free_ports = false;
    finish_move(&mut old, &mut new);
    new.expect(Who::A, "503");
    new.expect(Who::B, "CANCEL");
    assert!(new.ended_by_move());
}

#[test]
fn a_bye_that_waits_for_dtmf_is_sent_before_the_address_leaves() {
    let mut settings = Settings::new();
    settings.pbx.audio.dtmf = DtmfMode::Inband;
    settings.one.audio.dtmf = DtmfMode::Info;
    let mut w = node_with(1, settings);
    let call = set_up(&mut w, "", "");
    b_dials_and_hangs_up(&mut w, &call, "12345");
    assert_eq!(w.hand_over(Patient), 1);
    w.nothing(Who::A);
    w.hand_over(Last);
    let bye = w.expect(Who::A, "BYE");
    assert_eq!(bye.header(HeaderName::Reason), Some("Q.850;cause=16"));
    w.nothing(Who::B);
    w.answer(Who::A, &bye, 200, "", "");
    w.group_is(moved(&[]));
    assert_eq!((w.cdrs[0].ended_by, w.ended), (EndedBy::Callee, 1));
}

#[test]
fn a_bye_at_an_address_in_transit_waits_until_its_end_can_be_written() {
    let mut w = node(1);
    let invite = ringing(&mut w);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.a_confirms();
    w.forget(Who::B);
    w.group_is(GroupChange::Lost);
    w.a_sends(&ok, "BYE", 900, "");
    w.nothing(Who::A);
    w.nothing(Who::B);
    w.group_is(GroupChange::Held);
    w.expect(Who::B, "BYE");
    w.expect(Who::A, "200");
    assert!(w.records.last().unwrap().end().is_some());
}

#[test]
fn the_reinvite_of_a_takeover_waits_while_its_address_is_in_transit() {
    let mut old = node(1);
    let invite = ringing(&mut old);
    old.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let mut record = Box::new(old.records.pop().unwrap());
    record.b.contact = "sip:192.0.2.99".into();
    let mut w = node(2);
    w.hand_over(Last);
    w.input(Input::Adopt { record, mode: AdoptMode::Address });
    w.ms(1000);
    w.nothing(Who::B);
    w.group_is(GroupChange::Held);
    w.ms(100);
    w.expect(Who::B, "INVITE");
}

#[test]
fn an_invite_over_a_connection_waits_for_the_first_holder_of_its_address() {
    for has_just_started in [true, false] {
        let mut w = node_with(1, Settings { tcp: true, ..Settings::new() });
        if !has_just_started {
            w.group_is(GroupChange::Held);
        }
        w.group_is(GroupChange::Lost);
        let text = invite_text(&mut w, &sdp(SDP_B)).replace("UDP 10.0.0.1", "TCP 192.0.2.1");
        let flow = Flow { transport: Transport::Tcp, conn: Some(ConnId(5)), ..Who::B.flow() };
        w.input(Input::Message { flow, data: wire_form(&text).into() });
        let is_refused = w.all(Who::B).iter().any(|message| message.status() == Some(503));
        w.group_is(GroupChange::Held);
        assert_eq!((is_refused, w.all(Who::A).len()), (!has_just_started, has_just_started.into()));
    }
}

#[test]
fn a_ringing_call_gets_no_first_commit_while_its_address_is_away() {
    let mut settings = Settings::new();
    settings.calls.early_records = true;
    let mut w = node_with(1, settings);
    w.hold_stores = true;
    let text = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.group_is(GroupChange::Lost);
    w.answer(Who::B, &invite, 180, "bobtag", "");
    assert_eq!(w.records.len(), 1);
    w.group_is(GroupChange::Held);
    assert_ne!(w.records.last().unwrap().early, w.records[0].early, "the 180 is written");
}
