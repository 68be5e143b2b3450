//! Prompts for an endpoint that receives nothing, and the other timers of a stream beside its music.

use media_crypto::ice::{Credentials, Mode, Peer};
use media_crypto::stun::{self, Writer};
use media_types::{Ice, PlayMode};

use super::*;

const PASSWORD: &str = "0123456789012345678901";

fn receiving() -> Remote {
    remote(endpoint(Side::A), Latch::Auto)
}

/// `sendonly`, `inactive`, and no address.
fn not_receiving() -> [Remote; 3] {
    [
        Remote { receives: false, ..receiving() },
        Remote { receives: false, sends: false, ..receiving() },
        Remote { rtp: None, ..receiving() },
    ]
}

impl Call {
    fn with_music(a: &Remote) -> Call {
        let mut call = Call::new(KernelStats::Packets);
        call.bench.signal(Side::A, a);
        call.process(Side::A, call.playing(PCMA, "scale", PlayMode::Replace, true));
        call
    }

    /// The payloads that A has got.
    fn payloads(&mut self) -> Vec<Vec<u8>> {
        self.heard(Side::A).iter().map(|packet| Header::split(packet).unwrap().1.to_vec()).collect()
    }

    /// Runs until A's prompt has ended. Returns the milliseconds, and the number of timers in them.
    fn run_prompt(&mut self) -> (u64, usize) {
        let mut timers = 0;
        for ms in (10..20_000).step_by(10) {
            let deadline = self.bench.engine.deadline();
            timers += usize::from(deadline.is_some_and(|at| at <= self.bench.now + STEP));
            self.run(10);
            if !self.played().is_empty() {
                return (ms, timers);
            }
        }
        panic!("the prompt does not end");
    }
}

#[test]
fn music_that_nobody_receives_has_no_timer_and_begins_where_a_listener_is() {
    for (deaf, ms) in not_receiving().into_iter().zip([30, 1_290, 61_230]) {
        let (mut call, mut listener) = (Call::with_music(&deaf), Call::with_music(&receiving()));
        call.run(ms);
        listener.run(ms);
        assert_eq!((call.bench.engine.deadline(), call.heard(Side::A).len()), (None, 0));
        listener.heard(Side::A);
        call.bench.signal(Side::A, &receiving());
        call.run(1_000);
        listener.run(1_000);
        let heard = call.payloads();
        assert_eq!((heard.len(), heard), (50, listener.payloads()), "{deaf:?}");
    }
}

#[test]
fn music_continues_its_source_after_a_pause_in_which_the_endpoint_only_sends() {
    let mut call = Call::with_music(&receiving());
    call.talk(Side::A, PCMA);
    call.run(510);
    let last = *headers(&call.heard(Side::A)).last().unwrap();
    call.bench.signal(Side::A, &Remote { receives: false, ..receiving() });
    call.run(3_000);
    assert_eq!(call.bench.engine.deadline(), None);
    call.bench.signal(Side::A, &receiving());
    call.run(480);
    let heard = call.heard(Side::A);
    assert_eq!(tone_ms(&heard, PCMA, 1_500.0), 480);
    let headers = headers(&heard);
    let (sequence, timestamp) = (last.sequence + 1, last.timestamp + 151 * 160);
    assert_eq!(headers[0], Header { marker: true, sequence, timestamp, ..last });
    assert_continuous(&headers, 160);
}

#[test]
fn an_announcement_that_nobody_receives_ends_when_it_would_for_a_listener() {
    for (sound, packet_ms, timers) in [("beep", 20, 1), ("beep", 30, 1), ("long", 60, 2)] {
        let ended = |a: &Remote| {
            let mut call = Call::new(KernelStats::Packets);
            call.bench.signal(Side::A, a);
            let prompt = call.playing(PCMA, sound, PlayMode::Replace, false);
            call.process(Side::A, Processing { packet_ms: Some(packet_ms), ..prompt });
            let ended = call.run_prompt();
            assert_eq!((call.services.totals().players, call.bench.engine.deadline()), (0, None));
            ended
        };
        let (ms, _) = ended(&receiving());
        for deaf in not_receiving() {
            assert_eq!(ended(&deaf), (ms, timers), "{sound} {packet_ms} {deaf:?}");
        }
    }
}

#[test]
fn music_begins_when_a_packet_shows_the_address() {
    let mut call = Call::with_music(&Remote { latch: Latch::Force, ..receiving() });
    call.run(1_000);
    assert_eq!(call.bench.engine.deadline(), None);
    call.talk(Side::A, PCMA);
    call.run(500);
    assert!(tone_ms(&call.heard(Side::A), PCMA, 1_500.0) >= 400);
}

#[test]
fn rfc8445_music_begins_when_a_check_shows_the_address() {
    let mut call = Call::new(KernelStats::Packets);
    let [ours, credentials] = ["ours", "them"].map(|it| Credentials::new(it, PASSWORD).unwrap());
    let theirs = [Peer { credentials, candidates: Vec::new() }].into_iter().collect();
    let ice = Some(Ice { ours, theirs, mode: Mode::Lite });
    let protection = Protection { ice, ..Protection::default() };
    let protect = Box::new(Protect { protection, taken: false, offset: 0 });
    call.bench.command(Command::Protect { id: call.bench.id(), stream: 0, side: Side::A, protect });
    call.process(Side::A, call.playing(PCMA, "scale", PlayMode::Replace, true));
    call.run(990);
    assert_eq!(call.bench.engine.deadline(), None);
    let check = Writer::new(stun::BINDING_REQUEST, [9; 12]).attribute(stun::USERNAME, b"ours:them");
    let check = check.attribute(stun::USE_CANDIDATE, &[]).finish(Some(PASSWORD));
    call.bench.raw(Side::A, Component::Rtp, endpoint(Side::A), &check);
    call.run(500);
    assert_eq!(tone_ms(&call.heard(Side::A), PCMA, 1_500.0), 500);
}

#[test]
fn steady_music_leaves_room_for_reports_and_for_the_prompt_of_the_other_side() {
    let mut call = Call::new(KernelStats::Packets);
    let music = call.playing(PCMA, "scale", PlayMode::Replace, true);
    call.process(Side::A, Processing { rtcp: OwnRtcp::Always, ..music });
    let beep = call.playing(PCMU, "beep", PlayMode::Replace, false);
    call.process(Side::B, Processing { packet_ms: Some(50), ..beep });
    call.run(2_490);
    assert_eq!((call.played(), call.heard(Side::B).len()), (vec![(Side::B, UNIX_MS)], 8));
    assert_eq!(call.reports[0].len(), 0);
    call.run(10);
    assert_eq!(call.reports[0].len(), 1);
    call.run(1_000);
    let headers = headers(&call.heard(Side::A));
    assert_eq!(headers.len(), 176);
    assert_continuous(&headers, 160);
    let published = call.bench.cell.stats().a.source.unwrap();
    assert_eq!(published.sequence, headers[175].sequence);
}
