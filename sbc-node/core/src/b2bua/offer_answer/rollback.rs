//! An offer inside a dialog that is refused leaves the session as it was (RFC 3261 §14.1).

use crate::b2bua::call::{FormerSdp, FormerSession, Leg, Media, StreamState};
use crate::b2bua::env::Cx;
use crate::b2bua::passing::Refusal;
use crate::media::Side;

impl FormerSdp {
    fn of(leg: &Leg) -> FormerSdp {
        let sdp = &leg.sdp;
        FormerSdp { local: sdp.local.clone(), remote: sdp.remote.clone(), ipv6: sdp.ipv6 }
    }

    fn restore(self, leg: &mut Leg) {
        let FormerSdp { local, remote, ipv6 } = self;
        leg.sdp.local = local;
        leg.sdp.remote = remote;
        leg.sdp.ipv6 = ipv6;
    }
}

impl Media {
    /// Remembers the current state before an in-dialog offer is tried.
    pub(crate) fn begin_offer(&mut self, a: &Leg, b: Option<&Leg>) {
        let streams = self.streams.clone();
        let a = FormerSdp::of(a);
        let b = b.map(FormerSdp::of);
        self.before = Some(Box::new(FormerSession { streams, a, b }));
    }

    /// The offer was answered.
    pub(crate) fn settle(&mut self) {
        self.before = None;
        self.offer = None;
    }

    /// The offer was refused: restores the state before it.
    pub(crate) fn roll_back(&mut self, cx: &mut Cx<'_>, a: &mut Leg, mut b: Option<&mut Leg>) {
        let Some(before) = self.before.take() else { return };
        let FormerSession { streams, a: said_by_a, b: said_by_b } = *before;
        self.offer = None;
        said_by_a.restore(a);
        if let (Some(b), Some(said)) = (b.as_deref_mut(), said_by_b) {
            said.restore(b);
        }
        for index in 0..self.streams.len() {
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
        self.stale = true;
    }

    /// Restores a stream. The anchor still has its ports.
    fn restore(&mut self, cx: &mut Cx<'_>, index: usize, old: &StreamState) -> Result<(), Refusal> {
        for (side, old_side) in [(Side::A, &old.a), (Side::B, &old.b)] {
            let Some(state) = self.streams.get_mut(index) else { return Ok(()) };
            let changed = state.kind != old.kind || state.side(side).spec != old_side.spec;
            if let Some(spec) = old_side.spec.filter(|_| changed) {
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
