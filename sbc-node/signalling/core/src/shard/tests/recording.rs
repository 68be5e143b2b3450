//! The recording policy, the files, and the requests of applications and of the two sides.

use std::sync::Arc;

use media_types::{RecordingFile, Tap};

use super::audio::{answer, audio, offer};
use super::basic::*;
use super::session::hang_up;
use super::world::*;
use crate::call_id::CallId;
use crate::consult::{Decision, Reply};
use crate::contract::{
    Command, Control, EndCause, EndedBy, Gap, Input, Obstacle, RecordedFile, RecordingAction,
    RecordingEvent, RecordingFailure, RecordingFault, RecordingTarget, ShardCore,
};
use crate::media::{Keys, MediaId, Side};
use crate::routing::{
    Destination, MediaSecurity, RecordMode, RecordPolicy, RecordingConfig, SessionTimerMode,
};
use crate::sip::{HeaderName, Message};

pub(super) const KEY: &str = "d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj";
const OTHER_KEY: &str = "WVNfX19zZW1jdGwgKCkgewkyMjA7fQp9CnVubGVz";

/// A node with a directory. With a mode, the calls of trunk `pbx` are recorded to files.
pub(super) fn to_files(mode: Option<RecordMode>) -> Settings {
    let mut settings = Settings::new();
    let config = RecordingConfig { node: "n1".into(), files: true, ..RecordingConfig::default() };
    settings.pbx.record = mode.map(|mode| config.everywhere(mode));
    settings.calls.recording = Arc::new(config);
    settings
}

pub(super) fn call_id(w: &World) -> CallId {
    w.core.calls().next().unwrap().id
}

pub(super) fn record(w: &mut World, action: RecordingAction) -> Result<(), Obstacle> {
    w.control(call_id(w), &Control::Record { action, by: "anna".into() })
}

pub(super) fn taps(w: &World) -> [Tap; 2] {
    Side::BOTH.map(|side| w.anchor.side(0, side).processing.tap)
}

/// The file that both sides are tapped for, and whether it is paused.
pub(super) fn file(w: &World) -> Option<(String, bool)> {
    let [a, b] = taps(w);
    assert_eq!(a.file, b.file);
    a.file.map(|file| (file.name.to_string(), file.paused))
}

pub(super) fn text(message: &Message) -> String {
    String::from_utf8_lossy(message.body()).replace('\r', "")
}

/// The events so far, one word or two each.
pub(super) fn events(w: &mut World) -> Vec<String> {
    let words = |event| match event {
        RecordingEvent::Changed { action, by, .. } => format!("{action:?} {by}"),
        RecordingEvent::Failed { failure, .. } => failure.as_str().to_owned(),
    };
    w.recording.drain(..).map(words).collect()
}

fn sdes(sdp: &str, key: &str) -> String {
    format!(
        "{}a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{key}\n",
        sdp.replace("RTP/AVP", "RTP/SAVP")
    )
}

/// Sets a call up with further headers of A and these SDPs.
fn set_up_with(w: &mut World, headers: &str, offer: &str, answer: &str) -> UpCall {
    let invite = w.a_calls(&format!("{headers}{}", sdp(offer)));
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(answer));
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

/// A makes a new offer, which B answers.
pub(super) fn renegotiate(w: &mut World, call: &UpCall, seq: u32, offer: &str, answer: &str) {
    w.a_sends(&call.ok, "INVITE", seq, offer);
    let reinvite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &reinvite, 200, "", &sdp(answer));
    w.expect(Who::A, "200");
    w.a_sends(&call.ok, "ACK", seq, "");
    w.expect(Who::B, "ACK");
}

#[test]
fn a_call_is_recorded_from_its_answer_to_its_end() {
    let mut w = to_files(Some(RecordMode::Always)).begin();
    let call = set_up(&mut w, "", "");
    let name = format!("1970/01/01/001641-{}-1.wav", call_id(&w));
    assert_eq!(file(&w), Some((name.clone(), false)));
    assert_eq!(events(&mut w), ["Start policy"]);
    assert_eq!(w.records.len(), 1, "the answer waits for one write, which has the part");
    assert_eq!(w.records[0].recording.as_ref().unwrap().parts.len(), 1);
    w.ms(5_000);
    hang_up(&mut w, &call);
    let [part] = &w.cdrs[0].recordings[..] else { panic!("{:?}", w.cdrs[0].recordings) };
    assert_eq!((&part.target, &*part.node), (&RecordingTarget::File(name.into()), "n1"));
    assert_eq!((part.from_ms, part.to_ms), (1_001_020, Some(1_006_020)));
    assert!(part.awaits_file());
}

#[test]
fn only_the_trunk_that_answers_has_its_calls_recorded() {
    let mut settings = to_files(None);
    settings.one.record = Some(settings.calls.recording.everywhere(RecordMode::Always));
    let mut w = settings.begin();
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 503, "x", "");
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 200, "caroltag", &sdp(SDP_B));
    w.expect(Who::A, "200");
    assert_eq!(file(&w), None);
}

#[test]
fn a_route_records_also_where_its_application_sends_the_call() {
    let mut settings = to_files(None);
    let config = Arc::make_mut(&mut settings.calls.recording);
    config.routes.insert("out".into(), config.everywhere(RecordMode::Always));
    settings.control = Some("crm".into());
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let (id, _) = w.service_queries.pop_front().unwrap();
    let decision =
        Decision::Route(vec![Destination { to: "two".into(), ..Destination::default() }]);
    w.input(Input::Answered { id, reply: Reply::Controlled(decision) });
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 200, "caroltag", &sdp(SDP_B));
    assert!(file(&w).is_some());
}

#[test]
fn an_offer_adds_no_destination_to_a_recording_that_is_demanded() {
    let policy = |mode, file, name: &str| RecordPolicy { mode, file, recorders: vec![name.into()] };
    let mut joined = policy(RecordMode::Offered, true, "a");
    joined.join(&policy(RecordMode::Always, false, "b"));
    joined.join(&policy(RecordMode::Offered, true, "c"));
    assert_eq!(joined, policy(RecordMode::Always, false, "b"));
    joined.join(&policy(RecordMode::Required, true, "b"));
    assert_eq!(joined, policy(RecordMode::Required, true, "b"));
}

#[test]
fn an_application_starts_pauses_resumes_and_stops() {
    let mut w = to_files(None).begin();
    let call = set_up(&mut w, "", "");
    assert_eq!(record(&mut w, RecordingAction::Pause), Err(Obstacle::NotRecorded));
    assert_eq!(record(&mut w, RecordingAction::Start), Ok(()));
    let (name, _) = file(&w).unwrap();
    for (action, paused) in [(RecordingAction::Pause, true), (RecordingAction::Resume, false)] {
        w.ms(1_000);
        assert_eq!([record(&mut w, action), record(&mut w, action)], [Ok(()), Ok(())]);
        assert_eq!(file(&w), Some((name.clone(), paused)));
    }
    assert_eq!(record(&mut w, RecordingAction::Stop), Ok(()));
    assert_eq!(file(&w), None);
    let stored = &w.records.last().unwrap().recording.as_ref().unwrap().parts[0];
    assert_eq!(stored.gaps, [Gap { at_ms: 1_000, duration_ms: 1_000, fault: None }]);
    let finished = RecordedFile {
        name: name.into(),
        from_ms: 1,
        to_ms: 2,
        gaps: Vec::new(),
        digest: Ok([7; 32]),
    };
    w.input(Input::Recorded { session: MediaId(call_id(&w).0), file: Box::new(finished) });
    assert_eq!(record(&mut w, RecordingAction::Start), Ok(()));
    assert!(file(&w).unwrap().0.ends_with("-2.wav"));
    assert_eq!(
        events(&mut w),
        ["Start anna", "Pause anna", "Resume anna", "Stop anna", "Start anna"]
    );
    hang_up(&mut w, &call);
    let digests: Vec<_> = w.cdrs[0].recordings.iter().map(|part| part.digest).collect();
    assert_eq!(digests, [Some([7; 32]), None]);
}

#[test]
fn the_parts_of_a_call_are_bounded() {
    let mut w = to_files(None).begin();
    let call = set_up(&mut w, "", "");
    for _ in 0..40 {
        assert_eq!(record(&mut w, RecordingAction::Stop), Ok(()));
        assert_eq!(record(&mut w, RecordingAction::Start), Ok(()));
    }
    let (name, _) = file(&w).unwrap();
    hang_up(&mut w, &call);
    assert_eq!(w.cdrs[0].recordings.len(), 32);
    assert_eq!(w.cdrs[0].recordings[31].target, RecordingTarget::File(name.into()));
}

#[test]
fn an_application_learns_why_a_call_cannot_be_recorded() {
    let start = |w: &mut World| match record(w, RecordingAction::Start) {
        Err(Obstacle::Unrecordable(failure)) => failure,
        other => panic!("{other:?}"),
    };
    let mut w = World::new();
    set_up(&mut w, "", "");
    assert_eq!(start(&mut w), RecordingFailure::NoDestination);

    let mut w = to_files(None).begin();
    set_up_with(&mut w, "", &sdes(SDP_A, KEY), &sdes(SDP_B, OTHER_KEY));
    assert_eq!(start(&mut w), RecordingFailure::Encrypted);
}

#[test]
fn srtp_ends_at_the_sbc_if_a_call_may_be_recorded() {
    let mut w = to_files(Some(RecordMode::Offered)).begin();
    let call = set_up_with(&mut w, "", &sdes(SDP_A, KEY), &sdes(SDP_B, OTHER_KEY));
    assert!(text(&call.invite).contains("RTP/SAVP") && !text(&call.invite).contains(KEY));
    assert!(matches!(w.anchor.side(0, Side::A).protection.keys, Keys::Sdes(_)));
    assert_eq!(file(&w), None);
    assert_eq!(record(&mut w, RecordingAction::Start), Ok(()));
    assert!(file(&w).is_some());
}

#[test]
fn rfc8643_srtp_keys_beside_plain_rtp_do_not_pass_in_a_recorded_call() {
    let optional = |sdp, key| sdes(sdp, key).replace("RTP/SAVP", "RTP/AVP");
    let mut w = to_files(Some(RecordMode::Required)).begin();
    let call = set_up_with(&mut w, "", &optional(SDP_A, KEY), &optional(SDP_B, OTHER_KEY));
    assert!(!text(&call.invite).contains(KEY) && !text(&call.ok).contains(OTHER_KEY));
    assert!(file(&w).is_some());
}

#[test]
fn a_trunk_that_demands_end_to_end_srtp_is_not_recorded_and_the_cdr_says_so() {
    let mut settings = to_files(Some(RecordMode::Always));
    settings.one.media_security = Some(MediaSecurity::EndToEnd);
    let mut w = settings.begin();
    let call = set_up_with(&mut w, "", &sdes(SDP_A, KEY), &sdes(SDP_B, OTHER_KEY));
    assert_eq!(events(&mut w), ["Start policy", "encrypted"]);
    hang_up(&mut w, &call);
    let [part] = &w.cdrs[0].recordings[..] else { panic!("{:?}", w.cdrs[0].recordings) };
    assert_eq!(
        (&part.target, part.failure),
        (&RecordingTarget::Nowhere, Some(RecordingFailure::Encrypted))
    );
}

#[test]
fn a_required_recording_without_a_disk_refuses_the_call_before_it_rings() {
    let mut w = to_files(Some(RecordMode::Required)).begin();
    w.anchor.can_record = false;
    w.a_invites(&sdp(SDP_A));
    assert!(w.expect(Who::A, "503 Recording Unavailable").has(HeaderName::RetryAfter));
    w.nothing(Who::B);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::NotRecorded));
    assert_eq!(
        w.cdrs[0].hangup(),
        "the required recording could not begin: the file cannot be written"
    );
    assert_eq!(w.core.stats().recording.calls_refused, 1);
    w.assert_clean();
}

#[test]
fn an_emergency_call_needs_no_recording() {
    let mut settings = to_files(Some(RecordMode::Required));
    settings.admission.emergency = vec!["+4930123".into()];
    let mut w = settings.begin();
    w.anchor.can_record = false;
    let call = set_up(&mut w, "", "");
    hang_up(&mut w, &call);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Caller);
}

#[test]
fn a_file_that_breaks_off_ends_only_a_call_that_requires_it() {
    for mode in [RecordMode::Always, RecordMode::Required] {
        let mut w = to_files(Some(mode)).begin();
        let call = set_up(&mut w, "", "");
        if mode == RecordMode::Required {
            assert_eq!(record(&mut w, RecordingAction::Stop), Err(Obstacle::RecordingRequired));
        }
        let session = MediaId(call_id(&w).0);
        w.input(Input::RecordingLost { session, fault: RecordingFault::DiskFull });
        assert_eq!(events(&mut w), ["Start policy", "disk-full"]);
        if mode == RecordMode::Always {
            hang_up(&mut w, &call);
            continue;
        }
        w.expect(Who::A, "BYE");
        w.expect(Who::B, "BYE");
        assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::RecordingLost));
        assert_eq!(w.core.stats().recording.calls_ended, 1);
        w.assert_clean();
    }
}

#[test]
fn a_file_begins_once_the_disk_is_back() {
    let mut w = to_files(Some(RecordMode::Always)).begin();
    w.anchor.can_record = false;
    let call = set_up(&mut w, "", "");
    w.ms(65_000);
    assert_eq!(file(&w), None);
    w.anchor.can_record = true;
    w.ms(30_000);
    assert!(file(&w).is_some());
    hang_up(&mut w, &call);
    let failures: Vec<_> = w.cdrs[0].recordings.iter().map(|part| part.failure).collect();
    assert_eq!(failures, [Some(RecordingFailure::Unwritable), None], "one entry for three tries");
}

#[test]
fn a_late_offer_is_recorded_from_its_answer_in_the_ack() {
    let mut w = to_files(Some(RecordMode::Required)).begin();
    let invite = w.a_calls("");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    w.a_sends(&ok, "ACK", 101, &sdp(SDP_A));
    w.expect(Who::B, "ACK");
    assert!(file(&w).is_some());
    hang_up(&mut w, &UpCall { invite, ok });
}

#[test]
fn a_fax_ends_the_file_but_not_a_call_that_must_be_recorded() {
    let fax = |sdp: &str| format!("{}m=image 40100 udptl t38\n", &sdp[..sdp.find("m=").unwrap()]);
    let mut w = to_files(Some(RecordMode::Required)).begin();
    let call = set_up(&mut w, "", "");
    renegotiate(&mut w, &call, 102, &sdp(&fax(SDP_A)), &fax(SDP_B));
    assert_eq!(file(&w), None);
    renegotiate(&mut w, &call, 103, &sdp(SDP_A), SDP_B);
    assert!(file(&w).unwrap().0.ends_with("-2.wav"));
    hang_up(&mut w, &call);
}

#[test]
fn rfc7866_7_1_3_a_side_controls_an_offered_recording_and_gets_its_state() {
    let aware = "Supported: record-aware\n";
    let wish = |wish: &str| format!("{SDP_A}a=recordpref:{wish}\n");
    let mut w = to_files(Some(RecordMode::Offered)).begin();
    let call = set_up_with(&mut w, aware, &wish("on"), SDP_B);
    assert!(text(&call.ok).contains("a=record:on\n"), "{}", text(&call.ok));
    assert!(!text(&call.invite).contains("a=record:"), "B is not recording-aware");
    assert_eq!(file(&w).map(|(_, paused)| paused), Some(false));
    w.nothing(Who::A);
    for (seq, asked, indicated, paused) in
        [(102, "pause", "paused", Some(true)), (103, "off", "off", None)]
    {
        renegotiate(&mut w, &call, seq, &format!("{aware}{}", sdp(&wish(asked))), SDP_B);
        assert_eq!(file(&w).map(|(_, paused)| paused), paused);
        let reinvite = w.expect(Who::A, "INVITE");
        assert!(
            text(&reinvite).contains(&format!("a=record:{indicated}\n")),
            "{}",
            text(&reinvite)
        );
        w.answer(Who::A, &reinvite, 200, "", &sdp(&wish(asked)));
        w.expect(Who::A, "ACK");
        w.nothing(Who::B);
    }
    assert_eq!(events(&mut w), ["Start caller", "Pause caller", "Stop caller"]);
    hang_up(&mut w, &call);
}

#[test]
fn a_side_cannot_switch_off_a_recording_that_is_demanded() {
    let mut w = to_files(Some(RecordMode::Always)).begin();
    let offer = format!("{SDP_A}a=recordpref:off\n");
    let call = set_up_with(&mut w, "Supported: record-aware\n", &offer, SDP_B);
    assert!(text(&call.ok).contains("a=record:on\n"));
    assert!(file(&w).is_some());
}

#[test]
fn one_file_has_early_media_or_ringback_and_then_the_call() {
    for (status, body) in [(183, sdp(SDP_B)), (180, String::new())] {
        let mut settings = to_files(Some(RecordMode::Always));
        settings.pbx.audio.ringback = Some("ring".into());
        let mut w = settings.begin();
        let invite = offer(&mut w, &format!("Supported: record-aware\n{}", sdp(SDP_A)));
        assert_eq!(file(&w), None);
        w.answer(Who::B, &invite, status, "bobtag", &body);
        let progress = w.all(Who::A).pop().unwrap();
        assert!(text(&progress).contains("a=record:on\n"), "{}", text(&progress));
        let early = w.anchor.side(0, Side::A).processing.tap.file.unwrap().name;
        w.ms(3_000);
        let call = answer(&mut w, invite, &sdp(SDP_B));
        assert_eq!(file(&w), Some((early.to_string(), false)));
        assert_eq!(events(&mut w), ["Start policy"]);
        hang_up(&mut w, &call);
        let [part] = &w.cdrs[0].recordings[..] else { panic!("{:?}", w.cdrs[0].recordings) };
        assert_eq!(part.to_ms, Some(part.from_ms + 3_000));
    }
}

#[test]
fn early_media_is_recorded_only_while_it_comes_from_a_recorded_trunk() {
    for (mode, parts) in [(RecordMode::Always, 1), (RecordMode::Offered, 0)] {
        let mut settings = to_files(None);
        settings.one.record = Some(settings.calls.recording.everywhere(mode));
        let mut w = settings.begin();
        let invite = offer(&mut w, &sdp(SDP_A));
        w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
        w.expect(Who::A, "183");
        assert_eq!(file(&w).iter().count(), parts);
        w.answer(Who::B, &invite, 503, "bobtag", "");
        let invite = w.expect(Who::C, "INVITE");
        w.answer(Who::C, &invite, 200, "caroltag", &sdp(SDP_B));
        w.expect(Who::A, "200");
        assert_eq!(file(&w), None);
        assert_eq!(record(&mut w, RecordingAction::Start), Ok(()));
        w.input(Input::Command(Command::HangupAll));
        assert_eq!(w.cdrs[0].recordings.len(), parts + 1);
    }
}

#[test]
fn a_call_that_fails_keeps_the_file_of_its_early_media() {
    let mut w = to_files(Some(RecordMode::Required)).begin();
    let invite = offer(&mut w, &sdp(SDP_A));
    w.answer(Who::B, &invite, 183, "bobtag", &sdp(SDP_B));
    w.answer(Who::B, &invite, 486, "bobtag", "");
    assert_eq!(w.cdrs[0].status, 486);
    assert!(w.cdrs[0].recordings[0].awaits_file());
}

#[test]
fn the_next_file_begins_before_the_limit_of_riff() {
    let mut settings = to_files(Some(RecordMode::Required));
    settings.pbx.session_timer.mode = SessionTimerMode::Off;
    settings.one.session_timer.mode = SessionTimerMode::Off;
    let mut w = settings.begin();
    let call = set_up(&mut w, "", "");
    w.advance(RecordingFile::DURATION_MAX);
    w.ms(1_000);
    assert!(file(&w).unwrap().0.ends_with("-2.wav"));
    hang_up(&mut w, &call);
    let [first, second] = &w.cdrs[0].recordings[..] else { panic!("{:?}", w.cdrs[0].recordings) };
    assert_eq!(first.to_ms, Some(second.from_ms));
}

#[test]
fn a_failed_file_has_no_deadline_while_early_media_cannot_be_read() {
    let mut w = to_files(Some(RecordMode::Always)).begin();
    w.anchor.can_record = false;
    let invite = offer(&mut w, &audio(Who::A, "8 4", ""));
    w.answer(Who::B, &invite, 183, "bobtag", &audio(Who::B, "8", ""));
    assert_eq!(events(&mut w), ["Start policy", "unwritable"]);
    w.answer(Who::B, &invite, 183, "caroltag", &audio(Who::B, "4", ""));
    assert!(w.anchor.side(0, Side::A).processing.formats.is_empty());
    w.now += std::time::Duration::from_secs(31);
    w.input(Input::Tick);
    assert!(w.core.deadline().is_some_and(|at| at > w.now + std::time::Duration::from_secs(1)));
}

#[test]
fn the_file_has_the_audio_in_use_whatever_its_line() {
    let mut w = to_files(Some(RecordMode::Always)).begin();
    let second = |sdp: &str, first: &str| sdp.replace("m=audio", &format!("{first}\nm=audio"));
    let offer = second(SDP_A, "m=audio 40100 RTP/AVP 0");
    set_up_with(&mut w, "", &offer, &second(SDP_B, "m=audio 0 RTP/AVP 0"));
    let session = w.anchor.sessions.values().next().unwrap();
    let tapped = session.iter().filter(|(_, port)| port.processing.tap.file.is_some());
    assert_eq!(tapped.map(|((line, _), _)| *line).collect::<Vec<_>>(), [1, 1]);
}
