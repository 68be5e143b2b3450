//! The record of an answered call, and the decision to write it again.
//!
//! The set-up writes the first record, because the answer waits for it, and so do the changes in
//! `in_dialog/commit.rs`. For all others, a digest of the call is compared after each event with that
//! of its record.

use std::hash::{BuildHasher, Hash, Hasher};
use std::time::Duration;

use super::call::Leg;
use super::env::{Cx, GroupState};
use super::inbound::tenancy::note_secrets;
use super::parts::Replicator;
use super::restore::side::{hash_sides, mark_unsettled, side_record};
use super::restore::{leg_record, services_record, stream_records};
use super::view::{CallView, Progress};
use crate::contract::{Record, ReplicatedCall, ReplicatedLeg, StoreId};
use crate::media::Side;

impl Replicator<'_> {
    /// The record of an answered call, with everything that another node needs to carry it on. `b` is
    /// the record of leg B.
    pub(crate) fn record(&mut self, cx: &mut Cx<'_>, b: ReplicatedLeg) -> Box<ReplicatedCall> {
        let call = self.call;
        let mut record = self.basic_record(cx, leg_record(cx, call.a), b);
        mark_unsettled(call, [&mut record.a, &mut record.b]);
        record.answered_ms = call.facts.answered_ms().unwrap_or(call.facts.started_ms());
        record.ends_by_ms = call.facts.ends_by_ms();
        for (side, slot) in Side::BOTH.into_iter().zip(&mut record.sides) {
            *slot = side_record(call, cx, side);
        }
        record
    }

    /// The part of a record that answered and unanswered calls have in common.
    pub(crate) fn basic_record(
        &mut self,
        cx: &mut Cx<'_>,
        a: ReplicatedLeg,
        b: ReplicatedLeg,
    ) -> Box<ReplicatedCall> {
        let call = self.call;
        let streams = stream_records(call, cx, self.replica.revision());
        let services = services_record(call, cx, &b);
        let mut billing = call.facts.billing().clone();
        note_secrets(cx, &mut billing, call, b.user.as_ref());
        self.replica.is_undated = cx.env.clock.offset_ms.is_none();
        Box::new(ReplicatedCall {
            id: call.key.id,
            shard_hash: call.hint.0,
            a,
            b,
            early: None,
            streams,
            started_ms: call.facts.started_ms(),
            answered_ms: 0,
            ends_by_ms: None,
            dialled: str::to_owned(call.facts.dialled()),
            billing,
            recording: call.recordings.record(cx),
            services,
            answer: None,
            sides: Default::default(),
            revision: self.replica.record_made(),
            written_ms: Some(cx.unix_ms()),
            served_ms: None,
            clock_offset_ms: cx.env.clock.offset_ms,
        })
    }

    /// Writes a call that is up; `None` for any other. With `wait`, the result comes as an input.
    pub(crate) fn write(&mut self, cx: &mut Cx<'_>, wait: Option<Duration>) -> Option<StoreId> {
        let b = leg_record(cx, &self.call.phase.up()?.b);
        let record = self.record(cx, b);
        self.replica.is_unconfirmed = cx.env.node.lacks_majority();
        Some(cx.store(self.call.key, Record::Call(record), wait))
    }

    /// Whether the record lacks something that another node needs. If so, the caller writes the call and
    /// then clears `Replica::is_new`.
    pub(crate) fn needs_write(&mut self, cx: &Cx<'_>, hasher: &impl BuildHasher) -> bool {
        let call = self.call;
        let mut is_outdated = std::mem::take(&mut self.replica.is_outdated);
        let policy = &cx.env.config.calls;
        if policy.commit_wait.is_none() {
            return false;
        }
        match call.progress() {
            // The record is being committed, or is deleted already.
            Progress::Answering | Progress::Ending => return false,
            Progress::Calling if self.replica.revision() == 0 => return is_outdated,
            Progress::Up if self.replica.revision() == 0 => return false,
            Progress::Calling => {}
            Progress::Up => is_outdated |= self.replica.is_unconfirmed && is_writable(call, cx),
        }
        // The next node adds a step to our CSeq, and must get beyond all that we have sent. A leg that
        // moves is written with the answer to its re-INVITE. At a fixed address it is also written when
        // that request leaves, because the next node never gets the 2xx and needs the CSeq for the ACK.
        // A hand-over writes it too, because the next node may follow too soon for a larger step.
        let waits_for_answer = |leg: &Leg| {
            leg.moved
                && leg.group != 0
                && cx.env.node.groups.state(leg.group) != GroupState::Leaving
        };
        let legs = [Some(call.a), call.phase.b_at(call.media.fork())];
        let seqs = legs.map(|leg| leg.map_or(0, |leg| leg.dialog.local_seq));
        let next_limits = seqs.map(|seq| seq.saturating_add(policy.adopt_cseq_step / 2));
        let limits = *self.replica.seq_limits.get_or_insert(next_limits);
        let is_beyond = legs.iter().zip(limits).any(|(leg, limit)| {
            leg.is_some_and(|leg| !waits_for_answer(leg) && leg.dialog.local_seq > limit)
        });
        is_outdated |= is_beyond;
        // The set-up, a change, a transfer or a takeover has just made the record.
        let is_new = self.replica.is_new;
        // An open offer may yet be refused (RFC 3264 §8), so it waits for its answer.
        if call.has_open_offer() && !is_new && !is_outdated {
            return false;
        }
        let digest = digest(call, hasher.build_hasher());
        let replica = &mut self.replica;
        replica.is_new = false;
        let has_changed = std::mem::replace(&mut replica.digest, digest) != digest;
        let is_due = is_outdated || (has_changed && !is_new);
        if is_due {
            replica.seq_limits = Some(next_limits);
        }
        is_due
    }
}

/// The address groups of the legs; 0 for a leg whose address does not float.
pub(crate) fn groups(call: CallView<'_>) -> impl Iterator<Item = u32> {
    [Some(call.a), call.callee()].into_iter().flatten().map(|leg| leg.group)
}

/// A call whose address is away may have ended on another node, and a write would bring it back.
pub(crate) fn is_writable(call: CallView<'_>, cx: &Cx<'_>) -> bool {
    !cx.env.node.lacks_majority()
        && groups(call).all(|group| cx.env.node.groups.state(group) != GroupState::Absent)
}

fn digest(call: CallView<'_>, mut hasher: impl Hasher) -> u64 {
    if call.phase.up().is_some() {
        hash_sides(call, &mut hasher);
    } else {
        // The next node must go on without a gap in RSeq (RFC 3262 §4).
        call.a.dialog.last_rseq().hash(&mut hasher);
    }
    // A record that was written during an offer is written again with the outcome.
    call.has_open_offer().hash(&mut hasher);
    for leg in [Some(call.a), call.callee()].into_iter().flatten() {
        hash_leg(leg, &mut hasher);
    }
    for side in Side::BOTH {
        let Some(services) = call.media.services(side) else { continue };
        if let Some(play) = &services.play {
            (side, &play.sound, play.began_ms, play.repeat).hash(&mut hasher);
        }
        if services.listens || services.gather.is_some() {
            (side, services.listens, services.gather.is_some()).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Covers the fields of `leg_record` that can change while a dialog lasts.
fn hash_leg(leg: &Leg, hasher: &mut impl Hasher) {
    let dialog = &leg.dialog;
    (&dialog.target, &dialog.local, &dialog.remote).hash(hasher);
    (leg.hop.target, leg.moved, dialog.moving_seq(), leg.peer.allow, leg.peer.bits()).hash(hasher);
    dialog.session_record().map(|timer| (timer.expires_s, timer.we_refresh)).hash(hasher);
    dialog.min_se().hash(hasher);
    (leg.sdp.version(), leg.sdp.in_force(), leg.sdp.history().is_held_untold).hash(hasher);
}
