//! An offer inside a dialog that is refused leaves the session as it was (RFC 3261 §14.1).

use super::media::Media;
use super::passing::Refusal;
use crate::call::{Leg, Renegotiation, Round, StreamState};
use crate::env::Cx;
use crate::media::Side;

impl Media {
    /// Remembers the current state before an in-dialog offer is tried.
    pub(super) fn begin_offer(&mut self, a: &mut Leg, b: Option<&mut Leg>) {
        a.sdp.remember();
        if let Some(b) = b {
            b.sdp.remember();
        }
        let renegotiation = Renegotiation { streams: self.streams.clone(), offer: None };
        self.round = Round::InDialog(Box::new(renegotiation));
    }

    /// The offer was answered.
    pub(crate) fn settle(&mut self) {
        self.round = Round::Idle;
    }

    /// The offer was refused: restores the state before it.
    pub(crate) fn roll_back(&mut self, cx: &mut Cx<'_>, a: &mut Leg, mut b: Option<&mut Leg>) {
        let Round::InDialog(before) = &mut self.round else { return };
        let streams = std::mem::take(&mut before.streams);
        self.round = Round::Idle;
        a.sdp.roll_back();
        if let Some(b) = &mut b {
            b.sdp.roll_back();
        }
        for index in 0..self.streams.len() {
            // A stream that had ports before the offer is restored. One that the offer added is dropped.
            let was_on = |old: &&StreamState| old.a.local.is_some() || old.b.local.is_some();
            let restored = match streams.get(index).filter(was_on) {
                Some(old) => self.restore(cx, index, old),
                None => {
                    self.drop_stream(cx, index);
                    Ok(())
                }
            };
            if restored.is_err() {
                cx.env.stats.media_errors += 1;
            }
        }
        self.streams.truncate(streams.len());
        self.protect_again(cx, a, b.as_deref());
    }

    /// Restores a stream. The anchor still has its ports.
    fn restore(&mut self, cx: &mut Cx<'_>, index: usize, old: &StreamState) -> Result<(), Refusal> {
        for (side, old_side) in [(Side::A, &old.a), (Side::B, &old.b)] {
            let Some(state) = self.streams.get_mut(index) else { return Ok(()) };
            let changed = state.kind != old.kind || state.side(side).spec != old_side.spec;
            if changed && let Some(spec) = old_side.spec {
                self.bind(cx, index, old.kind, side, spec)?;
            }
            if let Some(remote) = old_side.remote {
                self.set_remote(cx, index, side, remote, false)?;
            }
        }
        if let Some(state) = self.streams.get_mut(index) {
            state.kind = old.kind;
        }
        Ok(())
    }
}
