//! The fuzz target for the decoders of rules, and for the trace through whatever they decode.

use super::super::netlink::Attrs;
use super::expressions::Names;
use super::legacy_table::{IPV4, IPV6, Table};
use super::nftables::elements;
use super::packet::Packet;
use super::ruleset::{BaseChain, Chain, Family, Hook, Ruleset};
use super::set::{Keys, Set};
use super::trace::Age;

/// Reads `data` as a rule of nftables, as the elements of its sets, and as a table of iptables-legacy.
///
/// # Panics
/// If a trace names a chain that does not exist.
pub fn fuzz_rules(data: &[u8]) {
    let mut names = Names::default();
    names.chains.insert(b"c\0".to_vec(), 0);
    let rules = vec![names.rule(Attrs::new(data))];
    let sets = [Keys::Exact, Keys::Intervals, Keys::ConcatenatedIntervals(vec![4, 4])];
    let sets = sets.map(|keys| Set::new(8, keys, elements(Attrs::new(data), &names).collect()));
    let base_chains = [Hook::Input, Hook::Output].map(|hook| BaseChain {
        chain: 0,
        hook,
        priority: 0,
        family: Family::Both,
        devices: Vec::new(),
        is_nat: false,
        accepts: true,
    });
    let mut ruleset = Ruleset {
        chains: vec![Chain { title: String::new(), rules }],
        base_chains: base_chains.into(),
        sets: sets.into(),
        ..Ruleset::default()
    };
    for layout in [IPV4, IPV6] {
        layout
            .decode(&Table { name: "filter", hooks: vec![(1, 0, 0)], entries: data }, &mut ruleset);
    }
    for (is_outbound, local) in [(false, [192, 0, 2, 1].into()), (true, [0xfd; 16].into())] {
        let packet = Packet {
            is_outbound,
            local,
            local_ports: 20_000..=29_999,
            peer: None,
            device: None,
            dscp: None,
        };
        let effects = ruleset.trace(&packet, Age::New);
        let chains =
            [effects.drops, effects.inspects, effects.marks, effects.rewrites, effects.translates];
        assert!(chains.into_iter().flatten().all(|chain| chain < ruleset.chains.len()));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::super::netlink::MsgBuf;
    use super::*;

    const EXPRESSIONS: [&str; 14] = [
        "payload",
        "meta",
        "ct",
        "cmp",
        "range",
        "bitwise",
        "byteorder",
        "lookup",
        "immediate",
        "fib",
        "exthdr",
        "objref",
        "match",
        "target",
    ];
    const EXTENSIONS: [&str; 9] =
        ["udp", "multiport", "conntrack", "mark", "addrtype", "iprange", "MARK", "CT", ""];

    fn bytes(len_max: usize) -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop_oneof![0..4u8, any::<u8>()], 0..len_max)
    }

    /// An attribute with a small number, a nested value, a name, or raw bytes.
    fn attribute() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            6 => (0..24u32).prop_map(|number| number.to_be_bytes().to_vec()),
            1 => any::<[u8; 4]>().prop_map(Vec::from),
            2 => bytes(20).prop_map(|value| encoded(|buf| buf.attr(1, &value))),
            1 => prop::sample::select(&EXTENSIONS[..]).prop_map(Vec::from),
            1 => bytes(160),
        ]
    }

    fn encoded(write: impl FnOnce(&mut MsgBuf)) -> Vec<u8> {
        let mut buf = MsgBuf::new();
        write(&mut buf);
        buf.bytes().to_vec()
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_rule_of_nftables_is_decoded_and_traced(
            rule in prop::collection::vec(
                (prop::sample::select(&EXPRESSIONS[..]), prop::collection::vec(attribute(), 2..6)),
                1..12,
            ),
        ) {
            fuzz_rules(&encoded(|buf| {
                for (name, attributes) in &rule {
                    let element = buf.nest(1);
                    buf.attr_str(1, name);
                    let data = buf.nest(2);
                    (1..).zip(attributes).for_each(|(kind, value)| buf.attr(kind, value));
                    buf.end(data);
                    buf.end(element);
                }
            }));
        }

        #[test]
        fn any_entry_of_legacy_iptables_is_decoded_and_traced(
            mut entry in bytes(112),
            extensions in prop::collection::vec(
                (prop::sample::select(&EXTENSIONS[..]), 0..4u8, bytes(160)),
                1..4,
            ),
        ) {
            let length = |len: usize| u16::try_from(len).unwrap().to_ne_bytes();
            entry.resize(112, 0);
            entry[80..82].copy_from_slice(&length(17));
            for (name, revision, data) in extensions {
                let start = length(entry.len());
                entry[88..90].copy_from_slice(&start);
                let mut header = [&length(32 + data.len()), name.as_bytes()].concat();
                header.resize(31, 0);
                entry.extend([header, vec![revision], data].concat());
            }
            let end = length(entry.len());
            entry[90..92].copy_from_slice(&end);
            fuzz_rules(&entry);
        }
    }
}
