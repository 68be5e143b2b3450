//! The lists of screening rules: one number or block in each row, as spreadsheets save them.

use std::borrow::Cow;
use std::io::Read as _;
use std::path::Path;

use sbc_files::tables::{self, Faults, Form, Row, Text, read_rows};
use sbc_routing::routing::{NumberPattern, NumberSet, NumberSetBuilder};

use crate::country_codes::{CountryCodes, Notation};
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

/// The content of a list's file.
#[derive(Debug, Default)]
pub struct CallerList {
    /// The entries that can be read.
    pub set: NumberSet,
    pub faults: Faults,
    /// The list has national numbers, and no trunk adds a country code. Its callers may be national too.
    pub warning: Option<String>,
}

/// The rows of one notation.
#[derive(Default)]
struct Tally {
    count: usize,
    /// Its line and its cell.
    first: Option<(usize, String)>,
}

impl Tally {
    fn add(&mut self, row: &Row<'_>) {
        self.count += 1;
        self.first.get_or_insert_with(|| (row.line, row.get(0).to_owned()));
    }

    /// The first line, and one message about all rows, if there are any.
    fn lack_country_code(&self) -> Option<(usize, String)> {
        let (line, cell) = self.first.as_ref()?;
        let others =
            if self.count > 1 { format!(" ({} such rows)", self.count) } else { String::new() };
        let message = format!(
            "\"{cell}\" seems to lack its country code{others}, so it would fit no caller in E.164: write \
             + and the country code before each number, and in a spreadsheet make the column a text column"
        );
        Some((*line, message))
    }
}

pub fn read(path: &Path, codes: &CountryCodes) -> CallerList {
    match text_of(path) {
        Ok(text) => parse(&text, codes),
        Err(fault) => CallerList { faults: Faults::whole(fault), ..CallerList::default() },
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

pub fn parse(text: &Text, codes: &CountryCodes) -> CallerList {
    let mut builder = NumberSetBuilder::default();
    let mut entries = 0;
    let mut titles = 0;
    let mut national = Tally::default();
    let mut ambiguous = Tally::default();
    let mut has_lost_plus = false;
    let mut faults = read_rows(text, &FORM, |row| {
        // The table reader passes over titles only if a header follows them.
        let may_be_title = entries == 0 && titles < TITLES_MAX && !row.has_header();
        if may_be_title
            && row.get(0).starts_with(char::is_alphabetic)
            && !number::is_entry(row.get(0))
        {
            titles += 1;
            return Ok(());
        }
        if entries == ENTRIES_MAX {
            return Err(format!("a list has at most {ENTRIES_MAX} entries"));
        }
        let plain = plain_entry(row)?;
        let notation = codes.notation(&plain);
        let pattern = if notation == Notation::NorthAmerican {
            ["+1", &plain].concat().parse::<NumberPattern>()
        } else {
            plain.parse()
        };
        builder.add(pattern.map_err(|error| format!("\"{}\": {error}", row.get(0)))?);
        match notation {
            Notation::Complete | Notation::NorthAmerican => {}
            Notation::HomeWithoutPlus => has_lost_plus = true,
            Notation::Ambiguous => ambiguous.add(row),
            Notation::National => national.add(row),
        }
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
    // A spreadsheet that has removed the + of some numbers has removed that of the foreign ones too.
    if national.count == 0 && !has_lost_plus {
        national = ambiguous;
    }
    let mut warning = None;
    match national.lack_country_code() {
        Some((line, message)) if codes.is_empty() => {
            warning = Some(format!("line {line}: {message}"))
        }
        Some((line, message)) => faults.add(line, message),
        None => {}
    }
    CallerList { set: builder.finish(), faults, warning }
}

/// The number or block of a row, without marks and separators.
fn plain_entry<'r>(row: &'r Row<'_>) -> Result<Cow<'r, str>, String> {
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
    Ok(if is_plain { cell.into() } else { number::read(cell)?.plain.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(bytes: impl Into<Vec<u8>>) -> Result<NumberSet, String> {
        list_in(&[], bytes)
    }

    fn list_in(codes: &[&str], bytes: impl Into<Vec<u8>>) -> Result<NumberSet, String> {
        let list = parse(&Text::of(bytes.into()).unwrap(), &CountryCodes::new(codes));
        list.faults.or(list.set).map_err(|faults| faults.to_string())
    }

    #[test]
    fn numbers_whose_country_is_certain_give_the_clean_list() {
        let american = "+12025550100\n+442079460000\n+1900*\n911\n";
        let german = "+493012345678\n+442079460000\n+49900*\n110\n";
        for (code, clean, other) in [
            ("1", american, "2025550100\n+442079460000\n+1900*\n911\n"),
            ("1", american, "(202) 555-0100\n442079460000\n+1900*\n911\n"),
            ("1", american, "12025550100\n442079460000\n+1900*\n911\n"),
            ("49", german, "442079460000\n493012345678\n+49900*\n110\n"),
        ] {
            assert_eq!(list_in(&[code], other), Ok(list(clean).unwrap()), "{other}");
        }
        for codes in [&["1"][..], &[]] {
            let list = parse(&Text::of("1900*".into()).unwrap(), &CountryCodes::new(codes));
            assert!(list.faults.is_empty() && list.warning.is_none());
            assert!(list.set.contains("+19005550100"));
        }
    }

    #[test]
    fn other_national_numbers_are_named_with_the_remedy() {
        for (codes, row) in [
            (&["49"][..], "030 12345678"),
            (&["49"], "3012345678"),
            (&["49"], "15112345678"),
            (&["49"], "0900*"),
            (&["33"], "612345678"),
            (&["1"], "5550100"),
            (&["1"], "900*"),
            (&["1"], "02079460000"),
            (&["1", "44"], "2025550100"),
        ] {
            let faults = list_in(codes, format!("+4940777\n{row}\n{row}\n")).unwrap_err();
            let cause = format!("line 2: \"{row}\" seems to lack its country code (2 such rows)");
            assert!(faults.starts_with(&cause) && faults.contains("write +"), "{faults}");
        }
    }

    #[test]
    fn without_a_known_country_national_numbers_load_with_a_warning() {
        for row in ["2025550100", "03012345678"] {
            let list = parse(&Text::of(row.into()).unwrap(), &CountryCodes::default());
            assert!(list.faults.is_empty() && list.set.contains(row));
            assert!(list.warning.unwrap().contains("country code"));
        }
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
