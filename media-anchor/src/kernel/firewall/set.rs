//! The sets and maps of nftables, and lookups in them with keys that may be known only in part.

use super::ruleset::{Bytes, Verdict};
use super::value::{Byte, Truth, is_above, is_below, is_between};

/// One element as the kernel lists it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Listed {
    /// Empty for the catch-all element.
    pub(super) key: Bytes,
    /// False if the key is the first value after an interval. Such an element sorts before the
    /// beginning of an adjacent interval.
    pub(super) is_member: bool,
    /// The upper bounds in a set of concatenated intervals.
    pub(super) key_end: Option<Bytes>,
    pub(super) verdict: Verdict,
    /// It has a rate limit or a quota, and so matches only some packets.
    pub(super) is_limited: bool,
}

#[derive(Debug, PartialEq, Eq)]
struct Element {
    low: Bytes,
    high: Bytes,
    verdict: Verdict,
    is_limited: bool,
}

/// The kinds of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Keys {
    Exact,
    Intervals,
    /// Each field has its own interval. The numbers are the lengths of the fields in the registers.
    ConcatenatedIntervals(Vec<usize>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Set {
    pub(super) key_len: usize,
    keys: Keys,
    /// Sorted. `None` if there are too many to read.
    elements: Option<Vec<Element>>,
    catch_all: Option<Verdict>,
    /// All elements have the same effect, so one that may match decides a lookup.
    is_uniform: bool,
}

pub(super) struct LookupResult {
    pub(super) truth: Truth,
    /// The distinct verdicts of the elements that may match. `Continue` outside of verdict maps.
    pub(super) verdicts: Vec<Verdict>,
    /// The key differs between the packets of a flow, and so may the element.
    pub(super) varies: bool,
}

impl Set {
    pub(super) fn new(key_len: usize, keys: Keys, mut listed: Vec<Listed>) -> Set {
        let catch_all = listed.iter().find(|it| it.key.is_empty()).map(|it| it.verdict);
        listed.retain(|it| it.key.len() == key_len);
        listed.sort_unstable();
        let mut elements = Vec::new();
        for (at, element) in listed.iter().enumerate().filter(|(_, it)| it.is_member) {
            let high = match (&keys, listed.get(at + 1)) {
                (Keys::Intervals, Some(next)) => predecessor(&next.key),
                (Keys::Intervals, None) => smallvec::from_elem(0xff, key_len),
                (Keys::Exact | Keys::ConcatenatedIntervals(_), _) => {
                    element.key_end.as_ref().unwrap_or(&element.key).clone()
                }
            };
            let Listed { verdict, is_limited, .. } = *element;
            elements.push(Element { low: element.key.clone(), high, verdict, is_limited });
        }
        let is_uniform =
            elements.iter().all(|it| it.verdict == Verdict::Continue && !it.is_limited);
        Set { key_len, keys, elements: Some(elements), catch_all, is_uniform }
    }

    /// A set whose elements are not known. If it is a verdict map, it may drop.
    pub(super) fn unknown(key_len: usize, is_verdict_map: bool) -> Set {
        let verdict = if is_verdict_map { Verdict::Drop } else { Verdict::Continue };
        Set {
            key_len,
            keys: Keys::Exact,
            elements: None,
            catch_all: Some(verdict),
            is_uniform: false,
        }
    }

    pub(super) fn look_up(&self, key: &[Byte]) -> LookupResult {
        let Some(elements) = &self.elements else {
            let zero = vec![0; key.len()];
            let varies = is_between(key, &zero, &zero) == Truth::Varies;
            return LookupResult {
                truth: Truth::Maybe,
                verdicts: Vec::from_iter(self.catch_all),
                varies,
            };
        };
        let mut found = LookupResult { truth: Truth::No, verdicts: Vec::new(), varies: false };
        for element in self.candidates(elements, key) {
            let limit = if element.is_limited { Truth::Varies } else { Truth::Yes };
            found.add(self.contains(element, key).and(limit), element.verdict);
            if self.is_uniform && found.truth != Truth::No {
                break;
            }
        }
        if let Some(verdict) = self.catch_all
            && found.truth != Truth::Yes
        {
            found.add(Truth::Yes, verdict);
        }
        found.verdicts.sort_unstable();
        found.verdicts.dedup();
        found
    }

    fn candidates<'s>(&self, elements: &'s [Element], key: &[Byte]) -> &'s [Element] {
        let elements = &elements[..elements.partition_point(|it| !is_below(key, &it.low))];
        match self.keys {
            Keys::Exact | Keys::Intervals => {
                &elements[elements.partition_point(|it| is_above(key, &it.high))..]
            }
            // Their upper bounds are not sorted.
            Keys::ConcatenatedIntervals(_) => elements,
        }
    }

    fn contains(&self, element: &Element, key: &[Byte]) -> Truth {
        let Keys::ConcatenatedIntervals(lengths) = &self.keys else {
            return is_between(key, &element.low, &element.high);
        };
        let mut truth = Truth::Yes;
        let mut start = 0;
        for len in lengths {
            let field = start..start + len;
            start = field.end;
            truth = truth.and(
                match (
                    key.get(field.clone()),
                    element.low.get(field.clone()),
                    element.high.get(field),
                ) {
                    (Some(value), Some(low), Some(high)) => is_between(value, low, high),
                    _ => Truth::Maybe,
                },
            );
        }
        truth
    }
}

impl LookupResult {
    fn add(&mut self, truth: Truth, verdict: Verdict) {
        self.truth = self.truth.or(truth);
        self.varies |= truth == Truth::Varies;
        if truth != Truth::No {
            self.verdicts.push(verdict);
        }
    }
}

/// The big-endian number before `number`.
fn predecessor(number: &[u8]) -> Bytes {
    let mut result = Bytes::from(number);
    for byte in result.iter_mut().rev() {
        *byte = byte.wrapping_sub(1);
        if *byte != 0xff {
            break;
        }
    }
    result
}
