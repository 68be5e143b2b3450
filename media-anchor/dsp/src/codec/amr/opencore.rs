//! The codecs of opencore-amr and vo-amrwbenc, loaded at run time.
//!
//! They read and write frames in the storage format of RFC 4867 §5.3.

use std::ffi::{c_int, c_void};
use std::ptr::NonNull;
use std::sync::LazyLock;

use media_types::AmrBand;

use super::payload::{FRAME_BYTES_MAX, Frame};
use crate::library::library_function;

/// The samples of a frame of AMR-WB. AMR has half as many.
const SAMPLES_MAX: usize = 320;
/// The quality bit in the first byte of a stored frame.
const IS_SOUND: u8 = 0x04;

type State = *mut c_void;

/// The functions of one band.
struct Functions {
    decoder_init: unsafe extern "C" fn() -> State,
    decode: unsafe extern "C" fn(State, *const u8, *mut i16, c_int),
    decoder_exit: unsafe extern "C" fn(State),
    encoder_init: EncoderInit,
    /// The encoder of AMR changes its samples, although its header declares them constant.
    encode: unsafe extern "C" fn(State, c_int, *mut i16, *mut u8, c_int) -> c_int,
    encoder_exit: unsafe extern "C" fn(State),
}

enum EncoderInit {
    /// The argument turns DTX on.
    Narrow(unsafe extern "C" fn(c_int) -> State),
    Wide(unsafe extern "C" fn() -> State),
}

static NARROW: LazyLock<Option<Functions>> = LazyLock::new(|| {
    let library = c"libopencore-amrnb.so.0";
    // SAFETY: each type is that of the function's declaration in interf_dec.h or interf_enc.h.
    unsafe {
        Some(Functions {
            decoder_init: library_function(library, c"Decoder_Interface_init")?,
            decode: library_function(library, c"Decoder_Interface_Decode")?,
            decoder_exit: library_function(library, c"Decoder_Interface_exit")?,
            encoder_init: EncoderInit::Narrow(library_function(
                library,
                c"Encoder_Interface_init",
            )?),
            encode: library_function(library, c"Encoder_Interface_Encode")?,
            encoder_exit: library_function(library, c"Encoder_Interface_exit")?,
        })
    }
});

static WIDE: LazyLock<Option<Functions>> = LazyLock::new(|| {
    let decoder = c"libopencore-amrwb.so.0";
    let encoder = c"libvo-amrwbenc.so.0";
    // SAFETY: each type is that of the function's declaration in dec_if.h or enc_if.h.
    unsafe {
        Some(Functions {
            decoder_init: library_function(decoder, c"D_IF_init")?,
            decode: library_function(decoder, c"D_IF_decode")?,
            decoder_exit: library_function(decoder, c"D_IF_exit")?,
            encoder_init: EncoderInit::Wide(library_function(encoder, c"E_IF_init")?),
            encode: library_function(encoder, c"E_IF_encode")?,
            encoder_exit: library_function(encoder, c"E_IF_exit")?,
        })
    }
});

fn functions(band: AmrBand) -> Option<&'static Functions> {
    match band {
        AmrBand::Narrow => NARROW.as_ref(),
        AmrBand::Wide => WIDE.as_ref(),
    }
}

/// Loads the libraries of AMR and AMR-WB that this machine has, and declares those bands installed.
pub fn load_amr() {
    for band in AmrBand::BOTH {
        if functions(band).is_some() {
            band.declare_installed();
        }
    }
}

/// The memory of a decoder or an encoder.
struct Memory {
    state: NonNull<c_void>,
    exit: unsafe extern "C" fn(State),
}

// SAFETY: the libraries keep all that changes in this memory, which only its owner reaches.
unsafe impl Send for Memory {}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: the state comes from the `init` that belongs to `exit`, and is not used again.
        unsafe { (self.exit)(self.state.as_ptr()) };
    }
}

pub(super) struct FrameDecoder {
    functions: &'static Functions,
    memory: Memory,
}

impl FrameDecoder {
    /// `None` without the library or memory.
    pub(super) fn new(band: AmrBand) -> Option<FrameDecoder> {
        let functions = functions(band)?;
        // SAFETY: the function has no preconditions.
        let state = NonNull::new(unsafe { (functions.decoder_init)() })?;
        Some(FrameDecoder { functions, memory: Memory { state, exit: functions.decoder_exit } })
    }

    /// `samples` has the length of a frame.
    pub(super) fn decode(&mut self, frame: &Frame, samples: &mut [i16]) {
        let mut stored = [0; FRAME_BYTES_MAX + 1];
        stored[0] = (frame.kind << 3) | IS_SOUND;
        stored[1..].copy_from_slice(&frame.bits);
        let mut room = [0; SAMPLES_MAX];
        let state = self.memory.state.as_ptr();
        // SAFETY: the state is this decoder's, and both buffers hold the longest frame.
        unsafe { (self.functions.decode)(state, stored.as_ptr(), room.as_mut_ptr(), 0) };
        samples.iter_mut().zip(room).for_each(|(sample, decoded)| *sample = decoded);
    }
}

pub(super) struct FrameEncoder {
    band: AmrBand,
    functions: &'static Functions,
    memory: Memory,
}

impl FrameEncoder {
    /// An encoder without DTX; `None` without the library or memory.
    pub(super) fn new(band: AmrBand) -> Option<FrameEncoder> {
        let functions = functions(band)?;
        // SAFETY: the functions have no preconditions.
        let state = unsafe {
            match functions.encoder_init {
                EncoderInit::Narrow(init) => init(0),
                EncoderInit::Wide(init) => init(),
            }
        };
        let memory = Memory { state: NonNull::new(state)?, exit: functions.encoder_exit };
        Some(FrameEncoder { band, functions, memory })
    }

    /// `samples` has the length of a frame.
    pub(super) fn encode(&mut self, mode: u8, samples: &[i16]) -> Frame {
        let mode = mode.min(self.band.modes() - 1);
        let mut input = [0; SAMPLES_MAX];
        input.iter_mut().zip(samples).for_each(|(copy, sample)| *copy = *sample);
        let mut stored = [0; 2 * FRAME_BYTES_MAX];
        let (state, encode) = (self.memory.state.as_ptr(), self.functions.encode);
        // SAFETY: the state is this encoder's, the band has the mode, and both buffers hold the longest frame.
        let len = unsafe { encode(state, mode.into(), input.as_mut_ptr(), stored.as_mut_ptr(), 0) };
        let mut frame = Frame::NO_DATA;
        if len > 0 {
            frame.kind = (stored[0] >> 3) & 0x0f;
            frame.bits.copy_from_slice(&stored[1..=FRAME_BYTES_MAX]);
        }
        frame
    }
}
