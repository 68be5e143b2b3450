//! The configuration of the nodes, and the lines that it has trunks for.

use std::path::Path;

use sbc_kit::certificates::{Authority, for_names};
use sbc_tests::three::Plan;

use crate::transport::Protocol;

/// The number of lines, each with one call at a time.
pub(crate) const LINES: u8 = 15;
/// The lines from this one on have the echo bot in place of a callee.
const FIRST_BOT_LINE: u8 = 12;
pub(crate) const BOT_HOST: &str = "10.2.0.10";

pub(crate) fn has_bot(line: u8) -> bool {
    line >= FIRST_BOT_LINE
}

/// The caller's and the callee's protocol on a line. A phone with TLS uses SRTP, so that the SBC
/// decrypts on some lines and encrypts on others.
pub(crate) fn protocols(line: u8) -> [Protocol; 2] {
    use Protocol::{Tcp, Tls, Udp};
    [[Udp, Udp], [Tcp, Tcp], [Tls, Udp], [Udp, Udp], [Udp, Tls], [Tls, Tls]][usize::from(line) % 6]
}

/// The addresses of a line's caller and callee.
pub(crate) fn hosts(line: u8) -> [String; 2] {
    [1, 2].map(|net| format!("10.{net}.0.{}", 30 + line))
}

/// The beginning of the numbers that a line calls.
pub(crate) fn prefix(line: u8) -> String {
    format!("7{line:02}")
}

/// The cluster of a seed, and the name of its kernel relay.
pub(crate) fn plan(seed: u64) -> (Plan, &'static str) {
    type Edit = fn(&Path, String) -> String;
    let (relay, edit): (&str, Edit) = match seed % 3 {
        0 => ("off", |dir, config| with_lines(dir, &config, "off")),
        1 => ("nftables", |dir, config| with_lines(dir, &config, "nftables")),
        _ => ("ebpf", |dir, config| with_lines(dir, &config, "ebpf")),
    };
    let failover = if seed % 2 == 1 { "address" } else { "reinvite" };
    (Plan { failover, edit, ..Plan::default() }, relay)
}

fn with_lines(dir: &Path, config: &str, relay: &str) -> String {
    if !dir.join("ca.pem").exists() {
        write_certificates(dir);
    }
    let mut edited = String::new();
    for row in config.lines() {
        let tcp = row.strip_suffix(":5060\"]").and_then(|row| row.rsplit_once("\"tcp://"));
        edited += &match tcp {
            Some((_, host)) => format!(
                "{}, \"tls://{host}:5061\"]\n\
                 tls = {{ certificates = {{ chain = \"../tls.pem\", key = \"../tls.key\" }}, ca = \"../ca.pem\" }}\n",
                row.trim_end_matches(']')
            ),
            None => format!("{row}\n"),
        };
    }
    let mut trunks = format!("[media]\nkernel = \"{relay}\"\n");
    for line in 0..LINES {
        let sides = [("caller", "access"), ("callee", "core")];
        for (((side, interface), host), protocol) in
            sides.into_iter().zip(hosts(line)).zip(protocols(line))
        {
            if side == "callee" && has_bot(line) {
                trunks += &format!(
                    "[[trunk]]\nname = \"callee{line}\"\nbot = {{ url = \"ws://{BOT_HOST}:8765/\" }}\n"
                );
                continue;
            }
            let security = if protocol == Protocol::Tls { "sdes" } else { "plain" };
            trunks += &format!(
                "[[trunk]]\nname = \"{side}{line}\"\ninterface = \"{interface}\"\n\
                 peers = \"{}://{host}:{}\"\nmedia-security = \"{security}\"\n",
                protocol.name(),
                protocol.port()
            );
        }
        let prefix = prefix(line);
        trunks += &format!(
            "[[route]]\nsource = \"caller{line}\"\nruri = \"{prefix}\"\ntarget = \"callee{line}\"\n"
        );
    }
    // Without the kernel's relay, many ports make a node slow to start.
    let edited = edited.replace("-29999", "-20999").replace("-39999", "-30999");
    edited.replacen("[[route]]", &format!("{trunks}[[route]]"), 1)
}

/// Writes an authority, and one certificate for all nodes and phones.
fn write_certificates(dir: &Path) {
    let authority = Authority::default();
    let nodes = [11, 12, 13, 100]
        .into_iter()
        .flat_map(|host| [1, 2].map(|net| format!("10.{net}.0.{host}")));
    let names: Vec<String> = nodes.chain((0..LINES).flat_map(hosts)).collect();
    authority.issue(&for_names(&names)).write(dir, "tls");
    authority.write(&dir.join("ca.pem"));
}
