//! UDPTL (ITU-T T.38 §9.1): numbered IFP packets, each sent with redundant copies of earlier ones.

use std::collections::VecDeque;

/// The number of redundant packets in a sent datagram, if they fit. An unrecovered loss fails the
/// fax.
const COPIES_MAX: usize = 3;
/// The longest datagram that is read.
pub(crate) const DATAGRAM_MAX: usize = 1_500;
/// A number further back than this means that the sender began again.
const MISORDER_MAX: i16 = 16;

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
#[derive(Debug, Default)]
pub(crate) struct Receiver {
    expected: Option<u16>,
    /// The number of the next packet to deliver.
    number: u16,
}

impl Receiver {
    /// Calls `out` for each new packet in a datagram. Packets are numbered consecutively; one
    /// number is skipped after an unrecovered loss.
    pub(crate) fn receive(
        &mut self,
        datagram: &[u8],
        mut out: impl FnMut(u16, &[u8]),
    ) -> Result<(), BadDatagram> {
        let Datagram { sequence, packets } = Datagram::parse(datagram).ok_or(BadDatagram)?;
        let ahead = self.expected.map(|expected| sequence.wrapping_sub(expected).cast_signed());
        let missing = match ahead {
            Some(ahead @ 0..) => ahead.unsigned_abs(),
            Some(ahead) if ahead >= -MISORDER_MAX => return Ok(()),
            // Senders count from 0.
            Some(_) | None => sequence,
        };
        self.expected = Some(sequence.wrapping_add(1));
        let wanted = usize::from(missing) + 1;
        if packets.len() < wanted {
            self.number = self.number.wrapping_add(1);
        }
        for packet in packets.iter().take(wanted).rev().filter(|packet| !packet.is_empty()) {
            out(self.number, packet);
            self.number = self.number.wrapping_add(1);
        }
        Ok(())
    }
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
        for datagram in datagrams {
            receiver.receive(datagram, |n, packet| packets.push((n, packet.to_vec()))).unwrap();
        }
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
            for datagram in datagrams {
                let mut bytes = 0;
                let result = receiver.receive(&datagram, |_, packet| bytes += packet.len());
                prop_assert_eq!(result.is_ok(), is_udptl(&datagram));
                prop_assert!(bytes <= datagram.len());
            }
        }
    }
}
