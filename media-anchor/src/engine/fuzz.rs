//! Entry point for fuzzing what arrives on the media ports of a call. The product does not use it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use media_crypto::ice::{Credentials, Mode, Peer};
use media_crypto::srtp::GROWTH_MAX;
use media_crypto::{Fingerprint, Role, fuzz, stun};
use media_dsp::Header;
use media_types::{
    AudioCodec, AudioFormat, DtmfForm, DtmfUse, EventFormat, Feedback, Ice, Keys, Latch,
    Processing, Protection, RecordingFile, Remote, Side, StreamKind, Tap, Transcoding,
};

use super::{At, Bound, Command, Engine, Output, Process, Protect, TICK, Verdict};
use crate::address::Addresses;
use crate::config::{Config, Learning, OffloadConfig};
use crate::ids::{Component, SessionId};

const ID: SessionId = SessionId(1);

/// A call whose sides have ports and endpoints. `prepare` runs before the endpoints are known.
fn call(now: Instant, prepare: impl FnOnce(&mut Engine)) -> Engine {
    let addresses = Arc::new(Addresses::new(&Config::new(Vec::new()), None));
    let engine = Engine::new(addresses, Learning::default(), OffloadConfig::default(), false);
    let mut engine = engine.with_identity(fuzz::identity().clone());
    engine.command(now, Command::Open { id: ID, shard: 0, timeout: None });
    for (side, port) in [(Side::A, 10_000), (Side::B, 20_000)] {
        let bound = Bound {
            rtp: SocketAddr::from(([192, 0, 2, 9], port)),
            dscp: None,
            rtp_token: port.into(),
            rtcp_token: Some(u32::from(port) + 1),
        };
        let (kind, cell) = (StreamKind::Audio, Arc::default());
        engine.command(now, Command::Bind { id: ID, stream: 0, kind, side, bound, cell });
    }
    prepare(&mut engine);
    for (side, rtcp_mux) in [(Side::A, true), (Side::B, false)] {
        let rtp = Some(endpoint(side));
        let latch = Latch::Auto;
        let remote = Remote { rtp, rtcp: None, rtcp_mux, sends: true, receives: true, latch };
        let (linked, relearn) = (false, true);
        engine.command(now, Command::Remote { id: ID, stream: 0, side, remote, linked, relearn });
    }
    engine
}

/// Makes side A a browser, which has not shown its certificate yet.
fn protect(engine: &mut Engine, now: Instant) {
    let credentials = Credentials::new(fuzz::ICE.0, fuzz::ICE.1).expect("credentials");
    let theirs = Credentials::new("wxyz", fuzz::ICE.1).expect("credentials");
    let theirs = [Peer { credentials: theirs, candidates: Vec::new() }].into_iter().collect();
    let protection = Protection {
        ice: Some(Ice { ours: credentials, theirs, mode: Mode::Lite }),
        keys: Keys::Dtls {
            role: Role::Server,
            theirs: [Fingerprint::of(b"the browser's certificate")].into_iter().collect(),
            agreed: None,
        },
        feedback: Feedback::ALL,
        ..Protection::default()
    };
    let protect = Box::new(Protect { protection, taken: false, offset: 0 });
    engine.command(now, Command::Protect { id: ID, stream: 0, side: Side::A, protect });
}

/// Gives both sides a processing, which the bytes choose.
fn process(engine: &mut Engine, now: Instant, choices: [u8; 2]) {
    let format = |choice: u8| {
        let codec = AudioCodec::all()
            .nth(usize::from(choice) % AudioCodec::all().count())
            .unwrap_or(AudioCodec::Pcma);
        AudioFormat { payload_type: codec.static_payload_type().unwrap_or(111), codec }
    };
    let [a, b] = choices;
    for (side, own, other) in [(Side::A, a, b), (Side::B, b, a)] {
        let (from, to) = (format(own), format(other));
        let forms = [DtmfForm::Events, DtmfForm::Inband, DtmfForm::Signalled];
        let uses = [DtmfUse::Pass, DtmfUse::Report, DtmfUse::Collect];
        let file = Some(RecordingFile { name: "fuzz.wav".into(), paused: false });
        let processing = Processing {
            formats: [from].into_iter().collect(),
            events: Some(EventFormat { payload_type: 101, clock_hz: from.codec.clock_hz() }),
            comfort_noise: (own < 128).then_some(13),
            max_packet_ms: (own % 7 == 0).then_some(10),
            convert: (from != to).then_some(Transcoding { from, to }).into_iter().collect(),
            dtmf_form: forms[usize::from(own / 5 % 3)],
            dtmf_use: uses[usize::from(own / 15 % 3)],
            tap: Tap { file, ..Tap::default() },
            ..Processing::default()
        };
        let (kind, cell) = (StreamKind::Audio, Arc::default());
        let process = Box::new(Process { processing, kind, cell, taken: false, seed: [1, 2] });
        engine.command(now, Command::Process { id: ID, stream: 0, side, process });
    }
}

fn endpoint(side: Side) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, if side == Side::A { 1 } else { 2 }], 4_000))
}

/// Datagrams on the ports of two calls: one in its handshake, and one whose audio is processed. Each
/// begins with a byte that says where it arrives, and whether it becomes a connectivity check.
pub fn fuzz_ports(data: &[u8]) {
    fuzz_handshake(data);
    fuzz_processing(data);
}

/// The port that the first byte of a piece names.
fn port(engine: &Engine, how: u8) -> At {
    let side = if how & 1 == 0 { Side::A } else { Side::B };
    let component = if how & 2 == 0 { Component::Rtp } else { Component::Rtcp };
    At { slot: engine.slot(ID).expect("the session"), stream: 0, side, component }
}

/// The last two bytes choose codecs and DTMF forms. Whatever arrives, only RTP leaves, and every
/// DTMF digit ends.
fn fuzz_processing(data: &[u8]) {
    let mut now = Instant::now();
    let choices = data.last_chunk().copied().unwrap_or_default();
    let mut engine = call(now, |engine| process(engine, now, choices));
    let outputs = |engine: &mut Engine, now| {
        engine.pace(now);
        while let Some(output) = engine.poll() {
            match output {
                Output::Job(job) => engine.done(now, job.run()),
                Output::Relay { data, .. } => assert!(Header::split(&data).is_some()),
                Output::Send { data, .. } => assert!(Header::split(&data).is_some()),
                _ => {}
            }
        }
    };
    for piece in fuzz::pieces(data).take(16) {
        let Some((&how, datagram)) = piece.split_first() else { continue };
        let at = port(&engine, how);
        let mut buffer = [datagram, &[0; GROWTH_MAX]].concat();
        engine.packet(now, &mut { at }, endpoint(at.side), &mut buffer, datagram.len());
        now += Duration::from_millis(u64::from(how));
        outputs(&mut engine, now);
    }
    // Each DTMF digit lasts for 10 s at most.
    for _ in 0..64 {
        now += Duration::from_secs(20);
        outputs(&mut engine, now);
    }
    assert_eq!(engine.deadline(), None);
}

/// Nothing is relayed without keys, and only connectivity checks are answered directly.
fn fuzz_handshake(data: &[u8]) {
    let mut now = Instant::now();
    let mut engine = call(now, |engine| protect(engine, now));
    for piece in fuzz::pieces(data).take(16) {
        let Some((&how, datagram)) = piece.split_first() else { continue };
        let at = port(&engine, how);
        let side = at.side;
        let mut buffer = match how & 4 {
            0 => datagram.to_vec(),
            _ => fuzz::connectivity_check(datagram),
        };
        let len = buffer.len();
        buffer.resize(len + GROWTH_MAX, 0);
        match engine.packet(now, &mut { at }, endpoint(side), &mut buffer, len) {
            Verdict::Relay { .. } => panic!("relayed without keys: {at:?} {datagram:?}"),
            Verdict::Answer { len } => {
                assert!(side == Side::A && stun::is_stun(buffer.get(..len).unwrap_or_default()));
            }
            Verdict::Consumed | Verdict::Drop(_) => {}
        }
        now += TICK + Duration::from_millis(u64::from(how));
        engine.tick(now);
        while engine.poll().is_some() {}
    }
}
