//! Real phones with real audio: each must receive what the other plays.

use std::time::Duration;

use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::bed::{Bed, Plan, V4, V6};
use sbc_tests::{can_make_namespaces, wait_for};

/// A recording with more than three seconds, at 8,000 samples of 16 bits a second.
const ENOUGH_BYTES: u64 = 50_000;

fn talk(plan: Plan, transport: &'static str) {
    let bed = Bed::over(plan, transport, "");
    let plan = &bed.plan;
    let inside = format!("{}:5060", plan.host(plan.inside));
    let outside = format!("{}:5060", plan.host(plan.out));
    let dial = format!("sip:1234@{};transport={transport}", plan.host(plan.advertised));
    let phone = |user, listen, tone_hz, dial| Phone {
        user,
        listen,
        transport,
        tone_hz,
        params: "",
        dial,
        quit_after_s: 120,
    };
    let mut bob =
        Baresip::start(&bed.net.ns("in"), bed.dir.path(), &phone("1234", &inside, 1000, None));
    bed.wait_listening("in", 5060);
    let mut alice = Baresip::start(
        &bed.net.ns("out"),
        bed.dir.path(),
        &phone("alice", &outside, 440, Some(&dial)),
    );
    if bed.node().has_kernel_relay() {
        wait_for("the audio to be in the kernel", Duration::from_secs(10), || {
            let streams = bed.node().ctl("media list").to_string();
            (streams.matches("\"way\":\"kernel\"").count() == 2).then_some(())
        });
    }
    wait_for("three seconds of audio at both phones", Duration::from_secs(30), || {
        let length = |phone: &Baresip| Some(phone.recording()?.metadata().ok()?.len());
        (length(&alice)?.min(length(&bob)?) > ENOUGH_BYTES).then_some(())
    });
    alice.quit();
    let cdrs = bed.node().wait_cdrs(1);
    assert_eq!(cdrs[0]["status"], 200, "{}", cdrs[0]);
    bob.quit();
    alice.assert_heard(1000.0, 3.0);
    bob.assert_heard(440.0, 3.0);
    bed.finish();
}

#[test]
fn two_phones_hear_each_other_over_udp_ipv4() {
    if can_make_namespaces("phones udp4") {
        talk(V4, "udp");
    }
}

#[test]
fn two_phones_hear_each_other_over_tcp_ipv4() {
    if can_make_namespaces("phones tcp4") {
        talk(V4, "tcp");
    }
}

#[test]
fn two_phones_hear_each_other_over_tcp_ipv6() {
    if can_make_namespaces("phones tcp6") {
        talk(V6, "tcp");
    }
}

#[test]
fn two_phones_hear_each_other_over_udp_ipv6() {
    if can_make_namespaces("phones udp6") {
        talk(V6, "udp");
    }
}
