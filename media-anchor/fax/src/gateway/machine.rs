//! A fax machine for tests: spandsp's terminal for audio, and the TIFF files of its pages.

use std::ffi::{CString, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;

use crate::spandsp::{State, function, length};

/// A row has 1728 dots.
const ROW_BYTES: usize = 216;
const ROWS: u32 = 200;

pub(super) type Page = Vec<[u8; ROW_BYTES]>;

/// Calls a function of spandsp or libtiff, given with the types of its declaration.
macro_rules! call {
    ($name:literal($($value:expr => $type:ty),*) $(-> $result:ty)?) => {{
        type Function = unsafe extern "C" fn($($type),*) $(-> $result)?;
        // SAFETY: each use has the types of the header, live states, and buffers of the right size.
        unsafe { function::<Function>($name).expect("the package libspandsp2")($($value),*) }
    }};
}

fn c_path(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).unwrap()
}

pub(super) struct Machine {
    fax: State,
    t30: State,
}

impl Machine {
    /// A machine that calls and sends the file, or answers and receives into it.
    pub(super) fn new(sends: bool, file: &Path, corrects_errors: bool) -> Machine {
        let fax = call!(c"fax_init"(ptr::null_mut() => State, sends.into() => c_int) -> State);
        let t30 = call!(c"fax_get_t30_state"(fax => State) -> State);
        call!(c"fax_set_transmit_on_idle"(fax => State, 1 => c_int));
        call!(c"t30_set_ecm_capability"(t30 => State, corrects_errors.into() => c_int) -> c_int);
        let file = c_path(file);
        let name = file.as_ptr();
        if sends {
            call!(c"t30_set_tx_file"(t30 => State, name => *const c_char, -1 => c_int, -1 => c_int));
        } else {
            call!(c"t30_set_rx_file"(t30 => State, name => *const c_char, -1 => c_int));
        }
        Machine { fax, t30 }
    }

    pub(super) fn is_in_call(&self) -> bool {
        call!(c"t30_call_active"(self.t30 => State) -> c_int) != 0
    }

    pub(super) fn speak(&mut self, samples: &mut [i16]) {
        let (at, len) = (samples.as_mut_ptr(), length(samples.len()));
        call!(c"fax_tx"(self.fax => State, at => *mut i16, len => c_int) -> c_int);
    }

    pub(super) fn hear(&mut self, samples: &mut [i16]) {
        let (at, len) = (samples.as_mut_ptr(), length(samples.len()));
        call!(c"fax_rx"(self.fax => State, at => *mut i16, len => c_int) -> c_int);
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        call!(c"fax_free"(self.fax => State) -> c_int);
    }
}

/// A page with lines of marks that no other page has.
pub(super) fn page(number: u32) -> Page {
    let row = |y: u32| {
        std::array::from_fn(|x| {
            let place = (number * ROWS + y) * 216 + u32::try_from(x).unwrap();
            let [mark, chance, ..] = place.wrapping_mul(0x9e37_79b1).to_be_bytes();
            if y % 20 < 6 && chance < 50 { mark } else { 0 }
        })
    };
    (0..ROWS).map(row).collect()
}

/// An uncompressed TIFF file at the standard resolution of fax.
pub(super) fn tiff(pages: &[Page]) -> Vec<u8> {
    const SHORT: u16 = 3;
    const LONG: u16 = 4;
    const RATIONAL: u16 = 5;
    let end = |file: &Vec<u8>| u32::try_from(file.len()).unwrap();
    let mut file = b"II*\0\0\0\0\0".to_vec();
    // The resolutions, at the offsets 8 and 16.
    file.extend([204_u32, 1, 98, 1].iter().flat_map(|number| number.to_le_bytes()));
    let mut link_at = 4;
    for page in pages {
        let dots_at = end(&file);
        file.extend(page.as_flattened());
        let directory_at = end(&file);
        file[link_at..link_at + 4].copy_from_slice(&directory_at.to_le_bytes());
        // Width, length, bits, compression, white is 0, the strip, the resolutions in inches.
        let fields: [(u16, u16, u32); 11] = [
            (256, LONG, 1_728),
            (257, LONG, ROWS),
            (258, SHORT, 1),
            (259, SHORT, 1),
            (262, SHORT, 0),
            (273, LONG, dots_at),
            (278, LONG, ROWS),
            (279, LONG, directory_at - dots_at),
            (282, RATIONAL, 8),
            (283, RATIONAL, 16),
            (296, SHORT, 2),
        ];
        file.extend(11_u16.to_le_bytes());
        for (tag, kind, value) in fields {
            file.extend([tag.to_le_bytes(), kind.to_le_bytes()].concat());
            file.extend([1_u32.to_le_bytes(), value.to_le_bytes()].concat());
        }
        link_at = file.len();
        file.extend([0; 4]);
    }
    file
}

/// The pages in a file that a machine has received.
pub(super) fn pages_in(file: &Path) -> Vec<Page> {
    let file = c_path(file);
    let (name, mode) = (file.as_ptr(), c"r".as_ptr());
    let tiff = call!(c"TIFFOpen"(name => *const c_char, mode => *const c_char) -> State);
    assert!(!tiff.is_null(), "nothing was received");
    let row = |y: u32| {
        let mut row = [0; ROW_BYTES];
        let at = row.as_mut_ptr().cast();
        call!(c"TIFFReadScanline"(tiff => State, at => *mut c_void, y => u32, 0 => u16) -> c_int);
        row
    };
    let mut pages = Vec::new();
    loop {
        assert_eq!(call!(c"TIFFScanlineSize"(tiff => State) -> isize).unsigned_abs(), ROW_BYTES);
        pages.push((0..ROWS).map(row).collect());
        if call!(c"TIFFReadDirectory"(tiff => State) -> c_int) == 0 {
            call!(c"TIFFClose"(tiff => State));
            return pages;
        }
    }
}
