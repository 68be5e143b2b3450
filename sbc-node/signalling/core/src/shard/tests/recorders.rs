//! Dialogs with recorders (SIPREC). Peer C is the recorder, and its port 5070 the spare.

use std::sync::Arc;

use media_types::RecorderCopy;
use sbc_base::secret::Secret;

use super::audio::{self, EVENTS, OPUS, audio};
use super::basic::*;
use super::recording::{KEY, events, record, renegotiate, taps, text};
use super::world::*;
use crate::contract::{
    EndCause, EndedBy, Input, RecordingAction, RecordingFailure, RecordingTarget, ResolveError,
    ShardCore,
};
use crate::media::{Keys, Side};
use crate::net::{Target, Transport};
use crate::routing::{
    Credential, MediaSecurity, Peer, RecordMode, RecorderConfig, RecordingConfig,
};
use crate::sip::value::{ContentType, FromValue};
use crate::sip::{HeaderName, Message, parse_multipart};

pub(super) const SDP_RECORDER: &str = "v=0
o=srs 1 1 IN IP4 192.0.2.2
s=-
c=IN IP4 192.0.2.2
t=0 0
m=audio 60000 RTP/AVP 8
a=recvonly
m=audio 60002 RTP/AVP 8
a=recvonly
";

pub(super) fn secured_answer() -> String {
    let crypto = format!("a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{KEY}\na=recvonly");
    SDP_RECORDER.replace("RTP/AVP", "RTP/SAVP").replace("a=recvonly", &crypto)
}

/// The calls of trunk `pbx` go to the recorder `archive`.
pub(super) fn to_recorder(mode: RecordMode) -> Settings {
    let mut settings = Settings::new();
    let recorder =
        RecorderConfig { name: "archive".into(), trunks: vec!["two".into()], user: "srs".into() };
    let config =
        RecordingConfig { node: "n1".into(), recorders: vec![recorder], ..Default::default() };
    settings.pbx.record = Some(config.everywhere(mode));
    settings.calls.recording = Arc::new(config);
    settings
}

fn with_spare(mode: RecordMode) -> World {
    let mut settings = to_recorder(mode);
    settings.two.peers.push(Peer { port: Some(5070), ..peer("192.0.2.2") });
    settings.begin()
}

/// The recorder accepts an INVITE with this answer.
pub(super) fn accept(w: &mut World, invite: &Message, answer: &str) {
    w.answer(Who::C, invite, 200, "srstag", &sdp(answer));
    w.expect(Who::C, "ACK");
}

fn refuse(w: &mut World, invite: &Message, status: u16) {
    w.answer(Who::C, invite, status, "srstag", "");
    w.expect(Who::C, "ACK");
}

/// A call that is up, and the INVITE that its recorder has accepted.
pub(super) fn recorded(w: &mut World) -> (UpCall, Message) {
    let call = set_up(w, "", "");
    let invite = w.expect(Who::C, "INVITE");
    accept(w, &invite, SDP_RECORDER);
    (call, invite)
}

/// The SDP and the metadata of an INVITE.
pub(super) fn bodies(invite: &Message) -> (String, String) {
    let kind = ContentType::from_value(invite.header(HeaderName::ContentType).unwrap()).unwrap();
    let parts = parse_multipart(&kind, invite.body()).unwrap();
    assert_eq!(parts[0].header("Content-Type"), Some("application/sdp"));
    assert_eq!(parts[1].header("Content-Type"), Some("application/rs-metadata+xml"));
    assert_eq!(parts[1].header("Content-Disposition"), Some("recording-session"));
    let [description, metadata] =
        [0, 1].map(|at| String::from_utf8_lossy(parts[at].body).replace('\r', ""));
    (description, metadata)
}

/// For each participant in the metadata: its URI, and the label of the stream that it sends or `left`.
pub(super) fn senders(invite: &Message) -> Vec<String> {
    let (_, metadata) = bodies(invite);
    let document = roxmltree::Document::parse(&metadata).unwrap();
    let root = document.root_element();
    assert_eq!(root.tag_name().namespace(), Some("urn:ietf:params:xml:ns:recording:1"));
    // The text of a child of the element that has this identifier.
    let child = |element: &str, key: &str, id: &str, child: &str| {
        let found =
            root.children().find(|n| n.has_tag_name(element) && n.attribute(key) == Some(id));
        found?.children().find(|node| node.has_tag_name(child))?.text()
    };
    let people = root.children().filter(|node| node.has_tag_name("participant")).map(|person| {
        let id = person.attribute("participant_id").unwrap();
        let stream = child("participantstreamassoc", "participant_id", id, "send");
        let label = stream.map(|stream| child("stream", "stream_id", stream, "label").unwrap());
        let left = child("participantsessionassoc", "participant_id", id, "disassociate-time");
        let aor = person.first_child().unwrap().attribute("aor").unwrap();
        format!("{aor} {}", label.or(left.map(|_| "left")).unwrap_or("-"))
    });
    people.collect()
}

fn directions(description: &str) -> Vec<&str> {
    description.lines().filter(|line| ["a=sendonly", "a=inactive"].contains(line)).collect()
}

pub(super) const NO_COPIES: [Vec<u8>; 2] = [Vec::new(), Vec::new()];

/// The streams to which the audio of sides A and B is copied.
pub(super) fn copies(w: &World) -> [Vec<u8>; 2] {
    taps(w).map(|tap| tap.copies.iter().map(|copy| copy.stream).collect())
}

pub(super) fn copy_port(w: &World, stream: usize) -> Option<u16> {
    Some(w.anchor.side(stream, Side::B).remote?.rtp?.port())
}

/// The recorder sends a request in the dialog of `invite`.
pub(super) fn recorder_says(w: &mut World, invite: &Message, method: &str, seq: u32, rest: &str) {
    let request =
        b_request(w, invite, "srstag", method, seq, rest).replace("192.0.2.1", "192.0.2.2");
    w.says(Who::C, &request);
}

/// A hangs up. The recorder gets a BYE, and nothing is left.
pub(super) fn end(w: &mut World, call: &UpCall) {
    w.a_sends(&call.ok, "BYE", 900, "");
    for who in [Who::B, Who::C] {
        let bye = w.expect(who, "BYE");
        w.answer(who, &bye, 200, "", "");
    }
    w.assert_clean();
}

/// B answers a call. Returns the INVITE that it got.
fn callee_answers(w: &mut World) -> Message {
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    invite
}

/// The requests that the recorder received, without repetitions.
fn distinct(w: &mut World) -> Vec<Message> {
    let mut all = w.all(Who::C);
    all.dedup_by(|one, other| one.as_bytes() == other.as_bytes());
    all
}

fn failures(w: &World) -> Vec<Option<RecordingFailure>> {
    w.cdrs[0].recordings.iter().map(|part| part.failure).collect()
}

#[test]
fn rfc7866_a_recorder_gets_one_labelled_stream_of_each_side() {
    let mut w = to_recorder(RecordMode::Always).begin();
    let (call, invite) = recorded(&mut w);
    assert_eq!(invite.request_uri_str(), "sip:srs@192.0.2.2:5060");
    assert_eq!(invite.header(HeaderName::Require), Some("siprec"));
    assert_eq!(
        invite.lines(HeaderName::Contact).collect::<Vec<_>>(),
        ["<sip:203.0.113.9:5060>;+sip.src"]
    );
    let stream = |port, label| {
        format!(
            "m=audio {port} RTP/AVP 8 101\na=rtpmap:8 PCMA/8000\na=rtpmap:101 telephone-event/8000\n\
             a=sendonly\na=label:{label}\n"
        )
    };
    let (description, metadata) = bodies(&invite);
    let streams =
        format!("c=IN IP4 203.0.113.9\nt=0 0\n{}{}", stream(30_004, 1), stream(30_006, 2));
    assert!(description.ends_with(&streams), "{description}");
    assert_eq!(senders(&invite), ["sip:+4989555@pbx.inside.example 1", "sip:+4930123@192.0.2.1 2"]);
    assert!(metadata.contains("<name>Alice</name>"), "{metadata}");
    for call_id in [&call.ok, &call.invite].map(|message| message.call_id().unwrap()) {
        assert!(metadata.contains(&format!("<call-id>{call_id}</call-id>")), "{metadata}");
    }
    assert!(metadata.contains("<start-time>1970-01-01T00:16:41Z</start-time>"), "{metadata}");
    assert_eq!(copies(&w), [[8], [9]]);
    assert_eq!([copy_port(&w, 8), copy_port(&w, 9)], [Some(60_000), Some(60_002)]);
    // Our ACK was lost.
    accept(&mut w, &invite, SDP_RECORDER);
    w.nothing(Who::C);
    end(&mut w, &call);
    let call_id = invite.call_id().unwrap().into();
    let target = RecordingTarget::Recorder { name: "archive".into(), trunk: "two".into(), call_id };
    assert_eq!((&w.cdrs[0].recordings[0].target, failures(&w)), (&target, vec![None]));
    assert_eq!(w.core.stats().recording.sessions, 1);
}

#[test]
fn names_stay_text_and_only_a_trusted_recorder_knows_a_private_caller() {
    for (trusted, caller) in
        [(true, "sip:a&b@pbx.inside.example 1"), (false, "sip:anonymous@anonymous.invalid 1")]
    {
        let mut settings = to_recorder(RecordMode::Always);
        settings.two.trusted = trusted;
        let mut w = settings.begin();
        let invite = invite_text(&mut w, &format!("Privacy: id\n{}", sdp(SDP_A)));
        w.says(
            Who::A,
            &invite.replace("\"Alice\" <sip:+4989555", "\"</name><x y=\\\"&\" <sip:a&b"),
        );
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let invite = w.expect(Who::C, "INVITE");
        assert_eq!(senders(&invite)[0], caller);
        assert_eq!(bodies(&invite).1.contains("inside-call-1"), trusted);
        assert_eq!(
            bodies(&invite).1.contains("<name>&lt;/name&gt;&lt;x y=&quot;&amp;</name>"),
            trusted
        );
    }
}

#[test]
fn hold_and_another_codec_reach_the_recorder_by_reinvite() {
    let mut w = to_recorder(RecordMode::Always).begin();
    let (call, _) = recorded(&mut w);
    let held = (sdp(&SDP_A.replace("sendrecv", "sendonly")), format!("{SDP_B}a=recvonly\n"));
    renegotiate(&mut w, &call, 102, &held.0, &held.1);
    let reinvite = w.expect(Who::C, "INVITE");
    assert_eq!(directions(&bodies(&reinvite).0), ["a=sendonly", "a=inactive"]);
    assert!(bodies(&reinvite).0.contains(" 2 IN IP4"), "the version counts up");
    assert_eq!(
        senders(&reinvite),
        ["sip:+4989555@pbx.inside.example 1", "sip:+4930123@192.0.2.1 -"]
    );
    // The call goes on with another codec before the recorder has answered.
    renegotiate(&mut w, &call, 103, &sdp(SDP_A), &SDP_B.replace("8 101", "0 101"));
    w.nothing(Who::C);
    accept(&mut w, &reinvite, SDP_RECORDER);
    let reinvite = w.expect(Who::C, "INVITE");
    assert_eq!(directions(&bodies(&reinvite).0), ["a=sendonly"; 2]);
    assert_eq!(bodies(&reinvite).0.matches("RTP/AVP 0 101\na=rtpmap:0 PCMU/8000").count(), 2);
    accept(&mut w, &reinvite, &SDP_RECORDER.replace("AVP 8", "AVP 0"));
    end(&mut w, &call);
    assert_eq!(failures(&w), [None]);
}

#[test]
fn a_pause_stops_the_copies_at_once() {
    let mut w = to_recorder(RecordMode::Required).begin();
    let invite = callee_answers(&mut w);
    let first = w.expect(Who::C, "INVITE");
    accept(&mut w, &first, SDP_RECORDER);
    let call = UpCall { invite, ok: w.expect(Who::A, "200") };
    a_acks(&mut w, &call.ok);
    w.expect(Who::B, "ACK");
    record(&mut w, RecordingAction::Pause).unwrap();
    assert_eq!(copies(&w), NO_COPIES);
    let reinvite = w.expect(Who::C, "INVITE");
    assert_eq!(directions(&bodies(&reinvite).0), ["a=inactive"; 2]);
    accept(&mut w, &reinvite, &SDP_RECORDER.replace("recvonly", "inactive"));
    w.ms(3_000);
    record(&mut w, RecordingAction::Resume).unwrap();
    let reinvite = w.expect(Who::C, "INVITE");
    accept(&mut w, &reinvite, SDP_RECORDER);
    assert_eq!(copies(&w), [[8], [9]]);
    end(&mut w, &call);
    assert_eq!(w.cdrs[0].recordings[0].gaps[0].duration_ms, 3_000);
}

#[test]
fn a_refused_pause_leaves_the_session_as_it_was_and_a_refused_resume_ends_it() {
    let mut w = to_recorder(RecordMode::Always).begin();
    recorded(&mut w);
    record(&mut w, RecordingAction::Pause).unwrap();
    let reinvite = w.expect(Who::C, "INVITE");
    refuse(&mut w, &reinvite, 488);
    assert_eq!(copies(&w), NO_COPIES, "what is said in the pause stays secret");
    w.ms(10_000);
    record(&mut w, RecordingAction::Resume).unwrap();
    assert_eq!((copies(&w), copy_port(&w, 8)), ([vec![8], vec![9]], Some(60_000)));
    w.nothing(Who::C);

    record(&mut w, RecordingAction::Pause).unwrap();
    let reinvite = w.expect(Who::C, "INVITE");
    accept(&mut w, &reinvite, &SDP_RECORDER.replace("recvonly", "inactive"));
    record(&mut w, RecordingAction::Resume).unwrap();
    let reinvite = w.expect(Who::C, "INVITE");
    refuse(&mut w, &reinvite, 488);
    w.expect(Who::C, "BYE");
    assert_eq!(events(&mut w).last().unwrap(), "recorder-refused");
    assert_eq!(w.core.stats().recording.changes_refused, 2);
}

#[test]
fn a_recorder_moves_and_pauses_its_media_and_asks_for_the_metadata() {
    let mut w = to_recorder(RecordMode::Always).begin();
    let (call, invite) = recorded(&mut w);
    let moved = SDP_RECORDER
        .replace("60000", "61000")
        .replace("60002 RTP/AVP 8\na=recvonly", "60002 RTP/AVP 8\na=inactive");
    recorder_says(&mut w, &invite, "INVITE", 1, &sdp(&moved));
    let ok = w.expect(Who::C, "200");
    assert_eq!(directions(&text(&ok)), ["a=sendonly", "a=inactive"]);
    assert!(ok.header(HeaderName::Contact).unwrap().ends_with(";+sip.src"));
    assert_eq!((copy_port(&w, 8), copies(&w)), (Some(61_000), [vec![8], vec![]]));
    w.ms(500);
    w.expect(Who::C, "200");
    recorder_says(&mut w, &invite, "ACK", 1, "");

    recorder_says(&mut w, &invite, "INVITE", 2, "");
    assert_eq!(directions(&text(&w.expect(Who::C, "200"))), ["a=sendonly"; 2]);
    recorder_says(&mut w, &invite, "ACK", 2, &sdp(SDP_RECORDER));
    assert_eq!((copy_port(&w, 8), copies(&w)), (Some(60_000), [vec![8], vec![9]]));

    for (seq, method, rest, status) in [
        (3, "OPTIONS", String::new(), "200"),
        (4, "UPDATE", String::new(), "200"),
        (5, "UPDATE", sdp(SDP_B), "488"),
        (6, "UPDATE", sdp(&SDP_RECORDER.replace("AVP 8", "AVP 18")), "488"),
        (7, "UPDATE", sdp(&SDP_RECORDER.replace("IN IP4 192.0.2.2", "IN IP4 224.0.0.1")), "488"),
        (8, "UPDATE", "Require: magic\n".to_owned(), "420"),
        (9, "INFO", String::new(), "405"),
        (2, "OPTIONS", String::new(), "500"),
    ] {
        recorder_says(&mut w, &invite, method, seq, &rest);
        w.expect(Who::C, status);
    }
    assert_eq!(copy_port(&w, 8), Some(60_000));
    // The type of RFC 7866 §9.2, and that of its drafts.
    for (seq, kind) in [(10, "rs-metadata"), (11, "RS-Metadata+xml"), (12, "rs-metadata-request")] {
        let request = format!("Content-Type: application/{kind}\n\n<rs:requestsnapshot/>");
        recorder_says(&mut w, &invite, "UPDATE", seq, &request);
        w.expect(Who::C, "200");
        let again = w.expect(Who::C, "INVITE");
        assert_eq!(bodies(&again).1, bodies(&invite).1);
        accept(&mut w, &again, SDP_RECORDER);
    }
    w.nothing(Who::A);
    end(&mut w, &call);
}

#[test]
fn rfc3261_14_glare_with_a_recorder_is_resolved() {
    let mut w = to_recorder(RecordMode::Always).begin();
    let (_, invite) = recorded(&mut w);
    record(&mut w, RecordingAction::Pause).unwrap();
    let ours = w.expect(Who::C, "INVITE");
    recorder_says(&mut w, &invite, "UPDATE", 1, &sdp(SDP_RECORDER));
    w.expect(Who::C, "491");
    refuse(&mut w, &ours, 491);
    w.ms(2_000);
    w.nothing(Who::C);
    w.ms(2_100);
    assert_eq!(directions(&bodies(&w.expect(Who::C, "INVITE")).0), ["a=inactive"; 2]);
}

#[test]
fn the_spare_replaces_a_recorder_that_fails_in_any_way() {
    type Fault = fn(&mut World, &Message);
    let faults: [(RecordingFailure, Fault); 6] = [
        (RecordingFailure::RecorderSilent, |w, _| w.ms(4_100)),
        (RecordingFailure::RecorderRefused, |w, invite| refuse(w, invite, 503)),
        (RecordingFailure::RecorderMedia, |w, invite| accept(w, invite, SDP_B)),
        (RecordingFailure::RecorderLeft, |w, invite| {
            accept(w, invite, SDP_RECORDER);
            recorder_says(w, invite, "BYE", 1, "");
        }),
        // The recorder has restarted and lost the dialog.
        (RecordingFailure::RecorderLeft, |w, invite| {
            accept(w, invite, SDP_RECORDER);
            w.until(Who::C);
            let keepalive = w.expect(Who::C, "OPTIONS");
            w.answer(Who::C, &keepalive, 481, "", "");
        }),
        (RecordingFailure::RecorderSilent, |w, invite| {
            accept(w, invite, SDP_RECORDER);
            w.ms(34_100);
        }),
    ];
    for (failure, fault) in faults {
        let mut w = with_spare(RecordMode::Always);
        let call = set_up(&mut w, "", "");
        let first = w.expect(Who::C, "INVITE");
        fault(&mut w, &first);
        let second = distinct(&mut w).pop().unwrap();
        assert_eq!(second.request_uri_str(), "sip:srs@192.0.2.2:5070", "{failure:?}");
        assert_ne!(second.call_id(), first.call_id());
        assert_eq!(copies(&w), NO_COPIES);
        accept(&mut w, &second, &SDP_RECORDER.replace("60000", "61000"));
        assert_eq!((copies(&w), copy_port(&w, 8)), ([vec![8], vec![9]], Some(61_000)));
        end(&mut w, &call);
        assert_eq!(failures(&w), [Some(failure), None]);
    }
}

#[test]
fn a_recorder_that_is_down_is_tried_again_and_one_that_refuses_is_not() {
    for (status, tries) in [(503, 1), (403, 0)] {
        let mut w = to_recorder(RecordMode::Always).begin();
        set_up(&mut w, "", "");
        let invite = w.expect(Who::C, "INVITE");
        refuse(&mut w, &invite, status);
        w.ms(29_000);
        w.nothing(Who::C);
        w.ms(2_000);
        assert_eq!(distinct(&mut w).len(), tries);
        w.nothing(Who::A);
    }
}

#[test]
fn recorders_work_independently() {
    let mut settings = to_recorder(RecordMode::Always);
    let config = Arc::make_mut(&mut settings.calls.recording);
    config.recorders.push(RecorderConfig {
        name: "live".into(),
        user: "live".into(),
        ..config.recorders[0].clone()
    });
    settings.pbx.record = Some(config.everywhere(RecordMode::Always));
    let mut w = settings.begin();
    set_up(&mut w, "", "");
    w.expect(Who::C, "INVITE sip:srs@");
    let live = w.expect(Who::C, "INVITE sip:live@");
    accept(&mut w, &live, SDP_RECORDER);
    assert_eq!(copies(&w), [[10], [11]]);
    record(&mut w, RecordingAction::Pause).unwrap();
    assert_eq!(w.expect(Who::C, "INVITE").call_id(), live.call_id());
}

#[test]
fn the_answer_of_a_required_call_waits_for_its_recorder() {
    let mut w = with_spare(RecordMode::Required);
    callee_answers(&mut w);
    let first = w.expect(Who::C, "INVITE");
    refuse(&mut w, &first, 500);
    let second = w.expect(Who::C, "INVITE");
    w.nothing(Who::A);
    assert!(w.records.is_empty());
    accept(&mut w, &second, SDP_RECORDER);
    w.expect(Who::A, "200");
    assert_eq!(w.records[0].recording.as_ref().unwrap().recorders.len(), 1);

    // No spare is left.
    recorder_says(&mut w, &second, "BYE", 1, "");
    w.expect(Who::C, "200");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::RecordingLost));
    assert_eq!(
        w.cdrs[0].hangup(),
        "the required recording broke off: the recorder has ended the recording"
    );
    w.assert_clean();
}

#[test]
fn a_required_call_that_no_recorder_takes_gets_503() {
    let mut w = to_recorder(RecordMode::Required).begin();
    callee_answers(&mut w);
    let invite = w.expect(Who::C, "INVITE");
    refuse(&mut w, &invite, 403);
    w.expect(Who::A, "503 Recording Unavailable");
    w.expect(Who::B, "ACK");
    w.expect(Who::B, "BYE");
    assert_eq!((w.cdrs[0].status, w.cdrs[0].ended_by), (503, EndedBy::Sbc(EndCause::NotRecorded)));
    assert_eq!(w.cdrs[0].recordings[0].status, Some(403));
    w.assert_clean();

    // If the recorder is known to be out of service, the call is refused before a phone rings.
    w.core.routing().table().trunk_by_name("two").unwrap().set_enabled(false);
    [Who::A, Who::B].into_iter().for_each(|who| w.forget(who));
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::A, "503 Recording Unavailable");
    w.nothing(Who::B);
}

#[test]
fn a_recorder_that_answers_after_the_call_gets_a_bye() {
    let mut w = to_recorder(RecordMode::Always).begin();
    let call = set_up(&mut w, "", "");
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 180, "srstag", "");
    w.a_sends(&call.ok, "BYE", 102, "");
    w.expect(Who::C, "CANCEL");
    accept(&mut w, &invite, SDP_RECORDER);
    w.expect(Who::C, "BYE");
    w.assert_clean();
}

#[test]
fn a_recorder_that_answers_after_the_call_may_challenge_the_bye() {
    let mut settings = to_recorder(RecordMode::Always);
    let password = Secret::new("secret");
    settings.two.credentials =
        vec![Credential { realm: "srs".into(), username: "sbc".into(), password, is_ha1: false }];
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    let invite = w.expect(Who::C, "INVITE");
    w.a_sends(&call.ok, "BYE", 102, "");
    accept(&mut w, &invite, SDP_RECORDER);
    let bye = w.expect(Who::C, "BYE");
    w.answer(Who::C, &bye, 401, "", "WWW-Authenticate: Digest realm=\"srs\", nonce=\"1\"\n");
    assert!(w.expect(Who::C, "BYE").has(HeaderName::Authorization));
    w.assert_clean();
}

#[test]
fn a_recorder_whose_trunk_demands_srtp_gets_nothing_else() {
    let secured = secured_answer();
    for (answer, accepted) in [(&*secured, true), (SDP_RECORDER, false)] {
        let mut settings = to_recorder(RecordMode::Always);
        settings.two.media_security = Some(MediaSecurity::Sdes);
        let mut w = settings.begin();
        set_up(&mut w, "", "");
        let invite = w.expect(Who::C, "INVITE");
        let (description, _) = bodies(&invite);
        let keys: Vec<_> =
            description.lines().filter(|line| line.starts_with("a=crypto:1 ")).collect();
        assert!(
            description.matches("RTP/SAVP").count() == 2 && keys[0] != keys[1],
            "{description}"
        );
        accept(&mut w, &invite, answer);
        assert_eq!(matches!(w.anchor.side(8, Side::B).protection.keys, Keys::Sdes(_)), accepted);
        assert_eq!(copies(&w)[0].len(), usize::from(accepted));
        if accepted {
            recorder_says(&mut w, &invite, "UPDATE", 1, &sdp(SDP_RECORDER));
            w.expect(Who::C, "488");
        }
    }
}

#[test]
fn a_recorder_may_have_a_name_and_want_a_password() {
    let mut settings = to_recorder(RecordMode::Always);
    settings.two.peers = vec![peer("gone.example"), peer("srs.example")];
    let password = Secret::new("secret");
    settings.two.credentials =
        vec![Credential { realm: "srs".into(), username: "sbc".into(), password, is_ha1: false }];
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    for result in
        [Err(ResolveError::NotFound), Ok(vec![Target::new(Transport::Udp, Who::C.addr())])]
    {
        let (id, _) = w.resolves.pop_front().unwrap();
        w.input(Input::Resolved { id, result });
    }
    let invite = w.expect(Who::C, "INVITE sip:srs@srs.example:5060");
    w.answer(Who::C, &invite, 401, "x", "WWW-Authenticate: Digest realm=\"srs\", nonce=\"1\"\n");
    w.expect(Who::C, "ACK");
    let again = w.expect(Who::C, "INVITE");
    assert!(again.has(HeaderName::Authorization));
    assert_eq!((again.cseq().unwrap().number, bodies(&again)), (2, bodies(&invite)));
    accept(&mut w, &again, SDP_RECORDER);
    assert_eq!(copies(&w), [[8], [9]]);
    end(&mut w, &call);
}

/// The copy of A's audio: each accepted payload type, then the target of all others, then events.
pub(super) fn copy_of_a(w: &World) -> String {
    let RecorderCopy { accepted, transcode_to, events, .. } = taps(w)[0].copies[0].clone();
    let mut words: Vec<_> = accepted.iter().map(|pt| format!("{}>{}", pt.from, pt.to)).collect();
    words.extend(transcode_to.map(|to| format!("{}/{}", to.codec.name(), to.payload_type)));
    words.extend(events.map(|events| format!("dtmf/{}", events.payload_type)));
    words.join(" ")
}

/// Both sides agree on `formats`, and B has answered. Returns the INVITE to the recorder.
pub(super) fn agree_on(w: &mut World, formats: &str, attributes: &str) -> Message {
    let invite = audio::offer(w, &audio(Who::A, formats, attributes));
    w.answer(Who::B, &invite, 200, "bobtag", &audio(Who::B, formats, attributes));
    w.expect(Who::C, "INVITE")
}

/// The recorder's answer with these formats in both streams.
pub(super) fn taking(formats: &str, attributes: &str) -> String {
    SDP_RECORDER.replace("AVP 8\n", &format!("AVP {formats}\n{attributes}"))
}

#[test]
fn rfc3264_7_a_recorder_gets_only_the_formats_of_its_answer() {
    let opus = format!("{OPUS}a=rtpmap:110 telephone-event/48000\n");
    let its_own = "a=rtpmap:111 opus/48000/2\na=rtpmap:100 telephone-event/48000\n";
    let narrow_events = format!("a=rtpmap:111 opus/48000/2\n{EVENTS}");
    let ilbc = "a=rtpmap:97 iLBC/8000\n";
    for (call, offered, answer, copy) in [
        (("0 8 101", EVENTS), "0 8 101", ("0 8 101", EVENTS), "0>0 8>8 dtmf/101"),
        (("0 8 101", EVENTS), "0 8 101", ("0", ""), "0>0 PCMU/0"),
        (("9 8 13", ""), "9 8 13", ("8 13", ""), "8>8 13>13 PCMA/8"),
        (("96 110", &*opus), "96 110 8 0 101", ("111 100", its_own), "96>111 dtmf/100"),
        (("96 110", &*opus), "96 110 8 0 101", ("111 8 101", &*narrow_events), "96>111"),
        (("96 110", &*opus), "96 110 8 0 101", ("8 101", EVENTS), "PCMA/8 dtmf/101"),
        (("97", ilbc), "97", ("97", ilbc), "97>97"),
        (("8 97", ilbc), "8 97", ("8", ""), "8>8"),
    ] {
        let mut w = to_recorder(RecordMode::Required).begin();
        let invite = agree_on(&mut w, call.0, call.1);
        let lines = bodies(&invite).0;
        assert_eq!(lines.matches(&format!("RTP/AVP {offered}\n")).count(), 2, "{lines}");
        accept(&mut w, &invite, &taking(answer.0, answer.1));
        w.expect(Who::A, "200");
        assert_eq!(copy_of_a(&w), copy);
    }
}

#[test]
fn a_required_call_fails_if_its_recorder_would_miss_a_voice() {
    let ilbc = "a=rtpmap:97 iLBC/8000\n";
    let one_stream = SDP_RECORDER.replace("60002", "0");
    for (formats, answer) in
        [("97 8", taking("8", "")), ("8 97", taking("97", ilbc)), ("8", one_stream)]
    {
        let mut w = to_recorder(RecordMode::Required).begin();
        let invite = agree_on(&mut w, formats, ilbc);
        accept(&mut w, &invite, &answer);
        w.expect(Who::C, "BYE");
        w.expect(Who::A, "503 Recording Unavailable");
        assert_eq!(failures(&w), [Some(RecordingFailure::RecorderMedia)], "{formats}");
    }
}

#[test]
fn a_new_codec_is_transcoded_until_the_recorder_has_accepted_it() {
    let mut w = to_recorder(RecordMode::Always).begin();
    let (call, _) = recorded(&mut w);
    let offer = sdp(&SDP_A.replace("8 0 101", "0 101"));
    renegotiate(&mut w, &call, 102, &offer, &SDP_B.replace("8 101", "0 101"));
    assert_eq!(copy_of_a(&w), "PCMA/8");
    let reinvite = w.expect(Who::C, "INVITE");
    accept(&mut w, &reinvite, &taking("0", ""));
    assert_eq!(copy_of_a(&w), "0>0");
}

#[test]
fn a_recorder_is_called_at_the_answer_however_long_the_early_media_was() {
    let mut settings = to_recorder(RecordMode::Required);
    Arc::make_mut(&mut settings.calls.recording).files = true;
    settings.pbx.record = Some(settings.calls.recording.everywhere(RecordMode::Required));
    let mut w = settings.begin();
    w.anchor.can_record = false;
    let invite = audio::offer(&mut w, &sdp(SDP_A));
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    w.expect(Who::A, "183");
    w.ms(25_000);
    w.nothing(Who::C);
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let invite = w.expect(Who::C, "INVITE");
    accept(&mut w, &invite, SDP_RECORDER);
    w.expect(Who::A, "200");
}
