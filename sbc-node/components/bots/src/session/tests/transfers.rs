//! Ringback, time limits and cancelling; the two sessions of a warm transfer; answering machines.

use media_types::InterfaceId;

use super::dialling::respond;
use super::*;
use crate::sbc::Path;

impl World {
    /// The frames with sound among the next ones.
    fn audible(&mut self, frames: u32) -> usize {
        self.packets.clear();
        self.frames(frames);
        self.packets.iter().filter(|(_, audio)| !Format::Ulaw.is_quiet(audio)).count()
    }

    fn values(&self, event: &str, key: &str) -> Value {
        self.events(event).into_iter().map(|content| content[key].clone()).collect()
    }

    pub(super) fn notified(&mut self, status: u16) {
        self.core("NOTIFY", 2, &format!("SIP/2.0 {status} X\r\n"));
        assert_eq!(self.statuses(), [200]);
    }

    pub(super) fn refers_to(&mut self, status: u16) -> String {
        self.responds("REFER", status).header(HeaderName::ReferTo).expect("a target").to_owned()
    }

    /// The next node, which gets the re-INVITE for the Contact of this message.
    pub(super) fn taken_over(message: &Message) -> World {
        let contact = message.contact().unwrap().unwrap().uri_str;
        let invite = request("INVITE", (contact, ";tag=7"), 1_000, "", OFFER);
        let mut w = World::invited(setup(None), &invite);
        w.core("ACK", 1_000, "");
        w
    }
}

fn ringing_transfer(command: &Value, status: u16) -> World {
    let mut w = World::up(None);
    w.bot(command);
    w.refers_to(202);
    assert_eq!(w.audible(10), 0);
    w.notified(status);
    assert_eq!(w.values("transferring", "state"), json!(["ringing"]));
    w
}

#[test]
fn the_caller_hears_ringback_unless_the_bot_talks_or_the_core_plays_one() {
    let command = json!({ "event": "transfer", "to": "100" });
    let mut w = ringing_transfer(&command, 180);
    assert_eq!(w.audible(10), 10);
    w.says(&[1; 1_600]);
    w.frames(30);
    assert!(runs(&w.played()).contains(&(1, 1_600)));
    w.notified(486);
    assert_eq!(w.audible(300), 0);
    assert_eq!(ringing_transfer(&command, 183).audible(300), 0);
}

#[test]
fn a_transfer_that_rings_ends_at_its_time_limit_or_when_the_bot_cancels() {
    for (cancels, status) in [(false, 408), (true, 487)] {
        let mut w = ringing_transfer(&json!({ "event": "transfer", "to": "1", "timeout": 2 }), 180);
        w.frames(88);
        assert!(w.sip.is_empty());
        if cancels {
            w.bot(&json!({ "event": "cancel" }));
        }
        w.frames(2);
        assert!(w.refers_to(202).ends_with(";method=CANCEL>"));
        w.notified(487);
        assert_eq!(w.values("transfer", "status"), json!([status]));
    }
}

#[test]
fn a_cancellation_that_comes_too_late_fails_nothing_and_one_that_comes_early_sends_nothing() {
    let (command, cancel) =
        (json!({ "event": "transfer", "to": "1" }), json!({ "event": "cancel" }));
    let mut w = ringing_transfer(&command, 180);
    w.bot(&cancel);
    w.frames(1);
    w.refers_to(403);
    w.frames(100);
    assert!(w.events("transfer").is_empty() && w.sip.is_empty());

    let mut w = World::up(None);
    w.says(&[1; 1_600]);
    w.bot(&command);
    w.bot(&cancel);
    w.frames(100);
    assert_eq!((w.values("transfer", "status"), w.sip.len()), (json!([487]), 0));
}

#[test]
fn a_transfer_right_behind_a_cancellation_waits_for_it() {
    let mut w = ringing_transfer(&json!({ "event": "transfer", "to": "100" }), 180);
    w.bot(&json!({ "event": "cancel" }));
    w.bot(&json!({ "event": "transfer", "to": "101" }));
    w.frames(1);
    assert!(w.refers_to(202).ends_with(";method=CANCEL>"));
    w.notified(487);
    w.frames(1);
    assert!(w.refers_to(202).starts_with("<sip:101@"));
    assert_eq!(w.values("transfer", "status"), json!([487]));
}

#[test]
fn a_failure_during_a_reconnection_reaches_the_next_connection() {
    let mut w = ringing_transfer(&json!({ "event": "transfer", "to": "1" }), 180);
    w.link(LinkEvent::Lost(Loss::Broken));
    w.notified(486);
    w.texts.clear();
    w.link(LinkEvent::Opened);
    let events = w.texts.iter().map(|text| &text["event"]);
    assert_eq!(Vec::from_iter(events), ["connected", "start", "transfer"]);
}

#[test]
fn a_transfer_with_a_wrong_field_gets_400() {
    let large = json!({ "summary": "x".repeat(1_024) });
    for (key, value) in [
        ("timeout", json!(0)),
        ("timeout", json!(601)),
        ("timeout", json!("5")),
        ("briefing", json!({ "invoice": 17 })),
        ("briefing", large),
        ("to", Value::Null),
    ] {
        let (mut w, mut command) = (World::up(None), json!({ "event": "transfer", "to": "1" }));
        command[key] = value;
        w.bot(&command);
        assert_eq!(w.values("transfer", "status"), json!([400]), "{command}");
        assert!(w.sip.is_empty() && w.consultation_requests.is_empty());
    }
}

/// The sessions of the caller and of the person, with a model of the gateway between them.
struct Warm {
    caller: World,
    person: World,
    /// The 200 and the INVITE of the two sessions.
    first: [Message; 2],
}

impl Warm {
    fn ringing() -> Warm {
        let mut caller = World::ringing(Some("999"));
        caller.accepts();
        let ok = caller.sip.pop().expect("a 200");
        caller.core("ACK", 1, "");
        caller.sip.clear();
        caller.bot(&json!({
            "event": "transfer", "to": "100@b.example", "briefing": { "summary": "Invoice 17" },
        }));
        let (consultation_request, setup) =
            (caller.consultation_requests.pop().expect("a briefing"), setup(Some("999")));
        let path = Path { shard: 0, interface: InterfaceId(1), peer: setup.settings.peer };
        let sbc = ([127, 0, 0, 9], 5_060).into();
        let new = NewCall { path, sbc, call_id: "d".to_owned(), id: "beef".to_owned() };
        let session = Session::consultation(caller.now, setup, &new, &consultation_request)
            .expect("a session");
        let mut person = World::of(caller.now, session);
        let invite = person.sip.pop().expect("an INVITE");
        respond(&mut person, &invite, 180);
        let mut warm = Warm { caller, person, first: [ok, invite] };
        warm.frames(1);
        warm
    }

    fn talking() -> Warm {
        let mut warm = Warm::ringing();
        respond(&mut warm.person, &warm.first[1], 200);
        assert_eq!(warm.person.handshake().url, "ws://bot/");
        warm.person.link(LinkEvent::Opened);
        warm.person.sip.clear();
        warm.frames(50);
        warm
    }

    fn frames(&mut self, count: u32) {
        for _ in 0..count {
            self.caller.frames(1);
            self.person.frames(1);
            for note in std::mem::take(&mut self.person.notes) {
                match self.caller.is_over() {
                    true => self.caller.notes.extend(note.returned()),
                    false => self.caller.handle(Input::Note(Box::new(note))),
                }
            }
            for reply in std::mem::take(&mut self.caller.notes) {
                self.person.handle(Input::Note(Box::new(reply)));
            }
        }
    }

    fn presses(&mut self, key: u8) {
        self.person.caller(101, 1, 160, &[key, 10, 0, 160]);
        self.frames(3);
    }

    #[track_caller]
    fn assert_failed(&mut self, status: u16) {
        assert_eq!(self.caller.values("transfer", "status"), json!([status]));
        assert_eq!((self.caller.audible(200), self.caller.sip.len()), (0, 0));
    }
}

#[test]
fn the_caller_hears_music_while_the_person_is_briefed_and_is_joined_at_the_key_1() {
    let mut warm = Warm::talking();
    let invite = &warm.first[1];
    assert_eq!(invite.request_uri_str(), "sip:100@b.example");
    assert_eq!(invite.header(HeaderName::TargetDialog), Some("c;local-tag=core;remote-tag=7"));
    let parameters = json!([{
        "briefing_for": "c0ffee", "summary": "Invoice 17",
        "from_number": "+4930200", "to_number": "100@b.example",
    }]);
    assert_eq!(warm.person.values("start", "customParameters"), parameters);
    assert_eq!(warm.caller.values("transferring", "state"), json!(["ringing", "briefing"]));
    warm.caller.caller(0, 1, 0, &[1; 160]);
    assert_eq!(warm.caller.audible(20), 20);
    assert!(warm.caller.heard().iter().all(|sample| *sample == SILENCE));

    warm.presses(1);
    let target = "<sip:briefing@127.0.0.9?Replaces=d%3Bto-tag%3Dcore%3Bfrom-tag%3D7>";
    assert_eq!(warm.caller.refers_to(491), target);
    warm.frames(10);
    assert_eq!(warm.caller.refers_to(202), target);
    warm.person.core("BYE", 2, "");
    warm.frames(10);
    warm.caller.notified(200);
    warm.caller.core("BYE", 3, "");
    assert!(warm.caller.events("transfer").is_empty());
    assert!(warm.caller.is_over() && warm.person.is_over());
}

#[test]
fn a_bot_accepts_after_its_last_words_and_may_close_at_once() {
    let mut warm = Warm::talking();
    warm.person.says(&[1; 8_000]);
    warm.person.bot(&json!({ "event": "accept" }));
    warm.person.link(LinkEvent::HungUp);
    warm.frames(45);
    assert!(warm.caller.sip.is_empty());
    warm.frames(20);
    warm.caller.refers_to(202);
    warm.frames(100);
    assert!(warm.person.sip.is_empty());

    warm.caller.notified(488);
    warm.frames(15);
    warm.person.responds("BYE", 200);
    warm.assert_failed(488);
}

#[test]
fn the_bot_has_its_caller_again_however_the_person_declines() {
    type WayToDecline = fn(&mut Warm);
    let ways: [(WayToDecline, u16); 4] = [
        (|warm| warm.presses(2), 603),
        (|warm| warm.person.core("BYE", 2, ""), 603),
        (|warm| warm.person.link(LinkEvent::HungUp), 603),
        (|warm| warm.frames(180 * 50 - 50), 408),
    ];
    for (decline, status) in ways {
        let mut warm = Warm::talking();
        warm.person.bot(&json!({ "event": "transfer", "to": "1" }));
        assert_eq!(warm.person.values("transfer", "status"), json!([403]));
        decline(&mut warm);
        warm.frames(15);
        if !warm.person.is_over() {
            warm.person.responds("BYE", 200);
        }
        warm.assert_failed(status);
    }
}

#[test]
fn a_person_who_is_busy_or_does_not_answer_in_30_s_is_given_up() {
    let mut warm = Warm::ringing();
    respond(&mut warm.person, &warm.first[1], 486);
    warm.frames(1);
    warm.assert_failed(486);

    let mut warm = Warm::ringing();
    warm.frames(30 * 50 - 2);
    assert!(warm.person.sip.is_empty());
    warm.frames(3);
    warm.person.responds("CANCEL", 200);
    warm.assert_failed(408);
}

#[test]
fn a_consultation_ends_with_a_caller_that_hangs_up_and_with_a_cancellation() {
    let ways: [fn(&mut World); 2] =
        [|caller| caller.core("BYE", 2, ""), |caller| caller.bot(&json!({ "event": "cancel" }))];
    for leave in ways {
        let mut warm = Warm::ringing();
        leave(&mut warm.caller);
        warm.frames(45);
        warm.person.responds("CANCEL", 200);

        let mut warm = Warm::talking();
        leave(&mut warm.caller);
        warm.frames(45);
        assert_eq!(warm.person.values("transferring", "state"), json!(["abandoned"]));
        warm.presses(1);
        warm.frames(13 * 50);
        assert!(warm.person.sip.is_empty());
        warm.frames(2 * 50);
        warm.person.responds("BYE", 200);
        assert!(warm.caller.sip.iter().all(|sent| !sent.is_request()));
    }
}

#[test]
fn music_and_consultation_go_on_after_one_takeover_and_after_the_next() {
    let mut warm = Warm::talking();
    for _ in 0..2 {
        let [mut caller, mut person] = warm.first.each_ref().map(World::taken_over);
        let first = [&mut caller, &mut person].map(|w| w.sip.pop().expect("a 200"));
        caller.frames(1);
        warm = Warm { caller, person, first };
        warm.frames(2);
        warm.caller.link(LinkEvent::Opened);
        assert_eq!(warm.caller.values("transferring", "state"), json!(["briefing"]));
        assert_eq!(warm.person.handshake().url, "ws://bot/");
        warm.person.link(LinkEvent::Opened);
        let parameters = &warm.person.events("start")[0]["customParameters"];
        assert_eq!([&parameters["briefing_for"], &parameters["resumed"]], ["c0ffee", "true"]);
        assert_eq!(warm.caller.audible(20), 20);
    }
    warm.person.bot(&json!({ "event": "accept" }));
    warm.frames(1);
    assert!(warm.caller.refers_to(202).contains("?Replaces="));
}

#[test]
fn a_caller_whose_consultation_has_left_the_node_returns_to_the_bot() {
    let mut warm = Warm::talking();
    warm.person.handle(Input::Left);
    warm.frames(200);
    assert!(warm.caller.events("transfer").is_empty());
    warm.frames(60);
    warm.assert_failed(503);
}

#[test]
fn the_bot_and_the_cdr_get_the_verdict_and_the_audio_is_the_same_as_without_it() {
    let [plain, detecting] = [false, true].map(|detects_machines| {
        let setup = setup_of(BotSettings { detects_machines, ..settings("ws://bot/") });
        let mut w = World::invited(setup, &request("INVITE", (NUMBER, ""), 1, "", OFFER));
        w.session.detect_if_configured();
        let mut w = w.connected();
        let mut heard = Vec::new();
        for count in 0..200u16 {
            let speech: [u8; 160] = std::array::from_fn(|at| if at % 60 < 5 { 0x10 } else { 0xe0 });
            w.caller(0, count, 160 * u32::from(count), &speech);
            w.frames(1);
            heard.push(w.events("media").len());
        }
        (heard, w.values("answered", "by"), w.reports.last().and_then(|it| it.answered_by))
    });
    assert_eq!(plain, (detecting.0, json!([]), None));
    assert_eq!(detecting.1, json!(["machine_start"]));
    assert_eq!(detecting.2, Some(sbc_bot_types::AnsweredBy::MachineStart));
}
