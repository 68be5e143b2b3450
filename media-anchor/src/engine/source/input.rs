//! The source of the other side, and the offsets that splice its packets into ours. Its losses and
//! the order of its packets stay visible to the receiver.

use std::time::{Duration, Instant};

use media_dsp::Header;
use media_types::Renumbering;

use crate::offload::LastPacket;

/// A packet further behind than this means that its source began again (RFC 3550 §A.1).
pub(super) const MISORDER_MAX: i16 = 100;
/// A packet further ahead than this means that its source began again (RFC 3550 §A.1).
const DROPOUT_MAX: i16 = 3_000;

/// Packets from before a splice are expected until this many have come after it.
const LATE_PACKETS_MAX: i16 = 5;
/// A source that returns within this time has kept its clock. Some gateways send their events under
/// a second SSRC, between the packets of audio.
const RETURN_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Input {
    ssrc: u32,
    /// The highest received sequence number.
    highest: u16,
    /// The sequence number after which its offset last changed, while late packets may come.
    splice: Option<u16>,
    /// The offsets; `None` until the next packet sets them.
    sequence: Option<u16>,
    timestamp: Option<u32>,
    /// The received and the sent timestamp of the latest event. They outlast the offset, because a
    /// receiver would take another timestamp for another digit (RFC 4733 §2.5.2.2).
    event: Option<(u32, u32)>,
    former: Option<Former>,
}

/// The input before the current one.
#[derive(Clone, Copy, Debug)]
struct Former {
    ssrc: u32,
    timestamp: u32,
    until: Instant,
}

/// The position of a packet in its input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    Newest,
    Late,
    /// The packet is late, and its number has gone to another one.
    BeforeSplice,
}

impl Input {
    /// An input that begins with this packet.
    pub(super) fn new(first: Header) -> Input {
        let highest = first.sequence.wrapping_sub(1);
        Input {
            ssrc: first.ssrc,
            highest,
            splice: Some(highest),
            sequence: None,
            timestamp: None,
            event: None,
            former: None,
        }
    }

    /// An input whose latest packet was sent as `last`.
    pub(super) fn spliced(renumbering: Renumbering, last: LastPacket) -> Input {
        Input {
            ssrc: renumbering.from_ssrc,
            highest: last.sequence.wrapping_sub(renumbering.sequence),
            splice: None,
            sequence: Some(renumbering.sequence),
            timestamp: Some(renumbering.timestamp),
            event: None,
            former: None,
        }
    }

    pub(super) fn renumbering(&self, to_ssrc: u32) -> Option<Renumbering> {
        let (sequence, timestamp) = self.sequence.zip(self.timestamp)?;
        Some(Renumbering { from_ssrc: self.ssrc, to_ssrc, sequence, timestamp })
    }

    /// Whether the offsets are set, but so new that packets from before them may still come.
    pub(super) fn is_freshly_spliced(&self) -> bool {
        let since = |splice| self.highest.wrapping_sub(splice).cast_signed();
        self.sequence.is_some() && self.splice.is_some_and(|at| since(at) <= LATE_PACKETS_MAX)
    }

    /// The kernel has sent the packets up to `last`, with a renumbering or unchanged.
    pub(super) fn continue_after(&mut self, last: LastPacket, by: Option<Renumbering>) {
        if let Some(renumbering) = self.renumbering(last.ssrc) {
            *self = Input::spliced(renumbering, last);
            return;
        }
        // A packet that these have overtaken must not begin the next splice.
        let passed = Input::spliced(by.unwrap_or(Renumbering::identity(last.ssrc)), last);
        let behind = self.highest.wrapping_sub(passed.highest).cast_signed();
        if passed.ssrc == self.ssrc && !(0..=MISORDER_MAX).contains(&behind) {
            self.highest = passed.highest;
            self.splice = Some(passed.highest);
        }
    }

    /// Forgets the offsets. `timestamp` is the latest one that was sent.
    pub(super) fn interrupt(&mut self, timestamp: u32) {
        if let Some(offset) = self.timestamp.take() {
            // The kernel does not say whether its last packet was an event.
            self.event.get_or_insert((timestamp.wrapping_sub(offset), timestamp));
        }
        self.sequence = None;
        self.splice = Some(self.highest);
        self.former = None;
    }

    pub(super) fn receive(&mut self, now: Instant, header: Header) -> Order {
        let ahead = header.sequence.wrapping_sub(self.highest).cast_signed();
        if header.ssrc != self.ssrc {
            self.change_source(now, header);
        } else if !(-MISORDER_MAX..=DROPOUT_MAX).contains(&ahead) {
            *self = Input::new(header);
        } else if ahead <= 0 {
            let is_before = |splice| header.sequence.wrapping_sub(splice).cast_signed() <= 0;
            return if self.splice.is_some_and(is_before) {
                Order::BeforeSplice
            } else {
                Order::Late
            };
        }
        self.highest = header.sequence;
        self.splice.take_if(|at| header.sequence.wrapping_sub(*at).cast_signed() > MISORDER_MAX);
        Order::Newest
    }

    fn change_source(&mut self, now: Instant, header: Header) {
        let returns = self.former.filter(|former| former.ssrc == header.ssrc && now < former.until);
        let until = now + RETURN_WITHIN;
        *self = Input {
            timestamp: returns.map(|former| former.timestamp),
            former: self.timestamp.map(|timestamp| Former { ssrc: self.ssrc, timestamp, until }),
            ..Input::new(header)
        };
    }

    /// Gives the number of the newest packet to the one after it.
    pub(super) fn skip(&mut self) {
        self.sequence = self.sequence.map(|offset| offset.wrapping_sub(1));
        self.splice = Some(self.highest);
    }

    /// Forgets the offset of timestamps if it takes a packet more than `ticks_max` from `next`.
    pub(super) fn check_clock(&mut self, header: Header, next: LastPacket, ticks_max: u32) {
        self.timestamp.take_if(|offset| {
            let distance = header.timestamp.wrapping_add(*offset).wrapping_sub(next.timestamp);
            distance.cast_signed().unsigned_abs() > ticks_max
        });
    }

    /// The header of a received packet in our source. It gets the numbers of `next` where the
    /// offsets are unset.
    pub(super) fn number(&mut self, header: Header, next: LastPacket, is_event: bool) -> Header {
        if self.sequence.is_none() {
            self.splice = Some(header.sequence.wrapping_sub(1));
        }
        let offset = *self.sequence.get_or_insert(next.sequence.wrapping_sub(header.sequence));
        let sequence = header.sequence.wrapping_add(offset);
        // RFC 3551 §4.1: the marker bit lets the receiver adjust its jitter buffer.
        let marker = header.marker || (self.timestamp.is_none() && !is_event);
        let timestamp = match self.event {
            Some((received, sent)) if is_event && received == header.timestamp => sent,
            Some(_) | None => {
                let to_next = next.timestamp.wrapping_sub(header.timestamp);
                header.timestamp.wrapping_add(*self.timestamp.get_or_insert(to_next))
            }
        };
        if is_event {
            self.event = Some((header.timestamp, timestamp));
        }
        Header { marker, ssrc: next.ssrc, sequence, timestamp, ..header }
    }
}
