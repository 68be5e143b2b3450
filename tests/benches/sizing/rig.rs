//! A node on core 0, behind its firewall, between the networks of the callers and the callees.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use sbc_kit::command::run;
use sbc_tests::net::{Net, ip, nft, socket_in};
use sbc_tests::node::{Node, sbc_node, write_config};
use sbc_tests::usage::{Usage, run_on};
use tempfile::TempDir;

use crate::Row;

/// For the callers and the callees: a socket, and an address whose packets the node's kernel drops at once.
pub(crate) type Sinks = [(UdpSocket, SocketAddr); 2];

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
        let dir = tempfile::tempdir().expect("temporary directory");
        let config = config(row);
        nft(&net.ns("sbc"), &run(sbc_node(&["firewall"]).arg(write_config(dir.path(), &config))));
        run_on(&[0]);
        let node = Node::start(&net.ns("sbc"), dir.path(), "sbc", &config);
        run_on(&[1]);
        Rig { node, net, dir, is_recorded: row.is_recorded }
    }

    pub(crate) fn sinks(&self) -> Sinks {
        [("out", 1), ("in", 2)].map(|(name, subnet)| {
            let ns = self.net.ns(name);
            // The frames cross the link, and the node's kernel drops them because their MAC address is not its own.
            ip(&format!("-n {ns} neigh add 10.{subnet}.0.99 lladdr 02:00:00:00:00:99 dev to-sbc"));
            let socket = socket_in(&ns, &format!("10.{subnet}.0.10:0"));
            (socket, SocketAddr::from(([10, subnet, 0, 99], 9)))
        })
    }

    /// The CPU seconds of the node's process so far.
    pub(crate) fn cpu(&self) -> f64 {
        Usage::of(&self.node).all() / 1e6
    }

    /// The packets that the node has relayed in userspace so far, and the packets that have reached it by the bypass.
    pub(crate) fn packets_in_userspace(&self) -> [f64; 2] {
        ["sbc_media_relayed_datagrams_total", "sbc_media_bypass_received_datagrams_total"]
            .map(|name| self.node.sum(name))
    }

    /// Checks that the measured time includes each call's CDR and recording.
    pub(crate) fn assert_recorded(&self, calls: usize) {
        let cdrs = self.node.wait_cdrs(calls);
        let recorded = cdrs.iter().filter(|cdr| cdr["recordings"][0]["file"].is_string()).count();
        assert_eq!(cdrs.len(), calls, "in {:?}", self.dir);
        assert_eq!(recorded, if self.is_recorded { calls } else { 0 });
    }
}

fn config(row: &Row) -> String {
    let record = if row.is_recorded { "record = \"always\"" } else { "" };
    let media = if row.uses_kernel { "" } else { "kernel = \"off\"\nsockets = \"each\"" };
    format!(
        r#"
[media]
{media}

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

# The media ports are below the kernel's ephemeral port range, because ports in that range cannot use the bypass.
[[interface]]
name = "access"
listen = "udp://10.1.0.1:5060"
media = {{ ports = "20000-29999" }}

[[interface]]
name = "core"
listen = "udp://10.2.0.1:5060"
media = {{ ports = "10000-19999" }}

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
