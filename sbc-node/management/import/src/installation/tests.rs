//! The same tables give the same result, wherever and however they were saved.

use std::fs;

use clap::Parser;
use proptest::prelude::*;

use super::*;
use crate::source::Memory;
use crate::testing::{Imported, run};

const SUBSCRIBER: &str = "id(int,auto) username(string) domain(string) password(string) \n\
    1:alice:example.com:a\\:b\\\\\n\n2:bob:example.com:grün:\n";
const DISPATCHER: &str = "id(int,auto) setid(int) destination(str) flags(int) priority(int) \
    attrs(str,null) description(str)\n2:1:sip\\:192.0.2.1:8:5:weight=3\n3:1:sip\\:192.0.2.2:0:0:weight=1:\n";
const LIST: &str = "# Träger\n1\tsip:192.0.2.1 8 5 weight=3 # first\n  1 sip:192.0.2.2 weight=1\n";
const SQL: &str = r"
    CREATE TABLE subscriber (id INTEGER PRIMARY KEY, UserName, domain, password);
    INSERT INTO subscriber VALUES (2, 'bob', 'example.com', x'6772fc6e'), (1, 'alice', 'example.com', 'a:b\');
    CREATE TABLE dispatcher (id INT PRIMARY KEY, setid, destination, flags, priority, attrs);
    INSERT INTO dispatcher VALUES (3, 1.0, 'sip:192.0.2.2', NULL, 0, 'weight=1'),
        (2, 1, 'sip:192.0.2.1', 8, 5, 'weight=3');";

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    tables: TableOptions,
}

/// `@` in the arguments stands for the directory.
fn open(dir: &Path, arguments: &str) -> anyhow::Result<Installation> {
    let words = arguments.split(' ').map(|word| word.replace('@', dir.to_str().unwrap()));
    let line = CommandLine::try_parse_from(["import".to_owned()].into_iter().chain(words))?;
    Installation::open(&line.tables)
}

fn outcome(imported: &Imported) -> (String, String, Vec<String>) {
    let users = fs::read_to_string(imported.dir.join("users")).unwrap();
    (imported.toml.clone(), users, imported.findings())
}

fn assert_as_in_memory(dir: &Path, arguments: &str) {
    let subscribers = ["1|alice|example.com|a:b\\", "2|bob|example.com|grün"];
    let destinations = ["2|1|sip:192.0.2.1|8|5|weight=3", "3|1|sip:192.0.2.2|0|0|weight=1"];
    let memory = Memory::default()
        .table("subscriber", "id|username|domain|password", &subscribers)
        .table("dispatcher", "id|setid|destination|flags|priority|attrs", &destinations);
    let imported = run(open(dir, arguments).unwrap(), &[]);
    assert_eq!(outcome(&imported), outcome(&run(memory, &[])), "{arguments}");
}

fn sqlite(sql: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    rusqlite::Connection::open(dir.path().join("k.db")).unwrap().execute_batch(sql).unwrap();
    dir
}

#[test]
fn text_files_are_read_in_any_encoding_and_with_any_line_end() {
    let forms: [fn(&str) -> Vec<u8>; 5] = [
        |text| text.into(),
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| text.replace('\n', "\r").trim_end().into(),
        |text| crate::text::latin1(text).unwrap(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ];
    for form in forms {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in
            [("Subscriber", SUBSCRIBER), ("dispatcher", DISPATCHER), (".list", LIST)]
        {
            fs::write(dir.path().join(name), form(text)).unwrap();
        }
        assert_as_in_memory(dir.path(), "--database text://@");
        fs::write(dir.path().join("dispatcher"), "replaced").unwrap();
        assert_as_in_memory(dir.path(), "--database @ --dispatcher-list @/.list");
    }
}

#[test]
fn sqlite_is_read_in_the_order_of_its_keys() {
    let dir = sqlite(SQL);
    for url in ["sqlite://@/k.db", "SQLite:///@/k.db", "@/k.db"] {
        assert_as_in_memory(dir.path(), &format!("--database {url}"));
    }
}

#[test]
fn tables_of_other_names_replace_the_standard_ones() {
    let sql = SQL.replace("subscriber", "KAM_subscriber").replace("dispatcher", "kam_gateways");
    let dir = sqlite(&format!("{sql} CREATE TABLE subscriber (username)"));
    let unnamed = run(open(dir.path(), "--database @/k.db").unwrap(), &[]);
    assert!(unnamed.summary.contains("kam_subscriber: left out: not converted: if the old server"));
    for names in ["--table-prefix Kam_", "--table Subscriber=kam_subscriber"] {
        let arguments = format!("--database @/k.db {names} --table dispatcher=kam_gateways");
        assert_as_in_memory(dir.path(), &arguments);
    }
}

#[test]
fn added_columns_count_in_every_kind_of_source_under_the_standard_name_of_their_table() {
    let dir = sqlite(
        "CREATE TABLE own (username, password, Plan AS (username = 'alice'));
         INSERT INTO own VALUES ('alice', 'pw'), ('bob', 'pw')",
    );
    let text = "username(str) password(str) Plan(int,null)\nalice:pw:1\nbob:pw\n";
    fs::write(dir.path().join("own"), text).unwrap();
    for location in ["@/k.db", "@"] {
        let locked = |more: &[&str]| {
            let tables = open(dir.path(), &format!("--database {location} --table subscriber=own"));
            let imported = run(tables.unwrap(), &[&["--inline-users"], more].concat());
            imported.toml.matches("locked = true").count()
        };
        let options =
            [&[][..], &["--require=subscriber.plan=1"], &["--ignore-column=Subscriber.Plan"]];
        assert_eq!(options.map(locked), [2, 1, 0], "{location}");
    }
    let error = "own.plan".parse::<crate::columns::Column>().unwrap_err();
    assert!(error.contains("standard name"), "{error}");
}

#[test]
fn a_list_needs_no_database_and_its_wrong_lines_are_reported_by_number() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("list"), "sip:192.0.2.1\n1\n\n2 192.0.2.3#old\n").unwrap();
    let imported = run(open(dir.path(), "--dispatcher-list @/list").unwrap(), &[]);
    assert_eq!(imported.findings(), ["dispatcher 1 out setid", "dispatcher 2 out destination"]);
    assert!(imported.toml.contains("peers = \"192.0.2.3\""));
}

#[test]
fn a_source_that_cannot_be_read_names_its_cause_and_no_password() {
    let dir = sqlite(SQL);
    fs::write(dir.path().join("dump.sql"), SQL).unwrap();
    fs::write(dir.path().join("list"), "# setid destination\n\n").unwrap();
    for (arguments, cause) in [
        ("--database redis://u:hunter2", "postgres://, sqlite:// or text://"),
        ("--database u:hunter2/k", "there is no such file"),
        ("--database sqlite://@/none", "No such file"),
        ("--database @/dump.sql", "not a database"),
        ("--database text://@/k.db", "Not a directory"),
        ("--database @/k.db --ca ca.pem", "are for a server"),
        ("--database @/k.db --table subscriber=users", "sees no table users"),
        ("--database @/k.db --table users=subscriber", "the standard names are"),
        ("--database @/k.db --table-prefix kam_", "no table begins with kam_"),
        ("--dispatcher-list @/k.db", "not a text file"),
        ("--database @/k.db --dispatcher-list @/list", "has no destination"),
    ] {
        let error = format!("{:#}", open(dir.path(), arguments).err().expect(arguments));
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn a_wrong_line_of_db_text_fails_its_table() {
    let header = "id(int,auto) ip_addr(string) mask(int) port(int) tag(string,null)";
    for (text, line, cause) in [
        (format!("{header}\n1:2001:db8::1:128:0:"), 2, "too many cells"),
        (format!("{header}\n\n1:192.0.2.1"), 3, "too few cells"),
        (format!("{header}\n1:\\d:32:0:"), 2, "unknown escape"),
        ("1:192.0.2.1:32:0:".to_owned(), 1, "names the columns"),
        (String::new(), 1, "names the columns"),
    ] {
        let (number, fault) = db_text::rows(&text, &mut drop).unwrap_err();
        assert!(number == line && fault.contains(cause), "{text}: {number} {fault}");
    }
}

proptest! {
    #[test]
    fn db_text_gives_back_any_cells(cells in prop::array::uniform2("[a-zü: \\\\\n\t#]{0,6}")) {
        let [one, two] = cells.each_ref().map(|cell| {
            cell.replace('\\', r"\\").replace(':', r"\:").replace('\n', r"\n")
        });
        let mut read = Vec::new();
        let text = format!("id(int) a(str) b(str)\n1:{one}:{two}\n");
        db_text::rows(&text, &mut |row| read = row).unwrap();
        let wanted = cells.map(|cell| (!cell.is_empty()).then(|| cell.into_bytes()));
        prop_assert_eq!(&read[1..], &wanted[..]);
    }

    #[test]
    fn any_text_gives_rows_or_an_error(text in r"(a\(int\)|[1ü:#() \\\n\r]){0,24}") {
        let _ = db_text::rows(&text, &mut drop);
        let _ = DispatcherList::of(&text);
    }
}
