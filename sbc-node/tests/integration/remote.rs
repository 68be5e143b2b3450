//! Tests management over TCP: it requires a certificate from the operator's own authority.

use std::net::SocketAddr;
use std::path::Path;

use crate::process::{Node, sbcctl};
use rcgen::ExtendedKeyUsagePurpose;
use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::eventually;
use sbc_kit::ports::free_local;

/// Writes `NAME.pem` and `NAME.key` for a server or a client at 127.0.0.1.
pub(crate) fn issue(authority: &Authority, dir: &Path, name: &str) {
    let mut params = for_names(&["127.0.0.1"]);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    authority.issue(&params).write(dir, name);
}

fn run(dir: &Path, address: SocketAddr, who: &str, command: &[&str]) -> i32 {
    let file = |name: String| dir.join(name).display().to_string();
    let endpoint = format!("https://{address}");
    let (ca, cert, key) =
        (file("ca.pem".into()), file(format!("{who}.pem")), file(format!("{who}.key")));
    let tls = ["--endpoint", &endpoint, "--ca", &ca, "--cert", &cert, "--key", &key];
    sbcctl(&[&tls[..], command].concat()).0
}

#[test]
fn only_an_operator_with_a_certificate_of_our_authority_is_admitted() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (Authority::default(), Authority::default());
    ours.write(&dir.path().join("ca.pem"));
    issue(&ours, dir.path(), "node");
    issue(&ours, dir.path(), "operator");
    issue(&theirs, dir.path(), "stranger");
    let address = free_local();
    let at = dir.path().display();
    let admin = format!(
        "listen = \"{address}\"\n\
         tls = {{ ca = \"{at}/ca.pem\", certificate = \"{at}/node.pem\", key = \"{at}/node.key\" }}"
    );
    let node = Node::start_managed(&format!("{admin}\n[history]"));
    assert_eq!(run(dir.path(), address, "operator", &["trunks", "disable", "pbx"]), 0);
    assert_eq!(run(dir.path(), address, "stranger", &["status"]), 3);
    let entry = eventually("the audit entry", || node.ctl("audit")["entries"].get(0).cloned());
    // The account is the name in the certificate.
    assert_eq!([&entry["via"], &entry["account"]], ["grpc", "127.0.0.1"]);
    assert!(entry["source"].as_str().unwrap().starts_with("127."), "{entry}");
    node.stop();
}
