//! The T.38 gateway of spandsp 0.0.6, loaded at run time.

use std::cell::RefCell;
use std::ffi::{CStr, c_int, c_void};
use std::ptr::{self, NonNull};
use std::rc::Rc;
use std::sync::LazyLock;

/// The name includes the version of the interface, which the signatures below belong to.
const LIBRARY: &CStr = c"libspandsp.so.2";

const V27TER: c_int = 0x01;
const V29: c_int = 0x02;
const NO_SIGNAL: c_int = 0;
/// The training check is passed on, as T.38 §8.2 demands for UDP.
const TRANSFERRED_TCF: c_int = 2;

pub(crate) type State = *mut c_void;
type PacketHandler = unsafe extern "C" fn(State, *mut c_void, *const u8, c_int, c_int) -> c_int;
type FrameHandler = unsafe extern "C" fn(State, *mut c_void, c_int, *const u8, c_int);
type Setter = unsafe extern "C" fn(State, c_int);

/// The functions of the library, by the names in its headers.
struct Functions {
    init: unsafe extern "C" fn(State, PacketHandler, *mut c_void) -> State,
    free: unsafe extern "C" fn(State) -> c_int,
    rx: unsafe extern "C" fn(State, *mut i16, c_int) -> c_int,
    rx_fillin: unsafe extern "C" fn(State, c_int) -> c_int,
    tx: unsafe extern "C" fn(State, *mut i16, c_int) -> c_int,
    core: unsafe extern "C" fn(State) -> State,
    rx_ifp_packet: unsafe extern "C" fn(State, *const u8, c_int, u16) -> c_int,
    send_indicator: unsafe extern "C" fn(State, c_int) -> c_int,
    set_frame_handler: unsafe extern "C" fn(State, FrameHandler, *mut c_void),
    set_transmit_on_idle: Setter,
    set_ecm_capability: Setter,
    set_supported_modems: Setter,
    set_t38_version: Setter,
    set_data_rate_management_method: Setter,
}

static FUNCTIONS: LazyLock<Option<Functions>> = LazyLock::new(|| {
    // SAFETY: each type is that of the function's declaration in spandsp 0.0.6.
    unsafe {
        Some(Functions {
            init: function(c"t38_gateway_init")?,
            free: function(c"t38_gateway_free")?,
            rx: function(c"t38_gateway_rx")?,
            rx_fillin: function(c"t38_gateway_rx_fillin")?,
            tx: function(c"t38_gateway_tx")?,
            core: function(c"t38_gateway_get_t38_core_state")?,
            rx_ifp_packet: function(c"t38_core_rx_ifp_packet")?,
            send_indicator: function(c"t38_core_send_indicator")?,
            set_frame_handler: function(c"t38_gateway_set_real_time_frame_handler")?,
            set_transmit_on_idle: function(c"t38_gateway_set_transmit_on_idle")?,
            set_ecm_capability: function(c"t38_gateway_set_ecm_capability")?,
            set_supported_modems: function(c"t38_gateway_set_supported_modems")?,
            set_t38_version: function(c"t38_set_t38_version")?,
            set_data_rate_management_method: function(c"t38_set_data_rate_management_method")?,
        })
    }
});

/// Whether this machine has spandsp. The first call loads it.
pub fn is_installed() -> bool {
    FUNCTIONS.is_some()
}

/// A function of the library, or of one that it uses.
///
/// # Safety
/// `F` must be the type of a pointer to that function.
pub(crate) unsafe fn function<F: Copy>(name: &CStr) -> Option<F> {
    // SAFETY: the caller vouches for the type.
    unsafe { media_dsp::library_function(LIBRARY, name) }
}

/// A length for the library. One that does not fit becomes 0, so it never overruns a buffer.
pub(crate) fn length(len: usize) -> c_int {
    c_int::try_from(len).unwrap_or(0)
}

/// An IFP packet that the modems have produced.
pub(crate) struct Packet {
    pub(crate) bytes: Vec<u8>,
    /// The number of times to send the packet. The last packet of a signal has no successor to
    /// carry it as redundancy.
    pub(crate) times: usize,
}

type Packets = RefCell<Vec<Packet>>;
type Frames = RefCell<Vec<Vec<u8>>>;

/// The modems of one call, which turn samples into IFP packets and back.
pub(crate) struct Modems {
    functions: &'static Functions,
    state: NonNull<c_void>,
    /// The library has pointers to these.
    packets: Rc<Packets>,
    frames: Rc<Frames>,
}

unsafe extern "C" fn collect(
    _core: State,
    packets: *mut c_void,
    bytes: *const u8,
    len: c_int,
    times: c_int,
) -> c_int {
    let len = usize::try_from(len).unwrap_or(0);
    // SAFETY: the library passes `len` readable bytes.
    let bytes = unsafe { std::slice::from_raw_parts(bytes, len) }.to_vec();
    // SAFETY: this is the pointer that `Modems::new` gave, and its target outlives the state.
    let packets = unsafe { &*packets.cast::<Packets>() };
    let times = usize::try_from(times.clamp(1, 3)).unwrap_or(1);
    packets.borrow_mut().push(Packet { bytes, times });
    0
}

unsafe extern "C" fn collect_frame(
    _gateway: State,
    frames: *mut c_void,
    _direction: c_int,
    bytes: *const u8,
    len: c_int,
) {
    let len = usize::try_from(len).unwrap_or(0);
    // SAFETY: the library passes `len` readable bytes.
    let frame = unsafe { std::slice::from_raw_parts(bytes, len) }.to_vec();
    // SAFETY: this is the pointer that `Modems::new` gave, and its target outlives the state.
    unsafe { &*frames.cast::<Frames>() }.borrow_mut().push(frame);
}

impl Modems {
    /// `None` without the library or memory.
    pub(crate) fn new(max_bit_rate: u16) -> Option<Modems> {
        let functions = FUNCTIONS.as_ref()?;
        let packets = Rc::new(Packets::default());
        let frames = Rc::new(Frames::default());
        // Not V.17 (14,400 bit/s): with the faintest noise, the library misses some of its pages.
        let modems = if max_bit_rate >= 9_600 { V27TER | V29 } else { V27TER };
        // SAFETY: with a null pointer the library allocates the state, which the others then get.
        let state = unsafe {
            let user_data = Rc::as_ptr(&packets).cast_mut().cast();
            let state = NonNull::new((functions.init)(ptr::null_mut(), collect, user_data))?;
            let user_data = Rc::as_ptr(&frames).cast_mut().cast();
            (functions.set_frame_handler)(state.as_ptr(), collect_frame, user_data);
            (functions.set_transmit_on_idle)(state.as_ptr(), 1);
            (functions.set_ecm_capability)(state.as_ptr(), 1);
            (functions.set_supported_modems)(state.as_ptr(), modems);
            let core = (functions.core)(state.as_ptr());
            (functions.set_t38_version)(core, 0);
            (functions.set_data_rate_management_method)(core, TRANSFERRED_TCF);
            state
        };
        Some(Modems { functions, state, packets, frames })
    }

    /// Takes received samples, which it may change.
    pub(crate) fn hear(&mut self, samples: &mut [i16]) {
        // SAFETY: the state is alive, and the length is that of the slice.
        unsafe {
            (self.functions.rx)(self.state.as_ptr(), samples.as_mut_ptr(), length(samples.len()))
        };
    }

    /// Makes the modems forget the signal that they hear, and the packets that it has caused.
    pub(crate) fn listen_again(&mut self) {
        // The loss of the carrier restarts the receivers.
        self.hear(&mut [0; 160]);
        // The library does not repeat the last indicator, so it must not remember this one.
        // SAFETY: the state is alive.
        unsafe {
            (self.functions.send_indicator)((self.functions.core)(self.state.as_ptr()), NO_SIGNAL)
        };
        self.packets.take();
    }

    /// Keeps the modems in step across samples that were lost.
    pub(crate) fn skip(&mut self, samples: usize) {
        // SAFETY: the state is alive.
        unsafe { (self.functions.rx_fillin)(self.state.as_ptr(), length(samples)) };
    }

    /// Writes the next samples to send.
    pub(crate) fn speak(&mut self, samples: &mut [i16]) {
        // SAFETY: the state is alive, and the length is that of the slice.
        unsafe {
            (self.functions.tx)(self.state.as_ptr(), samples.as_mut_ptr(), length(samples.len()))
        };
    }

    /// Takes a received packet. The library ignores one that it cannot read.
    pub(crate) fn receive(&mut self, number: u16, packet: &[u8]) {
        // SAFETY: the state is alive, and the length is that of the slice.
        unsafe {
            let core = (self.functions.core)(self.state.as_ptr());
            (self.functions.rx_ifp_packet)(core, packet.as_ptr(), length(packet.len()), number);
        }
    }

    /// The control messages (T.30) of both directions since the last call.
    pub(crate) fn frames(&mut self) -> Vec<Vec<u8>> {
        self.frames.take()
    }

    /// The packets since the last call.
    pub(crate) fn packets(&mut self) -> Vec<Packet> {
        self.packets.take()
    }
}

impl Drop for Modems {
    fn drop(&mut self) {
        // SAFETY: the state came from `t38_gateway_init` and is not used again.
        unsafe { (self.functions.free)(self.state.as_ptr()) };
    }
}
