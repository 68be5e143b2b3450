//! Sends the same generated packets through a relay with the bypass and through one without it, and
//! compares what leaves them and what they count.

use media_anchor::config::BypassMode;
use media_anchor::{Side, SideStats};
use media_crypto::Suite;
use media_crypto::srtp::{Receiver, Sender};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::bed::{AUDIO, Bed, V4, V6, key, protection, sealed};
use super::{A, B};
use crate::anchored::ID;
use crate::call::receive;

const BURSTS: usize = 60;

/// The datagrams of one peer.
type Burst = Vec<Vec<u8>>;

/// A relay whose side A is encrypted.
struct Path {
    bed: Bed,
    receiver: Receiver,
    /// The datagrams that each peer has sent, and those of them that the other peer has read.
    sent: [u64; 2],
    read: [u64; 2],
}

impl Path {
    fn new(ips: [&str; 4], suite: Suite, mode: BypassMode) -> Option<Path> {
        let mut bed = Bed::of("generated_packets_fare_alike", ips, mode, |_| {})?;
        bed.handle.protect(ID, 0, Side::A, &protection(suite)).expect("takes it");
        Some(Path { bed, receiver: Receiver::new(&key(suite, 1), 0), sent: [0; 2], read: [0; 2] })
    }

    /// Returns the counters of the sender's side, and the packets that the other peer gets. They are
    /// sorted, because one may overtake another while a clearance is renewed.
    fn relay(&mut self, from: usize, burst: &Burst) -> (SideStats, Burst) {
        for datagram in burst {
            self.bed.peers[from].send_to(datagram, self.bed.to[from]).expect("sends");
        }
        self.sent[from] += burst.len() as u64;
        let sent = self.sent[from];
        let side = |bed: &Bed| {
            let stream = bed.handle.stats(ID)[0];
            [stream.a, stream.b][from]
        };
        self.bed.until("each datagram is relayed or dropped", |bed| {
            let stats = side(bed);
            stats.packets + stats.dropped_total() == sent
        });
        let (mut packets, relayed) = (Burst::new(), side(&self.bed).packets);
        for _ in std::mem::replace(&mut self.read[from], relayed)..relayed {
            let (mut packet, source) = receive(&self.bed.peers[1 - from]);
            assert_eq!(source, self.bed.to[1 - from]);
            if from == B {
                let len = self.receiver.unprotect_rtp(&mut packet).expect("decrypts");
                packet.truncate(len);
                // The SSRC of an encrypted packet may be random.
                packet[8..12].fill(0);
            }
            packets.push(packet);
        }
        packets.sort();
        (side(&self.bed), packets)
    }
}

/// Packets of all three sizes of records, with losses, duplicates, swaps, damage and garbage.
fn burst(random: &mut StdRng, mut next: impl FnMut(usize) -> Vec<u8>) -> Burst {
    let mut burst = Burst::new();
    for _ in 0..random.random_range(1..12) {
        let is_audio = random.random_bool(0.7);
        let mut packet = next(if is_audio { AUDIO } else { random.random_range(20..1_400) });
        match random.random_range(0..16) {
            0 => continue,
            1 => burst.push(packet.clone()),
            2 => packet.truncate(random.random_range(0..12)),
            3 => packet[0] = 0,
            4 => packet[15] ^= 1,
            _ => {}
        }
        let at = burst.len().saturating_sub(usize::from(random.random_bool(0.1)));
        burst.insert(at, packet);
    }
    burst
}

#[test]
fn generated_packets_fare_alike_on_both_paths() {
    for (seed, ips, suite) in [(1, V4, Suite::AesCm128HmacSha1_80), (2, V6, Suite::AeadAes128Gcm)] {
        let Some(mut bypass) = Path::new(ips, suite, BypassMode::Auto) else { return };
        let Some(mut stack) = Path::new(ips, suite, BypassMode::Off) else { return };
        let (mut random, mut sender) = (StdRng::seed_from_u64(seed), Sender::new(&key(suite, 2)));
        let mut bypassed_bursts = 0;
        for nth in 0..100 * BURSTS {
            let before = bypass.bed.anchor.totals();
            for from in [A, B] {
                let next = |len| match (from, bypass.bed.packet(from, len)) {
                    (A, packet) => sealed(&mut sender, &packet),
                    (_, packet) => packet,
                };
                let burst = burst(&mut random, next);
                let [ours, theirs] = [&mut bypass, &mut stack].map(|path| {
                    let (stats, packets) = path.relay(from, &burst);
                    (stats.packets, stats.bytes, stats.dropped, stats.latched, packets)
                });
                assert_eq!(ours, theirs, "seed {seed}, burst {nth} from {from}");
            }
            let after = bypass.bed.anchor.totals();
            if after.bypassed_in > before.bypassed_in && after.bypassed_out > before.bypassed_out {
                bypassed_bursts += 1;
            }
            if bypassed_bursts == BURSTS {
                break;
            }
        }
        assert_eq!(bypassed_bursts, BURSTS);
        let totals = stack.bed.anchor.totals();
        assert_eq!((totals.bypassed_in, totals.bypassed_out), (0, 0));
    }
}
