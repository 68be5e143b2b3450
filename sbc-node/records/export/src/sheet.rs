//! CSV (RFC 4180) in which a spreadsheet runs no formula and changes no telephone number.

use sbc_base::printable;

/// Excel reads CSV as UTF-8 only if the file begins with this.
pub const BYTE_ORDER_MARK: &str = "\u{feff}";
/// A spreadsheet shows a longer number as `4.93012E+11`.
const PLAIN_DIGITS_MAX: usize = 11;

/// The text of a cell. No spreadsheet runs or changes it, unless it is [plain](Cell::plain).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell(String);

impl Cell {
    /// A text on one line. It gets a leading apostrophe if a spreadsheet would not show it as it is.
    pub fn text(text: &str) -> Cell {
        let text = printable::line(text);
        // Spreadsheets in many languages split at semicolons, whatever the quotes say.
        let parts = text.split(';').map(|part| {
            let start = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
            if is_formula(start) || is_changed_as_number(start) {
                format!("'{part}")
            } else {
                part.to_owned()
            }
        });
        Cell(parts.collect::<Vec<_>>().join(";"))
    }

    /// A text on one line without an added apostrophe, for a file that only programs read.
    pub fn plain(text: &str) -> Cell {
        Cell(printable::line(text).into_owned())
    }

    /// A quantity, with which a spreadsheet may calculate.
    pub fn number(number: u64) -> Cell {
        Cell(number.to_string())
    }

    /// A serialized number, truth value, array or object.
    pub fn json(json: &str) -> Cell {
        Cell(printable::json(json).replace(';', "\\u003b"))
    }
}

fn is_formula(text: &str) -> bool {
    text.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

/// Whether a spreadsheet would drop leading zeros, round the digits, or read an exponent.
fn is_changed_as_number(text: &str) -> bool {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let text = text.trim_end();
    if let Some((mantissa, exponent)) = text.split_once(['e', 'E']) {
        return is_digits(mantissa) && is_digits(exponent);
    }
    let has_leading_zero = text.len() > 1 && text.starts_with('0');
    is_digits(text) && (has_leading_zero || text.len() > PLAIN_DIGITS_MAX)
}

/// One line for each row.
pub fn lines<const COLUMNS: usize>(rows: impl IntoIterator<Item = [Cell; COLUMNS]>) -> String {
    let mut sheet = csv::Writer::from_writer(Vec::new());
    for row in rows {
        let written = sheet.write_record(row.map(|cell| cell.0));
        debug_assert!(written.is_ok(), "memory takes all rows of one length");
    }
    String::from_utf8_lossy(&sheet.into_inner().unwrap_or_default()).into_owned()
}

/// The last rows of a file that may lack something, one for each reason.
pub(crate) fn gap_lines<const COLUMNS: usize>(gaps: &[String]) -> String {
    lines(gaps.iter().map(|gap| {
        let mut note = Some(Cell::text(&format!("INCOMPLETE: {gap}")));
        std::array::from_fn::<_, COLUMNS, _>(|_| note.take().unwrap_or_default())
    }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn no_text_of_a_peer_becomes_a_formula_or_a_line() {
        for (text, shown) in [
            ("=1+1", "'=1+1"),
            ("\t@SUM(A1)", "' @SUM(A1)"),
            ("a\r\n-1\u{1b}[2J", "a  -1.[2J"),
            ("sip:a@b;user=phone;\"=1", "sip:a@b;user=phone;'\"=1"),
            ("Jürgen", "Jürgen"),
        ] {
            assert_eq!(Cell::text(text).0, shown);
        }
        assert_eq!(Cell::json(r#"{"k":"a;=1"}"#).0, r#"{"k":"a\u003b=1"}"#);
    }

    #[test]
    fn a_telephone_number_keeps_its_plus_its_zeros_and_its_digits() {
        for changed in ["+4930", "030123", "004930123", "493012345678", "12e3"] {
            assert_eq!(Cell::text(changed).0, format!("'{changed}"));
        }
        for plain in ["0", "112", "49301234567", "e", "0a", ""] {
            assert_eq!(Cell::text(plain).0, plain);
        }
    }

    proptest! {
        #[test]
        fn a_row_is_one_line_without_a_formula_at_either_delimiter(
            text in "[-=+@;,\" \t\r\na0]{0,12}",
        ) {
            let line = lines([[Cell::text("x"), Cell::text(&text)]]);
            prop_assert_eq!(line.lines().count(), 1);
            for delimiter in *b",;" {
                let mut reader = csv::ReaderBuilder::new();
                reader.has_headers(false).delimiter(delimiter);
                let row = reader.from_reader(line.as_bytes()).records().next().unwrap().unwrap();
                prop_assert!(!row.iter().any(|cell| is_formula(cell.trim_start())), "{line}");
            }
        }
    }
}
