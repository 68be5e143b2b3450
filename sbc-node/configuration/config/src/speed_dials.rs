//! Files of short numbers: `user,dialled,number`, as spreadsheets save them.

use sbc_contract::registrar::SpeedDials;
use sbc_files::tables::{Faults, Form, Text, number, read_rows};

const FORM: Form = Form {
    columns: &[
        &["user", "name", "extension", "owner"],
        &["dialled", "short", "short number", "speed dial", "key"],
        &["number", "phone", "phone number", "destination"],
    ],
    is_entry,
    needs: 1,
};

pub(super) fn read(text: &Text) -> Result<SpeedDials, Faults> {
    let mut dials = SpeedDials::default();
    let faults = read_rows(text, &FORM, |row| {
        let short = number(row.get(1))?;
        // Points and dashes only group the digits of a number, but they belong to a name.
        let is_name = row.get(2).starts_with(|c: char| c.is_ascii_alphabetic())
            && row.get(2).chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        let long = if is_name { row.get(2).into() } else { number(row.get(2))? };
        if short.is_empty() || long.is_empty() {
            return Err("a line is user,dialled,number".to_owned());
        }
        let is_key = |c: char| c.is_ascii_digit() || matches!(c, '*' | '#');
        if !short.chars().all(is_key) {
            return Err(format!("\"{}\" cannot be dialled", row.get(1)));
        }
        // The name of another user is fine, too.
        if !long.chars().all(|c| c.is_ascii_alphanumeric() || "+*#._-".contains(c)) {
            return Err(format!("\"{}\" is neither a number nor a user", row.get(2)));
        }
        let user = if row.get(0) == "*" { "" } else { row.get(0) };
        match dials.insert(user, &short, &long) {
            true => Ok(()),
            false => Err(format!("the user has the short number {short} already")),
        }
    });
    faults.or(dials)
}

/// Any first cell except a comment may be a user's name, so only the other columns distinguish a
/// title from an entry.
fn is_entry(cell: &str) -> bool {
    !cell.starts_with("# ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read_text(text: &str) -> Result<SpeedDials, String> {
        let text = Text::of(text.as_bytes().to_vec()).unwrap();
        read(&text).map_err(|faults| faults.lines().collect::<Vec<_>>().join("; "))
    }

    #[test]
    fn a_file_as_spreadsheets_save_it_is_read_alike() {
        let clean = read_text("user,dialled,number\nalice,7,+4930123\n,9,+4930999\n").unwrap();
        assert_eq!(clean.number("alice@example.com", "7"), Some("+4930123"));
        let saved = "\u{feff}Number;User;Dialled\r\n\"+49 30 123\";Alice;7\r\n+4930999;*;9\r\n";
        assert_eq!(read_text(saved).as_ref(), Ok(&clean));
        let names = read_text("alice,1,b.smith-jones\n").unwrap();
        assert_eq!(names.number("alice@example.com", "1"), Some("b.smith-jones"));
    }

    proptest! {
        #[test]
        fn every_short_number_leads_to_its_number(
            rows in prop::collection::btree_map(("u[a-z]{4,6}", "\\*?[0-9]{1,3}"), "\\+[1-9][0-9]{3,9}", 1..8),
            separator in "[,;\t]",
            quote in "\"?",
        ) {
            let line = |cells: [&str; 3]| cells.map(|c| format!("{quote}{c}{quote}")).join(&separator) + "\r\n";
            let mut text = line(["Number", "User", "Dialled"]);
            for ((user, short), number) in &rows {
                text.push_str(&line([number, user, short]));
            }
            let dials = read_text(&text).unwrap();
            for ((user, short), number) in &rows {
                prop_assert_eq!(dials.number(&format!("{user}@example.com"), short), Some(number.as_str()));
            }
        }

        #[test]
        fn any_text_is_read_or_has_a_named_fault(text in "(user|dialled|number|[a0-9+*#,;\t\n\n \"./(Eä-]){0,30}") {
            prop_assert_ne!(read_text(&text).err(), Some(String::new()));
        }
    }

    #[test]
    fn a_wrong_line_is_named() {
        let error = read_text("user,dialled,number\nalice,7,\nalice,8,1\nalice,8,2\n").unwrap_err();
        assert!(error.contains('2') && error.contains("user,dialled,number"), "{error}");
        assert!(error.contains("short number 8"), "{error}");
        let error = read_text("alice,n/a,+4930\nbob,NaN,+4930\ncarol,7,#REF!\n").unwrap_err();
        for wanted in ["line 1: \"n/a\"", "line 2: \"NaN\"", "line 3: \"#REF!\""] {
            assert!(error.contains(wanted), "{error}");
        }
    }
}
