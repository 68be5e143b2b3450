//! libFuzzer target over `media_anchor::fuzz::fuzz_rules`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| media_anchor::fuzz::fuzz_rules(data));
