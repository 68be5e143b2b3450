//! libFuzzer target over `sbc_cpl_script::fuzz::fuzz_cpl`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_cpl_script::fuzz::fuzz_cpl(data));
