//! libFuzzer target over `sbc_xcap::fuzz::fuzz_xcap`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_xcap::fuzz::fuzz_xcap(data));
