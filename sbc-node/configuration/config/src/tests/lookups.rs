//! Look-ups in LDAP and memcached.

use super::*;

const LDAP: &str = "ldap = \"(cn={1})\"\nbase = \"dc=x\"\nserver = \"ldap://dc.example\"\n";
const ACCOUNT: &str = "bind-dn = \"sbc@x\"\npassword = \"p\"\n";

fn problems(keys: &str) -> String {
    problems_in(&format!("{MINIMAL}[[lookup]]\nname = \"l\"\n{keys}")).join("\n")
}

#[test]
fn a_password_needs_tls_unless_it_stays_on_the_machine_or_is_allowed() {
    let plain = format!("{LDAP}{ACCOUNT}");
    assert!(problems(&plain).contains("would cross the network unencrypted"));
    for keys in [
        LDAP.to_owned(),
        plain.replace("ldap://", "ldaps://"),
        plain.replace("dc.example", "127.0.0.1:3389"),
        format!("{plain}starttls = true"),
        format!("{plain}plain-password = true"),
    ] {
        assert_eq!(problems(&keys), "", "{keys}");
    }
}

#[test]
fn mistakes_in_a_search_or_a_key_are_named() {
    let secure = format!("{LDAP}{ACCOUNT}starttls = true\n");
    for (keys, wanted) in [
        (secure.replace("\"p\"", "\"\""), "neither bind-dn nor password may be empty"),
        (secure.replace("password = \"p\"\n", ""), "bind-dn and password go together"),
        (LDAP.replace("base = \"dc=x\"\n", ""), "ldap needs base"),
        (LDAP.replace("ldap://", ""), "the server is ldaps://"),
        (format!("{LDAP}attribute = \"*\""), "not the name of one attribute"),
        ("txt = \"{1}.example\"\nbase = \"dc=x\"".to_owned(), "base needs ldap"),
        ("memcached = \"k:{1}\"".to_owned(), "memcached needs server"),
        ("memcached = \"get {1}\"\nserver = \"m.example\"".to_owned(), "no blanks"),
    ] {
        assert!(problems(&keys).contains(wanted), "{keys}: {}", problems(&keys));
    }
}
