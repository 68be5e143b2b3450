//! Values of a packet that may be known only in part, and the comparisons that rules make with them.

use smallvec::SmallVec;

/// The result of a condition for the packets of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Truth {
    No,
    /// It is unknown, but the same for all packets of a flow.
    Maybe,
    /// It may differ from packet to packet.
    Varies,
    Yes,
}

impl Truth {
    pub(super) fn inverted_if(self, is_inverted: bool) -> Truth {
        match self {
            Truth::No if is_inverted => Truth::Yes,
            Truth::Yes if is_inverted => Truth::No,
            Truth::No | Truth::Yes | Truth::Maybe | Truth::Varies => self,
        }
    }

    pub(super) fn or(self, other: Truth) -> Truth {
        self.max(other)
    }

    pub(super) fn and(self, other: Truth) -> Truth {
        self.inverted_if(true).or(other.inverted_if(true)).inverted_if(true)
    }
}

/// One byte of a value. The `low` bytes of a whole value, read as one big-endian number, are its lower
/// bound, and the `high` bytes its upper bound. So two bytes can stand for a range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Byte {
    low: u8,
    high: u8,
    /// The mask of the bits that are not known.
    unknown: u8,
    /// The unknown bits may differ between the packets of one flow.
    varies: bool,
}

pub(super) type Value = SmallVec<Byte, 16>;

impl Byte {
    pub(super) const ZERO: Byte = Byte::exact(0);
    pub(super) const PER_FLOW: Byte = Byte::partial(0, 0xff, false);
    pub(super) const PER_PACKET: Byte = Byte::partial(0, 0xff, true);

    pub(super) const fn exact(value: u8) -> Byte {
        Byte::partial(value, 0, false)
    }

    pub(super) const fn partial(value: u8, unknown: u8, varies: bool) -> Byte {
        Byte {
            low: value & !unknown,
            high: value | unknown,
            unknown,
            varies: varies && unknown != 0,
        }
    }

    /// The result of `(self & mask) ^ xor`.
    pub(super) fn masked(self, mask: u8, xor: u8) -> Byte {
        Byte::partial(self.low & mask ^ xor, self.unknown & mask, self.varies)
    }

    /// This byte taken out of its value, whose bounds then no longer apply to it.
    pub(super) fn alone(self) -> Byte {
        self.masked(0xff, 0)
    }

    /// Whether it may have a bit that `other` certainly lacks.
    pub(super) fn may_add_bits_to(self, other: Byte) -> bool {
        self.alone().high & !other.alone().high != 0
    }

    /// A byte that is either of the two.
    pub(super) fn either(self, other: Byte) -> Byte {
        let unknown = self.unknown | other.unknown | (self.low ^ other.low);
        Byte::partial(self.low, unknown, self.varies || other.varies)
    }
}

pub(super) fn exact(bytes: &[u8]) -> Value {
    bytes.iter().copied().map(Byte::exact).collect()
}

/// A port between `first` and `last`.
pub(super) fn port_between(first: u16, last: u16) -> [Byte; 2] {
    let unknown = if first == last { 0 } else { 0xff };
    let (low, high) = (first.to_be_bytes(), last.to_be_bytes());
    [0, 1].map(|at| Byte { low: low[at], high: high[at], unknown, varies: false })
}

/// Whether all of `value` is less than `bound`.
pub(super) fn is_below(value: &[Byte], bound: &[u8]) -> bool {
    value.iter().map(|byte| byte.high).lt(bound.iter().copied())
}

/// Whether all of `value` is greater than `bound`.
pub(super) fn is_above(value: &[Byte], bound: &[u8]) -> bool {
    value.iter().map(|byte| byte.low).gt(bound.iter().copied())
}

/// Whether `value` lies between two bounds of its length. Like the kernel, it compares byte by byte.
pub(super) fn is_between(value: &[Byte], low: &[u8], high: &[u8]) -> Truth {
    let differs = |(byte, wanted): (&Byte, &u8)| (byte.low ^ wanted) & !byte.unknown != 0;
    if low == high && value.iter().zip(low).any(differs) {
        return Truth::No;
    }
    if is_below(value, low) || is_above(value, high) {
        return Truth::No;
    }
    let reaches_below = value.iter().map(|byte| byte.low).lt(low.iter().copied());
    let reaches_above = value.iter().map(|byte| byte.high).gt(high.iter().copied());
    if !reaches_below && !reaches_above {
        Truth::Yes
    } else if value.iter().any(|byte| byte.varies) {
        Truth::Varies
    } else {
        Truth::Maybe
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_certain_result_holds_for_each_port_of_the_range(
            ends: [u16; 2], bounds: [u16; 2], mask: u16, xor: u16, is_masked: bool, pick: u16,
        ) {
            let (first, last) = (ends[0].min(ends[1]), ends[0].max(ends[1]));
            let (low, high) = (bounds[0].min(bounds[1]), bounds[0].max(bounds[1]));
            let mut port = first + pick.checked_rem((last - first).wrapping_add(1)).unwrap_or(pick);
            let mut value = port_between(first, last);
            if is_masked {
                port = port & mask ^ xor;
                value = [0, 1].map(|at| value[at].masked(mask.to_be_bytes()[at], xor.to_be_bytes()[at]));
            }
            let expected = if (low..=high).contains(&port) { Truth::Yes } else { Truth::No };
            let truth = is_between(&value, &low.to_be_bytes(), &high.to_be_bytes());
            prop_assert!(truth == expected || truth == Truth::Maybe);
            let known = is_between(&port_between(port, port), &low.to_be_bytes(), &high.to_be_bytes());
            prop_assert_eq!(known, expected);
        }
    }
}
