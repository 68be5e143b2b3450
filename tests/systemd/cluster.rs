//! Three machines with a floating address: one call lasts through the upgrade from the last release,
//! the death of its node, and upgrades that must not restart a node.

use sbc_tests::machine::{LONG, Machine, Packages, output};
use sbc_tests::net::Net;
use sbc_tests::wait_for;

use crate::call::{CONFIG, Call, PHONES};
use crate::{runs_installed_program, upgrade};

const NODES: [(&str, &str); 3] =
    [("n1", "10.70.0.11/24"), ("n2", "10.70.0.12/24"), ("n3", "10.70.0.13/24")];
const CLUSTER: &str = r#"
[cluster]
data = "/var/lib/sbc/cluster"
listen = "${NODE_IP}:7000"
failover = "address"
[[cluster.address]]
address = "10.70.0.100"
device = "to-hub"
[cluster.join]
key-file = "join.key"
begin = 3
seeds = ["10.70.0.11", "10.70.0.12", "10.70.0.13"]
"#;

struct Cluster {
    machines: [Machine; 3],
    net: Net,
}

impl Cluster {
    fn of_former_release(packages: &Packages) -> Cluster {
        let net = Net::new(&["hub", "n1", "n2", "n3", PHONES.0]);
        net.bridge("hub", &[&NODES[..], &[PHONES]].concat());
        let machines = NODES.map(|(name, address)| {
            let machine = Machine::boot(packages, name, Some(&net.ns(name)));
            machine.install("former");
            machine.write("etc/sbc/sbc.toml", &format!("{CONFIG}{CLUSTER}"));
            machine.write("etc/sbc/join.key", &"0123456789abcdef".repeat(4));
            machine.write("etc/default/sbc", &format!("NODE_IP={}\n", address.replace("/24", "")));
            machine.run("chmod 644 /etc/sbc/join.key");
            machine
        });
        for machine in &machines {
            machine.run("systemctl start --no-block sbc");
        }
        Cluster { machines, net }
    }

    /// Waits until every node sees all three up; returns the index of the one with the address.
    fn settled(&self) -> usize {
        let sees_all = |machine: &Machine| {
            let status = machine.try_run("sbcctl --output json cluster status").stdout;
            let status: serde_json::Value = serde_json::from_slice(&status).unwrap_or_default();
            let nodes = status["nodes"].as_array().into_iter().flatten();
            status["quorum"] == true && nodes.filter(|node| node["state"] == "up").count() == 3
        };
        let has_address = |(name, _): &(&str, &str)| {
            let mut ip = std::process::Command::new("ip");
            output(ip.args(["-n", &self.net.ns(name), "addr"])).contains("10.70.0.100/")
        };
        wait_for("a whole cluster", LONG, || {
            self.machines.iter().all(sees_all).then(|| NODES.iter().position(has_address))?
        })
    }
}

pub(crate) fn upgrade_kill_and_bad_upgrade(packages: &Packages) {
    let cluster = Cluster::of_former_release(packages);
    let first = cluster.settled();
    let mut call = Call::answered(&cluster.net);

    // The holder goes first, so that the call passes through a node of each release.
    for machine in cluster.machines.iter().cycle().skip(first).take(3) {
        let said = upgrade(machine, "sbc");
        assert!(runs_installed_program(machine), "{said}");
        cluster.settled();
        call.is_heard("after the upgrade of a node");
    }

    let holder = &cluster.machines[cluster.settled()];
    let pid = holder.show("MainPID");
    holder.run("systemctl kill -s KILL sbc");
    holder.restarted(&pid);
    let at = cluster.settled();
    call.is_heard("after a kill");

    let [holder, second, third] = [0, 1, 2].map(|step| &cluster.machines[(at + step) % 3]);
    let pid = holder.show("MainPID");
    holder.write("etc/sbc/sbc.toml", &format!("[node]\nnonsense = 1\n{CONFIG}{CLUSTER}"));
    let said = upgrade(holder, "newer");
    assert!(said.contains("sbc.toml:2: unknown setting"), "{said}");
    assert_eq!(holder.show("MainPID"), pid, "{said}");

    third.run("systemctl stop sbc");
    wait_for("a node to be down", LONG, || {
        second.run("sbcctl cluster members").contains("down").then_some(())
    });
    let said = upgrade(second, "newer");
    assert!(said.contains("no majority") && !runs_installed_program(second), "{said}");
    call.is_heard("after upgrades that were held back");
    call.hang_up();
}
