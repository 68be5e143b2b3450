//! The record of an answered call, and the decision to write it again.
//!
//! The set-up writes the first record, because the answer waits for it. From then on, a digest of
//! the call is compared after each event with that of its record.

use std::hash::{BuildHasher, Hash, Hasher};

use super::call::{Call, Leg, Replica};
use super::env::Cx;
use super::restore::leg_record;
use super::view::{CallView, Progress};
use crate::contract::{ReplicatedCall, ReplicatedLeg};
use crate::media::Side;

impl Call {
    /// The record of an answered call, with everything that another node needs to carry it on. `b` is
    /// the record of leg B.
    pub(crate) fn record(&mut self, cx: &mut Cx<'_>, b: ReplicatedLeg) -> ReplicatedCall {
        let a = leg_record(cx, &self.a);
        let streams = self.stream_records(cx);
        let services = self.services_record(cx, &b);
        self.revision += 1;
        ReplicatedCall {
            id: self.key.id,
            shard_hash: self.hint.0,
            a,
            b,
            early: None,
            streams,
            started_ms: self.facts.started_ms,
            answered_ms: self.facts.answered_ms.unwrap_or(self.facts.started_ms),
            ends_by_ms: self.facts.ends_by_ms,
            dialled: str::to_owned(&self.facts.dialled),
            billing: self.facts.billing.clone(),
            recording: self.recordings.record(cx),
            services,
            answer: None,
            revision: self.revision,
        }
    }
}

impl Replica {
    /// The state of a call that was just restored. A further node would restore the same CSeqs, so
    /// our first request needs a write.
    pub(crate) fn restored(call: CallView<'_>) -> Replica {
        let seq = |side| call.leg(side).map_or(0, |leg| leg.dialog.local_seq);
        Replica { seq_limits: Some(Side::BOTH.map(seq)), ..Replica::default() }
    }

    /// Notes a change that the digest does not cover, such as an address that the relay has latched.
    pub(crate) fn outdate(&mut self) {
        self.is_outdated = true;
    }

    /// Whether the record lacks something that another node needs. If so, the caller writes the
    /// call and then calls [`Replica::note_write`].
    pub(crate) fn needs_write(
        &mut self,
        cx: &Cx<'_>,
        call: CallView<'_>,
        hasher: &impl BuildHasher,
    ) -> bool {
        let mut is_outdated = std::mem::take(&mut self.is_outdated);
        let policy = &cx.env.config.calls;
        if call.revision() == 0 || policy.commit_wait.is_none() {
            return false;
        }
        match call.progress() {
            // The record is being committed, or is deleted already.
            Progress::Answering | Progress::Ending => return false,
            Progress::Calling | Progress::Up => {}
        }
        // The next node adds a step to our CSeq, and must get beyond all that we have sent. A leg that
        // moves is written with the answer to its re-INVITE.
        let legs = [Some(call.caller()), call.callee()];
        let seqs = legs.map(|leg| leg.map_or(0, |leg| leg.dialog.local_seq));
        let next_limits = seqs.map(|seq| seq.saturating_add(policy.adopt_cseq_step / 2));
        let limits = self.seq_limits.get_or_insert(next_limits);
        is_outdated |= legs
            .iter()
            .zip(*limits)
            .any(|(leg, limit)| leg.is_some_and(|leg| !leg.moved && leg.dialog.local_seq > limit));
        // The set-up, a transfer or a takeover has just made the record.
        let is_new = self.revision != call.revision();
        // An open offer may yet be refused (RFC 3264 §8), so it waits for its answer.
        if call.has_open_offer() && !is_new && !is_outdated {
            return false;
        }
        let digest = digest(call, hasher.build_hasher());
        let has_changed = std::mem::replace(&mut self.digest, digest) != digest;
        self.revision = call.revision();
        let is_due = is_outdated || (has_changed && !is_new);
        if is_due {
            *limits = next_limits;
        }
        is_due
    }

    pub(crate) fn note_write(&mut self, revision: u32) {
        self.revision = revision;
    }
}

fn digest(call: CallView<'_>, mut hasher: impl Hasher) -> u64 {
    // A record that was written during an offer is written again with the outcome.
    call.has_open_offer().hash(&mut hasher);
    for leg in [Some(call.caller()), call.callee()].into_iter().flatten() {
        hash_leg(leg, &mut hasher);
    }
    for side in Side::BOTH {
        let Some(services) = call.media().services(side) else { continue };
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
    (leg.hop.target, leg.moved, leg.peer.allow, leg.peer.bits()).hash(hasher);
    dialog.session_record().map(|timer| (timer.expires_s, timer.we_refresh)).hash(hasher);
    (leg.sdp.version(), leg.sdp.in_force()).hash(hasher);
}
