//! libFuzzer target over `sbc_amqp::fuzz::fuzz_broker`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_amqp::fuzz::fuzz_broker(data));
