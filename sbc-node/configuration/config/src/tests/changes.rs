//! Changes that must be named, and changes that must be refused.

use super::*;

const TENANTS: &str = r#"
[[trunk]]
name = "phones"
interface = "inside"
[registrar]
trunk = "phones"
domains = ["a.example", "b.example"]
tenants = true
users-file = "users"
speed-dials = "dials.csv"
"#;

/// Entries whose order or whose files decide about calls, several of them with one name.
const ENTRIES: [&str; 10] = [
    "[[user]]\nname = \"100\"\ndomain = \"a.example\"\nha1-md5 = \"HA1\"\n",
    "[[user]]\nname = \"100\"\ndomain = \"b.example\"\nha1-md5 = \"HA1\"\ncaller-id = \"+492\"\n",
    "[[admission.limit]]\nname = \"few\"\nby = \"user\"\nmax-calls = 1\n",
    "[[admission.limit]]\nname = \"many\"\nby = \"user\"\nmax-calls = 9\n",
    "[[rule]]\ntrunk = \"pbx\"\ndirection = \"out\"\nset = { X-Account = \"1\" }\n",
    "[[rule]]\ntrunk = \"pbx\"\ndirection = \"out\"\nset = { X-Account = \"2\" }\n",
    "[[route]]\nname = \"table\"\nsource = \"phones\"\nprefixes = \"first.csv\"\n",
    "[[route]]\nname = \"table\"\nsource = \"phones\"\nprefixes = \"second.csv\"\n",
    "[script]\nfile = \"policy.lua\"\n",
    "[guard]\nscanner-file = \"scanners\"\nban-lists = [\"a/bans\", \"b/bans\"]\n",
];

const FILES: [(&str, &str); 8] = [
    ("policy.lua", "x = 1"),
    ("scanners", "user-agent rude"),
    ("dials.csv", "*,1,+4930111"),
    ("first.csv", "+49,pbx"),
    ("second.csv", "+43,pbx"),
    ("a/bans", "203.0.113.1"),
    ("b/bans", "203.0.113.2"),
    ("users", "101 a.example md5=HA1\n101 b.example md5=HA1 aliases=7\n"),
];

/// The configuration with these entries, after a replacement in its files.
fn site(entries: &[&str], (from, to): (&str, &str)) -> Config {
    let folder = tempfile::tempdir().unwrap();
    let ha1 = "1".repeat(32);
    for (name, text) in FILES {
        let path = folder.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text.replace(from, to).replace("HA1", &ha1)).unwrap();
    }
    let text = format!("{MINIMAL}{TENANTS}{}", entries.concat()).replace("HA1", &ha1);
    check_with(&text, folder.path()).unwrap()
}

fn lines(old: &Config, new: &Config) -> Vec<String> {
    diff(old, new).iter().map(ToString::to_string).collect()
}

#[test]
fn each_changed_file_is_named() {
    let old = site(&ENTRIES, ("", ""));
    assert_eq!(lines(&old, &site(&ENTRIES, ("", ""))), [""; 0]);
    for (edit, expected) in [
        (("x = 1", "x = 2"), "script file \"policy.lua\": content changed"),
        (("rude", "ruder"), "guard scanner-file \"scanners\": content changed"),
        (("+4930111", "+4930112"), "registrar speed-dials \"dials.csv\": content changed"),
        (("+43,pbx", "+49,pbx"), "prefixes of route \"table\": content changed"),
        (("113.2", "113.1"), "ban list \"bans\": content changed"),
        (("aliases=7", "aliases=8"), "users of b.example: 101 changed"),
        (("101 a.example md5=HA1\n", ""), "users of a.example: 101 removed"),
        (("=7\n", "=7\n102 b.example md5=HA1\n"), "users of b.example: 102 added"),
    ] {
        assert_eq!(lines(&old, &site(&ENTRIES, edit)), [expected]);
    }
}

#[test]
fn no_entry_goes_or_changes_its_place_unnamed() {
    let old = site(&ENTRIES, ("", ""));
    for at in 0..ENTRIES.len() {
        let mut fewer = ENTRIES.to_vec();
        let gone = fewer.remove(at);
        assert!(!diff(&old, &site(&fewer, ("", ""))).is_empty(), "{gone}");
    }
    for at in [2, 4, 6] {
        let mut swapped = ENTRIES;
        swapped.swap(at, at + 1);
        assert!(!diff(&old, &site(&swapped, ("", ""))).is_empty(), "{}", ENTRIES[at]);
    }
}

#[test]
fn users_of_one_name_are_told_apart_by_their_tenants() {
    let old = site(&ENTRIES, ("", ""));
    assert_eq!(lines(&old, &site(&ENTRIES[1..], ("", ""))), ["user \"100@a.example\": removed"]);
    let (mut entries, other) = (ENTRIES, ENTRIES[1].replace("+492", "+493"));
    entries[1] = &other;
    let expected = "user \"100@b.example\" caller-id: \"+492\" → \"+493\"";
    assert_eq!(lines(&old, &site(&entries, ("", ""))), [expected]);
}

#[test]
fn changed_entries_are_those_that_differ_or_go() {
    let more = |name| {
        format!("[[trunk]]\nname = \"{name}\"\ninterface = \"inside\"\npeers = \"x.example\"\n")
    };
    let new = MINIMAL.replace("10.0.0.20", "10.0.0.21") + &more("added");
    let names = changed_entries(&good(&(MINIMAL.to_owned() + &more("gone"))), &good(&new));
    assert_eq!(Vec::from_iter(names), ["gone", "pbx"]);
}

fn with_first(entry: &str) -> String {
    MINIMAL.replacen("[[route]]", &format!("{entry}\n[[route]]"), 1)
}

#[test]
fn an_empty_prefix_starts_but_does_not_come_by_a_change() {
    let route =
        |keys| format!("[[route]]\nname = \"x\"\nmethods = \"INVITE\"\nreject = 403\n{keys}");
    let limit = "[[admission.limit]]\nname = \"x\"\nby = \"prefix\"\nmax-calls = 1";
    for entry in [
        route("ruri = [\"+49900\", \"\"]"),
        route("ruri = []"),
        route("from = \"\""),
        route("to-regex = \"\""),
        format!("{limit}\nprefixes = [\"+882\", \"\"]"),
        "[[guard.fraud]]\nname = \"x\"\nprefixes = [\"\"]".to_owned(),
    ] {
        let new = good(&with_first(&entry));
        let refused = new.new_mistakes(&good(MINIMAL));
        assert!(refused.len() == 1 && refused[0].line > 0, "{entry}: {refused:?}");
        assert!(refused[0].message.contains("\"x\": an empty value of"), "{refused:?}");
        assert_eq!(new.new_mistakes(&new), []);
    }
}

#[test]
fn an_empty_prefix_does_not_take_the_place_of_an_old_mistake() {
    let old = good(&with_first("[[route]]\nsource = \"pbx\"\nreject = 403"));
    let new = good(&with_first("[[route]]\nmethods = \"INVITE\"\nruri = \"\"\nreject = 403"));
    assert_eq!((old.mistakes.len(), new.new_mistakes(&old).len()), (1, 1));
}

#[test]
fn a_misspelt_class_is_the_only_problem_of_its_trunk() {
    let problems = problems_in(&with_first("[[trunk]]\nname = \"acme\"\nclass = \"custmers\""));
    assert!(problems.len() == 1 && problems[0].ends_with("no class \"custmers\""), "{problems:?}");
}
