//! Telephone numbers as people write them, and what spreadsheets make of them.

use std::borrow::Cow;

use super::text::{is_invisible, trim};

/// Returns the number without the spaces, dashes and brackets that only help people to read it.
///
/// # Errors
/// Numbers that a spreadsheet has destroyed, and those that can be read in two ways.
pub fn number(cell: &str) -> Result<Cow<'_, str>, String> {
    let cell = trim(cell);
    // `="+49"` and `'+49` keep a spreadsheet from calculating.
    let formula = cell.strip_prefix("=\"").and_then(|c| c.strip_suffix('"'));
    let cell = trim(formula.unwrap_or(cell)).trim_start_matches(['\'', '’']);
    if cell.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'*' | b'#'))
        || cell.strip_prefix('+').is_some_and(|c| c.bytes().all(|b| b.is_ascii_digit()))
    {
        return Ok(Cow::Borrowed(cell));
    }
    if cell.contains(is_wide) {
        let narrow: String = cell.chars().map(narrow).collect();
        return number(&narrow).map(|number| Cow::Owned(number.into_owned()));
    }
    whole(cell)?;
    if is_decimal(cell) {
        return Err(format!("\"{cell}\" is a decimal number: write it without the point or comma"));
    }
    if is_range(cell) {
        return Err(format!("\"{cell}\" is a range: write a line for each prefix"));
    }
    if cell.contains("(0)") {
        return Err(format!("\"{cell}\": leave out the (0), which is only dialled without +"));
    }
    let plain: String = cell.chars().filter(|c| !is_separator(*c)).collect();
    if plain.rfind('+').is_some_and(|at| at > 0) {
        return Err(format!("\"{cell}\" has a + within the number"));
    }
    Ok(Cow::Owned(plain))
}

/// A number or a user name as a program gives it, ready to be called. Blanks are removed from a
/// number; other texts stay as they are.
///
/// # Errors
/// A text that no address can have: neither a number nor a name.
pub fn dialled(text: &str) -> Result<Cow<'_, str>, String> {
    let text = trim(text);
    let is_plain = |c: char| !c.is_whitespace() && !c.is_control() && !is_invisible(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return Ok(Cow::Borrowed(text));
    }
    let plain = number(text)?;
    let digits = plain.strip_prefix('+').unwrap_or(&plain);
    let is_number = digits.bytes().all(|b| b.is_ascii_digit() || matches!(b, b'*' | b'#'));
    match is_number && !digits.is_empty() {
        true => Ok(plain),
        false => Err(format!("\"{}\" is neither a number nor a name", text.escape_debug())),
    }
}

/// Refuses a number in the exponent form of spreadsheets, because its digits are lost.
///
/// # Errors
/// The message says how to repair the file.
pub fn whole(text: &str) -> Result<(), String> {
    if !is_exponent(text) || text.bytes().all(|b| b.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(format!(
        "\"{text}\" is what a spreadsheet made of a number: make the column a text column and enter the \
         number again"
    ))
}

/// Whether a character has the width of a Chinese or Japanese one, as their keyboards write digits.
fn is_wide(c: char) -> bool {
    matches!(c, '\u{ff01}'..='\u{ff5e}')
}

/// The ASCII character for one of full width; any other character stays.
pub fn narrow(c: char) -> char {
    if is_wide(c) { char::from_u32(u32::from(c) - 0xfee0).unwrap_or(c) } else { c }
}

/// Refuses a name or password that a spreadsheet has turned into a number: `4.93E+09`, `101.0`.
///
/// # Errors
/// The message says how to repair the file.
pub fn unspoiled(text: &str) -> Result<(), String> {
    whole(text)?;
    let (before, after) = text.split_once(['.', ',']).unwrap_or((text, ""));
    if digits(before) && digits(after) && after.bytes().all(|b| b == b'0') {
        return Err(format!(
            "\"{text}\" is what a spreadsheet made of {before}: make the column a text column"
        ));
    }
    Ok(())
}

fn is_separator(c: char) -> bool {
    c.is_whitespace()
        || is_invisible(c)
        || matches!(c, '-' | '.' | '(' | ')' | '/' | '\u{2010}'..='\u{2015}' | '\u{2212}')
}

fn digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// `4.94E+11`, `4,94E+11`, `5E+10`.
fn is_exponent(text: &str) -> bool {
    let Some((mantissa, exponent)) = text.split_once(['e', 'E']) else { return false };
    let signed = exponent.strip_prefix(['+', '-']);
    let (whole, rest) = mantissa.split_once(['.', ',']).unwrap_or((mantissa, "0"));
    digits(whole) && digits(rest) && digits(signed.unwrap_or(exponent))
}

/// `4930.0`, `0,012`: digits with one point or comma. After a `+`, only `.0` counts: any other
/// point or comma is a separator.
fn is_decimal(text: &str) -> bool {
    let (text, plus) = text.strip_prefix('+').map_or((text, false), |text| (text, true));
    text.split_once(['.', ','])
        .is_some_and(|(whole, rest)| digits(whole) && digits(rest) && (!plus || rest == "0"))
}

/// `4930-4939`: two numbers of one length, the second the higher one and with the same beginning.
fn is_range(text: &str) -> bool {
    let text = text.strip_prefix('+').unwrap_or(text);
    let Some((from, to)) = text.split_once(['-', '–']) else { return false };
    let (from, to) = (trim(from), trim(to).trim_start_matches('+'));
    let alike = from.len() == to.len() && from.len() > 1 && from.get(..1) == to.get(..1);
    digits(from) && digits(to) && alike && to > from
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grouping_and_spreadsheet_marks_are_removed() {
        for (written, want) in [
            ("+49 30", "+4930"),
            ("+49-30.123", "+4930123"),
            ("(030) 123", "030123"),
            ("\u{202a}+49\u{a0}30\u{202c}", "+4930"),
            ("'+4930", "+4930"),
            ("=\"0049\"", "0049"),
            ("＋４９ ３０", "+4930"),
            ("#9", "#9"),
            ("4e1", "4e1"),
            ("", ""),
        ] {
            assert_eq!(number(written).as_deref(), Ok(want));
        }
    }

    #[test]
    fn names_and_passwords_that_became_numbers_are_refused() {
        for spoiled in ["4.93E+09", "4,93E+09", "4930123101.0", "101,00", "5E+10"] {
            assert!(unspoiled(spoiled).unwrap_err().contains("spreadsheet"), "{spoiled}");
        }
        for good in ["101", "4e1", "alice", "a.smith", "10.5", "1.0.0", "2024.x", "secret,1", ""] {
            assert_eq!(unspoiled(good), Ok(()), "{good}");
        }
    }

    #[test]
    fn programs_may_give_numbers_with_blanks_and_names_without() {
        for (given, want) in [
            ("+49 30 123", Some("+4930123")),
            ("+49\u{a0}30\u{202f}123", Some("+4930123")),
            (" 030 / 123-4 ", Some("0301234")),
            ("*21 7#", Some("*217#")),
            ("+49-30", Some("+49-30")),
            ("front.desk", Some("front.desk")),
            ("front desk", None),
            ("+49 (0)30 123", None),
            ("1\r\nX: y", None),
            ("", None),
            (" ", None),
        ] {
            assert_eq!(dialled(given).ok().as_deref(), want, "{given:?}");
        }
    }

    #[test]
    fn destroyed_and_ambiguous_numbers_are_refused() {
        for (written, why) in [
            ("4.94E+11", "spreadsheet"),
            ("4,94E+11", "spreadsheet"),
            ("5E+10", "spreadsheet"),
            ("4930.0", "decimal"),
            ("+4930.0", "decimal"),
            ("0,012", "decimal"),
            ("4930-4939", "range"),
            ("+4930 - +4939", "range"),
            ("+49 (0)30", "(0)"),
            ("49+30", "within"),
        ] {
            assert!(number(written).unwrap_err().contains(why), "{written}");
        }
    }
}
