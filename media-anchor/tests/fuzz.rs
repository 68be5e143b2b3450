//! Runs the fuzz target of this crate on stable Rust. `sbc-node/fuzz` runs it with libFuzzer.

use media_anchor::fuzz::fuzz_ports;
use proptest::prelude::*;

/// A nominating check, the beginning of a ClientHello, an RTP packet and a report on both sides,
/// and packets of every payload type that is processed.
fn seeds() -> Vec<Vec<u8>> {
    let check = vec![4, 0, 0, 0, 1, 4, 0, 0, 0, 9];
    let mut hello =
        vec![0, 22, 254, 253, 0, 0, 0, 0, 0, 0, 0, 0, 0, 60, 1, 0, 0, 48, 0, 0, 0, 0, 0, 0];
    hello.resize(74, 1);
    let packet = |how| [&[how, 0x80, 8, 0, 1, 0, 0, 0, 160, 0, 0, 0, 7][..], &[0xd5; 40]].concat();
    let report = |how| [&[how, 0x80, 200, 0, 6, 0, 0, 0, 7][..], &[0; 30]].concat();
    let datagrams =
        [check, hello, packet(0), packet(1), report(0), report(1), report(2), report(3)];
    let sized =
        |data: &Vec<u8>| [&[0, u8::try_from(data.len()).expect("short")], &data[..]].concat();
    let mut seeds: Vec<Vec<u8>> = datagrams.iter().map(sized).collect();
    for (sequence, payload_type) in (2..).zip([0, 9, 13, 18, 101, 111]) {
        let header = [sequence % 2, 0x80, payload_type, 0, sequence, 0, 0, sequence, 0, 0, 0, 0, 7];
        let payload = if payload_type == 101 { &[5, 10, 0, 160][..] } else { &[8; 20] };
        seeds.push(sized(&[&header, payload].concat()));
    }
    seeds.push(seeds.concat());
    seeds
}

#[test]
fn seeds_keep_the_properties() {
    seeds().iter().for_each(|seed| fuzz_ports(seed));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(500) })]

    #[test]
    fn damaged_seeds_keep_the_properties(
        seeds in prop::collection::vec(prop::sample::select(seeds()), 1..5),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..8),
        processing: [u8; 2],
    ) {
        let mut data = seeds.concat();
        for (at, with) in damage {
            let at = at.index(data.len());
            data[at] ^= with;
        }
        data.extend(processing);
        fuzz_ports(&data);
    }
}
