//! Encrypted media that the SBC terminates: phones with SDES and DTLS, and browsers, in calls with
//! plain phones.

use std::time::Duration;

use nix::sys::signal::Signal;
use sbc_kit::message::response;
use sbc_kit::phone::Phone as Socket;
use sbc_kit::until;
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::can_make_namespaces;
use sbc_tests::net::socket_in;

use super::edge::{Edge, chromium, tone};
use super::encrypted_failover::wait_hears;

const LONG: Duration = Duration::from_secs(60);

const CARRIER_BEFORE_BOB: &str = r#"[[sound]]
name = "ring"
tones = "600/5000"

[[trunk]]
name = "carrier"
interface = "access"
peers = "10.1.0.10:5090"
outbound-only = true

[[group]]
name = "carrier-first"
trunks = ["carrier", "phones"]

[[route]]
source = "phones"
ruri = "bob"
target = "carrier-first"

"#;

/// A phone with `mediaenc` outside and a plain one inside call each other and hear each other.
fn encrypted_outside(test: &str, setting: &str, mediaenc: &str) {
    if !can_make_namespaces(test) {
        return;
    }
    let bed = Bed::prepared(V4, "udp", |_, config| {
        // Ports from 32768 on receive through the stack. So does the outside, where NAT may change Alice's port.
        let config = config.replace("30000-39999", "30000-31999");
        let outside = "name = \"outside\"\n";
        config.replace(outside, &format!("{outside}media-security = \"{setting}\"\n"))
    });
    let start = |ns: &str, user, listen: &str, tone_hz, dial| {
        let phone =
            Phone { user, listen, transport: "udp", tone_hz, params: "", dial, quit_after_s: 120 };
        let host = listen.trim_end_matches(":5060");
        let (params, modules) = match ns {
            "out" => (format!(";mediaenc={mediaenc}"), "module srtp.so\nmodule dtls_srtp.so\n"),
            _ => (String::new(), ""),
        };
        let account = format!("<sip:{user}@{host}>;regint=0{params}");
        Baresip::start_as(&bed.net.ns(ns), bed.dir.path(), &phone, &account, modules)
    };
    let mut bob = start("in", "1234", "10.2.0.10:5060", 1000, None);
    bed.wait_listening("in", 5060);
    let dial = Some("sip:1234@203.0.113.5");
    let mut alice = start("out", "alice", "10.1.0.10:5060", 440, dial);
    let status = bed.node().ctl("status");
    let has_ebpf = status["kernel_way"] == "ebpf";
    assert_eq!(status["userspace_way"], if has_ebpf { "bypass" } else { "stack" }, "{status}");
    for direction in ["sent", "received"] {
        let metric = format!("sbc_media_bypass_{direction}_datagrams_total");
        until(&metric, LONG, || (bed.node().metric(&metric, "") > 0) == has_ebpf);
    }
    alice.wait_hears(3, LONG);
    bob.wait_hears(3, LONG);
    alice.quit();
    bob.quit();
    alice.assert_heard(1000.0, 3.0);
    bob.assert_heard(440.0, 3.0);
    let cdrs = bed.node().wait_cdrs(1);
    assert_eq!(cdrs[0]["status"], 200, "{}", cdrs[0]);
    bed.finish();
}

#[test]
fn a_phone_with_sdes_calls_a_plain_one() {
    encrypted_outside("srtp", "sdes", "srtp-mand");
}

#[test]
fn a_phone_with_dtls_calls_a_plain_one() {
    encrypted_outside("dtls", "dtls", "dtls_srtp");
}

/// Alice has a browser, Bob a plain phone. Each calls the other: Alice with SIP.js, Bob while she uses
/// JsSIP. SIP.js plays early media, and so takes only one early dialog. It hears our ringback in Opus while a
/// carrier rings, and after the failure of that carrier Bob, who has only PCMA.
#[test]
fn a_browser_and_a_plain_phone_call_each_other() {
    if !can_make_namespaces("browser calls") {
        return;
    }
    let Some(place) = chromium() else { return };
    let edge = Edge::edited("masquerade", |config| {
        let phones = "name = \"phones\"\n";
        let config = config.replace(phones, &format!("{phones}ringback = \"ring\"\n"));
        config.replace("[[route]]", &format!("{CARRIER_BEFORE_BOB}[[route]]"))
    });
    let carrier = Socket::new(socket_in(&edge.net.ns("out"), "10.1.0.10:5090"));
    let tone = format!("PHONE_TONE={}", tone(edge.dir.path(), 440));
    let bob = |dial, quit_after_s| Phone {
        user: "bob",
        listen: "10.1.0.10:5062",
        transport: "udp",
        tone_hz: 1000,
        params: "",
        dial,
        quit_after_s,
    };
    let mut phone = edge.phone("out", "bob", "udp", &bob(None, 120));
    // Both are users of the domain by which baresip registers.
    let domain = "PHONE_DOMAIN=10.1.0.1";
    let call = ["PHONE_CALL=bob", "PHONE_STACK=sipjs", domain, &tone];
    let mut alice = edge.browser(&place, "home", "alice-calls", &call, &["alice", "secret"]);
    let (invite, sbc) = carrier.expect("INVITE ", LONG);
    carrier.send(sbc, &response(&invite, "180 Ringing", "carrier").end());
    alice.wait_output("hears 600 Hz", LONG);
    carrier.send(sbc, &response(&invite, "503 Service Unavailable", "carrier").end());
    alice.wait_output("call answered", LONG);
    alice.wait_output("hears 1000 Hz", LONG);
    phone.proc.signal(Signal::SIGTERM);
    phone.proc.wait(LONG);
    phone.assert_heard(440.0, 1.0);
    alice.wait_output("call ended", LONG);
    alice.signal(Signal::SIGTERM);
    alice.wait(LONG);
    drop(phone);

    let mut alice = edge.browser(&place, "home", "alice", &[domain, &tone], &["alice", "secret"]);
    alice.wait_output("registered", LONG);
    let mut phone = edge.phone("out", "bob", "udp", &bob(Some("sip:alice@10.1.0.1:5060"), 120));
    alice.wait_output("hears 1000 Hz", LONG);
    phone.wait_hears(2, LONG);
    // Her network changes.
    alice.signal(Signal::SIGHUP);
    alice.wait_output("ICE restarted", LONG);
    wait_hears(&alice);
    phone.wait_hears(2, LONG);
    phone.proc.signal(Signal::SIGTERM);
    phone.proc.wait(LONG);
    phone.assert_heard(440.0, 4.0);
    alice.signal(Signal::SIGTERM);
    alice.wait(LONG);
    edge.node.stop();
}

/// The SBC opens its own NAT by connectivity checks, and relays between a browser that calls and one that
/// is called.
#[test]
fn a_browser_and_an_sbc_behind_a_nat_without_forwarded_media_ports() {
    if !can_make_namespaces("full ICE") {
        return;
    }
    let Some(place) = chromium() else { return };
    let edge = Edge::behind_nat("full");
    let browser = |ns, user, hz, call| {
        let tone = format!("PHONE_TONE={}", tone(edge.dir.path(), hz));
        edge.browser(&place, ns, user, &[&tone, call], &[user, "secret"])
    };
    let mut bob = browser("home", "bob", 1000, "PHONE_CALL=");
    bob.wait_output("registered", LONG);
    let mut alice = browser("out", "alice", 440, "PHONE_CALL=bob");
    alice.wait_output("hears 1000 Hz", LONG);
    bob.wait_output("hears 440 Hz", LONG);
    for phone in [&mut alice, &mut bob] {
        phone.signal(Signal::SIGTERM);
        phone.wait(LONG);
    }
    edge.node.stop();
}

/// Alice calls Bob. Opus and video pass as the browsers agree on them.
#[test]
fn two_browsers_hear_and_see_each_other() {
    if !can_make_namespaces("video between browsers") {
        return;
    }
    let Some(place) = chromium() else { return };
    let edge = Edge::new("masquerade");
    let start = |ns: &str, user: &str, stack: &str, hz, more: &[&str]| {
        let tone = format!("PHONE_TONE={}", tone(edge.dir.path(), hz));
        let stack = format!("PHONE_STACK={stack}");
        let env = [&[&*tone, &*stack, "PHONE_VIDEO=yes"], more].concat();
        edge.browser(&place, ns, user, &env, &[user, "secret"])
    };
    let bob = start("out", "bob", "sipjs", 1000, &[]);
    bob.wait_output("registered", LONG);
    let mut alice = start("home", "alice", "jssip", 440, &["PHONE_CALL=bob"]);
    for (phone, hz) in [(&alice, 1000), (&bob, 440)] {
        phone.wait_output("sees 320 x 240", LONG);
        phone.wait_output(&format!("hears {hz} Hz"), LONG);
    }
    alice.signal(Signal::SIGTERM);
    bob.wait_output("call ended", LONG);
    alice.wait(LONG);
    drop(bob);
    edge.node.stop();
}
