//! Collects the remarks about a table, and finds the numbers that have lost their `+` or `0`.

use std::collections::HashSet;
use std::str::FromStr;

use sbc_files::tables::Faults;
use sbc_routing::routing::NumberError;

use sbc_lists::number::{self, Written};

/// Maximum number of different remarks about rows.
const REMARKS_MAX: usize = 20;

/// A remark that may apply to many rows.
struct Remark {
    text: String,
    first_line: usize,
    further_lines: usize,
}

/// A long number without `+` or `0` before it.
struct Bare {
    line: usize,
    digits: String,
    /// A person has grouped its digits, so no spreadsheet has changed it.
    is_grouped: bool,
}

/// The findings about a table that do not refuse a row at once.
#[derive(Default)]
pub(crate) struct Notes {
    /// The line that is being read.
    line: usize,
    on_table: Vec<String>,
    on_rows: Vec<Remark>,
    bare: Vec<Bare>,
    /// The first two digits of the international numbers.
    countries: HashSet<String>,
}

impl Notes {
    pub(super) fn begin(&mut self, line: usize) {
        self.line = line;
    }

    pub(super) fn remark_on_table(&mut self, text: String) {
        self.on_table.push(text);
    }

    /// Adds a remark about this row. Rows with the same text share one.
    pub(crate) fn remark(&mut self, text: &str) {
        if let Some(known) = self.on_rows.iter_mut().find(|remark| remark.text == text) {
            known.further_lines += 1;
        } else if self.on_rows.len() < REMARKS_MAX {
            let text = text.to_owned();
            self.on_rows.push(Remark { text, first_line: self.line, further_lines: 0 });
        }
    }

    /// The canonical form of the number or block in a cell.
    pub(crate) fn number<T>(&mut self, cell: &str) -> Result<String, String>
    where
        T: FromStr<Err = NumberError> + ToString,
    {
        let written = number::read(cell)?;
        let number = written.plain.parse::<T>().map_err(|error| format!("\"{cell}\": {error}"))?;
        self.note(&written, true);
        Ok(number.to_string())
    }

    /// The digits and signs of a number that is compared as it is written, such as an alias.
    /// `is_alone` is false for an item of a list, which no spreadsheet takes for a number.
    pub(crate) fn dialled(&mut self, cell: &str, is_alone: bool) -> Result<String, String> {
        let written = number::read(cell)?;
        self.note(&written, is_alone);
        Ok(written.plain)
    }

    fn note(&mut self, written: &Written, is_alone: bool) {
        if written.may_be_range {
            self.remark(
                "the digits after the dash are read as an extension, and not as the end of a range",
            );
        }
        if let Some(country) = number::international(&written.plain).and_then(|rest| rest.get(..2))
            && !self.countries.contains(country)
        {
            self.countries.insert(country.to_owned());
        }
        if is_alone && !written.is_marked && number::is_bare(&written.plain) {
            let digits = written.plain.clone();
            self.bare.push(Bare { line: self.line, digits, is_grouped: written.is_grouped });
        }
    }

    /// Returns the remarks. Bare numbers among international ones become faults.
    pub(super) fn settle(mut self, faults: &mut Faults) -> Vec<String> {
        for Bare { line, digits, is_grouped } in std::mem::take(&mut self.bare) {
            let is_of_country = digits.get(..2).is_some_and(|start| self.countries.contains(start));
            // `(212) 555-0100` is a national form, and has lost nothing.
            if self.countries.is_empty() || (is_grouped && !is_of_country) {
                self.begin(line);
                self.remark(
                    "the number has neither + nor 0 before it: check that it has lost none",
                );
                continue;
            }
            let fix = format!("write it whole, or '{digits} if it has none");
            faults.add(line, format!("{digits} seems to have lost its + or 0: {fix}"));
        }
        self.on_rows.sort_by_key(|remark| remark.first_line);
        let on_rows = self.on_rows.into_iter().map(|Remark { text, first_line, further_lines }| {
            match further_lines {
                0 => format!("line {first_line}: {text}"),
                more => format!("line {first_line} and {more} more: {text}"),
            }
        });
        self.on_table.into_iter().chain(on_rows).collect()
    }
}
