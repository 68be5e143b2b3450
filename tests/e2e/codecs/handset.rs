//! The media of a softphone: a thread that sends a tone or DTMF in real time, and listens.

use std::collections::VecDeque;
use std::f64::consts::TAU;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use media_dsp::{Decoder, Encoder, Header, Rate};
use media_types::{AudioCodec, AudioFormat, EventFormat};
use parking_lot::{Mutex, MutexGuard};

use super::ear::{FRAME, FrameContent, dtmf_hz, has_tone, hear};

const PACKET: Duration = Duration::from_millis(20);
/// A DTMF digit lasts this many packets, and so does the pause after it.
const DIGIT_PACKETS: u32 = 6;
const EVENT_CODES: &str = "0123456789*#ABCD";

/// The other end's media, as agreed in SDP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Agreed {
    pub(crate) to: SocketAddr,
    pub(crate) format: AudioFormat,
    pub(crate) events: Option<EventFormat>,
}

/// The content that replaces the tone for one packet time.
#[derive(Clone, Copy)]
#[expect(clippy::large_enum_variant, reason = "a short queue of values that are copied")]
enum Special {
    Tones(char),
    /// The packet with this number of a telephone event.
    Event(char, u32),
    Pause,
    Samples([i16; FRAME]),
}

/// The state that the test and the thread share.
#[derive(Default)]
pub(crate) struct State {
    /// Nothing is sent without it.
    pub(crate) agreed: Option<Agreed>,
    /// The tone that is sent; 0 is silence, and `None` no packets.
    pub(crate) tone_hz: Option<u32>,
    /// Each packet with a multiple of this sequence number is left out.
    pub(crate) lose_every: Option<u16>,
    /// Each packet of a packet time with a multiple of this number leaves after the next one.
    pub(crate) delay_every: Option<u32>,
    /// The headers of the received audio.
    pub(crate) headers: Vec<Header>,
    frames: Vec<FrameContent>,
    /// The digits of received telephone events, with their SSRC and timestamp.
    events: Vec<(char, u32, u32)>,
    /// The received packet with the highest sequence number.
    newest: Option<Header>,
    /// The first packet that cannot be decoded, or does not continue the source.
    fault: Option<String>,
    specials: VecDeque<Special>,
    stopped: bool,
}

pub(crate) struct Handset {
    pub(crate) address: SocketAddr,
    state: Arc<Mutex<State>>,
    thread: Option<JoinHandle<()>>,
}

impl Handset {
    pub(crate) fn new(socket: UdpSocket, codec: AudioCodec, tone_hz: u32) -> Handset {
        let address = socket.local_addr().expect("bound");
        let state = Arc::new(Mutex::new(State { tone_hz: Some(tone_hz), ..State::default() }));
        let shared = Arc::clone(&state);
        let thread = Some(std::thread::spawn(move || run(&socket, codec, &shared)));
        Handset { address, state, thread }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn press_as_tones(&self, keys: &str) {
        self.press(keys, |key, _| Special::Tones(key));
    }

    pub(crate) fn press_as_events(&self, keys: &str) {
        self.press(keys, Special::Event);
    }

    pub(crate) fn play(&self, samples: &[i16]) {
        let (frames, _) = samples.as_chunks();
        self.state().specials.extend(frames.iter().copied().map(Special::Samples));
    }

    fn press(&self, keys: &str, special: fn(char, u32) -> Special) {
        let specials = &mut self.state().specials;
        for key in keys.chars() {
            specials.extend((0..DIGIT_PACKETS).map(|number| special(key, number)));
            specials.extend((0..DIGIT_PACKETS).map(|_| Special::Pause));
        }
    }

    /// Accepts the source of a new call, whose packets it has refused so far.
    pub(crate) fn change_call(&self) {
        let mut state = self.state();
        (state.newest, state.fault) = (None, None);
    }

    #[track_caller]
    pub(crate) fn assert_sound(&self) {
        let fault = self.state().fault.clone();
        assert_eq!(fault, None, "at {}", self.address);
    }

    /// All audio that was received.
    pub(crate) fn frames(&self) -> Vec<FrameContent> {
        self.state().frames.clone()
    }

    /// Waits for half a second of a tone that arrives from now on.
    #[track_caller]
    pub(crate) fn wait_hears(&self, hz: u32) {
        let from = self.state().frames.len();
        self.wait_heard(from, hz);
    }

    /// Waits until the audio has half a second of a tone, counted from the frame `from`.
    #[track_caller]
    pub(crate) fn wait_heard(&self, from: usize, hz: u32) {
        let end = Instant::now() + super::LONG;
        loop {
            let frames = self.frames().split_off(from);
            self.assert_sound();
            if has_tone(&frames, hz) {
                return;
            }
            let last = &frames[frames.len().saturating_sub(40)..];
            assert!(Instant::now() < end, "no {hz} Hz at {}, but {last:?}", self.address);
            std::thread::sleep(PACKET);
        }
    }

    pub(crate) fn dtmf_in_events(&self) -> String {
        self.state().events.iter().map(|(key, ..)| key).collect()
    }

    pub(crate) fn dtmf_in_tones(&self) -> String {
        let mut frames = self.frames();
        frames.dedup();
        let key = |frame| if let FrameContent::Key(key) = frame { Some(key) } else { None };
        frames.into_iter().filter_map(key).collect()
    }
}

impl Drop for Handset {
    fn drop(&mut self) {
        self.state.lock().stopped = true;
        // A panic of the thread has already been printed.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn run(socket: &UdpSocket, codec: AudioCodec, state: &Mutex<State>) {
    socket.set_nonblocking(true).expect("non-blocking");
    let ssrc = u32::from(socket.local_addr().expect("bound").port());
    let mut mouth = Mouth { encoder: Encoder::new(codec, Rate::Narrow), ssrc, sequence: 65_500 };
    let mut decoder = Decoder::new(codec, Rate::Narrow);
    let began = Instant::now();
    let mut delayed = None;
    for turn in 0.. {
        std::thread::sleep((began + PACKET * turn).saturating_duration_since(Instant::now()));
        let mut state = state.lock();
        if state.stopped {
            return;
        }
        // Packets that come before the answer wait in the socket.
        let Some(agreed) = state.agreed else { continue };
        let mut packet = [0; 2_048];
        while let Ok(len) = socket.recv(&mut packet) {
            if let Err(fault) = state.receive(agreed, &mut decoder, &packet[..len]) {
                state.fault.get_or_insert(fault);
            }
        }
        let packet = mouth.packet(&mut state, agreed, turn);
        if state.delay_every.is_some_and(|every| turn % every == 0) {
            delayed = packet;
            continue;
        }
        for packet in packet.into_iter().chain(delayed.take()) {
            // The SBC may have closed its port already.
            drop(socket.send_to(&packet, agreed.to));
        }
    }
}

impl State {
    fn receive(
        &mut self,
        agreed: Agreed,
        decoder: &mut Decoder,
        data: &[u8],
    ) -> Result<(), String> {
        let Some((fixed @ [0x80, ..], payload)) = data.split_first_chunk::<12>() else {
            return Err(format!("not plain RTP: {data:x?}"));
        };
        let word = |at: usize| u32::from_be_bytes([0, 1, 2, 3].map(|byte| fixed[at + byte]));
        let header = Header {
            marker: fixed[1] & 0x80 != 0,
            payload_type: fixed[1] & 0x7f,
            sequence: u16::from_be_bytes([fixed[2], fixed[3]]),
            timestamp: word(4),
            ssrc: word(8),
        };
        self.follow(header)?;
        // RFC 3550 §5.1: other payload types are ignored. Packets that overtake the callee's answer
        // have such a type.
        if header.payload_type == agreed.format.payload_type {
            let mut samples = Vec::new();
            decoder
                .decode(payload, &mut samples)
                .map_err(|error| format!("{error}: {header:?}"))?;
            self.frames.push(hear(&samples));
            self.headers.push(header);
        } else if agreed.events.is_some_and(|events| events.payload_type == header.payload_type) {
            let key = char::from(EVENT_CODES.as_bytes()[usize::from(payload[0])]);
            let event = (key, header.ssrc, header.timestamp);
            if !self.events.contains(&event) {
                self.events.push(event);
            }
        }
        Ok(())
    }

    /// Accepts only one source, whose numbers go on (RFC 3550 §A.1), as Asterisk and browsers need.
    fn follow(&mut self, header: Header) -> Result<(), String> {
        let newest = *self.newest.get_or_insert(header);
        let ahead = header.sequence.wrapping_sub(newest.sequence).cast_signed();
        // A packet in the kernel may overtake those that wait for a busy relay thread.
        if header.ssrc != newest.ssrc || !(-100..3_000).contains(&ahead) {
            return Err(format!("{header:?} does not continue {newest:?}"));
        }
        if ahead > 0 {
            self.newest = Some(header);
        }
        Ok(())
    }
}

/// The sending half.
struct Mouth {
    encoder: Encoder,
    ssrc: u32,
    sequence: u16,
}

impl Mouth {
    /// The packet for a packet time, if it has one.
    fn packet(&mut self, state: &mut State, agreed: Agreed, turn: u32) -> Option<Vec<u8>> {
        let (second_byte, began, payload) = match state.specials.pop_front() {
            Some(Special::Event(key, number)) => {
                let events = agreed.events.expect("telephone events were agreed");
                let marker = if number == 0 { 0x80 } else { 0 };
                (marker | events.payload_type, turn - number, event(events, key, number))
            }
            special => {
                let samples = match special {
                    Some(Special::Tones(key)) => samples(dtmf_hz(key), turn),
                    Some(Special::Samples(samples)) => samples,
                    Some(Special::Event(..) | Special::Pause) => [0; FRAME],
                    None => samples([state.tone_hz?, 0], turn),
                };
                let mut payload = Vec::new();
                self.encoder.encode(&samples, &mut payload);
                (agreed.format.payload_type, turn, payload)
            }
        };
        self.sequence = self.sequence.wrapping_add(1);
        if state.lose_every.is_some_and(|every| self.sequence.is_multiple_of(every)) {
            return None;
        }
        let timestamp = 1_000_000 + began * (agreed.format.codec.clock_hz() / 50);
        let mut packet = vec![0x80, second_byte];
        packet.extend(self.sequence.to_be_bytes());
        packet.extend(timestamp.to_be_bytes());
        packet.extend(self.ssrc.to_be_bytes());
        packet.extend(payload);
        Some(packet)
    }
}

/// The payload of a telephone event. The last three packets of a digit repeat its end.
fn event(format: EventFormat, key: char, number: u32) -> Vec<u8> {
    let code = u8::try_from(EVENT_CODES.find(key).expect("a key")).expect("below 16");
    let last = DIGIT_PACKETS - 3;
    let ticks = u16::try_from((number.min(last) + 1) * format.clock_hz / 50).expect("short");
    let end = if number >= last { 0x80 } else { 0 };
    [[code, end | 10], ticks.to_be_bytes()].concat()
}

/// The samples of a packet time.
#[expect(clippy::cast_possible_truncation, reason = "the sum is within 16 bits")]
fn samples(frequencies: [u32; 2], turn: u32) -> [i16; FRAME] {
    std::array::from_fn(|index| {
        let seconds = f64::from(turn) / 50.0 + index as f64 / 8_000.0;
        let waves = frequencies.map(|hz| (TAU * f64::from(hz) * seconds).sin());
        (7_000.0 * (waves[0] + waves[1])) as i16
    })
}
