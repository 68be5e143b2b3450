//! rsyslog parses the messages of each transport into a file.

use std::path::Path;

use sbc_kit::certificates::{Authority, for_names};
use sbc_tests::net::wait_listening;
use sbc_tests::proc::Proc;
use sbc_tests::{can_make_namespaces, skip, wait_for};

use super::hook::Hook;
use super::{LONG, Site, TRUNK_DOWN, reload};

const PROGRAM: &str = "/usr/sbin/rsyslogd";
const TRANSPORTS: [&str; 3] = ["udp", "tcp", "tls"];

/// The port for TLS demands a client certificate with the node's name.
const RSYSLOG: &str = r#"
global(workDirectory="@DIR@" net.enableDNS="off" processInternalMessages="on"
    defaultNetstreamDriverCAFile="@DIR@/ca.pem" defaultNetstreamDriverCertFile="@DIR@/server.pem"
    defaultNetstreamDriverKeyFile="@DIR@/server.key")
module(load="imudp")
module(load="imtcp")
input(type="imudp" address="127.0.0.1" port="514" name="udp")
input(type="imtcp" address="127.0.0.1" port="514" name="tcp")
input(type="imtcp" address="127.0.0.1" port="6514" name="tls" streamDriver.name="gtls"
    streamDriver.mode="1" streamDriver.authMode="x509/name" permittedPeer="n1.example")
template(name="file" type="string" string="@DIR@/%inputname%.txt")
template(name="fields" type="string"
    string="v%protocol-version% %pri-text% %hostname% %app-name% %msgid% %msg%\n")
action(type="omfile" dynaFile="file" template="fields")
"#;

const RECEIVERS: &str = r#"
[[notify]]
name = "udp"
syslog = "udp://127.0.0.1"
facility = "local3"
kinds = ["alarm", "audit"]

[[notify]]
name = "tcp"
syslog = "tcp://127.0.0.1"
facility = "local3"
kinds = ["alarm", "audit"]

[[notify]]
name = "tls"
syslog = "tls://127.0.0.1"
facility = "local3"
kinds = ["alarm", "audit"]
ca = "../ca.pem"
certificate = "../client.pem"
key = "../client.key"

[[notify]]
name = "other"
url = "http://127.0.0.1:8000/other"
"#;

const MISCONFIGURED: &str = r#"
[[notify]]
name = "no-certificate"
syslog = "tls://127.0.0.1"
ca = "../ca.pem"

[[notify]]
name = "no-tls"
syslog = "tcp://127.0.0.1:6514"

[[notify]]
name = "other-authority"
syslog = "tls://127.0.0.1"
ca = "../other.pem"

[[notify]]
name = "other-name"
syslog = "tls://127.0.0.1"
ca = "../ca.pem"
certificate = "../server.pem"
key = "../server.key"
"#;

fn write_certificates(dir: &Path) {
    let authority = Authority::named("logs");
    authority.write(&dir.join("ca.pem"));
    authority.issue(&for_names(&["127.0.0.1"])).write(dir, "server");
    authority.issue(&for_names(&["n1.example"])).write(dir, "client");
    Authority::named("other").write(&dir.join("other.pem"));
}

fn start(site: &Site) -> Proc {
    let dir = site.dir.path();
    let file = dir.join("rsyslog.conf");
    let config = RSYSLOG.replace("@DIR@", &dir.to_string_lossy());
    std::fs::write(&file, config).expect("its configuration");
    let args = ["-n", "-iNONE", "-f", &file.to_string_lossy()].map(str::to_owned);
    let process = Proc::start(&site.ns(), dir, "rsyslog", Path::new(PROGRAM), &args);
    wait_listening(&site.ns(), 514);
    wait_listening(&site.ns(), 6514);
    process
}

/// Waits until each transport has delivered `count` lines with this beginning and this text.
fn logged(site: &Site, count: usize, beginning: &str, text: &str) {
    for transport in TRANSPORTS {
        wait_for(&format!("{count} × {beginning} {text} by {transport}"), LONG, || {
            let file = site.dir.path().join(format!("{transport}.txt"));
            let all = std::fs::read_to_string(file).ok()?;
            let lines = all.lines().filter(|it| it.starts_with(beginning) && it.contains(text));
            (lines.count() >= count).then_some(())
        });
    }
}

#[test]
fn rsyslog_shows_alarms_and_the_audit_log_by_udp_tcp_and_tls_also_after_its_restart() {
    if !Path::new(PROGRAM).exists() {
        return skip("notify", "no rsyslogd here");
    }
    if !can_make_namespaces("notify") {
        return;
    }
    let site = Site::new();
    write_certificates(site.dir.path());
    let hook = Hook::start(&site.ns(), "127.0.0.1:8000");
    let mut rsyslog = start(&site);
    let node = site.node(RECEIVERS);
    let raised = "v1 local3.crit n1 sbc alarm.raised kind=";
    let ended = "v1 local3.notice n1 sbc alarm.ended kind=";
    let audit = "v1 local3.notice n1 sbc audit ";
    logged(&site, 1, raised, TRUNK_DOWN);
    node.order("trunks disable carrier");
    logged(&site, 1, ended, TRUNK_DOWN);
    logged(&site, 1, audit, "via=\"socket\" action=\"trunks.disable\" outcome=\"done\"");
    node.order("notify test");
    logged(&site, 1, "v1 local3.info n1 sbc test ", "");
    logged(&site, 1, audit, "action=\"notifications.test\"");

    // The first message after the server's death must not vanish in the old connection.
    rsyslog.kill();
    assert_eq!(node.ctl_text("trunks disable Zürich").0, 1);
    node.order("trunks enable carrier");
    let of_each_receiver = |kind| {
        for subject in TRANSPORTS.map(|name| format!("receiver {name}")) {
            hook.wait_message("/other", &[("kind", kind), ("subject", &subject)]);
        }
    };
    of_each_receiver("alarm.raised");
    let _rsyslog = start(&site);
    logged(&site, 2, raised, TRUNK_DOWN);
    logged(&site, 1, audit, "Zürich");
    of_each_receiver("alarm.ended");
    node.order("trunks disable carrier");
    logged(&site, 2, ended, TRUNK_DOWN);

    reload(&node, MISCONFIGURED);
    let (code, table) = node.ctl_text("notify test other-authority");
    assert!(code == 1 && table.contains("invalid peer certificate"), "{table}");
    // The node takes a refusal for a success if a busy server is slow to close.
    for name in ["no-certificate", "no-tls", "other-name"] {
        wait_for(&format!("the refusal of {name}"), LONG, || {
            let (code, table) = node.ctl_text(&format!("notify test {name}"));
            (code == 1 && table.contains("failed")).then_some(())
        });
    }
    node.stop();
}
