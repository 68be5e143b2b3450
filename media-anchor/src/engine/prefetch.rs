//! Loads the state that a batch of packets will need into the processor's caches. It changes nothing.

use media_crypto::cache::prefetch;
use smallvec::SmallVec;

use super::session::Stream;
use super::{At, Engine, Token};

/// The number of packets of a usual batch.
const INLINE: usize = 64;

impl Engine {
    /// Prepares [`Engine::packet`] for these ports. Calls `sends_by` with each port that their packets
    /// will leave from.
    ///
    /// Each loop follows one more pointer for all packets, whose target the loop before has asked for.
    pub(crate) fn prefetch(&self, ports: &[At], mut sends_by: impl FnMut(Token)) {
        let sessions =
            ports.iter().filter_map(|at| Some((self.sessions.get(at.slot as usize)?, at)));
        let streams =
            sessions.filter_map(|(session, at)| Some((session.stream(at.stream)?, at.side)));
        let streams: SmallVec<(&Stream, _), INLINE> = streams.collect();
        for &(stream, side) in &streams {
            stream.prefetch(side);
        }
        for &(stream, side) in &streams {
            let (from, to) = (stream.side(side), stream.side(side.other()));
            prefetch(stream.cell.side(side));
            for secure in [&from.secure, &to.secure].into_iter().flatten() {
                prefetch(&secure.protection);
                prefetch(&secure.rtp);
            }
            if let Some(bound) = &to.bound {
                sends_by(bound.rtp_token);
            }
            if let Some(work) = &stream.work {
                prefetch(&**work);
                to.source.prefetch();
                from.source.prefetch();
            }
        }
        for &(stream, side) in &streams {
            let srtp = |side| stream.side(side).secure.as_ref()?.rtp.srtp.as_ref();
            if let Some(srtp) = srtp(side) {
                srtp.receiver.prefetch();
            }
            if let Some(srtp) = srtp(side.other()) {
                srtp.sender.prefetch();
            }
            stream.work.iter().for_each(|work| work.prefetch_lanes());
        }
        for &(stream, side) in &streams {
            stream.work.iter().for_each(|work| work.prefetch_transcoder(side));
        }
    }
}
