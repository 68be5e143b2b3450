//! Short ways to the orders that the fake anchor has for the only call of a test.

use crate::media::Side;
use crate::media::fake::{FakeAnchor, Port};

impl FakeAnchor {
    pub(super) fn side(&self, index: usize, side: Side) -> Port {
        let session = self.sessions.values().next().expect("one session");
        session.get(&(index, side)).cloned().unwrap_or_default()
    }

    pub(super) fn side_mut(&mut self, index: usize, side: Side) -> &mut Port {
        let session = self.sessions.values_mut().next().expect("one session");
        session.get_mut(&(index, side)).expect("a port")
    }

    /// The DTMF digits that were written into the audio for each side.
    pub(super) fn keys(&self) -> Vec<(Side, char)> {
        self.digits.iter().map(|((_, _, side), key)| (*side, *key)).collect()
    }
}
