//! libFuzzer target over `sbc_snmp::fuzz::fuzz_agentx`; the properties live there.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| sbc_snmp::fuzz::fuzz_agentx(data));
