//! Faxes between two machines, through two gateways, in virtual time. One gateway turns the pages
//! into T.38, and the other turns them back.
//!
//! ```text
//! machine ─ A-law ─ gateway ─ UDPTL ─ gateway ─ µ-law ─ machine
//! ```

use media_types::{FaxReport, T38};
use proptest::collection::vec;
use proptest::prelude::*;

use super::machine::{Machine, Page, page, pages_in, tiff};
use super::*;

const FAST: T38 = T38 { max_bit_rate: 14_400, max_datagram: 400 };

/// The network impairments of a fax.
#[derive(Clone, Copy)]
struct Path {
    t38: T38,
    corrects_errors: bool,
    /// Of this many datagrams, two in a row are lost.
    datagram_loss: Option<u32>,
    /// The number of the one packet from each machine that is lost.
    lost_audio: Option<u32>,
    /// The line from a machine delays its samples by this many, and adds noise of -60 dBm0.
    noisy_delay: Option<usize>,
    /// The machines send no silence, and every packet twice.
    suppresses_and_repeats: bool,
    /// Each packet of audio and each datagram is delayed by up to this many ticks.
    jitter_ticks: u32,
    /// The length of the packets to the machines.
    packet_ms: u16,
}

const CLEAN: Path = Path {
    t38: FAST,
    corrects_errors: false,
    datagram_loss: None,
    lost_audio: None,
    noisy_delay: None,
    suppresses_and_repeats: false,
    jitter_ticks: 0,
    packet_ms: 20,
};

/// A machine and its gateway.
struct Site {
    machine: Machine,
    gateway: Gateway,
    codec: AudioCodec,
    header: Header,
    datagrams: u32,
    /// The samples on the line, and the state of its noise.
    line: Vec<i16>,
    noise: u32,
    /// The audio and the datagrams on their way to the gateway, with the turns of their arrival.
    travelling: Vec<(u32, Option<Header>, Vec<u8>)>,
    /// The audio that the machine has not heard yet.
    playing: Vec<i16>,
    report: FaxReport,
}

impl Site {
    fn new(machine: Machine, path: Path, codec: AudioCodec) -> Site {
        let settings = Settings { t38: path.t38, codec, packet_ms: path.packet_ms };
        let gateway = Gateway::new(Instant::now(), settings).expect("the package libspandsp2");
        let header = Header { sequence: 65_000, timestamp: u32::MAX - 50_000, ..Header::default() };
        Site {
            machine,
            gateway,
            codec,
            header,
            datagrams: 0,
            line: Vec::new(),
            noise: 0,
            travelling: Vec::new(),
            playing: vec![0; 16 * usize::from(path.packet_ms) - 2 * FRAME],
            report: FaxReport::default(),
        }
    }

    fn random(&mut self) -> u8 {
        self.noise = self.noise.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        self.noise.to_be_bytes()[0]
    }

    fn send(&mut self, turn: u32, path: Path, header: Option<Header>, bytes: &[u8]) {
        let delay = if path.jitter_ticks > 0 {
            u32::from(self.random()) % (path.jitter_ticks + 1)
        } else {
            0
        };
        self.travelling.push((turn + delay, header, bytes.to_vec()));
    }

    /// Lets 20 ms pass. Returns the datagrams that reach the other site.
    fn step(&mut self, turn: u32, path: Path, received: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut samples = [0; FRAME];
        self.machine.speak(&mut samples);
        if let Some(delay) = path.noisy_delay {
            self.line.resize(delay, 0);
            self.line.extend(samples);
            let delayed = Vec::from_iter(self.line.drain(..FRAME));
            for (place, sample) in samples.iter_mut().zip(delayed) {
                *place = sample + i16::from(self.random() % 41) - 20;
            }
        }
        let mut payload = Vec::new();
        Encoder::new(self.codec, Rate::Narrow).encode(&samples, &mut payload);
        received.iter().for_each(|datagram| self.send(turn, path, None, datagram));
        self.header.timestamp = self.header.timestamp.wrapping_add(160);
        if !path.suppresses_and_repeats || samples != [0; FRAME] {
            self.header.sequence = self.header.sequence.wrapping_add(1);
            let is_lost = path.lost_audio == Some(turn);
            let times = usize::from(!is_lost) + usize::from(path.suppresses_and_repeats);
            (0..times).for_each(|_| self.send(turn, path, Some(self.header), &payload));
        }
        let mut sent = Vec::new();
        let mut out = |output: Output<'_>| match output {
            Output::Audio(payload) => {
                assert_eq!(payload.len(), 8 * usize::from(path.packet_ms));
                Decoder::new(self.codec, Rate::Narrow).decode(payload, &mut self.playing).unwrap();
            }
            Output::Report(report) => self.report = report,
            Output::Udptl(datagram) => {
                assert!(datagram.len() <= usize::from(path.t38.max_datagram));
                self.datagrams += 1;
                if path.datagram_loss.is_none_or(|every| self.datagrams % every >= 2) {
                    sent.push(datagram.to_vec());
                }
            }
        };
        for (_, header, bytes) in self.travelling.extract_if(.., |(at, _, _)| *at <= turn) {
            let audio = header.map(|header| Input::Audio(self.codec, header, &bytes));
            self.gateway.handle(audio.unwrap_or(Input::Udptl(&bytes)), &mut out);
        }
        self.gateway.tick(&mut out);
        self.machine.hear(&mut Vec::from_iter(self.playing.drain(..FRAME)));
        sent
    }
}

/// Sends pages, asserts that each dot arrives, and returns the seconds that it took.
#[track_caller]
fn assert_passes(pages: u32, path: Path) -> u32 {
    let directory = tempfile::tempdir().unwrap();
    let [original, copy] = ["original.tif", "copy.tif"].map(|name| directory.path().join(name));
    let pages: Vec<Page> = (0..pages).map(page).collect();
    std::fs::write(&original, tiff(&pages)).unwrap();
    let machine = |sends, file| Machine::new(sends, file, path.corrects_errors);
    let mut sender = Site::new(machine(true, &original), path, AudioCodec::Pcma);
    let mut receiver = Site::new(machine(false, &copy), path, AudioCodec::Pcmu);
    let mut answers = Vec::new();
    let mut turn = 0;
    // The sender hangs up when its last page is confirmed, or when it gives up.
    while sender.machine.is_in_call() {
        turn += 1;
        assert!(turn < 50 * 600, "the fax takes more than ten minutes");
        answers = receiver.step(turn, path, &sender.step(turn, path, &answers));
    }
    let expected = FaxReport {
        pages: u16::try_from(pages.len()).unwrap(),
        bit_rate: Some(path.t38.max_bit_rate.min(9_600)),
        ecm: path.corrects_errors,
        is_complete: true,
    };
    assert_eq!([sender.report, receiver.report], [expected; 2]);
    drop(receiver);
    let received = pages_in(&copy);
    assert_eq!(received.len(), pages.len());
    assert!(received == pages, "the pages differ");
    turn / 50
}

#[test]
fn ten_pages_pass_with_and_without_error_correction() {
    assert_passes(10, CLEAN);
    assert_passes(10, Path { corrects_errors: true, ..CLEAN });
}

#[test]
fn ten_pages_pass_although_a_tenth_of_the_datagrams_is_lost() {
    let lossy = Path { datagram_loss: Some(20), ..CLEAN };
    assert_passes(10, lossy);
    assert_passes(10, Path { corrects_errors: true, ..lossy });
}

#[test]
fn pages_pass_through_jitter_that_reorders_audio_and_datagrams() {
    // Datagrams of this size have no room for copies of image data.
    let t38 = T38 { max_datagram: 72, ..FAST };
    for corrects_errors in [false, true] {
        assert_passes(3, Path { jitter_ticks: 2, t38, corrects_errors, ..CLEAN });
    }
}

#[test]
fn the_audio_has_the_packet_time_of_its_receiver() {
    assert_passes(1, Path { packet_ms: 30, ..CLEAN });
}

#[test]
fn error_correction_makes_up_for_lost_audio() {
    assert_passes(3, Path { corrects_errors: true, lost_audio: Some(700), ..CLEAN });
}

#[test]
fn pages_pass_over_noisy_lines_with_any_phase() {
    for delay in 0..6 {
        let corrects_errors = delay % 2 == 1;
        assert_passes(3, Path { noisy_delay: Some(delay * 29), corrects_errors, ..CLEAN });
    }
}

#[test]
fn suppressed_silence_and_duplicates_do_no_harm() {
    assert_passes(2, Path { suppresses_and_repeats: true, ..CLEAN });
}

#[test]
fn the_bit_rate_and_datagram_size_of_the_peer_are_kept() {
    let seconds = [9_600, 4_800].map(|max_bit_rate| {
        assert_passes(3, Path { t38: T38 { max_bit_rate, max_datagram: 72 }, ..CLEAN })
    });
    assert!(seconds[0] < seconds[1], "{seconds:?}");
}

proptest! {
    #[test]
    fn any_packets_leave_the_audio_even(
        steps in vec((0..4_u8, any::<u32>(), vec(any::<u8>(), 1..60)), 1..40),
    ) {
        let mut gateway = Gateway::new(Instant::now(), Settings { t38: FAST, codec: AudioCodec::Pcma, packet_ms: 20 }).unwrap();
        let mut peer = Sender::new(400);
        let mut audio = Vec::new();
        let mut out = |output: Output<'_>| match output {
            Output::Audio(payload) => audio.push(payload.len()),
            Output::Udptl(datagram) => assert!(crate::udptl::is_udptl(datagram)),
            Output::Report(_) => {}
        };
        for (sequence, (kind, number, bytes)) in (0..).zip(&steps) {
            let header = Header { sequence, timestamp: number >> (number % 32), ..Header::default() };
            let len = u8::try_from(bytes.len() - 1).unwrap();
            let datagram = match kind {
                0 => peer.send(bytes),
                // An indicator, and data of any modem with any type of field.
                1 => peer.send(&[bytes[0] & 0x1e]),
                _ => peer.send(&[&[0xc0 | bytes[0] & 0x1e, 1, 0x80 | len << 4, 0, len], &bytes[..]].concat()),
            };
            gateway.handle(Input::Udptl(&datagram), &mut out);
            gateway.handle(Input::Audio(AudioCodec::Pcmu, header, bytes), &mut out);
            gateway.tick(&mut out);
        }
        prop_assert_eq!(audio, vec![FRAME; steps.len()]);
    }
}
