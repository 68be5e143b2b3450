//! The sequence numbers and the SSRC of transcoded packets.

use crate::packet::Header;

/// A packet further behind than this means that the sender began again (RFC 3550 §A.1).
const MISORDER_MAX: i16 = 100;
/// A packet further ahead than this means that the sender began again (RFC 3550 §A.1).
const DROPOUT_MAX: i16 = 3_000;

/// The position of a received packet in its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// It has no connection with the packets before it.
    First,
    Next,
    /// Packets before it are missing.
    AfterLoss,
    /// A duplicate, or overtaken by a later one.
    Late,
}

/// Numbers the packets of one source.
///
/// As long as each received packet becomes one sent packet, it keeps its sequence number and SSRC.
/// Otherwise the numbers drift apart, and a node that takes the call over does not know by how
/// much. SRTP receivers drop sequence numbers that go back, so such a stream gets an SSRC that the
/// next node will not choose.
#[derive(Debug)]
pub(super) struct Numbering {
    received_ssrc: u32,
    sent_ssrc: u32,
    highest: Option<u16>,
    /// Sent minus received sequence numbers.
    offset: u16,
}

impl Numbering {
    pub(super) fn new(ssrc: u32) -> Numbering {
        Numbering { received_ssrc: ssrc, sent_ssrc: ssrc, highest: None, offset: 0 }
    }

    pub(super) fn received_ssrc(&self) -> u32 {
        self.received_ssrc
    }

    /// Whether sent packets still have the numbers of the received ones.
    pub(super) fn is_unchanged(&self) -> bool {
        self.sent_ssrc == self.received_ssrc
    }

    /// Notes a received packet.
    pub(super) fn receive(&mut self, sequence: u16) -> Order {
        let ahead = self.highest.map(|highest| sequence.wrapping_sub(highest).cast_signed());
        let order = match ahead {
            Some(1) => Order::Next,
            Some(2..=DROPOUT_MAX) => Order::AfterLoss,
            Some(ahead) if (-MISORDER_MAX..=0).contains(&ahead) => return Order::Late,
            Some(_) | None => Order::First,
        };
        self.highest = Some(sequence);
        order
    }

    /// Gives the stream its own SSRC. Called for a packet that does not become exactly one sent
    /// packet.
    pub(super) fn depart(&mut self, header: Header) {
        if self.is_unchanged() {
            // The change is never zero. It depends on the timestamp, so a node that begins at a
            // later packet gets another SSRC.
            let change = (header.timestamp.wrapping_mul(0x9e37_79b1) << 1) | 1;
            self.sent_ssrc = self.received_ssrc ^ change;
        }
    }

    /// Frees a sequence number for a packet that the transcoder adds. `header` has the sequence number of
    /// the received packet before it.
    pub(super) fn insert(&mut self, header: Header) {
        self.depart(header);
        self.offset = self.offset.wrapping_add(1);
    }

    /// The header of the first of the `count` packets that a received one becomes. The others have
    /// the following sequence numbers.
    pub(super) fn number(&mut self, header: Header, count: u16) -> Header {
        let sequence = header.sequence.wrapping_add(self.offset);
        self.offset = self.offset.wrapping_add(count).wrapping_sub(1);
        Header { sequence, ssrc: self.sent_ssrc, ..header }
    }
}
