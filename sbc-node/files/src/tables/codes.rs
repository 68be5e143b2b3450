//! The codes in a cell of a rate deck or a prefix file: one, or several in one of the forms that
//! carriers use.

use std::borrow::Cow;

use super::number::number;
use super::text::trim;

/// The numbers that a cell names, each as [`number`] reads it.
///
/// # Errors
/// The cell can be read in two ways, or one of its numbers is damaged.
pub fn codes(cell: &str) -> Result<Vec<Cow<'_, str>>, String> {
    let cell = trim(cell);
    let is_separator = |c: char| c.is_whitespace() || c == '/' || is_list_separator(c);
    let parts: Vec<&str> = cell.split(is_separator).filter(|part| !part.is_empty()).collect();
    let is_key = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'*' | b'#');
    let plain = parts.iter().all(|part| part.bytes().all(is_key));
    let several = parts.len() > 1 && (plain || cell.matches('+').count() == parts.len());
    if !several {
        return Ok(vec![one(cell)?]);
    }
    // Two numbers in `0,012` are a decimal, and in `49 30` the groups of one number.
    let certain = cell.contains(", ") || cell.contains(';') || cell.contains('+');
    if certain || parts.iter().all(|part| is_alike(parts[0], part)) {
        return parts.into_iter().map(one).collect();
    }
    let (joined, listed) = (parts.concat(), parts.join(", "));
    Err(format!("\"{cell}\" is one code or several: write {joined}, or {listed}"))
}

/// Whether a character stands only between codes, and never between the groups of one.
pub fn is_list_separator(c: char) -> bool {
    matches!(c, ',' | ';' | '|' | '&')
}

/// Whether two texts are codes of the same country, and not the groups of one number.
fn is_alike(first: &str, other: &str) -> bool {
    first.len() > 2 && other.len() > 2 && first.get(..2) == other.get(..2)
}

fn one(cell: &str) -> Result<Cow<'_, str>, String> {
    if cell.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(Cow::Borrowed(cell));
    }
    let number = number(cell)?;
    if number.contains(is_list_separator) && number.contains(|c: char| c.is_ascii_digit()) {
        let fix = "write each one whole, all with + or all without";
        return Err(format!("\"{cell}\" has several codes: {fix}"));
    }
    let mut groups = cell.split(|c: char| !c.is_ascii_digit()).filter(|group| !group.is_empty());
    let first = groups.next().unwrap_or("");
    if groups.any(|group| is_alike(first, group)) {
        return Err(format!("\"{cell}\" has several codes: write commas between them"));
    }
    Ok(number)
}
