//! Opus (RFC 6716, RFC 7587) through the system's libopus. This is the crate's only unsafe code.

use std::ffi::c_int;
use std::ptr::{self, NonNull};

use opusic_sys as sys;

use crate::packet::PayloadError;
use crate::signal::Rate;

/// libopus writes FEC only if it expects loss; with 10 % it writes none at 24 kbit/s.
const EXPECTED_LOSS_PERCENT: i32 = 20;
const CLOCK_HZ: i32 = 48_000;
/// The most frames in a packet (RFC 6716 §3.2.5).
const FRAMES_MAX: usize = 48;
/// The longest frame (RFC 6716 §3.2.1).
const LONE_FRAME_BYTES_MAX: usize = 1_275;
/// The longest frame whose length fits one byte (RFC 6716 §3.2.1); 60 ms of speech take about 180.
const FRAME_BYTES_MAX: usize = 251;

/// A length for libopus. One that does not fit becomes 0, so the library never overruns a buffer.
fn length(len: usize) -> c_int {
    c_int::try_from(len).unwrap_or(0)
}

/// The framing of a valid packet (RFC 6716 §3).
struct Framing {
    frames: usize,
    frame_ticks: u32,
}

fn framing(payload: &[u8]) -> Result<Framing, PayloadError> {
    if payload.is_empty() {
        return Err(PayloadError::Length);
    }
    let mut sizes = [0_i16; FRAMES_MAX];
    // SAFETY: the length is that of `payload`, `sizes` has room for the most frames, and the
    // other pointers are optional.
    let frames = unsafe {
        sys::opus_packet_parse(
            payload.as_ptr(),
            length(payload.len()),
            ptr::null_mut(),
            ptr::null_mut(),
            sizes.as_mut_ptr(),
            ptr::null_mut(),
        )
    };
    let frames = usize::try_from(frames).map_err(|_| PayloadError::Damaged)?;
    // SAFETY: the function reads one byte, and `payload` is not empty.
    let frame_ticks = unsafe { sys::opus_packet_get_samples_per_frame(payload.as_ptr(), CLOCK_HZ) };
    Ok(Framing { frames, frame_ticks: frame_ticks.unsigned_abs() })
}

/// The duration of a payload at 48 kHz.
pub(super) fn ticks(payload: &[u8]) -> Result<usize, PayloadError> {
    framing(payload).map(|framing| framing.frames * framing.frame_ticks as usize)
}

/// Decodes to one channel, also if the sender has two.
pub(super) struct Decoder(NonNull<sys::OpusDecoder>);

// SAFETY: the state is plain memory that only this value points to.
unsafe impl Send for Decoder {}

impl Decoder {
    pub(super) fn new(rate: Rate) -> Decoder {
        // SAFETY: the pointer to the error code is optional.
        let state =
            unsafe { sys::opus_decoder_create(rate.hz().cast_signed(), 1, ptr::null_mut()) };
        Decoder(NonNull::new(state).expect("memory for an Opus decoder"))
    }

    pub(super) fn decode(&mut self, payload: &[u8], room: &mut [i16]) -> Result<(), PayloadError> {
        self.run(payload, room, false)
    }

    /// Writes the audio that was lost before `next`: from the in-band FEC of that payload, as far
    /// as it has any (RFC 6716 §4.2.4), and otherwise by concealment.
    pub(super) fn conceal(&mut self, next: &[u8], room: &mut [i16]) -> Result<(), PayloadError> {
        self.run(next, room, !next.is_empty())
    }

    fn run(&mut self, payload: &[u8], room: &mut [i16], fec: bool) -> Result<(), PayloadError> {
        // SAFETY: the state is alive, and each length is that of its slice. With a length of 0 the
        // library does not read the payload.
        let decoded = unsafe {
            sys::opus_decode(
                self.0.as_ptr(),
                payload.as_ptr(),
                length(payload.len()),
                room.as_mut_ptr(),
                length(room.len()),
                c_int::from(fec),
            )
        };
        if usize::try_from(decoded) == Ok(room.len()) { Ok(()) } else { Err(PayloadError::Damaged) }
    }
}

impl Drop for Decoder {
    fn drop(&mut self) {
        // SAFETY: the state came from `opus_decoder_create` and is not used again.
        unsafe { sys::opus_decoder_destroy(self.0.as_ptr()) }
    }
}

/// The choices of a trunk for the Opus that it gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpusSettings {
    /// Bits per second; 24,000 by default.
    pub bit_rate: Option<u32>,
    /// Each packet also carries the audio of the one before it, at a lower bit rate.
    pub fec: bool,
}

/// The content that an encoder is tuned for.
#[derive(Clone, Copy)]
pub(super) enum Content {
    /// A call, with the least CPU time.
    Speech(OpusSettings),
    /// A prompt, which is encoded only once.
    Music,
}

pub(super) struct Encoder {
    state: NonNull<sys::OpusEncoder>,
    rate: Rate,
}

// SAFETY: the state is plain memory that only this value points to.
unsafe impl Send for Encoder {}

impl Encoder {
    pub(super) fn new(rate: Rate, content: Content) -> Encoder {
        let (application, requests) = match content {
            Content::Speech(OpusSettings { bit_rate, fec }) => (
                sys::OPUS_APPLICATION_VOIP,
                vec![
                    (sys::OPUS_SET_SIGNAL_REQUEST, sys::OPUS_SIGNAL_VOICE),
                    (
                        sys::OPUS_SET_BITRATE_REQUEST,
                        bit_rate.unwrap_or(media_types::Processing::OPUS_BIT_RATE).cast_signed(),
                    ),
                    (sys::OPUS_SET_COMPLEXITY_REQUEST, 0),
                    (sys::OPUS_SET_INBAND_FEC_REQUEST, i32::from(fec)),
                    (
                        sys::OPUS_SET_PACKET_LOSS_PERC_REQUEST,
                        i32::from(fec) * EXPECTED_LOSS_PERCENT,
                    ),
                ],
            ),
            // With one mode (CELT) and one bandwidth, any frames can share a packet.
            Content::Music => (
                sys::OPUS_APPLICATION_RESTRICTED_LOWDELAY,
                vec![
                    (sys::OPUS_SET_BANDWIDTH_REQUEST, sys::OPUS_BANDWIDTH_WIDEBAND),
                    (sys::OPUS_SET_BITRATE_REQUEST, 36_000),
                    (sys::OPUS_SET_COMPLEXITY_REQUEST, 5),
                ],
            ),
        };
        let hz = rate.hz().cast_signed();
        // SAFETY: the pointer to the error code is optional.
        let state = unsafe { sys::opus_encoder_create(hz, 1, application, ptr::null_mut()) };
        let state = NonNull::new(state).expect("memory for an Opus encoder");
        for (request, value) in requests {
            // SAFETY: the state is alive, and each of these requests takes one 32-bit integer.
            let result = unsafe { sys::opus_encoder_ctl(state.as_ptr(), request, value) };
            debug_assert_eq!(result, sys::OPUS_OK);
        }
        Encoder { state, rate }
    }

    /// Appends one packet for a multiple of 10 ms.
    pub(super) fn encode(&mut self, samples: &[i16], payload: &mut Vec<u8>) {
        let sizes = [60, 40, 20, 10].map(|ms| self.rate.samples(ms));
        let Some(size) = sizes.into_iter().find(|size| samples.len().is_multiple_of(*size)) else {
            return;
        };
        if size == samples.len() {
            payload.extend(self.packet(samples, &mut [0; LONE_FRAME_BYTES_MAX + 1]));
            return;
        }
        let mut room = [0; FRAME_BYTES_MAX + 1];
        // No frame lasts 30 ms, but a packet may have three of 10 ms (RFC 6716 §3.2.5).
        let packets: Vec<Vec<u8>> =
            samples.chunks(size).map(|samples| self.packet(samples, &mut room).to_vec()).collect();
        join(&packets, payload);
    }

    /// Encodes one frame as a packet of its own.
    fn packet<'a>(&mut self, samples: &[i16], room: &'a mut [u8]) -> &'a [u8] {
        // SAFETY: the state is alive, and each length is that of its slice.
        let len = unsafe {
            sys::opus_encode(
                self.state.as_ptr(),
                samples.as_ptr(),
                length(samples.len()),
                room.as_mut_ptr(),
                length(room.len()),
            )
        };
        debug_assert!(len > 0, "libopus refused a frame with error {len}");
        &room[..usize::try_from(len).unwrap_or(0)]
    }
}

impl Drop for Encoder {
    fn drop(&mut self) {
        // SAFETY: the state came from `opus_encoder_create` and is not used again.
        unsafe { sys::opus_encoder_destroy(self.state.as_ptr()) }
    }
}

/// Appends a packet with the frames of several packets of one frame each (RFC 6716 §3.2.5).
pub(super) fn join(packets: &[impl AsRef<[u8]>], payload: &mut Vec<u8>) {
    const ANY_NUMBER_OF_FRAMES: u8 = 3;
    const VARIABLE_LENGTHS: u8 = 0x80;
    let Some(&toc) = packets.first().and_then(|packet| packet.as_ref().first()) else { return };
    // All frames must have one configuration. Another one is left empty, which means "lost".
    let frames =
        packets.iter().map(|packet| packet.as_ref().strip_prefix(&[toc]).unwrap_or_default());
    let byte = |number: usize| u8::try_from(number).unwrap_or(0);
    payload.extend([toc | ANY_NUMBER_OF_FRAMES, VARIABLE_LENGTHS | byte(packets.len())]);
    payload.extend(frames.clone().take(packets.len() - 1).map(|frame| byte(frame.len())));
    payload.extend(frames.flatten());
}
