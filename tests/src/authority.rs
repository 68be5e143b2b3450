//! A certificate authority in a namespace: Pebble, and BIND with the zone `example.test`. Also a TLS
//! client that trusts the certificates which it issues.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::time_provider::TimeProvider;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use sbc_kit::certificates::{self, for_names};
use serde_json::json;

use crate::net::{inside, wait_listening};
use crate::proc::Proc;
use crate::{skip, wait_for};

const PEBBLE: &str = "/usr/bin/pebble";
const NAMED: &str = "/usr/sbin/named";
const WITHIN: Duration = Duration::from_secs(60);
/// The address of the authority and of the name server.
const HOST: &str = "10.1.0.10";
pub const TSIG_SECRET: &str = "dGhlIGtleSBmb3IgdXBkYXRlcyBvZiB0aGUgem9uZSE=";
/// The secret of the external account `customer`.
pub const ACCOUNT_SECRET: &str = "dGhlIGtleSBvZiB0aGUgZXh0ZXJuYWwgYWNjb3VudCEh";

/// The key may change only the names of challenges, one of which is behind a CNAME.
const NAMED_CONF: &str = r#"
options {
    directory "@DIR@"; pid-file none; session-keyfile none; listen-on { 10.1.0.10; };
    listen-on-v6 { none; }; recursion no; notify no; dnssec-validation no;
};
controls {};
key "sbc" { algorithm hmac-sha256; secret "@SECRET@"; };
zone "example.test" {
    type primary; file "zone";
    update-policy {
        grant sbc name _acme-challenge.voice.example.test. TXT;
        grant sbc name delegated.example.test. TXT;
    };
};
"#;
const ZONE: &str = "$TTL 5
@ SOA ns noc 1 60 60 600 5
@ NS ns
ns A 10.1.0.10
gate A 10.1.0.10
sbc A 10.1.0.100
node A 10.1.0.11
_acme-challenge.alias CNAME delegated
";

pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

pub struct Authority {
    pebble: Proc,
    pub named: Proc,
    ns: String,
    /// Trusts the issued certificates.
    client: Arc<ClientConfig>,
}

/// Whether both programs are there. If not, records the test as skipped.
pub fn is_installed(test: &str) -> bool {
    let is_installed = [PEBBLE, NAMED].iter().all(|program| Path::new(program).exists());
    if !is_installed {
        skip(test, "no pebble or no bind9 here");
    }
    is_installed
}

/// The start of `[acme]` for a node whose directory is inside that of the authority.
pub fn section() -> String {
    format!(
        "[acme]\ndirectory = \"https://{HOST}:14000/dir\"\nca = \"../pebble-ca.pem\"\n\
         contact = \"noc@example.test\"\naccept-terms = true\n"
    )
}

/// Writes the certificate of Pebble's own ports, unless it is there.
pub fn prepare(dir: &Path) {
    if dir.join("pebble-ca.pem").exists() {
        return;
    }
    let authority = certificates::Authority::named("ports of Pebble");
    authority.issue(&for_names(&[HOST])).write(dir, "pebble");
    authority.write(&dir.join("pebble-ca.pem"));
}

fn write(dir: &Path, name: &str, text: &str) {
    std::fs::write(dir.join(name), text).expect(name);
}

impl Authority {
    /// Starts both servers in a namespace that has their address.
    pub fn start(ns: &str, dir: &Path, life: Duration, needs_binding: bool) -> Authority {
        Authority::start_as(ns, dir, life, needs_binding, &[])
    }

    /// Like [`Authority::start`] on another clock: Pebble follows it through `variables`, each as
    /// `NAME=value`, and the client checks certificates by it.
    pub fn start_on_clock(
        ns: &str,
        dir: &Path,
        life: Duration,
        variables: &[String],
        clock: Arc<dyn TimeProvider>,
    ) -> Authority {
        let mut authority = Authority::start_as(ns, dir, life, false, variables);
        Arc::make_mut(&mut authority.client).time_provider = clock;
        authority
    }

    fn start_as(
        ns: &str,
        dir: &Path,
        life: Duration,
        needs_binding: bool,
        variables: &[String],
    ) -> Authority {
        prepare(dir);
        let conf = NAMED_CONF.replace("@DIR@", &dir.to_string_lossy());
        write(dir, "named.conf", &conf.replace("@SECRET@", TSIG_SECRET));
        write(dir, "zone", ZONE);
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let args = words(&format!("-g -n 1 -c {}/named.conf", dir.display()));
        let named = Proc::start(ns, dir, "named", Path::new(NAMED), &args);
        let settings = json!({ "pebble": {
            "listenAddress": format!("{HOST}:14000"),
            "managementListenAddress": format!("{HOST}:15000"),
            "certificate": "pebble.pem",
            "privateKey": "pebble.key",
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": life.as_secs(),
            "externalAccountBindingRequired": needs_binding,
            "externalAccountMACKeys": { "customer": ACCOUNT_SECRET },
        }});
        write(dir, "pebble.json", &settings.to_string());
        let args = words(&format!(
            "PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=0 {PEBBLE} -config pebble.json -dnsserver {HOST}:53"
        ));
        let pebble = Proc::start(ns, dir, "pebble", Path::new("env"), &[variables, &args].concat());
        named.wait_output("all zones loaded", WITHIN);
        for port in [53, 14_000, 15_000] {
            wait_listening(ns, port);
        }
        let client = trusting(&root(ns, dir));
        Authority { pebble, named, ns: ns.to_owned(), client }
    }

    pub fn orders(&self) -> usize {
        self.pebble.output().matches("orders in the db").count()
    }

    pub fn certificates(&self) -> usize {
        self.pebble.output().matches("Issued certificate serial").count()
    }

    /// Connects from the authority's namespace, and demands a valid certificate for `name`.
    pub fn connect(&self, address: &str, name: &str) -> io::Result<TlsStream> {
        handshake(&self.ns, &self.client, address, name)
    }

    /// The valid certificate for `name` that a listener presents.
    pub fn presented(&self, address: &str, name: &str) -> Option<CertificateDer<'static>> {
        self.connect(address, name).ok()?.conn.peer_certificates()?.first().cloned()
    }
}

/// Pebble draws its root at each start.
fn root(ns: &str, dir: &Path) -> Vec<u8> {
    let client = trusting(&std::fs::read(dir.join("pebble-ca.pem")).expect("the file"));
    wait_for("the root of Pebble", WITHIN, || {
        let mut stream = handshake(ns, &client, &format!("{HOST}:15000"), HOST).ok()?;
        stream.write_all(b"GET /roots/0 HTTP/1.0\r\n\r\n").ok()?;
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).ok()?;
        Some(answer)
    })
}

/// The cryptography of the tests' TLS peers.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but deny.toml bans aws-lc")]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn trusting(pem: &[u8]) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(pem).expect("PEM")).expect("a root");
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("versions of TLS")
        .with_root_certificates(roots)
        .with_no_client_auth();
    // A resumed session would report the certificate of the first handshake.
    config.resumption = rustls::client::Resumption::disabled();
    Arc::new(config)
}

fn handshake(ns: &str, client: &Arc<ClientConfig>, to: &str, name: &str) -> io::Result<TlsStream> {
    let to: SocketAddr = to.parse().expect("an address");
    let mut socket =
        inside(ns, move || TcpStream::connect_timeout(&to, Duration::from_millis(300)))?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    let name = ServerName::try_from(name.to_owned()).expect("a name");
    let mut connection =
        ClientConnection::new(Arc::clone(client), name).map_err(io::Error::other)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket)?;
    }
    Ok(StreamOwned::new(connection, socket))
}
