//! Tests of transcoding, DTMF, playback, recording and MOS in virtual time. Endpoints send real
//! audio, and what they hear is compared by signal. Each endpoint is a strict receiver of RTP.

mod amr;
mod announcements;
mod dtmf;
mod fax;
mod generated;
mod keepalive;
mod listeners;
mod mixing;
mod mos;
mod network;
mod receiver;
mod reports;
mod screen;
mod source;
mod taps;
mod transcode;

use std::f64::consts::TAU;
use std::sync::LazyLock;

use media_dsp::{Decoder, Encoder, Header, Rate, Sound};
use media_types::{AudioCodec, AudioFormat, EventFormat, Latch, Transcoding};

use self::network::{Datagram, Faults, Network};
use self::receiver::Receiver;
use self::reports::Report;
use super::tests::{Bench, endpoint, remote};
use super::*;
use crate::config::Config;
use crate::ids::slot;
use crate::offload::{Flow, FlowCounters, FlowOutcome, LastPacket, Path, UserspaceReason};
use crate::rtp;

const STEP: Duration = Duration::from_millis(10);
const UNIX_MS: u64 = 1_700_000_000_000;

const PCMU: AudioFormat = AudioFormat { payload_type: 0, codec: AudioCodec::Pcmu };
const PCMA: AudioFormat = AudioFormat { payload_type: 8, codec: AudioCodec::Pcma };
const G722: AudioFormat = AudioFormat { payload_type: 9, codec: AudioCodec::G722 };
const G729: AudioFormat = AudioFormat { payload_type: 18, codec: AudioCodec::G729 };
const OPUS: AudioFormat = AudioFormat { payload_type: 111, codec: AudioCodec::Opus };
const EVENTS: EventFormat = EventFormat { payload_type: 101, clock_hz: 8_000 };

static SOUNDS: LazyLock<[(&str, Sound); 3]> = LazyLock::new(|| {
    let patterns = [("beep", "1000/400"), ("scale", "500/1000,1500/1000"), ("long", "0/5010")];
    patterns.map(|(name, pattern)| (name, Sound::from_tones(pattern).unwrap()))
});

/// An endpoint with one format and RFC 4733 events.
fn speaking(format: AudioFormat) -> Processing {
    let events = match format.codec {
        AudioCodec::Opus => EventFormat { payload_type: 110, clock_hz: 48_000 },
        _ => EVENTS,
    };
    let formats = [format].into_iter().collect();
    Processing { formats, events: Some(events), ..Processing::default() }
}

fn transcoding(from: AudioFormat, to: AudioFormat) -> Processing {
    Processing { convert: [Transcoding { from, to }].into_iter().collect(), ..speaking(from) }
}

/// An endpoint that sends a packet every 20 ms.
struct Talker {
    format: AudioFormat,
    encoder: Encoder,
    /// The header of its next packet.
    header: Header,
    /// The tones that it sends; without any, silence.
    hz: Vec<f64>,
    samples: u32,
    /// Each packet whose number is a multiple of this is lost.
    loses_every: Option<u16>,
}

impl Talker {
    fn new(format: AudioFormat, ssrc: u32, hz: f64) -> Talker {
        let payload_type = format.payload_type;
        Talker {
            format,
            encoder: Encoder::new(format.codec, Rate::Narrow),
            header: Header {
                marker: false,
                payload_type,
                sequence: 65_501,
                timestamp: 6_000,
                ssrc,
            },
            hz: vec![hz],
            samples: 0,
            loses_every: None,
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "the amplitude fits")]
    fn packet(&mut self) -> Option<Vec<u8>> {
        let wave = |n: u32, hz: &f64| 6_000.0 * (TAU * hz * f64::from(n) / 8_000.0).sin();
        let sample = |n| self.hz.iter().map(|hz| wave(n, hz)).sum::<f64>() as i16;
        let samples: Vec<i16> = (self.samples..self.samples + 160).map(sample).collect();
        self.samples += 160;
        let mut payload = Vec::new();
        self.encoder.encode(&samples, &mut payload);
        let header = self.advance();
        let lost = self.loses_every.is_some_and(|every| header.sequence.is_multiple_of(every));
        (!lost).then(|| rtp::build(header, &payload))
    }

    /// Takes the header of the next packet.
    fn advance(&mut self) -> Header {
        let header = self.header;
        self.header.sequence = header.sequence.wrapping_add(1);
        self.header.timestamp = header.timestamp.wrapping_add(self.format.codec.clock_hz() / 50);
        header
    }
}

/// A call with two endpoints, and a kernel that takes every flow.
struct Call {
    bench: Bench,
    services: Arc<Services>,
    began: Instant,
    talkers: [Option<Talker>; 2],
    /// The addresses that the endpoints send from, and the ports that their last packets went to.
    addresses: [SocketAddr; 2],
    reached_ports: [u16; 2],
    /// The packets that each endpoint has received.
    heard: [Vec<Vec<u8>>; 2],
    receivers: [Receiver; 2],
    /// The SBC's own RTCP for each endpoint.
    reports: [Vec<Report>; 2],
    /// The paths from the talkers to the SBC, and the last packet that each has delivered.
    networks: [Network; 2],
    arrived: [Option<Header>; 2],
    /// The flows of sides A and B in the kernel.
    kernel: [Option<(Flow, FlowCounters)>; 2],
}

impl Call {
    fn new(insight: KernelStats) -> Call {
        let mut call = Call::unsignalled(insight);
        call.bench.open();
        for side in Side::BOTH {
            call.bench.signal(side, &remote(endpoint(side), Latch::Auto));
        }
        call
    }

    fn unsignalled(insight: KernelStats) -> Call {
        let mut config = Config { workers: 3, ..Config::new(Vec::new()) };
        config.sounds.extend(SOUNDS.iter().map(|(name, sound)| ((*name).into(), sound.clone())));
        let services = Arc::new(Services::new(&config));
        let mut bench = Bench::new();
        bench.engine.services = services.clone();
        bench.engine.insight = insight;
        bench.engine.set_clock(Clock { at: bench.now, unix_ms: UNIX_MS });
        let (talkers, heard, receivers, networks) = Default::default();
        let (began, arrived, kernel) = (bench.now, [None; 2], [None; 2]);
        let (addresses, reached_ports) = (Side::BOTH.map(endpoint), [0; 2]);
        Call {
            began,
            bench,
            services,
            addresses,
            reached_ports,
            talkers,
            heard,
            receivers,
            reports: Default::default(),
            networks,
            arrived,
            kernel,
        }
    }

    /// A call in which A sends 440 Hz and B 700 Hz, each in the first of its formats.
    fn talking(a: Processing, b: Processing) -> Call {
        let mut call = Call::new(KernelStats::Packets);
        call.talk(Side::A, a.formats[0]);
        call.talk(Side::B, b.formats[0]);
        call.process(Side::A, a);
        call.process(Side::B, b);
        call
    }

    fn talk(&mut self, side: Side, format: AudioFormat) {
        let (ssrc, hz) = if side == Side::A { (0xa, 440.0) } else { (0xb, 700.0) };
        self.talkers[slot(side)] = Some(Talker::new(format, ssrc, hz));
    }

    /// Gives both talkers a path with loss, jitter and reordering.
    fn on_usual_network(mut self, seed: u64) -> Call {
        self.networks = [seed, !seed].map(|seed| Network::new(seed, Faults::USUAL));
        self
    }

    fn talker(&mut self, side: Side) -> &mut Talker {
        self.talkers[slot(side)].as_mut().unwrap()
    }

    fn process(&mut self, side: Side, processing: Processing) {
        let (kind, cell) = (StreamKind::Audio, self.bench.cell.clone());
        let seed = [0x5a5a_0001_1111_2222, 0x5b5b_0002_3333_4444];
        let process = Box::new(Process { processing, kind, cell, taken: false, seed });
        self.bench.command(Command::Process { id: self.bench.id(), stream: 0, side, process });
        self.collect();
    }

    fn unix_ms(&self) -> u64 {
        self.bench.engine.clock.unix_ms_at(self.bench.now)
    }

    /// Lets the endpoints talk for a time.
    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            if (self.bench.now - self.began).as_millis().is_multiple_of(20) {
                for side in Side::BOTH {
                    let packet = self.talkers[slot(side)].as_mut().and_then(Talker::packet);
                    packet.into_iter().for_each(|packet| self.transmit(side, packet));
                }
            }
            for side in Side::BOTH {
                let arrived = self.networks[slot(side)].arrived(self.bench.now);
                arrived.iter().for_each(|(src, packet)| self.send_from(side, *src, packet));
            }
            self.bench.now += STEP;
            if (self.bench.now - self.began).as_millis().is_multiple_of(TICK.as_millis()) {
                self.bench.engine.tick(self.bench.now);
            }
            if self.bench.engine.deadline().is_some_and(|at| at <= self.bench.now) {
                self.bench.engine.pace(self.bench.now);
            }
            self.bench.outputs();
            self.collect();
        }
    }

    /// The endpoint of a side sends an RTP packet over its network.
    fn transmit(&mut self, side: Side, packet: Vec<u8>) {
        self.networks[slot(side)].send(self.bench.now, (self.addresses[slot(side)], packet));
    }

    /// An RTP packet from the endpoint of a side arrives.
    fn send(&mut self, side: Side, packet: &[u8]) {
        self.send_from(side, self.addresses[slot(side)], packet);
    }

    fn send_from(&mut self, side: Side, src: SocketAddr, packet: &[u8]) {
        self.note_arrival(side, packet);
        if let Some((to, sent)) = self.relay_in_kernel(side, src, packet) {
            return self.hear(side.other(), to, sent);
        }
        let (verdict, sent) = self.bench.pass_on(side, Component::Rtp, src, packet);
        if let Verdict::Relay { to, .. } = verdict {
            self.hear(side.other(), to, sent);
        }
        self.collect();
    }

    /// Lets the other endpoint miss the numbers that a packet leaves out.
    fn note_arrival(&mut self, side: Side, packet: &[u8]) {
        let Some((header, _)) = rtp::glance(packet) else { return };
        if let Some(last) = self.arrived[slot(side)].filter(|last| last.ssrc == header.ssrc) {
            let ahead = header.sequence.wrapping_sub(last.sequence).cast_signed();
            let Ok(gap) = u32::try_from(i32::from(ahead) - 1) else { return };
            self.receivers[slot(side.other())].gaps_allowed += gap;
        }
        self.arrived[slot(side)] = Some(header);
    }

    /// The destination and the packet as the kernel sends it; `None` if it is for userspace.
    fn relay_in_kernel(&mut self, side: Side, src: SocketAddr, packet: &[u8]) -> Option<Datagram> {
        let (flow, counters) =
            self.kernel[slot(side)].as_mut().filter(|(flow, _)| flow.arrives.src == src)?;
        let mut packet = packet.to_vec();
        if self.bench.engine.insight == KernelStats::Counts {
            assert_eq!((flow.renumbering, flow.leaves_rtcp), (None, false));
        } else if let Some((header, _)) = rtp::glance(&packet) {
            let mut sent = LastPacket::of(header, self.bench.now);
            if let Some(renumbering) = flow.renumbering {
                if renumbering.from_ssrc != header.ssrc {
                    return None;
                }
                sent = sent.renumbered(renumbering);
            }
            let LastPacket { ssrc, sequence, timestamp, .. } = sent;
            Header { ssrc, sequence, timestamp, ..header }.write_to(&mut packet);
            let is_late = |last: LastPacket| sequence.wrapping_sub(last.sequence) > 0xff00;
            if !counters.last.is_some_and(is_late) {
                counters.last = Some(sent);
            }
        }
        counters.packets += 1;
        counters.bytes += packet.len() as u64;
        Some((flow.leaves.dst, packet))
    }

    /// An endpoint also listens at the ports that it had before (RFC 3264 §8.3.1).
    fn hear(&mut self, side: Side, to: SocketAddr, packet: Vec<u8>) {
        use DropReason::{Late, Learning, NoPeer, Overload, Payload, Source};
        assert_eq!(to.ip(), endpoint(side).ip(), "the endpoint does not own the address");
        self.reached_ports[slot(side)] = to.port();
        let counts = self.bench.cell.stats().side(side.other()).dropped;
        let reasons = [Payload, Overload, Late, Learning, Source, NoPeer];
        let dropped = reasons.map(|reason| counts[reason.index()]).iter().sum();
        self.receivers[slot(side)].receive(self.bench.now, &packet, dropped);
        self.heard[slot(side)].push(packet);
    }

    /// Delivers the engine's packets, and lets the kernel answer.
    fn collect(&mut self) {
        for side in Side::BOTH {
            let sent = self.bench.records.extract_if(.., |(_, to, _)| is_at(side, *to));
            for (_, to, packet) in Vec::from_iter(sent) {
                if rtp::classify(&packet) == rtp::Packet::Rtcp {
                    self.reports[slot(side)].push(Report { at: self.bench.now, to, packet });
                } else {
                    self.hear(side, to, packet);
                }
            }
        }
        for change in std::mem::take(&mut self.bench.changes) {
            match change {
                FlowChange::Install(flow) => {
                    self.kernel[slot(flow.id.from)] = Some((flow, FlowCounters::default()));
                    self.bench.outcome(FlowOutcome::Installed(flow.id));
                }
                FlowChange::Remove(id) => {
                    let (_, counters) = self.kernel[slot(id.from)].take().unwrap();
                    self.bench.outcome(FlowOutcome::Removed(id, counters));
                }
            }
        }
        // Packets may have waited for the kernel.
        if self.bench.records.iter().any(|(_, to, _)| is_at(Side::A, *to) || is_at(Side::B, *to)) {
            self.collect();
        }
    }

    /// Takes what the endpoint of a side has received.
    fn heard(&mut self, side: Side) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.heard[slot(side)])
    }

    /// Takes the events that `pick` gives a value for.
    fn events<T>(&mut self, pick: impl Fn(&Event) -> Option<T>) -> Vec<T> {
        let picked = self.bench.events.extract_if(.., |event| pick(event).is_some());
        picked.filter_map(|event| pick(&event)).collect()
    }

    fn stays(&self, userspace_reason: UserspaceReason) -> bool {
        self.bench.paths() == [Path::Userspace(userspace_reason); 2]
    }

    fn is_in_kernel(&self) -> bool {
        self.bench.paths() == [Path::Kernel; 2]
    }

    fn dropped(&self, side: Side, reason: DropReason) -> u32 {
        self.bench.cell.stats().side(side).dropped[reason.index()]
    }
}

/// Whether an address is on the host of a side's endpoint.
fn is_at(side: Side, addr: SocketAddr) -> bool {
    addr.ip() == endpoint(side).ip()
}

fn headers(packets: &[Vec<u8>]) -> Vec<Header> {
    packets.iter().map(|packet| Header::split(packet).unwrap().0).collect()
}

/// The audio in the packets of a format, at 8 kHz.
fn decoded(packets: &[Vec<u8>], format: AudioFormat) -> Vec<i16> {
    let mut decoder = Decoder::new(format.codec, Rate::Narrow);
    let mut samples = Vec::new();
    for (header, payload) in packets.iter().map(|packet| Header::split(packet).unwrap()) {
        if header.payload_type == format.payload_type {
            decoder.decode(payload, &mut samples).unwrap();
        }
    }
    samples
}

/// The share of a tone in the power of each 20 ms.
fn shares(samples: &[i16], hz: f64) -> Vec<f64> {
    let share = |frame: &[i16]| {
        let (mut sine, mut cosine, mut power) = (0.0, 0.0, 1.0);
        for (n, sample) in (0..).zip(frame.iter().map(|sample| f64::from(*sample))) {
            let phase = TAU * hz * f64::from(n) / 8_000.0;
            sine += sample * phase.sin();
            cosine += sample * phase.cos();
            power += sample * sample;
        }
        (sine * sine + cosine * cosine) / 80.0 / power
    };
    samples.as_chunks::<160>().0.iter().map(|frame| share(frame)).collect()
}

/// For how many milliseconds the packets have this tone and little else.
fn tone_ms(packets: &[Vec<u8>], format: AudioFormat, hz: f64) -> usize {
    shares(&decoded(packets, format), hz).into_iter().filter(|share| *share > 0.8).count() * 20
}

/// Checks that each packet follows the one before it in number and time.
#[track_caller]
fn assert_continuous(headers: &[Header], ticks: u32) {
    for pair in headers.windows(2) {
        let expected =
            (pair[0].ssrc, pair[0].sequence.wrapping_add(1), pair[0].timestamp.wrapping_add(ticks));
        assert_eq!((pair[1].ssrc, pair[1].sequence, pair[1].timestamp), expected);
    }
}
