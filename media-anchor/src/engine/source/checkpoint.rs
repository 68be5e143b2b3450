//! The state from which another session continues a source.
//!
//! A checkpoint is not replicated for each packet. The next session applies its renumbering to the
//! same input, and otherwise begins at numbers that the source cannot have reached by then. So a new
//! checkpoint is due only when the renumbering changes, or that estimate no longer holds.

use std::time::{Duration, Instant};

use media_types::{Renumbering, SourceCheckpoint};

use super::input::Input;
use super::pace::{self, Pace};
use super::{Certainty, ESTIMATE_WAIT, Ours, Source};
use crate::clock::Clock;
use crate::offload::LastPacket;

/// An estimate allows for a sender whose clock is fast, and for nodes whose clocks differ, by an
/// eighth of the elapsed time, up to this.
const MARGIN_MAX: Duration = Duration::from_millis(500);

/// An estimate may be this many packets ahead. Receivers accept a gap of 3,000 (RFC 3550 §A.1).
const AHEAD_MAX: i16 = 2_500;

/// The packets that a session may send between the reading of its checkpoint and its end.
const BEHIND_MAX: u16 = 10;

/// The shortest time between two reports. Each one costs a commit in a cluster.
const REPORT_EVERY: Duration = Duration::from_millis(200);
/// Some sources never hold to an estimate: their SSRC alternates, or their clock is not that of the
/// first format. After a burst of reports, they get one in this time.
const REPORT_SUSTAINED: Duration = Duration::from_secs(5);
const REPORT_BURST: u32 = 20;

/// The state that the engine and signalling last acted on.
#[derive(Debug, Default)]
pub(super) struct Reported {
    checkpoint: Option<SourceCheckpoint>,
    next_at: Option<Instant>,
    /// Each report moves this time on by `REPORT_SUSTAINED`. Reports are delayed while it is more
    /// than a burst ahead of the clock.
    spent_until: Option<Instant>,
    /// Whether the source was ours when its flow was planned, and its renumbering then.
    planned: (bool, Option<Renumbering>),
    was_freshly_spliced: bool,
}

impl Source {
    /// Whether the source is ours, or has been.
    pub(in crate::engine) fn needs_review(&self) -> bool {
        self.is_ours() || self.reported.is_some()
    }

    /// Returns true once after each change that affects the kernel's flows.
    pub(in crate::engine) fn take_flow_change(&mut self) -> bool {
        let current = (self.is_ours(), self.renumbering());
        let is_fresh = self.is_freshly_spliced();
        let reported = self.reported.get_or_insert_default();
        let has_settled =
            std::mem::replace(&mut reported.was_freshly_spliced, is_fresh) && !is_fresh;
        std::mem::replace(&mut reported.planned, current) != current || has_settled
    }

    /// `None` unless the source is ours and has begun.
    pub(in crate::engine) fn checkpoint(
        &self,
        now: Instant,
        clock: Clock,
    ) -> Option<SourceCheckpoint> {
        let last = self.last.filter(|_| self.is_ours())?;
        let last = match self.certainty {
            Certainty::Exact | Certainty::Estimated { .. } => self.pace.at(last, now),
            Certainty::InKernel { .. } | Certainty::Elsewhere => last,
        };
        Some(SourceCheckpoint {
            unix_ms: clock.unix_ms_at(last.at),
            ssrc: last.ssrc,
            sequence: last.sequence,
            timestamp: last.timestamp,
            clock_hz: self.pace.clock_hz(),
            packet_ticks: self.pace.packet_ticks(),
            renumbering: self.renumbering(),
        })
    }

    /// Returns true if signalling must replicate the `current` checkpoint now.
    pub(in crate::engine) fn take_report(
        &mut self,
        now: Instant,
        current: Option<SourceCheckpoint>,
    ) -> bool {
        let reported = self.reported.get_or_insert_default();
        let holds = match (reported.checkpoint, current) {
            (Some(known), Some(current)) => leads_to(known, current, now),
            (known, current) => known == current,
        };
        if holds || reported.next_at.is_some_and(|at| now < at) {
            return false;
        }
        reported.checkpoint = current;
        let spent = reported.spent_until.unwrap_or(now).saturating_duration_since(now);
        let spent = spent + REPORT_SUSTAINED;
        let excess = spent.saturating_sub(REPORT_SUSTAINED * REPORT_BURST);
        reported.spent_until = Some(now + spent);
        reported.next_at = Some(now + excess.max(REPORT_EVERY));
        true
    }

    /// Follows the source of another session, which goes on there until [`Source::take_over`] or
    /// the first packet here. Does nothing if this session continues it already.
    pub(in crate::engine) fn restore(
        &mut self,
        now: Instant,
        clock: Clock,
        checkpoint: Option<SourceCheckpoint>,
    ) {
        let is_same = |known: SourceCheckpoint| self.is_ours() && self.ssrc() == Some(known.ssrc);
        if self.certainty != Certainty::Elsewhere && checkpoint.is_none_or(is_same) {
            return;
        }
        *self = Source { pace: self.pace, seed: self.seed, ..Source::default() };
        let Some(checkpoint) = checkpoint else { return };
        let (pace, last) = unpack(checkpoint, clock.instant_of(checkpoint.unix_ms, now));
        let input = checkpoint.renumbering.map(|renumbering| Input::spliced(renumbering, last));
        self.pace = pace;
        self.last = Some(last);
        self.certainty = Certainty::Elsewhere;
        self.ours = Some(Box::new(Ours { input, ..Ours::default() }));
        self.reported.get_or_insert_default().checkpoint = Some(checkpoint);
    }

    /// The last packet of a source that is ours, if that is known exactly.
    pub(in crate::engine) fn final_packet(&self) -> Option<LastPacket> {
        self.last.filter(|_| self.is_ours() && self.certainty == Certainty::Exact)
    }

    /// The other session has ended with this packet, so no estimate is needed. Does nothing unless the
    /// checkpoint is from just before it.
    pub(in crate::engine) fn follow(&mut self, packet: LastPacket) {
        let is_next = self.last.is_some_and(|known| {
            known.ssrc == packet.ssrc && packet.sequence.wrapping_sub(known.sequence) <= BEHIND_MAX
        });
        if is_next && self.certainty == Certainty::Elsewhere {
            self.last = Some(packet);
            self.certainty = Certainty::Exact;
            self.interrupt();
        }
    }

    /// The other session has stopped sending.
    pub(in crate::engine) fn take_over(&mut self, now: Instant) {
        let (Certainty::Elsewhere, Some(last)) = (self.certainty, self.last) else { return };
        self.last = Some(estimate(self.pace, last, now.saturating_duration_since(last.at), now));
        let wait = if self.renumbering().is_some() { ESTIMATE_WAIT } else { Duration::ZERO };
        self.certainty = Certainty::Estimated { waits_until: now + wait, was_sent: false };
    }
}

fn unpack(checkpoint: SourceCheckpoint, at: Instant) -> (Pace, LastPacket) {
    let SourceCheckpoint { ssrc, sequence, timestamp, .. } = checkpoint;
    let mut pace = Pace::default();
    pace.set_clock(checkpoint.clock_hz);
    pace.set_packet(checkpoint.packet_ticks);
    (pace, LastPacket { ssrc, sequence, timestamp, at })
}

/// The highest numbers that a source can have reached after a time.
fn estimate(pace: Pace, last: LastPacket, elapsed: Duration, at: Instant) -> LastPacket {
    let time = elapsed + (elapsed / 8).min(MARGIN_MAX);
    let sequence = pace::after(last.sequence, pace.packets(time) + 1);
    LastPacket { sequence, timestamp: last.timestamp.wrapping_add(pace.ticks(time)), at, ..last }
}

/// Whether a session that has only `known` would continue the source as it is now.
fn leads_to(known: SourceCheckpoint, current: SourceCheckpoint, now: Instant) -> bool {
    let identity = |of: SourceCheckpoint| (of.ssrc, of.clock_hz, of.renumbering);
    let (pace, last) = unpack(known, now);
    let elapsed = Duration::from_millis(current.unix_ms.saturating_sub(known.unix_ms));
    let estimate = estimate(pace, last, elapsed, now);
    let packets = estimate.sequence.wrapping_sub(current.sequence).cast_signed();
    let ticks = pace.next(estimate, now).timestamp.wrapping_sub(current.timestamp).cast_signed();
    identity(known) == identity(current) && (0..=AHEAD_MAX).contains(&packets) && ticks >= 0
}
