//! `[interface.tls]`, and the TLS keys of trunks.

use super::*;

#[test]
fn missing_keys_of_secure_listeners_are_reported_with_their_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    std::fs::write(path("a.pem"), certificate.pem()).unwrap();
    std::fs::write(path("a.key"), key.serialize_pem()).unwrap();
    let with = |rest: &str| {
        format!(
            "{MINIMAL}\n[[interface]]\nname = \"web\"\n\
             listen = [\"tls://192.0.2.77:5061\", \"wss://192.0.2.77:5061\"]\n{rest}"
        )
    };
    let both = |chain: &str, key: &str| {
        let (chain, key) = (path(chain), path(key));
        format!("tls = {{ certificates = [{{ chain = \"{chain}\", key = \"{key}\" }}] }}\n")
    };
    let config = good(&with(&both("a.pem", "a.key")));
    let web = config.interfaces.iter().find(|i| &*i.name == "web").unwrap();
    assert!(config.connection_policies[&web.id].tls.is_some());
    let end = with("x").lines().count();
    let needs = "this listener needs [interface.tls] with certificates";
    assert_eq!(problems_in(&with("")), [format!("line {}: {needs}", end - 1)]);
    let swapped = problems_in(&with(&both("a.key", "a.key")));
    assert_eq!(swapped, [format!("line {end}: {}: no certificate", path("a.key"))]);
    let missing = problems_in(&with(&both("b.pem", "a.key")));
    assert!(missing[0].starts_with(&format!("line {end}: {}", path("b.pem"))), "{missing:?}");
    for (keys, wrong) in [
        (format!("crl = \"{}\"", path("b.crl")), path("b.crl")),
        (format!("crl = \"{}\"", path("a.pem")), format!("{}: no revocation list", path("a.pem"))),
        ("crl-strict = true".to_owned(), "crl-strict needs crl".to_owned()),
        (format!("verify = false, crl = \"{}\"", path("a.pem")), "crl has no effect".to_owned()),
    ] {
        let tls = both("a.pem", "a.key").replacen("}] }", &format!("}}], {keys} }}"), 1);
        let found = problems_in(&with(&tls));
        let wrong = format!("line {end}: {wrong}");
        assert!(found.iter().any(|problem| problem.starts_with(&wrong)), "{found:?}");
    }
    let origins = format!("{}websocket = {{ origins = [\"phone\"] }}\n", both("a.pem", "a.key"));
    let wrong = "an origin looks like \"https://phone.example.com\"";
    assert_eq!(problems_in(&with(&origins)), [format!("line {}: {wrong}", end + 1)]);
}

#[test]
fn a_trunk_may_have_its_own_certificate() {
    let trunk = "[[trunk]]\nname = \"t\"\ninterface = \"inside\"\npeers = \"10.9.0.1\"\n";
    let text = format!("{MINIMAL}{trunk}tls-certificate = {{ chain = \"c\", key = \"k\" }}\n");
    let line = text.lines().count();
    assert_eq!(
        problems_in(&text),
        [format!("line {line}: tls-certificate needs an interface with [interface.tls]")]
    );
}

#[test]
fn a_trunk_presents_the_certificate_of_its_interface_its_own_or_none() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["a", "b"] {
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
        std::fs::write(dir.path().join(format!("{name}.pem")), certificate.pem()).unwrap();
        std::fs::write(dir.path().join(format!("{name}.key")), key.serialize_pem()).unwrap();
    }
    let certificates = |line: &str| {
        let text = format!(
            "{MINIMAL}[[interface]]\nname = \"tls\"\nlisten = \"tls://192.0.2.77:5061\"\n\
             tls.certificates = {{ chain = \"a.pem\", key = \"a.key\" }}\n\
             [[trunk]]\nname = \"t\"\ninterface = \"tls\"\npeers = \"192.0.2.99\"\n\
             transport = \"tls\"\n{line}\n"
        );
        let config = check_with(&text, dir.path()).map_err(|problems| problems[0].to_string())?;
        let profiles = config.connection_policies.values().filter_map(|policy| policy.tls.as_ref());
        Ok::<_, String>(profiles.flat_map(|profile| profile.certificates()).count())
    };
    assert_eq!(certificates(""), Ok(1));
    assert_eq!(certificates("tls-certificate = \"none\""), Ok(1));
    assert_eq!(certificates("tls-certificate = { chain = \"b.pem\", key = \"b.key\" }"), Ok(2));
    for (value, cause) in [
        ("\"b.pem\"", "write { chain"),
        ("{ chain = \"b.pem\", key = \"a.key\" }", "the key does not match"),
        ("{ chain = \"b.pem\" }", "key"),
    ] {
        let problem = certificates(&format!("tls-certificate = {value}")).unwrap_err();
        assert!(problem.contains(cause), "{problem}");
    }
}
