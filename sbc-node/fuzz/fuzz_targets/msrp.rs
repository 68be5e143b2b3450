//! libFuzzer target over `sbc_msrp::fuzz::fuzz_msrp`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_msrp::fuzz::fuzz_msrp(data));
