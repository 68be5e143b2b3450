//! A call after an outage: it is billed until the outage, unless it shows that it is still up.
//!
//! One side proves nothing, because a gateway may send to a phone that has hung up long ago. So each side
//! must send media or a request, or accept a request. Only a peer's BYE or transfer is enough by itself, unless the
//! call has been without audio for minutes. If the media timeout cannot decide about a call, its silent sides get
//! a session refresh.

use std::time::{Duration, Instant};

use super::CallTable;
use super::call::Call;
use crate::call::{Liveness, Silence, slot};
use crate::contract::{EndCause, ReplicatedCall, ReplicatedStreamSide, Written};
use crate::env::Cx;
use crate::media::{Side, StreamStats};
use crate::net::{Flow, INTERNAL};
use crate::routing::TrunkConfig;
use crate::service::{self, ServedCall};
use crate::sip::{Message, Method};
use crate::view::CallView;

/// The first pause between two looks at the relay's counters. It doubles until [`MEDIA_WITHIN`].
const CHECK_AFTER: Duration = Duration::from_millis(250);
/// The time for which a side may be silent before it gets a refresh, if the other one is not. It exceeds T2:
/// a peer that has hung up in the outage repeats its BYE that often (RFC 3261 §17.1.2.2), and would refuse the refresh.
const MEDIA_WITHIN: Duration = Duration::from_secs(5);
/// People hang up within this time when a call has no audio. A later BYE comes from a peer's own timer.
pub(super) const PATIENCE_MS: u64 = 300_000;
/// A shorter time without a majority is an ordinary election.
const OUTAGE_MIN: Duration = Duration::from_secs(3);
/// After a longer time without a majority, the cluster may have counted an outage of 3 s. Its count begins up to
/// 1 s before the fault, and with the default lease a node notices the fault 1 s after it.
const CLUSTER_OUTAGE_MIN: Duration = Duration::from_secs(1);

impl CallTable {
    /// Must be called when the node has its majority back. The calls that were paused since `lost_at`
    /// have had an outage. The others are written again: a node that adopts a record from before an outage
    /// treats its call as silent.
    pub(super) fn note_outage(&mut self, cx: &mut Cx<'_>, lost_at: Instant) {
        let lasted = cx.now.saturating_duration_since(lost_at);
        if lasted <= CLUSTER_OUTAGE_MIN {
            return;
        }
        for key in self.keys_where(|call| call.phase.up().is_some()) {
            if !cx.env.node.gate.is_paused(key) {
                self.with(cx, key, |call, cx| call.note_outage(cx, lost_at, false));
            } else if let Some(call) = self.slots.get_mut(key.index as usize) {
                call.note_outage(cx, lost_at, lasted > OUTAGE_MIN);
                let call = ServedCall(call.view());
                service::each_of_calls(cx, |service, cx| service.after_outage(cx, call));
            }
        }
    }

    /// Must be called before paused calls end while the node still lacks its majority.
    pub(super) fn note_open_outage(
        &mut self,
        cx: &mut Cx<'_>,
        ends: impl Fn(CallView<'_>, &Cx<'_>) -> bool,
    ) {
        let Some(lost_at) = cx.env.node.groups.majority_lost_at else { return };
        let lasted = cx.now.saturating_duration_since(lost_at);
        let is_silent = |call: CallView<'_>| {
            lasted > OUTAGE_MIN && call.phase.up().is_some() && cx.env.node.gate.is_paused(call.key)
        };
        for key in self.keys_where(|call| is_silent(call) && ends(call, cx)) {
            if let Some(call) = self.slots.get_mut(key.index as usize) {
                call.fall_silent(cx, lasted);
            }
        }
    }
}

impl Call {
    fn note_outage(&mut self, cx: &mut Cx<'_>, lost_at: Instant, was_silent: bool) {
        if was_silent {
            return self.fall_silent(cx, cx.now.saturating_duration_since(lost_at));
        }
        if self.silence.is_some() {
            return;
        }
        self.replica.is_unconfirmed = true;
        // Another node may have taken this call over and ended it, which no snapshot shows.
        let lost_ms = cx.env.clock.unix_ms(lost_at);
        let was_up = self.facts.answered_ms().is_some_and(|at_ms| at_ms <= lost_ms);
        if was_up && self.facts.written() == Written::Unsure && self.media_wait.is_none() {
            self.await_media(cx, lost_ms);
        }
    }

    /// Begins to wait for signs of life, if the record of an adopted call says that it owes them.
    pub(super) fn inherit_silence(&mut self, cx: &Cx<'_>, record: &ReplicatedCall) {
        if record.billing.silent_since_ms.is_none() {
            return;
        }
        let packets = |side: &ReplicatedStreamSide| side.tally.as_ref().map_or(0, |it| it.packets);
        let a = record.streams.iter().map(|stream| packets(&stream.a)).sum();
        let b = record.streams.iter().map(|stream| packets(&stream.b)).sum();
        self.begin_silence(cx, [a, b]);
        // The next node must know it too, however late it comes.
        self.replica.outdate();
    }

    /// The call would end now, but has to wait for a majority. It is not billed for that wait.
    pub(super) fn wait_in_silence(&mut self, cx: &mut Cx<'_>, cause: EndCause) {
        // After a media timeout, the call has already been silent for that long.
        let timeout =
            if cause == EndCause::MediaTimeout { cx.env.config.calls.media_timeout } else { None };
        self.fall_silent(cx, timeout.unwrap_or_default());
    }

    /// Nothing is known of the call for the last `unseen`.
    fn fall_silent(&mut self, cx: &mut Cx<'_>, unseen: Duration) {
        self.listen(cx);
        let unseen_ms = u64::try_from(unseen.as_millis()).unwrap_or(0);
        self.facts.fell_silent(cx.unix_ms().saturating_sub(unseen_ms));
        if self.silence.is_none() {
            let packets = self.packets(cx);
            self.begin_silence(cx, packets);
        }
    }

    fn begin_silence(&mut self, cx: &Cx<'_>, packets: [u64; 2]) {
        let sides = Side::BOTH.map(|side| match self.view().trunk(side) {
            Some(trunk) if **trunk.name() == *TrunkConfig::WAITING_ROOM => Liveness::Alive,
            Some(_) | None => Liveness::Silent { packets: packets[slot(side)] },
        });
        let check_at = Some(cx.now + CHECK_AFTER);
        self.silence = Some(Box::new(Silence { began: cx.now, sides, check_at, is_probed: false }));
    }

    /// The packets of each side that the relay has counted.
    fn packets(&self, cx: &mut Cx<'_>) -> [u64; 2] {
        let stats = match self.media.is_open() {
            true => cx.anchor.stats(self.media.id()),
            false => Vec::new(),
        };
        let sum = |packets: fn(&StreamStats) -> u64| stats.iter().map(packets).sum();
        [sum(|stream| stream.a.packets), sum(|stream| stream.b.packets)]
    }

    /// `None` if no media timeout would end the call as it is now.
    pub(super) fn media_timeout(&self, cx: &Cx<'_>) -> Option<Duration> {
        if !self.media.is_open() || self.media.may_be_silent() {
            return None;
        }
        cx.env.config.calls.media_timeout
    }

    /// A side has sent a request in its dialog.
    pub(super) fn hear_request(&mut self, cx: &Cx<'_>, side: Side, flow: &Flow, request: &Message) {
        let is_timely = self.silence.is_some() && self.may_have_waited(cx);
        let Some(silence) = &mut self.silence else { return };
        let is_bye = request.method() == Some(&Method::Bye);
        if is_bye && !is_timely {
            return;
        }
        silence.sides[slot(side)] = Liveness::Alive;
        // A transfer may end the call before its other side has shown anything.
        let leaves = is_bye || request.method() == Some(&Method::Refer);
        // A bot or a queue hangs up on a silent caller too.
        if leaves && is_timely && flow.local != INTERNAL {
            self.end_silence();
        }
    }

    /// The transfer that `transferor` has requested ends this call now. It counts as its REFER does, which
    /// may have come before the outage: the CDR is written before the transferee can show anything.
    pub(super) fn hear_transfer(&mut self, cx: &Cx<'_>, transferor: Side) {
        let is_peer = self.view().leg(transferor).is_some_and(|leg| !cx.is_internal(&leg.hop));
        if self.silence.is_some() && is_peer && self.may_have_waited(cx) {
            self.end_silence();
        }
    }

    /// Whether the people in a silent call may have stayed on the line until now.
    fn may_have_waited(&self, cx: &Cx<'_>) -> bool {
        let silent_ms = cx.unix_ms().saturating_sub(self.facts.billed_until_ms(cx.unix_ms()));
        silent_ms <= PATIENCE_MS || self.media.is_direct()
    }

    /// A side has accepted a request. The re-INVITEs of a takeover alone do not count, because the peers
    /// of a call that is over may keep their dialogs.
    pub(super) fn hear_success(&mut self, side: Side) {
        let Some(silence) = &mut self.silence else { return };
        if silence.is_probed || silence.sides[slot(side.other())] == Liveness::Alive {
            silence.sides[slot(side)] = Liveness::Alive;
        }
    }

    /// Looks for media, and ends the silence if both sides are alive. It must run before the call ends.
    pub(super) fn listen(&mut self, cx: &mut Cx<'_>) {
        if self.silence.is_none() {
            return;
        }
        let counted = self.packets(cx);
        let Some(silence) = &mut self.silence else { return };
        for (side, counted) in silence.sides.iter_mut().zip(counted) {
            if matches!(*side, Liveness::Silent { packets } if counted > packets) {
                *side = Liveness::Alive;
            }
        }
        if silence.sides == [Liveness::Alive; 2] {
            self.end_silence();
        }
    }

    fn end_silence(&mut self) {
        self.silence = None;
        self.facts.proved_alive();
        self.replica.outdate();
    }

    /// Runs after every event.
    pub(super) fn follow_silence(&mut self, cx: &mut Cx<'_>) {
        if self.phase.up().is_none() {
            self.silence = None;
        }
        if self.silence.is_none() {
            return;
        }
        self.listen(cx);
        let times_out = self.media_timeout(cx).is_some();
        let Some(silence) = &mut self.silence else { return };
        let lasted = cx.now.saturating_duration_since(silence.began);
        if silence.check_at.is_some_and(|at| at <= cx.now) {
            let next = silence.began + MEDIA_WITHIN.min(lasted * 2);
            silence.check_at = (lasted < MEDIA_WITHIN).then_some(next);
        }
        let is_one_sided = silence.sides.contains(&Liveness::Alive) && lasted >= MEDIA_WITHIN;
        if silence.is_probed || cx.env.node.lacks_majority() || (times_out && !is_one_sided) {
            return;
        }
        silence.is_probed = true;
        let sides = silence.sides;
        for side in Side::BOTH.into_iter().filter(|side| sides[slot(*side)] != Liveness::Alive) {
            // A leg that moves gets a re-INVITE anyway.
            if let Some(leg) = self.leg_mut(side).filter(|leg| !leg.moved) {
                leg.dialog.refresh_at(cx.move_turn());
            }
        }
    }
}
