//! The lists of screening rules: one number or block in each row, as spreadsheets save them.

use std::io::Read as _;
use std::path::Path;

use sbc_files::tables::{self, Faults, Form, Row, Text, read_rows};
use sbc_routing::routing::{NumberPattern, NumberSet, NumberSetBuilder};

use crate::number;

/// The largest file. It has room for 80 million numbers.
const BYTES_MAX: u64 = 1 << 30;
/// The most entries of a list, which then takes 425 MB.
const ENTRIES_MAX: usize = 50_000_000;

/// The most rows of text above the first number.
const TITLES_MAX: usize = 20;

const FORM: Form = Form {
    columns: &[&[
        "number",
        "numbers",
        "phone number",
        "telephone number",
        "phone",
        "tn",
        "did",
        "ddi",
        "ani",
        "cli",
        "caller",
        "caller id",
        "rufnummer",
    ]],
    is_entry: number::is_entry,
    needs: 1,
};

/// The entries of a file that can be read, and its faults.
pub fn read(path: &Path) -> (NumberSet, Faults) {
    match text_of(path) {
        Ok(text) => parse(&text),
        Err(fault) => (NumberSet::default(), Faults::whole(fault)),
    }
}

fn text_of(path: &Path) -> Result<Text, String> {
    let mut content = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut content));
    match read {
        Ok(bytes) if bytes as u64 > BYTES_MAX => Err("the file is larger than 1 GiB".to_owned()),
        Ok(_) => Text::of(content),
        Err(error) => Err(format!("the file cannot be read: {error}")),
    }
}

/// The entries of a text that can be read, and its faults.
pub fn parse(text: &Text) -> (NumberSet, Faults) {
    let mut builder = NumberSetBuilder::default();
    let mut entries = 0;
    let mut titles = 0;
    let mut faults = read_rows(text, &FORM, |row| {
        // The table reader passes over titles only if a header follows them.
        let is_words = !row.has_header() && row.get(0).starts_with(char::is_alphabetic);
        if entries == 0 && titles < TITLES_MAX && is_words && !number::is_entry(row.get(0)) {
            titles += 1;
            return Ok(());
        }
        if entries == ENTRIES_MAX {
            return Err(format!("a list has at most {ENTRIES_MAX} entries"));
        }
        builder.add(entry(row)?);
        entries += 1;
        Ok(())
    });
    // An empty list has a header. A file with nothing in it is a download that has failed.
    if faults.is_empty() && !text.text.lines().any(tables::is_entry) {
        faults.add(0, "the file is empty");
    }
    if faults.is_empty() && titles > 0 && entries == 0 {
        faults.add(0, "the file has text, but no number");
    }
    (builder.finish(), faults)
}

fn entry(row: &Row<'_>) -> Result<NumberPattern, String> {
    let cell = row.get(0);
    // A further number may be the end of a range, or the rest of this one after a decimal comma.
    let is_unnamed = |position| row.name_at(position).is_none_or(str::is_empty);
    if row.unread().any(|(position, other)| is_unnamed(position) && number::is_entry(other)) {
        return Err("the row has several numbers: write each in a line of its own, or name the \
                    columns in a header such as number,date"
            .to_owned());
    }
    if cell.is_empty() {
        return Err("the row has no number".to_owned());
    }
    // Nearly all rows of a large list are plain E.164, which needs none of the rules for cells.
    let digits = cell.strip_prefix('+').unwrap_or(cell);
    let is_plain = digits.len() <= number::DIGITS_MAX && digits.bytes().all(|b| b.is_ascii_digit());
    let pattern = if is_plain { cell.parse() } else { number::read(cell)?.plain.parse() };
    pattern.map_err(|error| format!("\"{cell}\": {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(bytes: impl Into<Vec<u8>>) -> Result<NumberSet, String> {
        let (set, faults) = parse(&Text::of(bytes.into()).unwrap());
        faults.or(set).map_err(|faults| faults.to_string())
    }

    #[test]
    fn a_list_is_read_as_people_and_spreadsheets_save_it() {
        let clean = "+12025550100\n+493012345678\n+49900*\n";
        let expected = list(clean).unwrap();
        assert_eq!(expected.len(), 3);
        for other in [
            "12025550100\r\n493012345678\r\n'+49900*\r\n12025550100\r\n",
            "\u{feff}Do not originate\n\nAdded;TN;Note\n2026-01-31;+1 (202) 555-0100;IRS\n;0049 30 12345678;\n;=\"+49900*\";\n;;\n",
            "Do not originate\nTelefon\n+12025550100\n+493012345678\n+49900*\n",
            "# by hand\ntel:+1-202-555-0100\tIRS\n+49 (0)30 12345678\tbank\n+49 900*\tpremium\n",
        ] {
            assert_eq!(list(other).as_ref(), Ok(&expected), "{other}");
        }
        let utf16: Vec<u8> =
            format!("\u{feff}{clean}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(list(utf16), Ok(expected));
        assert_eq!(list("number\n"), Ok(NumberSet::default()));
    }

    #[test]
    fn a_wrong_row_is_named_with_its_line() {
        for (row, fault) in [
            ("1.20256E+10", "what a spreadsheet made"),
            ("1,20256E+10", "several numbers"),
            ("12,025,550,100", "several numbers"),
            ("+12025550100,+12025550199", "several numbers"),
            ("+49 30 555100 - 555199", "range"),
            ("#REF!", "consists of digits"),
            ("<html>", "consists of digits"),
        ] {
            let faults = list(format!("+4940777\n{row}\n")).unwrap_err();
            assert!(faults.starts_with("line 2: ") && faults.contains(fault), "{row}: {faults}");
        }
        assert_eq!(list("\n"), Err("the file is empty".to_owned()));
        assert_eq!(list("Not Found\n"), Err("the file has text, but no number".to_owned()));
    }
}
