//! Test vectors of the RFCs, and sender and receiver against each other.

use data_encoding::HEXLOWER_PERMISSIVE as HEX;
use proptest::prelude::*;

use super::cipher::Position;
use super::*;
use crate::{MasterKey, Suite};

fn key(suite: Suite) -> MasterKey {
    MasterKey::generate(suite, |bytes| (0..).zip(bytes).for_each(|(n, b)| *b = n))
}

fn pair(suite: Suite) -> (Sender, Receiver) {
    (Sender::new(&key(suite)), Receiver::new(&key(suite), 0))
}

fn rtp(ssrc: u32, sequence: u16, payload: &[u8]) -> Vec<u8> {
    let mut packet = vec![0x80, 8];
    packet.extend(sequence.to_be_bytes());
    packet.extend([0, 0, 0, 160]);
    packet.extend(ssrc.to_be_bytes());
    packet.extend(payload);
    packet
}

/// The sequence number of a packet index.
fn low(index: u32) -> u16 {
    u16::try_from(index % 65_536).unwrap()
}

fn protect(sender: &mut Sender, packet: &[u8]) -> Result<Vec<u8>, Error> {
    let mut buffer = packet.to_vec();
    buffer.resize(packet.len() + GROWTH_MAX, 0);
    let len = sender.protect_rtp(&mut buffer, packet.len())?;
    buffer.truncate(len);
    Ok(buffer)
}

fn unprotect(receiver: &mut Receiver, packet: &[u8]) -> Result<Vec<u8>, Error> {
    let mut buffer = packet.to_vec();
    let len = receiver.unprotect_rtp(&mut buffer)?;
    buffer.truncate(len);
    Ok(buffer)
}

/// The bytes were computed from the RFC's rules with OpenSSL's AES and Python's HMAC.
#[test]
fn rfc3711_4_2_tags_cover_the_rollover_counter_and_the_srtcp_index() {
    let srtp = "80080000000000a000000007843b4db57f13b7eabaeb4157047097";
    let srtcp = "80cb000200000007cef0c067800000004f06e27e7a18fcd3a7c4";
    for (suite, cut) in [(Suite::AesCm128HmacSha1_80, 0), (Suite::AesCm128HmacSha1_32, 6)] {
        let (mut sender, _) = pair(suite);
        protect(&mut sender, &rtp(7, 65_535, b"audio")).unwrap();
        let sealed = protect(&mut sender, &rtp(7, 0, b"audio")).unwrap();
        assert_eq!(HEX.encode(&sealed), srtp[..srtp.len() - 2 * cut]);
        let mut buffer = [&[0x80, 203, 0, 2, 0, 0, 0, 7, 3][..], b"bye", &[0; GROWTH_MAX]].concat();
        let len = sender.protect_rtcp(&mut buffer, 12).unwrap();
        assert_eq!(HEX.encode(&buffer[..len]), srtcp);
    }
}

#[test]
fn rfc3711_appendix_b2_key_stream() {
    let session = HEX.decode(b"2B7E151628AED2A6ABF7158809CF4F3C").unwrap();
    let salt = HEX.decode(b"F0F1F2F3F4F5F6F7F8F9FAFBFCFD").unwrap();
    let cm = cipher::CounterMode::with_session_keys(&session, &salt);
    let mut stream = [0; 48];
    cm.apply(Position { ssrc: 0, index: 0 }, &mut stream);
    assert_eq!(
        HEX.encode(&stream),
        "e03ead0935c95e80e166b16dd92b4eb4d23513162b02d0f72a43a2fe4a5f97ab41e95b3bb0a2e8dd477901e4fca894c0"
    );
}

#[test]
fn rfc7714_16_1_1_aead_aes_128_gcm() {
    let session = HEX.decode(b"000102030405060708090a0b0c0d0e0f").unwrap();
    let gcm = cipher::Gcm::with_session_keys(&session, b"Quid pro quo");
    let packet = "8040f17b8041f8d35501a0b247616c6c696120657374206f6d6e697320646976697361\
                  20696e207061727465732074726573";
    let mut packet = HEX.decode(packet.replace(' ', "").as_bytes()).unwrap();
    let (head, payload) = packet.split_at_mut(12);
    let at = Position { ssrc: 0x5501_a0b2, index: 0xf17b };
    let tag = gcm.seal(at, head, payload).unwrap();
    assert_eq!(
        HEX.encode(&[payload, &tag[..]].concat()),
        "f24de3a3fb34de6cacba861c9d7e4bcabe633bd50d294e6f42a5f47a51c7d19b36de3adf8833899d7f27beb16a9152cf765ee4390cce"
    );
}

#[test]
fn what_is_protected_comes_out_as_it_was() {
    for suite in Suite::ALL {
        let (mut sender, mut receiver) = pair(suite);
        let packet = rtp(7, 65_534, b"some speech");
        let sent = protect(&mut sender, &packet).unwrap();
        assert_eq!(sent.len(), packet.len() + suite.rtp_tag_len());
        assert_ne!(sent[12..23], packet[12..], "{suite:?} encrypts");
        assert_eq!(unprotect(&mut receiver, &sent).unwrap(), packet);
        assert_eq!(unprotect(&mut receiver, &sent), Err(Error::Repeated));
        for sequence in [65_535, 1, 0, 2] {
            let packet = rtp(7, sequence, b"after the rollover");
            let sent = protect(&mut sender, &packet).unwrap();
            assert_eq!(unprotect(&mut receiver, &sent).unwrap(), packet, "{suite:?} {sequence}");
        }
    }
}

#[test]
fn reports_are_encrypted_and_told_apart_by_their_index() {
    for suite in Suite::ALL {
        let (mut sender, mut receiver) = pair(suite);
        let report = [0x80, 201, 0, 1, 0, 0, 0, 7, 0x81, 202, 0, 2, 0, 0, 0, 7, 1, 2, b'a', b'b'];
        for _ in 0..3 {
            let mut buffer = report.to_vec();
            buffer.resize(report.len() + GROWTH_MAX, 0);
            let len = sender.protect_rtcp(&mut buffer, report.len()).unwrap();
            buffer.truncate(len);
            let mut again = buffer.clone();
            let len = receiver.unprotect_rtcp(&mut buffer).unwrap();
            assert_eq!(buffer[..len], report, "{suite:?}");
            assert_eq!(receiver.unprotect_rtcp(&mut again), Err(Error::Repeated));
        }
    }
}

#[test]
fn a_plain_source_that_restarts_gets_another_ssrc_and_no_index_twice() {
    let (mut sender, mut receiver) = pair(Suite::AeadAes128Gcm);
    for sequence in [10_000, 11_999] {
        protect(&mut sender, &rtp(7, sequence, b"x")).unwrap();
    }
    assert_eq!(protect(&mut sender, &rtp(7, 100, b"y")), Err(Error::Repeated));
    let sent = protect(&mut sender, &rtp(7, 101, b"z")).unwrap();
    let back = unprotect(&mut receiver, &sent).unwrap();
    assert_ne!(back[8..12], 7u32.to_be_bytes());
    assert_eq!(&back[12..], b"z");
}

#[test]
fn a_peer_may_restart_its_numbers_once_per_answer() {
    let (mut sender, mut receiver) = pair(Suite::AesCm128HmacSha1_80);
    let first = protect(&mut sender, &rtp(7, 5, b"x")).unwrap();
    for sequence in [6, 1_000, 1_999] {
        let sent = protect(&mut sender, &rtp(7, sequence, b"x")).unwrap();
        unprotect(&mut receiver, &sent).unwrap();
    }
    assert_eq!(unprotect(&mut receiver, &first), Err(Error::Repeated));
    receiver.allow_restart();
    assert!(unprotect(&mut receiver, &first).is_ok());
    assert_eq!(unprotect(&mut receiver, &first), Err(Error::Repeated));
}

/// Sends the packets with these indexes, without a gap that hides a rollover.
fn send(sender: &mut Sender, indexes: &[u32]) -> Vec<Vec<u8>> {
    let packet = |index: &u32| rtp(7, low(*index), b"x");
    indexes.iter().map(|index| protect(sender, &packet(index)).unwrap()).collect()
}

const ROLLED_OVER: [u32; 5] = [10_000, 33_000, 60_000, 90_000, 100_000];

#[test]
fn a_repeated_packet_after_an_answer_does_not_silence_the_source() {
    for suite in Suite::ALL {
        let (mut sender, mut receiver) = pair(suite);
        let sent = send(&mut sender, &ROLLED_OVER);
        sent.iter().for_each(|packet| drop(unprotect(&mut receiver, packet).unwrap()));
        receiver.allow_restart();
        assert_eq!(unprotect(&mut receiver, &sent[4]), Err(Error::Repeated), "a duplicate");
        for old in &sent[..3] {
            let _ = unprotect(&mut receiver, old);
        }
        for next in send(&mut sender, &[100_001, 100_002]) {
            assert!(unprotect(&mut receiver, &next).is_ok(), "{suite:?}");
        }
        // The peer restarts after all.
        for restarted in send(&mut Sender::new(&key(suite)), &[20_000, 20_001]) {
            assert!(unprotect(&mut receiver, &restarted).is_ok(), "{suite:?}");
        }
        // The next answer forgets neither numbering before one is settled.
        receiver.allow_restart();
        for next in send(&mut sender, &[100_003]) {
            assert!(unprotect(&mut receiver, &next).is_ok(), "{suite:?}");
        }
    }
}

#[test]
fn a_settled_source_does_not_restart() {
    let (mut sender, mut receiver) = pair(Suite::AeadAes128Gcm);
    let old = send(&mut sender, &[5, 6, 2_000]);
    unprotect(&mut receiver, &old[2]).unwrap();
    receiver.allow_restart();
    unprotect(&mut receiver, &old[0]).unwrap();
    for next in send(&mut sender, &(2_001..2_257).collect::<Vec<_>>()) {
        unprotect(&mut receiver, &next).unwrap();
    }
    assert_eq!(unprotect(&mut receiver, &old[1]), Err(Error::Repeated));
}

/// A receiver of another node after a takeover.
fn successor(suite: Suite) -> Receiver {
    Receiver::following(&key(suite), 0)
}

#[test]
fn another_node_finds_the_rollover_counter() {
    for suite in Suite::ALL {
        let (mut sender, _) = pair(suite);
        // A busy video source: 200 rollovers, some packets lost.
        let indexes: Vec<u32> = (0..200 << 16).step_by(30_000).collect();
        let sent = send(&mut sender, &indexes);
        let mut next = successor(suite);
        assert!(unprotect(&mut next, sent.last().unwrap()).is_ok(), "{suite:?}");
        assert_eq!(unprotect(&mut next, sent.last().unwrap()), Err(Error::Repeated));
        let last = *indexes.last().unwrap();
        for further in send(&mut sender, &[last + 1, last + 2]) {
            let mut wrong = further.clone();
            *wrong.last_mut().unwrap() ^= 1;
            assert_eq!(unprotect(&mut next, &wrong), Err(Error::NotAuthentic));
            assert!(unprotect(&mut next, &further).is_ok(), "{suite:?}");
        }
    }
}

#[test]
fn another_node_may_begin_at_a_rollover() {
    for suite in Suite::ALL {
        let (mut sender, _) = pair(suite);
        let before = [30_000, 60_000, 90_000, 120_000];
        let sent = send(&mut sender, &[&before[..], &[131_071, 131_072, 131_073]].concat());
        for order in [[4, 5, 6], [5, 4, 6], [6, 5, 4]] {
            let mut next = successor(suite);
            for at in order {
                assert!(unprotect(&mut next, &sent[at]).is_ok(), "{suite:?} {order:?}");
            }
        }
    }
}

#[test]
fn packets_repeated_after_a_takeover_do_not_silence_the_source() {
    for suite in Suite::ALL {
        let (mut sender, _) = pair(suite);
        let old: Vec<u32> = (0..1_000).chain([33_000, 60_000, 90_000, 120_000]).collect();
        let old = send(&mut sender, &old);
        // Sequence numbers near those of the old packets, before and after them.
        let steps =
            [131_572, 160_000, 190_000, 220_000, 236_608, 266_000, 296_000, 316_000, 322_143];
        let real = send(&mut sender, &steps);
        for at in [0, 4, 8] {
            let mut next = successor(suite);
            old.iter().for_each(|packet| drop(unprotect(&mut next, packet)));
            assert!(unprotect(&mut next, &real[at]).is_ok(), "{suite:?} {at}");
            assert!(old.iter().all(|packet| unprotect(&mut next, packet).is_err()));
        }
    }
}

#[test]
fn a_flood_after_a_takeover_costs_little_and_does_not_silence_the_source() {
    let suite = Suite::AesCm128HmacSha1_80;
    let (mut sender, _) = pair(suite);
    let sent = send(&mut sender, &[30_000, 60_000, 90_000, 120_000, 150_000]);
    let mut next = successor(suite);
    for sequence in 0..10_000 {
        let forged = rtp(7, sequence, &[0; 40]);
        assert_eq!(unprotect(&mut next, &forged), Err(Error::NotAuthentic));
    }
    assert!(unprotect(&mut next, &sent[4]).is_ok());
}

#[test]
fn rfc3711_3_3_1_a_new_key_keeps_the_rollover_counter_or_resets_it() {
    for suite in Suite::ALL {
        for indexes in [&ROLLED_OVER[..], &[34_465]] {
            let (mut sender, mut receiver) = pair(suite);
            for sent in send(&mut sender, &ROLLED_OVER) {
                unprotect(&mut receiver, &sent).unwrap();
            }
            let new = MasterKey::generate(suite, |bytes| bytes.fill(9));
            receiver.renew(&new, 0);
            let sent = send(&mut Sender::new(&new), indexes);
            assert!(unprotect(&mut receiver, sent.last().unwrap()).is_ok(), "{suite:?}");
        }
    }
}

#[test]
fn another_sender_to_the_same_peer_uses_other_ssrcs() {
    for suite in Suite::ALL {
        let (mut sender, mut receiver) = pair(suite);
        let packet = rtp(7, 5, b"speech");
        let first = protect(&mut sender, &packet).unwrap();
        unprotect(&mut receiver, &first).unwrap();
        let mut next = Sender::following(&key(suite), 1_000, sender.rtcp_index());
        let sent = protect(&mut next, &packet).unwrap();
        let back = unprotect(&mut receiver, &sent).unwrap();
        assert_eq!(back[8..12], 1_007u32.to_be_bytes());
        // The peer's report on that source is about the plain one.
        let mut report = vec![0x81, 201, 0, 7, 0, 0, 0, 1];
        report.extend(1_007u32.to_be_bytes());
        report.extend([0; 20]);
        // A request for a key frame (FIR).
        report.extend([0x84, 206, 0, 4, 0, 0, 0, 1, 0, 0, 0, 0]);
        report.extend(1_007u32.to_be_bytes());
        report.extend([1, 0, 0, 0]);
        next.restore_reported(&mut report);
        assert_eq!((&report[8..12], &report[44..48]), (&[0, 0, 0, 7][..], &[0, 0, 0, 7][..]));
    }
}

#[test]
fn a_key_protects_a_bounded_number_of_sources() {
    let (mut sender, _) = pair(Suite::AesCm128HmacSha1_80);
    let refused = (0..5_000).find(|ssrc| sender.next(0, *ssrc, 1).is_err());
    assert_eq!(refused, Some(4_096));
    assert!(sender.next(0, 4_095, 2).is_ok(), "known sources go on");
}

#[test]
fn a_master_key_identifier_is_passed_over() {
    let (mut sender, _) = pair(Suite::AesCm128HmacSha1_80);
    let mut receiver = Receiver::new(&key(Suite::AesCm128HmacSha1_80), 2);
    let packet = rtp(7, 5, b"speech");
    let mut sent = protect(&mut sender, &packet).unwrap();
    let tag = sent.len() - 10;
    sent.splice(tag..tag, [0, 1]);
    assert_eq!(unprotect(&mut receiver, &sent).unwrap(), packet);
}

/// The number of packets that do not reach a phone with a replay window of 64 under their first SSRC.
fn unheard(sequences: impl IntoIterator<Item = u16>) -> usize {
    let mut sender = Sender::new(&key(Suite::AeadAes128Gcm)).with_own_numbers();
    let mut used = std::collections::HashSet::new();
    let mut highest = 0;
    let is_unheard = |sequence: &u16| {
        let Ok(at) = sender.next(0, 7, *sequence) else { return true };
        assert!(used.insert((at.ssrc, at.index)));
        highest = at.index.max(highest);
        at.ssrc != 7 || highest - at.index >= 64
    };
    sequences.into_iter().filter(is_unheard).count()
}

#[test]
fn a_stray_packet_at_any_distance_silences_no_phone() {
    for distance in (0..1_100).chain((1_100..=65_535).step_by(499)).chain(65_300..=65_535) {
        for (first, before) in [(3, 20), (20_000, 0), (65_500, 20)] {
            let stray = low(first + before + distance);
            let real = |range: std::ops::Range<u32>| range.map(move |n| low(first + n));
            let unheard = unheard(real(0..before).chain([stray]).chain(real(before..150)));
            // A stray packet nearby or behind is like a duplicate: one of the two is refused.
            let allowed = usize::from(!(64..32_000).contains(&distance));
            assert!(unheard <= allowed, "{first} {distance}: {unheard}");
        }
    }
}

#[test]
fn several_stray_packets_cost_a_short_run_of_packets() {
    assert_eq!(unheard((0..20).chain(500..505).chain(20..600)), 7);
}

#[test]
fn an_outage_and_its_retransmissions_keep_their_numbers() {
    let mut sender = Sender::new(&key(Suite::AeadAes128Gcm)).with_own_numbers();
    for sequence in (0..20).chain(300..305).chain(20..25).chain([305]).chain(200..300) {
        assert_eq!(sender.next(0, 7, sequence).unwrap().index, u64::from(sequence));
    }
}

#[test]
fn reports_name_the_plain_numbers_after_a_stray_packet() {
    for stray in [400, 20_000] {
        let mut sender = Sender::new(&key(Suite::AeadAes128Gcm)).with_own_numbers();
        let indexes =
            [10, 11, stray, 12].map(|sequence| sender.next(0, 7, sequence).unwrap().index);
        let mut report = vec![0x81, 201, 0, 7, 0, 0, 0, 1, 0, 0, 0, 7];
        report.extend(indexes[3].to_be_bytes());
        report.extend([0; 12]);
        sender.restore_reported(&mut report);
        assert_eq!(report[16..20], 12u32.to_be_bytes());
    }
}

proptest! {
    /// The SSRCs are chosen so that the next one to try for a source is often that of another.
    #[test]
    fn no_index_is_used_twice(
        runs in proptest::collection::vec((0u32..40, 0u16..4, 0u16..50, 1u16..12), 1..120),
        distance in prop_oneof![Just(20_000u16), 50..1_000u16],
        has_own_numbers in any::<bool>(),
    ) {
        let mut sender = Sender::new(&key(Suite::AeadAes128Gcm));
        if has_own_numbers {
            sender = sender.with_own_numbers();
        }
        let mut used = std::collections::HashSet::new();
        for (source, far, from, len) in runs {
            for sequence in from..from + len {
                let ssrc = source.wrapping_mul(0x9e37_79b9);
                if let Ok(at) = sender.next(0, ssrc, far * distance + sequence) {
                    prop_assert!(used.insert((at.ssrc, at.index)), "{source} {sequence}");
                }
            }
        }
    }

    #[test]
    fn garbage_is_refused_and_leaves_no_state(
        data in proptest::collection::vec(any::<u8>(), 0..300),
        suite in proptest::sample::select(&Suite::ALL[..]),
        mki_len in 0usize..5,
    ) {
        let mut receiver = Receiver::new(&key(suite), mki_len);
        prop_assert!(receiver.unprotect_rtp(&mut data.clone()).is_err());
        prop_assert!(receiver.unprotect_rtcp(&mut data.clone()).is_err());
        prop_assert_eq!(receiver.sources(), 0);
        let mut sender = Sender::new(&key(suite));
        let mut buffer = data.clone();
        buffer.resize(data.len() + GROWTH_MAX, 0);
        let _ = sender.protect_rtp(&mut buffer, data.len());
        let _ = sender.protect_rtcp(&mut buffer, data.len());
    }
}
