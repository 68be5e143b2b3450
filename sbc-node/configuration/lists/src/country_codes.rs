//! Tells the national numbers in a list of callers from international ones that have lost their `+`.
//!
//! Callers are compared in E.164, so a national number in a list fits nobody. The digits alone do not
//! show which kind a number is. The country codes that the trunks' `translate-in` adds are the evidence.

use sbc_routing::routing::{Field, Translation};

use crate::number::{SUBSCRIBER_DIGITS_MIN, international};

/// The country code of the North American Numbering Plan, whose national numbers all have ten digits.
const NANP: &str = "1";
const NANP_DIGITS: usize = 10;
/// Most international numbers have at least this many digits, and most national ones have fewer.
const LONG_DIGITS_MIN: usize = 11;
/// A shorter number does not fit the same digits with a `+`.
const INTERNATIONAL_DIGITS_MIN: usize = 9;

/// The country codes that a configuration puts before the national numbers of callers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct CountryCodes(Vec<String>);

/// The way in which an entry is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Notation {
    /// It has `+` or `00`, is a short service number, or cannot be national.
    Complete,
    /// Ten digits, which can only lack `+1`.
    NorthAmerican,
    /// It begins with one of the country codes, so it has lost its `+`.
    HomeWithoutPlus,
    /// A foreign number that has lost its `+`, or a long national number that has lost its `0`.
    Ambiguous,
    National,
}

impl CountryCodes {
    /// Codes without their `+`, in ascending order.
    pub fn new(codes: &[&str]) -> CountryCodes {
        CountryCodes(codes.iter().map(|code| (*code).to_owned()).collect())
    }

    /// The codes in replacements such as `+49$1`.
    pub fn of<'a>(rules: impl IntoIterator<Item = &'a Translation>) -> CountryCodes {
        let mut codes: Vec<String> = rules.into_iter().filter_map(added_code).collect();
        codes.sort();
        // A rule for local numbers adds an area code too: `+4930$1`.
        codes.dedup_by(|longer, code| longer.starts_with(code.as_str()));
        CountryCodes(codes)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Classifies a number or block that has no separators.
    pub(crate) fn notation(&self, entry: &str) -> Notation {
        let digits = entry.trim_end_matches('*');
        let is_block = digits.len() < entry.len();
        if international(entry).is_some() || (!is_block && digits.len() < SUBSCRIBER_DIGITS_MIN) {
            return Notation::Complete;
        }
        if digits.starts_with('0') {
            return Notation::National;
        }
        let is_nanp = self.0 == [NANP];
        if let Some(code) = self.0.iter().find(|code| digits.starts_with(code.as_str())) {
            let digits_min = if code == NANP { LONG_DIGITS_MIN } else { INTERNATIONAL_DIGITS_MIN };
            let is_whole = is_block || digits.len() >= digits_min;
            return if is_whole { Notation::HomeWithoutPlus } else { Notation::National };
        }
        match digits.len() {
            // A block has no telling length, so only a known country can show that its code is missing.
            _ if is_block && self.is_empty() => Notation::Complete,
            _ if is_block => Notation::National,
            NANP_DIGITS if is_nanp => Notation::NorthAmerican,
            ..LONG_DIGITS_MIN => Notation::National,
            _ if is_nanp || self.is_empty() => Notation::Complete,
            _ => Notation::Ambiguous,
        }
    }
}

fn added_code(rule: &Translation) -> Option<String> {
    let is_for_callers = rule.fields.is_empty()
        || rule.fields.iter().any(|field| matches!(field, Field::From | Field::Pai));
    let (code, _) = rule.replace.strip_prefix('+')?.split_once('$')?;
    if !is_for_callers || code.is_empty() {
        return None;
    }
    Some(if code.starts_with(NANP) { NANP } else { code }.to_owned())
}
