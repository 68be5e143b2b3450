//! Numbers and blocked callers as tables (CSV): reads them as spreadsheets save them, and writes them so
//! that no spreadsheet changes or runs a cell.

use sbc_export::sheet::{self, BYTE_ORDER_MARK, Cell};
use sbc_files::tables::{Faults, Form, Row, Text};
use sbc_proto::admin::v1 as pb;
use sbc_routing::routing::{Number, NumberPattern};

use crate::sheet::{Layout, Notes, is_entry, read};
pub(super) use crate::sheet::{Sheet, bytes, load};

const NUMBER: &[&str] =
    &["number", "numbers", "phone number", "phone", "did", "ddi", "caller", "caller id"];
const NUMBERS: Layout = Layout {
    form: Form {
        columns: &[NUMBER, &["to", "trunk", "group", "target"], &["fallback"]],
        is_entry,
        needs: 1,
    },
    preferred: &[],
    proposed: &[0, 1, 2],
    needs_header: false,
};
const CALLERS: Layout = Layout {
    form: Form { columns: &[NUMBER, &["note", "reason", "comment", "name"]], is_entry, needs: 1 },
    proposed: &[0, 1],
    ..NUMBERS
};

/// Dates and postal codes, which may begin with 0 too, are shorter.
const NATIONAL_DIGITS_MIN: usize = 9;

/// `to` is the target of the rows that name none.
pub(super) fn numbers(
    text: &Text,
    to: Option<&str>,
) -> Result<Sheet<pb::ProvisionedNumber>, Faults> {
    read(text, &NUMBERS, |row, notes| {
        let number = notes.number::<NumberPattern>(row.get(0))?;
        let to = match (unmarked(row.get(1)), to) {
            (named, _) if !named.is_empty() => named,
            (_, Some(to)) => to.to_owned(),
            (_, None) => {
                return Err(format!("{number} has no trunk or group: add the column to, or --to"));
            }
        };
        let fallback = fallback(row, &number, notes)?;
        Ok((number.clone(), pb::ProvisionedNumber { number, to, fallback }))
    })
}

/// The fallback of a number; empty if its row has none.
fn fallback(row: &Row<'_>, number: &str, notes: &mut Notes) -> Result<String, String> {
    let cell = row.get(2);
    if cell.is_empty() {
        return Ok(String::new());
    }
    if row.has_header() {
        return notes.number::<Number>(cell);
    }
    // Calls go to a fallback, so a fax or a customer's ID must not become one by its position.
    let unnamed = || format!("the third column is not named fallback; {}", NUMBERS.advice());
    if row.name_at(0).is_some() {
        return Err(unnamed());
    }
    let fallback = notes.number::<Number>(cell)?;
    let is_national = fallback.starts_with('0') && fallback.len() >= NATIONAL_DIGITS_MIN;
    if number.starts_with('+') && !fallback.starts_with('+') && !is_national {
        return Err(unnamed());
    }
    notes.remark("the table has no header, so the third column is read as the fallback");
    Ok(fallback)
}

pub(super) fn callers(text: &Text) -> Result<Sheet<pb::BlockedCaller>, Faults> {
    read(text, &CALLERS, |row, notes| {
        let number = notes.number::<Number>(row.get(0))?;
        let note = unmarked(row.get(1));
        if !row.has_header() && is_entry(&note) {
            return Err("write each number in a line of its own".to_owned());
        }
        Ok((number.clone(), pb::BlockedCaller { number, note }))
    })
}

/// A text without the apostrophes that [`text`] has added.
fn unmarked(cell: &str) -> String {
    let parts = cell.split(';').map(|part| part.strip_prefix('\'').unwrap_or(part));
    parts.collect::<Vec<_>>().join(";")
}

/// A cell that [`unmarked`] restores: an apostrophe of the text itself is doubled.
fn text(text: &str) -> Cell {
    let doubled = format!(";{text}").replace(";'", ";''");
    Cell::text(&doubled[1..])
}

/// Each number has an apostrophe, so that none is taken for one that has lost its `+`.
fn number(number: &str) -> Cell {
    if number.is_empty() { Cell::default() } else { Cell::plain(&format!("'{number}")) }
}

pub(super) fn of_numbers(rows: &[pb::ProvisionedNumber]) -> String {
    let rows = rows.iter().map(|row| [number(&row.number), text(&row.to), number(&row.fallback)]);
    written(["number", "to", "fallback"], rows)
}

pub(super) fn of_callers(rows: &[pb::BlockedCaller]) -> String {
    written(["number", "note"], rows.iter().map(|row| [number(&row.number), text(&row.note)]))
}

fn written<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [Cell; N]>) -> String {
    let lines = sheet::lines(std::iter::once(head.map(Cell::plain)).chain(rows));
    if lines.is_ascii() { lines } else { format!("{BYTE_ORDER_MARK}{lines}") }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    fn text_of(text: &str) -> Text {
        Text::of(text.as_bytes().to_vec()).unwrap()
    }

    fn read(text: &str) -> Result<Vec<String>, String> {
        let sheet = numbers(&text_of(text), None).map_err(|faults| faults.to_string())?;
        Ok(sheet.rows.iter().map(|r| format!("{} {} {}", r.number, r.to, r.fallback)).collect())
    }

    #[test]
    fn numbers_are_read_as_people_and_spreadsheets_write_them() {
        let clean = read("+4930555*,acme,+4917012345\n+4940777,beta\n").unwrap();
        assert_eq!(clean, ["+4930555* acme +4917012345", "+4940777 beta "]);
        for other in [
            "\u{feff}Our numbers\r\n\r\nTrunk;DID;City;Fallback\r\nacme;'+49 30 555*;Berlin;0049 170 12345\r\n\
             beta;=\"+4940777\";Hamburg;\r\n;;;\r\n",
            "# by hand\n+49 (0)30 555*\tacme\ttel:+49-170-12345\n+4940777\tbeta\n004940777\tbeta\n",
        ] {
            assert_eq!(read(other).as_ref(), Ok(&clean), "{other}");
        }
        let listed = numbers(&text_of("number\n+4930\n"), Some("acme")).unwrap();
        assert_eq!(listed.rows[0].to, "acme");
    }

    #[test]
    fn a_damaged_or_ambiguous_row_is_named_with_its_line() {
        for (row, fault) in [
            ("4.93056E+11,acme", "what a spreadsheet made"),
            ("4930555123,acme", "lost its +"),
            ("30555123,acme", "lost its + or 0"),
            ("49 40 555123,acme", "lost its + or 0"),
            ("+49 30 555100 - 555199,acme", "range"),
            ("+4930,acme,4917012345", "not named fallback"),
            ("+4930,acme,01067", "not named fallback"),
            ("004940777,acme", "line 1 has +4940777 too"),
            ("+4930", "no trunk or group"),
            ("+4930,acme,+49170*", "not a block"),
            ("+4930,acme,,Berlin", "name the columns"),
            ("030;040,acme", "a line of its own"),
            ("Total,2", "consists of digits"),
        ] {
            let faults = read(&format!("+4940777,beta\n{row}\n")).unwrap_err();
            assert!(faults.starts_with("line 2: ") && faults.contains(fault), "{row}: {faults}");
        }
        assert_eq!(read("\n"), Err("the file is empty".to_owned()));
        let two = callers(&text_of("+4930,+4940\n")).unwrap_err().to_string();
        assert!(two.contains("a line of its own"), "{two}");
        let block = callers(&text_of("+4930*\n")).unwrap_err().to_string();
        assert!(block.contains("not a block"), "{block}");
    }

    #[test]
    fn a_column_counts_by_its_name_and_the_others_are_named() {
        for (table, fault) in [
            (
                "Rufnummer;Kunde\n+4930;acme",
                "known header; name the columns in a header: number (or",
            ),
            ("DID;Kunde;Fax\n+4930;acme;+4940", "line 2: the third column is not named fallback"),
            ("DID\n+4930;acme;+4940\n+4931;acme", "line 2: the third column is not named fallback"),
            ("DID;To\n+4930;acme;+4940", "line 2: the row has more cells than the header"),
            (
                "DID;To;Fallback\n+4930;acme;4917012345",
                "line 2: 4917012345 seems to have lost its +",
            ),
        ] {
            let faults = read(table).unwrap_err();
            assert!(faults.contains(fault), "{table}: {faults}");
        }
        for (table, remark) in [
            ("DID;Kunde\n+4930;acme", "the column Kunde is read as \"to\""),
            ("DID;To;Fax\n+4930;acme;+4940", "the column Fax is not used"),
            ("DID;To;\n+4930;acme;+4940", "line 2: column 3 has no name and is not used"),
            ("DID;To\n+4930;acme;new", "line 2: column 3 has no name and is not used"),
            ("+4930;acme;+4940", "line 1: the table has no header, so the third column"),
            ("+4940\nDID;To\n+4930;acme", "line 1: this is read as a title"),
            (
                "+49 30 555100-150;acme",
                "line 1: the digits after the dash are read as an extension",
            ),
            (
                "4930555100;acme\n4930555101;acme",
                "line 1 and 1 more: the number has neither + nor 0",
            ),
            ("+4930;acme\n(212) 555-0100;acme", "line 2: the number has neither + nor 0"),
        ] {
            let remarks = numbers(&text_of(table), None).unwrap().remarks;
            assert!(remarks.len() == 1 && remarks[0].starts_with(remark), "{table}: {remarks:?}");
        }
    }

    const NUMBER: &str = "(\\+[1-9]|0[1-9]|[1-9])[0-9]{0,14}";
    const WORDS: &str = "[a0ü=+@'\",;|#-]([a0 ü=+@'\",;|#-]{0,5}[a0ü=+@'\",;|#-])?";

    proptest! {
        #[test]
        fn each_row_of_any_table_is_read_or_named(
            lines in prop::collection::vec("[+0']?[0-9][0-9 .–/()E-]{0,18},[a1]{0,2}(,[+0-9a]{0,9}){0,2}", 1..5),
        ) {
            let table = format!("number,to,fallback\n{}", lines.join("\n"));
            match numbers(&text_of(&table), Some("acme")) {
                Ok(sheet) => {
                    for line in &lines {
                        let alone = numbers(&text_of(&format!("number,to,fallback\n{line}")), Some("acme"));
                        prop_assert!(sheet.rows.contains(&alone.unwrap().rows[0]), "{line}");
                    }
                    prop_assert!(sheet.rows.iter().all(|row| row.number.parse::<NumberPattern>().is_ok()));
                }
                Err(faults) => prop_assert!(faults.lines().all(|fault| fault.starts_with("line "))),
            }
        }

        #[test]
        fn an_export_has_no_formula_and_is_imported_unchanged(
            rows in btree_map(NUMBER, (WORDS, prop::option::of(NUMBER), "\\*?"), 0..5),
        ) {
            let assigned = rows.iter().map(|(number, (to, fallback, star))| pb::ProvisionedNumber {
                number: format!("{number}{star}"),
                to: to.clone(),
                fallback: fallback.clone().unwrap_or_default(),
            });
            let assigned: Vec<_> = assigned.collect();
            let export = of_numbers(&assigned);
            prop_assert_eq!(numbers(&text_of(&export), None).unwrap().rows, assigned);
            let mut reader = csv::Reader::from_reader(export.as_bytes());
            for record in reader.records() {
                prop_assert!(!record.unwrap().iter().any(|c| c.starts_with(['=', '+', '-', '@'])));
            }

            let blocked = rows.into_iter().map(|(number, (note, ..))| pb::BlockedCaller { number, note });
            let blocked: Vec<_> = blocked.collect();
            prop_assert_eq!(callers(&text_of(&of_callers(&blocked))).unwrap().rows, blocked);
        }
    }
}
