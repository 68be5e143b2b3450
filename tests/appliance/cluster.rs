//! Three guests form a cluster from the example for cloud-init, and keep a call through faults and an upgrade.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;

use sbc_tests::machine::output;
use sbc_tests::root;

use crate::call::{Call, Leg};
use crate::guest::{E1000, Guest, Hardware, VIRTIO, poll};
use crate::lab::{Lab, example};
use crate::{BOOT, LONG, is_selected, passed};

pub(crate) const PARTS: [&str; 4] = ["power_cut", "link_loss", "reboots", "upgrade"];
/// Continues the example's `[cluster]`. Emulated machines are slow, and the phones are silent while they boot.
const SLOW: &str = r#"      heartbeat = "1s"
      election = "6s"
      lease = "12s"
      handover = "15s"
      commit-wait = "10s"
      [calls]
      media-timeout = "off"
      [overload]
      delay-low = "2s"
      delay-high = "20s"
"#;
/// Succeeds once the other nodes could carry this node's calls.
const CAN_STOP: &str = "sbcctl node drain --dry-run";

struct Cluster<'a> {
    lab: &'a Lab,
    guests: [Guest<'a>; 3],
}

impl<'a> Cluster<'a> {
    fn boot(lab: &'a Lab) -> Cluster<'a> {
        lab.net.address("lab", "vlan10", "10.1.0.201/24 10.1.0.202/24");
        let user_data = example("cloud-init/user-data")
            .replace("YOUR-SSH-KEY", &lab.public_key())
            .replace("YOUR-JOIN-KEY", &"0123456789abcdef".repeat(4))
            + SLOW;
        let guests = [1, 2, 3].map(|number| {
            let name = &format!("sbc{number}");
            let network = example("cloud-init/network-config");
            let network = network.replace(".11/24", &format!(".1{number}/24"));
            let hardware = Hardware {
                name,
                number,
                address: &format!("10.2.0.1{number}"),
                cards: &[VIRTIO, E1000],
                disk: &lab.artefact("amd64.qcow2"),
                seed: Some(&lab.seed(name, &user_data, &network)),
                has_uefi: false,
            };
            Guest::start(lab, &hardware)
        });
        guests.iter().for_each(Guest::wait_booted);
        Cluster { lab, guests }
    }

    /// Waits until every node sees all three up; returns the index of the one with the virtual IP.
    fn settled(&self) -> usize {
        let sees_all = |guest: &Guest| {
            let status = guest.ctl("cluster status");
            let nodes = status["nodes"].as_array().into_iter().flatten();
            status["quorum"] == true && nodes.filter(|node| node["state"] == "up").count() == 3
        };
        poll("a whole cluster", BOOT, || {
            self.guests.iter().all(sees_all).then(|| self.guests.iter().position(is_holder))?
        })
    }

    /// All nodes, beginning with the holder of the virtual IP.
    fn holder_first(&self) -> impl Iterator<Item = &Guest<'a>> {
        self.guests.iter().cycle().skip(self.settled()).take(3)
    }

    /// Places a call that the other nodes know too. Each call needs a `port` of its own.
    fn call(&self, port: u16) -> Call {
        let leg = |host, port| Leg {
            phone: SocketAddr::from(([10, 1, 0, host], port)),
            sbc: [10, 1, 0, 100].into(),
        };
        let holder = &self.guests[self.settled()];
        holder.wait_idle();
        let call = Call::answered(self.lab, [leg(201, port), leg(202, 5060)], "100", false);
        holder.wait_until(CAN_STOP);
        call
    }

    fn on_all(&self, line: &str) {
        std::thread::scope(|scope| {
            for guest in &self.guests {
                scope.spawn(move || guest.run(line));
            }
        });
    }
}

fn is_holder(guest: &Guest) -> bool {
    guest.run("ip -brief address show voice").contains("10.1.0.100/")
}

pub(crate) fn run(lab: &Lab) {
    // The former release may have to be compiled, which would starve running guests.
    if is_selected("upgrade") {
        package_former_release(lab);
    }
    let mut cluster = Cluster::boot(lab);
    cluster.settled();
    for identity in ["/etc/machine-id", "/etc/ssh/ssh_host_ed25519_key.pub"] {
        let read = format!("cut -c-80 {identity}");
        let values: BTreeSet<_> = cluster.guests.iter().map(|guest| guest.run(&read)).collect();
        assert_eq!(values.len(), 3, "each guest has its own {identity}: {values:?}");
    }
    for guest in &cluster.guests {
        guest.wait_until("chronyc -n sources | grep -F '^* 10.2.0.1 '");
    }
    let mut call = cluster.call(5060);
    passed("three guests form a cluster from cloud-init, and carry a call");

    if is_selected("power_cut") {
        power_cut(&mut cluster, &mut call);
    }
    if is_selected("link_loss") {
        link_loss(&cluster, &mut call);
    }
    if is_selected("reboots") {
        reboots(&cluster, &mut call);
    }
    call.hang_up();
    if is_selected("upgrade") {
        upgrade(&cluster);
    }
}

fn power_cut(cluster: &mut Cluster, call: &mut Call) {
    let holder = cluster.settled();
    cluster.guests[holder].cut_power();
    let others = [1, 2].map(|step| &cluster.guests[(holder + step) % 3]);
    poll("a takeover", LONG, || others.into_iter().position(is_holder));
    call.is_heard("after a power cut");

    cluster.guests[holder].restore_power();
    cluster.guests[holder].wait_booted();
    cluster.settled();
    call.is_heard("after the node's return");
    passed("the call survives a power cut of its node, and the node returns");
}

/// Each link fails in turn, so the call runs on both kinds of card.
fn link_loss(cluster: &Cluster, call: &mut Call) {
    let holder = &cluster.guests[cluster.settled()];
    let active = "/sys/class/net/bond0/bonding/active_slave";
    for _ in 0..2 {
        let card = holder.run(&format!("cat {active}"));
        holder.set_link(&card, false);
        holder.wait_until(&format!("grep -vx {card} {active}"));
        call.is_heard(&format!("without the link of {card}"));
        assert!(is_holder(holder), "the bond hides the loss from the cluster");
        holder.set_link(&card, true);
    }
    passed("the call survives the loss of each link of the bond");
}

fn reboots(cluster: &Cluster, call: &mut Call) {
    // An update of GRUB's packages replaces the boot loaders and the menu that the build wrote.
    cluster.guests[0].run("dpkg-reconfigure grub-cloud-amd64");
    for guest in cluster.holder_first() {
        guest.wait_until(CAN_STOP);
        guest.reboot();
        cluster.settled();
        call.is_heard("after a reboot");
    }
    passed("the call survives a reboot of each node");
}

fn package_former_release(lab: &Lab) {
    let commit = std::env::var("FORMER").expect("FORMER is not set: run make test-appliance");
    let mut build = Command::new(root().join("tests/systemd/former.sh"));
    let built =
        output(build.arg(commit).arg(lab.path("shared")).args(std::env::var_os("FORMER_BIN")));
    std::fs::rename(built, lab.path("shared/former.deb")).expect("rename");
}

/// A cluster cannot go back to an earlier format, so the former release begins with empty data.
fn upgrade(cluster: &Cluster) {
    let version = "dpkg-query --show --showformat '${Version}' sbc";
    cluster.on_all(
        "set -e; systemctl stop sbc; rm -r /var/lib/sbc/cluster
         for tag in release shared; do
             mount --mkdir -t 9p -o trans=virtio,ro,msize=512000 $tag /srv/$tag
         done
         dpkg --install /srv/shared/former.deb",
    );
    cluster.on_all("systemctl start --no-block sbc");
    cluster.settled();
    assert_ne!(cluster.guests[0].run(version), env!("CARGO_PKG_VERSION"));
    let mut call = cluster.call(5062);

    // The holder goes first, so that the call passes through a node of each release.
    for guest in cluster.holder_first() {
        guest.wait_until(CAN_STOP);
        // Debian's own sources cannot be reached.
        let said = guest.run(
            "set -e; exec 2>&1; rm /etc/apt/sources.list
             cp /srv/release/sbc.asc /etc/apt/keyrings
             echo 'deb [signed-by=/etc/apt/keyrings/sbc.asc] file:/srv/release/apt stable main' \
                 >/etc/apt/sources.list.d/sbc.list
             apt-get update; apt-get upgrade -y",
        );
        assert_eq!(guest.run(version), env!("CARGO_PKG_VERSION"), "{said}");
        let program = guest.run("readlink /proc/$(systemctl show sbc --value -p MainPID)/exe");
        assert_eq!(program, "/usr/bin/sbc-node", "the node runs the new program: {said}");
        cluster.settled();
        call.is_heard("after the upgrade of a node");
    }
    call.hang_up();
    passed("a call survives the upgrade of each node by apt");
}
