//! A node on core 0, behind its firewall, between the networks of the callers and the callees.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use sbc_kit::command::{in_namespace, run, with_input};
use sbc_tests::net::{Net, nft};
use sbc_tests::node::{Node, sbc_node, write_config};
use sbc_tests::usage::run_on;
use tempfile::TempDir;

use crate::Row;

pub(crate) struct Rig {
    node: Node,
    pub(crate) net: Net,
    dir: TempDir,
    is_recorded: bool,
}

impl Rig {
    /// The node's address for the callers.
    pub(crate) const ADDRESS: SocketAddr =
        SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 1, 0, 1)), 5060);

    /// Leaves the calling thread on core 1.
    pub(crate) fn new(row: &Row) -> Rig {
        let net = Net::new(&["out", "sbc", "in"]);
        net.link("out", "10.1.0.10/24", "sbc", "10.1.0.1/24");
        net.link("in", "10.2.0.10/24", "sbc", "10.2.0.1/24");
        for (name, peer, core) in
            [("sbc", "out", 0), ("sbc", "in", 0), ("out", "sbc", 1), ("in", "sbc", 1)]
        {
            let file = format!("/sys/class/net/to-{peer}/queues/rx-0/rps_cpus");
            let mask = format!("{}", 1 << core);
            let (code, said) = with_input(in_namespace(&net.ns(name), "tee").arg(file), &mask);
            assert_eq!(code, 0, "the kernel needs RPS: {said}");
        }
        let dir = tempfile::tempdir().expect("temporary directory");
        let config = config(row);
        nft(&net.ns("sbc"), &run(sbc_node(&["firewall"]).arg(write_config(dir.path(), &config))));
        run_on(&[0]);
        let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", &config);
        run_on(&[1]);
        Rig { node, net, dir, is_recorded: row.is_recorded }
    }

    /// Checks that the measured time includes each call's CDR and recording.
    pub(crate) fn assert_recorded(&self, calls: usize) {
        let cdrs = self.node.cdrs();
        let recorded = cdrs.iter().filter(|cdr| cdr["recordings"][0]["file"].is_string()).count();
        assert_eq!(cdrs.len(), calls, "in {:?}", self.dir);
        assert_eq!(recorded, if self.is_recorded { calls } else { 0 });
    }
}

fn config(row: &Row) -> String {
    let record = if row.is_recorded { "record = \"always\"" } else { "" };
    format!(
        r#"
[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[history]

[recording]
directory = "@DIR@/recordings"

[guard]
trusted = ["10.0.0.0/8"]

# All calls begin at once, which overload control would refuse.
[overload]
cpu-low = 0.999
cpu-high = 1.0
delay-low = "50s"
delay-high = "60s"

[[interface]]
name = "access"
listen = "udp://10.1.0.1:5060"
media = {{ ports = "20000-29999" }}

[[interface]]
name = "core"
listen = "udp://10.2.0.1:5060"
media = {{ ports = "30000-39999" }}

[[trunk]]
name = "callers"
interface = "access"
peers = "10.1.0.10"
{record}

[[trunk]]
name = "callees"
interface = "core"
peers = "10.2.0.10"
media-security = "plain"
codecs = {{ transcode = ["PCMA"] }}

[[route]]
source = "callers"
target = "callees"
"#
    )
}
