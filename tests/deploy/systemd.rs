//! Tests the package in a separate Debian whose first process is systemd: apt installs it, and it
//! is started, watched, upgraded, removed and purged there.

use sbc_tests::machine::{Machine, Packages, can_boot};

const CONFIG: &str = r#"
[[interface]]
name = "a"
listen = ["udp://127.0.0.1:5060"]
media = { ports = "20000-20099" }
[[interface]]
name = "b"
listen = ["udp://127.0.0.1:5070"]
media = { ports = "21000-21099" }
[media]
allow-local = true
[[trunk]]
name = "caller"
interface = "a"
sources = "127.0.0.0/8"
[[trunk]]
name = "callee"
interface = "b"
peers = "127.0.0.3:5060"
[[route]]
source = "caller"
target = "callee"
[cdr]
file = "/var/lib/sbc/cdr.jsonl"
"#;

#[test]
fn the_package_lives_under_systemd_from_installation_to_purge() {
    if !can_boot("package under systemd") {
        return;
    }
    let packages = Packages::build();
    let machine = Machine::boot(&packages, "sbc", None);
    installed(&machine);
    started_and_ready(&machine);
    watched_over(&machine);
    refused_without_a_loop(&machine);
    upgraded(&machine);
    removed(&machine);
}

fn installed(machine: &Machine) {
    machine.install("sbc");
    assert!(!machine.active(), "it waits for its configuration");
    assert_eq!(machine.run("stat -c %a,%U,%G /etc/sbc/sbc.toml"), "640,root,sbc");
    assert_eq!(machine.run("stat -c %a,%U,%G /var/lib/sbc"), "750,sbc,sbc");
    machine.run("sbc-node check /etc/sbc/sbc.toml");
    machine.write("etc/sbc/sbc.toml", CONFIG);
    // Shorten the watchdog's twenty seconds for the test.
    machine.write("etc/systemd/system/sbc.service.d/test.conf", "[Service]\nWatchdogSec=2s\n");
    machine.run("systemctl daemon-reload");
}

/// `start` returns once the node takes calls. It runs as the unit's user, with
/// only the unit's capabilities.
fn started_and_ready(machine: &Machine) {
    machine.run("systemctl start sbc");
    assert!(machine.active());
    assert!(machine.run("sbcctl --output json status").contains("\"running\""));
    let answered = machine.run("sbcctl call --via 127.0.0.1:5060 --any-answer sip:1@127.0.0.1");
    assert!(answered.starts_with("INVITE sip:1@127.0.0.1: "), "{answered}");
    let pid = machine.show("MainPID");
    assert_eq!(machine.run(&format!("stat -c %U /proc/{pid}")), "sbc");
    let status = machine.run(&format!("cat /proc/{pid}/status"));
    // NET_ADMIN, NET_BIND_SERVICE, NET_RAW, PERFMON, BPF.
    assert!(status.contains("CapBnd:\t000000c000003400"), "{status}");
    assert!(status.contains("NoNewPrivs:\t1"), "{status}");
    machine.run("systemctl reload sbc");
    assert_eq!(machine.show("MainPID"), pid, "a reload is no restart");
}

/// systemd restarts a node that has died, and one that hangs.
fn watched_over(machine: &Machine) {
    let pid = machine.show("MainPID");
    machine.run("systemctl kill -s KILL sbc");
    machine.restarted(&pid);
    let pid = machine.show("MainPID");
    machine.run("systemctl kill -s STOP sbc");
    machine.restarted(&pid);
    assert!(machine.journal().contains("Watchdog timeout"), "{}", machine.journal());
    assert_eq!(machine.show("NRestarts"), "2");
}

/// A bad configuration is reported with its line, and systemd does not retry in a loop.
fn refused_without_a_loop(machine: &Machine) {
    let config = machine.path("etc/sbc/sbc.toml");
    std::fs::write(&config, format!("[node]\nnonsense = 1\n{CONFIG}")).expect("write");
    let refused = machine.try_run("systemctl restart sbc");
    assert!(!refused.status.success());
    assert_eq!(machine.show("ActiveState"), "failed");
    assert!(
        machine.journal().contains("/etc/sbc/sbc.toml:2: unknown setting \"nonsense\""),
        "{}",
        machine.journal()
    );
    std::fs::write(&config, CONFIG).expect("write");
    machine.run("systemctl reset-failed sbc");
    machine.run("systemctl start sbc");
}

fn upgraded(machine: &Machine) {
    let pid = machine.show("MainPID");
    machine.install("newer");
    assert!(machine.run("dpkg-query -W -f '${Version}' sbc").starts_with("1:"));
    assert!(machine.active(), "a running node runs again");
    assert_ne!(machine.show("MainPID"), pid, "by the new program");
    assert!(machine.run("cat /etc/sbc/sbc.toml").contains("127.0.0.3"), "one's own stays");
}

fn removed(machine: &Machine) {
    machine.run("systemctl stop sbc");
    assert_eq!(machine.show("ActiveState"), "inactive");
    assert_eq!(machine.show("Result"), "success");
    machine.run("systemctl enable --now sbc");
    machine.run("apt-get remove -y -q sbc");
    assert!(!machine.try_run("pidof sbc-node").status.success(), "removed while it ran");
    assert!(machine.path("etc/sbc/sbc.toml").exists(), "the configuration outlives the package");
    assert!(machine.path("var/lib/sbc").exists(), "and so does its state");
    machine.run("apt-get purge -y -q sbc");
    for gone in ["etc/sbc/sbc.toml", "var/lib/sbc", "lib/systemd/system/sbc.service"] {
        assert!(!machine.path(gone).exists(), "{gone} outlives a purge");
    }
}
