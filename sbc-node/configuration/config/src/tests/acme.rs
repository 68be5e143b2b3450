//! `[acme]`, `[[certificate]]`, and the keys that name a certificate.

use super::*;

const ACME: &str = r#"
[acme]
directory = "https://ca.example/directory"
accept-terms = true
contact = "noc@example.net"
listen = "0.0.0.0:80"
data = "/var/lib/sbc/acme"
dns = { server = "ns.example.net", key-name = "sbc", secret = "c2VjcmV0" }

[[certificate]]
name = "public"
domains = ["SBC.example.net", "a.example.net", "sbc.example.net"]

[[certificate]]
name = "wild"
domains = "*.example.net"
challenge = "dns"

[[interface]]
name = "tls"
listen = "tls://192.0.2.77:5061"
tls = { certificates = { name = "public" } }

[[trunk]]
name = "t"
interface = "tls"
peers = "192.0.2.99"
transport = "tls"
tls-certificate = { name = "wild" }

[console]
listen = "192.0.2.77:8443"
accounts = "accounts"
certificate-name = "public"

[control]
listen = "192.0.2.77:8088"
token = "0123456789abcdef"
certificate-name = "wild"
"#;

#[test]
fn interfaces_and_trunks_share_the_named_certificates_and_a_reload_changes_them() {
    let text = format!("{MINIMAL}{ACME}");
    let config = good(&text);
    let acme = config.acme.as_ref().unwrap();
    assert_eq!(acme.certificates[0].domains, ["a.example.net", "sbc.example.net"]);
    assert_eq!(acme.contacts, ["mailto:noc@example.net"]);
    let profile = config.connection_policies.values().find_map(|own| own.tls.as_ref()).unwrap();
    for certificate in &acme.certificates {
        assert!(profile.certificates().any(|own| Arc::ptr_eq(own, &certificate.presented)));
    }
    let changed = text.replace("a.example.net", "b.example.net").replace("0.0:80", "0.0:81");
    let changes = diff(&config, &good(&changed));
    assert!(changes.len() == 2 && changes.iter().all(|change| !change.restart), "{changes:?}");
}

#[test]
fn each_mistake_is_named() {
    let list = |count| (0..count).map(|n| format!("\"n{n}.example\", ")).collect::<String>();
    let many: String = (0..99)
        .map(|n| format!("[[certificate]]\nname = \"c{n}\"\ndomains = \"c{n}.example\"\n"))
        .collect();
    for (right, wrong, message) in [
        ("challenge = \"dns\"", "", "needs challenge = \"dns\""),
        ("{ name = \"public\" }", "{ name = \"other\" }", "no [[certificate]] has the name"),
        ("{ name = \"wild\" }", "{ name = \"other\" }", "no [[certificate]] has the name"),
        ("-name = \"wild\"", "-name = \"other\"", "no [[certificate]] has the name"),
        ("{ name = \"wild\" }", "{ name = \"wild\", key = \"k\" }", "or else only name"),
        ("-name = \"wild\"", "-name = \"wild\"\nkey = \"k\"", "takes the place of"),
        ("a.example.net", "192.0.2.1", "not a host name"),
        ("a.example.net", "a.*.example.net", "not a host name"),
        ("a.example.net", "https://a.example.net", "not a host name"),
        ("a.example.net", "a_b.example.net", "not a host name"),
        ("\"*.example.net\"", "[]", "1 to 100 domains"),
        ("\"a.example.net\", ", &list(100), "1 to 100 domains"),
        ("[console]", &format!("{many}[console]"), "more than 100 certificates"),
        ("\"*.example.net\"", "[\"a.example.net\", \"sbc.example.net\"]", "the same domains"),
        ("terms = true", "terms = false", "accept-terms = true"),
        ("https://ca", "http://ca", "https://"),
        ("noc@example.net", "noc", "not a mail address"),
        ("listen = \"0.0.0.0:80\"", "", "needs acme.listen"),
        ("data = \"/var/lib/sbc/acme\"", "", "needs acme.data"),
        ("dns = {", "# {", "needs [acme.dns]"),
        ("c2VjcmV0", "!", "Base64"),
        ("ns.example.net", "ns.example.net:x", "HOST[:PORT]"),
        ("key-name = \"sbc\"", "url = \"https://dns.example\"", "either server or url"),
        ("contact =", "account-id =", "go together"),
    ] {
        let problems = problems_in(&format!("{MINIMAL}{}", ACME.replace(right, wrong)));
        assert!(problems.len() == 1 && problems[0].contains(message), "{message}: {problems:?}");
    }
}
