//! The ways in which people dial one international number.

use std::collections::BTreeSet;

use sbc_contract::routing::{Field, Trunk, translate_number};

use super::super::prober::{Prober, as_sent};
use super::super::shapes::Shape;

/// The most access codes, such as the 9 for an outside line.
const ACCESS_CODES_MAX: usize = 6;
/// Country codes have one to three digits (E.164 §6.2.1).
const COUNTRY_DIGITS_MAX: usize = 3;

pub(super) struct Spellings {
    /// The texts that routes strip from numbers, and the empty one.
    access_codes: BTreeSet<String>,
}

impl Spellings {
    pub(super) fn new(prober: &Prober<'_>) -> Spellings {
        let mut access_codes = BTreeSet::from([String::new()]);
        for (_, route) in prober.routes().filter(|(_, route)| route.strip > 0) {
            for shape in route.matches.ruri.iter().flat_map(Shape::all_of) {
                if access_codes.len() <= ACCESS_CODES_MAX {
                    access_codes.extend(shape.stem.get(..route.strip).map(str::to_owned));
                }
            }
        }
        Spellings { access_codes }
    }

    /// Texts that may stand for a number in E.164. The country of the caller is unknown, so most do not:
    /// [`is_same`] decides by the number that the SBC makes of them.
    pub(super) fn of(&self, international: &str) -> impl Iterator<Item = String> {
        let digits = international.trim_start_matches('+');
        let mut forms = Vec::from(["+", "00", "011", ""].map(|prefix| format!("{prefix}{digits}")));
        for national in (1..=COUNTRY_DIGITS_MAX).filter_map(|country| digits.get(country..)) {
            forms.extend([format!("0{national}"), national.to_owned()]);
        }
        let mut all = Vec::new();
        for code in &self.access_codes {
            all.extend(forms.iter().map(|form| format!("{code}{form}")));
        }
        all.into_iter()
    }
}

/// A number of the trunk in E.164; `None` if it does not show its country.
pub(super) fn international(source: &Trunk, number: &str) -> Option<String> {
    if number.starts_with('+') {
        return Some(number.to_owned());
    }
    let digits =
        number.strip_prefix("00").or(number.strip_prefix("011").filter(|_| dials_011(source)));
    digits.map(|digits| format!("+{digits}"))
}

/// Whether a call from `source` for `called` arrives at `target` as a call for the number `international`.
pub(super) fn is_same(source: &Trunk, target: &Trunk, called: &str, international: &str) -> bool {
    let sent = as_sent(target, called);
    if sent == as_sent(target, international) {
        return true;
    }
    // Carriers take 00 for + (E.164 §12), except in countries that dial 011.
    sent.strip_prefix("00") == international.strip_prefix('+') && !dials_011(source)
}

fn dials_011(source: &Trunk) -> bool {
    let mut number = "011442071234567".to_owned();
    translate_number(&source.config.translate_in, Field::RequestUri, &mut number);
    number == "+442071234567"
}
