//! libFuzzer target over `sbc_bots::fuzz::fuzz_input`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_bots::fuzz::fuzz_input(data));
