//! A call that has no media after a takeover: its BYE may have reached only the former node. A call whose first
//! commit was open at a loss of the majority is treated alike, because another node may have had it since.
//!
//! Until media comes, prepaid time is not reported. If the media timeout comes first, or a peer disowns the
//! call, it is billed until the former node last served it. A call without a media timeout waits only for a
//! repetition of that BYE.

use std::time::Duration;

use super::call::Call;
use crate::call::MediaWait;
use crate::env::Cx;
use crate::media::{Side, SideStats};

/// The first pause between two looks at the relay's counters. It doubles until [`CHECK_EVERY`].
const CHECK_AFTER: Duration = Duration::from_millis(250);
/// The longest such pause.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// The time by which the relay may be late in reporting a media timeout.
const TIMEOUT_LATE: Duration = Duration::from_secs(3);
/// Exceeds T2, the longest pause between two copies of a BYE (RFC 3261 §17.1.2.2).
const BYE_REPEATED_WITHIN: Duration = Duration::from_secs(5);
/// The most packets that count as no media, because a peer that has just hung up may still send some.
const TRAILING_PACKETS: u64 = 25;

impl Call {
    /// Must be called for each answered call that another node may have ended since `served_ms`, once its
    /// media is open.
    pub(super) fn await_media(&mut self, cx: &mut Cx<'_>, served_ms: u64) {
        // After an outage, the stricter rules of `silence.rs` apply.
        if self.silence.is_some() {
            return;
        }
        self.facts.went_unheard(served_ms);
        let packets = self.packets_of_peers(cx);
        let wait = MediaWait { began: cx.now, packets, check_at: cx.now + CHECK_AFTER };
        self.media_wait = Some(Box::new(wait));
    }

    /// Runs after every event.
    pub(super) fn follow_media_wait(&mut self, cx: &mut Cx<'_>) {
        let Some(wait) = &self.media_wait else { return };
        if self.phase.up().is_none() {
            self.media_wait = None;
        } else if wait.check_at <= cx.now {
            self.look_for_media(cx);
        }
    }

    /// Must be called when the SBC finds the call dead. If the call has had no media on this node, it is
    /// billed until its former node last served it.
    pub(super) fn bill_until_last_served(&mut self, cx: &mut Cx<'_>) {
        self.look_for_media(cx);
        if let Some(since_ms) = self.facts.unheard_since_ms() {
            self.facts.hung_up(since_ms);
        }
    }

    fn look_for_media(&mut self, cx: &mut Cx<'_>) {
        let Some(mut wait) = self.media_wait.take() else { return };
        let lasted = cx.now.saturating_duration_since(wait.began);
        // RTCP restarts the timeout too, but is not counted. A call that outlasts the timeout is up.
        let timeout = self.media_timeout(cx);
        let limit = timeout.map_or(BYE_REPEATED_WITHIN, |time| time + TIMEOUT_LATE);
        let packets = self.packets_of_peers(cx);
        // Music goes on after the party on hold has hung up.
        let has_media = timeout.is_some() && packets > wait.packets + TRAILING_PACKETS;
        if has_media || lasted >= limit {
            return self.facts.was_heard();
        }
        // A stream that is removed takes its count with it.
        wait.packets = wait.packets.min(packets);
        wait.check_at = cx.now + lasted.clamp(CHECK_AFTER, CHECK_EVERY).min(limit - lasted);
        self.media_wait = Some(wait);
    }

    /// The packets that the relay has taken from the peers.
    fn packets_of_peers(&self, cx: &mut Cx<'_>) -> u64 {
        let streams = cx.anchor.stats(self.media.id());
        let received = |side: Side, stats: &SideStats| {
            // A bot goes on sending after its caller has gone, so its packets prove nothing.
            if self.view().leg(side).is_some_and(|leg| cx.is_internal(&leg.hop)) {
                return 0;
            }
            // The relay drops all packets for a waiting room. Other drops may be those of strangers.
            let waits = self.view().waiting_room().is_some();
            stats.packets + if waits { stats.dropped } else { 0 }
        };
        streams.iter().map(|it| received(Side::A, &it.a) + received(Side::B, &it.b)).sum()
    }
}
