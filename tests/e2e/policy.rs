//! Policy across several nodes: signed callers between two SBCs.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256};
use sbc_tests::can_make_namespaces;
use sbc_tests::net::wait_listening;
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;

use crate::bed::{Bed, V4};
use crate::three::LONG;

/// Serves the files of its folder by HTTPS.
const WEB_SERVER: &str = "import http.server as h, ssl; \
    s = h.HTTPServer(('10.2.0.11', 443), h.SimpleHTTPRequestHandler); \
    c = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER); c.load_cert_chain('sp.pem', 'sp.key'); \
    s.socket = c.wrap_socket(s.socket, server_side=True); s.serve_forever()";

/// An authority, and a certificate by it for the provider and its web server.
fn certificates(dir: &Path) {
    let pair = || KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let (root, own) = (pair(), pair());
    let mut authority = CertificateParams::new(Vec::new()).expect("parameters");
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let pem = authority.self_signed(&root).expect("a certificate").pem();
    let issuer = Issuer::new(authority, root);
    let provider = CertificateParams::new(vec!["10.2.0.11".to_owned()]).expect("parameters");
    let provider = provider.signed_by(&own, &issuer).expect("a certificate");
    let files = [("root.pem", pem), ("sp.pem", provider.pem()), ("sp.key", own.serialize_pem())];
    for (name, text) in files {
        std::fs::write(dir.join(name), text).expect("a file");
    }
}

const SECOND: &str = r#"
[admin]
socket = "@DIR@/sbc.sock"
[[interface]]
name = "one"
listen = "udp://10.2.0.10:5060"
media = { ports = "40000-49999" }
[[trunk]]
name = "first"
interface = "one"
peers = "10.2.0.1"
[[trunk]]
name = "callee"
interface = "one"
peers = "10.2.0.11"
[[route]]
source = "first"
target = "callee"
[stir]
verify = "first"
authorities = "@DIR@/../sbc/root.pem"
ca = "@DIR@/../sbc/root.pem"
hosts = "10.2.0.11"
missing = "refuse"
invalid = "refuse"
"#;

#[test]
fn a_signed_call_is_verified_by_another_sbc_and_an_unsigned_one_refused() {
    if !can_make_namespaces("signed callers") {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |dir, config| {
        certificates(dir);
        let numbers = "translate-in = [\n\
            { fields = [\"from\"], match = \"^alice$\", replace = \"+4930100\" },\n\
            { fields = [\"ruri\", \"to\"], match = \"^1234$\", replace = \"+49301234\" }]\n";
        config
            .replacen(
                "name = \"outside\"\n",
                &format!("name = \"outside\"\nattestation = \"A\"\n{numbers}"),
                1,
            )
            .replacen("name = \"inside\"\n", "name = \"inside\"\nsigned = true\n", 1)
            .replacen("ruri = \"1\"\n", "", 1)
            + "[stir]\nkey = \"sp.key\"\ncertificate = \"https://10.2.0.11/sp.pem\"\n"
    });
    let (dir, inside) = (bed.dir.path(), bed.net.ns("in"));
    let args = ["-c".to_owned(), WEB_SERVER.to_owned()];
    let _web = Proc::start(&inside, &dir.join("sbc"), "web", Path::new("python3"), &args);
    wait_listening(&inside, 443);
    let second = Node::start(&inside, dir, "second", SECOND);
    let callee = bed.callee_at(bed.plan.inside2, "callee", "uas-answer.xml", "-m 1");
    let caller = bed.caller("uac-call.xml", "-m 1 -d 100");
    caller.expect_success(LONG);
    callee.expect_success(LONG);
    assert_eq!(second.metric("sbc_stir_verifications", "passed"), 1);

    let file = dir.join("sbc/sbc.toml");
    let config = std::fs::read_to_string(&file).expect("the configuration");
    std::fs::write(&file, config.replace("signed = true\n", "")).expect("the configuration");
    bed.node().order("config reload");
    let caller = bed.caller_with("uac-expect-failure.xml", "428", "-m 1");
    caller.expect_success(LONG);
    assert_eq!(second.metric("sbc_stir_verifications", "missing"), 1);
    second.stop();
    bed.finish();
}
