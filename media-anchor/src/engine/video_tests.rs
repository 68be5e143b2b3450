//! Tests of a video call between a browser with BUNDLE on side A and a plain phone on side B.

use media_crypto::Suite;
use media_types::{Bundle, Feedback, Latch, VideoFormats};
use proptest::prelude::*;

use super::feedback::{full_intra, picture_loss};
use super::secure_tests::{Phone, keys, sdes};
use super::tests::{Bench, endpoint, local, remote};
use super::*;
use crate::rtp::{GROWTH_MAX, empty_report};

const AUDIO: u8 = 0;
const VIDEO: u8 = 1;
/// A second video stream with the same payload type.
const SCREEN: u8 = 2;
const MID_ID: u8 = 4;
const VP8: u8 = 96;
const RTX: u8 = 97;

fn payload_type(stream: u8) -> u8 {
    if stream == AUDIO { 8 } else { VP8 }
}

fn token(stream: u8, side: Side) -> Token {
    100 * (side as Token + 1) + 2 * Token::from(stream)
}

fn phone_at(stream: u8) -> SocketAddr {
    SocketAddr::new(endpoint(Side::B).ip(), 5_000 + 2 * u16::from(stream))
}

/// An RTP packet, with the MID of a stream if `marked` names one.
fn rtp(payload_type: u8, ssrc: u32, sequence: u16, marked: Option<u8>, payload: &[u8]) -> Vec<u8> {
    let first = if marked.is_some() { 0x90 } else { 0x80 };
    let mid = marked.map(|stream| [0xbe, 0xde, 0, 1, MID_ID << 4, b'0' + stream, 0, 0]);
    let mid = mid.as_ref().map_or(&[][..], |mid| mid);
    [
        &[first, payload_type][..],
        &sequence.to_be_bytes(),
        &[0; 4],
        &ssrc.to_be_bytes(),
        mid,
        payload,
    ]
    .concat()
}

fn ssrc_of(packet: &[u8]) -> u32 {
    u32::from_be_bytes(packet[8..12].try_into().unwrap())
}

struct Call {
    bench: Bench,
    browser: Phone,
    transport: u8,
    /// The port that the browser sends to.
    port: Token,
}

impl Call {
    fn new(phone: Feedback) -> Call {
        let mut bench = Bench::new();
        let id = bench.id();
        bench.command(Command::Open { id, shard: 3, timeout: None });
        let browser = Phone::new(&keys(Suite::ALL[0], 1, 2));
        let mut call = Call { bench, browser, transport: AUDIO, port: token(AUDIO, Side::A) };
        for stream in [AUDIO, VIDEO, SCREEN] {
            let kind = if stream == AUDIO { StreamKind::Audio } else { StreamKind::Video };
            let cell = Arc::<StreamCell>::default();
            for side in Side::BOTH {
                let rtp_token = token(stream, side);
                let bound = Bound {
                    rtp: local(side),
                    dscp: None,
                    rtp_token,
                    rtcp_token: Some(rtp_token + 1),
                };
                call.bench.command(Command::Bind {
                    id,
                    stream,
                    kind,
                    side,
                    bound,
                    cell: cell.clone(),
                });
            }
            call.protect_browser(stream);
            let video = (stream != AUDIO).then(Box::default);
            call.protect(
                stream,
                Side::B,
                Protection { feedback: phone, video, ..Protection::default() },
            );
            for (side, address) in [(Side::A, endpoint(Side::A)), (Side::B, phone_at(stream))] {
                let remote = Remote { rtcp_mux: true, ..remote(address, Latch::Off) };
                call.bench.command(Command::Remote {
                    id,
                    stream,
                    side,
                    remote,
                    linked: false,
                    relearn: true,
                });
            }
        }
        call
    }

    fn protect(&mut self, stream: u8, side: Side, protection: Protection) {
        let protect = Box::new(Protect { protection, taken: false, offset: 0 });
        self.bench.command(Command::Protect { id: self.bench.id(), stream, side, protect });
    }

    fn protect_browser(&mut self, stream: u8) {
        let bundle = Bundle {
            transport: self.transport,
            mid: stream.to_string().into(),
            mid_extension: Some(MID_ID),
            payload_types: [payload_type(stream)].into_iter().collect(),
            ssrcs: [900 + u32::from(stream)].into_iter().collect(),
        };
        let formats = VideoFormats {
            renumbered: [(100, VP8)].into_iter().collect(),
            retransmissions: [RTX].into_iter().collect(),
        };
        let protection = Protection {
            feedback: Feedback::ALL,
            bundle: Some(Box::new(bundle)),
            video: (stream != AUDIO).then(|| Box::new(formats)),
            ..sdes(&keys(Suite::ALL[0], 1, 2))
        };
        self.protect(stream, Side::A, protection);
    }

    /// All datagrams that leave the relay for one that arrives, each with its port.
    fn pass(
        &mut self,
        stream: u8,
        side: Side,
        src: SocketAddr,
        data: &[u8],
    ) -> Vec<(Token, Vec<u8>)> {
        let slot = self.bench.engine.slot(self.bench.id()).unwrap();
        let mut at = At { slot, stream, side, component: Component::Rtp };
        let mut buffer = [data, &[0; GROWTH_MAX]].concat();
        let verdict =
            self.bench.engine.packet(self.bench.now, &mut at, src, &mut buffer, data.len());
        self.bench.outputs();
        let mut sent: Vec<_> =
            self.bench.records.drain(..).map(|(by, _, data)| (by, data)).collect();
        if let Verdict::Relay { by, len, .. } = verdict {
            sent.push((by, buffer[..len].to_vec()));
        }
        sent
    }

    fn browser_sends(&mut self, packet: &[u8]) -> Vec<(Token, Vec<u8>)> {
        let sealed = self.browser.seal(packet);
        self.pass(self.transport, Side::A, endpoint(Side::A), &sealed)
    }

    /// Returns the packet as the browser decrypts it.
    fn phone_sends(&mut self, stream: u8, packet: &[u8]) -> Vec<u8> {
        let [(by, sent)] = &self.pass(stream, Side::B, phone_at(stream), packet)[..] else {
            panic!("not relayed")
        };
        assert_eq!(*by, self.port);
        self.browser.open(sent.clone())
    }
}

#[test]
fn rfc9143_9_2_a_packet_is_known_by_its_mid_its_source_or_its_payload_type() {
    let mut call = Call::new(Feedback::NONE);
    let mut reaches = |packet: Vec<u8>| call.browser_sends(&packet).first().map(|(by, _)| *by);
    let port = |stream| Some(token(stream, Side::B));
    assert_eq!(reaches(rtp(8, 1, 1, None, b"x")), port(AUDIO), "one stream has this payload type");
    assert_eq!(reaches(rtp(VP8, 2, 1, None, b"x")), None, "two streams have it");
    assert_eq!(reaches(rtp(VP8, 2, 2, Some(SCREEN), b"x")), port(SCREEN));
    assert_eq!(reaches(rtp(VP8, 2, 3, None, b"x")), port(SCREEN), "the source is learnt");
    assert_eq!(reaches(rtp(VP8, 2, 4, Some(VIDEO), b"x")), port(VIDEO), "a MID moves it");
    assert_eq!(reaches(rtp(VP8, 902, 1, None, b"x")), port(SCREEN), "SDP has announced it");
    assert_eq!(reaches(rtp(8, 1, 2, Some(7), b"x")), None, "an unknown MID");
}

#[test]
fn nothing_passes_at_the_unused_port_of_a_bundled_stream_or_without_its_transport() {
    let mut call = Call::new(Feedback::NONE);
    let plain = rtp(VP8, 1, 1, None, b"x");
    assert_eq!(call.pass(VIDEO, Side::A, endpoint(Side::A), &plain), []);
    call.protect(AUDIO, Side::A, Protection::default());
    assert_eq!(call.pass(VIDEO, Side::B, phone_at(VIDEO), &plain), []);
}

#[test]
fn rfc4588_a_lost_packet_is_requested_and_repeated_under_the_numbers_of_each_side() {
    let mut call = Call::new(Feedback { nack: true, ..Feedback::NONE });
    let seen = call.phone_sends(VIDEO, &rtp(100, 5, 0xfffe, None, b"x"));
    assert_eq!(seen, rtp(VP8, 5, 0x7ffe, Some(VIDEO), b"x"));
    let nack = |sequence: [u8; 2]| {
        [&empty_report(1)[..], &[0x81, 205, 0, 3, 0, 0, 0, 1, 0, 0, 0, 5], &sequence, &[0, 1]]
            .concat()
    };
    assert_eq!(
        call.browser_sends(&nack([0x7f, 0xff])),
        [(token(VIDEO, Side::B), nack([0xff, 0xff]))]
    );
    let repeated = call.phone_sends(VIDEO, &rtp(RTX, 6, 1, None, &[0xff, 0xff, 9]));
    assert_eq!(repeated, rtp(RTX, 6, 1, Some(VIDEO), &[0x7f, 0xff, 9]));
}

#[test]
fn a_key_frame_request_reaches_the_phone_in_a_form_that_it_understands() {
    let request = picture_loss(1, 5);
    let pli = Feedback { pli: true, ..Feedback::NONE };
    let fir = Feedback { fir: true, ..Feedback::NONE };
    let report = empty_report(1).to_vec();
    for (feedback, wanted, by_info) in [
        (pli, vec![request.clone()], 0),
        (fir, vec![full_intra(1, 5, 1), report.clone()], 0),
        (Feedback::NONE, vec![report.clone()], 1),
    ] {
        let mut call = Call::new(feedback);
        call.phone_sends(VIDEO, &rtp(VP8, 5, 1, None, b"x"));
        let mut sent: Vec<_> =
            call.browser_sends(&request).into_iter().map(|(_, data)| data).collect();
        sent.sort_by_key(|data| std::cmp::Reverse(data.len()));
        assert_eq!(sent, wanted, "{feedback:?}");
        call.browser_sends(&request);
        let is_needed =
            |event: &&Event| matches!(event, Event::KeyFrameNeeded { side: Side::B, .. });
        assert_eq!(call.bench.events.iter().filter(is_needed).count(), by_info, "once a second");
    }
}

#[test]
fn signalling_asks_the_browser_for_a_key_frame_of_its_source() {
    let mut call = Call::new(Feedback::NONE);
    call.browser_sends(&rtp(VP8, 33, 1, Some(VIDEO), b"x"));
    call.bench.command(Command::KeyFrame { id: call.bench.id(), stream: VIDEO, side: Side::A });
    let (by, _, sealed) = call.bench.records.pop().unwrap();
    assert_eq!((by, call.browser.open(sealed)), (call.port, picture_loss(1, 33)));
}

proptest! {
    /// The phone uses the same SSRCs in all its streams, with any sequence numbers, and the transport moves.
    #[test]
    fn each_stream_keeps_its_packets_and_reports_on_one_transport(
        first in prop_oneof![any::<u16>(), 65_500..=65_535u16],
        steps in prop::collection::vec((0..3u8, 0..8u8, 1..3u32), 1..80),
    ) {
        let mut call = Call::new(Feedback::ALL);
        let mut streams_seen = HashMap::new();
        for (count, (stream, step, ssrc)) in (0..).zip(steps) {
            if step == 0 && stream != call.transport {
                let streams = [call.transport, stream];
                call.bench.command(Command::SwapTransport { id: call.bench.id(), streams, side: Side::A });
                call.transport = stream;
                [AUDIO, VIDEO, SCREEN].into_iter().for_each(|stream| call.protect_browser(stream));
            }
            let (kind, port) = (payload_type(stream), token(stream, Side::B));
            let sequence = first.wrapping_add(count);
            let own_ssrc = 10 * u32::from(stream) + ssrc;
            let sent = call.browser_sends(&rtp(kind, own_ssrc, sequence, Some(stream), b"media"));
            prop_assert_eq!(sent, [(port, rtp(kind, own_ssrc, sequence, None, b"media"))]);

            let seen = call.phone_sends(stream, &rtp(kind, ssrc, sequence, None, b"media"));
            prop_assert_eq!(*streams_seen.entry(ssrc_of(&seen)).or_insert(stream), stream);
            let report = |ssrc: u32, highest: &[u8]| {
                [&[0x81, 201, 0, 7, 0, 0, 0, 99][..], &ssrc.to_be_bytes(), &[0; 6], highest, &[0; 12]].concat()
            };
            let relayed = call.browser_sends(&report(ssrc_of(&seen), &seen[2..4]));
            let [(by, relayed)] = &relayed[..] else { panic!("{relayed:?}") };
            prop_assert_eq!((*by, ssrc_of(relayed), &relayed[18..20]), (port, ssrc, &sequence.to_be_bytes()[..]));
        }
    }
}
