//! Telephone numbers and blocks of them, as the keys of tables: all spellings of a number are equal.

use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

use crate::sip::percent_decode;

/// E.164 has 15 digits; some countries dial extensions beyond them.
pub(super) const DIGITS_MAX: usize = 17;

/// A telephone number.
///
/// It is read from a user part or a `sip:`, `sips:` or `tel:` URI. Parameters and the visual
/// separators of RFC 3966 §5.1.1 do not count, nor do blanks, `/` and the `(0)` of `+49 (0)30`.
/// `00` at the beginning is `+`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
// The decimal digits after a leading 1, or after a 2 for `+`, so that leading zeros count.
pub struct Number(NonZeroU64);

/// A number, or a block: `+4930555*` stands for all numbers that begin with these digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NumberPattern {
    pub(super) number: Number,
    pub(super) is_block: bool,
}

/// The reason why a text is not a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NumberError {
    #[error("a number consists of digits, with or without + before them")]
    NotDigits,
    #[error("a number has at most {DIGITS_MAX} digits")]
    TooLong,
    #[error("one number is expected, not a block with *")]
    Block,
}

/// A number as it is dialled, which may be longer than any [`Number`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Dialled {
    /// Its first [`DIGITS_MAX`] digits.
    head: Number,
    digits: usize,
}

impl Dialled {
    pub(super) fn read(text: &str) -> Option<Dialled> {
        let user = percent_decode(user_of(text));
        let user = user.trim_start_matches([' ', '(']);
        let mut is_international = user.starts_with('+');
        let mut rest = user.strip_prefix('+').unwrap_or(user);
        let (mut value, mut digits) = (0_u64, 0_usize);
        while let Some(&byte) = rest.as_bytes().first() {
            if is_international && let Some(after) = rest.strip_prefix("(0)") {
                rest = after;
                continue;
            }
            match byte {
                b'1'..=b'9' if !is_international && digits == 2 && value == 0 => {
                    is_international = true;
                    value = u64::from(byte - b'0');
                    digits = 1;
                }
                b'0'..=b'9' => {
                    if digits < DIGITS_MAX {
                        value = value * 10 + u64::from(byte - b'0');
                    }
                    digits += 1;
                }
                b'-' | b'.' | b'(' | b')' | b' ' | b'/' => {}
                _ => return None,
            }
            rest = rest.get(1..)?;
        }
        let kept = u32::try_from(digits.min(DIGITS_MAX)).ok().filter(|kept| *kept > 0)?;
        let mark = if is_international { 2 } else { 1 };
        Some(Dialled { head: Number(NonZeroU64::new(mark * 10_u64.pow(kept) + value)?), digits })
    }

    pub(super) fn digits(self) -> usize {
        self.digits
    }

    /// The [twin](Number::twin) of the number.
    pub(super) fn twin(self) -> Option<Dialled> {
        Some(Dialled { head: self.head.twin()?, ..self })
    }

    /// The whole number, unless it is too long.
    pub(super) fn number(self) -> Option<Number> {
        (self.digits <= DIGITS_MAX).then_some(self.head)
    }

    /// The blocks that it is in, the longest first.
    pub(super) fn blocks(self) -> impl Iterator<Item = NumberPattern> {
        let shorter = |number: &Number| NonZeroU64::new(number.0.get() / 10).map(Number);
        let numbers = std::iter::successors(Some(self.head), shorter);
        numbers.take(self.head.digits()).map(|number| NumberPattern { number, is_block: true })
    }
}

/// The user part of a URI without its parameters; any other text without its parameters.
fn user_of(text: &str) -> &str {
    // The usual case, and that of millions of rows in a list.
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'+') {
        return text;
    }
    let text = text.trim().trim_start_matches('<');
    let is_scheme =
        |name: &str| ["sip", "sips", "tel"].iter().any(|s| name.eq_ignore_ascii_case(s));
    let rest = match text.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => rest,
        Some(_) | None => text,
    };
    rest.split(['@', ';', '>']).next().unwrap_or_default()
}

impl Number {
    pub(super) fn digits(self) -> usize {
        self.0.ilog10() as usize
    }

    pub(super) fn begins_with(self, prefix: Number) -> bool {
        let further = self.0.ilog10().checked_sub(prefix.0.ilog10());
        further.is_some_and(|digits| self.0.get() / 10_u64.pow(digits) == prefix.0.get())
    }

    /// The mark and the digits.
    fn parts(self) -> (u64, u64) {
        let unit = 10_u64.pow(self.0.ilog10());
        (self.0.get() / unit, self.0.get() % unit)
    }

    /// The same digits with a `+` if this has none, and without it if it has one. Shorter numbers are
    /// taken for extensions and local numbers, and have no such twin.
    pub(super) fn twin(self) -> Option<Number> {
        const INTERNATIONAL_DIGITS_MIN: usize = 9;
        let unit = 10_u64.pow(self.0.ilog10());
        let (mark, digits) = self.parts();
        let begins_with_zero = digits < unit / 10;
        if begins_with_zero || self.digits() < INTERNATIONAL_DIGITS_MIN {
            return None;
        }
        let other_mark = if mark == 2 { 1 } else { 2 };
        NonZeroU64::new(other_mark * unit + digits).map(Number)
    }

    /// Spreads numbers evenly, also consecutive ones.
    pub(super) fn spread(self) -> u64 {
        self.scrambled() >> 40
    }

    /// A value whose high bits are spread evenly. The factor is odd, so no two numbers have the same.
    pub(super) fn scrambled(self) -> u64 {
        self.0.get().wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

impl FromStr for Number {
    type Err = NumberError;

    fn from_str(text: &str) -> Result<Number, NumberError> {
        let pattern: NumberPattern = text.parse()?;
        if pattern.is_block { Err(NumberError::Block) } else { Ok(pattern.number) }
    }
}

impl FromStr for NumberPattern {
    type Err = NumberError;

    fn from_str(text: &str) -> Result<NumberPattern, NumberError> {
        let block = user_of(text).strip_suffix('*');
        let dialled = Dialled::read(block.unwrap_or(text)).ok_or(NumberError::NotDigits)?;
        let number = dialled.number().ok_or(NumberError::TooLong)?;
        Ok(NumberPattern { number, is_block: block.is_some() })
    }
}

impl From<Number> for NumberPattern {
    fn from(number: Number) -> NumberPattern {
        NumberPattern { number, is_block: false }
    }
}

impl NumberPattern {
    pub fn is_block(self) -> bool {
        self.is_block
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (mark, digits) = self.parts();
        let plus = if mark == 2 { "+" } else { "" };
        write!(f, "{plus}{digits:0width$}", width = self.digits())
    }
}

impl fmt::Debug for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for NumberPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.number, if self.is_block { "*" } else { "" })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn all_spellings_are_one_number() {
        for text in [
            "+4930123",
            "004930123",
            " +49 (0)30 / 12-3 ",
            "0049 (0)30.123",
            "(+49) 30123",
            "%2B49%330123",
            "tel:+49-30-123;ext=7",
            "<SIPS:+4930123;isub=1@example.com;user=phone>",
        ] {
            assert_eq!(text.parse::<Number>().unwrap().to_string(), "+4930123", "{text}");
        }
        for same in ["030123", "0", "00", "00049", "+0", "4930123", "+99999999999999999"] {
            assert_eq!(same.parse::<Number>().unwrap().to_string(), same);
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "+", "*", "+*", "alice", "12a", "1+2", "++1", "1*2", "1**", "１２", "()"]
        {
            assert_eq!(text.parse::<NumberPattern>(), Err(NumberError::NotDigits), "{text}");
        }
        assert_eq!("+493012345678901234".parse::<Number>(), Err(NumberError::TooLong));
        assert_eq!("+4930*".parse::<Number>(), Err(NumberError::Block));
    }

    proptest! {
        #[test]
        fn the_canonical_text_reads_as_the_same(text in "[+0]{0,2}[-0-9(). ]{0,20}\\*?|\\PC{0,12}") {
            if let Ok(pattern) = text.parse::<NumberPattern>() {
                prop_assert_eq!(pattern.to_string().parse::<NumberPattern>(), Ok(pattern));
            }
        }
    }
}
