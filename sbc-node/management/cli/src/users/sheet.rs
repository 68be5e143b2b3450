//! Users as a table (CSV), for `sbcctl users import` and `export`.

use std::collections::HashMap;
use std::path::Path;

use sbc_files::tables::{self, Faults, Form, Text, trim, unspoiled};
use sbc_lists::users::{self, Row};

use super::{Realms, refused};
use crate::run::Done;
use crate::sheet::{self, Layout, Notes, Sheet};

/// A table to import: that of a users file, and the password. Its first line names the columns.
const FORM: Form = Form {
    columns: &{
        let [name, realm, md5, sha256, addresses, _, caller_id, rest @ ..] = users::COLUMNS;
        let [forward, busy, no_answer, offline, quiet, ring, keys] = rest;
        // A users file may have a column DID that it has never meant as aliases.
        let aliases = &["aliases", "alias", "numbers", "did", "ddi"];
        let known = &["password", "secret"];
        [
            name, realm, md5, sha256, addresses, aliases, caller_id, forward, busy, no_answer,
            offline, quiet, ring, keys, known,
        ]
    },
    ..users::FORM
};

/// The column of the passwords, after those of a users file.
const PASSWORD: usize = users::COLUMNS.len();
const ADDRESSES: usize = 4;
const ALIASES: usize = 5;

const LAYOUT: Layout = Layout {
    form: FORM,
    // Beside a user name, `Name` is that of the person.
    preferred: &["username", "user name", "aliases", "alias", "numbers"],
    proposed: &[0, PASSWORD, ALIASES],
    needs_header: true,
};

/// Makes the HA1 values of a name, a realm and a password.
type Ha1<'a> = &'a dyn Fn(&str, &str, &str) -> (Option<String>, Option<String>);

/// The users of a table, for these realms.
///
/// # Errors
/// Every line that is wrong.
pub(super) fn rows(text: &Text, realms: &Realms, ha1: Ha1<'_>) -> Result<Sheet<Row>, Faults> {
    let mut owners = Owners::default();
    let sheet = sheet::read(text, &LAYOUT, |cells, notes| {
        let row = row(cells, notes, realms, ha1)?;
        owners.add(cells.line, &row)?;
        Ok((format!("the user \"{}\" of {}", row.name, row.realm), row))
    })?;
    match sheet.rows.is_empty() {
        true => Err(Faults::whole("there is no user in it")),
        false => Ok(sheet),
    }
}

/// The line and the address that each alias rings, by the alias with its domain.
#[derive(Default)]
struct Owners(HashMap<String, (usize, String)>);

impl Owners {
    fn add(&mut self, line: usize, row: &Row) -> Result<(), String> {
        let address = row.addresses.first().unwrap_or(&row.name);
        let (user, domain) = address.split_once('@').unwrap_or((address, &row.realm));
        for alias in &row.aliases {
            let key = if alias.contains('@') { alias.clone() } else { format!("{alias}@{domain}") };
            let (first, owner) = self.0.entry(key).or_insert_with(|| (line, user.to_owned()));
            if owner != user {
                let name = &row.name;
                return Err(format!("user \"{name}\": the alias {alias} is taken in line {first}"));
            }
        }
        Ok(())
    }
}

fn row(
    cells: &tables::Row<'_>,
    notes: &mut Notes,
    realms: &Realms,
    ha1: Ha1<'_>,
) -> Result<Row, String> {
    let text = |column| Some(cells.get(column).to_owned()).filter(|text| !text.is_empty());
    let (mut name, other) = (cells.get(0).to_owned(), text(1));
    unspoiled(&name)?;
    let mut named = None;
    if !realms.tenants.is_empty() {
        let (own, tenant) = in_tenant(&name, other.as_deref(), realms)?;
        name = own;
        named = Some(tenant);
    }
    let realm = named.unwrap_or(&realms.own);
    unspoiled(cells.get(PASSWORD)).map_err(|_| {
        // The message must not show a password.
        format!("the password of \"{name}\" became a number in a spreadsheet: make the column a text column")
    })?;
    let is_foreign = named.is_none() && other.as_ref().is_some_and(|other| other != realm);
    let (md5, sha256) = match text(PASSWORD) {
        Some(password) => {
            if is_foreign {
                notes.remark(&format!("the user gets the realm \"{realm}\", not that of its row"));
            }
            ha1(&name, realm, &password)
        }
        // An HA1 is good for its own realm only.
        None if is_foreign => {
            let other = other.unwrap_or_default();
            return Err(format!("\"{name}\" is of the realm \"{other}\", not \"{realm}\""));
        }
        None => match (text(2), text(3)) {
            (None, None) => {
                let columns = "in a column password, secret, md5 or sha256";
                return Err(format!("\"{name}\" has neither a password nor an HA1 {columns}"));
            }
            stored => stored,
        },
    };
    let lower = |hex: String| hex.to_ascii_lowercase();
    // An address is a name, even one of digits, so it is not compared with the table's numbers.
    let mut row = Row {
        name,
        realm: realm.clone(),
        md5: md5.map(lower),
        sha256: sha256.map(lower),
        addresses: list(cells.get(ADDRESSES), &mut Notes::default())?,
        aliases: list(cells.get(ALIASES), notes)?,
        ..Row::default()
    };
    row.take_details(cells)?;
    row.check()?;
    Ok(row)
}

/// The name of a user without its tenant, and the tenant: that in the column `realm`, or else the one
/// in its name.
fn in_tenant<'r>(
    name: &str,
    realm: Option<&str>,
    realms: &'r Realms,
) -> Result<(String, &'r String), String> {
    let served = |domain: &str| realms.tenants.iter().find(|own| own.eq_ignore_ascii_case(domain));
    let (own, domain) = match (realm, name.rsplit_once('@')) {
        (Some(realm), Some((own, domain))) if domain.eq_ignore_ascii_case(realm) => (own, realm),
        (Some(realm), Some((_, domain))) if served(domain).is_some() => {
            return Err(format!("\"{name}\" has the tenant \"{realm}\" in the column realm"));
        }
        (Some(realm), _) => (name, realm),
        (None, Some(parts)) => parts,
        (None, None) => {
            return Err(format!(
                "\"{name}\" needs its tenant: as NAME@DOMAIN, or in a column realm"
            ));
        }
    };
    let tenant = served(domain).ok_or_else(|| format!("the domain \"{domain}\" is not served"))?;
    Ok((own.to_owned(), tenant))
}

/// The addresses or aliases in a cell. Numbers may have spaces and dashes in them.
fn list(cell: &str, notes: &mut Notes) -> Result<Vec<String>, String> {
    if is_formatted(cell) {
        return Err(format!(
            "\"{cell}\" is what a spreadsheet made of a number: make the column a text column"
        ));
    }
    let items: Vec<&str> =
        cell.split([',', ';', '|']).map(trim).filter(|item| !item.is_empty()).collect();
    let is_alone = items.len() == 1;
    let read = items.into_iter().map(|item| {
        let is_name = item.contains(|c: char| c.is_alphabetic() || c == '@');
        if is_name { Ok(item.to_owned()) } else { notes.dialled(item, is_alone) }
    });
    read.collect()
}

/// Whether the commas of a cell are those of one number: `4930555100,00`, `4,930,555,100`.
fn is_formatted(cell: &str) -> bool {
    let lengths: Vec<usize> = cell.split(',').map(str::len).collect();
    let is_decimal = lengths.len() == 2 && cell.ends_with(",00");
    let is_thousands = matches!(&lengths[..], [1 | 2, 3, 3, 3] | [1 | 2, 3, 3, 3, 3]);
    cell.bytes().all(|byte| byte.is_ascii_digit() || byte == b',') && (is_decimal || is_thousands)
}

/// Prints a users file as a table that [`rows`] reads.
pub(super) fn export(file: &Path) -> Done {
    let text = std::fs::read(file).map_err(|e| e.to_string()).and_then(Text::of);
    let text = text.map_err(|e| refused(&format!("{}: {e}", file.display())))?;
    let (rows, faults) = users::rows(&text);
    if let Err(faults) = faults.or(()) {
        return Err(refused(&format!("{}: {faults}", file.display())));
    }
    print(&rows.into_iter().map(|(_, row)| row).collect::<Vec<_>>())
}

/// Prints users as a table that [`rows`] reads.
pub(super) fn print(rows: &[Row]) -> Done {
    let sheet = written(rows).map_err(|e| refused(&e))?;
    crate::terminal::document(&sheet);
    Ok(())
}

/// The cell that [`list`] reads.
fn joined(items: &[String]) -> String {
    let marked = items.iter().map(|item| match sheet::needs_mark(item) {
        true => format!("'{item}"),
        false => item.clone(),
    });
    marked.collect::<Vec<_>>().join(",")
}

fn written(rows: &[Row]) -> Result<String, Box<dyn std::error::Error>> {
    let mut sheet = csv::Writer::from_writer(Vec::new());
    sheet.write_record(users::COLUMNS.iter().filter_map(|names| names.first()))?;
    for row in rows {
        let [md5, sha256] = [&row.md5, &row.sha256].map(|hex| hex.as_deref().unwrap_or_default());
        let [addresses, aliases] = [&row.addresses, &row.aliases].map(|list| joined(list));
        let details = row.details();
        let record = [row.name.as_str(), &row.realm, md5, sha256, &addresses, &aliases];
        sheet.write_record(record.into_iter().chain(details.iter().map(|(_, value)| &**value)))?;
    }
    Ok(String::from_utf8(sheet.into_inner()?)?)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Result<Vec<Row>, Vec<String>> {
        sheet_of(text.as_bytes()).map(|sheet| sheet.rows)
    }

    fn sheet_of(text: &[u8]) -> Result<Sheet<Row>, Vec<String>> {
        let text = Text::of(text.to_vec()).unwrap();
        let ha1 = |name: &str, _: &str, password: &str| {
            (Some(format!("{name}{password}").repeat(16)), None)
        };
        let realms =
            Realms { own: "example.com".to_owned(), tenants: Vec::new(), offered: Vec::new() };
        rows(&text, &realms, &ha1).map_err(|faults| faults.lines().collect())
    }

    #[test]
    fn the_tenant_of_a_user_stands_in_its_name_or_in_a_column() {
        let tenants = vec!["a.example".to_owned(), "b.example".to_owned()];
        let realms = Realms { own: "a.example".to_owned(), tenants, offered: Vec::new() };
        for (name, realm, expected) in [
            ("201@B.example", "", "201 of b.example"),
            ("201", "b.example", "201 of b.example"),
            ("201@b.example", "b.example", "201 of b.example"),
            ("201@a.example", "b.example", "in the column realm"),
            ("201@c.example", "", "\"c.example\" is not served"),
            ("201", "", "as NAME@DOMAIN, or in a column realm"),
        ] {
            let text =
                Text::of(format!("name,realm,password\n{name},{realm},pw\n").into()).unwrap();
            let read = match rows(&text, &realms, &|_, _, _| (Some("0".repeat(32)), None)) {
                Ok(sheet) => format!("{} of {}", sheet.rows[0].name, sheet.rows[0].realm),
                Err(faults) => faults.lines().collect(),
            };
            assert!(read.contains(expected), "{name}, {realm}: {read}");
        }
    }

    #[test]
    fn an_export_is_imported_as_it_was() {
        let row = |name: &str, aliases: &[&str]| Row {
            name: name.to_owned(),
            realm: "example.com".to_owned(),
            md5: Some("a".repeat(32)),
            sha256: Some("b".repeat(64)),
            addresses: vec![format!("{name}@example.com")],
            aliases: aliases.iter().map(|a| (*a).to_owned()).collect(),
            caller_id: Some("+49301".to_owned()),
            ..Row::default()
        };
        let all = [row("alice", &["+4930", "+4931"]), row("bob", &[])];
        let sheet = written(&all).unwrap();
        let again = read(&sheet).ok().unwrap();
        assert!(again == all, "{sheet}");
    }

    proptest! {
        #[test]
        fn any_export_is_imported_as_it_was(
            name in "[a-zäü0-9][a-zü_-]{0,8}",
            md5 in "[0-9a-f]{32}",
            aliases in prop::collection::vec("\\+?[0-9]{3,17}|[a-z]{1,5}", 0..4),
            caller_id in prop::option::of("\\+[1-9][0-9]{2,8}"),
        ) {
            let realm = "example.com".to_owned();
            let row = Row { name, realm, md5: Some(md5), aliases, caller_id, ..Row::default() };
            let sheet = written(std::slice::from_ref(&row)).unwrap();
            prop_assert!(read(&sheet).ok() == Some(vec![row]), "{sheet}");
        }

        #[test]
        fn any_table_gives_valid_users_or_named_faults(body in "[ab0-9+#,,;\t\n \".@Eä-]{0,30}") {
            match read(&format!("name,password,numbers\n{body}")) {
                Ok(rows) => prop_assert!(!rows.is_empty() && rows.iter().all(|row| row.check().is_ok())),
                Err(faults) => prop_assert!(!faults.is_empty()),
            }
        }
    }

    #[test]
    fn the_user_name_wins_over_the_name_and_unused_columns_are_named() {
        for table in [
            "Name,Username,Password,Room\nAnna Lee,a,b,7\n",
            "User name;Secret;Name;Room\na;b;Anna;7\n",
        ] {
            let sheet = sheet_of(table.as_bytes()).ok().unwrap();
            assert_eq!(sheet.rows[0].name, "a");
            assert_eq!(
                sheet.remarks,
                ["the column Name is not used", "the column Room is not used"]
            );
        }
    }

    #[test]
    fn a_row_that_is_not_read_as_a_user_is_named() {
        for table in ["password,name\nb,a\n#d,c\n", "name,password\na,b\nuser,secret\n"] {
            let sheet = sheet_of(table.as_bytes()).ok().unwrap();
            assert!(sheet.remarks[0].starts_with("line 3: this is read as a title"), "{table}");
        }
    }

    #[test]
    fn a_doubtful_row_is_refused_with_its_line_and_without_its_password() {
        for (row, fault) in [
            (&b"c,Z,,Z"[..], "more cells than the header"),
            (b"c,Z,,#Z Z", "more cells than the header"),
            (b"a,c,+4930555100", "line 2 has the user \"a\""),
            (b"c,d,+4930555100", "is taken in line 2"),
            (b"c,Z,4930555101", "lost its + or 0"),
            (b"c,Z,30555101", "lost its + or 0"),
            (b"c,Z,+49 30 555200 - 555299", "range"),
            (b"c,Z,1001 1002", "several numbers"),
            (b"c,Z,\"4,930,555,101\"", "spreadsheet"),
            (b"c,d,\"4,93E+09\"", "spreadsheet"),
            (b"c,\"Z\nZ\",", "several lines"),
            (b"c,Z\xfc,", "code page"),
        ] {
            let table = [&b"name,password,aliases\na,b,+4930555100\n"[..], row].concat();
            let faults = sheet_of(&table).err().unwrap().join("\n");
            assert!(faults.starts_with("line 3: ") && faults.contains(fault), "{fault}: {faults}");
            assert!(!faults.contains('Z'), "{faults}");
        }
        let unknown = read("Benutzer;Kennwort\na;Z\nb;Z\n").err().unwrap();
        assert!(unknown.len() == 1 && unknown[0].contains("password (or secret)"), "{unknown:?}");
        let repeated = "a,b,\"+4930555100,4930555100\"\n".repeat(2);
        assert_eq!(read(&format!("name,password,aliases\n{repeated}")).ok().unwrap().len(), 1);
    }

    #[test]
    fn passwords_become_ha1_and_all_wrong_lines_are_reported() {
        let rows = read("Name;Password;Numbers\na;b;+49 30, a.b\n").ok().unwrap();
        assert_eq!(rows[0].md5.as_deref(), Some("ab".repeat(16).as_str()));
        assert_eq!(rows[0].aliases, ["+4930", "a.b"]);
        let hex = "a".repeat(32);
        let text =
            format!("name,realm,md5\na,other,{hex}\nb,example.com,12\nc,example.com,{hex}\n");
        assert_eq!(
            read(&text).err().unwrap(),
            [
                "line 2: \"a\" is of the realm \"other\", not \"example.com\"",
                "line 3: an HA1 of this kind has 32 hexadecimal digits",
            ]
        );
        let spoiled = "name,password\n4.93E+09,a\n4930123101.0,a\n101,4.71E+11\n102,4711.0\nc,d\n";
        let errors = read(spoiled).err().unwrap();
        assert_eq!(errors.len(), 4, "{errors:?}");
        assert!(errors[2].starts_with("line 4: the password of \"101\""), "{errors:?}");
        assert!(read("a,b\n").err().unwrap()[0].contains("name the columns"));
        assert!(read("name,password\n").err().unwrap()[0].contains("no user"));
    }
}
