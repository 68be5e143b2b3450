//! The programs of other makers that few installations use, each through a cluster that loses a node.
//!
//! They are slow to install and to start, so `make test` runs only those of `one_node`.
//! `make test-interconnect` and `make test-all` run all.

mod amr;
mod charging;
mod ims;
mod media;
mod msrp;
mod one_node;
mod peer;
mod rabbitmq;
mod sctp;
mod sms;
mod turn;
mod xmpp;

use std::path::Path;

use media_types::AudioCodec::Pcma;
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::{LONG, Three};
use sbc_tests::wait_for;

use crate::codecs::lines::{CALLEE_HZ, CALLER_HZ, Call};
use crate::codecs::softphone::Softphone;

/// A caller at this port outside, and the callee inside, before their call.
fn phones(three: &Three, port: u16) -> Call {
    let phone = |ns, own: &str, sbc: &str, hz| {
        let [own, sbc] = [own, sbc].map(|it| it.parse().expect("an address"));
        Softphone::new(&three.net.ns(ns), own, sbc, Pcma, hz)
    };
    let caller = phone("out", &format!("10.1.0.10:{port}"), "10.1.0.100:5060", CALLER_HZ);
    let callee = phone("in", "10.2.0.10:5060", "10.2.0.100:5060", CALLEE_HZ);
    Call { caller, callee }
}

/// Whether the machine has a program and namespaces for it. If not, records the test as skipped.
fn can_run(program: &str) -> bool {
    if !Path::new(program).exists() {
        sbc_tests::skip(program, "not installed: `make test-interconnect` does it");
        return false;
    }
    sbc_tests::can_make_namespaces(program)
}

/// Adds keys to the trunk with this name.
fn with_keys(config: &str, trunk: &str, keys: &str) -> String {
    let name = format!("name = \"{trunk}\"\n");
    config.replacen(&name, &format!("{name}{keys}\n"), 1)
}

/// Kills the node that has the calls, once they are committed. Returns the node that carries `calls` on.
fn kill_holder(three: &mut Three, calls: u64) -> usize {
    let holder = three.holder();
    three.node(holder).wait_committed();
    three.kill(holder);
    let survivor = three.survivor(holder);
    three.wait_carried(&[survivor], calls);
    survivor
}

/// Waits until a line of the node's status has both texts.
fn wait_alarm(node: &Node, subject: &str, cause: &str) {
    wait_for(&format!("the alarm {cause:?} of {subject}"), LONG, || {
        let (_, status) = node.ctl_text("status");
        status.lines().any(|line| line.contains(subject) && line.contains(cause)).then_some(())
    });
}

/// Starts a script of `tests/peers` in the inside network, and waits until it listens.
fn python_peer(three: &Three, script: &str, args: &[&str]) -> Proc {
    python_peer_in(&three.net.ns("in"), three.dir.path(), script, args)
}

/// Like [`python_peer`], in any namespace, with its log in `dir`.
fn python_peer_in(ns: &str, dir: &Path, script: &str, args: &[&str]) -> Proc {
    let root = sbc_tests::root();
    let mut command = sbc_kit::command::in_namespace(ns, "/usr/bin/python3");
    command
        .env("PYTHONPATH", root.join("target/pypi"))
        .arg("-u")
        .arg(root.join("tests/peers").join(script));
    let peer = Proc::spawn(command.args(args), dir, script);
    peer.wait_output("ready", LONG);
    peer
}

/// The lines of JSON that such a script has written.
fn reports(peer: &Proc) -> Vec<serde_json::Value> {
    peer.output().lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}
