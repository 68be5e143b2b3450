//! Tests users in RADIUS with a real FreeRADIUS: the second server takes over when the
//! first is silent, requests are refused after a time limit when none answers, and
//! forged answers are ignored.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use crate::process::Node;
use crate::process::register::{add_registrar, ctl_with_input, registering};
use nix::sys::signal::Signal;
use sbc_kit::ports::free_local;
use sbc_kit::proc::Proc;
use sbc_kit::{PATIENCE, again, eventually};
use tempfile::TempDir;

pub(crate) const SECRET: &str = "between us";

/// Debian's FreeRADIUS with only the digest module and its own configuration.
pub(crate) struct Radius {
    server: Proc,
    pub(crate) dir: TempDir,
    pub(crate) address: SocketAddr,
}

/// The lines that `post-auth` needs so that a FreeRADIUS before 3.2.5 proves its answers. Rejects
/// need it again in a section of their own.
const PROVE: &str = "update reply {\n Message-Authenticator := 0x00\n }\n";

impl Radius {
    fn start() -> Radius {
        let reject = format!("Post-Auth-Type REJECT {{\n {PROVE} }}\n");
        Radius::start_with("", &format!("{PROVE}{reject}"))
    }

    fn start_with(security: &str, post_auth: &str) -> Radius {
        Radius::start_deciding("digest\n files\n", security, post_auth)
    }

    fn start_deciding(authorize: &str, security: &str, post_auth: &str) -> Radius {
        let modules = "digest { }\n files {\n filename = ${raddbdir}/users\n }\n";
        let sections = format!(
            "authorize {{\n {authorize} }}\n authenticate {{\n digest\n }}\n\
             post-auth {{\n {post_auth} }}\n"
        );
        Radius::start_as("auth", security, modules, &sections)
    }

    /// A server that writes accounting packets into the file `detail`.
    pub(crate) fn start_accounting() -> Radius {
        let modules = "detail {\n filename = ${raddbdir}/detail\n }\n";
        Radius::start_as("acct", "", modules, "accounting {\n detail\n }\n")
    }

    fn start_as(kind: &str, security: &str, modules: &str, sections: &str) -> Radius {
        let dir = tempfile::tempdir().unwrap();
        let address = free_local();
        let at = dir.path().display();
        let config = format!(
            "prefix = /usr\nlibdir = /usr/lib/freeradius\nraddbdir = {at}\nlogdir = {at}\n\
             run_dir = {at}\npidfile = {at}/pid\nsecurity {{\n allow_core_dumps = no\n{security}}}\n\
             client here {{\n ipaddr = 127.0.0.1\n secret = \"{SECRET}\"\n \
             require_message_authenticator = yes\n}}\nmodules {{\n {modules} }}\n\
             server default {{\n listen {{\n type = {kind}\n ipaddr = 127.0.0.1\n port = {}\n }}\n\
             {sections}}}\n",
            address.port()
        );
        std::fs::write(dir.path().join("radiusd.conf"), config).unwrap();
        let dictionary = "$INCLUDE /usr/share/freeradius/dictionary\n";
        std::fs::write(dir.path().join("dictionary"), dictionary).unwrap();
        let users: String = (0..8)
            .map(|n| format!("radius{n} Cleartext-Password := \"secret\"\n\n"))
            .chain(["stored Digest-HA1 := \"@HA1@\"\n\n".replace("@HA1@", &stored())])
            .collect();
        std::fs::write(dir.path().join("users"), users).unwrap();
        Radius { server: run(dir.path()), dir, address }
    }
}

fn run(dir: &Path) -> Proc {
    let mut command = Command::new("/usr/sbin/freeradius");
    command.args(["-fxl", "stdout", "-d"]).arg(dir).arg("-D").arg(dir);
    let server = Proc::spawn(&mut command, dir, "freeradius");
    server.wait_output("Ready to process requests", PATIENCE);
    server
}

fn stored() -> String {
    sbc_contract::digest::Algorithm::Md5.ha1("stored", "example.com", "secret")
}

fn lines(servers: &[SocketAddr], secret: &str) -> String {
    let times = "timeout = \"300ms\"\nattempts = 2\nwait = \"2s\"\n";
    format!("{}{times}", bare_lines(servers, secret))
}

/// The configuration of the directory for a server that answers, however late.
fn patient_lines(server: SocketAddr) -> String {
    bare_lines(&[server], SECRET) + "attempts = 10\nwait = \"12s\"\n"
}

/// The configuration of the directory with the default times.
fn bare_lines(servers: &[SocketAddr], secret: &str) -> String {
    let server = |s: &SocketAddr| format!("{{ address = \"{s}\", secret = \"{secret}\" }}");
    let all: Vec<String> = servers.iter().map(server).collect();
    format!("[registrar.radius]\nservers = [{}]\ndialect = \"sterman\"\n", all.join(", "))
}

/// A node that looks up its users on these servers.
fn node(servers: &[SocketAddr], secret: &str) -> Node {
    node_with(&lines(servers, secret))
}

fn node_with(lines: &str) -> Node {
    let node = Node::start();
    add_registrar(&node, lines);
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code == 1 && out.contains("registrar radius") && out.contains("restart"), "{out}");
    node.restarted()
}

fn count(node: &Node, metric: &str, label: &str) -> f64 {
    let stats = node.ctl(&format!("stats {metric}"));
    let all = stats["stats"].as_array().unwrap();
    let found = all.iter().find(|s| label.is_empty() || s.to_string().contains(label));
    found.unwrap_or_else(|| panic!("{stats}"))["value"].as_f64().unwrap()
}

#[test]
fn users_of_freeradius_and_of_a_second_server_when_the_first_is_silent() {
    let mut radius = Radius::start();
    // Bound but never read: as silent as a server that hangs.
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let node = node(&[silent.local_addr().unwrap(), radius.address], SECRET);
    assert!(!node.ctl_text("config show").1.contains(SECRET), "a secret is not shown");
    assert_eq!(ctl_with_input(&node, "users add fixed --algorithms md5", "secret\n").0, 0);
    let mut phone = registering(&node);
    assert_eq!(phone.register("radius0", "secret", 600), "200");
    // The silent server got the same packet twice before the next server was tried, and
    // is no longer tried first.
    let (mut first, mut second) = ([0; 4096], [0; 4096]);
    let lengths = [&mut first, &mut second].map(|packet| again(|| silent.recv(packet)).unwrap());
    assert_eq!(first[..lengths[0]], second[..lengths[1]]);
    silent.set_nonblocking(true).unwrap();
    assert_eq!(phone.register("radius1", "secret", 600), "200");
    assert_eq!(phone.register("stored", "secret", 600), "200", "by its HA1");
    assert_eq!(phone.register("radius1", "wrong", 600), "401");
    assert_eq!(phone.register("nobody", "secret", 600), "401");
    assert_eq!(phone.register("fixed", "secret", 600), "200");
    assert!(silent.recv(&mut first).is_err(), "a silent server comes last for a while");
    assert_eq!(count(&node, "sbc_registrar_radius_silent", ""), 1.0);

    // A user whom FreeRADIUS has accepted is looked up again: no result is cached.
    radius.server.kill();
    let begin = Instant::now();
    assert_eq!(phone.register("radius0", "secret", 600), "503");
    assert!(begin.elapsed().as_secs() < 4, "{:?}", begin.elapsed());
    assert_eq!(phone.register("fixed", "secret", 600), "200");
    radius.server = run(radius.dir.path());
    eventually("FreeRADIUS again", || {
        (phone.register("radius2", "secret", 600) == "200").then_some(())
    });
    // A server that hangs instead of being down.
    radius.server.signal(Signal::SIGSTOP);
    assert_eq!(phone.register("radius3", "secret", 600), "503");
    assert_eq!(phone.register("fixed", "secret", 600), "200");
    radius.server.signal(Signal::SIGCONT);
    eventually("FreeRADIUS goes on", || {
        (phone.register("radius4", "secret", 600) == "200").then_some(())
    });
    assert!(count(&node, "sbc_registrar_lookups", "wrong") >= 2.0);
    assert!(count(&node, "sbc_registrar_lookups", "unavailable") >= 2.0);
    node.stop();
}

/// `reject_delay` in the default configuration of FreeRADIUS. It slows down password guessing.
#[test]
fn a_wrong_password_is_refused_although_freeradius_delays_its_answer() {
    let reject = format!("Post-Auth-Type REJECT {{\n {PROVE} }}\n");
    let radius = Radius::start_with(" reject_delay = 1\n", &format!("{PROVE}{reject}"));
    // The reject comes after the first timeout, and much later on a busy machine.
    let node = node_with(&patient_lines(radius.address));
    let mut phone = registering(&node);
    assert_eq!(phone.register("radius0", "wrong", 600), "401");
    assert_eq!(phone.register("radius0", "secret", 600), "200");
    assert_eq!(count(&node, "sbc_registrar_radius_silent", ""), 0.0);
    node.stop();
}

#[test]
fn an_old_freeradius_proves_its_rejects_only_by_a_section_of_their_own() {
    let radius = Radius::start_with("", PROVE);
    let node = node(&[radius.address], SECRET);
    let mut phone = registering(&node);
    let status = eventually("an answer in time", || {
        Some(phone.register("radius0", "secret", 600)).filter(|status| status != "503")
    });
    assert_eq!(status, "200");
    eventually("a reject in time", || {
        let status = phone.register("radius0", "wrong", 600);
        assert_eq!(status, "503", "a reject without proof is dropped");
        (count(&node, "sbc_registrar_radius_dropped", "") >= 1.0).then_some(())
    });
    node.stop();
}

/// FreeRADIUS has no nonces of its own, but its policy language can make an Access-Challenge.
#[test]
fn rfc5090_2_1_phones_answer_the_nonces_of_freeradius() {
    let hex = |text: &str| text.bytes().map(|b| format!("{b:02x}")).collect::<String>();
    let (realm, nonce, stale) = (hex("example.com"), hex("51b0"), hex("true"));
    let authorize = format!(
        "digest\n if (&Digest-Nonce == \"51b0\") {{\n files\n }}\n else {{\n \
         if (&Digest-Nonce) {{\n update reply {{\n Attr-120 := 0x{stale}\n }}\n }}\n \
         update reply {{\n Attr-104 := 0x{realm}\n Attr-105 := 0x{nonce}\n \
         Attr-110 := 0x{}\n Message-Authenticator := 0x00\n }}\n update control {{\n Auth-Type := Accept\n \
         Response-Packet-Type := Access-Challenge\n }}\n }}\n",
        hex("auth")
    );
    let reject = format!("Post-Auth-Type REJECT {{\n {PROVE} }}\n");
    let radius = Radius::start_deciding(&authorize, "", &format!("{PROVE}{reject}"));
    let insisting = node(&[radius.address], SECRET);
    assert_eq!(registering(&insisting).register("radius0", "secret", 600), "503");
    insisting.stop();

    let node = node_with(&format!("{}nonces = \"server\"\n", patient_lines(radius.address)));
    let mut phone = registering(&node);
    assert_eq!(phone.register("radius0", "secret", 600), "200");
    assert_eq!(phone.register("radius0", "wrong", 600), "401");
    assert_eq!(ctl_with_input(&node, "users add fixed --algorithms md5", "secret\n").0, 0);
    assert_eq!(phone.register("fixed", "secret", 600), "200", "challenged by the SBC");
    assert!(count(&node, "sbc_registrar_lookups", "challenged") >= 2.0);
    node.stop();
}

/// An accept without the shared secret is ignored, whatever it contains.
#[cfg(feature = "full")]
#[test]
fn a_user_of_freeradius_logs_in_to_xcap() {
    use crate::xcap::{ask, sections};

    let (radius, server) = (Radius::start(), free_local());
    let node = node_with(&format!("{}{}", bare_lines(&[radius.address], SECRET), sections(server)));
    for (login, expected) in
        [(("radius0", "secret"), 201), (("radius1", "secret"), 403), (("radius0", "wrong"), 401)]
    {
        let response = ask(server, "PUT", "radius0@example.com", login);
        assert_eq!(sbc_kit::http::status(&response), expected, "{login:?}");
    }
    node.stop();
}

#[test]
fn a_forged_accept_is_ignored() {
    let forger = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = forger.local_addr().unwrap();
    let node = node(&[address], SECRET);
    let answering = std::thread::spawn(move || {
        let mut packet = [0; 4096];
        for _ in 0..2 {
            let (length, from) = again(|| forger.recv_from(&mut packet)).unwrap();
            assert_eq!((packet[0], packet[20], packet[21]), (1, 80, 18), "its proof comes first");
            let accept = [&[2, packet[1], 0, 20][..], &[0; 16]].concat();
            let reflected = &packet[..length];
            for datagram in [&accept[..], reflected, b"", b"junk", &[2; 4096]] {
                forger.send_to(datagram, from).unwrap();
            }
        }
    });
    let mut phone = registering(&node);
    assert_eq!(phone.register("anybody", "secret", 600), "503");
    answering.join().unwrap();
    assert!(count(&node, "sbc_registrar_radius_dropped", "") >= 4.0);
    node.stop();
}

#[test]
fn an_empty_secret_is_refused_with_the_reason() {
    let node = Node::start();
    add_registrar(&node, &lines(&["127.0.0.1:1812".parse().unwrap()], ""));
    let (code, out) = ctl_with_input(&node, "config reload", "");
    assert!(code != 0 && out.contains("the secret is empty: anybody could answer"), "{out}");
    assert!(Path::new("/usr/sbin/freeradius").exists(), "package freeradius");
    node.stop();
}
