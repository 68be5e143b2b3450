//! Phones and browsers: registered over UDP, TCP and TLS behind a NAT and called there, and web
//! phones over secure WebSocket, in node.js and in a browser.
//!
//! ```text
//! home 192.168.7.10 ── nat 10.1.0.2 ┐
//!                  out 10.1.0.10 ───┴── 10.1.0.1 sbc
//! ```

use std::collections::HashSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use sbc_kit::command::is_installed;
use sbc_sip::digest::Algorithm;
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::net::{Net, ip, nft, run, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::sipp::{self, Sipp};
use sbc_tests::{can_make_namespaces, wait_for};
use tempfile::TempDir;

const CONFIG: &str = r#"
[node]
name = "test"
drain-time = "2s"

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[[interface]]
name = "access"
listen = ["udp://10.1.0.1:5060", "tcp://10.1.0.1:5060", "tls://10.1.0.1:5061", "wss://10.1.0.1:5061", "wss://10.1.0.1:7443"]
media = { ports = "20000-29999" }
tls = { certificates = [{ chain = "../sbc.pem", key = "../sbc.key" }] }
websocket = { origins = ["https://phone.example.com", "http://127.0.0.1:8080"] }

[[trunk]]
name = "phones"
interface = "access"

[registrar]
trunk = "phones"
domains = ["example.com", "10.1.0.1"]

[[user]]
name = "alice"
ha1-md5 = "b1726872c344b6dc8365b774f8fd6412"

[[user]]
name = "bob"
ha1-md5 = "2664cba6663a734ef3a6fefc0c0d0821"

[[route]]
source = "phones"
target = "phones"
"#;

pub(crate) struct Edge {
    pub(crate) net: Net,
    pub(crate) dir: TempDir,
    pub(crate) node: Node,
}

impl Edge {
    pub(crate) fn new(masquerade: &str) -> Edge {
        Edge::with(masquerade, "")
    }

    /// Starts the network and the node with more lines in the registrar's section.
    pub(crate) fn with_registrar(masquerade: &str, more: &str) -> Edge {
        let section = "[registrar]\n";
        let config = CONFIG.replace(section, &format!("{section}{more}"));
        Edge::configured(masquerade, &config)
    }

    /// Starts the network and the node with more lines at the end of the configuration.
    pub(crate) fn with(masquerade: &str, more: &str) -> Edge {
        Edge::configured(masquerade, &format!("{CONFIG}{more}"))
    }

    /// Starts the network and the node with another configuration.
    pub(crate) fn edited(masquerade: &str, edit: impl FnOnce(&str) -> String) -> Edge {
        Edge::configured(masquerade, &edit(CONFIG))
    }

    /// Starts the node behind a NAT, which forwards signalling from `10.1.0.1` but no media ports:
    ///
    /// ```text
    /// sbc 192.168.7.10 ── 192.168.7.1 nat 10.1.0.1 ─┬─ 10.1.0.10 out
    ///                                                └─ 10.1.0.11 home
    /// ```
    pub(crate) fn behind_nat(ice: &str) -> Edge {
        let net = Net::new(&["sbc", "nat", "out", "home"]);
        net.link("sbc", "192.168.7.10/24", "nat", "192.168.7.1/24");
        net.bridge("nat", &[("out", "10.1.0.10/24"), ("home", "10.1.0.11/24")]);
        net.address("nat", "br0", "10.1.0.1/24");
        let (sbc, nat) = (net.ns("sbc"), net.ns("nat"));
        ip(&format!("-n {sbc} route add default via 192.168.7.1"));
        run("ip", &format!("netns exec {nat} sysctl -qw net.ipv4.ip_forward=1"));
        nft(
            &nat,
            "table ip nat {\n chain pre {\n type nat hook prerouting priority -100;\n \
             iifname \"br0\" tcp dport 7443 dnat to 192.168.7.10\n }\n \
             chain post {\n type nat hook postrouting priority 100;\n \
             oifname \"br0\" masquerade fully-random\n }\n }",
        );
        let dir = tempfile::tempdir().expect("temporary directory");
        certificate(dir.path());
        let ports = "ports = \"20000-29999\"";
        let config = CONFIG
            .replace("://10.1.0.1", "://192.168.7.10")
            .replace(ports, &format!("{ports}, ice = \"{ice}\""));
        let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", &config);
        Edge { net, dir, node }
    }

    fn configured(masquerade: &str, config: &str) -> Edge {
        let net = Net::new(&["home", "nat", "out", "sbc"]);
        net.bridge("sbc", &[("nat", "10.1.0.2/24"), ("out", "10.1.0.10/24")]);
        net.address("sbc", "br0", "10.1.0.1/24");
        net.link("home", "192.168.7.10/24", "nat", "192.168.7.1/24");
        let (home, nat) = (net.ns("home"), net.ns("nat"));
        ip(&format!("-n {home} route add default via 192.168.7.1"));
        run("ip", &format!("netns exec {nat} sysctl -qw net.ipv4.ip_forward=1"));
        nft(
            &nat,
            &format!(
                "table ip nat {{\n chain post {{\n type nat hook postrouting priority 100;\n \
                 oifname \"to-sbc\" {masquerade}\n }}\n }}"
            ),
        );
        let dir = tempfile::tempdir().expect("temporary directory");
        certificate(dir.path());
        let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", config);
        Edge { net, dir, node }
    }

    /// Starts a [`browser`] in a namespace of this network.
    pub(crate) fn browser(
        &self,
        place: &Path,
        ns: &str,
        name: &str,
        env: &[&str],
        words: &[&str],
    ) -> Proc {
        let ns = self.net.ns(ns);
        browser(place, (&ns, self.dir.path(), name), "wss://10.1.0.1:7443/", env, words)
    }

    /// Starts a registered phone.
    pub(crate) fn phone(&self, ns: &str, user: &str, transport: &str, phone: &Phone) -> Baresip {
        let port = if transport == "tls" { 5061 } else { 5060 };
        let account = format!(
            "<sip:{user}@10.1.0.1:{port};transport={transport}>;auth_pass=secret;regint=60"
        );
        let ca = self.dir.path().join("sbc.pem");
        let tls = format!("sip_cafile {}\nsip_verify_server yes\n", ca.display());
        let baresip = Baresip::start_as(&self.net.ns(ns), self.dir.path(), phone, &account, &tls);
        baresip.proc.wait_output("200 OK", Duration::from_secs(15));
        baresip
    }
}

/// Starts a browser as a phone, with the scripts from `place`. `dir` has the SBC's certificate; `env` are
/// the phone's variables, `words` its arguments after the URL of the SBC.
pub(crate) fn browser(
    place: &Path,
    (ns, dir, name): (&str, &Path, &str),
    url: &str,
    env: &[&str],
    words: &[&str],
) -> Proc {
    let key = key_print(&dir.join("sbc.pem"));
    let script = place.join("browser.js").to_string_lossy().into_owned();
    let mut args = vec![format!("PHONE_SPKI={key}")];
    args.extend(env.iter().map(|variable| (*variable).to_owned()));
    // Browsers refuse the ports 5060 and 5061 (fetch.spec.whatwg.org, "bad port").
    args.extend(["node", &script, url].map(str::to_owned));
    args.extend(words.iter().map(|word| (*word).to_owned()));
    Proc::start(ns, dir, name, Path::new("/usr/bin/env"), &args)
}

/// Makes a self-signed certificate for the SBC's address.
pub(crate) fn certificate(dir: &Path) {
    let at = dir.to_string_lossy();
    run(
        "openssl",
        &format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=sbc \
             -addext subjectAltName=IP:10.1.0.1,DNS:sbc.example.com -keyout {at}/sbc.key \
             -out {at}/sbc.pem"
        ),
    );
}

/// Alice registers from behind the NAT, and Bob calls her from the public
/// side. Both hear each other.
fn called_behind_nat(test: &str, transport: &'static str, masquerade: &str) {
    if !can_make_namespaces(test) {
        return;
    }
    let edge = Edge::new(masquerade);
    let phone = |user, listen, tone_hz, dial, quit_after_s| Phone {
        user,
        listen,
        transport,
        tone_hz,
        params: "",
        dial,
        quit_after_s,
    };
    let mut alice = edge.phone(
        "home",
        "alice",
        transport,
        &phone("alice", "192.168.7.10:5062", 1000, None, 16),
    );
    let port = if transport == "tls" { 5061 } else { 5060 };
    let dial = format!("sip:alice@10.1.0.1:{port};transport={transport}");
    let mut bob =
        edge.phone("out", "bob", transport, &phone("bob", "10.1.0.10:5062", 440, Some(&dial), 8));
    bob.proc.wait(Duration::from_secs(40));
    let cdrs = edge.node.wait_cdrs(1);
    assert_eq!(cdrs[0]["status"], 200, "{}", cdrs[0]);
    alice.quit();
    bob.assert_heard(1000.0, 2.0);
    alice.assert_heard(440.0, 2.0);
    edge.node.stop();
}

#[test]
fn a_phone_behind_a_symmetric_nat_is_called_over_udp() {
    called_behind_nat("nat udp symmetric", "udp", "masquerade fully-random");
}

#[test]
fn a_phone_behind_a_symmetric_nat_is_called_over_tcp() {
    called_behind_nat("nat tcp", "tcp", "masquerade fully-random");
}

#[test]
fn a_phone_behind_nat_is_called_over_tls() {
    called_behind_nat("nat tls", "tls", "masquerade");
}

/// A thousand SIPp phones register with digest; each is called, and all unregister.
#[test]
fn a_thousand_phones_register_and_each_is_called() {
    const PHONES: usize = 1_000;
    if !can_make_namespaces("registrations by SIPp") {
        return;
    }
    let mut config = "\n[guard]\ntrusted = [\"10.1.0.2\", \"10.1.0.10\"]\n\
                      [[trunk]]\nname = \"carrier\"\ninterface = \"access\"\npeers = [\"10.1.0.2\"]\n\
                      [[route]]\nsource = \"carrier\"\ntarget = \"phones\"\n"
        .to_owned();
    let mut users = "SEQUENTIAL\n".to_owned();
    for n in 0..PHONES {
        let name = format!("phone{n}");
        let ha1 = Algorithm::Md5.ha1(&name, "example.com", "secret");
        config += &format!("[[user]]\nname = \"{name}\"\nha1-md5 = \"{ha1}\"\n");
        users += &format!("{name};[authentication username={name} password=secret]\n");
    }
    let edge = Edge::with("masquerade", &config);
    let dir = edge.dir.path();
    let file = dir.join("users.csv");
    std::fs::write(&file, users).expect("users");
    let start = |ns: &str, name: &str, scenario: &str, args: &str| {
        let args = format!("-inf {} {args} -m {PHONES} 10.1.0.1:5060", file.display());
        Sipp::start(&edge.net.ns(ns), dir, name, scenario, &args)
    };
    let limit = Duration::from_secs(60);
    let register = |expires: u32| {
        let args = format!("-i 10.1.0.10 -p 5070 -r 250 -key expires {expires}");
        start("out", &format!("register-{expires}"), "uac-register.xml", &args)
            .expect_success(limit);
        edge.node.ctl("registrations list")["total"].clone()
    };
    assert_eq!(register(600), PHONES);

    let callee = start("out", "callee", "uas-answer.xml", "-i 10.1.0.10 -p 5070");
    wait_listening(&edge.net.ns("out"), 5070);
    let at = "[service]@[remote_ip]:[remote_port]";
    let scenario = sipp::filled(dir, "uac-call.xml", at, "[field0]@example.com");
    let args = "-i 10.1.0.2 -mi 10.1.0.2 -p 5060 -r 100 -d 100";
    start("nat", "caller", &scenario, args).expect_success(limit);
    callee.expect_success(limit);
    let cdrs = edge.node.wait_cdrs(PHONES);
    let answered = cdrs.iter().filter(|cdr| cdr["status"] == 200);
    let called: HashSet<_> = answered.map(|cdr| cdr["dialled"].to_string()).collect();
    assert_eq!((cdrs.len(), called.len()), (PHONES, PHONES));

    assert_eq!(register(0), 0);
    edge.node.stop();
}

/// Starts linphonec with its commands; it runs until the test ends.
fn linphone(edge: &Edge) -> Proc {
    let dir = edge.dir.path().join("linphone");
    // linphonec creates its database there, but not the parent folders.
    std::fs::create_dir_all(dir.join(".local/share/linphone")).expect("directory");
    let at = dir.to_string_lossy().into_owned();
    run("sox", &format!("-n -r 8000 -c 1 -b 16 {at}/in.wav synth 60 sine 1000"));
    let config = "[sip]\nsip_port=5062\nsip_tcp_port=0\nsip_tls_port=0\nuse_ipv6=0\ndefault_proxy=0\n\
                  [auth_info_0]\nusername=alice\npasswd=secret\nrealm=example.com\n\
                  [proxy_0]\nreg_proxy=<sip:10.1.0.1:5060>\nreg_identity=sip:alice@10.1.0.1\n\
                  reg_expires=60\nreg_sendregister=1\n";
    std::fs::write(dir.join("rc"), config).expect("configuration");
    let typed = format!("soundcard use files\\nplay {at}/in.wav\\nrecord {at}/heard.wav\\n");
    let line = format!(
        "exec linphonec -c {at}/rc -a < <(printf '{typed}'; exec setpriv --pdeathsig KILL sleep 1000)"
    );
    let args = [format!("HOME={at}"), "bash".to_owned(), "-c".to_owned(), line];
    let ns = edge.net.ns("home");
    Proc::start(&ns, edge.dir.path(), "linphonec", std::path::Path::new("/usr/bin/env"), &args)
}

#[test]
fn linphone_registers_behind_nat_and_is_called() {
    if !can_make_namespaces("linphone") {
        return;
    }
    let edge = Edge::new("masquerade");
    let alice = linphone(&edge);
    let contact = wait_for("linphone to register", Duration::from_secs(30), || {
        let online = edge.node.ctl("registrations list");
        (online["total"] == 1).then(|| online["registrations"][0]["contacts"][0].clone())
    });
    assert_eq!((&contact["transport"], &contact["natted"]), (&"udp".into(), &true.into()));
    let phone = Phone {
        user: "bob",
        listen: "10.1.0.10:5062",
        transport: "udp",
        tone_hz: 440,
        params: "",
        dial: Some("sip:alice@10.1.0.1:5060"),
        quit_after_s: 8,
    };
    let mut bob = edge.phone("out", "bob", "udp", &phone);
    bob.proc.wait(Duration::from_secs(40));
    let cdrs = edge.node.wait_cdrs(1);
    assert_eq!(cdrs[0]["status"], 200, "{}", cdrs[0]);
    bob.assert_heard(1000.0, 2.0);
    drop(alice);
    edge.node.stop();
}

/// A WAV file with a tone, for a browser to play.
pub(crate) fn tone(dir: &Path, hz: u32) -> String {
    let file = dir.join(format!("{hz}.wav")).to_string_lossy().into_owned();
    run("sox", &format!("-n -r 48000 -c 1 -b 16 {file} synth 60 sine {hz}"));
    file
}

/// The scripts of the web phones, beside JsSIP and SIP.js. Without these, records the test as skipped.
pub(crate) fn jssip() -> Option<std::path::PathBuf> {
    let source = sbc_tests::root().join("tests/jssip");
    let place = sbc_tests::root().join("target/jssip");
    if !is_installed("node") || !place.join("node_modules/sip.js").exists() {
        sbc_tests::skip("web phones", "no node.js or JsSIP here: make deps installs them");
        return None;
    }
    for file in ["package.json", "phone.js", "browser.js", "launchers.js", "pages.js"] {
        std::fs::copy(source.join(file), place.join(file)).expect("copy JsSIP's files");
    }
    Some(place)
}

#[test]
fn web_phones_register_and_send_messages_over_secure_websocket() {
    if !can_make_namespaces("web phones") {
        return;
    }
    let Some(place) = jssip() else { return };
    let phone = place.join("phone.js");
    let edge = Edge::new("masquerade");
    let start = |ns: &str, user: &str, peer: &str| {
        let mut args =
            vec!["PHONE_CA=".to_owned() + &edge.dir.path().join("sbc.pem").to_string_lossy()];
        let words =
            ["node", &phone.to_string_lossy(), "wss://10.1.0.1:5061/", user, "secret", peer];
        args.extend(words.iter().filter(|w| !w.is_empty()).map(|w| (*w).to_owned()));
        let ns = edge.net.ns(ns);
        Proc::start(&ns, edge.dir.path(), user, std::path::Path::new("/usr/bin/env"), &args)
    };
    let limit = Duration::from_secs(15);
    let mut alice = start("home", "alice", "");
    alice.wait_output("registered", limit);
    let mut bob = start("out", "bob", "alice");
    bob.wait_output("message sent", limit);
    alice.wait_output("message: hello over WSS", limit);
    let online = edge.node.ctl("registrations list");
    assert_eq!(online["total"], 2, "{online}");
    let contact = &online["registrations"][0]["contacts"][0];
    assert_eq!((&contact["transport"], &contact["connected"]), (&"wss".into(), &true.into()));
    // A web phone's Contact names a host that does not exist: it is only
    // reachable through its connection.
    assert_eq!(contact["natted"], true, "{contact}");
    edge.node.ctl("registrations remove bob@example.com");
    assert!(edge.node.try_ctl("registrations show bob@example.com").is_none());
    assert_eq!(edge.node.ctl("registrations list")["total"], 1);
    alice.signal(Signal::SIGTERM);
    alice.wait_output("unregistered", limit);
    alice.wait(limit);
    bob.signal(Signal::SIGTERM);
    bob.wait(limit);
    edge.node.stop();
}

/// JsSIP for a browser; `None` without Chromium or node.js.
pub(crate) fn chromium() -> Option<std::path::PathBuf> {
    if !is_installed("chromium") {
        sbc_tests::skip("browsers", "no chromium here");
        return None;
    }
    jssip()
}

/// The SHA-256 of a certificate's public key in Base64, which Chromium accepts
/// as a certificate to trust.
fn key_print(certificate: &Path) -> String {
    let pipe = format!(
        "openssl x509 -in {} -pubkey -noout | openssl pkey -pubin -outform der | \
         openssl dgst -sha256 -binary | openssl base64 -A",
        certificate.display()
    );
    let out = Command::new("sh").args(["-c", &pipe]).output().expect("openssl");
    let print = String::from_utf8(out.stdout).expect("Base64");
    assert_eq!(print.len(), 44, "{print} {}", String::from_utf8_lossy(&out.stderr));
    print
}

#[test]
fn browsers_register_and_send_messages_over_secure_websocket() {
    if !can_make_namespaces("browsers") {
        return;
    }
    let Some(place) = chromium() else { return };
    let edge = Edge::new("masquerade");
    let start = |ns: &str, port: u16, words: &[&str]| {
        let port = format!("PHONE_PORT={port}");
        edge.browser(&place, ns, &format!("{}-{port}", words[0]), &[&port], words)
    };
    let limit = Duration::from_secs(60);
    // Alice is behind the NAT, Bob is not. They exchange a MESSAGE.
    let mut alice = start("home", 8080, &["alice", "secret"]);
    alice.wait_output("Chrome/", limit);
    alice.wait_output("registered", limit);
    let mut bob = start("out", 8080, &["bob", "secret", "alice", "grüße over WSS"]);
    bob.wait_output("message sent", limit);
    alice.wait_output("message from bob: grüße over WSS", limit);
    let online = edge.node.ctl("registrations list");
    assert_eq!(online["total"], 2, "{online}");
    let contact = &online["registrations"][0]["contacts"][0];
    assert_eq!((&contact["transport"], &contact["connected"]), (&"wss".into(), &true.into()));
    // The page gets errors: for a user who is not registered, and for a wrong password.
    edge.node.ctl("registrations remove alice@example.com");
    bob.signal(Signal::SIGTERM);
    bob.wait_output("unregistered", limit);
    bob.wait(limit);
    let mut lost = start("out", 8080, &["bob", "secret", "alice", "anybody"]);
    lost.wait_output("message failed Unavailable", limit);
    lost.signal(Signal::SIGTERM);
    lost.wait(limit);
    let mut wrong = start("out", 8080, &["bob", "guessed"]);
    wrong.wait_output("registration failed Authentication Error", limit);
    wrong.signal(Signal::SIGTERM);
    wrong.wait(limit);
    // A page from an origin that is not listed gets no WebSocket.
    let mut foreign = start("out", 8081, &["bob", "secret"]);
    foreign.wait_output("disconnected", limit);
    assert!(!foreign.output().contains("registered"), "{}", foreign.output());
    foreign.signal(Signal::SIGTERM);
    foreign.wait(limit);
    alice.signal(Signal::SIGTERM);
    alice.wait(limit);
    edge.node.stop();
}
