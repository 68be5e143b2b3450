//! libFuzzer target over `sbc_xmpp::fuzz::fuzz_xmpp`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_xmpp::fuzz::fuzz_xmpp(data));
