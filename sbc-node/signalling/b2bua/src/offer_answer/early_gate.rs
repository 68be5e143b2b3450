//! Keeps the media of a side from the other one until the answer, unless it is authorised
//! (`message/early_media.rs`). The SDPs and the record of the call do not show that.

use super::media::Media;
use crate::call::{Leg, Phase, slot};
use crate::env::Cx;
use crate::media::{Remote, Side};
use crate::message::early_media;
use crate::sdp::Direction;

impl Media {
    /// Runs after every event.
    pub(crate) fn gate_early_media(&mut self, cx: &mut Cx<'_>, a: &Leg, phase: &Phase) {
        let allowed = self.allowed_early(a, phase).unwrap_or(Direction::SendRecv);
        let muted = [!allowed.receives(), !allowed.sends()];
        if std::mem::replace(&mut self.muted, muted) == muted {
            return;
        }
        for (index, stream) in self.streams.iter().enumerate() {
            for side in Side::BOTH {
                let Some(remote) = stream.of(side).remote else { continue };
                if cx.anchor.remote(self.id, index, side, &self.gated(side, remote), false).is_err()
                {
                    cx.env.stats.media_errors += 1;
                }
            }
        }
    }

    /// `None` unless a gate is shut. A transferee gets no early media anyway, and no emergency call is gated.
    fn allowed_early(&self, a: &Leg, phase: &Phase) -> Option<Direction> {
        let Phase::Setup(setup) = phase else { return None };
        let trying = setup.trying()?;
        let b = trying.fork(self.fork).map(|fork| &*fork.leg).or_else(|| trying.leg())?;
        let allowed = early_media::allowed(setup.invite(), a, b);
        let is_gated =
            allowed != Direction::SendRecv && setup.referred.is_none() && !setup.is_emergency();
        is_gated.then_some(allowed)
    }

    /// The endpoint of a side as the relay gets it.
    pub(super) fn gated(&self, side: Side, remote: Remote) -> Remote {
        Remote { sends: remote.sends && !self.muted[slot(side)], ..remote }
    }
}
