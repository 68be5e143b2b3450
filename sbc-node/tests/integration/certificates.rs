//! Tests that every TLS listener of a running node presents a renewed certificate without a reload.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};
use sbc_files::certificate::Details;
use sbc_files::tls;
use sbc_kit::certificates::Authority;
use sbc_kit::eventually;
use sbc_kit::http;
use sbc_kit::ports::free_local;
use serde_json::json;

use crate::process::Node;
use crate::remote::issue;

/// The fingerprint of the certificate that a listener presents.
fn presented(client: &Arc<ClientConfig>, address: SocketAddr) -> String {
    let mut socket = TcpStream::connect(address).unwrap();
    let name = ServerName::IpAddress(address.ip().into());
    // A resumed session would report the certificate of the first handshake.
    let mut client = ClientConfig::clone(client);
    client.resumption = rustls::client::Resumption::disabled();
    let mut connection = ClientConnection::new(Arc::new(client), name).unwrap();
    while connection.is_handshaking() {
        connection.complete_io(&mut socket).unwrap();
    }
    Details::of(&connection.peer_certificates().unwrap()[0]).unwrap().fingerprint
}

fn fingerprint(chain: &Path) -> String {
    Details::of(&tls::certificates(chain).unwrap()[0]).unwrap().fingerprint
}

#[test]
fn every_listener_presents_a_renewed_certificate_once_its_key_has_arrived() {
    let mut node = Node::start();
    let dir = node.path("");
    let authority = Authority::default();
    authority.write(&dir.join("ca.pem"));
    for name in ["node", "renewed", "operator"] {
        issue(&authority, &dir, name);
    }
    let listeners = [(); 4].map(|()| free_local());
    let [sip, admin, control, console] = listeners;
    let files = "certificate = \"node.pem\"\nkey = \"node.key\"";
    node.edit(|text| {
        let text = text.replace("[admin]\n", &format!("[admin]\nlisten = \"{admin}\"\n"));
        format!(
            "{text}[admin.tls]\nca = \"ca.pem\"\n{files}\n\
             [control]\nlisten = \"{control}\"\ntoken = \"0123456789abcdef0123\"\n{files}\n\
             [console]\nlisten = \"{console}\"\naccounts = \"accounts\"\n{files}\n\
             [[interface]]\nname = \"secure\"\nlisten = \"tls://{sip}\"\n\
             tls.certificates = {{ chain = \"node.pem\", key = \"node.key\" }}\n"
        )
    });
    node = node.restarted();
    let operator = [dir.join("ca.pem"), dir.join("operator.pem"), dir.join("operator.key")];
    let mut client = tls::client(&operator[0], &operator[1], &operator[2]).unwrap();
    Arc::make_mut(&mut client).alpn_protocols.clear();
    let all_present = |expected: &str| {
        let listed = eventually("one certificate for all listeners", || {
            let mut rows = node.ctl("certificates list")["certificates"].take();
            let row = rows.get_mut(0)?.take();
            (row["fingerprint"] == expected && row["used_by"].as_array()?.len() == 4).then_some(row)
        });
        assert_eq!(listed["names"], json!(["127.0.0.1"]));
        // The SIP listener takes its OCSP response and names a moment after the list has changed.
        for address in listeners {
            eventually("the certificate", || {
                (presented(&client, address) == expected).then_some(())
            });
        }
    };
    let old = fingerprint(&dir.join("node.pem"));
    all_present(&old);

    std::fs::copy(dir.join("renewed.pem"), dir.join("node.pem")).unwrap();
    eventually("the alarm", || {
        node.ctl_text("status").1.contains("the key does not match").then_some(())
    });
    assert!(http::get(node.metrics, "/metrics").contains("sbc_alarms{kind=\"renewal\"} 1"));
    all_present(&old);

    std::fs::copy(dir.join("renewed.key"), dir.join("node.key")).unwrap();
    all_present(&fingerprint(&dir.join("renewed.pem")));
    assert!(!node.ctl_text("status").1.contains("not in use"));
    let (code, table) = node.ctl_text("certificates list");
    assert!(code == 0 && table.contains("interface secure, "), "{table}");
    node.stop();
}
