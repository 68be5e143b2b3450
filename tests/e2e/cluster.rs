//! Calls continue when the node that carries them dies, is suspended, or loses its power or its
//! network. These tests use a few calls each; `faults.rs` uses many.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use sbc_tests::groups::{self, GroupCalls};
use sbc_tests::ringing::Ringing;
use sbc_tests::three::{LONG, Load, Plan, Three, until_new_calls};
use sbc_tests::{can_make_namespaces, wait_for};

const CALLS: u64 = 20;
/// Audio must return long before the calls end, however busy the machine is; `make
/// faults` measures the time.
const GAP_MAX: Duration = Duration::from_secs(5);

/// A media timeout that a test can wait for, and that no failover reaches.
const SHORT_S: u64 = GAP_MAX.as_secs() + 1;

/// Prints the measurements and asserts what must hold on any machine.
fn went(what: &str, load: &Load, new_calls: Duration) {
    let gaps = load.heard_again();
    eprintln!(
        "{what}: {} calls, audio gap {} ms (longest {} ms), new calls after {} ms",
        load.count,
        gaps.median.as_millis(),
        gaps.longest.as_millis(),
        new_calls.as_millis(),
    );
    assert!(gaps.longest < GAP_MAX, "{what}: silent for {:?}", gaps.longest);
}

/// The node that has the calls and leads the cluster is killed. The calls continue on another node,
/// with audio, end by BYE, and have one CDR each.
#[test]
fn calls_survive_the_death_of_their_node() {
    if !can_make_namespaces("failover by address") {
        return;
    }
    let mut three = Three::with(Plan::default());
    let owner = three.holder();
    three.lead(owner);
    let mut load = Load::start(&three, CALLS, CALLS);
    load.add_bare(&three, 5, 20);
    load.mark();
    three.kill_machine(owner);
    let new_calls = until_new_calls(&three);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], load.total());
    went("owner and leader killed", &load, new_calls);
    load.end(&three);
    for cdr in three.node(survivor).cdrs() {
        assert!(cdr["source"].is_string() && cdr["transport"] == "udp", "{cdr}");
    }
}

/// Two of three nodes carry calls. If one of them dies, its calls continue at the node that gets
/// its addresses, and both phones can hang up. The calls of the other node notice nothing.
#[test]
fn calls_follow_their_own_address() {
    if !can_make_namespaces("failover of an address group") {
        return;
    }
    let mut three =
        Three::with(Plan { edit: |_, config| groups::configured(&config, 2), ..Plan::default() });
    // Until now, the node that started first holds both groups.
    three.spread(2);
    let (first, second) = (1, 2);
    for refused in ["9 n1", "2 n9"] {
        assert!(
            three.node(first).try_ctl(&format!("cluster move {refused}")).is_none(),
            "{refused}"
        );
    }
    let calls = GroupCalls::start(&three, 2, 4);
    // Calls move with their group, and back.
    calls.mark();
    for to in [first, second] {
        three.node(first).order(&format!("cluster move 2 n{to}"));
        wait_for("the calls to move", LONG, || (three.calls(to) >= 12).then_some(()));
    }
    eprintln!("longest silence of each group that moved twice: {:?}", calls.heard_again());
    calls.mark();
    three.kill_machine(second);
    let successor = three.holder_of(2);
    assert_ne!(successor, first, "the idle node takes over");
    let gaps = calls.heard_again();
    eprintln!("longest silence of each group: {gaps:?}");
    assert!(gaps[&1] < gaps[&2], "the other node's calls were interrupted: {gaps:?}");
    assert_eq!(counter(&three, successor, "sbc_cluster_calls_adopted"), 12);
    calls.end(&three);
}

/// `early-dialogs`: a node that leads the cluster is killed while phones ring. The caller still
/// gets the answer or the busy status through the surviving node, and can send a CANCEL.
#[test]
fn ringing_calls_survive_the_death_of_their_node() {
    if !can_make_namespaces("ringing calls") {
        return;
    }
    let mut three = Three::with(Plan { early: true, ..Plan::default() });
    let owner = three.holder();
    three.lead(owner);
    let ringing = Ringing::start(&three, 5, Duration::from_secs(12));
    three.kill(owner);
    let survivor = three.survivor(owner);
    let total = ringing.total();
    ringing.end(&three);
    assert_eq!(counter(&three, survivor, "sbc_calls_adopted"), total);
    assert_eq!(counter(&three, survivor, "sbc_calls_adopt_failed"), 0);
    for cdr in three.node(survivor).cdrs() {
        let source = cdr["source"].as_str().unwrap_or_default();
        assert!(source.starts_with("10.1.0.10:") && cdr["transport"] == "udp", "{cdr}");
    }
}

/// A node that was suspended for longer than its lease gives up its addresses when it wakes up, and
/// does not answer for calls it no longer owns.
#[test]
fn a_sleeper_does_not_answer_for_what_it_no_longer_owns() {
    if !can_make_namespaces("sleeper") {
        return;
    }
    let mut three = Three::with(Plan::default());
    let owner = three.holder();
    let load = Load::start(&three, CALLS, CALLS);
    let sleeper = three.nodes[owner - 1].take().expect("the owner runs");
    load.mark();
    sleeper.proc.signal(Signal::SIGSTOP);
    // The kernel removes the addresses that the suspended process does not refresh,
    // before another node gets them.
    wait_for("another node to have the addresses", LONG, || {
        (1..=3).any(|n| n != owner && three.has_addresses(n)).then_some(())
    });
    assert!(!three.has_addresses(owner), "two kernels answer for the addresses");
    let new_calls = until_new_calls(&three);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], CALLS);
    went("owner stopped", &load, new_calls);
    sleeper.proc.signal(Signal::SIGCONT);
    three.nodes[owner - 1] = Some(sleeper);
    three.wait_up(3);
    assert!(!three.has_addresses(owner), "the sleeper took the addresses back");
    wait_for("the sleeper to forget the calls", LONG, || (three.calls(owner) == 0).then_some(()));
    load.end(&three);
}

/// The owner leads the cluster and loses its connection to the other nodes, but not to the
/// clients. It gives up its addresses before another node takes them, reports that it has no
/// quorum, and returns as a follower. Meanwhile the calls are silent on its side for longer than the
/// media timeout, and it ends none of them.
#[test]
fn a_minority_releases_its_addresses() {
    if !can_make_namespaces("partition") {
        return;
    }
    let three = Three::with(Plan { media_timeout_s: SHORT_S, ..Plan::default() });
    let owner = three.holder();
    three.lead(owner);
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    let begin = Instant::now();
    three.cut(owner, "to-swc");
    let let_go = wait_for("the minority to let go", LONG, || {
        (!three.has_addresses(owner)).then_some(begin.elapsed())
    });
    let new_calls = until_new_calls(&three);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], CALLS);
    eprintln!("the minority let go after {let_go:?}");
    went("owner and leader cut off", &load, new_calls);
    let status = three.node(owner).ctl("status");
    let alarms = status["alarms"].to_string();
    assert!(alarms.contains("no quorum"), "{alarms}");
    // Load balancers send it no new calls, and Kubernetes does not restart it.
    for (number, ready) in [(owner, "503"), (survivor, "200")] {
        let heard = three.probe(number, "/readyz");
        assert!(heard.starts_with(ready), "node {number}: {heard}");
        assert!(three.probe(number, "/healthz").starts_with("200"), "node {number} lives");
    }
    let metrics = three.node(owner).ctl("stats quorum").to_string();
    assert!(metrics.contains("\"value\":0"), "{metrics}");
    // The majority cannot learn of a drain, and might give the addresses back.
    let drain = three.node(owner).run_ctl("node drain");
    let said = String::from_utf8_lossy(&drain.stderr);
    assert!(drain.status.success() && said.contains("no majority"), "{drain:?}");
    assert!(String::from_utf8_lossy(&drain.stdout).contains("draining"), "{drain:?}");
    three.node(owner).order("node drain --undo");
    load.outlast_media_timeout(&three);
    three.mend(owner);
    three.wait_up(3);
    wait_for("the minority to be ready again", LONG, || {
        three.probe(owner, "/readyz").starts_with("200").then_some(())
    });
    wait_for("the minority to forget the calls", LONG, || (three.calls(owner) == 0).then_some(()));
    assert!(!three.has_addresses(owner), "it took the addresses back");
    load.end(&three);
}

/// The owner loses its power, and with it the content of its page cache. The calls continue, and
/// the node restarts with the data on its disk.
#[test]
fn a_power_cut_loses_no_answered_call() {
    if !can_make_namespaces("power cut") {
        return;
    }
    let mut three = Three::with(Plan { own_disks: true, ..Plan::default() });
    let owner = three.holder();
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    three.power_cut(owner);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], CALLS);
    went("power of the owner cut", &load, Duration::ZERO);
    let wait_alarm = |three: &Three, has_ended: bool| {
        wait_for("the alarm about the owner", LONG, || {
            let reply = three.node(survivor).try_ctl("alarms")?;
            let mut alarms = reply["alarms"].as_array()?.iter();
            let alarm = alarms.find(|alarm| alarm["id"] == format!("node/node n{owner}"))?;
            ((alarm["ended_ms"] != 0) == has_ended).then_some(())
        });
    };
    wait_alarm(&three, false);
    three.restart(owner);
    wait_alarm(&three, true);
    wait_for("the tables to be the same again", LONG, || {
        let digest = |n: usize| {
            let status = three.node(n).try_ctl("cluster status")?;
            Some((status["applied"].as_u64()?, status["digest"].as_str()?.to_owned()))
        };
        (digest(owner)? == digest(survivor)?).then_some(())
    });
    load.end(&three);
}

/// Without floating addresses, the surviving nodes re-INVITE both legs of every call to their own
/// addresses, once each. Audio continues there, and the BYE goes there.
#[test]
fn calls_are_reinvited_where_addresses_die_with_their_node() {
    if !can_make_namespaces("failover by re-INVITE") {
        return;
    }
    let mut three = Three::with(Plan { failover: "reinvite", ..Plan::default() });
    let load = Load::start_own(&three, 1, CALLS, CALLS);
    load.mark();
    three.kill(1);
    three.wait_carried(&[2, 3], CALLS);
    let gaps = load.heard_again();
    eprintln!("re-INVITEd: {CALLS} calls, audio gap {:?}, longest {:?}", gaps.median, gaps.longest);
    let moved: u64 = [2, 3].iter().map(|n| counter(&three, *n, "sbc_cluster_calls_adopted")).sum();
    assert_eq!(moved, CALLS, "each by one survivor");
    // A leg counts with the 200 to its re-INVITE, which its audio may overtake.
    let legs = wait_for("the legs to be counted", LONG, || {
        let legs: u64 = [2, 3].iter().map(|n| counter(&three, *n, "sbc_legs_moved")).sum();
        (legs >= 2 * CALLS).then_some(legs)
    });
    assert_eq!(legs, 2 * CALLS, "every leg accepted, once");
    load.end(&three);
}

/// As above, but the node lives on, cut off from the others for longer than the media timeout. It
/// still has the calls that the survivors have re-INVITEd, and ends none of them: no phone gets a
/// BYE, and each call has one CDR.
#[test]
fn a_node_that_is_cut_off_ends_no_call_that_was_reinvited_elsewhere() {
    if !can_make_namespaces("re-INVITE in a partition") {
        return;
    }
    let plan = Plan { failover: "reinvite", media_timeout_s: SHORT_S, ..Plan::default() };
    let three = Three::with(plan);
    let load = Load::start_own(&three, 1, CALLS, CALLS);
    load.mark();
    three.cut(1, "to-swc");
    three.wait_carried(&[2, 3], CALLS);
    load.heard_again();
    load.outlast_media_timeout(&three);
    assert_eq!(three.calls(1), CALLS, "it does not know that others have them");
    three.mend(1);
    three.wait_up(3);
    wait_for("the node to forget the calls", LONG, || (three.calls(1) == 0).then_some(()));
    load.end(&three);
}

/// IPv6 only: SIP, audio, the connections between the nodes, and the floating addresses. First the
/// addresses move to a surviving node; then, in a cluster without floating addresses, the calls do.
#[test]
fn calls_survive_the_death_of_their_node_in_ipv6() {
    if !can_make_namespaces("failover in IPv6") {
        return;
    }
    let mut three = Three::with(Plan { ipv6: true, ..Plan::default() });
    let owner = three.holder();
    three.lead(owner);
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    three.kill(owner);
    let new_calls = until_new_calls(&three);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], CALLS);
    went("IPv6, owner and leader killed", &load, new_calls);
    load.end(&three);
    drop(three);

    let mut three = Three::with(Plan { ipv6: true, failover: "reinvite", ..Plan::default() });
    let load = Load::start_own(&three, 1, CALLS, CALLS);
    load.mark();
    three.kill_machine(1);
    three.wait_carried(&[2, 3], CALLS);
    let gaps = load.heard_again();
    eprintln!("IPv6, re-INVITEd: audio gap {:?}, longest {:?}", gaps.median, gaps.longest);
    load.end(&three);
}

/// `sbcctl node drain` moves every call of a running node and reports when none is left. All three
/// nodes are stopped and restarted in turn, and no call is lost.
#[test]
fn a_rolling_restart_loses_no_call() {
    if !can_make_namespaces("rolling restart") {
        return;
    }
    let mut three = Three::with(Plan::default());
    let load = Load::start(&three, CALLS, CALLS);
    let first = three.holder();
    load.mark();
    three.node(first).order("node drain --wait --timeout 10");
    assert_eq!(three.calls(first), 0);
    let survivor = three.survivor(first);
    three.wait_carried(&[survivor], CALLS);
    went("drained", &load, until_new_calls(&three));
    three.node(first).ctl("node drain --undo");
    three.wait_up(3);

    // Floating addresses and their calls also move without `--wait`.
    load.mark();
    three.node(survivor).order("node drain");
    three.wait_carried(&[three.survivor(survivor)], CALLS);
    went("drained without waiting", &load, until_new_calls(&three));
    three.node(survivor).ctl("node drain --undo");
    three.wait_up(3);

    // Always restart the node that has the calls, which is the worst case.
    for _ in 0..3 {
        let owner = three.holder();
        load.mark();
        three.nodes[owner - 1].take().expect("the owner runs").stop();
        let survivor = three.survivor(owner);
        three.wait_carried(&[survivor], CALLS);
        went("stopped", &load, until_new_calls(&three));
        three.restart(owner);
    }
    load.end(&three);
}

/// A node that loses the clients' network, but not the cluster's, gives its calls to other nodes,
/// and serves again when the link is back.
#[test]
fn a_node_without_a_link_gives_its_calls_away() {
    if !can_make_namespaces("lost link") {
        return;
    }
    let three = Three::with(Plan::default());
    let owner = three.holder();
    let load = Load::start(&three, CALLS, CALLS);
    load.mark();
    three.carrier(owner, "swo", false);
    let new_calls = until_new_calls(&three);
    let survivor = three.survivor(owner);
    three.wait_carried(&[survivor], CALLS);
    went("link of the owner lost", &load, new_calls);
    let alarms = three.node(owner).ctl("status")["alarms"].to_string();
    assert!(alarms.contains("no carrier"), "{alarms}");
    assert_eq!(three.node(owner).ctl("status")["state"], "draining");
    three.carrier(owner, "swo", true);
    three.wait_up(3);
    load.end(&three);
}

fn counter(three: &Three, number: usize, name: &str) -> u64 {
    let stats = three.node(number).ctl(&format!("stats {name}"));
    // One row per shard.
    let rows = stats["stats"].as_array().expect("a list");
    let sum = rows.iter().filter_map(|row| row["value"].as_f64()).fold(0.0, |a, b| a + b);
    format!("{sum:.0}").parse().expect("a count")
}

/// The whole cluster dies while calls are up and restarts from its disks. Each call is
/// continued by exactly one node.
#[test]
fn calls_survive_a_restart_of_the_whole_cluster() {
    if !can_make_namespaces("restart of the whole cluster") {
        return;
    }
    for failover in ["address", "reinvite"] {
        let mut three = Three::with(Plan { failover, ..Plan::default() });
        let load = match failover {
            "address" => Load::start(&three, CALLS, CALLS),
            _ => Load::start_own(&three, 1, CALLS, CALLS),
        };
        load.mark();
        three.kill_machines(&[1, 2, 3]);
        for number in 1..=3 {
            let node = three.start_with(number, "");
            three.nodes[number - 1] = Some(node);
        }
        three.wait_up(3);
        three.wait_carried(&[1, 2, 3], CALLS);
        let gaps = load.heard_again();
        eprintln!("whole cluster restarted, {failover}: audio gap {:?}", gaps.median);
        load.end(&three);
    }
}
