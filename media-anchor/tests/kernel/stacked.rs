//! Calls on VLANs, and on VLANs of an active-backup bond. They run on Debian's kernels, which have
//! these devices, and belong to `make test-all`.
//!
//! ```text
//! A ── VLAN 11 ─┐        ┌─ p1 ── s1 ─┐
//!               ├ switch ┤            ├ SBC: sa is VLAN 11, and sb is VLAN 12
//! B ── VLAN 12 ─┘        └─ p2 ── s2 ─┘
//! ```

use media_anchor::kernel::KernelMode;
use sbc_kit::guest::{Kernel, LINUX_5_10, LINUX_6_1, LINUX_6_12};

use crate::bypass::bed::{Bed, V4};
use crate::call::{Call, opened, waits};
use crate::netns::{Net, Ns};

/// Replaces the direct links by those in the picture. `trunk` is `s1` or `bond0`.
fn rewire(net: &Net, switch: &Ns, trunk: &str) {
    net.sbc.ip("link del sa\nlink del sb\n");
    switch.ip("link add br0 type bridge\nlink set br0 up\n");
    let plug = |ns: &Ns, device: &str, port: &str| {
        ns.ip(&format!("link add {device} type veth peer name {port} netns {}", switch.path()));
        switch.ip(&format!("link set {port} master br0 up"));
    };
    plug(&net.sbc, "s1", "p1");
    if trunk == "bond0" {
        plug(&net.sbc, "s2", "p2");
        net.sbc.ip("link add bond0 type bond mode active-backup miimon 100\n\
             link set s1 master bond0\nlink set s2 master bond0\n");
    }
    net.sbc.ip(&format!("link set {trunk} up"));
    for (n, device, peer) in [(1, "sa", &net.a), (2, "sb", &net.b)] {
        let vlan = |ns: &Ns, lower: &str, name: &str, host: u8| {
            ns.ip(&format!(
                "link set {lower} up\nlink add link {lower} name {name} type vlan id 1{n}\n\
                 addr add 10.{n}.0.{host}/24 dev {name}\nlink set {name} up\n"
            ));
        };
        plug(peer, "eth0", &format!("e{n}"));
        vlan(peer, "eth0", "tagged", 2);
        vlan(&net.sbc, trunk, device, 1);
    }
    until_connected(net);
}

/// Waits until the SBC reaches both peers through the stack.
fn until_connected(net: &Net) {
    for (peer, address) in [(&net.a, "10.1.0.2:7"), (&net.b, "10.2.0.2:7")] {
        let (ours, theirs) = (net.sbc.udp("0.0.0.0:0"), peer.udp(address));
        sbc_kit::until("the links", sbc_kit::PATIENCE, || {
            ours.send_to(b"ping", address).is_ok() && waits(&theirs)
        });
    }
}

/// Takes the carrier of the bond's active link away.
fn fail_over(net: &Net, switch: &Ns) {
    let active = || net.sbc.cmd("ip", &["-d", "link", "show", "bond0"]);
    let (port, next) =
        if active().contains("active_slave s1") { ("p1", "s2") } else { ("p2", "s1") };
    switch.ip(&format!("link set {port} down"));
    sbc_kit::until("the other link", sbc_kit::PATIENCE, || {
        active().contains(&format!("active_slave {next}"))
    });
    until_connected(net);
}

fn relays_in_the_kernel(backend: KernelMode, trunk: &str) {
    let (net, switch) = (Net::new(), Ns::new().expect("a namespace"));
    rewire(&net, &switch, trunk);
    net.sbc.run(|| {
        let (mut offload, _) = opened(backend, "stacked devices").expect("works in the guest");
        let call = Call::v4(&net, 1);
        call.install(offload.as_mut());
        for has_failed_over in [false, true] {
            if has_failed_over && trunk == "bond0" {
                fail_over(&net, &switch);
            }
            let mut outcomes = Vec::new();
            offload.poll(&mut outcomes);
            assert_eq!(outcomes, [], "{backend:?} on {trunk}");
            assert_eq!(call.a_to_b(b"there").0, b"there");
            assert_eq!(call.b_to_a(b"back").0, b"back");
            assert!(
                !waits(&call.sa) && !waits(&call.sb),
                "{backend:?} on {trunk}: userspace saw none"
            );
        }
    });
}

fn bypasses_the_stack(trunk: &str) {
    let switch = Ns::new().expect("a namespace");
    let bed = Bed::with("stacked devices", V4, |net| rewire(net, &switch, trunk));
    let mut bed = bed.expect("works in the guest");
    bed.until_bypassed();
    if trunk == "bond0" {
        fail_over(&bed.net, &switch);
        bed.until_bypassed();
    }
}

fn run_on(kernel: Kernel, test: &str) {
    if !kernel.enter(&format!("stacked::{test}")) {
        return;
    }
    for trunk in ["s1", "bond0"] {
        relays_in_the_kernel(KernelMode::Ebpf, trunk);
        relays_in_the_kernel(KernelMode::Nftables, trunk);
        bypasses_the_stack(trunk);
    }
}

#[test]
fn vlans_and_a_bond_carry_calls_on_linux_5_10() {
    run_on(LINUX_5_10, "vlans_and_a_bond_carry_calls_on_linux_5_10");
}

#[test]
fn vlans_and_a_bond_carry_calls_on_linux_6_1() {
    run_on(LINUX_6_1, "vlans_and_a_bond_carry_calls_on_linux_6_1");
}

#[test]
fn vlans_and_a_bond_carry_calls_on_linux_6_12() {
    run_on(LINUX_6_12, "vlans_and_a_bond_carry_calls_on_linux_6_12");
}
