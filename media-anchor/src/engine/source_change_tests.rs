//! Tests of endpoints whose source changes or sends no media, and of the third parties that imitate them.

use media_crypto::Suite;
use media_types::{Latch, Remote};
use proptest::prelude::*;

use super::secure_tests::{Phone, keys, nat, rtp, sdes};
use super::tests::{Bench, endpoint};
use super::*;

const STUN: [u8; 8] = [0, 1, 0, 0, 0x21, 0x12, 0xa4, 0x42];

fn stranger() -> SocketAddr {
    ([203, 0, 113, 66], 6_666).into()
}

impl Bench {
    /// The address to which the audio of side B goes.
    fn destination(&mut self) -> Option<SocketAddr> {
        match self.packet_from(Side::B, endpoint(Side::B)) {
            Verdict::Relay { to, .. } => Some(to),
            Verdict::Answer { .. } | Verdict::Consumed | Verdict::Drop(_) => None,
        }
    }

    fn is_relayed(&mut self, src: SocketAddr, data: &[u8]) -> bool {
        matches!(self.raw(Side::A, Component::Rtp, src, data), Verdict::Relay { .. })
    }

    /// A call whose side A has the given latching, and whose side B needs none.
    fn with_latch(latch: Latch) -> Bench {
        let mut bench = Bench::call(Latch::Off);
        bench.signal(Side::A, &super::tests::remote(endpoint(Side::A), latch));
        bench
    }
}

#[test]
fn only_a_proved_host_latches_a_stream_by_keepalives() {
    let mut bench = Bench::with_latch(Latch::Force);
    bench.command(Command::ProveHosts {
        id: bench.id(),
        side: Side::A,
        hosts: [Some(nat().ip()), None],
    });
    bench.command(Command::ProveHosts {
        id: bench.id(),
        side: Side::B,
        hosts: [Some(stranger().ip()), None],
    });
    for keepalive in [&STUN[..], &[], &crate::rtp::empty_report(7)] {
        assert!(!bench.is_relayed(stranger(), keepalive));
    }
    assert_eq!(bench.destination(), None);
    assert!(!bench.is_relayed(nat(), &STUN));
    assert_eq!(bench.destination(), Some(nat()));
    assert_eq!(bench.cell.stats().a.latched, Some(nat()), "for the next node");

    // Another fork answers the call.
    bench.command(Command::ProveHosts { id: bench.id(), side: Side::A, hosts: [None; 2] });
    assert!(!bench.is_relayed(nat(), &STUN));
    assert_eq!(bench.destination(), None);
}

#[test]
fn a_device_that_only_receives_is_followed_after_its_offer_and_nobody_else_is() {
    let port = |port| SocketAddr::new(nat().ip(), port);
    let talk = |bench: &mut Bench, src| {
        for sequence in 0..30 {
            bench.now += Duration::from_millis(20);
            bench.is_relayed(src, &rtp(sequence));
        }
    };
    for (latch, has_sent) in [(Latch::Force, false), (Latch::Auto, false), (Latch::Force, true)] {
        let mut bench = Bench::with_latch(latch);
        let id = bench.id();
        bench.command(Command::ProveHosts { id, side: Side::A, hosts: [Some(nat().ip()), None] });
        let remote = Remote { sends: false, ..super::tests::remote(endpoint(Side::A), latch) };
        let offer = || Command::Remote {
            id,
            stream: 0,
            side: Side::A,
            remote,
            linked: false,
            relearn: false,
        };
        if has_sent {
            talk(&mut bench, port(1_000));
        }
        bench.command(offer());
        bench.is_relayed(port(1_000), &STUN);
        for (old, new) in [(port(1_000), port(2_000)), (port(2_000), port(3_000))] {
            // A phone on hold is not replaced by a neighbour behind the same NAT.
            let (old, expected) = if has_sent { (port(1_000), port(1_000)) } else { (old, new) };
            bench.is_relayed(new, &STUN);
            assert_eq!(bench.destination(), Some(old), "no offer has come");
            bench.command(offer());
            bench.is_relayed(stranger(), &STUN);
            talk(&mut bench, stranger());
            assert_eq!(bench.destination(), Some(old), "{latch:?} {has_sent}");
            bench.is_relayed(new, &STUN);
            assert_eq!(bench.destination(), Some(expected), "{latch:?} {has_sent}");
        }
    }
}

#[test]
fn userspace_relays_all_datagrams_of_the_endpoint_as_the_kernel_does() {
    let zrtp = [&[0x10, 0, 0, 1][..], b"ZRTP", &[0; 20]].concat();
    let mut bench = Bench::with_latch(Latch::Auto);
    assert!(bench.is_relayed(endpoint(Side::A), &zrtp), "the handshake may come first");
    assert!(!bench.is_relayed(endpoint(Side::A), &STUN), "the kernel has no flow yet");
    bench.talk();
    for data in [&zrtp[..], &STUN] {
        assert!(bench.is_relayed(endpoint(Side::A), data));
        assert!(!bench.is_relayed(stranger(), data));
    }
    bench.protect(Side::B, sdes(&keys(Suite::ALL[0], 1, 2)));
    assert!(!bench.is_relayed(endpoint(Side::A), &zrtp), "nothing passes without encryption");
}

#[test]
fn a_recording_of_an_earlier_source_does_not_move_an_encrypted_stream() {
    let keys = keys(Suite::ALL[0], 1, 2);
    let mut phone = Phone::new(&keys);
    let mut bench = Bench::with_latch(Latch::Auto);
    bench.protect(Side::A, sdes(&keys));
    assert!(bench.is_relayed(endpoint(Side::A), &phone.seal(&rtp(1))));
    for sequence in 1..20 {
        let mut earlier = rtp(sequence);
        earlier[11] = 99;
        assert!(!bench.is_relayed(stranger(), &phone.seal(&earlier)));
    }
    // After an offer, the numbers of the present source may begin again.
    let recording: Vec<_> = (2..2_000).map(|sequence| phone.seal(&rtp(sequence))).collect();
    assert!(bench.is_relayed(endpoint(Side::A), &phone.seal(&rtp(2_000))));
    bench.protect(Side::A, sdes(&keys));
    assert!(!recording.iter().any(|packet| bench.is_relayed(stranger(), packet)));
    assert_eq!(bench.destination(), Some(endpoint(Side::A)));
}

proptest! {
    /// The phone's NAT changes its port or host now and then. A third party replays and forges packets.
    #[test]
    fn an_encrypted_stream_follows_its_newest_packet_and_nobody_else(
        latch in prop::sample::select(vec![Latch::Auto, Latch::Force]),
        suite in prop::sample::select(Suite::ALL.to_vec()),
        first in prop_oneof![0..100u16, 65_500..=65_535u16],
        steps in prop::collection::vec((0..6u8, any::<prop::sample::Index>()), 1..60),
    ) {
        let keys = keys(suite, 1, 2);
        let mut phone = Phone::new(&keys);
        let mut bench = Bench::with_latch(latch);
        bench.protect(Side::A, sdes(&keys));
        let mut source = endpoint(Side::A);
        let mut sent = vec![phone.seal(&rtp(first))];
        prop_assert!(bench.is_relayed(source, &sent[0]));
        for (count, (step, choice)) in (1..).zip(steps) {
            let packet = phone.seal(&rtp(first.wrapping_add(count)));
            match step {
                0 => source.set_port(10_000 + count),
                1 => source = SocketAddr::new(nat().ip(), 20_000 + count),
                2 => prop_assert!(!bench.is_relayed(stranger(), choice.get::<Vec<u8>>(&sent))),
                3 => {
                    let mut forged = packet.clone();
                    forged[12] ^= 1;
                    prop_assert!(!bench.is_relayed(stranger(), &forged));
                }
                _ => {}
            }
            prop_assert!(bench.is_relayed(source, &packet));
            prop_assert_eq!(bench.destination(), Some(source));
            sent.push(packet);
        }
    }

    /// The phone ignores early media, whose numbers begin anywhere and jump.
    #[test]
    fn rfc3711_3_3_1_a_phone_that_listens_late_can_decrypt(
        first in prop_oneof![any::<u16>(), 65_400..=65_535u16],
        steps in prop::collection::vec(prop_oneof![9 => 1..3u16, 1 => 3_001..32_000u16], 1..300),
    ) {
        let keys = keys(Suite::ALL[0], 1, 2);
        let mut bench = Bench::with_latch(Latch::Off);
        bench.protect(Side::A, sdes(&keys));
        let mut sequence = first;
        bench.speak(Side::B, &rtp(sequence));
        for step in steps {
            sequence = sequence.wrapping_add(step);
            let sent = bench.speak(Side::B, &rtp(sequence));
            prop_assert_eq!(&Phone::new(&keys).open(sent)[4..], &rtp(0)[4..]);
        }
    }
}
