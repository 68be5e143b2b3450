//! Decides when a call is replicated again.
//!
//! The set-up writes the first record, because the answer waits for it. From then on, a digest of
//! the call is compared after each event with that of its record.

use std::hash::{BuildHasher, Hash, Hasher};

use super::call::{Leg, Replica};
use super::env::Cx;
use super::view::{CallView, Progress};
use crate::media::Side;

impl Replica {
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
        let is_outdated = std::mem::take(&mut self.is_outdated);
        let policy = &cx.env.config.calls;
        if call.revision() == 0 || policy.commit_wait.is_none() {
            return false;
        }
        match call.progress() {
            // The record is being committed, or is deleted already.
            Progress::Answering | Progress::Ending => return false,
            Progress::Calling | Progress::Up => {}
        }
        // The set-up, a transfer or a takeover has just made the record.
        let is_new = self.revision != call.revision();
        // An open offer may yet be refused (RFC 3264 §8), so it waits for its answer.
        if call.has_open_offer() && !is_new && !is_outdated {
            return false;
        }
        let digest = digest(call, policy.adopt_cseq_step, hasher.build_hasher());
        let has_changed = std::mem::replace(&mut self.digest, digest) != digest;
        self.revision = call.revision();
        is_outdated || (has_changed && !is_new)
    }

    pub(crate) fn note_write(&mut self, revision: u32) {
        self.revision = revision;
    }
}

fn digest(call: CallView<'_>, cseq_step: u32, mut hasher: impl Hasher) -> u64 {
    // A record that was written during an offer is written again with the outcome.
    call.has_open_offer().hash(&mut hasher);
    for leg in [Some(call.caller()), call.callee()].into_iter().flatten() {
        hash_leg(leg, cseq_step, &mut hasher);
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
fn hash_leg(leg: &Leg, cseq_step: u32, hasher: &mut impl Hasher) {
    let dialog = &leg.dialog;
    (&dialog.target, &dialog.local, &dialog.remote).hash(hasher);
    // The next node adds the step to our CSeq, and must get beyond all that we have sent.
    (dialog.local_seq / (cseq_step / 2).max(1)).hash(hasher);
    (leg.hop.target, leg.moved, leg.peer.allow, leg.peer.bits()).hash(hasher);
    dialog.session_record().map(|timer| (timer.expires_s, timer.we_refresh)).hash(hasher);
    (leg.sdp.version(), leg.sdp.in_force()).hash(hasher);
}
