//! Finds the rollover counter of a source that another node has received before. The counter is not in
//! the packets (RFC 3711 §3.3.1), so the possible ones are tried until a packet is authentic.

/// Number of counters that are tried for one packet. Video of 1,000 packets per second needs four
/// hours for that many rollovers.
const TRIES: u32 = 256;
/// Maximum budget of tries: enough for several sources at the same time.
const SAVED_MAX: u32 = 16 * TRIES;
/// Number of tries that each packet adds to the budget. A flood of forged packets costs no more
/// than this per packet, and the source is found when the flood is over.
const EARNED: u32 = 8;

/// The remaining budget of tries.
pub(super) struct Search {
    left: u32,
}

impl Default for Search {
    fn default() -> Search {
        Search { left: SAVED_MAX }
    }
}

impl Search {
    /// Possible indexes of a packet in ascending order, beginning with the rollover counter of the
    /// highest index so far. That index may be far too low: it may come from a replay of an old
    /// packet.
    pub(super) fn indexes(
        &mut self,
        highest: Option<u64>,
        sequence: u16,
    ) -> impl Iterator<Item = u64> + use<> {
        let tries = self.left.min(TRIES);
        self.left = (self.left - tries + EARNED).min(SAVED_MAX);
        let first = highest.unwrap_or(0) >> 16;
        (first..first + u64::from(tries)).map(move |counter| counter << 16 | u64::from(sequence))
    }
}
