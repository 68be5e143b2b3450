//! libFuzzer target over `sbc_diameter::fuzz::fuzz_message`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_diameter::fuzz::fuzz_message(data));
