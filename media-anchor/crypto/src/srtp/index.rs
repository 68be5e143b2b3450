//! Packet indexes: the rollover counter and the replay window (RFC 3711 §3.3).

/// Size of the replay window in packets.
const WINDOW: u64 = 960;
/// One word more than the window needs, because the highest index may be anywhere in its word.
const WORDS: usize = 16;
/// Indexes have 48 bits.
const INDEX_MAX: u64 = (1 << 48) - 1;

/// Estimates the index of a packet from its sequence number: the one nearest to the highest index
/// so far (RFC 3711 §3.3.1).
pub(super) fn estimate(highest: u64, sequence: u16) -> u64 {
    const ROLL: u64 = 1 << 16;
    let near = highest & !(ROLL - 1) | u64::from(sequence);
    if near + ROLL / 2 < highest {
        near + ROLL
    } else if near > highest + ROLL / 2 && near >= ROLL {
        near - ROLL
    } else {
        near
    }
}

/// The position of a packet's index relative to the replay window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Age {
    New,
    /// The index was used before.
    Repeated,
    /// The index is behind the window.
    Old,
    /// The index is beyond the last one that a key may protect.
    Exhausted,
}

/// The replay window: the highest index and which of the ones behind it were used.
#[derive(Clone, Debug)]
pub(super) struct Window {
    pub(super) highest: u64,
    seen: [u64; WORDS],
    /// Number of indexes marked as used. The receiver resets it with each SDP answer.
    pub(super) taken: u32,
}

impl Window {
    /// A window whose highest and only used index is `index`.
    pub(super) fn from(index: u64) -> Window {
        let mut window = Window { highest: index, seen: [0; WORDS], taken: 1 };
        window.set(index);
        window
    }

    pub(super) fn age(&self, index: u64) -> Age {
        if index > INDEX_MAX {
            Age::Exhausted
        } else if index > self.highest {
            Age::New
        } else if self.highest - index >= WINDOW {
            Age::Old
        } else if self.word(index) & 1 << (index % 64) == 0 {
            Age::New
        } else {
            Age::Repeated
        }
    }

    /// Marks an index as used; its [`Age`] must be `New`.
    pub(super) fn take(&mut self, index: u64) {
        if index > self.highest {
            let (from, to) = (self.highest / 64, index / 64);
            // These words hold indexes that leave the window.
            for word in (from + 1..=to).take(WORDS) {
                self.seen[at(word * 64)] = 0;
            }
            if to - from >= WORDS as u64 {
                self.seen = [0; WORDS];
            }
            self.highest = index;
        }
        self.set(index);
        self.taken = self.taken.saturating_add(1);
    }

    fn word(&self, index: u64) -> u64 {
        self.seen[at(index)]
    }

    fn set(&mut self, index: u64) {
        self.seen[at(index)] |= 1 << (index % 64);
    }
}

/// A run of packets with consecutive sequence numbers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Run {
    next: u16,
    len: u8,
}

impl Run {
    /// Adds a packet. Returns the length of the run that it ends.
    pub(super) fn add(&mut self, sequence: u16) -> u8 {
        let len = if self.next == sequence { self.len.saturating_add(1) } else { 1 };
        *self = Run { next: sequence.wrapping_add(1), len };
        len
    }
}

/// The position of the word with the bit of an index.
fn at(index: u64) -> usize {
    (index / 64 % WORDS as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc3711_3_3_1_the_rollover_counter_follows_the_sequence_numbers() {
        assert_eq!(estimate(65_535, 0), 65_536);
        assert_eq!(estimate(65_536, 65_535), 65_535);
        assert_eq!(estimate(5, 65_535), 65_535, "there is no counter below 0");
        assert_eq!(estimate(3 << 16 | 40_000, 10), 4 << 16 | 10);
        assert_eq!(estimate(3 << 16 | 40_000, 30_000), 3 << 16 | 30_000);
    }

    #[test]
    fn each_index_is_new_once() {
        let mut window = Window::from(100);
        assert_eq!(window.age(100), Age::Repeated);
        for index in [101, 103, 102, 1_500, 700, 99_999] {
            assert_eq!(window.age(index), Age::New, "{index}");
            window.take(index);
            assert_eq!(window.age(index), Age::Repeated, "{index}");
        }
        assert_eq!(window.age(99_999 - 959), Age::New);
        assert_eq!(window.age(99_999 - 960), Age::Old);
        assert_eq!(window.age(1 << 48), Age::Exhausted);
    }
}
