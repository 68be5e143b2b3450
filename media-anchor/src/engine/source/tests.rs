//! A source under any sequence of packets, and RTCP of any form.

use std::collections::HashSet;

use proptest::collection::vec;
use proptest::prelude::*;

use super::rtcp::Relayed;
use super::*;

fn header(ssrc: u32, sequence: u16) -> Header {
    Header { sequence, timestamp: u32::from(sequence) * 160, ssrc, ..Header::default() }
}

/// A source that sends the packets of SSRC 2 as SSRC 1, with numbers that are 100 lower.
fn renumbered(now: Instant) -> Source {
    let mut source = Source::default();
    source.relay(now, header(1, 9), false);
    source.claim();
    source.relay(now, header(2, 110), false);
    source
}

#[test]
fn rfc4585_6_2_1_a_nack_names_the_packets_of_the_other_side() {
    let nack = |ssrc, lost| [0x81, 205, 0, 3, 0, 0, 0, 7, 0, 0, 0, ssrc, 0, lost, 0, 5];
    let mut packet = [nack(1, 10), nack(3, 10)].concat();
    renumbered(Instant::now()).restore_reports(&mut packet, None);
    assert_eq!(packet, [nack(2, 110), nack(3, 10)].concat());
}

#[test]
fn rfc3550_a_1_an_input_that_begins_again_under_its_ssrc_is_spliced_in() {
    let now = Instant::now();
    let mut source = renumbered(now);
    let jumped = Header { timestamp: 9_000_000, ..header(2, 40_001) };
    for (received, sequence) in [(header(2, 40_000), 11), (jumped, 12)] {
        let sent = source.relay(now, received, false);
        assert_eq!(sent, Some(Header { marker: true, ..header(1, sequence) }));
    }
}

proptest! {
    /// Whatever is written, skipped, lost or late: two packets never leave under one number.
    #[test]
    fn no_number_is_used_twice(first: u16, steps in vec((0..5u8, 0..6u16), 0..80)) {
        let now = Instant::now();
        let mut source = Source::default();
        source.claim();
        let (mut received, mut sent) = (HashSet::new(), HashSet::new());
        for (nth, (step, early)) in (0..).zip(steps) {
            let packet = header((step == 4).into(), first.wrapping_add(nth).wrapping_add(early));
            let header = match step {
                0 => Some(source.write(now, Header::default(), 160, 160)),
                _ if !received.insert(packet.sequence) => None,
                1 => {
                    source.skip(now, packet);
                    None
                }
                _ => source.relay(now, packet, false),
            };
            prop_assert!(header.is_none_or(|header| sent.insert(header.sequence)));
            prop_assert!(header.is_none_or(|header| Some(header.ssrc) == source.ssrc()));
        }
    }

    #[test]
    fn rtcp_of_any_form_is_changed_within_its_bounds(
        parts in vec((any::<u8>(), 199..209u8, 0..9u8, vec(0..3u8, 0..40)), 0..4),
    ) {
        let parts = parts.into_iter().map(|(first, kind, words, rest)| {
            [vec![first, kind, 0, words], rest].concat()
        });
        let mut packet = Vec::from_iter(parts.flatten());
        let now = Instant::now();
        let source = renumbered(now);
        source.restore_reports(&mut packet, None);
        let len = source.describe(now, &mut packet, Relayed { packets: 1, bytes: 160 });
        prop_assert!(len <= packet.len());
    }
}
