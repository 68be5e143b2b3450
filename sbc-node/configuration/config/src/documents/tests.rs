//! Whole files that are split and joined again, classes, and provisioned entries.

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::provisioned::{self, Kind, Provisioned};
use crate::{Document, Origin, check_in, diff};

const WHOLE: &str = r#"# The SBC of Berlin.

# This machine.
[node]
configuration = "cluster"
# shards = 2

[sip]
# Slow links.
t1 = "1s"
max-headers = 100 # some phones

[[interface]]
name = "outside"
listen = "udp://${POD_IP}"
media = { ports = "20000-29999" }

# Trunks

# Since May.
[[trunk]]
name = "carrier"
interface = "outside"
peers = "198.51.100.7"
credentials = { realm = "r", username = "u", password = 'hunter2' } # from the letter
# max-calls = 5

[cluster]
data = "/var/lib/sbc"

[[class]]
name = "customers"
interface = "outside"
max-calls = 10
codecs = { deny = "G729" }
translate-in = { match = "^0", replace = "+49" }

[[route]]
source = "customers"
target = "carrier"

[[route]]
source = "carrier"
numbers = true
"#;

const SHARED: &str = r#"# The SBC of Berlin.

[sip]
max-headers = 100 # some phones

# Trunks

# Since May.
[[trunk]]
name = "carrier"
interface = "outside"
peers = "198.51.100.7"
credentials = { realm = "r", username = "u", password = 'hunter2' } # from the letter
# max-calls = 5

[[class]]
"#;

fn around(base: &Path) -> Surroundings<'_> {
    let env = &|name: &str| (name == "POD_IP").then(|| "192.0.2.1".to_owned());
    Surroundings { base, env, hostname: "n", cores: 1, interfaces: &[] }
}

fn joined(document: &str, provisioned: &str) -> Result<Config, Vec<Problem>> {
    let version = Version { document, provisioned, files: &BTreeMap::new() };
    load_in(WHOLE, &version, &around(Path::new("/")))
}

fn shared() -> String {
    split(WHOLE).unwrap().shared
}

fn said(problems: &[Problem]) -> Vec<String> {
    problems.iter().map(|problem| problem.located(Path::new("sbc.toml"))).collect()
}

fn faults(config: Result<Config, Vec<Problem>>) -> Vec<String> {
    said(&config.map_or_else(|problems| problems, |config| config.mistakes))
}

fn with_trunk(name: &str, json: &serde_json::Value) -> String {
    let mut all = Provisioned::default();
    all.put(Kind::Trunk, name, json).unwrap();
    all.to_string()
}

#[test]
fn a_file_is_split_with_its_comments_and_joined_to_the_same_configuration() {
    let Split { shared, left_out, files, .. } = split(WHOLE).unwrap();
    assert!(shared.starts_with(SHARED), "{shared}");
    assert_eq!(left_out, ["node", "sip.t1", "interface", "cluster"]);
    assert!(files.is_empty());
    assert_eq!(split(&shared).unwrap().shared, shared);
    let whole = check_in(WHOLE, &around(Path::new("/"))).unwrap();
    let version = joined(&shared, "").unwrap();
    assert_eq!(diff(&whole, &version), []);
    assert_eq!(whole.shared_part(), version.shared_part());
    let machine = joined("node = { shards = 9 }\nsip.t1 = \"2s\"", "").unwrap();
    assert_eq!((machine.node.configuration, machine.node.shards), (Origin::Cluster, 1));
    assert_eq!(machine.transactions.timers.t1.as_secs(), 1);
    assert!(machine.routing.trunks.is_empty());
}

#[test]
fn keys_of_the_machine_go_in_every_notation() {
    let text = "sip = { t1 = \"1s\", max-headers = 99 }\nguard.kernel = false\nguard.scanners = false\n\
                control.token = \"x\"\n[registrar.sql]\nquery = \"q\"\n[[cdr.sink]]\nname = \"s\"\n";
    let shared: toml::Table = split(text).unwrap().shared.parse().unwrap();
    assert_eq!(shared, "sip.max-headers = 99\nguard.scanners = false".parse().unwrap());
}

#[test]
fn only_changes_of_shared_keys_count_as_such() {
    let machine = WHOLE.replace("t1 = \"1s\"", "t2 = \"9s\"").replace("Since May", "Since June");
    assert!(shared_changes(WHOLE, &machine).is_empty());
    let changed = shared_changes(WHOLE, &WHOLE.replace("max-calls = 10", "max-calls = 11"));
    assert_eq!(changed, ["class \"customers\" max-calls"]);
}

#[test]
fn each_problem_names_its_document_and_line() {
    let whole = WHOLE.replace("\"198.51.100.7\"", "7");
    let document = split(&whole).unwrap().shared;
    let node = WHOLE.replace("# shards = 2", "shards = 0");
    let provisioned = "[[trunk]]\nname = \"a\"\n\n[[trunk]]\nname = \"b\"\nmax-cps = -1\n";
    let version = Version { document: &document, provisioned, files: &BTreeMap::new() };
    let mut problems = load_in(&node, &version, &around(Path::new("/"))).unwrap_err();
    assert_eq!(
        said(&problems),
        [
            "sbc.toml:6: 0 is not in 1 to 64",
            &format!("shared document:12: {}", problems[1].message),
            "provisioned:6: trunk \"b\": max-cps is not a rate of calls per second",
        ]
    );
    relocate(&mut problems, &document, &whole);
    assert_eq!((problems[1].document, problems[1].line), (Document::Shared, 24));
}

#[test]
fn lists_travel_from_anywhere_and_secrets_stay_on_the_node() {
    let node = tempfile::tempdir().unwrap();
    std::fs::write(node.path().join("password"), "of-the-node\n").unwrap();
    std::fs::write(node.path().join("192.0.2.1.txt"), "203.0.113.3\n").unwrap();
    let lists = "[guard]\nban-lists = [\"/etc/sbc/a.txt\", \"../a.txt\", \"./b/a.txt\", \"${POD_IP}.txt\"]\n";
    let whole = WHOLE.replace("password = 'hunter2'", "password-file = \"password\"") + lists;
    let Split { shared, files, .. } = split(&whole).unwrap();
    let names: Vec<_> =
        files.iter().map(|(name, at)| (name.as_str(), at.to_str().unwrap())).collect();
    assert_eq!(
        names,
        [
            ("b/a.txt", "b/a.txt"),
            ("outside/root/etc/sbc/a.txt", "/etc/sbc/a.txt"),
            ("outside/up/a.txt", "../a.txt")
        ]
    );
    // An exported version is complete in its directory.
    let again = split(&shared).unwrap();
    assert!(again.shared == shared && again.files.iter().all(|(name, at)| Path::new(name) == at));
    let mut files: BTreeMap<_, _> =
        files.into_keys().map(|n| (n, Bytes::from("203.0.113.9\n"))).collect();
    let load = |files: &BTreeMap<String, Bytes>| {
        load_in(WHOLE, &Version { document: &shared, provisioned: "", files }, &around(node.path()))
    };
    let config = load(&files).unwrap();
    let bans: Vec<_> = config.ban_set.lists.iter().map(|list| list.bans[0].to_string()).collect();
    assert_eq!(bans, ["203.0.113.9", "203.0.113.9", "203.0.113.9", "203.0.113.3"]);
    let password = sbc_base::secret::Secret::new("of-the-node");
    assert_eq!(config.routing.trunks[0].credentials[0].password, password);
    files.remove("b/a.txt");
    assert!(faults(load(&files))[0].ends_with("b/a.txt: the version does not have this file"));
}

#[test]
fn a_version_cannot_ban_the_cluster() {
    let node = WHOLE.replace("[cluster]\n", "[cluster]\nlisten = \"10.3.0.11:7000\"\n");
    let files = BTreeMap::from([("bogons".to_owned(), Bytes::from("10.0.0.0/8\n"))]);
    let with = |guard: &str| {
        let document = format!("[guard]\nban-lists = \"bogons\"\n{guard}");
        let version = Version { document: &document, provisioned: "", files: &files };
        faults(load_in(&node, &version, &around(Path::new("/"))))
    };
    assert!(with("")[0].starts_with("shared document:2: bogons bans 10.0.0.0/8"));
    assert!(with("trusted = \"10.3.0.0/24\"").is_empty());
}

#[test]
fn secrets_are_hidden_and_put_back_into_their_own_items() {
    let trunk = |name: &str, password: &str| {
        format!(
            "[[trunk]] # {name}\nname = \"{name}\"\n\
             credentials = {{ realm = \"r\", username = \"u\", password = {password} }}\n"
        )
    };
    let rest = "[[lookup]]\nname = \"l\"\nurl = \"https://u:hush@crm.example/?n={1}\"\ntoken = \"${TOKEN}\"\n\
                [registrar]\nephemeral-secrets = [\"hush-1\", \"hush-2\"]\n";
    let stored = trunk("a", "'hush-a'") + &trunk("b", "\"hush-b\"") + rest;
    let shown = without_secrets(&stored);
    assert!(
        !shown.contains("hush") && shown.contains("${TOKEN}") && shown.contains("# b"),
        "{shown}"
    );
    assert_eq!(with_secrets(&shown, &stored).unwrap(), stored);
    let mark = "\"<secret>\"";
    let edited = trunk("b", mark) + &trunk("a", "\"new\"");
    let expected = trunk("b", "\"hush-b\"") + &trunk("a", "\"new\"");
    assert_eq!(with_secrets(&edited, &stored).unwrap(), expected);
    for orphan in [
        trunk("c", mark),
        shown.replace("crm.example", "other.example"),
        shown.replace("[\"<secret>\", ", "["),
    ] {
        assert_eq!(with_secrets(&orphan, &stored).unwrap_err().len(), 1, "{orphan}");
    }
    assert!(!without_secrets("password = \"hush").contains("hush"));
}

#[test]
fn a_trunk_has_the_keys_of_its_class_and_its_own_win() {
    let acme = json!({ "class": "customers", "peers": "198.51.100.20", "max-calls": 2.0,
                       "codecs": { "prefer": "PCMA" } });
    let config = joined(&shared(), &with_trunk("acme", &acme)).unwrap();
    let trunk = &config.routing.trunks[1];
    assert_eq!((trunk.class.as_deref(), trunk.limits.max_calls), (Some("customers"), Some(2)));
    let lengths = [trunk.codecs.deny.len(), trunk.codecs.prefer.len(), trunk.translate_in.len()];
    assert_eq!(lengths, [1, 1, 1]);
    assert_eq!(config.mistakes, []);
}

#[test]
fn faults_of_classes_are_reported_once() {
    let trunks = (1..=60).map(|n| {
        with_trunk(
            &format!("t{n}"),
            &json!({ "class": "customers", "peers": format!("10.0.0.{n}") }),
        )
    });
    let trunks: String = trunks.collect();
    for (old, new, fault) in [
        ("max-calls = 10", "max-call = 10", "did you mean \"max-calls\"?"),
        ("max-calls = 10", "class = \"customers\"", "a class has no class"),
        (
            "[[class]]",
            "[[group]]\nname = \"customers\"\ntrunks = \"t1\"\n[[class]]",
            "taken by a class",
        ),
        (
            "numbers = true",
            "numbers = true\n[[route]]\nsource = \"t7\"\nreject = 403",
            "narrower route first",
        ),
        (
            "numbers = true",
            "numbers = true\n[[route]]\nsource = \"carrier\"\nruri = \"1\"\nnumbers = true",
            "narrower route first",
        ),
    ] {
        let faults = faults(joined(&shared().replace(old, new), &trunks));
        assert!(faults.len() == 1 && faults[0].ends_with(fault), "{new}: {faults:?}");
    }
    let unused = shared().replace("\"outside\"\nmax-calls", "\"inside\"\nmax-calls");
    assert!(faults(joined(&unused, ""))[0].ends_with("there is no interface \"inside\""));
    let after_numbers = shared() + "[[route]]\nsource = \"carrier\"\nreject = 404\n";
    assert!(faults(joined(&after_numbers, &trunks)).is_empty());
}

#[test]
fn provisioned_values_are_data() {
    let credentials = |key: &str, value: &str| json!({ "credentials": { "realm": "r", "username": "u", key: value } });
    for (json, word) in [
        (credentials("password", "${file:/etc/sbc/key}"), "${…}"),
        (credentials("password-file", "/etc/sbc/key"), "cannot be provisioned"),
        (json!({ "headers": { "set": { "X-A": "a${b${POD_IP}}" } } }), "${…}"),
        (json!({ "peers": ["${LIST[ordinal]}"] }), "${…}"),
        (json!({ "tls-certificate": { "chain": "a", "key": "b" } }), "cannot be provisioned"),
        (json!({ "rates": { "sql": "SELECT 1", "database": "host=db" } }), "cannot be provisioned"),
        (json!({ "max-call": 1 }), "did you mean"),
        (json!({ "name": "other" }), "renamed"),
        (json!({ "domain": null }), "null"),
        (json!([]), "object"),
    ] {
        let faults = Provisioned::default().put(Kind::Trunk, "acme", &json).unwrap_err();
        assert!(faults[0].contains(word), "{json}: {faults:?}");
    }
    let captures =
        json!({ "translate-in": { "match": "^0(?<rest>.*)", "replace": "${1}${rest}" } });
    assert!(with_trunk("acme", &captures).contains("${1}${rest}"));
    // A text that did not pass `put` is refused when it is loaded.
    let acme = "[[trunk]]\nname = \"acme\"\nclass = \"customers\"\npeers = \"10.0.0.1\"\n";
    for more in ["domain = \"${POD_IP}\"", "rates = { file = \"r\" }", "[script]\nfile = \"s\""] {
        let faults = faults(joined(&shared(), &format!("{acme}{more}\n")));
        assert!(faults.len() == 1 && faults[0].contains("provisioned"), "{faults:?}");
    }
    let with_key = shared().replace("max-calls = 10", "headers.set.X-Api-Key = \"${POD_IP}\"");
    assert!(faults(joined(&with_key, acme))[0].ends_with("could send to any peer"));
    let taken = faults(joined(&shared(), &acme.replace("acme", "carrier")));
    assert!(taken.len() == 1 && taken[0].contains("already uses this name"), "{taken:?}");
}

#[test]
fn a_provisioned_trunk_takes_no_source_of_the_operator() {
    let acme = |from: &str| with_trunk("acme", &json!({ "class": "customers", "sources": from }));
    for from in ["198.51.100.7:5060", "udp://198.51.100.7", "198.51.100.0/24", "0.0.0.0/0"] {
        let faults = faults(joined(&shared(), &acme(from)));
        assert!(faults.iter().any(|fault| fault.contains("of trunk \"carrier\"")), "{faults:?}");
    }
    let carrier = |net: &str| shared().replace("# max-calls = 5", &format!("sources = \"{net}\""));
    assert!(joined(&carrier("198.51.100.0/24"), &acme("198.51.100.20")).is_err());
    assert!(joined(&carrier("0.0.0.0/0"), &acme("198.51.100.20")).is_ok());
    let account = json!({ "interface": "outside", "peers": "198.51.100.7",
                          "register": { "aor": "b@carrier.example", "match": "contact" } });
    assert!(joined(&shared(), &with_trunk("second", &account)).is_ok());
}

#[test]
fn a_provisioned_trunk_changes_no_tls_of_the_operator() {
    let wild = |peer: &str| {
        let keys = json!({ "class": "customers", "peers": peer, "sources": "192.0.2.9", "tls-wildcards": true });
        joined(&shared(), &with_trunk("acme", &keys)).err().unwrap_or_default()
    };
    let is_refused = |peer| wild(peer).iter().any(|one| one.message.contains("TLS settings would"));
    assert!(is_refused("198.51.100.7"), "{:?}", wild("198.51.100.7"));
    assert!(!is_refused("192.0.2.9"));
}

#[test]
fn a_provisioned_password_is_never_shown_and_kept_when_it_is_left_out() {
    let mut all = Provisioned::default();
    let mut trunk = json!({ "credentials": [{ "realm": "r", "username": "u" }] });
    assert!(all.put(Kind::Trunk, "acme", &trunk).unwrap_err()[0].contains("none is stored"));
    let bare = trunk.clone();
    trunk["credentials"][0]["password"] = "hush".into();
    assert_eq!(all.put(Kind::Trunk, "acme", &trunk), Ok(true));
    let stored = all.to_string();
    let shown = all.get(Kind::Trunk, "acme").unwrap();
    assert_eq!(shown["credentials"][0]["password"], "<secret>");
    for same in [shown, bare] {
        assert_eq!(all.put(Kind::Trunk, "acme", &same), Ok(false));
        assert_eq!(all.to_string(), stored);
    }
    assert!(stored.contains("hush") && !format!("{all:?}").contains("hush"));
    assert!(all.remove(Kind::Trunk, "acme") && all.to_string().is_empty());
}

#[test]
fn a_provisioned_group_may_wait_for_its_route() {
    let document = shared().replace("numbers = true", "reject = 404");
    let group = "[[group]]\nname = \"g\"\ntrunks = \"carrier\"\n";
    assert!(faults(joined(&document, group)).is_empty());
    assert!(faults(joined(&(document + group), ""))[0].contains("no route leads"));
}

#[test]
fn the_schema_of_an_entry_has_only_keys_that_are_data() {
    let schema = provisioned::schema(Kind::Trunk);
    let text = schema.to_string();
    for absent in ["\"$ref\"", "\"password-file\"", "\"rates\"", "\"chain\"", "\"pattern\""] {
        assert!(!text.contains(absent), "{absent}");
    }
    assert!(schema["properties"]["max-calls"]["description"].is_string());
    assert_eq!(provisioned::schema(Kind::Group)["required"], json!(["trunks"]));
}

proptest! {
    #[test]
    fn any_text_of_a_portal_stays_one_value(key in ".{0,8}", text in "(?s)[\\]\\[\"'\\\\\n=#a]{0,12}.{0,4}") {
        let mut all = Provisioned::default();
        let json = json!({ "name": "acme", "domain": text, "announce": { key: text } });
        prop_assume!(all.put(Kind::Trunk, "acme", &json).is_ok());
        let read = Provisioned::parse(&all.to_string()).unwrap();
        prop_assert_eq!(read.get(Kind::Trunk, "acme"), Some(json));
        prop_assert_eq!(read, all);
    }

    #[test]
    fn splitting_keeps_every_shared_value_whatever_the_layout(
        parts in Just(vec![
            "[node]\nname = \"n\"", "[[trunk]]\nname = \"a\"", "[cdr]", "[[cdr.sink]]", "[sip]\nt1 = 1\nx = 2",
            "[[route]]", "[[interface]]\n[interface.media]", "[registrar.sql]\na = 1", "[registrar.push]\nb = 1",
        ]).prop_shuffle(),
        gaps in prop::collection::vec("(\n|\r\n)(\n|\r\n|# é\n|  ){0,4}", 9),
    ) {
        let whole: String = parts.iter().zip(&gaps).map(|(part, gap)| format!("{part}{gap}")).collect();
        let shared = split(&whole).unwrap().shared;
        prop_assert!(shared_changes(&whole, &shared).is_empty(), "{}", shared);
        let again = split(&shared).unwrap();
        prop_assert!(again.left_out.is_empty() && again.shared == shared);
    }
}
