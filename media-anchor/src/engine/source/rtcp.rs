//! Makes RTCP fit a source that is renumbered (RFC 3550 §7.2): the reports of the other side
//! describe our source, and those of the endpoint describe what the other side sent.

use std::time::Instant;

use super::Source;
use crate::rtp::{RECEIVER_REPORT, SENDER_REPORT, word};

const BYE: u8 = 203;
const TRANSPORT_FEEDBACK: u8 = 205;
const PAYLOAD_FEEDBACK: u8 = 206;
const EXTENDED_REPORT: u8 = 207;
/// The format of transport feedback that lists lost packets (RFC 4585 §6.2.1).
const NACK: usize = 1;
const BLOCK: usize = 24;

/// The packets that were relayed into a source, and their payload bytes.
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Relayed {
    pub(in crate::engine) packets: u32,
    pub(in crate::engine) bytes: u32,
}

/// The state of a source for a sender report (RFC 3550 §6.4.1).
#[derive(Clone, Copy, Debug)]
pub(in crate::engine) struct Sent {
    /// The timestamp of the report's moment.
    pub(in crate::engine) timestamp: u32,
    pub(in crate::engine) packets: u32,
    pub(in crate::engine) bytes: u32,
}

impl Source {
    /// The SSRC that the endpoint hears, or will hear if our own packet is its first.
    pub(in crate::engine) fn reporting_ssrc(&self, now: Instant) -> u32 {
        self.next(now).ssrc
    }

    /// `None` before the first packet.
    pub(in crate::engine) fn sent(&self, now: Instant, relayed: Relayed) -> Option<Sent> {
        let (packets, bytes) = self.ours.as_ref().map_or((0, 0), |ours| ours.written);
        Some(Sent {
            timestamp: self.pace.at(self.last?, now).timestamp,
            packets: relayed.packets.wrapping_add(packets),
            bytes: relayed.bytes.wrapping_add(bytes),
        })
    }

    /// Changes a compound packet of the other side for the endpoint. Returns its new length.
    pub(in crate::engine) fn describe(
        &self,
        now: Instant,
        packet: &mut [u8],
        relayed: Relayed,
    ) -> usize {
        let (Some(ours), Some(last), true) = (&self.ours, self.last, self.is_renumbered()) else {
            return packet.len();
        };
        let Some(sender) = word(packet, 4) else { return packet.len() };
        let renumbering = self.renumbering().filter(|known| known.from_ssrc == sender);
        let (mut from, mut to) = (0, 0);
        while let Some((kind, _, part)) = part(packet, from) {
            let len = part.len();
            // Every kind of part names its sender first.
            change(part, 4, |ssrc| if ssrc == sender { last.ssrc } else { ssrc });
            if kind == SENDER_REPORT {
                change(part, 16, |timestamp| match renumbering {
                    Some(renumbering) => timestamp.wrapping_add(renumbering.timestamp),
                    None => self.pace.at(last, now).timestamp,
                });
                change(part, 20, |_| relayed.packets.wrapping_add(ours.written.0));
                change(part, 24, |_| relayed.bytes.wrapping_add(ours.written.1));
            }
            // Our source outlives its inputs, and a receiver forgets it after a BYE (§6.3.4).
            if kind != BYE {
                packet.copy_within(from..from + len, to);
                to += len;
            }
            from += len;
        }
        to
    }

    /// Changes a compound packet of the endpoint for the other side, which sends as `sender` if
    /// userspace has seen a packet of it.
    pub(in crate::engine) fn restore_reports(&self, packet: &mut [u8], sender: Option<u32>) {
        let Some(heard) = self.ssrc().filter(|_| self.is_renumbered()) else { return };
        let renumbering = self.renumbering();
        let Some(sender) = sender.or(renumbering.map(|known| known.from_ssrc)) else { return };
        let offset = renumbering.map_or(0, |known| known.sequence);
        let original = Original { heard, sender, offset };
        let mut at = 0;
        while let Some((kind, count, part)) = part(packet, at) {
            at += part.len();
            match kind {
                SENDER_REPORT => original.report_blocks(part, 28, count),
                RECEIVER_REPORT => original.report_blocks(part, 8, count),
                TRANSPORT_FEEDBACK | PAYLOAD_FEEDBACK => {
                    let is_renamed = original.rename(part, 8);
                    if is_renamed && (kind, count) == (TRANSPORT_FEEDBACK, NACK) {
                        (12..part.len()).step_by(4).for_each(|at| original.sequence(part, at));
                    }
                }
                EXTENDED_REPORT => original.extended_blocks(part),
                _ => {}
            }
        }
    }
}

/// The way back from the source that the endpoint hears to that of the other side.
#[derive(Clone, Copy)]
struct Original {
    heard: u32,
    sender: u32,
    offset: u16,
}

impl Original {
    /// Returns false if the SSRC at an offset is not that of our source.
    fn rename(self, part: &mut [u8], at: usize) -> bool {
        let is_ours = word(part, at) == Some(self.heard);
        if is_ours {
            change(part, at, |_| self.sender);
        }
        is_ours
    }

    fn sequence(self, part: &mut [u8], at: usize) {
        if let Some(field) = part.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
            *field = u16::from_be_bytes(*field).wrapping_sub(self.offset).to_be_bytes();
        }
    }

    /// RFC 3550 §6.4.1.
    fn report_blocks(self, part: &mut [u8], first: usize, count: usize) {
        let back = -i32::from(self.offset.cast_signed());
        for at in (first..).step_by(BLOCK).take(count) {
            if self.rename(part, at) {
                // The count of cycles in the upper half cannot be negative.
                change(part, at + 8, |highest| match highest.checked_add_signed(back) {
                    Some(highest) => highest,
                    None => highest.wrapping_add_signed(back) & 0xffff,
                });
            }
        }
    }

    /// RFC 3611 §4.
    fn extended_blocks(self, part: &mut [u8]) {
        let mut at = 8;
        while let Some(&[kind, _, high, low]) = part.get(at..).and_then(<[u8]>::first_chunk) {
            // Loss, duplicates, receipt times and statistics cover a range of packets.
            let has_range = matches!(kind, 1..=3 | 6);
            let is_voip_metrics = kind == 7;
            let is_renamed = (has_range || is_voip_metrics) && self.rename(part, at + 4);
            if is_renamed && has_range {
                self.sequence(part, at + 8);
                self.sequence(part, at + 10);
            }
            at += (usize::from(u16::from_be_bytes([high, low])) + 1) * 4;
        }
    }
}

/// The type, the count and the bytes of the part of a compound packet that begins at `at`.
fn part(packet: &mut [u8], at: usize) -> Option<(u8, usize, &mut [u8])> {
    let rest = packet.get_mut(at..)?;
    let &[first, kind, high, low] = rest.first_chunk()?;
    let len = (usize::from(u16::from_be_bytes([high, low])) + 1) * 4;
    Some((kind, usize::from(first & 0x1f), rest.get_mut(..len)?))
}

fn change(part: &mut [u8], at: usize, by: impl FnOnce(u32) -> u32) {
    if let Some(field) = part.get_mut(at..).and_then(<[u8]>::first_chunk_mut) {
        *field = by(u32::from_be_bytes(*field)).to_be_bytes();
    }
}
