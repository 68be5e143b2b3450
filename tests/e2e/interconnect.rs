//! The programs of other makers that few installations use, each through a cluster that loses a node.
//!
//! They are slow to install and to start, so only `make test-interconnect` runs these tests.

mod amr;
mod rabbitmq;
mod turn;

use std::path::Path;

use media_types::AudioCodec::Pcma;
use sbc_tests::three::Three;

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
