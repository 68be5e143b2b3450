//! Call features beyond set-up and end: hold, late offer, 100rel, cancel, failover,
//! hang-up by the callee, drain.

use std::collections::HashSet;
use std::time::Duration;

use nix::sys::signal::Signal;
use sbc_kit::command::{in_namespace, stdout};
use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::bed::{Bed, V4};
use sbc_tests::capture::{Capture, Pcap};
use sbc_tests::{can_make_namespaces, wait_for};

const LONG: Duration = Duration::from_secs(30);

/// Makes one call with a pair of scenarios; returns its CDR.
fn pair(test: &str, caller: &str, callee: &str, args: &str) -> Option<serde_json::Value> {
    if !can_make_namespaces(test) {
        return None;
    }
    let bed = Bed::new(V4, "");
    let callee = bed.callee(callee, "-m 1 -d 300");
    let caller = bed.caller(caller, &format!("-m 1 -d 300 {args}"));
    caller.expect_success(LONG);
    callee.expect_success(LONG);
    let cdr = bed.node().wait_cdrs(1).remove(0);
    bed.finish();
    Some(cdr)
}

#[test]
fn hold_and_resume_by_reinvite() {
    if let Some(cdr) = pair("hold", "uac-hold.xml", "uas-hold.xml", "") {
        assert_eq!(cdr["status"], 200);
    }
}

#[test]
fn late_offer() {
    if let Some(cdr) = pair("late_offer", "uac-late-offer.xml", "uas-late-offer.xml", "") {
        assert_eq!(cdr["status"], 200);
    }
}

#[test]
fn reliable_provisional_responses_end_to_end() {
    if let Some(cdr) = pair("100rel", "uac-100rel.xml", "uas-100rel.xml", "") {
        assert_eq!(cdr["status"], 200);
    }
}

#[test]
fn reliable_provisional_terminated_towards_a_caller_that_lacks_it() {
    if let Some(cdr) = pair("100rel terminated", "uac-call.xml", "uas-100rel.xml", "") {
        assert_eq!(cdr["status"], 200);
    }
}

#[test]
fn the_caller_gives_up() {
    if let Some(cdr) = pair("cancel", "uac-cancel.xml", "uas-ring.xml", "") {
        assert_eq!(cdr["status"], 487);
        assert_eq!(cdr["ended_by"], "caller");
    }
}

#[test]
fn the_callee_hangs_up_and_its_reason_passes() {
    if let Some(cdr) = pair("hangup", "uac-wait-bye.xml", "uas-hangup.xml", "") {
        assert_eq!(cdr["ended_by"], "callee");
        assert_eq!(cdr["end_reason"], "Q.850;cause=16;text=\"normal\"");
    }
}

#[test]
fn a_refusal_reaches_the_caller() {
    if !can_make_namespaces("refusal") {
        return;
    }
    let bed = Bed::new(V4, "");
    let callee = bed.callee_with("uas-reject.xml", "486", "-m 1");
    let caller = bed.caller_with("uac-expect-failure.xml", "486", "-m 1");
    caller.expect_success(LONG);
    callee.expect_success(LONG);
    let cdr = bed.node().wait_cdrs(1).remove(0);
    assert_eq!(cdr["status"], 486);
    bed.finish();
}

#[test]
fn a_503_moves_the_call_to_the_next_trunk_unseen() {
    if !can_make_namespaces("failover") {
        return;
    }
    let bed = Bed::new(V4, "");
    let first = bed.callee_with("uas-reject.xml", "503", "-m 1");
    let second = bed.callee_at(bed.plan.inside2, "callee2", "uas-answer.xml", "-m 1");
    // Both callees have the same port.
    wait_for("the second callee to listen", LONG, || {
        let sockets = stdout(in_namespace(&bed.net.ns("in"), "ss").arg("-Hlnu"));
        sockets.contains(&format!("{}:5060", bed.plan.inside2)).then_some(())
    });
    let caller = bed.caller("uac-call.xml", "-m 1 -d 300");
    caller.expect_success(LONG);
    first.expect_success(LONG);
    second.expect_success(LONG);
    let cdr = bed.node().wait_cdrs(1).remove(0);
    assert_eq!(cdr["status"], 200);
    let attempts = cdr["attempts"].as_array().expect("attempts");
    assert_eq!(attempts.len(), 2, "{cdr}");
    assert_eq!(attempts[0]["status"], 503);
    bed.finish();
}

#[test]
fn nobody_listening_moves_the_call_to_the_next_trunk() {
    if !can_make_namespaces("failover icmp") {
        return;
    }
    let bed = Bed::new(V4, "");
    let second = bed.callee_at(bed.plan.inside2, "callee2", "uas-answer.xml", "-m 1");
    let caller = bed.caller("uac-call.xml", "-m 1 -d 300");
    caller.expect_success(LONG);
    second.expect_success(LONG);
    assert_eq!(bed.node().wait_cdrs(1)[0]["status"], 200);
    bed.finish();
}

#[test]
fn an_unknown_number_gets_404_and_its_cdr() {
    if !can_make_namespaces("404") {
        return;
    }
    let bed = Bed::new(V4, "");
    let caller = bed.caller_with("uac-expect-failure.xml", "404", "-m 1 -s 9999");
    caller.expect_success(LONG);
    assert_eq!(bed.node().wait_cdrs(1)[0]["status"], 404);
    bed.finish();
}

/// After SIGTERM, calls continue until the drain time is over; then both sides get a BYE.
#[test]
fn sigterm_drains_and_then_hangs_up_both_sides() {
    if !can_make_namespaces("drain") {
        return;
    }
    let mut bed = Bed::new(V4, "");
    let callee = bed.callee("uas-answer.xml", "-m 1");
    let caller = bed.caller("uac-wait-bye.xml", "-m 1");
    sbc_tests::wait_for("the call to be up", LONG, || {
        (bed.node().ctl("calls list")["calls"][0]["state"] == "up").then_some(())
    });
    let mut node = bed.node.take().expect("node");
    node.proc.signal(Signal::SIGTERM);
    caller.expect_success(LONG);
    callee.expect_success(LONG);
    let status = node.proc.wait(LONG);
    assert!(status.success(), "{status}");
    assert_eq!(node.cdrs().len(), 1);
    assert_eq!(node.cdrs()[0]["cause"], "shutdown");
}

/// A call is ended when its media stops in both directions.
#[test]
fn media_timeout_ends_the_call() {
    if !can_make_namespaces("media timeout") {
        return;
    }
    let bed = Bed::new(V4, "\n[calls]\nmedia-timeout = \"2s\"\n");
    let callee = bed.callee("uas-answer.xml", "-m 1");
    let caller = bed.caller("uac-wait-bye.xml", "-m 1");
    caller.expect_success(LONG);
    callee.expect_success(LONG);
    assert_eq!(bed.node().wait_cdrs(1)[0]["cause"], "media-timeout");
    bed.finish();
}

/// SRTP with keys in SDP (RFC 4568), which the phones require. The kernel relays the encrypted
/// media, and every packet arrives unchanged.
#[test]
fn sdes_keys_and_the_media_that_they_encrypt_pass_end_to_end() {
    if !can_make_namespaces("sdes") {
        return;
    }
    let bed = Bed::new(V4, "");
    let phone = |user, listen, tone_hz, dial, quit_after_s| Phone {
        user,
        listen,
        transport: "udp",
        tone_hz,
        params: ";mediaenc=srtp-mand",
        dial,
        quit_after_s,
    };
    let start = |ns: &str, phone: &Phone| {
        let host = phone.listen.trim_end_matches(":5060");
        let account = format!("<sip:{}@{host}>;regint=0{}", phone.user, phone.params);
        Baresip::start_as(&bed.net.ns(ns), bed.dir.path(), phone, &account, "module srtp.so\n")
    };
    let captures =
        ["out", "in"].map(|ns| Capture::start(&bed.net.ns(ns), bed.dir.path(), "to-sbc"));
    let mut bob = start("in", &phone("1234", "10.2.0.10:5060", 1000, None, 12));
    bed.wait_listening("in", 5060);
    let dial = Some("sip:1234@203.0.113.5");
    let mut alice = start("out", &phone("alice", "10.1.0.10:5060", 440, dial, 6));
    if bed.node().has_kernel_relay() {
        wait_for("the audio to be in the kernel", Duration::from_secs(10), || {
            let streams = bed.node().ctl("media list").to_string();
            (streams.matches("\"way\":\"kernel\"").count() == 2).then_some(())
        });
    }
    alice.proc.wait(LONG);
    bob.quit();
    alice.assert_heard(1000.0, 3.0);
    bob.assert_heard(440.0, 3.0);
    let [outside, inside] = captures.map(Capture::stop);
    // 172 bytes of RTP and a tag of ten, after the UDP header.
    let encrypted = |pcap: &Pcap, host: &str| -> HashSet<String> {
        let rows = pcap.fields(&format!("udp.length == 190 && {host}"), &["udp.payload"]);
        rows.into_iter().flatten().collect()
    };
    for (from, to, host, other) in [
        (&outside, &inside, "ip.src == 10.1.0.10", "ip.dst == 10.2.0.10"),
        (&inside, &outside, "ip.src == 10.2.0.10", "ip.dst == 10.1.0.10"),
    ] {
        let (sent, came) = (encrypted(from, host), encrypted(to, other));
        assert!(came.len() > 150, "{} packets came", came.len());
        // A capture on a busy machine misses a few packets. A relay that changed packets would
        // change all of them.
        let same = came.intersection(&sent).count();
        assert!(same * 10 > came.len() * 9, "{same} of {} came as they were sent", came.len());
    }
    bed.finish();
}
