//! A session between a model of the core and a model of a bot, on virtual time.

mod dialling;
mod digits;
mod life;
mod script;
mod timing;
mod transfers;
mod vonage;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use data_encoding::BASE64;
use media_dsp::Header;
use proptest::prelude::*;
use sbc_bot_types::{BotReport, BotSettings, NotCalled};
use sbc_sip::sip::{self, HeaderName, Limits};
use serde_json::{Value, json};

use super::pacing::FIRST_LEAD;
use super::playout::{AUDIO_TICKS_MAX, CUES_BYTES_MAX, MARK_COST_BYTES};
use super::*;
use crate::bot::tests::settings;
use crate::bot::{ConnectError, Handshake};
use crate::protocol::Data;

const SILENCE: u8 = 0xff;
/// The silence before a bot's first short utterance.
const LEAD: (u8, usize) = (SILENCE, 160 * FIRST_LEAD as usize);
const OFFER: &str = "v=0\r\no=- 1 1 IN IP4 127.9.0.1\r\ns=-\r\nc=IN IP4 127.9.0.1\r\nt=0 0\r\n\
                     m=video 20002 RTP/AVP 96\r\nm=audio 20000 RTP/AVP 0 101\r\n\
                     a=rtpmap:101 telephone-event/8000\r\n";
const NUMBER: &str = "sip:+4930200@127.1.2.3";

fn parse(data: Bytes) -> Message {
    sip::parse(data, &Limits::default()).expect("a message")
}

/// A request of the core. `to` is empty, or the gateway's tag as a parameter.
fn request(method: &str, (uri, to): (&str, &str), seq: u32, more: &str, body: &str) -> Message {
    let text = format!(
        "{method} {uri} SIP/2.0\r\nVia: SIP/2.0/UDP 127.0.0.9;branch=z9hG4bK{method}{seq}\r\n\
         From: <sip:+4940100@sbc>;tag=core\r\nTo: <{NUMBER}>{to}\r\nCall-ID: c\r\n\
         CSeq: {seq} {method}\r\nContact: <sip:127.0.0.9>\r\n{more}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    parse(text.into())
}

fn setup(on_loss: Option<&str>) -> Setup {
    let on_loss = on_loss.map(Arc::from);
    setup_of(BotSettings { on_loss, reconnects: true, ..settings("ws://bot/") })
}

fn setup_of(settings: BotSettings) -> Setup {
    Setup::new(settings, "c0ffee".to_owned(), vec![([127, 9, 0, 2], 40_000).into()], 7)
}

/// The session, and its outputs that no test has taken yet.
struct World {
    session: Session,
    now: Instant,
    sip: Vec<Message>,
    packets: Vec<(Header, Vec<u8>)>,
    texts: Vec<Value>,
    commands: Vec<LinkCommand>,
    binaries: Vec<Vec<u8>>,
    reports: Vec<BotReport>,
    third_party: Vec<sbc_supervision_types::SupervisionAction>,
    begun: Vec<Result<(), NotCalled>>,
    consultation_requests: Vec<ConsultationRequest>,
    notes: Vec<Note>,
    answers_pings: bool,
    script: Vec<ScriptCommand>,
}

impl World {
    fn invited(setup: Setup, invite: &Message) -> World {
        let now = Instant::now();
        World::of(now, Session::invited(now, setup, invite).expect("a session"))
    }

    fn of(now: Instant, session: Session) -> World {
        let (sip, packets, texts, commands, binaries, reports, begun) = Default::default();
        let answers_pings = true;
        let mut world = World {
            session,
            now,
            sip,
            packets,
            texts,
            commands,
            binaries,
            reports,
            third_party: Vec::new(),
            begun,
            consultation_requests: Vec::new(),
            notes: Vec::new(),
            answers_pings,
            script: Vec::new(),
        };
        world.drain();
        world
    }

    fn ringing(on_loss: Option<&str>) -> World {
        let invite = request("INVITE", (NUMBER, ""), 1, "X-Case: 17\r\nresumed: x\r\n", OFFER);
        World::invited(setup(on_loss), &invite)
    }

    fn up(on_loss: Option<&str>) -> World {
        World::ringing(on_loss).connected()
    }

    /// Brings a call that rings up, and forgets the messages so far.
    fn connected(mut self) -> World {
        self.accepts();
        self.core("ACK", 1, "");
        (self.sip, self.texts, self.commands) = Default::default();
        self
    }

    /// The bot accepts the WebSocket, and says nothing until the call is answered.
    fn accepts(&mut self) {
        self.link(LinkEvent::Opened);
        self.frames(25);
    }

    fn handshake(&self) -> &Handshake {
        let Some(LinkCommand::Connect(handshake)) = self.commands.last() else {
            panic!("no handshake: {:?}", self.commands);
        };
        handshake
    }

    fn handle(&mut self, input: Input<'_>) {
        self.session.handle(self.now, input);
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(output) = self.session.poll() {
            match output {
                Output::Sip(data) => {
                    let message = parse(data);
                    assert!(sip::validate(&message).is_ok(), "{message:?}");
                    self.sip.push(message);
                }
                Output::Relay(track, address) => {
                    assert_eq!(usize::from(address.port()), 20_000 + 2 * track)
                }
                Output::Rtp(packet) => {
                    let (header, payload) = Header::split(&packet).expect("RTP");
                    self.packets.push((header, payload.to_vec()));
                }
                Output::Link(LinkCommand::Text(text) | LinkCommand::Audio(Data::Text(text))) => {
                    self.texts.push(serde_json::from_str(&text).expect("JSON"));
                }
                Output::Link(LinkCommand::Ping) if self.answers_pings => {
                    self.session.handle(self.now, Input::Link(LinkEvent::Pong));
                }
                Output::Link(LinkCommand::Audio(Data::Binary(frame))) => self.binaries.push(frame),
                Output::Report(tag, report) => {
                    assert_eq!(tag, "core");
                    self.reports.push(report);
                }
                Output::ThirdParty(tag, action) => {
                    assert_eq!(tag, "core");
                    self.third_party.push(action);
                }
                Output::Consultation(consultation_request) => {
                    self.consultation_requests.push(*consultation_request)
                }
                Output::Note(note) => self.notes.push(*note),
                Output::Script(command) => self.script.push(*command),
                Output::Begun(result) => self.begun.push(result),
                Output::Link(command) => self.commands.push(command),
            }
        }
    }

    fn link(&mut self, event: LinkEvent) {
        self.handle(Input::Link(event));
    }

    fn bot(&mut self, message: &Value) {
        self.link(LinkEvent::Data(Data::Text(message.to_string())));
    }

    fn says(&mut self, audio: &[u8]) {
        self.bot(&json!({ "event": "media", "media": { "payload": BASE64.encode(audio) } }));
    }

    fn marks(&mut self, name: &str) {
        self.bot(&json!({ "event": "mark", "mark": { "name": name } }));
    }

    fn core(&mut self, method: &str, seq: u32, body: &str) {
        self.handle(Input::Sip(Box::new(request(method, (NUMBER, ";tag=7"), seq, "", body))));
    }

    /// The core answers our last request, which is returned.
    fn responds(&mut self, method: &str, status: u16) -> Message {
        let sent = self.sip.pop().expect("a request");
        assert_eq!(sent.method().map(sip::Method::as_str), Some(method));
        let response = sip::response(&sent, status, "", None, None).finish();
        self.handle(Input::Sip(Box::new(parse(response))));
        sent
    }

    fn caller(&mut self, payload_type: u8, sequence: u16, timestamp: u32, payload: &[u8]) {
        let header = Header { payload_type, sequence, timestamp, ssrc: 5, marker: false };
        self.handle(Input::Rtp(0, &header.packet(payload, 0)));
    }

    fn frames(&mut self, count: u32) {
        for _ in 0..count {
            self.now += FRAME;
            self.handle(Input::Tick);
        }
    }

    fn statuses(&mut self) -> Vec<u16> {
        self.sip.drain(..).map(|message| message.status().expect("a response")).collect()
    }

    fn events(&self, name: &str) -> Vec<&Value> {
        self.texts.iter().filter(|text| text["event"] == name).map(|text| &text[name]).collect()
    }

    fn played(&mut self) -> Vec<u8> {
        self.packets.drain(..).flat_map(|(_, audio)| audio).collect()
    }

    fn heard(&self) -> Vec<u8> {
        let payload = |media: &Value| media["payload"].as_str().expect("text").to_owned();
        let payloads = self.events("media").into_iter().map(payload);
        payloads.flat_map(|text| BASE64.decode(text.as_bytes()).expect("base64")).collect()
    }

    fn is_over(&self) -> bool {
        self.session.deadline().is_none()
    }
}

/// Audio as its runs of equal samples.
fn runs(audio: &[u8]) -> Vec<(u8, usize)> {
    audio.chunk_by(u8::eq).map(|run| (run[0], run.len())).collect()
}

#[test]
fn the_answer_waits_for_the_bot_and_the_greeting_for_the_ack() {
    let mut w = World::ringing(None);
    assert_eq!(w.statuses(), [100]);
    assert_eq!(w.handshake().within, Duration::from_secs(3));
    w.link(LinkEvent::Opened);
    let sid = "MZ00000000000000070000000000000001";
    let start = json!({
        "streamSid": sid, "accountSid": "assistant", "callSid": "c0ffee", "tracks": ["inbound"],
        "customParameters": { "from_number": "+4940100", "to_number": "+4930200", "X-Case": "17" },
        "mediaFormat": { "encoding": "audio/x-mulaw", "sampleRate": 8_000, "channels": 1 },
    });
    let connected = json!({ "event": "connected", "protocol": "Call", "version": "1.0.0" });
    let start =
        json!({ "event": "start", "sequenceNumber": "1", "streamSid": sid, "start": start });
    assert_eq!(w.texts, [connected, start]);

    w.says(&[1; 320]);
    let answer = String::from_utf8_lossy(w.sip[0].body()).into_owned();
    assert!(answer.contains("m=video 0 RTP/AVP 96\r\nm=audio 40000 RTP/AVP 0 101\r\n"), "{answer}");
    w.frames(30);
    assert_eq!((w.statuses(), w.packets.len()), (vec![200, 200], 0));
    w.core("ACK", 1, "");
    w.frames(FIRST_LEAD + 3);
    assert_eq!(runs(&w.played()), [LEAD, (1, 320), (SILENCE, 160)]);
    w.core("BYE", 2, "");
    assert_eq!(w.events("stop"), [&json!({ "accountSid": "assistant", "callSid": "c0ffee" })]);
    assert_eq!(
        (w.statuses(), w.commands.pop()),
        (vec![200], Some(LinkCommand::Close(CloseCode::Normal)))
    );
    assert!(w.is_over());
}

#[test]
fn a_bot_that_refuses_is_a_503_with_its_cause_and_a_cancel_ends_the_attempt() {
    let mut w = World::ringing(None);
    w.link(LinkEvent::Failed(ConnectError::Refused(403)));
    assert!(
        w.sip[1].as_bytes().starts_with(b"SIP/2.0 503 Bot Refuses The WebSocket With HTTP 403")
    );
    assert!(w.is_over());

    let mut w = World::ringing(None);
    w.core("CANCEL", 1, "");
    assert_eq!(w.statuses(), [100, 200, 487]);
    assert_eq!(w.commands.last(), Some(&LinkCommand::Close(CloseCode::Normal)));
}

#[test]
fn an_offer_without_pcmu_fails_the_target() {
    let invite = request("INVITE", (NUMBER, ""), 1, "", &OFFER.replace("AVP 0 ", "AVP 8 "));
    assert_eq!(Session::invited(Instant::now(), setup(None), &invite).err(), Some((488, "")));
}

#[test]
fn pieces_are_joined_and_a_mark_returns_when_its_audio_is_played() {
    let mut w = World::up(None);
    w.says(&[1; 100]);
    w.frames(FIRST_LEAD);
    w.says(&[2; 250]);
    w.marks("end");
    w.frames(3);
    assert!(w.events("mark").is_empty());
    w.frames(1);
    assert_eq!(w.events("mark"), [&json!({ "name": "end" })]);
    let steps = w.packets.iter().map(|(header, _)| (header.sequence, header.timestamp));
    assert!(steps.eq((0..7).map(|number| (number, u32::from(number) * 160))));
    let played = [LEAD, (1, 100), (2, 220), (SILENCE, 160), (2, 30), (SILENCE, 130)];
    assert_eq!(runs(&w.played()), played);
}

#[test]
fn clear_stops_the_audio_at_once_and_returns_all_marks_also_of_a_full_queue() {
    let mut w = World::up(None);
    w.says(&vec![1; AUDIO_TICKS_MAX as usize]);
    w.says(&[2]);
    let marks = CUES_BYTES_MAX / (MARK_COST_BYTES + 64);
    assert!(marks > AUDIO_TICKS_MAX as usize / 160, "a mark for each frame");
    (0..=marks).for_each(|_| w.marks(&"m".repeat(64)));
    assert_eq!(w.session.setup.stats.not_played.load(Ordering::Relaxed), 2);
    w.frames(1);
    w.bot(&json!({ "event": "clear" }));
    assert_eq!(w.events("mark").len(), marks);
    w.frames(1);
    assert_eq!(runs(&w.played()), [(1, 160), (SILENCE, 160)]);
}

#[test]
fn the_bot_hears_packets_in_order_and_silence_for_loss_and_pauses() {
    let mut w = World::up(None);
    for number in [1_u8, 3, 2, 5, 6, 7, 8] {
        w.caller(0, number.into(), u32::from(number) * 160, &[number; 160]);
        w.frames(1);
    }
    let speech = [1, 2, 3, SILENCE, 5, 6, 7, 8].map(|sample| (sample, 160));
    assert_eq!(runs(&w.heard()), speech);
    let last = *w.events("media").last().expect("audio");
    assert_eq!([&last["chunk"], &last["timestamp"]], ["8", "140"]);

    // The caller is silent for a second, and sends nothing.
    w.frames(50);
    assert_eq!(runs(&w.heard())[8..], [(SILENCE, 44 * 160)]);
    w.caller(0, 9, 59 * 160, &[9; 160]);
    w.frames(1);
    assert_eq!(runs(&w.heard())[8..], [(SILENCE, 50 * 160), (9, 160)]);
}

#[test]
fn a_call_on_hold_gets_no_packets_and_a_repeated_offer_the_same_answer() {
    let mut w = World::up(None);
    let hold = format!("{OFFER}a=sendonly\r\n");
    w.core("INVITE", 2, &hold);
    w.core("INVITE", 2, &hold);
    assert!(w.sip[0].body().ends_with(b"a=recvonly\r\n"));
    assert_eq!(w.sip[0].as_bytes(), w.sip[1].as_bytes());
    w.core("ACK", 2, "");
    w.frames(10);
    assert!(w.packets.is_empty() && !w.heard().is_empty());
    w.core("INVITE", 3, &OFFER.replace("audio 20000 RTP/AVP 0 101", "image 20000 udptl t38"));
    w.core("INVITE", 4, OFFER);
    w.frames(1);
    assert_eq!((w.statuses(), w.packets.len()), (vec![200, 200, 488, 200], 1));
}

#[test]
fn an_invite_without_sdp_gets_an_offer_with_all_lines_that_ends_a_hold_rfc3261_14_2() {
    let mut w = World::up(None);
    w.core("INVITE", 2, &format!("{OFFER}a=sendonly\r\n"));
    w.core("INVITE", 3, "");
    let offer = String::from_utf8_lossy(w.sip[1].body()).into_owned();
    assert!(offer.contains("m=video 0 ") && offer.ends_with("a=sendrecv\r\n"), "{offer}");
    w.frames(1);
    w.core("ACK", 3, OFFER);
    w.frames(1);
    assert_eq!(w.packets.len(), 1);
}

#[test]
fn rtcp_at_the_port_of_the_audio_disturbs_nothing_rfc5761() {
    let mut w = World::up(None);
    for number in 1..=4_u8 {
        w.caller(0, number.into(), u32::from(number) * 160, &[number; 160]);
        w.handle(Input::Rtp(0, &[&[0x80, 200, 0, 6][..], &[number; 24]].concat()));
        w.frames(1);
    }
    assert_eq!(runs(&w.heard()), [1, 2, 3, 4].map(|sample| (sample, 160)));
}

#[test]
fn the_core_has_each_event_for_the_cdr_at_once_and_dropped_audio_within_a_second() {
    let mut w = World::ringing(None);
    w.frames(2);
    w.accepts();
    w.core("ACK", 1, "");
    w.frames(5);
    w.says(b"RIFF....");
    w.link(LinkEvent::Data(Data::Binary(Vec::new())));
    w.link(LinkEvent::Lost(Loss::Closed(1_011)));
    w.link(LinkEvent::Opened);
    w.frames(1);
    w.says(&vec![1; AUDIO_TICKS_MAX as usize + 8]);
    for _ in 0..50 {
        w.link(LinkEvent::Unsent);
        w.frames(1);
    }
    let connected = BotReport { connect_ms: Some(40), ..BotReport::default() };
    let troubled = BotReport {
        first_audio_ms: Some(600),
        dropped_ms: 1,
        reconnections: 1,
        close_code: Some(1_011),
        mistake: Some("its audio begins with a WAV header, and must be bare samples"),
        ..connected
    };
    assert_eq!(w.reports, [connected, troubled, BotReport { dropped_ms: 121_002, ..troubled }]);
}

#[test]
fn the_requests_of_a_bot_about_a_third_party_go_to_the_core() {
    use sbc_supervision_types::{SupervisionAction, SupervisionMode};
    let mut world = World::up(None);
    world.bot(&json!({ "event": "invite", "to": "200" }));
    world.bot(&json!({ "event": "invite", "mode": "join" }));
    world.bot(&json!({ "event": "mode", "mode": "shout" }));
    world.bot(&json!({ "event": "mode", "mode": "join" }));
    world.bot(&json!({ "event": "dismiss" }));
    let wanted = [
        SupervisionAction::Invite { to: "200".into(), mode: SupervisionMode::Listen },
        SupervisionAction::SetMode(SupervisionMode::Join),
        SupervisionAction::Dismiss,
    ];
    assert_eq!(world.third_party, wanted);
}

#[test]
fn dtmf_passes_once_in_both_directions_rfc4733() {
    let mut w = World::up(None);
    w.frames(10);
    for (sequence, report) in (0..).zip([[11, 10, 0, 160], [11, 138, 1, 64], [11, 138, 1, 64]]) {
        w.caller(101, sequence, 800, &report);
        w.frames(1);
    }
    assert_eq!(w.events("dtmf"), [&json!({ "track": "inbound_track", "digit": "#" })]);

    w.packets.clear();
    w.bot(&json!({ "event": "keys", "keys": "4*" }));
    w.says(&[1; 8_000]);
    w.marks("after");
    w.frames(80);
    let starts = w.packets.iter().filter(|(header, _)| header.marker || header.payload_type == 0);
    let firsts: Vec<u8> = starts.map(|(_, payload)| payload[0]).take(3).collect();
    assert_eq!((firsts, w.events("mark").len()), (vec![4, 10, 1], 1));
    assert!(w.packets.windows(2).all(|pair| pair[1].0.sequence == pair[0].0.sequence + 1));
}

#[test]
fn a_bot_that_hangs_up_is_heard_to_its_end() {
    let mut w = World::up(Some("100"));
    w.says(&[1; 16_000]);
    w.link(LinkEvent::HungUp);
    w.frames(105);
    assert!(w.sip.is_empty());
    w.frames(10);
    assert_eq!(runs(&w.played())[0], (1, 16_000));
    assert!(!w.responds("BYE", 200).has(HeaderName::Reason));
    assert!(w.is_over());
}

#[test]
fn a_transfer_names_a_uri_or_a_user_with_its_domain_and_nothing_else_by_an_at_sign() {
    for (to, uri) in [
        ("100@b.example", "<sip:100@b.example>"),
        ("100@b>", "<sip:100%40b%3E@127.0.0.9>"),
        ("sip:100@b.example:5070;user=phone", "<sip:100@b.example:5070;user=phone>"),
        ("tel:+4930100", "<tel:+4930100>"),
    ] {
        let mut w = World::up(None);
        w.bot(&json!({ "event": "transfer", "to": to }));
        assert_eq!(w.responds("REFER", 202).header(HeaderName::ReferTo), Some(uri));
    }
    let mut w = World::up(None);
    w.bot(&json!({ "event": "transfer", "to": "sip:1@b.example?Replaces=c" }));
    let refer = w.responds("REFER", 202);
    let target = refer.header(HeaderName::ReferTo).expect("a target");
    assert!(target.ends_with("@127.0.0.9>"), "a URI has no headers: {target}");
}

#[test]
fn a_transfer_follows_the_audio_and_its_failure_returns_to_the_bot() {
    let mut w = World::up(None);
    let transfer =
        json!({ "event": "transfer", "to": "*8#", "headers": { "X-Intent": "billing" } });
    w.says(&[1; 320]);
    w.bot(&transfer);
    w.frames(FIRST_LEAD + 1);
    assert!(w.sip.is_empty());
    w.frames(1);
    let refer = w.responds("REFER", 202);
    assert_eq!(refer.header(HeaderName::ReferTo), Some("<sip:*8%23@127.0.0.9>"));
    assert_eq!(refer.other("X-Intent"), Some("billing"));
    w.bot(&transfer);
    w.core("NOTIFY", 2, "SIP/2.0 486 Busy Here\r\n");
    w.bot(&transfer);
    w.responds("REFER", 404);
    for (name, value) in
        [("Referred-By", "<sip:boss@x>"), ("X-A", "1\r\nDiversion: x"), ("X-A:", "")]
    {
        w.bot(&json!({ "event": "transfer", "to": "1", "headers": { name: value } }));
    }
    let statuses = w.events("transfer").into_iter().map(|transfer| &transfer["status"]);
    assert_eq!(Vec::from_iter(statuses), [491, 486, 404, 400, 400, 400]);
    assert_eq!(w.statuses(), [200]);
}

#[test]
fn a_lost_bot_gets_the_call_again_but_not_its_marks() {
    let mut w = World::up(None);
    w.says(&[1; 8_000]);
    w.marks("old");
    w.answers_pings = false;
    w.frames(500);
    assert_eq!(w.commands[..2], [LinkCommand::Ping, LinkCommand::Close(CloseCode::Error)]);
    assert_eq!(w.handshake().within, Duration::from_secs(3));
    w.link(LinkEvent::Opened);
    w.says(&[2; 8_000]);
    w.marks("lost");
    w.link(LinkEvent::Lost(Loss::Broken));
    w.link(LinkEvent::Opened);
    w.frames(100);
    assert_eq!(w.events("mark"), [&json!({ "name": "old" })]);
    let [first, second] = w.events("start")[..] else { panic!("two starts") };
    assert_eq!([&second["callSid"], &second["customParameters"]["resumed"]], ["c0ffee", "true"]);
    assert_ne!(first["streamSid"], second["streamSid"]);
}

#[test]
fn after_three_attempts_the_caller_goes_to_on_loss_and_if_that_fails_the_call_ends() {
    let mut w = World::up(Some("+4930100"));
    w.link(LinkEvent::Lost(Loss::Closed(1_011)));
    let mut attempts_ms = Vec::new();
    for frame in 0..=150 {
        if let Some(LinkCommand::Connect(_)) = w.commands.pop() {
            attempts_ms.push(frame * 20);
            w.link(LinkEvent::Failed(ConnectError::Unreachable));
        }
        w.frames(1);
    }
    assert_eq!(attempts_ms, [0, 1_000, 3_000]);
    assert!(w.reports.last().is_some_and(|report| report.is_lost));
    let refer = w.responds("REFER", 202);
    assert_eq!(refer.header(HeaderName::ReferTo), Some("<sip:+4930100@127.0.0.9>"));
    w.frames(500);
    w.core("NOTIFY", 2, "SIP/2.0 480 Temporarily Unavailable\r\n");
    assert_eq!(w.statuses(), [200]);
    w.frames(11);
    let reason = "SIP;cause=503;text=\"the bot is lost\"";
    assert_eq!(w.responds("BYE", 200).header(HeaderName::Reason), Some(reason));
}

#[test]
fn a_bot_that_is_lost_again_and_again_is_given_up() {
    let mut w = World::up(None);
    for _ in 0..5 {
        w.link(LinkEvent::Lost(Loss::TooLarge));
        w.link(LinkEvent::Opened);
    }
    w.link(LinkEvent::Lost(Loss::TooLarge));
    assert_eq!(w.commands.last(), Some(&LinkCommand::Close(CloseCode::TooLarge)));
    w.frames(12);
    w.responds("BYE", 200);
}

#[test]
fn the_next_node_resumes_the_call_from_the_contact() {
    let mut old = World::ringing(None);
    old.accepts();
    old.handle(Input::Left);
    assert_eq!(old.commands.last(), Some(&LinkCommand::Close(CloseCode::Restart)));
    assert!(old.is_over() && old.events("stop").is_empty());

    let contact = old.sip[1].contact().expect("valid").expect("a Contact").uri_str;
    let invite = request("INVITE", (contact, ";tag=7"), 1_001, "", OFFER);
    assert_eq!(first_call(&invite), Some("c0ffee"));
    assert_eq!(first_call(&request("INVITE", (contact, ""), 1, "", OFFER)), None);
    let mut w = World::invited(Setup { seed: 8, ..setup(None) }, &invite);
    assert_eq!(w.sip[0].header(HeaderName::Contact), old.sip[1].header(HeaderName::Contact));
    assert_eq!(w.statuses(), [200]);
    w.core("ACK", 1_001, "");
    w.link(LinkEvent::Opened);
    let mut parameters = old.events("start")[0]["customParameters"].clone();
    parameters["resumed"] = "true".into();
    assert_eq!(w.events("start")[0]["customParameters"], parameters);
    w.link(LinkEvent::HungUp);
    w.frames(12);
    let bye = w.responds("BYE", 200);
    assert_eq!((bye.from_tag(), bye.header(HeaderName::CSeq)), ("7", Some("1002 BYE")));
}

#[test]
fn a_stalled_process_sends_no_long_burst_and_loses_no_audio_of_the_bot() {
    let mut w = World::up(None);
    w.says(&[1; 8_000]);
    w.now += Duration::from_secs(3);
    w.frames(1);
    assert_eq!((w.packets.len(), w.packets[5].0.timestamp), (6, 150 * 160));
    w.frames(44);
    assert_eq!(runs(&w.played()), [(1, 8_000)]);
}

/// The call of a listener, with PCMU of the caller and PCMA of the callee.
fn listening(setup: Setup) -> World {
    let stream = |port, law| {
        format!(
            "m=audio {port} RTP/AVP {law} 101\r\na=rtpmap:101 telephone-event/8000\r\na=sendonly\r\n"
        )
    };
    let (session, _) = OFFER.split_once("m=").expect("streams");
    let body = format!(
        "--b\r\nContent-Type: application/sdp\r\n\r\n{session}{}{}\r\n\
         --b\r\nContent-Type: application/rs-metadata+xml\r\n\r\n\
         <recording><nameID aor=\"sip:100@a\"/><nameID aor=\"sip:200@b\"/></recording>\r\n--b--\r\n",
        stream(20_000, 0),
        stream(20_002, 8),
    );
    let siprec = "Require: siprec\r\nContent-Type: multipart/mixed;boundary=b\r\n";
    let ports = [40_000, 40_004].map(|port| ([127, 9, 0, 2], port).into()).into();
    let invite = request("INVITE", (NUMBER, ""), 1, siprec, &body);
    World::invited(Setup { ports, ..setup }, &invite)
}

#[test]
fn a_listener_gets_both_tracks_in_one_law_and_no_dtmf_and_can_do_nothing_rfc7866() {
    let mut w = listening(setup(Some("100")));
    w.link(LinkEvent::Opened);
    let answer = String::from_utf8_lossy(w.sip[1].body()).into_owned();
    let streams = answer.lines().filter(|line| line.starts_with("m="));
    assert!(streams.eq(["m=audio 40000 RTP/AVP 0", "m=audio 40004 RTP/AVP 8"]), "{answer}");
    let start = w.events("start")[0];
    assert_eq!(start["tracks"], json!(["inbound", "outbound"]));
    assert_eq!(start["customParameters"], json!({ "from_number": "100", "to_number": "200" }));

    w.core("ACK", 1, "");
    w.sip.clear();
    w.bot(&json!({ "event": "transfer", "to": "1" }));
    w.caller(0, 1, 0, &[1; 160]);
    w.caller(101, 2, 160, &[5, 10, 0, 0]);
    // The loudest positive sample of each law.
    let header = Header { payload_type: 8, ..Header::default() };
    w.handle(Input::Rtp(1, &header.packet(&[0xaa; 160], 0)));
    w.frames(1);
    let tracks = w.events("media").into_iter().map(|media| [&media["track"], &media["chunk"]]);
    assert_eq!(Vec::from_iter(tracks), [["inbound", "1"], ["outbound", "1"]]);
    assert_eq!(runs(&w.heard()), [(1, 160), (0x80, 160)]);
    assert!(w.packets.is_empty() && w.sip.is_empty() && w.events("dtmf").is_empty());

    for _ in 0..6 {
        w.link(LinkEvent::Opened);
        w.link(LinkEvent::Lost(Loss::Broken));
    }
    w.frames(12);
    w.responds("BYE", 200);
}

fn nonsense() -> impl Strategy<Value = String> {
    let event = prop::sample::select(vec![
        "media", "mark", "clear", "transfer", "cancel", "accept", "keys", "other",
    ]);
    let text =
        prop_oneof![any::<String>(), "[0-9A-D*#]{0,70}", "X-[a-z]{1,3}", "([A-Za-z]{4}){0,99}"];
    let message = (event, text.clone(), text).prop_map(|(event, one, other)| {
        let message = json!({
            "event": event, "action": event.replace("mark", "notify"), "payload": one,
            "media": { "payload": one }, "mark": { "name": one }, "to": one,
            "keys": one, "headers": { other: one },
        });
        message.to_string()
    });
    prop_oneof![4 => message, 1 => any::<String>()]
}

proptest! {
    /// [`World::drain`] checks that all outputs are valid SIP, RTP and JSON.
    #[test]
    fn no_message_of_the_bot_and_no_packet_ends_the_call_or_stops_its_clock(
        steps in prop::collection::vec((nonsense(), prop::collection::vec(any::<u8>(), 0..40)), 1..20),
    ) {
        let mut w = World::up(None);
        for (text, mut packet) in steps {
            crate::fuzz::fuzz_input(text.as_bytes());
            w.link(LinkEvent::Data(Data::Text(text)));
            if let [flags, kind, ..] = &mut packet[..] {
                *flags = 0x80 | *flags & 0x31;
                *kind = [0, 101, *kind][usize::from(*kind % 3)];
            }
            crate::fuzz::fuzz_input(&packet);
            w.handle(Input::Rtp(0, &packet));
            w.frames(1);
        }
        let (sent, heard) = (w.packets.len(), w.heard().len());
        w.frames(50);
        prop_assert!(w.packets.len() > sent + 25 && w.heard().len() >= heard + 40 * 160);
        prop_assert!(w.sip.iter().all(|sent| sent.method() == Some(&sip::Method::Refer)));
    }
}
