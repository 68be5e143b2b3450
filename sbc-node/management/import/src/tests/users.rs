//! Subscribers, aliases and speed dials.

use sbc_contract::digest::Algorithm;

use crate::source::Memory;
use crate::testing::{Imported, run};

const SUBSCRIBER: &str = "id|username|domain|password|ha1";
const ALIASES: &str = "id|alias_username|alias_domain|username|domain";
const SPEED_DIAL: &str = "id|username|domain|sd_username|new_uri";

fn md5(name: &str, realm: &str, password: &str) -> String {
    Algorithm::Md5.ha1(name, realm, password)
}

fn md5_of(imported: &Imported, key: &str) -> Option<String> {
    imported.config.registrar.as_ref()?.users.get(key)?.md5.as_deref().map(str::to_owned)
}

#[test]
fn a_subscriber_keeps_its_password_in_each_form() {
    let hash = |name| md5(name, "A.example", "secret");
    let rows = [
        "1|plain|A.example|secret|NULL".to_owned(),
        format!("2|hashed|A.example||{}", hash("hashed").to_uppercase()),
        format!("3|twice|A.example|{0}|{0}", hash("twice")),
        format!("4|stale|A.example|secret|{}", md5("stale", "A.example", "old")),
        "5|none|A.example|NULL|xyz".to_owned(),
        "6|plain|a.example|other|".to_owned(),
        "7|a b|A.example|secret|".to_owned(),
    ];
    let tables = Memory::default().table("subscriber", SUBSCRIBER, &rows.each_ref().map(|r| &**r));
    let imported = run(tables.clone(), &[]);
    for name in ["plain", "hashed", "twice", "stale"] {
        assert_eq!(md5_of(&imported, name), Some(hash(name)), "{name}");
    }
    assert_eq!(
        imported.findings(),
        [
            "subscriber 1 part ha1",
            "subscriber 2 part password",
            "subscriber 3 part password",
            "subscriber 4 part ha1",
            "subscriber 5 part password",
            "subscriber 6 out username",
            "subscriber 7 out username"
        ]
    );
    let imported = run(tables, &["--prefer-ha1"]);
    assert_eq!(md5_of(&imported, "stale"), Some(md5("stale", "A.example", "old")));
}

#[test]
fn an_ha1_of_a_latin1_password_stays() {
    use md5::Digest as _;
    let digest = md5::Md5::digest(b"a:d.example:gr\xfcn");
    let hash: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    let row = [b"1", b"a", &b"d.example"[..], b"gr\xfcn", hash.as_bytes()];
    let rows = vec![row.map(|cell| Some(cell.to_vec())).to_vec()];
    let imported = run(Memory::default().cells("subscriber", SUBSCRIBER, rows), &[]);
    assert_eq!((md5_of(&imported, "a"), imported.findings()), (Some(hash), vec![]));
}

#[test]
fn opensips_has_further_hashes_and_a_caller_id() {
    let sha256 = Algorithm::Sha256.ha1("a", "d.example", "secret");
    let row =
        format!("1|a|d.example|||{sha256}|ff|\"A\" <sip:+4930123@d.example>;party=calling|a@b.c");
    let columns = format!("{SUBSCRIBER}|ha1_sha256|ha1_sha512t256|rpid|email_address");
    let imported = run(Memory::default().table("subscriber", &columns, &[&row]), &[]);
    assert!(imported.summary.starts_with("A database of OpenSIPS"));
    let user = imported.config.registrar.as_ref().unwrap().users.get("a").unwrap();
    assert_eq!(
        (user.sha256.as_deref(), user.caller_id.as_deref()),
        (Some(&*sha256), Some("+4930123"))
    );
    assert!(imported.toml.contains("algorithms = [\"SHA-256\"]"));
    let left = ["subscriber 1 part ha1_sha512t256", "subscriber 1 part email_address"];
    assert_eq!(imported.findings(), left);
}

#[test]
fn several_domains_are_tenants_unless_they_share_a_realm_or_are_ignored() {
    let rows = ["1|100|a.example|pw|", "2|100|b.example|pw|", "3|101|b.example|pw|"];
    let tables = Memory::default().table("subscriber", SUBSCRIBER, &rows);
    let imported = run(tables.clone(), &[]);
    assert_eq!(md5_of(&imported, "100@b.example"), Some(md5("100", "b.example", "pw")));
    let imported = run(tables.clone(), &["--realm", "one"]);
    assert_eq!(md5_of(&imported, "101"), Some(md5("101", "one", "pw")));
    assert!(!imported.config.registrar.as_ref().unwrap().users.has("101@a.example"));
    assert_eq!(imported.findings(), ["subscriber 2 out username"]);
    let imported = run(tables, &["--domain", "192.0.2.1"]);
    assert!(imported.config.registrar.as_ref().unwrap().users.has("101@192.0.2.1"));
}

#[test]
fn the_target_of_an_alias_decides_what_it_becomes() {
    let tables =
        Memory::default().table("subscriber", SUBSCRIBER, &["1|alice|a.example|pw|"]).table(
            "dbaliases",
            ALIASES,
            &[
                "1|+4930123||ALICE|a.example",
                "2|+4930123|a.example|alice|a.example",
                "3|555|a.example|+4989555|a.example",
                "4|+4930777|a.example|sales|pbx.example:5070",
                "5|4930*|a.example|alice|a.example",
                "6|alice|a.example|bob|a.example",
            ],
        );
    let imported = run(tables, &[]);
    let users = &imported.config.registrar.as_ref().unwrap().users;
    assert_eq!(users.resolve("+4930123@a.example"), "alice@a.example");
    let settings = users.get("555").unwrap().settings.as_ref().unwrap();
    assert_eq!(settings.always.as_deref(), Some("+4989555"));
    let route = &imported.config.routing.routes[0];
    assert_eq!((route.strip, &*route.prefix), (8, "sales"));
    let trunk = imported.config.routing.trunks.iter().find(|t| &*t.name == "pbx.example").unwrap();
    assert!(trunk.outbound_only && trunk.peers[0].port == Some(5070));
    assert_eq!(
        imported.findings(),
        [
            "dbaliases 2 out alias_username",
            "dbaliases 3 part username",
            "dbaliases 5 out alias_username",
            "dbaliases 6 out alias_username"
        ]
    );
}

#[test]
fn speed_dials_keep_numbers_and_names() {
    let tables =
        Memory::default().table("subscriber", SUBSCRIBER, &["1|alice|a.example|pw|"]).table(
            "speed_dial",
            SPEED_DIAL,
            &[
                "1|alice|a.example|11|sip:+49-30-123@a.example",
                "2|alice|a.example|*2|sip:b.smith@a.example",
                "3|alice|a.example|13|sip:0301@gw.example",
                "4|alice|a.example|14|sip:bob@other.example",
                "5|alice|a.example|11|sip:1@a.example",
                "6|nobody|a.example|11|sip:1@a.example",
            ],
        );
    let imported = run(tables, &[]);
    let dials = &imported.config.registrar.as_ref().unwrap().policy.speed_dials;
    let numbers = ["11", "*2", "13", "14"].map(|short| dials.number("alice@a.example", short));
    assert_eq!(numbers, [Some("+4930123"), Some("b.smith"), Some("0301"), None]);
    let route = &imported.config.routing.routes[0];
    assert_eq!((&*route.matches.users[0], &*route.prefix), ("alice@a.example", "bob"));
    assert_eq!(
        imported.findings(),
        ["speed_dial 3 part new_uri", "speed_dial 5 out sd_username", "speed_dial 6 out username"]
    );
}

#[test]
fn a_user_of_a_tenant_whose_name_is_a_public_number_can_be_called_from_outside() {
    let rows = ["1|100|a.example|pw|", "2|4930777|b.example|pw|"];
    let imported = run(Memory::default().table("subscriber", SUBSCRIBER, &rows), &[]);
    let users = &imported.config.registrar.as_ref().unwrap().users;
    assert_eq!((users.domain_of("4930777"), users.domain_of("100")), (Some("b.example"), None));
}

#[test]
fn the_first_row_of_an_alias_counts_whatever_its_target() {
    let rows = [
        "1|far|a.example|joe|pbx.example",
        "2|far|a.example|alice|a.example",
        "3|near|other.example|alice|a.example",
        "4|near|a.example|joe|pbx.example",
    ];
    let tables = Memory::default().table("subscriber", SUBSCRIBER, &["1|alice|a.example|pw|"]);
    assert_eq!(
        run(tables.table("dbaliases", ALIASES, &rows), &[]).findings(),
        [
            "dbaliases 2 out alias_username",
            "dbaliases 3 part alias_domain",
            "dbaliases 4 out alias_username"
        ]
    );
}

/// The subscribers `u1`, `u2` and so on that the password `pw` lets in.
fn admitted(imported: &Imported) -> String {
    let names = (1..10).map(|id| format!("u{id}"));
    let fits = |name: &String| md5_of(imported, name) == Some(md5(name, "a.example", "pw"));
    names.filter(fits).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_subscriber_without_the_ha1_that_the_server_read_keeps_only_its_numbers() {
    let sha256 = Algorithm::Sha256.ha1("u4", "a.example", "pw");
    let rows = [
        format!("1|u1|a.example|pw|{}|", md5("u1", "a.example", "pw")),
        "2|u2|a.example|pw||".to_owned(),
        "3|u3|a.example|pw|disabled|".to_owned(),
        format!("4|u4|a.example|pw||{sha256}"),
    ];
    let columns = format!("{SUBSCRIBER}|ha1_sha256");
    let tables = Memory::default()
        .table("subscriber", &columns, &rows.each_ref().map(|row| &**row))
        .table("dbaliases", ALIASES, &["1|+4930123|a.example|u2|a.example"]);
    assert_eq!(admitted(&run(tables.clone(), &[])), "u1 u2 u3 u4");
    let imported = run(tables, &["--prefer-ha1"]);
    assert_eq!(admitted(&imported), "u1");
    assert!((2..=4).all(|id| imported.findings().contains(&format!("subscriber {id} part ha1"))));
    let users = &imported.config.registrar.as_ref().unwrap().users;
    assert_eq!(users.resolve("+4930123@a.example"), "u2@a.example");
}

#[test]
fn a_subscriber_without_the_password_that_the_server_read_keeps_only_its_numbers() {
    let hashed = format!("2|u2|a.example||{}", md5("u2", "a.example", "pw"));
    let rows = ["1|u1|a.example|pw|", &hashed, "3|u3|a.example||"];
    let tables = Memory::default().table("subscriber", SUBSCRIBER, &rows);
    assert_eq!(admitted(&run(tables.clone(), &[])), "u1 u2");
    let imported = run(tables, &["--prefer-password"]);
    assert_eq!(admitted(&imported), "u1");
    assert_eq!(imported.findings(), [2, 3].map(|id| format!("subscriber {id} part password")));
    assert!(imported.config.registrar.unwrap().users.has("u3@a.example"));
}

#[test]
fn a_column_that_is_not_known_locks_its_subscribers_until_an_option_names_it() {
    let columns = format!("{SUBSCRIBER}|first_name|status|voicemail_enabled|enabled");
    let rows =
        ["1|u1|a.example|pw||A|1|1|1", "2|u2|a.example|pw||B|0|0|1", "3|u3|a.example|pw|||1|1|2"];
    let tables = Memory::default().table("subscriber", &columns, &rows);
    let closed = run(tables.clone(), &[]);
    let all = "--ignore-column subscriber.enabled,subscriber.status,subscriber.voicemail_enabled\n";
    assert!(admitted(&closed).is_empty() && closed.summary.contains(all), "{}", closed.summary);
    for (arguments, users) in [
        ("--ignore-column subscriber.status", ""),
        ("--ignore-column subscriber.status,subscriber.voicemail_enabled", "u1 u2"),
        ("--ignore-column subscriber.voicemail_enabled --require subscriber.status=1", "u1"),
        (all.trim(), "u1 u2 u3"),
    ] {
        let imported = run(tables.clone(), &arguments.split(' ').collect::<Vec<_>>());
        assert_eq!(admitted(&imported), users, "{arguments}");
    }
}

#[test]
fn an_added_column_that_reads_as_off_locks_its_subscriber() {
    for (column, on, off, arguments) in [
        ("enabled", "1", "0", &[][..]),
        ("acls", "ULD", "", &[]),
        ("is_active", "t", "NULL", &[]),
        ("account_blocked", "0", "Y", &[]),
        ("deleted_at", "NULL", "2020-01-01 00:00:00", &[]),
        ("status", "Active", "Suspended", &[]),
        ("plan", "gold", "tin", &["--require", "subscriber.plan=gold"]),
    ] {
        let rows = [format!("1|u1|a.example|pw||{on}"), format!("2|u2|a.example|pw||{off}")];
        let rows = rows.each_ref().map(|row| &**row);
        let tables =
            Memory::default().table("subscriber", &format!("{SUBSCRIBER}|{column}"), &rows);
        assert_eq!(admitted(&run(tables.clone(), arguments)), "u1", "{column}");
        let ignoring = run(tables, &["--ignore-column", &format!("subscriber.{column}")]);
        assert_eq!(admitted(&ignoring), "u1 u2", "{column}");
        assert_eq!(ignoring.findings(), [1, 2].map(|id| format!("subscriber {id} part {column}")));
    }
}
