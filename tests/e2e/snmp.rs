//! SNMP through Net-SNMP's `snmpd`, `snmptrapd` and tools, in a namespace of their own.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use sbc_kit::command::in_namespace;
use sbc_kit::node::sbc_node;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::net::{Net, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::{can_make_namespaces, root, skip, wait_for};
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(60);
/// Debian's main archive has the IETF's modules only in the package `erlang-snmp`.
const ERLANG: &str = "/usr/lib/erlang/lib";
const V2C: &str = "-v2c -c public";
const V3: &str = "-v3 -l authPriv -u noc -a SHA -A password1 -x AES -X password2";
const OTHER_ROOT: &str = "1.3.6.1.4.1.8072.9999.9999.7.1";

const SNMPD: &str = "
agentaddress udp:127.0.0.1:1161
master agentx
agentXSocket @DIR@/agentx,tcp:127.0.0.1:7050
rwcommunity public 127.0.0.1
createUser noc SHA password1 AES password2
rouser noc authpriv
trap2sink 127.0.0.1:1162 public
";

/// The peer of `carrier` is the second node.
const FIRST: &str = r#"
[node]
name = "first"
shards = 2

[admin]
socket = "@DIR@/sbc.sock"

[snmp]
agentx = "../agentx"

[media]
allow-local = true

[cluster]
data = "@DIR@/data"
listen = "127.0.0.1:7000"

[[interface]]
name = "lo"
listen = "udp://127.0.0.1:5060"
media = { ports = "20000-20099" }

[[trunk]]
name = "phones"
interface = "lo"

[[trunk]]
name = "carrier"
interface = "lo"
peers = "127.0.0.2"
probe = { interval = "500ms", timeout = "400ms", up-after = 1, down-after = 1 }

[registrar]
trunk = "phones"
domains = "example.com"
auth = false

[[route]]
source = "phones"
target = "phones"
"#;

const SECOND: &str = r#"
[node]
name = "Zürich"
shards = 1

[admin]
socket = "@DIR@/sbc.sock"

[snmp]
agentx = "tcp:127.0.0.1:7050"
root = "@ROOT@"

[[interface]]
name = "lo"
listen = "udp://127.0.0.2:5060"
media = { ports = "21000-21099" }

[[trunk]]
name = "first"
interface = "lo"
peers = "127.0.0.1"
"#;

struct Site {
    net: Net,
    dir: TempDir,
}

impl Site {
    /// Keeps Net-SNMP's programs away from the machine's configuration and state.
    fn environment(&self) -> Vec<String> {
        let dir = self.dir.path().display();
        vec![
            format!("SNMP_PERSISTENT_DIR={dir}/state"),
            format!("SNMPCONFPATH={dir}/none"),
            format!("MIBDIRS={}", root().join("sbc-node/services/snmp").display()),
            "MIBS=SBC-MIB".to_owned(),
        ]
    }

    fn daemon(&self, name: &str, config: &str, more: &str) -> Proc {
        let dir = self.dir.path();
        let config = config.replace("@DIR@", &dir.to_string_lossy());
        std::fs::write(dir.join(format!("{name}.conf")), config).expect("its configuration");
        let mut args = self.environment();
        let words = format!("/usr/sbin/{name} -f -Lo -C -c {name}.conf {more}");
        args.extend(words.split_whitespace().map(str::to_owned));
        Proc::start(&self.net.ns("sbc"), dir, name, Path::new("env"), &args)
    }

    fn snmpd(&self) -> Proc {
        self.daemon("snmpd", SNMPD, "-I -smux")
    }

    /// The output and the errors of a tool.
    fn run(&self, tool: &str, version: &str, words: &str) -> (String, String) {
        let output = in_namespace(&self.net.ns("sbc"), "env")
            .args(self.environment())
            .args(format!("{tool} {version} -t 5 -Os 127.0.0.1:1161 {words}").split(' '))
            .output()
            .expect(tool);
        [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into()).into()
    }

    /// Walks until each of these lines is there, and returns all values by their names.
    fn walk(&self, tool: &str, version: &str, lines: &[&str]) -> BTreeMap<String, String> {
        let text = wait_for(&format!("{lines:?}"), LONG, || {
            let (text, errors) = self.run(tool, version, "sbcMIB");
            assert!(!errors.contains("not increasing"), "{errors}");
            let has = |line: &&str| text.lines().any(|own| own == *line);
            (lines.iter().all(has) && !errors.contains("Timeout")).then_some(text)
        });
        assert!(!text.contains("Wrong Type"), "{text}");
        let pairs = text.lines().filter_map(|line| line.split_once(" = "));
        pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }
}

/// Waits until the traps about an alarm begin with these, and returns the first.
fn traps(receiver: &Proc, id: &str, expected: &[&str]) -> String {
    wait_for(&format!("{expected:?} of {id}"), LONG, || {
        let output = receiver.output();
        let about = |line: &&str| line.contains(&format!("= STRING: {id}"));
        // The receiver may be in the middle of the last line.
        let (whole, _) = output.rsplit_once('\n')?;
        let mut traps: Vec<&str> = whole.lines().filter(about).collect();
        // A trap is repeated if the end of snmpd has cut off its confirmation.
        traps.dedup_by_key(|trap| trap.contains("sbcAlarmRaised"));
        let traps = traps.get(..expected.len())?;
        assert!(traps.iter().zip(expected).all(|(trap, name)| trap.contains(name)), "{traps:?}");
        Some(traps[0].to_owned())
    })
}

#[test]
fn a_manager_sees_calls_registrations_trunks_nodes_and_alarms_through_snmpd() {
    if !can_make_namespaces("snmp") {
        return;
    }
    let programs = ["/usr/sbin/snmpd", "/usr/sbin/snmptrapd", "/usr/bin/snmpwalk"];
    if !programs.iter().all(|program| Path::new(program).exists()) {
        return skip("snmp", "no snmpd, snmptrapd or snmpwalk here");
    }
    let site = Site { net: Net::new(&["sbc"]), dir: tempfile::tempdir().expect("a directory") };
    let ns = site.net.ns("sbc");
    let receiver =
        site.daemon("snmptrapd", "disableAuthorization yes", "-n -Os udp:127.0.0.1:1162");
    wait_listening(&ns, 1162);

    // The trunk goes down while there is no snmpd, and its trap comes later.
    let node = Node::start(&ns, site.dir.path(), "first", FIRST);
    wait_for("two alarms with their causes", LONG, || {
        let alarms = node.ctl("status")["alarms"].to_string();
        (alarms.contains("cannot connect: No such file") && alarms.contains("all peers"))
            .then_some(())
    });
    let snmpd = site.snmpd();
    let trap = traps(&receiver, "trunk/trunk carrier", &["sbcAlarmRaised"]);
    for part in [
        "first\t",
        "trunk\t",
        "trunk carrier\t",
        "critical(2)",
        "trunk carrier: all peers are down",
    ] {
        assert!(trap.contains(&format!(": {part}")), "{part}: {trap}");
    }
    traps(&receiver, "snmp/snmpd at ", &["sbcAlarmRaised", "sbcAlarmEnded"]);

    let sbc = "127.0.0.1:5060".parse().expect("an address");
    let mut alice = Agent::new(&ns, "alice", "127.0.0.10:5060", sbc);
    let mut bob = Agent::new(&ns, "bob", "127.0.0.11:5060", sbc);
    wait_for("the quorum", LONG, || (node.metric("sbc_cluster_quorum", "") == 1).then_some(()));
    alice.register("example.com");
    bob.register("example.com");
    alice.invite("bob", "127.0.0.10:4000".parse().expect("an address"));
    bob.answer("127.0.0.11:4000".parse().expect("an address"), Direction::Both);
    alice.answered();
    let during = [
        "sbcCallsUp.0 = Gauge32: 1",
        "sbcCallAttempts.0 = Counter64: 1",
        "sbcRegisteredUsers.0 = Gauge32: 2",
        "sbcTrunkState.\"carrier\" = INTEGER: down(2)",
        "sbcNodeRole.\"first\" = INTEGER: leader(1)",
        "sbcAlarmKind.\"trunk/trunk carrier\" = STRING: trunk",
    ];
    site.walk("snmpwalk", V2C, &during);
    let values = site.walk("snmpbulkwalk", V3, &during);
    let mib = std::fs::read_to_string(root().join("sbc-node/services/snmp/SBC-MIB.txt"))
        .expect("the MIB");
    for definition in mib.split("\n\n").filter(|text| text.contains("MAX-ACCESS read-only")) {
        let name = definition.split(' ').next().expect("a name");
        assert!(
            values.keys().any(|key| key.starts_with(&format!("{name}."))),
            "{name}: {values:?}"
        );
    }
    wait_for("the refusal of a Set", LONG, || {
        site.run("snmpset -Ir", V2C, "sbcLocalName.0 s x").1.contains("notWritable").then_some(())
    });

    // A second node brings the trunk up. It has another root, and uses TCP.
    let second = Node::start(&ns, site.dir.path(), "second", &SECOND.replace("@ROOT@", OTHER_ROOT));
    traps(&receiver, "trunk/trunk carrier", &["sbcAlarmRaised", "sbcAlarmEnded"]);

    drop(snmpd);
    alice.bye();
    bob.gone(LONG);
    let _snmpd = site.snmpd();
    let after = [
        "sbcCalls.0 = Gauge32: 0",
        "sbcCallsCompleted.0 = Counter64: 1",
        "sbcTrunkAnswered.\"phones\" = Counter64: 1",
        "sbcTrunkState.\"carrier\" = INTEGER: up(1)",
    ];
    site.walk("snmpwalk", V3, &after);
    wait_for("the name of the second node", LONG, || {
        let (text, _) = site.run("snmpget", V2C, &format!("{OTHER_ROOT}.1.1.0"));
        text.contains("5A C3 BC 72 69 63 68").then_some(())
    });
    second.stop();
}

#[test]
fn smilint_has_no_remark_on_the_mib_with_any_root() {
    let libraries = std::fs::read_dir(ERLANG).into_iter().flatten().flatten();
    let mut folders = libraries.map(|entry| entry.path().join("mibs"));
    let base = folders.find(|path| path.join("SNMPv2-CONF.mib").exists());
    let (Some(base), true) = (base, Path::new("/usr/bin/smilint").exists()) else {
        return skip("smilint", "no smitools or erlang-snmp here");
    };
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("SBC-MIB.txt");
    for options in [&[][..], &["--root", OTHER_ROOT], &["--root", "2.25.7"]] {
        let mib = sbc_node(&["mib"]).args(options).output().expect("mib");
        assert!(mib.stdout.ends_with(b"\nEND\n"), "{}", String::from_utf8_lossy(&mib.stderr));
        std::fs::write(&file, mib.stdout).expect("the MIB");
        let mut smilint = Command::new("smilint");
        smilint.env("SMIPATH", &base).args(["-c", "/dev/null", "-l", "9", "-s"]).arg(&file);
        let output = smilint.output().expect("smilint");
        let remarks = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && remarks.is_empty(), "{options:?}: {remarks}");
    }
}
