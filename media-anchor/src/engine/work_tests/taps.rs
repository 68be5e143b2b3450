//! The packets that the engine hands to file writers and sends to recorders.

use media_types::{
    DtmfForm, DtmfUse, PayloadMapping, Play, PlayMode, RecorderCopy, RecordingFile, Tap,
};

use super::dtmf::{five_ms, with};
use super::*;
use crate::record::Step;

const RECORDER: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 9)), 7_000);

fn to_file(name: &str, paused: bool) -> Processing {
    let file = Some(RecordingFile { name: name.into(), paused });
    Processing { tap: Tap { file, ..Tap::default() }, ..speaking(PCMA) }
}

/// A copy for a recorder that has accepted A-law and events as the endpoints have them.
fn unchanged() -> RecorderCopy {
    let accepted = [PayloadMapping { from: 8, to: 8 }].into_iter().collect();
    RecorderCopy { stream: 8, accepted, transcode_to: None, events: Some(EVENTS) }
}

/// A call in one format whose side A is copied to a recorder.
fn copied(format: AudioFormat, copy: RecorderCopy) -> Call {
    let mut a = speaking(format);
    a.tap.copies.push(copy);
    let mut call = Call::talking(a, speaking(format));
    call.add_recorder();
    call
}

impl Call {
    /// Takes the orders for writers. Returns what happened to files, and the packets of side A.
    pub(super) fn commands(&mut self) -> (Vec<String>, Vec<Vec<u8>>) {
        let (mut steps, mut packets) = (Vec::new(), Vec::new());
        for command in self.bench.commands.drain(..) {
            match command.step {
                Step::Open { name, .. } => steps.push(format!("open {name}")),
                Step::Pause(paused) => steps.push(format!("pause {paused}")),
                Step::Finish => steps.push("finish".to_owned()),
                Step::Tapped { side: Side::A, packet } => packets.push(packet),
                Step::Formats { .. }
                | Step::Tapped { .. }
                | Step::Copied { .. }
                | Step::Played { .. } => {}
            }
        }
        (steps, packets)
    }

    /// Opens stream 8 to a recorder.
    pub(super) fn add_recorder(&mut self) {
        let (id, stream, side) = (self.bench.id(), 8, Side::B);
        let rtp = SocketAddr::from(([192, 0, 2, 2], 10_002));
        let bound = Bound { rtp, dscp: None, rtp_token: 80, rtcp_token: None };
        let (kind, cell) = (StreamKind::Audio, Arc::default());
        self.bench.command(Command::Bind { id, stream, kind, side, bound, cell });
        let remote = Remote { sends: false, ..remote(RECORDER, Latch::Off) };
        self.bench.command(Command::Remote {
            id,
            stream,
            side,
            remote,
            linked: false,
            relearn: true,
        });
    }

    pub(super) fn copies(&mut self) -> Vec<Vec<u8>> {
        let sent = self.bench.records.drain(..);
        sent.inspect(|(by, to, _)| assert_eq!((*by, *to), (80, RECORDER)))
            .map(|sent| sent.2)
            .collect()
    }
}

#[test]
fn a_recorded_call_stays_in_a_kernel_that_copies_and_a_pause_changes_no_flow() {
    let mut call = Call::talking(to_file("a.wav", false), to_file("a.wav", false));
    call.run(1_000);
    assert!(call.is_in_kernel());
    let file = call.bench.commands[0].file;
    let taps = call.kernel.map(|flow| flow.unwrap().0.tap);
    assert_eq!(taps, Side::BOTH.map(|side| Some(file.tap(side))));
    let (steps, packets) = call.commands();
    assert_eq!(steps, ["open a.wav"]);
    assert_eq!(packets.len() as u64 + call.kernel[0].unwrap().1.packets, 50, "none is missed");
    for paused in [true, false] {
        Side::BOTH.into_iter().for_each(|side| call.process(side, to_file("a.wav", paused)));
        assert!(call.is_in_kernel());
    }
    call.process(Side::A, speaking(PCMA));
    assert_eq!(call.commands().0, ["pause true", "pause false"]);
    call.process(Side::B, speaking(PCMA));
    assert_eq!(call.commands().0, ["finish"]);
    call.run(500);
    assert_eq!(call.kernel.map(|flow| flow.unwrap().0.tap), [None; 2]);
}

#[test]
fn userspace_taps_if_the_kernel_cannot_copy() {
    let mut call = Call::new(KernelStats::Counts);
    call.talk(Side::A, PCMA);
    Side::BOTH.into_iter().for_each(|side| call.process(side, to_file("a.wav", false)));
    call.run(1_000);
    assert!(call.stays(UserspaceReason::Tap));
    assert_eq!(call.commands().1, call.heard(Side::B));
    let held = Remote { sends: false, ..remote(endpoint(Side::A), Latch::Auto) };
    call.bench.signal(Side::A, &held);
    call.run(100);
    assert_eq!(call.commands().1.len(), 0, "what nobody hears is not recorded");
}

#[test]
fn each_file_is_finished_once_however_it_ends() {
    let id = SessionId(1);
    for end in [Command::Close { id }, Command::DropStream { id, stream: 0 }] {
        let mut call = Call::talking(to_file("a.wav", false), to_file("a.wav", false));
        Side::BOTH.into_iter().for_each(|side| call.process(side, to_file("b.wav", false)));
        call.run(500);
        call.bench.command(end);
        call.bench.command(Command::Close { id });
        assert_eq!(call.commands().0, ["open a.wav", "open b.wav", "finish", "finish"]);
    }
}

#[test]
fn a_recorder_gets_the_packets_as_they_came_and_keeps_no_call_alive() {
    let mut a = transcoding(PCMA, G729);
    a.tap.copies.push(unchanged());
    let mut call = Call::talking(a, transcoding(G729, PCMA));
    call.add_recorder();
    call.run(200);
    let mut same = Talker::new(PCMA, 0xa, 440.0);
    let sent: Vec<Vec<u8>> = (0..10).filter_map(|_| same.packet()).collect();
    assert_eq!(call.copies(), sent);
    assert_eq!(call.bench.engine.session_mut(SessionId(1)).unwrap().stats().len(), 1);

    call.talkers = [None, None];
    let at = At { slot: 0, stream: 8, side: Side::B, component: Component::Rtp };
    for _ in 0..31 {
        let mut packet = same.packet().unwrap();
        let verdict =
            call.bench.engine.packet(call.bench.now, &mut { at }, RECORDER, &mut packet, 172);
        assert_eq!(verdict, Verdict::Consumed);
        call.run(1_000);
    }
    assert_eq!(call.events(|event| matches!(event, Event::Timeout { .. }).then_some(())).len(), 1);
}

#[test]
fn a_recorder_gets_its_own_payload_type_and_no_format_that_it_declined_rfc_3264_7() {
    let accepted = [PayloadMapping { from: 111, to: 96 }].into_iter().collect();
    let mut call = copied(OPUS, RecorderCopy { stream: 8, accepted, ..RecorderCopy::default() });
    call.run(200);
    let relabelled = call.heard(Side::B).into_iter().map(|packet| {
        let (header, payload) = Header::split(&packet).unwrap();
        rtp::build(Header { payload_type: 96, ..header }, payload)
    });
    assert_eq!(call.copies(), relabelled.collect::<Vec<_>>());
    let header = Header { payload_type: 8, ..call.talker(Side::A).header };
    call.talk(Side::A, PCMA);
    call.talker(Side::A).header = header;
    call.press_event(Side::A, speaking(OPUS).events.unwrap(), 0);
    call.run(200);
    assert_eq!(call.copies().len(), 0);
}

#[test]
fn a_recorder_gets_each_codec_transcoded_to_its_own() {
    let formats = [PCMU, PCMA, G722, G729, OPUS];
    for (from, to) in formats.into_iter().flat_map(|from| formats.map(|to| (from, to))) {
        let to = AudioFormat { payload_type: 120, ..to };
        let copy = RecorderCopy { stream: 8, transcode_to: Some(to), ..RecorderCopy::default() };
        let mut call = copied(from, copy);
        call.run(500);
        let copies = call.copies();
        assert!(headers(&copies).iter().all(|header| header.payload_type == 120));
        assert_continuous(&headers(&copies), to.codec.clock_hz() / 50);
        assert!(tone_ms(&copies, to, 440.0) >= 400, "{from:?} {to:?}");
        assert!(tone_ms(&call.heard(Side::B), from, 440.0) >= 400, "the call is not transcoded");
    }
}

#[test]
fn the_events_of_a_transcoded_copy_have_the_format_and_the_clock_of_the_recorder() {
    let copy = RecorderCopy { transcode_to: Some(PCMA), ..unchanged() };
    let mut call = copied(OPUS, copy);
    call.run(100);
    call.press_event(Side::A, speaking(OPUS).events.unwrap(), 0);
    let copies = headers(&call.copies());
    let first = copies.iter().position(|header| header.payload_type != 8).unwrap();
    assert_eq!(copies[first].payload_type, 101);
    assert_continuous(&copies[..=first], 160);
}

#[test]
fn a_prompt_reaches_the_file_but_not_the_recorder() {
    let mut a = to_file("a.wav", false);
    a.tap.copies.push(unchanged());
    let mut call = Call::talking(a, to_file("a.wav", false));
    call.add_recorder();
    let (began_ms, mode) = (call.unix_ms(), PlayMode::Replace);
    let play = Some(Play { sound: "beep".into(), began_ms, repeat: false, mode });
    call.process(Side::B, Processing { play, ..to_file("a.wav", false) });
    call.run(600);
    let played = call.bench.commands.iter().filter_map(|command| match &command.step {
        Step::Played { to: Side::B, codec: AudioCodec::Pcma, payload } => {
            Some(rtp::build(Header { payload_type: 8, ..Header::default() }, payload))
        }
        _ => None,
    });
    assert_eq!(tone_ms(&played.collect::<Vec<_>>(), PCMA, 1_000.0), 400);
    assert_eq!(tone_ms(&call.copies(), PCMA, 440.0), 600);
}

#[test]
fn collected_digits_reach_neither_file_nor_recorder() {
    for form in [DtmfForm::Events, DtmfForm::Inband] {
        for (dtmf_use, heard) in [(DtmfUse::Report, true), (DtmfUse::Collect, false)] {
            let mut a = Processing { tap: to_file("a.wav", false).tap, ..with(form, dtmf_use) };
            a.tap.copies.push(unchanged());
            let mut call = Call::talking(a, with(form, DtmfUse::Pass));
            call.add_recorder();
            call.run(100);
            match form {
                DtmfForm::Events => call.press_event(Side::A, EVENTS, 0),
                _ => call.press_tones(Side::A),
            }
            call.run(400);
            assert_eq!(call.reported(), [(Side::A, '5')]);
            let (copies, (_, in_file)) = (call.copies(), call.commands());
            let has_event = headers(&copies).iter().any(|header| header.payload_type == 101);
            assert_eq!(has_event || five_ms(&copies) > 0, heard, "{form:?} {dtmf_use:?}");
            assert_eq!(five_ms(&in_file) > 0, heard && form == DtmfForm::Inband);
            assert!(tone_ms(&in_file, PCMA, 440.0) >= 300);
        }
    }
}

#[test]
fn standby_flows_end_when_a_recorded_call_is_taken_over() {
    let mut call = Call::new(KernelStats::Counts);
    let (id, kind, cell) = (call.bench.id(), StreamKind::Audio, call.bench.cell.clone());
    call.bench.command(Command::Inherit { id, stream: 0 });
    let processing = to_file("a.wav", false);
    let process = Box::new(Process { processing, kind, cell, taken: true, seed: [1, 2] });
    call.bench.command(Command::Process { id, stream: 0, side: Side::A, process });
    let removed = |change: &FlowChange| matches!(change, FlowChange::Remove(id) if id.is_standby());
    assert!(call.bench.changes.len() == 2 && call.bench.changes.iter().all(removed));
}
