//! Three nodes with history and consoles, and with a trunk or a route for each fault.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use rcgen::KeyPair;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sbc_kit::certificates::{Authority, for_names};
use sbc_kit::command::with_input;
use sbc_kit::node::sbc_node;
use sbc_sip::digest::Algorithm;
use sbc_tests::net::{ip, nft};
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::wait_for;
use serde_json::Value;

use super::faults::{self, PHONE_PASSWORD, PLAYS, Scene, Target};
use super::party::DOMAIN;

/// The password of the console's accounts: `view` of the cluster, `operate` and `administer` of a file.
pub(crate) const PASSWORD: &str = "only for this test";

/// The consoles expect a proxy at this address, which shows them below the path.
pub(crate) const PROXY: &str = "127.0.0.1:8000";
pub(crate) const SUB_PATH: &str = "/voice/sbc";

/// A fault that was played.
pub(crate) struct Fault {
    pub(crate) name: &'static str,
    /// The number that was called. For a ban, which leaves no call, the address.
    pub(crate) search: String,
    /// The kind of the right finding, and a part of what it says.
    pub(crate) kind: &'static str,
    pub(crate) says: &'static str,
}

/// Each node serves its console at `127.0.0.1:8080` of its namespace.
pub(crate) struct Site {
    pub(crate) three: Three,
    round: Cell<u8>,
}

impl Site {
    pub(crate) fn start() -> Site {
        let three = Three::with(Plan { edit: configure, ..Plan::default() });
        let others = "10.1.0.20/24 10.1.0.21/24 10.1.0.31/24 10.1.0.32/24 198.51.100.7/32";
        three.net.address("out", "to-swo", others);
        three.net.address("in", "to-swi", "10.2.0.30/24");
        for number in 1..=3 {
            ip(&format!("-n {} route add 198.51.100.7 via 10.1.0.10", three.ns(number)));
        }
        nft(&three.net.ns("in"), faults::FIREWALL_INSIDE);
        nft(&three.net.ns("out"), faults::FIREWALL_OUTSIDE);
        three.holder();
        wait_for("the cluster's account", LONG, || {
            let mut add = three.node(2).sbcctl("accounts add view --role view");
            (with_input(&mut add, &format!("{PASSWORD}\n")).0 == 0).then_some(())
        });
        Site { three, round: Cell::new(0) }
    }

    /// Plays the faults and two good calls, all at once, and waits until history has the faults. It
    /// may be called twice.
    pub(crate) fn plant(&self) -> Vec<Fault> {
        self.round.set(self.round.get() + 1);
        let tls = expired_server(self.three.dir.path());
        let scene = |index| Scene {
            index,
            round: self.round.get(),
            outside: self.three.net.ns("out"),
            inside: self.three.net.ns("in"),
            tls: Arc::clone(&tls),
        };
        let scenes: Vec<Scene> = (0..PLAYS.len()).map(scene).collect();
        std::thread::scope(|scope| {
            for (play, scene) in PLAYS.iter().zip(&scenes) {
                let thread = std::thread::Builder::new().name(play.name.to_owned());
                thread.spawn_scoped(scope, || (play.play)(scene)).expect("a thread");
            }
        });
        let faulty = PLAYS.iter().zip(&scenes).filter(|(play, _)| !play.kind.is_empty());
        let faults = faulty.map(|(play, scene)| {
            let search = if play.kind == "banned" { scene.scanner() } else { scene.number() };
            Fault { name: play.name, search, kind: play.kind, says: play.says }
        });
        let faults: Vec<Fault> = faults.collect();
        faults.iter().for_each(|fault| drop(self.finding(fault)));
        faults
    }

    /// The kind and the text of what history says about a fault, once it knows it.
    pub(crate) fn finding(&self, fault: &Fault) -> (String, String) {
        let node = self.three.any();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        wait_for(&format!("history to have the fault {:?}", fault.name), LONG, || {
            if fault.kind == "banned" {
                let reply = whole(node, &format!("calls search --address {}", fault.search))?;
                let found = reply["finding"].as_object()?;
                return Some((
                    text(&found["kind"]),
                    text(&found["what"]) + " " + &text(&found["advice"]),
                ));
            }
            let reply = whole(node, &format!("calls search {}", fault.search))?;
            // The calls that fill a trunk have the number too, and may begin in the same millisecond.
            let call = reply["calls"].as_array()?.iter().find(|call| call["cause"] != "busy")?;
            let reply = whole(node, &format!("calls explain {} --ladder", call["id"].as_str()?))?;
            let call = reply["summary"].as_object()?;
            Some((text(&call["cause"]), text(&call["finding"]) + " " + &text(&call["advice"])))
        })
    }
}

/// The reply to a history query; `None` if a living node did not answer in time.
fn whole(node: &Node, question: &str) -> Option<Value> {
    let reply = node.try_ctl(question)?;
    let missing = reply["coverage"]["missing"].as_array()?;
    missing.iter().all(|node| node["reason"] == "is down").then_some(reply)
}

/// Adds what the faults need to the configuration of a node.
fn configure(dir: &Path, config: String) -> String {
    if !dir.join("accounts").exists() {
        write_certificates(dir);
        add_accounts(&dir.join("accounts"));
    }
    let mut routes = String::new();
    for (index, play) in PLAYS.iter().enumerate() {
        let target = match play.target {
            Target::None => continue,
            Target::Route(keys) => keys.to_owned(),
            Target::Trunk(name, keys) => {
                let keys = keys.replace("@PEER@", &faults::peer(index));
                routes += &format!("[[trunk]]\nname = \"{name}\"\ninterface = \"core\"\n{keys}\n");
                format!("target = \"{name}\"")
            }
        };
        let prefix = faults::prefix(index);
        routes += &format!(
            "[[route]]\nsource = [\"outside\", \"internet\"]\nruri = \"{prefix}\"\n{target}\n"
        );
    }
    let secure = "\"tls://10.2.0.100:5061\"]\n\
                  tls = { certificates = { chain = \"../sbc.pem\", key = \"../tls.key\" }, ca = \"../ca.pem\" }";
    let ha1 = |user| Algorithm::Md5.ha1(user, DOMAIN, PHONE_PASSWORD);
    let (alice, bob, numbers) = (ha1("alice"), ha1("bob"), faults::prefix(faults::OFFLINE));
    // Without the kernel's relay, many ports make a node slow to start.
    let config = config.replace("-29999", "-20499").replace("-39999", "-30499");
    let config = config.replacen("[[route]]", &format!("{routes}[[route]]"), 1);
    let config = config
        .replace("\"tcp://10.2.0.100:5060\"]", &format!("\"tcp://10.2.0.100:5060\", {secure}"));
    format!(
        r#"{config}
[console]
listen = "127.0.0.1:8080"
url = "http://{PROXY}{SUB_PATH}"
accounts = "../accounts"

[history]
ladders = 1.0

[sip]
# The wait for a lost ACK is 64 times this.
t1 = "200ms"
timer-b = "60s"
timer-f = "60s"

[transport]
handshake-timeout = "60s"

[dns]
# Nothing listens there.
servers = "127.0.0.1:53"
timeout = "200ms"

[media]
# The kernel does not count lost packets.
kernel = "off"

[[trunk]]
name = "branch"
interface = "access"
sources = "10.1.0.20"

[[trunk]]
name = "internet"
interface = "access"
sources = "198.51.100.7"

[[trunk]]
name = "phones"
interface = "core"

[registrar]
trunk = "phones"
domains = "{DOMAIN}"

[[user]]
name = "alice"
ha1-md5 = "{alice}"

[[user]]
name = "bob"
ha1-md5 = "{bob}"
aliases = ["{numbers}1", "{numbers}2"]

[[sound]]
name = "music"
tones = "440/20"

[[queue]]
name = "support"
agents = ["alice", "bob"]
music = "music"
"#
    )
}

fn add_accounts(file: &Path) {
    for role in ["operate", "administer"] {
        let mut add = sbc_node(&["account", "add", role, "--role", role, "--file"]);
        let (code, said) = with_input(add.arg(file), &format!("{PASSWORD}\n"));
        assert_eq!(code, 0, "{said}");
    }
}

/// Writes an authority, a certificate for the nodes, and an expired one for the callee, with one key.
fn write_certificates(dir: &Path) {
    let write = |name: &str, pem: String| std::fs::write(dir.join(name), pem).expect(name);
    let authority = Authority::default();
    authority.write(&dir.join("ca.pem"));
    let key = KeyPair::generate().expect("a key");
    write("tls.key", key.serialize_pem());
    for (file, address, until) in
        [("sbc.pem", "10.2.0.100", 2999), ("expired.pem", "10.2.0.10", 2020)]
    {
        let mut params = for_names(&[address]);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        write(file, params.signed_by(&key, &authority.issuer).expect("a certificate").pem());
    }
}

fn expired_server(dir: &Path) -> Arc<ServerConfig> {
    let certificate =
        CertificateDer::from_pem_file(dir.join("expired.pem")).expect("a certificate");
    let key = PrivateKeyDer::from_pem_file(dir.join("tls.key")).expect("a key");
    let provider = sbc_tests::authority::provider();
    let config =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config =
        config.expect("TLS").with_no_client_auth().with_single_cert(vec![certificate], key);
    Arc::new(config.expect("a TLS server"))
}
