//! UDPTL (ITU-T T.38 §9.1): numbered IFP packets, each sent with redundant copies of earlier ones.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::{ReorderBuffer, ReorderLimits, Sorted};

/// The number of redundant packets in a sent datagram, if they fit. An unrecovered loss fails the
/// fax.
const COPIES_MAX: usize = 3;
/// The longest datagram that is read.
pub(crate) const DATAGRAM_MAX: usize = 1_500;
/// A fax bears delay better than loss: T.30 waits seconds for an answer.
pub(crate) const REORDER_LIMITS: ReorderLimits = ReorderLimits {
    first_wait: Duration::from_millis(120),
    shortest_wait: Duration::from_millis(80),
    longest_wait: Duration::from_millis(200),
    misorder: 16,
};

/// A datagram that is not UDPTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the datagram is not UDPTL")]
pub struct BadDatagram;

/// Whether a datagram has the structure of UDPTL.
pub fn is_udptl(datagram: &[u8]) -> bool {
    Datagram::parse(datagram).is_some()
}

struct Datagram<'a> {
    sequence: u16,
    /// The primary packet, then its predecessors, the latest first.
    packets: Vec<&'a [u8]>,
}

impl Datagram<'_> {
    fn parse(datagram: &[u8]) -> Option<Datagram<'_>> {
        if datagram.len() > DATAGRAM_MAX {
            return None;
        }
        let (sequence, mut rest) = datagram.split_first_chunk()?;
        let primary = read_packet(&mut rest).filter(|packet| !packet.is_empty())?;
        let mut packets = vec![primary];
        match rest.split_off_first()? {
            0x00 => {
                for _ in 0..read_length(&mut rest)? {
                    packets.push(read_packet(&mut rest)?);
                }
            }
            // FEC instead of redundancy. The SBC does not offer FEC, and uses only the primary
            // packet.
            0x80 => {}
            _ => return None,
        }
        Some(Datagram { sequence: u16::from_be_bytes(*sequence), packets })
    }
}

/// A length in one or two bytes (ITU-T X.691 §11.9). Fragments do not fit a datagram.
fn read_length(rest: &mut &[u8]) -> Option<usize> {
    match *rest.split_off_first()? {
        short @ 0x00..0x80 => Some(usize::from(short)),
        high @ 0x80..0xc0 => {
            Some(u16::from_be_bytes([high & 0x3f, *rest.split_off_first()?]).into())
        }
        0xc0.. => None,
    }
}

fn read_packet<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = read_length(rest)?;
    rest.split_off(..len)
}

/// A packet with its length prefix.
fn with_length(packet: &[u8]) -> Vec<u8> {
    match u16::try_from(packet.len()).unwrap_or(u16::MAX).to_be_bytes() {
        [0, short @ 0x00..0x80] => [&[short], packet].concat(),
        [high, low] => [&[0x80 | high, low], packet].concat(),
    }
}

/// Delivers the packets of one sender in order, each once.
#[derive(Debug)]
pub(crate) struct Receiver {
    reorder_buffer: ReorderBuffer<Vec<u8>>,
    /// The number of the next packet to deliver.
    number: u16,
}

impl Default for Receiver {
    fn default() -> Receiver {
        Receiver { reorder_buffer: ReorderBuffer::new(REORDER_LIMITS), number: 0 }
    }
}

impl Receiver {
    /// Calls `out` for each new packet in a datagram, unless an earlier one is missing. Packets are
    /// numbered consecutively; one number is skipped after an unrecovered loss.
    pub(crate) fn receive(
        &mut self,
        now: Instant,
        datagram: &[u8],
        mut out: impl FnMut(u16, &[u8]),
    ) -> Result<(), BadDatagram> {
        let Datagram { sequence, mut packets } = Datagram::parse(datagram).ok_or(BadDatagram)?;
        let continues = self.reorder_buffer.continues(0, sequence);
        if !continues {
            // Senders count from 0.
            let sent = usize::from(sequence) + 1;
            packets.truncate(sent);
            self.number = self.number.wrapping_add(u16::from(packets.len() < sent));
        }
        let mut earlier = u16::try_from(packets.len()).unwrap_or(u16::MAX);
        for packet in packets.into_iter().rev() {
            earlier -= 1;
            let sequence = sequence.wrapping_sub(earlier);
            // An old copy does not mean that the sender began again.
            if packet.is_empty() || (continues && !self.reorder_buffer.continues(0, sequence)) {
                continue;
            }
            let deliver = |sorted| deliver(&mut self.number, sorted, &mut out);
            self.reorder_buffer.push(now, 0, sequence, packet.to_vec(), deliver);
        }
        Ok(())
    }

    /// Calls `out` for the packets that have waited long enough for an earlier one.
    pub(crate) fn expire(&mut self, now: Instant, mut out: impl FnMut(u16, &[u8])) {
        self.reorder_buffer.expire(now, |sorted| deliver(&mut self.number, sorted, &mut out));
    }
}

fn deliver(next: &mut u16, sorted: Sorted<Vec<u8>>, out: &mut impl FnMut(u16, &[u8])) {
    let (number, packet) = match sorted {
        Sorted::Next(packet) => (*next, packet),
        Sorted::AfterLoss(packet) => (next.wrapping_add(1), packet),
        Sorted::Late(_) => return,
    };
    out(number, &packet);
    *next = number.wrapping_add(1);
}

/// Numbers the packets for one receiver, and adds copies.
#[derive(Debug)]
pub(crate) struct Sender {
    datagram_max: usize,
    sequence: u16,
    /// The last packets with their lengths, the latest first.
    sent: VecDeque<Vec<u8>>,
}

impl Sender {
    pub(crate) fn new(datagram_max: u16) -> Sender {
        let datagram_max = usize::from(datagram_max).min(DATAGRAM_MAX);
        Sender { datagram_max, sequence: 0, sent: VecDeque::new() }
    }

    /// The datagram for a packet, with as many copies as the receiver has room for.
    pub(crate) fn send(&mut self, packet: &[u8]) -> Vec<u8> {
        let primary = with_length(packet);
        let mut datagram = [&self.sequence.to_be_bytes()[..], &primary, &[0, 0]].concat();
        let count_at = datagram.len() - 1;
        for copy in &self.sent {
            if datagram.len() + copy.len() > self.datagram_max {
                break;
            }
            datagram.extend(copy);
            datagram[count_at] += 1;
        }
        self.sent.push_front(primary);
        self.sent.truncate(COPIES_MAX);
        self.sequence = self.sequence.wrapping_add(1);
        datagram
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn received(datagrams: &[&[u8]]) -> Vec<(u16, Vec<u8>)> {
        let mut receiver = Receiver::default();
        let mut packets = Vec::new();
        let mut out = |number, packet: &[u8]| packets.push((number, packet.to_vec()));
        let now = Instant::now();
        for datagram in datagrams {
            receiver.receive(now, datagram, &mut out).unwrap();
        }
        receiver.expire(now + REORDER_LIMITS.longest_wait, out);
        packets
    }

    #[test]
    fn t38_9_1_a_datagram_has_the_latest_copies_that_fit() {
        let mut sender = Sender::new(12);
        assert_eq!(sender.send(&[2]), [0, 0, 1, 2, 0, 0]);
        assert_eq!(sender.send(&[6]), [0, 1, 1, 6, 0, 1, 1, 2]);
        assert_eq!(sender.send(&[0xc0, 1, 0x20]), [0, 2, 3, 0xc0, 1, 0x20, 0, 2, 1, 6, 1, 2]);
        assert_eq!(sender.send(&[0]), [0, 3, 1, 0, 0, 2, 3, 0xc0, 1, 0x20, 1, 6]);
        assert_eq!(sender.send(&[7; 300]), [&[0, 4, 0x81, 44][..], &[7; 300], &[0, 0]].concat());
    }

    #[test]
    fn a_loss_beyond_the_copies_skips_a_number() {
        let packets = received(&[&[0, 0, 1, 10, 0, 0], &[0, 3, 1, 13, 0, 1, 1, 12]]);
        assert_eq!(packets, [(0, vec![10]), (2, vec![12]), (3, vec![13])]);
    }

    #[test]
    fn datagrams_without_copies_are_sorted() {
        let packets = received(&[&[0, 0, 1, 10, 0, 0], &[0, 2, 1, 12, 0, 0], &[0, 1, 1, 11, 0, 0]]);
        assert_eq!(packets, [(0, vec![10]), (1, vec![11]), (2, vec![12])]);
    }

    #[test]
    fn a_sender_may_begin_again_and_may_send_parity() {
        let packets = received(&[&[1, 0, 1, 10, 0, 0], &[0, 0, 1, 11, 0x80, 1, 3, 1, 1, 9]]);
        assert_eq!(packets, [(1, vec![10]), (2, vec![11])]);
    }

    #[test]
    fn cut_datagrams_and_rtp_are_not_udptl() {
        let whole = [0, 1, 1, 6, 0, 1, 1, 2];
        assert!((0..whole.len()).all(|len| !is_udptl(&whole[..len])));
        assert!(!is_udptl(
            &[&[0x80, 8, 0, 1, 0, 0, 0, 160, 0, 0, 0, 7][..], &[0xd5; 160]].concat()
        ));
    }

    proptest! {
        #[test]
        fn three_losses_in_a_row_lose_nothing_and_duplicates_add_nothing(
            packets in vec((vec(any::<u8>(), 1..200), 0..3_usize), 1..30),
        ) {
            let mut sender = Sender::new(1_400);
            let datagrams = Vec::from_iter(packets.iter().map(|(packet, _)| sender.send(packet)));
            let mut arrived: Vec<&[u8]> = Vec::new();
            for (index, (_, times)) in packets.iter().enumerate() {
                let is_sure = index % 4 == 3 || index + 1 == packets.len();
                arrived.extend(vec![&datagrams[index][..]; times + usize::from(is_sure)]);
            }
            let expected = (0..).zip(packets.iter().map(|(packet, _)| packet.clone()));
            prop_assert_eq!(received(&arrived), Vec::from_iter(expected));
        }

        #[test]
        fn any_datagram_gives_packets_from_within_it_or_an_error(
            datagrams in vec(vec(prop_oneof![0..4_u8, any::<u8>()], 0..20), 1..30),
        ) {
            let mut receiver = Receiver::default();
            let now = Instant::now();
            let mut room = 0;
            let mut bytes = 0;
            for datagram in datagrams {
                room += datagram.len();
                let result = receiver.receive(now, &datagram, |_, packet| bytes += packet.len());
                prop_assert_eq!(result.is_ok(), is_udptl(&datagram));
                prop_assert!(bytes <= room);
            }
        }
    }
}
