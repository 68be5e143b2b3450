//! MSRP between a caller and the `msrp` module of Kamailio, as tshark reads it; and over TLS with OpenSSL.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use sbc_kit::command::{in_namespace, stdout};
use sbc_tests::capture::Capture;
use sbc_tests::net::{stream_in, wait_listening};
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::wait_for;

use super::peer::{Peer, call, sdp};
use super::{kill_holder, wait_alarm};

const KAMAILIO: &str = "/usr/sbin/kamailio";
const OF_CALLER: &str = "msrp://10.1.0.10:9/caller;tcp";
const OF_CALLEE: &str = "msrp://10.2.0.10:2855/callee;tcp";

/// Confirms each SEND, and logs its body.
const ENDPOINT: &str = r#"
log_stderror=yes
children=1
tcp_children=1
tcp_accept_no_cl=yes
listen=tcp:10.2.0.10:2855
loadmodule "pv.so"
loadmodule "xlog.so"
loadmodule "msrp.so"
request_route { exit; }
event_route[msrp:frame-in] {
    if (msrp_is_request()) {
        xlog("L_ERR", "$msrp(method) to $msrp(crthop): $msrp(body)\n");
        msrp_reply("200", "OK");
    }
}
"#;

fn with_msrp(_: &Path, config: String) -> String {
    config + "\n[msrp]\nmax-size = 2000\n"
}

fn start_callee(three: &Three) -> Proc {
    let dir = three.dir.path();
    std::fs::write(dir.join("msrp.cfg"), ENDPOINT).expect("a file");
    let mut command = in_namespace(&three.net.ns("in"), KAMAILIO);
    command.args(["-DD", "-E", "-f"]).arg(dir.join("msrp.cfg")).arg("-Y").arg(dir);
    let callee = Proc::spawn(&mut command, dir, "kamailio");
    wait_listening(&three.net.ns("in"), 2855);
    callee
}

fn chat(host: &str, protocol: &str, path: &str, lines: &str) -> String {
    sdp(
        host,
        &format!("m=message 2855 {protocol} *\na=accept-types:text/plain\na=path:{path}\n{lines}"),
    )
}

fn attribute<'m>(message: &'m str, name: &str) -> &'m str {
    let prefix = format!("a={name}:");
    message
        .lines()
        .find_map(|line| line.strip_prefix(&prefix))
        .unwrap_or_else(|| panic!("{message}"))
}

/// The host and port of the path in an SDP.
fn address(message: &str) -> &str {
    attribute(message, "path").split('/').nth(2).expect("a URI")
}

fn send(id: &str, to: &str, text: &str) -> String {
    let size = text.len();
    format!(
        "MSRP {id} SEND\r\nTo-Path: {to}\r\nFrom-Path: {OF_CALLER}\r\nMessage-ID: {id}\r\n\
         Byte-Range: 1-{size}/{size}\r\nContent-Type: text/plain\r\n\r\n{text}\r\n-------{id}$\r\n"
    )
}

/// Sends a text to the path in the SBC's SDP, and returns the response; empty if the connection ends.
fn exchange(stream: &mut TcpStream, id: &str, to: &str, text: &str) -> String {
    stream.set_read_timeout(Some(LONG)).expect("a timeout");
    stream.write_all(send(id, to, text).as_bytes()).expect("a connection");
    let mut response = Vec::new();
    let mut byte = [0];
    while !response.ends_with(b"$\r\n") && stream.read(&mut byte).is_ok_and(|count| count == 1) {
        response.extend(byte);
    }
    String::from_utf8(response).expect("text")
}

#[test]
fn text_reaches_kamailio_with_hidden_paths_and_again_after_a_kill() {
    if !super::can_run(KAMAILIO) {
        return;
    }
    let mut three = Three::with(Plan { edit: with_msrp, media_timeout_s: 2, ..Plan::default() });
    let kamailio = start_callee(&three);
    let capture = Capture::start(&three.net.ns("in"), three.dir.path(), "to-swi");
    let (mut caller, mut callee) = (Peer::outside(&three, 5060), Peer::inside(&three));
    let offer = chat("10.1.0.10", "TCP/MSRP", OF_CALLER, "a=setup:active\n");
    let answer = chat("10.2.0.10", "TCP/MSRP", OF_CALLEE, "a=setup:passive\n");
    let [_, ok] = call((&mut caller, &offer), "100", (&mut callee, &answer));
    let connect = |three: &Three, sdp: &str| stream_in(&three.net.ns("out"), address(sdp));
    let path = attribute(&ok, "path");
    let mut stream = connect(&three, &ok);
    let confirmed = format!("MSRP first 200 OK\r\nTo-Path: {OF_CALLER}\r\nFrom-Path: {path}\r\n");
    assert!(exchange(&mut stream, "first", path, "help, fire").starts_with(&confirmed));
    kamailio.wait_output(&format!("SEND to {OF_CALLEE}: help, fire"), LONG);
    assert!(
        exchange(&mut stream, "large", path, &"x".repeat(50_000)).starts_with("MSRP large 413")
    );
    // A stranger is not answered, and does not take the session.
    assert_eq!(exchange(&mut connect(&three, &ok), "guess", "msrp://h:1/guess;tcp", "boo"), "");
    assert!(exchange(&mut stream, "still", path, "still there").starts_with("MSRP still 200"));

    let survivor = kill_holder(&mut three, 1);
    caller.repeat_ack();
    let again = caller.accept("INVITE", &offer);
    callee.accept("INVITE", &answer);
    let response =
        exchange(&mut connect(&three, &again), "second", attribute(&again, "path"), "third floor");
    assert!(response.starts_with("MSRP second 200"), "{response}");
    kamailio.wait_output("third floor", LONG);
    assert_eq!(
        callee.phone.find(std::time::Duration::from_secs(5), |it| it.starts_with("BYE")),
        None
    );
    caller.hang_up(&mut callee);
    wait_for("no relay", LONG, || {
        (three.node(survivor).metric("sbc_msrp_calls", "") == 0).then_some(())
    });

    let pcap = capture.stop();
    assert_eq!(pcap.count("msrp.method == \"SEND\" && msrp.content.type == \"text/plain\""), 3);
    assert_eq!(pcap.count("_ws.malformed"), 0);
    assert!(!pcap.contains("10.1.0.") && !pcap.contains("/caller") && !pcap.contains("boo"));
}

#[test]
fn a_caller_over_tls_must_show_the_certificate_of_its_sdp_and_sees_that_of_the_sbc() {
    if !super::can_run(KAMAILIO) {
        return;
    }
    let edit = |dir: &Path, config| {
        super::with_keys(&with_msrp(dir, config), "inside", "media-security = \"plain\"")
    };
    let three = Three::with(Plan { edit, ..Plan::default() });
    let dir = three.dir.path();
    let kamailio = start_callee(&three);
    let openssl =
        |args: &str| stdout(Command::new("openssl").args(args.split(' ')).current_dir(dir));
    let fingerprint = |file: &str| {
        let line = openssl(&format!("x509 -noout -fingerprint -sha256 -in {file}"));
        format!("sha-256 {}", line.trim().split_once('=').expect("a fingerprint").1)
    };
    for name in ["caller", "other"] {
        openssl(&format!(
            "req -x509 -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.pem -subj /CN={name}"
        ));
    }
    let (mut caller, mut callee) = (Peer::outside(&three, 5060), Peer::inside(&three));
    let lines = format!("a=setup:active\na=fingerprint:{}\n", fingerprint("caller.pem"));
    let offer = chat("10.1.0.10", "TCP/TLS/MSRP", OF_CALLER, &lines);
    let [_, ok] = call(
        (&mut caller, &offer),
        "100",
        (&mut callee, &chat("10.2.0.10", "TCP/MSRP", OF_CALLEE, "")),
    );
    let client = |name: &str| {
        std::fs::write(
            dir.join("input"),
            send(name, attribute(&ok, "path"), &format!("from {name}")),
        )
        .expect("a file");
        let line = format!(
            "exec openssl s_client -ign_eof -connect {} -cert {name}.pem -key {name}.key <input",
            address(&ok)
        );
        Proc::spawn(
            in_namespace(&three.net.ns("out"), "sh").args(["-c", &line]).current_dir(dir),
            dir,
            name,
        )
    };
    client("other").wait(LONG);
    let accepted = client("caller");
    accepted.wait_output("MSRP caller 200", LONG);
    assert!(kamailio.output().contains("from caller") && !kamailio.output().contains("from other"));
    std::fs::write(dir.join("sbc.pem"), accepted.output()).expect("a file");
    assert_eq!(fingerprint("sbc.pem"), attribute(&ok, "fingerprint"));
    caller.hang_up(&mut callee);

    // Now the caller listens, and the SBC checks its certificate as a client.
    let line =
        "exec openssl s_server -quiet -accept 2855 -cert caller.pem -key caller.key <>silent";
    stdout(Command::new("mkfifo").arg(dir.join("silent")));
    let outside = three.net.ns("out");
    let server = Proc::spawn(
        in_namespace(&outside, "sh").args(["-c", line]).current_dir(dir),
        dir,
        "server",
    );
    wait_listening(&outside, 2855);
    let answer = chat("10.2.0.10", "TCP/MSRP", OF_CALLEE, "");
    for name in ["other", "caller"] {
        let lines =
            format!("a=setup:passive\na=fingerprint:{}\n", fingerprint(&format!("{name}.pem")));
        let offer = chat("10.1.0.10", "TCP/TLS/MSRP", OF_CALLER, &lines);
        call((&mut caller, &offer), "100", (&mut callee, &answer));
        if name == "other" {
            wait_alarm(three.node(three.holder()), "msrp", "it shows another certificate");
            assert!(!server.output().contains("SEND"));
        } else {
            server.wait_output(&format!("To-Path: {OF_CALLER}"), LONG);
        }
        caller.hang_up(&mut callee);
    }
}
