//! The usual mistakes of a first installation: each has to be named, with the cure, where an operator
//! looks first: by `sbc-node check`, by `sbc-node test`, or by `sbcctl` on a running node.

use std::io::Read;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::Arc;

use rcgen::date_time_ymd;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use sbc_kit::certificates::{Certified, for_names};
use sbc_kit::eventually;

use crate::process::register::{add_registrar, ctl_with_input, registering};
use crate::process::{Node, Phone, sbc_node};
use crate::zone::Zone;

/// A configuration without a mistake, apart from the addresses, which this machine does not have.
const GOOD: &str = r#"
[[interface]]
name = "outside"
listen = "udp://10.99.0.1:5060"
advertise = "203.0.113.10"
media = { ports = "30000-39999" }

[[interface]]
name = "inside"
listen = "udp://10.99.0.1:5070"
media = { ports = "20000-29999" }

[[trunk]]
name = "pbx"
interface = "inside"
peers = "10.99.0.2"

[[trunk]]
name = "carrier"
interface = "outside"
peers = "198.51.100.7"
codecs = { allow = ["PCMU", "PCMA"] }

[[route]]
name = "out"
source = "pbx"
target = "carrier"

[[route]]
name = "in"
source = "carrier"
target = "pbx"
"#;

/// The messages of `check` for the good configuration with one mistake.
const CHECKED: &[(&str, &str, &str, &str)] = &[
    ("interface", "interface = \"inside\"", "interface = \"lan\"", "there is no interface \"lan\""),
    ("trunk", "target = \"pbx\"", "target = \"pxb\"", "there is no group or trunk \"pxb\""),
    ("route", "source = \"pbx\"\n", "", "route \"in\" is never reached: \"out\""),
    ("address", "", "", "this machine does not have the address 10.99.0.1"),
    (
        "NAT",
        "advertise = \"203.0.113.10\"\n",
        "",
        "would be asked to send to 10.99.0.1, a private one: set `advertise` of interface \"outside\"",
    ),
    ("port", ":5070", ":5060", "overlaps listener udp://10.99.0.1:5060 of interface \"outside\""),
    (
        "media ports",
        "20000-29999",
        "30000-39999",
        "overlaps media ports 30000-39999 of interface \"outside\"",
    ),
    (
        "DNS",
        "\"198.51.100.7\"",
        "\"sip.typo.example\"",
        "the name sip.typo.example does not resolve",
    ),
    ("transport", "\"198.51.100.7\"", "\"tls://198.51.100.7\"", "has no tls listener"),
    ("spelling", "codecs", "codec", "did you mean \"codecs\"?"),
];

fn written(dir: &Path, name: &str, text: &str) -> String {
    let path = dir.join(name);
    std::fs::write(&path, text).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn check_names_each_mistake_in_a_file() {
    let (dir, server) = (tempfile::tempdir().unwrap(), Zone::new(&[]).serve());
    for (mistake, right, wrong, sentence) in CHECKED {
        assert!(GOOD.contains(right), "{mistake}");
        let text = GOOD.replacen(right, wrong, 1);
        let text = format!("{text}\n[dns]\nservers = \"{server}\"\n");
        let (_, out, errors) = sbc_node(&["check", &written(dir.path(), "sbc.toml", &text)]);
        assert!(errors.contains(sentence), "{mistake}: {out}{errors}");
    }
}

#[test]
fn a_rehearsal_names_codecs_and_numbers_that_do_not_fit() {
    let dir = tempfile::tempdir().unwrap();
    for (mistake, right, wrong, sentence) in [
        ("codec", "\"PCMU\", \"PCMA\"", "\"G729\"", "no codec in common: offered PCMA, PCMU"),
        (
            "number",
            "source = \"pbx\"\n",
            "source = \"pbx\"\nruri = \"0\"\n",
            "no route fits the call",
        ),
    ] {
        written(dir.path(), "sbc.toml", &GOOD.replacen(right, wrong, 1));
        let call = "config = \"sbc.toml\"\n[[call]]\nname = \"x\"\nfrom = \"pbx\"\ncaller = \"1\"\ncalled = \"+4930\"\n";
        let (_, out, errors) = sbc_node(&["test", &written(dir.path(), "x.calls", call)]);
        assert!(out.contains(sentence), "{mistake}: {out}{errors}");
    }
}

/// A TLS server whose certificate has expired.
fn expired() -> SocketAddr {
    let mut params = for_names(&["127.0.0.1"]);
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    let Certified { certificate, key } = Certified::self_signed(&params);
    let secret = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let provider = sbc_files::tls::provider();
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], secret);
    let config = Arc::new(config.unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let server = ServerConnection::new(Arc::clone(&config)).unwrap();
            // The client refuses the certificate.
            let _ = StreamOwned::new(server, stream).read(&mut [0; 100]);
        }
    });
    address
}

#[test]
fn a_running_node_names_what_others_refuse_and_what_it_refuses() {
    let node = Node::start();
    // A firewall drops what is sent to this peer.
    let silent = UdpSocket::bind("127.0.0.4:0").unwrap();
    let probe =
        |wait| format!("probe = {{ interval = \"1h\", timeout = \"{wait}\", down-after = 1 }}");
    Certified::self_signed(&for_names(&["own.example"])).write(&node.dir, "own");
    let secure = sbc_kit::ports::free_local();
    add_registrar(
        &node,
        &format!(
            "[[trunk]]\nname = \"silent\"\ninterface = \"outside\"\npeers = \"{}\"\n{}\n\
             [[interface]]\nname = \"secure\"\nlisten = \"tls://{secure}\"\n\
             tls = {{ certificates = [{{ chain = \"own.pem\", key = \"own.key\" }}] }}\n\
             [[trunk]]\nname = \"expired\"\ninterface = \"secure\"\npeers = \"tls://{}\"\n{}\n",
            silent.local_addr().unwrap(),
            probe("200ms"),
            expired(),
            // The probe must outlast the handshake, or the peer counts as silent.
            probe("30s"),
        ),
    );
    let (code, out) = node.ctl_text("config reload");
    assert_eq!(code, 0, "{out}");

    for (mistake, trunk, sentence) in [
        ("firewall", "silent", "it does not answer"),
        (
            "clock or certificate",
            "expired",
            "certificate has expired, or the clock of this machine",
        ),
    ] {
        node.ctl(&format!("trunks probe {trunk}"));
        eventually(mistake, || node.ctl_text("trunks list").1.contains(sentence).then_some(()));
    }

    assert_eq!(ctl_with_input(&node, "users add 101", "secret\n").0, 0);
    assert_eq!(registering(&node).register("101", "wrong", 600), "401");
    let (_, out) = ctl_with_input(&node, "registrations show 101", "");
    assert!(out.contains("wrong password for the user 101"), "secret: {out}");

    let elsewhere = Phone::on([127, 0, 0, 3]);
    elsewhere.send(node.outside, &elsewhere.invite(node.outside, "unlisted"));
    elsewhere.receive("SIP/2.0 407");
    let (_, out) = node.ctl_text("refusals 127.0.0.3");
    assert!(out.contains("add it to the `sources`"), "source: {out}");

    let (pbx, carrier) = (Phone::at(node.pbx), Phone::at(node.carrier));
    pbx.send(node.inside, &pbx.invite(node.inside, "realm"));
    let invite = carrier.receive("INVITE ");
    let challenge = "Proxy-Authenticate: Digest realm=\"voip\", nonce=\"1\"";
    carrier.answer(&invite, 407, &format!("Challenge\r\n{challenge}"), false);
    pbx.receive("SIP/2.0 403");
    let call = node.wait_cdrs(1)[0]["call"].as_str().unwrap().to_owned();
    let (_, out) = node.ctl_text(&format!("calls explain {call}"));
    assert!(out.contains("wants a password for the realm \"voip\""), "realm: {out}");
}
