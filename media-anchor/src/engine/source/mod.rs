//! The RTP source that the endpoint of a side hears.
//!
//! Audio passes unchanged until the SBC writes, removes or transcodes a packet. From then on the
//! source is ours: whatever the endpoint gets has one SSRC, and continues the sequence numbers and
//! timestamps so far. The other side's packets are then an input, which is spliced in by offsets.
//!
//! - `input.rs`: the other side's source, and its offsets
//! - `pace.rs`: the relation of time, timestamps and packets
//! - `checkpoint.rs`: the state for another session
//! - `rtcp.rs`: reports from and about a source that is renumbered

mod checkpoint;
mod input;
mod pace;
pub(super) mod rtcp;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use media_crypto::cache::prefetch;
use media_dsp::Header;
use media_types::Renumbering;

use crate::offload::{FlowCounters, LastPacket};
use checkpoint::Reported;
use input::{Input, MISORDER_MAX, Order};
use pace::Pace;

/// If the last packet is only estimated, our own packets wait this long for one of the other side,
/// which shows the exact numbers.
const ESTIMATE_WAIT: Duration = Duration::from_millis(60);

/// An input whose timestamps depart further than this from the time has set its clock. A segment of
/// an RFC 4733 event keeps its timestamp for up to 8.2 s.
const CLOCK_JUMP: Duration = Duration::from_secs(10);

/// A packet is late by less than this. After a longer time, a lower number may have wrapped around.
const LATE_MAX: Duration = Duration::from_secs(2);

/// Call [`Source::relay`] or [`Source::skip`] for each packet of the other side, and
/// [`Source::write`] for our own ones once [`Source::is_known`].
#[derive(Debug, Default)]
pub(super) struct Source {
    /// The highest sequence number that was sent, and the latest timestamp.
    last: Option<LastPacket>,
    certainty: Certainty,
    pace: Pace,
    /// Random bits for the first numbers, if the first packet is our own (RFC 3550 §5.1).
    seed: u64,
    /// `None` while packets pass unchanged.
    ours: Option<Box<Ours>>,
    reported: Option<Box<Reported>>,
}

#[derive(Debug, Default)]
struct Ours {
    input: Option<Input>,
    /// The number of our own packets, and of their payload bytes.
    written: (u32, u32),
}

/// The trust in [`Source::last`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Certainty {
    #[default]
    Exact,
    /// The kernel may be relaying packets, with this renumbering. It had relayed `packets` before.
    InKernel { packets: u64, renumbering: Option<Renumbering> },
    /// Another session is sending packets.
    Elsewhere,
    /// Packets may have passed unseen. With `was_sent`, the source has reached the last one at least.
    Estimated { waits_until: Instant, was_sent: bool },
}

impl Source {
    /// Sets the clock of the endpoint's codec if that is known, and the random bits for a source that we begin.
    pub(super) fn configure(&mut self, clock_hz: Option<u32>, seed: u64) {
        if let Some(clock_hz) = clock_hz {
            self.pace.set_clock(clock_hz);
        }
        self.seed = seed;
    }

    /// Loads the state of a source that is ours into the processor's caches.
    pub(super) fn prefetch(&self) {
        self.ours.as_deref().into_iter().for_each(prefetch);
        self.reported.as_deref().into_iter().for_each(prefetch);
    }

    pub(super) fn is_ours(&self) -> bool {
        self.ours.is_some()
    }

    /// Whether the last packet was our own, so that another one changes no offsets.
    pub(super) fn is_own_only(&self) -> bool {
        self.certainty == Certainty::Exact && self.is_ours() && self.renumbering().is_none()
    }

    /// The SSRC that the endpoint hears, if it has heard any.
    pub(super) fn ssrc(&self) -> Option<u32> {
        self.last.map(|last| last.ssrc)
    }

    /// The time of the latest timestamp that the endpoint has got.
    pub(super) fn sent_at(&self) -> Option<Instant> {
        self.last.map(|last| last.at)
    }

    /// The change for the next packets of the other side. `None` if the source is not ours, or the
    /// next packet has yet to be spliced in.
    pub(super) fn renumbering(&self) -> Option<Renumbering> {
        self.ours.as_ref()?.input.as_ref()?.renumbering(self.ssrc()?)
    }

    /// Whether a packet from before the last splice may still arrive. Userspace drops such a packet;
    /// the kernel would give it a sequence number that is used already.
    pub(super) fn is_freshly_spliced(&self) -> bool {
        self.ours
            .as_ref()
            .and_then(|ours| ours.input.as_ref())
            .is_some_and(Input::is_freshly_spliced)
    }

    /// Whether the endpoint gets other numbers than the other side sends.
    pub(super) fn is_renumbered(&self) -> bool {
        let is_unchanged = self.renumbering().is_some_and(Renumbering::is_identity);
        self.is_ours() && self.last.is_some() && !is_unchanged
    }

    /// Whether our own packets can follow the last one now.
    pub(super) fn is_known(&self, now: Instant) -> bool {
        match self.certainty {
            Certainty::Exact => true,
            Certainty::InKernel { .. } | Certainty::Elsewhere => false,
            Certainty::Estimated { waits_until, .. } => waits_until <= now,
        }
    }

    /// The time from which the source is known at the latest, unless the kernel has it.
    pub(super) fn known_at(&self) -> Option<Instant> {
        match self.certainty {
            Certainty::Estimated { waits_until, .. } => Some(waits_until),
            Certainty::Exact | Certainty::InKernel { .. } | Certainty::Elsewhere => None,
        }
    }

    /// Makes the source ours. The packets that pass so far keep their numbers.
    pub(super) fn claim(&mut self) {
        if self.ours.is_none() {
            let input = |last: LastPacket| Input::spliced(Renumbering::identity(last.ssrc), last);
            self.ours = Some(Box::new(Ours { input: self.last.map(input), ..Ours::default() }));
        }
    }

    /// Lets packets pass unchanged again.
    pub(super) fn release(&mut self) {
        self.ours = None;
    }

    /// The next packet of the other side does not continue its former ones: it is spliced in again.
    pub(super) fn interrupt(&mut self) {
        let input = self.ours.as_mut().and_then(|ours| ours.input.as_mut());
        if let (Some(input), Some(last)) = (input, self.last) {
            input.interrupt(last.timestamp);
        }
    }

    /// The header under which a packet of the other side is sent; `None` if there is no number for
    /// it.
    pub(super) fn relay(&mut self, now: Instant, header: Header, is_event: bool) -> Option<Header> {
        let sent = if self.is_ours() { self.splice(now, header, is_event)? } else { header };
        self.note(now, sent, is_event);
        Some(sent)
    }

    /// A packet of the other side is not sent. It leaves no gap in the sequence numbers.
    pub(super) fn skip(&mut self, now: Instant, header: Header) {
        // nftables passes any SSRC unseen, so the endpoint may have left that of the last packet.
        if !self.is_ours() && self.known_at().is_some_and(|at| now < at) {
            self.last = None;
        }
        self.claim();
        if !self.is_known(now) {
            self.catch_up(now, header);
        }
        if let Some((input, Order::Newest)) = self.receive(now, header) {
            input.skip();
        }
    }

    /// The timestamp of a packet that follows the last one at this time.
    pub(super) fn timestamp(&self, at: Instant) -> u32 {
        self.next(at).timestamp
    }

    /// Gives SSRC and sequence number to our own packet, which is due at `at`, lasts `ticks` and
    /// has `len` bytes of payload.
    pub(super) fn write(&mut self, at: Instant, header: Header, ticks: u32, len: usize) -> Header {
        self.claim();
        self.interrupt();
        let LastPacket { ssrc, sequence, .. } = match self.last {
            Some(last) => LastPacket { sequence: last.sequence.wrapping_add(1), ..last },
            None => self.next(at),
        };
        let sent = Header { ssrc, sequence, ..header };
        self.certainty = Certainty::Exact;
        // Like an event, our packet may repeat an earlier timestamp.
        self.note(at, sent, true);
        self.pace.set_packet(ticks);
        if let Some(Ours { written: (packets, bytes), .. }) = self.ours.as_deref_mut() {
            *packets = packets.wrapping_add(1);
            *bytes = bytes.wrapping_add(u32::try_from(len).unwrap_or(0));
        }
        sent
    }

    /// The kernel is asked to relay the other side's packets. `total` counts its former flows.
    pub(super) fn enter_kernel(&mut self, now: Instant, total: FlowCounters) {
        self.take_over(now);
        self.certainty =
            Certainty::InKernel { packets: total.packets, renumbering: self.renumbering() };
    }

    /// Takes the last packet from the kernel's counters, if they have it.
    pub(super) fn read_kernel(&mut self, total: FlowCounters) {
        let Certainty::InKernel { packets, renumbering } = self.certainty else { return };
        let Some(relayed) = total.last.filter(|_| total.packets > packets) else { return };
        // Userspace relays beside the kernel: packets from another port, and those that come while
        // the flow is installed or removed. Either of them may have had a late packet.
        let is_newer = |last: LastPacket| {
            !is_late(relayed, last) && (last.at <= relayed.at || is_late(last, relayed))
        };
        if self.last.is_none_or(is_newer) {
            self.last = Some(relayed);
            if let Some(input) = self.ours.as_mut().and_then(|ours| ours.input.as_mut()) {
                input.continue_after(relayed, renumbering);
            }
        }
    }

    /// The kernel relays no more packets.
    pub(super) fn leave_kernel(&mut self, now: Instant, total: FlowCounters) {
        let Certainty::InKernel { packets: before, .. } = self.certainty else { return };
        self.read_kernel(total);
        let packets = total.packets.saturating_sub(before);
        // An older packet may be from the last reading of a kernel relay that has failed.
        let is_fresh = total.last.is_some_and(|last| now < last.at + ESTIMATE_WAIT);
        if packets == 0 || is_fresh {
            self.certainty = Certainty::Exact;
            return;
        }
        self.certainty = Certainty::Estimated {
            waits_until: now + ESTIMATE_WAIT,
            was_sent: total.last.is_some(),
        };
        if let (None, Some(last)) = (total.last, self.last) {
            let elapsed = now.saturating_duration_since(last.at);
            let mut unseen = self.pace.packets(elapsed) + 1;
            // nftables only counts. Lost packets have used numbers too, and pauses have not. A
            // recent packet has come to userspace after all that were counted.
            if elapsed >= ESTIMATE_WAIT {
                unseen = unseen.clamp(packets, packets + packets / 16);
            }
            let sequence = pace::after(last.sequence, unseen);
            self.last = Some(LastPacket { sequence, ..self.pace.at(last, now) });
        }
    }

    /// The numbers of a packet that follows the last one at this time.
    fn next(&self, at: Instant) -> LastPacket {
        if let Some(last) = self.last {
            return self.pace.next(last, at);
        }
        let [a, b, c, d, e, f, g, h] = self.seed.to_be_bytes();
        LastPacket {
            ssrc: u32::from_be_bytes([a, b, c, d]),
            // Start in the lower half: SRTP receivers may miss a rollover within the first packets.
            sequence: u16::from_be_bytes([e & 0x7f, f]),
            timestamp: u32::from_be_bytes([0, g, h, 0]),
            at,
        }
    }

    fn splice(&mut self, now: Instant, header: Header, is_event: bool) -> Option<Header> {
        self.catch_up(now, header);
        let is_in_kernel = matches!(self.certainty, Certainty::InKernel { .. });
        let is_first = self.last.is_none();
        let next = if is_first { LastPacket::of(header, now) } else { self.next(now) };
        let jump = self.pace.ticks(CLOCK_JUMP);
        let (input, order) = self.receive(now, header)?;
        match order {
            Order::Newest => input.check_clock(header, next, jump),
            Order::Late => {}
            Order::BeforeSplice => return None,
        }
        // New offsets need the last packet, which the kernel returns with the flow.
        if is_in_kernel && input.renumbering(next.ssrc).is_none() {
            return None;
        }
        let mut sent = input.number(header, next, is_event);
        if is_first {
            sent.marker = header.marker;
        }
        Some(sent)
    }

    /// Notes a packet of the other side, which may begin another input.
    fn receive(&mut self, now: Instant, header: Header) -> Option<(&mut Input, Order)> {
        let input = self.ours.as_mut()?.input.get_or_insert_with(|| Input::new(header));
        let order = input.receive(now, header);
        Some((input, order))
    }

    /// Concludes from a packet of the other side that the kernel or another node has sent the one
    /// before it.
    fn catch_up(&mut self, now: Instant, header: Header) {
        if self.certainty == Certainty::Exact {
            return;
        }
        let known = match self.last {
            Some(_) => self.renumbering().filter(|known| known.from_ssrc == header.ssrc),
            None => Some(Renumbering::identity(header.ssrc)),
        };
        self.take_over(now);
        let before = |renumbering| {
            (renumbering, self.pace.previous(LastPacket::of(header, now).renumbered(renumbering)))
        };
        let known = known.map(before).filter(|(_, last)| !self.has_passed(*last));
        if let (Some((renumbering, last)), Some(ours)) = (known, &mut self.ours) {
            ours.input = Some(Input::spliced(renumbering, last));
            self.last = Some(last);
        }
        if !matches!(self.certainty, Certainty::InKernel { .. }) {
            self.certainty = Certainty::Exact;
        }
    }

    /// Whether a later packet than this one is known to have been sent.
    fn has_passed(&self, packet: LastPacket) -> bool {
        let was_sent = match self.certainty {
            Certainty::Exact | Certainty::InKernel { .. } => true,
            Certainty::Estimated { was_sent, .. } => was_sent,
            Certainty::Elsewhere => false,
        };
        was_sent && self.last.is_some_and(|last| is_late(packet, last))
    }

    /// Notes a packet that is sent.
    fn note(&mut self, at: Instant, sent: Header, may_repeat_timestamp: bool) {
        let is_exact =
            self.certainty == Certainty::Exact || self.has_passed(LastPacket::of(sent, at));
        if !matches!(self.certainty, Certainty::InKernel { .. }) {
            self.certainty = Certainty::Exact;
        }
        let Some(last) = self.last.as_mut().filter(|last| is_exact && last.ssrc == sent.ssrc)
        else {
            self.last = Some(LastPacket::of(sent, at));
            return;
        };
        let ahead = sent.sequence.wrapping_sub(last.sequence).cast_signed();
        if (-MISORDER_MAX..=0).contains(&ahead) {
            return;
        }
        last.sequence = sent.sequence;
        let ticks = sent.timestamp.wrapping_sub(last.timestamp);
        // RFC 4733 §2.2.1: all packets of an event have the timestamp of its beginning.
        if may_repeat_timestamp && ticks.cast_signed() <= 0 {
            return;
        }
        (last.timestamp, last.at) = (sent.timestamp, at);
        if ahead == 1 && !sent.marker {
            self.pace.set_packet(ticks);
        }
    }
}

/// Whether `other` has overtaken a packet.
fn is_late(packet: LastPacket, other: LastPacket) -> bool {
    let ahead = packet.sequence.wrapping_sub(other.sequence).cast_signed();
    packet.ssrc == other.ssrc
        && (-MISORDER_MAX..0).contains(&ahead)
        && packet.at < other.at + LATE_MAX
}
