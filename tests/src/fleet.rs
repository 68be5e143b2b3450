//! A front and its cells in one network, between a caller and a callee.
//!
//! ```text
//! out    10.1.0.10 ─┬─ front: 10.1.0.100 floats, the nodes have 10.1.0.31 to .33
//! in     10.1.0.20 ─┼─ cell1: 10.1.0.101 floats, the nodes have 10.1.0.41 to .43
//! phones 10.1.0.11 ─┴─ …
//! ```

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use sbc_kit::command::run;
use serde_json::Value;
use tempfile::TempDir;

use crate::net::{Net, wait_listening};
use crate::node::Node;
use crate::sipp::Sipp;
use crate::three::LONG;
use crate::usage::{Usage, limit_raft_thread};
use crate::{binary, wait_for};

/// The number of the front among the clusters. The cells follow it.
pub const FRONT: usize = 0;
/// SIPp's arguments for a caller.
pub const CALLER: &str = "-i 10.1.0.10 -mi 10.1.0.10 -p 5060 -s 1234 10.1.0.100:5060";

/// The trunks and routes of calls between `out` and `in`. Both legs pass the front.
pub const TRUNKS: &str = r#"
[[trunk]]
name = "outside"
interface = "public"
sources = "10.1.0.10"

[[trunk]]
name = "inside"
interface = "public"
peers = "10.1.0.20"
through-front = true

[[route]]
source = "outside"
target = "inside"
"#;

/// The ways to run the clusters. The address of the front always floats.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// Each cell has one floating address.
    Floating,
    /// The same with `early-dialogs`.
    EarlyDialogs,
    /// As `sbc-node init` writes them: each node of a cell has its own address, and the clusters keep the
    /// configuration.
    Template,
}

pub struct Fleet {
    /// The nodes of each cluster that are running.
    pub clusters: Vec<Vec<Node>>,
    pub net: Net,
    pub dir: TempDir,
    /// The number of nodes of each cluster. One node is no cluster, and has the floating address as its own.
    sizes: Vec<usize>,
    shape: Shape,
    /// The cells that the configuration has.
    cells: usize,
    /// The shared sections besides `[fleet]`. Keys at their beginning belong to the last cell.
    shared: String,
}

fn name(cluster: usize, node: usize) -> String {
    format!("c{cluster}n{node}")
}

fn own_address(cluster: usize, node: usize) -> String {
    format!("10.1.0.{}", 31 + cluster * 10 + node)
}

impl Fleet {
    /// Starts the front and the first `cells` cells. `sizes` has room for those that are added later.
    pub fn start(shape: Shape, sizes: &[usize], cells: usize, shared: &str) -> Fleet {
        let mut members = vec![("out".to_owned(), "10.1.0.10/24".to_owned())];
        members.push(("phones".to_owned(), "10.1.0.11/24".to_owned()));
        members.push(("in".to_owned(), "10.1.0.20/24".to_owned()));
        for (cluster, &size) in sizes.iter().enumerate() {
            members.extend((0..size).map(|node| match size {
                1 => (name(cluster, node), format!("10.1.0.10{cluster}/24")),
                _ => (name(cluster, node), format!("{}/24", own_address(cluster, node))),
            }));
        }
        let members: Vec<(&str, &str)> =
            members.iter().map(|(a, b)| (a.as_str(), b.as_str())).collect();
        let net =
            Net::new(&members.iter().map(|(name, _)| *name).chain(["sw"]).collect::<Vec<_>>());
        net.bridge("sw", &members);
        let dir = tempfile::tempdir().expect("temporary directory");
        let (sizes, shared) = (sizes.to_vec(), shared.to_owned());
        let mut fleet = Fleet { clusters: Vec::new(), net, dir, sizes, shape, cells, shared };
        fleet.clusters = std::thread::scope(|scope| {
            let fleet = &fleet;
            let starting: Vec<_> =
                (0..=cells).map(|at| scope.spawn(move || fleet.start_cluster(at))).collect();
            starting.into_iter().map(|it| it.join().expect("a cluster")).collect()
        });
        fleet.wait_for_cells();
        fleet.list_nodes();
        fleet
    }

    fn start_cluster(&self, cluster: usize) -> Vec<Node> {
        let mut nodes: Vec<Node> = Vec::new();
        for node in 0..self.sizes[cluster] {
            let join = nodes.first().map_or(String::new(), |first| {
                let token = first.join_token();
                format!("join = {{ token = \"{token}\", seeds = \"{}\" }}", own_address(cluster, 0))
            });
            let (name, config) = (name(cluster, node), self.config(cluster, node, &join));
            nodes.push(Node::start(&self.net.ns(&name), self.dir.path(), &name, &config));
        }
        if nodes.len() > 1 {
            wait_for("all nodes to vote", LONG, || {
                let status = nodes[0].try_ctl("cluster status")?;
                let votes = |it: &&Value| it["state"] == "up" && it["role"] != "learner";
                (status["nodes"].as_array()?.iter().filter(votes).count() == nodes.len())
                    .then_some(())
            });
        }
        nodes
    }

    /// Whether the nodes of a cluster take SIP at their own addresses.
    fn has_own_addresses(&self, cluster: usize) -> bool {
        self.shape == Shape::Template && cluster != FRONT && self.sizes[cluster] > 1
    }

    fn address(&self, cluster: usize, node: usize) -> String {
        match self.has_own_addresses(cluster) {
            true => own_address(cluster, node),
            false => format!("10.1.0.10{cluster}"),
        }
    }

    fn config(&self, cluster: usize, node: usize, join: &str) -> String {
        let address = self.address(cluster, node);
        let kept_in =
            if self.shape == Shape::Template { "configuration = \"cluster\"" } else { "" };
        let (role, public, link) = match cluster {
            FRONT => (String::new(), "mode = \"proxy\"", "mode = \"proxy\""),
            _ => (format!("cell = \"cell{cluster}\""), "media.ports = \"20000-59999\"", ""),
        };
        let mut text = format!(
            r#"
[node]
name = "{name}"
shards = 2
drain-time = "2s"
{kept_in}
{role}

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[[interface]]
name = "public"
listen = ["udp://{address}:5060", "tcp://{address}:5060"]
{public}

[[interface]]
name = "fleet"
listen = "udp://{address}:5090"
{link}
"#,
            name = name(cluster, node)
        );
        if self.sizes[cluster] > 1 || self.shape == Shape::Template {
            text += "[cluster]\ndata = \"@DIR@/raft\"\n";
        }
        if self.sizes[cluster] > 1 {
            text += &format!("listen = \"{}:7000\"\n{join}\n", own_address(cluster, node));
            let early = self.shape == Shape::EarlyDialogs && cluster != FRONT;
            text += &match self.has_own_addresses(cluster) {
                true => "failover = \"reinvite\"\n".to_owned(),
                false => format!(
                    "failover = \"address\"\nearly-dialogs = {early}\n\
                     [[cluster.address]]\naddress = \"{address}\"\ndevice = \"to-sw\"\n"
                ),
            };
        }
        text + &self.document()
    }

    /// The sections that all clusters share.
    fn document(&self) -> String {
        let mut text = "[fleet]\nkey = \"a key for tests only\"\naddress = \"10.1.0.100\"\nfront = \"10.1.0.100\"\n".to_owned();
        for cell in 1..=self.cells {
            let mut peers: Vec<String> =
                (0..self.sizes[cell]).map(|node| self.address(cell, node)).collect();
            peers.dedup();
            text += &format!("[[fleet.cell]]\nname = \"cell{cell}\"\npeers = {peers:?}\n");
        }
        text + &self.shared
    }

    /// Waits until all clusters have their addresses, and the front takes those of its cells for up.
    fn wait_for_cells(&self) {
        for cell in 1..=self.cells {
            self.holder(cell);
        }
        wait_for("the front to see its cells", LONG, || {
            let states: Vec<Value> = (1..=self.cells).flat_map(|cell| self.probed(cell)).collect();
            states.iter().all(|state| state == "up").then_some(())
        });
    }

    /// The state of each address of a cell, as the front has it.
    pub fn probed(&self, cell: usize) -> Vec<Value> {
        let listed = self.holder(FRONT).ctl("trunks list");
        let mut trunks = listed["trunks"].as_array().expect("a list").iter();
        let trunk = trunks.find(|it| it["name"] == format!("cell:cell{cell}")).expect("the cell");
        trunk["peers"].as_array().expect("a list").iter().map(|it| it["state"].clone()).collect()
    }

    /// Starts the next cell, and applies a document with it to the fleet. That needs [`Shape::Template`].
    pub fn add_cell(&mut self) {
        self.cells += 1;
        self.clusters.push(self.start_cluster(self.cells));
        self.list_nodes();
        std::fs::write(self.dir.path().join("shared.toml"), self.document()).expect("a document");
        // Until the front has changed, it refuses the probes that the new nodes send to trunks.
        run(&mut self.sbcctl("config apply shared.toml --watch 4s"));
        self.wait_for_cells();
    }

    /// Writes the fleet's file, with the nodes that are in [`Fleet::clusters`] now.
    pub fn list_nodes(&self) {
        let mut text = String::new();
        for (cluster, nodes) in self.clusters.iter().enumerate() {
            let sockets: Vec<_> = nodes.iter().map(Node::socket).collect();
            text += &match cluster {
                FRONT => format!("[[front]]\nname = \"front\"\nnodes = {sockets:?}\n"),
                _ => format!("[[cell]]\nname = \"cell{cluster}\"\nnodes = {sockets:?}\n"),
            };
        }
        std::fs::write(self.dir.path().join("fleet.toml"), text).expect("the fleet's file");
    }

    /// `sbcctl --fleet` with these words.
    pub fn sbcctl(&self, words: &str) -> Command {
        let mut command = Command::new(binary("sbcctl"));
        command
            .current_dir(self.dir.path())
            .args(["--fleet", "fleet.toml"])
            .args(words.split_whitespace());
        command
    }

    /// The place of the running node that has a cluster's floating address, or else of the first one.
    fn holder_at(&self, cluster: usize) -> usize {
        let nodes = &self.clusters[cluster];
        if self.sizes[cluster] == 1 || self.has_own_addresses(cluster) {
            return 0;
        }
        wait_for("a holder of the floating address", LONG, || {
            nodes.iter().position(|node| {
                node.try_ctl("cluster status")
                    .is_some_and(|it| it["addresses"][0]["holder"] == it["id"])
            })
        })
    }

    pub fn holder(&self, cluster: usize) -> &Node {
        &self.clusters[cluster][self.holder_at(cluster)]
    }

    /// Kills the node that has a cluster's floating address. It is returned for its CDRs.
    pub fn kill_holder(&mut self, cluster: usize) -> Node {
        let at = self.holder_at(cluster);
        let mut node = self.clusters[cluster].remove(at);
        node.proc.signal(Signal::SIGKILL);
        node.proc.wait(LONG);
        node
    }

    pub fn calls(&self, cluster: usize) -> u64 {
        let of = |node: &Node| node.try_ctl("status")?["calls"].as_u64();
        self.clusters[cluster].iter().filter_map(of).sum()
    }

    /// The sum of a metric over the running nodes of all cells.
    pub fn of_cells(&self, metric: &str) -> u64 {
        self.clusters[1..].iter().flatten().map(|node| node.metric(metric, "")).sum()
    }

    pub fn callee(&self, scenario: &str, args: &str) -> Sipp {
        let (ns, args) = (self.net.ns("in"), format!("-i 10.1.0.20 -mi 10.1.0.20 -p 5060 {args}"));
        let sipp = Sipp::start(&ns, self.dir.path(), "callee", scenario, &args);
        wait_listening(&ns, 5060);
        sipp
    }

    /// Offers `rate` calls a second for this time, each held for a second.
    pub fn load(&self, rate: u64, time: Duration) -> Sipp {
        let count = rate * time.as_secs();
        let args = format!(
            "-r {rate} -m {count} -l 50000 -d 1000 -recv_timeout 10s -default_behaviors all,-bye {CALLER}"
        );
        Sipp::start(&self.net.ns("out"), self.dir.path(), "load", "uac-load.xml", &args)
    }
}

/// The figures of cells that get more calls than they can commit.
#[derive(Clone, Copy, Debug)]
pub struct Saturation {
    pub protected_per_s: f64,
    /// The processor time of the front, as a share of that of all cells.
    pub front_share: f64,
    /// The bytes of replicated state for an answered call.
    pub bytes_per_call: f64,
}

impl Saturation {
    /// Offers `rate` calls a second for each cell. With `raft_percent`, the log of each gets that share of a core.
    pub fn measure(
        cells: usize,
        rate: u64,
        time: Duration,
        raft_percent: Option<u64>,
    ) -> Saturation {
        // The front writes nothing to a log, so one node stands for it. All nodes share the cores, so the use of
        // those says nothing.
        let sizes: Vec<usize> = [1].into_iter().chain(vec![3; cells]).collect();
        let shared = format!("{TRUNKS}\n[overload]\ncpu-low = 0.999\ncpu-high = 1.0\n");
        let fleet = Fleet::start(Shape::Floating, &sizes, cells, &shared);
        for cell in 1..=cells {
            let holder = fleet.holder(cell);
            wait_for("the holder to lead", LONG, || {
                let status = holder.try_ctl("cluster status")?;
                let leader = fleet.clusters[cell]
                    .iter()
                    .find(|it| it.ctl("cluster status")["id"] == status["leader"])?;
                if status["leader"] != status["id"] {
                    leader.try_ctl(&format!("cluster transfer-leader {}", status["id"]));
                }
                (status["leader"] == status["id"]).then_some(())
            });
            if let Some(percent) = raft_percent {
                limit_raft_thread(holder, percent);
            }
        }
        let _callee = fleet.callee("uas-ring-answer.xml", "-d 0");
        let used = |clusters: &[Vec<Node>]| {
            clusters.iter().flatten().map(|it| Usage::of(it).all()).sum::<f64>()
        };
        let (front, all_cells) = fleet.clusters.split_at(1);
        let before = [used(front), used(all_cells)];
        // SIPp counts a refused call as failed.
        fleet.load(rate * cells as u64, time).end(time + LONG);
        let front_share = (used(front) - before[0]) / (used(all_cells) - before[1]);
        let count = |metric| all_cells.iter().flatten().map(|it| it.sum(metric)).sum::<f64>();
        let answered = count("sbc_calls_answered_total");
        Saturation {
            protected_per_s: (answered - count("sbc_calls_unprotected_total")) / time.as_secs_f64(),
            front_share,
            bytes_per_call: count("sbc_cluster_record_bytes_total") / answered,
        }
    }
}
