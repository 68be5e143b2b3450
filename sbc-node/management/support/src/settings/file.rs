//! Shows a configuration file that need not be valid, nor even TOML.
//!
//! The file is parsed one statement at a time, and written again from the scrubbed values. So no comment and
//! no damaged line is copied. Each statement keeps its line number, to which the problems refer.

use std::collections::HashSet;

use toml::{Table, Value};

use super::Walk;
use super::schema::{self, Setting};
use crate::scrub::secrets::Secrets;
use crate::scrub::{HIDDEN, Scrubber};

/// The bytes that may be parsed in vain while searching for the ends of statements. After that, a statement of
/// several lines counts as damaged.
const SEARCH_BYTES_MAX: usize = 16 << 20;
const DAMAGED: &str = "<not TOML>";

enum Statement {
    /// The keys of `[a.b]` or `[[a.b]]`.
    Header {
        path: Vec<String>,
        is_list: bool,
    },
    /// It is unknown to which table the following settings belong.
    DamagedHeader,
    Pair(Table),
    /// With the text before its equals sign.
    Damaged(String),
}

/// The statements with the indices of their first lines.
fn statements(text: &str) -> Vec<(usize, Statement)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut search_bytes = SEARCH_BYTES_MAX;
    let mut statements = Vec::new();
    let mut index = 0;
    while let Some(line) = lines.get(index).map(|line| line.trim()) {
        let mut length = 1;
        let statement = match line.parse::<Table>() {
            Ok(table) if table.is_empty() => None,
            Ok(table) if line.starts_with('[') => {
                Some(Statement::Header { path: path_of(&table), is_list: line.starts_with("[[") })
            }
            Ok(table) => Some(Statement::Pair(table)),
            Err(_) => {
                Some(match (line.split_once('='), long_pair(&lines[index..], &mut search_bytes)) {
                    (_, Some((table, lines))) => {
                        length = lines;
                        Statement::Pair(table)
                    }
                    _ if is_damaged_header(line) => Statement::DamagedHeader,
                    (pair, None) => {
                        Statement::Damaged(pair.unwrap_or_default().0.trim().to_owned())
                    }
                })
            }
        };
        statements.extend(statement.map(|statement| (index, statement)));
        index += length;
    }
    statements
}

fn is_damaged_header(line: &str) -> bool {
    let has_bracket =
        line.ends_with(']') && line.contains(char::is_alphabetic) && !line.contains(['=', '"']);
    line.starts_with('[') || has_bracket
}

fn path_of(header: &Table) -> Vec<String> {
    let mut path = Vec::new();
    let mut table = Some(header);
    while let Some((key, value)) = table.and_then(|table| table.iter().next()) {
        path.push(key.clone());
        table = value.as_table();
    }
    path
}

/// A pair whose value continues on the following lines, and the number of its lines.
fn long_pair(lines: &[&str], search_bytes: &mut usize) -> Option<(Table, usize)> {
    let (_, value) = lines.first()?.split_once('=')?;
    let marks = [("[", "]"), ("{", "}"), ("\"\"\"", "\"\"\""), ("'''", "'''")];
    let (_, closing) =
        marks.into_iter().find(|(opening, _)| value.trim_start().starts_with(opening))?;
    let mut text = String::new();
    for (index, line) in lines.iter().enumerate() {
        text.push_str(line);
        text.push('\n');
        let may_end = index > 0 && line.contains(closing);
        *search_bytes = search_bytes.checked_sub(if may_end { text.len() } else { line.len() })?;
        if may_end && let Ok(table) = text.parse() {
            return Some((table, index + 1));
        }
    }
    None
}

fn setting_at(path: &[String]) -> Option<Setting> {
    path.iter().try_fold(Setting::file(), |setting, key| setting.key(key))
}

/// The pairs below one header as one table; of two with the same key, the first.
fn merged<'a>(following: impl Iterator<Item = &'a (usize, Statement)>) -> Table {
    let mut merged = Table::new();
    for (_, statement) in following {
        match statement {
            Statement::Header { .. } | Statement::DamagedHeader => break,
            Statement::Pair(pair) => {
                for (key, value) in pair {
                    merged.entry(key).or_insert_with(|| value.clone());
                }
            }
            Statement::Damaged(_) => {}
        }
    }
    merged
}

/// The settings of a file whose table is known.
pub(super) fn known_tables(text: &str) -> Vec<(Setting, Table)> {
    let mut tables = Vec::new();
    let mut parent = Some(Setting::file());
    for (_, statement) in statements(text) {
        match statement {
            Statement::Header { path, .. } => parent = setting_at(&path),
            Statement::DamagedHeader => parent = None,
            Statement::Pair(table) => tables.extend(parent.map(|parent| (parent, table))),
            Statement::Damaged(_) => {}
        }
    }
    tables
}

/// The table to which the next settings belong.
#[derive(Default)]
struct Scope {
    section: String,
    /// `None` for an unknown table.
    setting: Option<Setting>,
    /// The value of `header`, which decides whether the other values of a `[[rule.replace]]` are secret.
    header: Option<Value>,
    keys: HashSet<String>,
}

/// `left_out` learns the keys and values that are not shown.
pub(crate) fn shown(scrubber: &mut Scrubber, text: &str, left_out: &mut Secrets) -> String {
    let mut walk = Walk { scrubber, left_out, is_checked: false };
    let mut scope = Scope { setting: Some(Setting::file()), ..Scope::default() };
    let mut lines: Vec<String> = Vec::new();
    let statements = statements(text);
    for (position, (index, statement)) in statements.iter().enumerate() {
        lines.resize(*index, String::new());
        lines.push(match statement {
            Statement::Header { path, is_list } => {
                let is_replacement = path.last().is_some_and(|key| key == "replace");
                let header = merged(statements[position + 1..].iter()).remove("header");
                // Without a readable name, the header may be a credential.
                let header = header.or_else(|| is_replacement.then(|| "Authorization".into()));
                let section = path.first().cloned().unwrap_or_default();
                scope = Scope { section, setting: setting_at(path), header, keys: HashSet::new() };
                let path = path.iter().map(|key| walk.key(None, key)).collect::<Vec<_>>().join(".");
                if *is_list { format!("[[{path}]]") } else { format!("[{path}]") }
            }
            Statement::DamagedHeader => {
                scope = Scope::default();
                format!("[{DAMAGED}]")
            }
            Statement::Pair(pair) => shown_pair(&mut walk, &mut scope, pair),
            Statement::Damaged(key) if schema::resembles_a_key(key) => format!("{key} = {DAMAGED}"),
            Statement::Damaged(_) => DAMAGED.to_owned(),
        });
    }
    lines.join("\n") + "\n"
}

fn shown_pair(walk: &mut Walk<'_>, scope: &mut Scope, pair: &Table) -> String {
    let Some((key, value)) = pair.iter().next() else { return String::new() };
    // A second `name` shows that the header of the next table is missing.
    if !value.is_table() && !scope.keys.insert(key.clone()) {
        scope.setting = None;
    }
    let mut table = pair.clone();
    let borrowed = scope.header.clone().filter(|_| key != "header");
    table.extend(borrowed.clone().map(|header| ("header".to_owned(), header)));
    let mut shown = walk.table(&scope.section, scope.setting, &table);
    if borrowed.is_some() {
        shown.remove("header");
    }
    match shown.iter().next() {
        Some((key, value)) => format!("{key} = {value}").replace('\n', " "),
        None => HIDDEN.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::scrub::tests::{masked, scrubber};

    fn scrubbed(text: &str) -> String {
        masked(&shown(&mut scrubber(), text, &mut Secrets::default()))
    }

    #[test]
    fn a_damaged_file_keeps_its_line_numbers_and_its_technical_values() {
        let text = "# the password is MARK\n[[trunk]] # MARK\nname = \"pbx\" # MARK\n\
            peers = [\n  \"192.0.2.1:5060\", # MARK\n]\nmax-calls = 1000000\nmax-cps = \"1\n\
            pasword = \"MARK\"\ncaller-id = 4930555100\n[[user]]\nname = \"MARK\"\n";
        let expected = "\n[[trunk]]\nname = \"pbx\"\npeers = [\"192.0.2.1:5060\"]\n\n\n\
            max-calls = 1000000\nmax-cps = <not TOML>\npasword = \"<hidden>\"\n\
            caller-id = \"NUMBER\"\n[[user]]\nname = \"USER\"\n";
        assert_eq!(scrubbed(text), expected);
    }

    #[test]
    fn no_mistake_shows_a_secret() {
        for text in [
            "[control]\ntoken = MARK",
            "[control]\ntoken = \"a\nMARK\"",
            "[control]\ntoken =\nMARK",
            "[control]\nMARK = 1",
            "[control]\nMARKMARK==",
            "[control]\ntoken = [[\"MARK\"], { a = \"MARK\" }]",
            "[contrl]\nlisten = \"MARK\"",
            "[MARK]",
            "[console]\n[fleet\nkey = \"MARK\"",
            "[console]\n# [fleet]\nkey = \"MARK\"",
            "[[trunk]]\nname = \"pbx\"\nuser]]\nname = \"MARK\"",
            "[[trunk]]\nname = \"pbx\"\nname = \"MARK\"",
            "[[trunk]]\ncredentials = \"u:MARK\"",
            "[[trunk]]\nname = \"\"\"a\nx = MARK\ny = \"\"\"",
            "[[trunk]]\npeers = \"tls://u:a MARK@192.0.2.1\"",
            "[[trunk]]\nheaders.set.X-Api-Key = \"MARK\"",
            "[[lookup]]\nurl = \"u:MARK@example.com?a=MARK\"",
            "[[rule.replace]]\nwith = \"MARK\"\nheader = \"X-Token\"",
            "[[rule.replace]]\nheader = \"X-Token\nwith = \"MARK\"",
            "[speech]\ncommand = [\"say\", \"--auth\", \"MARK\"]",
        ] {
            let mut personal = Scrubber::new(Secrets::default(), None);
            let shown = shown(&mut personal, text, &mut Secrets::default());
            assert!(!shown.contains("MARK"), "{text}\nbecomes\n{shown}");
        }
    }

    proptest! {
        #[test]
        fn one_slip_anywhere_shows_no_secret(at in 0_usize..186, cut in 0_usize..3, slip in "[\\[\\]{}\"'=#,.\n ]{0,3}") {
            let mut text = "[[trunk]]\nname = \"pbx\"\ncredentials = [\n{ realm = \"r\", password = \"MARK\" },\n]\n\
                [console]\nlisten = \"192.0.2.1:80\"\n[fleet]\nkey = \"MARK\"\n[control]\ntoken = 'MARK' # MARK\n\
                listen = \"192.0.2.1:81\"\n".to_owned();
            text.replace_range(at..at + cut, &slip);
            let shown = shown(&mut Scrubber::new(Secrets::default(), None), &text, &mut Secrets::default());
            prop_assert!(!shown.contains("MARK"), "{text}\nbecomes\n{shown}");
        }
    }
}
