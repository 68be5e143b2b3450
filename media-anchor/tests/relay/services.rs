//! Tests of transcoding, playback, DTMF and recording with real threads and sockets. Audio may be
//! late or lost on a busy machine, so endpoints send until the result is there.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use media_anchor::config::{Config, Sound};
use media_anchor::{
    Event, InterfaceId, Latch, MediaError, Processing, Protection, SecuredStream, Side, SideSpec,
    StandbySide, StandbyStream, StreamKind,
};
use media_types::{
    AudioCodec, AudioFormat, Digit, EventFormat, Play, PlayMode, RecordedFile, RecordingFile, Tap,
    Transcoding,
};

use crate::support::{Bench, Endpoint, ID, PATIENCE, config, remote, until};

const SPEC: SideSpec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };
const PCMU: AudioFormat = AudioFormat { payload_type: 0, codec: AudioCodec::Pcmu };
const G729: AudioFormat = AudioFormat { payload_type: 18, codec: AudioCodec::G729 };
const PACKET_TIME: Duration = Duration::from_millis(20);

fn speaking(format: AudioFormat) -> Processing {
    let events = Some(EventFormat { payload_type: 101, clock_hz: 8_000 });
    Processing { formats: [format].into_iter().collect(), events, ..Processing::default() }
}

fn transcoding() -> Processing {
    let convert = [Transcoding { from: PCMU, to: G729 }].into_iter().collect();
    Processing { convert, ..speaking(PCMU) }
}

fn recording(name: &str) -> Processing {
    let file = Some(RecordingFile { name: name.into(), paused: false });
    Processing { tap: Tap { file, ..Tap::default() }, ..speaking(PCMU) }
}

impl Bench {
    fn event<T>(&self, mut pick: impl FnMut(Event) -> Option<T>) -> T {
        let mut events = std::iter::from_fn(|| self.events.recv_timeout(PATIENCE).ok());
        events.find_map(&mut pick).expect("the event comes")
    }

    fn recorded(&self) -> Box<RecordedFile> {
        self.event(|event| match event {
            Event::Recorded { session: ID, file } => Some(file),
            _ => None,
        })
    }
}

/// Sends from `from` until `to` receives a packet, and returns that.
fn first_through(from: &Endpoint, port: SocketAddr, to: &Endpoint) -> Vec<u8> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        from.send(port);
        if let Some((packet, _)) = to.receive_for(PACKET_TIME) {
            return packet;
        }
        assert!(Instant::now() < deadline, "nothing comes through");
    }
}

fn with_recordings(net: u8, first_port: u16, directory: &Path) -> Bench {
    let recordings = Some(directory.to_owned());
    Bench::with(net, Config { recordings, workers: 2, ..config(net, first_port..=first_port + 19) })
}

#[test]
fn workers_transcode_up_to_the_limit_of_sessions() {
    let settings = Config { transcode_max: 1, workers: 2, ..config(50, 23_500..=23_519) };
    let mut bench = Bench::with(50, settings.clone());
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let [to_a, _] = bench.call(StreamKind::Audio, (&alice, Latch::Auto), (&bob, Latch::Auto));
    assert!(bench.handle.can_transcode() && !bench.handle.can_record());
    for side in Side::BOTH {
        bench.handle.process(ID, 0, side, &transcoding()).expect("takes it");
    }
    assert!(!bench.handle.can_transcode());
    let packet = first_through(&alice, to_a.rtp, &bob);
    assert_eq!((packet[1], packet.len()), (18, 12 + 20));
    until("it counts as relayed", || bench.anchor.totals().relayed > 0);
    assert_eq!(bench.anchor.totals().services.transcoded_sessions, 1);
    bench.anchor.update(&Config { transcode_max: 2, ..settings }).expect("reloads");
    until("the new limit counts", || bench.handle.can_transcode());
    bench.handle.close(ID);
    assert_eq!(bench.anchor.totals().services.transcoded_sessions, 0);
}

#[test]
fn a_prompt_from_a_reload_plays_before_the_side_has_ports_and_a_digit_follows_it() {
    let mut settings = config(51, 23_520..=23_539);
    let mut bench = Bench::with(51, settings.clone());
    settings.sounds.insert("beep".into(), Sound::from_tones("1000/100").expect("a pattern"));
    bench.anchor.update(&settings).expect("reloads");
    let alice = bench.endpoint(2);
    let unix = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
    let began_ms = u64::try_from(unix.as_millis()).expect("fits");
    let playing = |repeat| Processing {
        play: Some(Play { sound: "beep".into(), began_ms, repeat, mode: PlayMode::Replace }),
        ..speaking(PCMU)
    };
    assert_eq!(bench.handle.process(ID, 0, Side::A, &playing(true)), Err(MediaError::Unknown));
    bench.handle.open(ID, None).expect("opens");
    bench.handle.process(ID, 0, Side::A, &playing(true)).expect("takes it");
    let local = bench.handle.bind(ID, 0, StreamKind::Audio, Side::A, SPEC).expect("binds");
    bench
        .handle
        .remote(ID, 0, Side::A, &remote(alice.addr(), Latch::Auto), true)
        .expect("takes it");
    for _ in 0..10 {
        let (packet, from) = alice.receive();
        assert_eq!((packet[1] & 0x7f, packet.len(), from), (0, 172, local.rtp));
    }
    bench.handle.process(ID, 0, Side::A, &playing(false)).expect("takes it");
    let played = Event::Played { session: ID, stream: 0, side: Side::A, began_ms };
    bench.event(|event| (event == played).then_some(()));
    bench.handle.send_digit(ID, 0, Side::A, Digit::new('7', 80).expect("a key")).expect("takes it");
    until("the key has ended", || alice.receive().0[12..] == [7, 0x8a, 2, 0x80]);
}

#[test]
fn a_file_is_reported_after_close_and_a_recorder_gets_copies() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut bench = with_recordings(52, 23_540, directory.path());
    let (alice, bob, recorder) = (bench.endpoint(2), bench.endpoint(3), bench.endpoint(4));
    let [to_a, _] = bench.call(StreamKind::Audio, (&alice, Latch::Auto), (&bob, Latch::Auto));
    assert!(bench.handle.can_record());
    bench.handle.bind(ID, 8, StreamKind::Audio, Side::A, SPEC).expect_err("has only side B");
    let copies = bench.handle.bind(ID, 8, StreamKind::Audio, Side::B, SPEC).expect("binds");
    let silent = remote(recorder.addr(), Latch::Force);
    bench.handle.remote(ID, 8, Side::B, &silent, true).expect("takes it");
    let mut processing = recording("a.wav");
    let accepted = [media_types::PayloadMapping { from: 0, to: 0 }].into_iter().collect();
    processing.tap.copies.push(media_types::RecorderCopy {
        stream: 8,
        accepted,
        ..Default::default()
    });
    bench.handle.process(ID, 0, Side::A, &processing).expect("takes it");
    for _ in 0..10 {
        let sent = alice.send(to_a.rtp);
        assert_eq!(recorder.receive(), (sent.clone(), copies.rtp));
        assert_eq!(bob.receive().0, sent);
        alice.receive_for(PACKET_TIME);
    }
    assert_eq!(bench.handle.streams(ID).len(), 1);
    assert_eq!(bench.handle.close(ID).len(), 1);
    let file = bench.recorded();
    assert!(file.digest.is_ok() && file.gaps.is_empty(), "{file:?}");
    let wav = std::fs::read(directory.path().join("a.wav")).expect("has its name");
    let left: Vec<u8> = wav.iter().copied().step_by(2).collect();
    assert!(left.windows(160).any(|audio| *audio == crate::support::rtp(101, 0)[12..]));
    let totals = bench.anchor.totals().services;
    assert_eq!((totals.recordings_open, totals.recordings_finished), (0, 1));
}

#[test]
fn open_files_are_finished_at_the_end_and_those_of_a_crash_at_the_next_start() {
    let directory = tempfile::tempdir().expect("a directory");
    let path = |name| directory.path().join(name);
    let mut bench = with_recordings(53, 23_560, directory.path());
    bench.handle.open(ID, None).expect("opens");
    bench.handle.process(ID, 0, Side::A, &recording("a.wav")).expect("takes it");
    until("audio is written", || path("a.wav.part").metadata().is_ok_and(|file| file.len() > 100));
    std::fs::copy(path("a.wav.part"), path("crashed.wav.part")).expect("copies");
    drop(bench);
    assert!(path("a.wav").exists() && !path("a.wav.part").exists());
    let bench = with_recordings(53, 23_560, directory.path());
    until("the file is finished", || bench.anchor.totals().services.recordings_recovered == 1);
    assert!(path("crashed.wav").exists());
}

#[test]
fn a_dormant_session_transcodes_and_records_nothing_before_the_takeover() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut bench = with_recordings(54, 23_580, directory.path());
    let Some(mut dormant) = bench.anchor.dormant() else {
        assert!(!crate::steers(&bench));
        return;
    };
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let side = |endpoint: &Endpoint, port| StandbySide {
        spec: SPEC,
        port,
        remote: Some(remote(endpoint.addr(), Latch::Auto)),
        source: None,
        latched: Some(endpoint.addr()),
    };
    let (a, b) = (side(&alice, 23_580), side(&bob, 23_582));
    let stream = StandbyStream { kind: StreamKind::Audio, a, b };
    let stream =
        SecuredStream { stream, protections: [Protection::default(), Protection::default()] };
    let processing = [Processing { tap: recording("a.wav").tap, ..transcoding() }, speaking(G729)];
    dormant.prepare_processed(ID, &[Some(stream)], std::slice::from_ref(&processing)).expect("ok");
    let to_a = SocketAddr::from(([127, 77, 54, 1], 23_580));
    assert_eq!(first_through(&alice, to_a, &bob)[1], 18);
    let totals = bench.anchor.totals().services;
    assert_eq!((totals.transcoded_sessions, totals.recordings_open), (0, 0));

    bench.handle.open(ID, None).expect("opens");
    assert_eq!(bench.anchor.totals().services.transcoded_sessions, 1);
    bench.handle.process(ID, 0, Side::A, &processing[0]).expect("takes it");
    bench.handle.close(ID);
    assert!(bench.recorded().digest.is_ok());
    assert_eq!(bench.anchor.totals().services.transcoded_sessions, 0);
}
