//! Reads a cell that holds one telephone number, and refuses a range or several numbers.
//!
//! People put dashes and blanks within numbers as well as between them: `+49 30 555-123` is one
//! number, and `+49 30 555100-199` a hundred. The digits on both sides tell which is meant.

use sbc_files::tables::{self, narrow, trim};
use sbc_routing::routing::NumberPattern;

/// The longest number of E.164.
pub(crate) const DIGITS_MAX: usize = 15;
/// A shorter number is an extension or a service.
pub(crate) const SUBSCRIBER_DIGITS_MIN: usize = 7;
/// Fewer digits may be only the codes of a country and an area, and an exchange: `+1 212 555`.
const COMPLETE_DIGITS_MIN: usize = 8;
/// Hardly any national plan continues after this many digits with a last group: `+55 11 91234`.
const EXTENDED_DIGITS_MIN: usize = 10;

/// A number as a cell has it.
#[derive(Debug)]
pub struct Written {
    /// Without marks and separators.
    pub plain: String,
    /// An apostrophe, a formula or a URI has kept spreadsheets from changing it.
    pub is_marked: bool,
    pub is_grouped: bool,
    /// It ends like an extension, `+49 30 555100-150`, which is also a way to write a range.
    pub may_be_range: bool,
}

/// Removes the marks and separators of a number. The caller checks that only digits remain.
///
/// # Errors
/// The cell has a range or several numbers, or a spreadsheet has damaged it.
pub fn read(cell: &str) -> Result<Written, String> {
    let narrowed: String = cell.chars().map(narrow).collect();
    let text = unmarked(&narrowed).ok_or_else(|| several(cell))?;
    let is_marked = text.len() < trim(&narrowed).len();
    // The 0 of `+49 (0)30` is only dialled within the country.
    let is_international = international(text.trim_start_matches('(')).is_some();
    let text = text.replace("(0)", if is_international { " " } else { "0" });
    let may_be_range = check_gaps(cell, &text, is_international)?;
    let plain = tables::number(&text)?.into_owned();
    if plain.contains(tables::is_list_separator) {
        return Err(several(cell));
    }
    if text.starts_with(is_dash) {
        return Err(format!(
            "\"{cell}\" is a result that a spreadsheet has calculated: make the column a text column"
        ));
    }
    let is_grouped = plain != text;
    if is_too_long(&plain) && (is_grouped || !is_marked) {
        let fix = format!("write '{plain} if it is one number");
        return Err(format!("\"{cell}\" has more than the {DIGITS_MAX} digits of E.164: {fix}"));
    }
    Ok(Written { plain, is_marked, is_grouped, may_be_range })
}

/// Whether a cell has a number, valid or damaged, and not a title.
pub fn is_entry(cell: &str) -> bool {
    let start = cell.trim_start_matches(['\'', '’', '=', '"', '(', '+']);
    let is_damaged = start.starts_with(char::is_numeric) && !cell.contains(char::is_alphabetic);
    is_damaged
        || tables::whole(cell).is_err()
        || read(cell).is_ok_and(|written| written.plain.parse::<NumberPattern>().is_ok())
}

/// Whether an export has to put an apostrophe before a number, so that an import takes it.
pub fn needs_mark(number: &str) -> bool {
    is_bare(number) || is_too_long(number)
}

/// Whether a number looks as if a `+` or `0` before it were lost.
pub fn is_bare(plain: &str) -> bool {
    is_digits(plain) && plain.len() >= SUBSCRIBER_DIGITS_MIN && !plain.starts_with('0')
}

/// The text after the `+` or `00` of an international number.
pub fn international(number: &str) -> Option<&str> {
    number.strip_prefix('+').or(number.strip_prefix("00"))
}

fn is_too_long(plain: &str) -> bool {
    let digits = international(plain).unwrap_or(plain).trim_end_matches('*');
    is_digits(digits) && digits.len() > DIGITS_MAX
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_dash(c: char) -> bool {
    matches!(c, '-' | '\u{2010}'..='\u{2015}' | '\u{2212}')
}

fn several(cell: &str) -> String {
    format!("\"{cell}\" seems to be several numbers: write each number in a line of its own")
}

/// A number without the apostrophe, formula or URI around it; `None` if another follows the URI.
fn unmarked(cell: &str) -> Option<&str> {
    let cell = trim(cell);
    let formula = cell.strip_prefix("=\"").and_then(|cell| cell.strip_suffix('"'));
    let cell = trim(trim(formula.unwrap_or(cell)).trim_start_matches(['\'', '’']));
    let is_scheme =
        |name: &str| ["sip", "sips", "tel"].iter().any(|s| name.eq_ignore_ascii_case(s));
    let uri = cell.trim_start_matches('<').split_once(':').filter(|(scheme, _)| is_scheme(scheme));
    let rest = match uri {
        Some((_, rest)) => trim(rest),
        None if cell.contains('@') => cell,
        None => return Some(cell),
    };
    let (user, tail) = rest.split_at(rest.find(['@', ';', '>']).unwrap_or(rest.len()));
    // RFC 3966 §3: a parameter has a name, and neither blanks nor commas.
    let is_parameter = |text: &str| text.starts_with(char::is_alphabetic) && !text.contains(':');
    let is_one = tail.split(';').skip(1).all(is_parameter)
        && !tail.contains(|c: char| c.is_whitespace() || matches!(c, ',' | '|'));
    is_one.then_some(user)
}

/// Refuses a number with a gap that parts two numbers. Returns whether one may do so.
fn check_gaps(cell: &str, text: &str, is_international: bool) -> Result<bool, String> {
    let range = || {
        let fix = "write a line for each number or DID range, such as +49305551*, and one number without the gap";
        format!("\"{cell}\" seems to be a range: {fix}")
    };
    let is_digit = |c: char| c.is_ascii_digit();
    let text = text.trim_start_matches('(');
    let text = international(text).unwrap_or(text);
    let groups: Vec<&str> = text.split(|c| !is_digit(c)).filter(|part| !part.is_empty()).collect();
    let rest = text.trim_start_matches(|c| !is_digit(c));
    let gaps: Vec<&str> = rest.split(is_digit).filter(|part| !part.is_empty()).collect();
    if gaps.iter().any(|gap| is_range_sign(gap)) || rest.ends_with(is_dash) {
        return Err(range());
    }
    let digits = groups.concat();
    let mut may_be_range = false;
    let mut at = 0;
    for (index, (group, gap)) in groups.iter().zip(&gaps).enumerate() {
        at += group.len();
        let (left, right) = digits.split_at(at);
        if right.is_empty() {
            break;
        }
        let sides = Sides { left, right, is_international, is_left_grouped: index > 0 };
        if !gap.contains(|c| is_dash(c) || c == '/') {
            if sides.are_two_numbers() {
                return Err(several(cell));
            }
            continue;
        }
        // A sign that stands between all groups is only the style of the writer.
        let stands_out = *gap != "-" && gaps.iter().filter(|other| *other == gap).count() == 1;
        // `+7 495 123-80-89` ends in pairs.
        let is_pair = group.len() == 2 && gaps.get(..index).and_then(<[_]>::last) == Some(gap);
        if !is_pair && sides.are_ends_of_range(stands_out) {
            return Err(range());
        }
        if sides.are_two_numbers() {
            return Err(several(cell));
        }
        may_be_range |= left.len() >= EXTENDED_DIGITS_MIN && sides.start().is_some();
    }
    Ok(may_be_range)
}

/// Whether a gap means "up to" wherever it stands.
fn is_range_sign(gap: &str) -> bool {
    let word = gap.trim_matches(|c: char| c.is_whitespace() || c == '+').to_lowercase();
    gap.contains("..")
        || gap.contains(['…', '~', '〜'])
        || ["to", "through", "thru", "bis", "à", "al", "tot", "t/m"].contains(&word.as_str())
}

/// The digits before and after a gap.
struct Sides<'d> {
    left: &'d str,
    right: &'d str,
    is_international: bool,
    is_left_grouped: bool,
}

impl Sides<'_> {
    /// Whether the left side may be a number by itself: it is long, or an extension like the right.
    fn is_left_complete(&self) -> bool {
        let are_extensions = !self.is_international
            && !self.is_left_grouped
            && self.left.len() == self.right.len()
            && self.left.len() > 2
            && !self.left.starts_with('0');
        self.left.len() >= COMPLETE_DIGITS_MIN || are_extensions
    }

    /// The last digits of the left side, as many as the right side has.
    fn counterpart(&self) -> Option<&str> {
        self.left.get(self.left.len().checked_sub(self.right.len())?..)
    }

    /// The counterpart, if a range could lead from it to the right side.
    fn start(&self) -> Option<&str> {
        self.counterpart().filter(|start| *start < self.right)
    }

    /// The number of first digits that the right side shares with its counterpart.
    fn shared(&self) -> usize {
        let pairs = self.counterpart().unwrap_or("").bytes().zip(self.right.bytes());
        pairs.take_while(|(left, right)| left == right).count()
    }

    /// `stands_out` is set for a gap that is more than a hyphen, and the only one of its kind.
    fn are_ends_of_range(&self, stands_out: bool) -> bool {
        let Some(start) = self.start().filter(|_| self.is_left_complete()) else { return false };
        let mut differing = start.bytes().zip(self.right.bytes()).skip(self.shared());
        let is_block = differing.all(|pair| pair == (b'0', b'9'));
        let is_hundreds = start.ends_with("00") && self.right.ends_with("99");
        stands_out || is_block || is_hundreds
    }

    fn are_two_numbers(&self) -> bool {
        let left_min =
            if self.is_international { COMPLETE_DIGITS_MIN } else { SUBSCRIBER_DIGITS_MIN };
        let are_long = self.left.len() >= left_min && self.right.len() >= SUBSCRIBER_DIGITS_MIN;
        // Neighbours differ in their last digits: `555100 555101`, `110 112`.
        let shared_min = if self.left.len() == 3 { 2 } else { 3 };
        let is_repeated = self.right.len() > 4 || self.right.len() == self.left.len();
        let are_neighbours = self.is_left_complete() && is_repeated && self.shared() >= shared_min;
        // A person who groups digits does not leave a whole number in one piece.
        let is_appended = !self.is_left_grouped
            && self.left.len() >= EXTENDED_DIGITS_MIN
            && self.right.len() > 1
            && self.start().is_some();
        are_long || are_neighbours || is_appended
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn plain(cell: &str) -> Result<String, String> {
        read(cell).map(|written| written.plain)
    }

    #[test]
    fn the_groups_of_national_conventions_are_one_number() {
        for cell in [
            "+49 30 555-678",
            "+49 30 5551-0",
            "+49 30 12345-67",
            "+49 30 555100-0",
            "+49 6221 - 555100",
            "+49 33203 1234567",
            "030 – 555100",
            "06221 - 55510",
            "030 / 555 100",
            "+1 212-555-6799",
            "+1 (212) 255-2559",
            "+55 11 91234-5678",
            "+81 90 – 1234 – 5678",
            "+7 495 123-80-89",
            "+91 98765 98799",
            "+33 1 23 45 67 89",
            "01.23.45.67.89",
            "2012 2034",
            "+49 30 555*",
        ] {
            let digits: String = cell.chars().filter(|c| "+*0123456789".contains(*c)).collect();
            assert_eq!(plain(cell), Ok(digits), "{cell}");
        }
        for cell in ["'+49 (0)30 1", "<sip:+49301@a.example:5060;user=phone>", "＋４９ ３０ １"]
        {
            assert_eq!(plain(cell).as_deref(), Ok("+49301"), "{cell}");
        }
        assert_eq!(plain("'+4930555100123456").as_deref(), Ok("+4930555100123456"));
    }

    #[test]
    fn a_cell_that_is_not_one_number_is_refused_with_the_cause() {
        for (cell, cause) in [
            ("+49 30 555100 - 555199", "range"),
            ("+49 (0)30 555100 – 150", "range"),
            ("+49 30 555100-99", "range"),
            ("+49 30 555100-299", "range"),
            ("+49 30 555100/101", "range"),
            ("+49 30 5551-", "range"),
            ("tel:+4930555200..299", "range"),
            ("030 555100 bis 555199", "range"),
            ("100-299", "range"),
            ("+4930555100-150", "several"),
            ("030 555100 555101", "several"),
            ("0305551 0406662", "several"),
            ("1001 1002", "several"),
            ("110 112", "several"),
            ("+49 (0)30 555100;+4940777", "several"),
            ("tel:+4930555100;+4940777", "several"),
            ("sip:+4930@a.example sip:+4940@a.example", "several"),
            ("+4930555100123456", "15 digits"),
            ("-555081", "calculated"),
            ("4,93056E+11", "spreadsheet"),
        ] {
            let refusal = plain(cell).unwrap_err();
            assert!(refusal.contains(cause), "{cell}: {refusal}");
        }
    }

    proptest! {
        #[test]
        fn no_spelling_of_a_range_becomes_a_number(
            area in "(\\+49 ?|0049 ?|\\+49 \\(0\\)|0)[1-9][0-9]{1,3}[ /-]?",
            stem in "[1-9][0-9]{3,4}",
            sign in " ?(-|–|—|\\.\\.|\\.\\.\\.|…|~) ?| to | bis ",
            repeated in 0..3,
        ) {
            let end = match repeated {
                0 => "99".to_owned(),
                1 => format!("{stem}99"),
                _ => format!("{area}{stem}99"),
            };
            let cell = format!("{area}{stem}00{sign}{end}");
            prop_assert!(plain(&cell).is_err(), "{cell}");
        }

        #[test]
        fn two_numbers_never_become_one(
            first in "(\\+[1-9]|0[1-9])[0-9]{7,10}",
            gap in "[ \u{a0}]{1,2}| ?[/,;&-] ?",
            second in "(\\+[1-9]|0[1-9])[0-9]{6,10}",
        ) {
            let cell = format!("{first}{gap}{second}");
            prop_assert!(plain(&cell).is_err(), "{cell}");
        }

        #[test]
        fn any_cell_keeps_its_digits_or_is_refused(cell in "[0-9０+ ()/.,'=\"–…Ea*-]{0,24}") {
            let digits = |text: &str| text.chars().map(narrow).filter(|c| ('1'..='9').contains(c)).collect::<String>();
            if let Ok(plain) = plain(&cell) {
                prop_assert_eq!(digits(&plain), digits(&cell));
            }
        }
    }
}
