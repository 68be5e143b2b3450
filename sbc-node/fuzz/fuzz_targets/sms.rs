//! libFuzzer target over `sbc_sms::fuzz::fuzz_sms`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_sms::fuzz::fuzz_sms(data));
