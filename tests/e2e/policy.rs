//! Policy across several nodes: signed callers between two SBCs, by a redirect server, and with `secsipidx`.

use std::path::Path;
use std::process::Command;

use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::command::{is_installed, outcome, stdout};
use sbc_kit::message::{header, headers, is_final, response};
use sbc_kit::phone::Phone;
use sbc_tests::bed::{Bed, V4};
use sbc_tests::net::{socket_in, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, skip};

/// Serves the files of its folder by HTTPS.
const WEB_SERVER: &str = "import http.server as h, ssl; \
    s = h.HTTPServer(('10.2.0.11', 443), h.SimpleHTTPRequestHandler); \
    c = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER); c.load_cert_chain('sp.pem', 'sp.key'); \
    s.socket = c.wrap_socket(s.socket, server_side=True); s.serve_forever()";

/// An authority, and a certificate by it for the provider and its web server.
fn certificates(dir: &Path) {
    let authority = Authority::default();
    authority.write(&dir.join("root.pem"));
    authority.issue(&for_names(&["10.2.0.11"])).write(dir, "sp");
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

/// Signs the calls of a switch by 302, and verifies those of a carrier. It has no media ports.
const REDIRECT_SERVER: &str = r#"
[admin]
socket = "@DIR@/sbc.sock"
[[interface]]
name = "one"
listen = "udp://10.2.0.10:5080"
[[trunk]]
name = "switch"
interface = "one"
sources = "10.2.0.10"
attestation = "A"
[[trunk]]
name = "carrier"
interface = "one"
sources = "10.2.0.11"
[[route]]
source = "switch"
redirect = true
redirect-with = ["identity", "contact-identity"]
[[route]]
reject = 486
[stir]
key = "@DIR@/../sbc/sp.key"
certificate = "https://10.2.0.11/sp.pem"
verify = "carrier"
authorities = "@DIR@/../sbc/root.pem"
ca = "@DIR@/../sbc/root.pem"
hosts = "10.2.0.11"
missing = "refuse"
invalid = "refuse"
"#;

/// Sends an INVITE to the redirect server, and returns its final response.
fn ask(ns: &str, from: &str, called: &str, headers: &str) -> String {
    let phone = Phone::new(socket_in(ns, from));
    let invite = format!(
        "INVITE sip:{called}@10.2.0.10:5080 SIP/2.0\r\nVia: SIP/2.0/UDP {from};branch=z9hG4bK{called}\r\n\
         Max-Forwards: 70\r\nFrom: <sip:+4930100@{from}>;tag=1\r\nTo: <sip:{called}@10.2.0.10>\r\n\
         Call-ID: {called}@{from}\r\nCSeq: 1 INVITE\r\nContact: <sip:{from}>\r\n{headers}Content-Length: 0\r\n\r\n"
    );
    phone.send("10.2.0.10:5080", &invite);
    phone.wait("a final response", LONG, is_final).0
}

/// The signature in a 302 is valid for its numbers, and for no others.
fn verify_redirection(ns: &str, dir: &Path) {
    let server = Node::start(ns, dir, "redirect", REDIRECT_SERVER);
    let response = ask(ns, "10.2.0.10:5090", "+49301234", "");
    let identity = response.lines().find(|line| line.starts_with("Identity: ")).expect(&response);
    let token = identity.trim_start_matches("Identity: ").split(';').next().unwrap_or_default();
    let contact = format!("Contact: <sip:+49301234@10.2.0.10:5080?Identity={token}%3Binfo%3D");
    assert!(response.starts_with("SIP/2.0 302") && response.contains(&contact), "{response}");
    for (from, called, status) in
        [("10.2.0.11:5091", "+49301234", 486), ("10.2.0.11:5092", "+49309999", 438)]
    {
        let response = ask(ns, from, called, &format!("{identity}\r\n"));
        assert!(response.starts_with(&format!("SIP/2.0 {status}")), "{response}");
    }
    assert_eq!(server.metric("sbc_stir_verifications", "passed"), 1);
    server.stop();
}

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
    verify_redirection(&inside, dir);
    bed.finish();
}

/// Signs for a customer, and verifies the calls of an upstream carrier. Both go to a trunk that wants
/// signatures.
const TRANSIT: &str = r#"
[admin]
socket = "@DIR@/sbc.sock"
[[interface]]
name = "one"
listen = "udp://10.2.0.10:5080"
media = { ports = "40000-40999" }
[[trunk]]
name = "customer"
interface = "one"
sources = "10.2.0.10"
attestation = "auto"
callers = "+120255501*"
[[trunk]]
name = "upstream"
interface = "one"
sources = "10.2.0.11:5091"
[[trunk]]
name = "carrier"
interface = "one"
peers = "10.2.0.11:5092"
sources = "10.2.0.11:5092"
signed = true
[[route]]
target = "carrier"
[stir]
key = "@DIR@/../sbc/sp.key"
certificate = "https://10.2.0.11/sp.pem"
verify = "upstream"
authorities = "@DIR@/../sbc/root.pem"
ca = "@DIR@/../sbc/root.pem"
hosts = "10.2.0.11"
invalid = "refuse"
"#;

/// Sends an INVITE from +12025550100 to the node of [`TRANSIT`].
fn dial(phone: &Phone, address: &str, called: &str, lines: &str) {
    let invite = format!(
        "INVITE sip:{called}@10.2.0.10:5080 SIP/2.0\r\nVia: SIP/2.0/UDP {address};branch=z9hG4bK{called}\r\n\
         Max-Forwards: 70\r\nFrom: <sip:+12025550100@{address}>;tag=1\r\nTo: <sip:{called}@10.2.0.10>\r\n\
         Call-ID: {called}\r\nCSeq: 1 INVITE\r\nContact: <sip:{address}>\r\n{lines}Content-Length: 0\r\n\r\n"
    );
    phone.send("10.2.0.10:5080", &invite);
}

#[test]
fn secsipidx_verifies_what_we_sign_and_pass_on_and_we_verify_what_it_signs() {
    if !is_installed("secsipidx") {
        return skip("secsipidx", "no secsipidx here");
    }
    if !can_make_namespaces("secsipidx") {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |dir, config| {
        certificates(dir);
        config
    });
    let (dir, inside) = (bed.dir.path(), bed.net.ns("in"));
    let files = dir.join("sbc");
    let args = ["-c".to_owned(), WEB_SERVER.to_owned()];
    let _web = Proc::start(&inside, &files, "web", Path::new("python3"), &args);
    wait_listening(&inside, 443);
    let node = Node::start(&inside, dir, "transit", TRANSIT);
    let secsipidx = |arguments: &str| {
        let mut command = Command::new("secsipidx");
        command.current_dir(&files).args(arguments.split(' '));
        command
    };
    let is_valid = |identity: &str| {
        let check = format!("-check -expire 60 -fpubkey sp.pem -identity {identity}");
        outcome(&mut secsipidx(&check)).0 == 0
    };
    let addresses = ["10.2.0.10:5090", "10.2.0.11:5091", "10.2.0.11:5092"];
    let [customer, upstream, carrier] = addresses.map(|at| Phone::new(socket_in(&inside, at)));
    let received = |called: &str| {
        let invite = carrier.expect(&format!("INVITE sip:{called}@"), LONG).0;
        carrier.send("10.2.0.10:5080", &response(&invite, "486 Busy Here", "b").end());
        assert_eq!(headers(&invite, "Identity").count(), 1, "{invite}");
        invite
    };

    dial(&customer, addresses[0], "+13035550101", "");
    let invite = received("+13035550101");
    let ours = header(&invite, "Identity");
    assert!(is_valid(ours), "{ours}");
    // The payload begins with `{"attest":"A"`. With a B in its place, the signature is wrong.
    let forged = ours.replace(".eyJhdHRlc3QiOiJBI", ".eyJhdHRlc3QiOiJCI");
    assert!(forged != ours && !is_valid(&forged), "{forged}");

    let sign = "-sign-full -attest A -orig-tn 12025550100 -dest-tn 13035550102 -fprvkey sp.key \
                -x5u https://10.2.0.11/sp.pem";
    let theirs = stdout(&mut secsipidx(sign)).trim().to_owned();
    let line = format!("Identity: {theirs}\r\n");
    dial(&upstream, addresses[1], "+13035550102", &line);
    let invite = received("+13035550102");
    assert!(header(&invite, "From").contains("verstat=TN-Validation-Passed"), "{invite}");
    assert_eq!(header(&invite, "Identity"), theirs);
    assert!(is_valid(header(&invite, "Identity")));
    dial(&upstream, addresses[1], "+13035550103", &line);
    upstream.expect("SIP/2.0 438", LONG);
    node.stop();
    bed.finish();
}
