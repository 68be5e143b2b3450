//! Opus (RFC 6716, RFC 7587) through the system's libopus. This is the crate's only unsafe code.

use std::ffi::c_int;
use std::ptr::{self, NonNull};

use opusic_sys as sys;

use crate::packet::PayloadError;
use crate::signal::Rate;

const CLOCK_HZ: i32 = 48_000;
/// The most frames in a packet (RFC 6716 §3.2.5).
const FRAMES_MAX: usize = 48;
/// The longest frame whose length fits one byte (RFC 6716 §3.2.1); 60 ms of speech take about 180.
const FRAME_BYTES_MAX: usize = 251;

/// A length for libopus. One that does not fit becomes 0, so the library never overruns a buffer.
fn length(len: usize) -> c_int {
    c_int::try_from(len).unwrap_or(0)
}

/// The framing of a valid packet (RFC 6716 §3).
struct Framing {
    /// The table-of-contents byte.
    toc: u8,
    frames: usize,
    frame_ticks: u32,
    /// The first byte of the first frame, unless that is empty.
    first: Option<u8>,
}

fn framing(payload: &[u8]) -> Result<Framing, PayloadError> {
    if payload.is_empty() {
        return Err(PayloadError::Length);
    }
    let mut toc = 0;
    let mut sizes = [0_i16; FRAMES_MAX];
    let mut offset = 0;
    // SAFETY: the length is that of `payload`, `sizes` has room for the most frames, and the
    // pointers to the frames are optional.
    let frames = unsafe {
        sys::opus_packet_parse(
            payload.as_ptr(),
            length(payload.len()),
            &raw mut toc,
            ptr::null_mut(),
            sizes.as_mut_ptr(),
            &raw mut offset,
        )
    };
    let frames = usize::try_from(frames).map_err(|_| PayloadError::Damaged)?;
    // SAFETY: the function reads one byte, and `payload` is not empty.
    let frame_ticks = unsafe { sys::opus_packet_get_samples_per_frame(payload.as_ptr(), CLOCK_HZ) };
    let first = match usize::try_from(offset) {
        Ok(offset) if sizes[0] > 0 => payload.get(offset).copied(),
        Ok(_) | Err(_) => None,
    };
    Ok(Framing { toc, frames, frame_ticks: frame_ticks.unsigned_abs(), first })
}

/// The duration of a payload at 48 kHz.
pub(super) fn ticks(payload: &[u8]) -> Result<usize, PayloadError> {
    framing(payload).map(|framing| framing.frames * framing.frame_ticks as usize)
}

/// The duration of the earlier audio that a payload carries as in-band FEC (RFC 6716 §4.2.4).
/// libopus has a function for this only from version 1.5.
pub(super) fn repeated_ticks(payload: &[u8]) -> Option<u32> {
    let Framing { toc, frame_ticks, first, .. } = framing(payload).ok()?;
    // Configurations from 16 use CELT alone, which has no FEC.
    if toc >> 3 >= 16 {
        return None;
    }
    // A frame begins with a bit of voice activity for each 20 ms. The next bit is the FEC flag.
    let flag = 0x80 >> (frame_ticks / 960).max(1);
    (first? & flag != 0).then_some(frame_ticks)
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

    /// Decodes the earlier audio that the payload carries as FEC.
    pub(super) fn restore(&mut self, payload: &[u8], room: &mut [i16]) -> Result<(), PayloadError> {
        self.run(payload, room, true)
    }

    /// Advances the state over lost samples.
    pub(super) fn skip(&mut self, samples: usize) {
        if samples > 0 {
            // The samples are not used, so a failure changes nothing.
            self.run(&[], &mut vec![0; samples], false).ok();
        }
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

/// The content that an encoder is tuned for.
#[derive(Clone, Copy)]
pub(super) enum Content {
    /// A call, with the least CPU time.
    Speech,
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
        let (application, signal, bitrate, complexity) = match (content, rate) {
            (Content::Speech, Rate::Narrow) => {
                (sys::OPUS_APPLICATION_VOIP, sys::OPUS_SIGNAL_VOICE, 16_000, 0)
            }
            (Content::Speech, Rate::Wide) => {
                (sys::OPUS_APPLICATION_VOIP, sys::OPUS_SIGNAL_VOICE, 24_000, 0)
            }
            (Content::Music, _) => (sys::OPUS_APPLICATION_AUDIO, sys::OPUS_SIGNAL_MUSIC, 32_000, 5),
        };
        let hz = rate.hz().cast_signed();
        // SAFETY: the pointer to the error code is optional.
        let state = unsafe { sys::opus_encoder_create(hz, 1, application, ptr::null_mut()) };
        let state = NonNull::new(state).expect("memory for an Opus encoder");
        for (request, value) in [
            (sys::OPUS_SET_SIGNAL_REQUEST, signal),
            (sys::OPUS_SET_BITRATE_REQUEST, bitrate),
            (sys::OPUS_SET_COMPLEXITY_REQUEST, complexity),
        ] {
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
        let mut room = [0; FRAME_BYTES_MAX + 1];
        if size == samples.len() {
            payload.extend(self.packet(samples, &mut room));
            return;
        }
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
fn join(packets: &[Vec<u8>], payload: &mut Vec<u8>) {
    const ANY_NUMBER_OF_FRAMES: u8 = 3;
    const VARIABLE_LENGTHS: u8 = 0x80;
    let Some(&toc) = packets.first().and_then(|packet| packet.first()) else { return };
    // All frames must have one configuration. Another one is left empty, which means "lost".
    let frames = packets.iter().map(|packet| packet.strip_prefix(&[toc]).unwrap_or_default());
    let byte = |number: usize| u8::try_from(number).unwrap_or(0);
    payload.extend([toc | ANY_NUMBER_OF_FRAMES, VARIABLE_LENGTHS | byte(packets.len())]);
    payload.extend(frames.clone().take(packets.len() - 1).map(|frame| byte(frame.len())));
    payload.extend(frames.flatten());
}

#[cfg(test)]
impl Encoder {
    /// Enables in-band FEC, as browsers do on a path with loss.
    pub(super) fn expect_loss(&mut self) {
        for (request, value) in [
            (sys::OPUS_SET_INBAND_FEC_REQUEST, 1),
            (sys::OPUS_SET_PACKET_LOSS_PERC_REQUEST, 20),
            (sys::OPUS_SET_BITRATE_REQUEST, 32_000),
        ] {
            // SAFETY: the state is alive, and each of these requests takes one 32-bit integer.
            unsafe { sys::opus_encoder_ctl(self.state.as_ptr(), request, value) };
        }
    }
}
