//! A front and its cells with real peers. The tests of `clusters` have three nodes for each.

mod peers;

use std::time::Duration;

use sbc_tests::baresip::{Baresip, Phone};
use sbc_tests::fleet::{CALLER, FRONT, Fleet, Shape, TRUNKS};
use sbc_tests::sipp::{Callers, Sipp};
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};

/// A tenant in the last cell. The password of its users is `secret`.
const TENANT: &str = r#"tenants = "b.example"

[registrar]
trunk = "phones"
domains = "b.example"
tenants = true

[[user]]
name = "ann"
ha1-md5 = "efddac623feb0bf474b001aeabe46746"

[[user]]
name = "bob"
ha1-md5 = "6b27f400b5b783075c5b8241159bdee2"

[[trunk]]
name = "phones"
interface = "public"

[[route]]
source = "phones"
target = "phones"
"#;

fn phone(
    fleet: &Fleet,
    (user, listen, transport): (&str, &str, &str),
    tone_hz: u32,
    dial: Option<&str>,
) -> Baresip {
    let phone = Phone { user, listen, transport, tone_hz, params: "", dial, quit_after_s: 60 };
    let account = format!(
        "<sip:{user}@b.example;transport={transport}>;auth_pass=secret;regint=600;\
         outbound=\"sip:10.1.0.100;transport={transport}\""
    );
    Baresip::start_as(&fleet.net.ns("phones"), fleet.dir.path(), &phone, &account, "")
}

#[test]
fn cells_see_the_real_trunks_and_phones_behind_their_front() {
    if !can_make_namespaces("a fleet") {
        return;
    }
    let fleet = Fleet::start(Shape::Floating, &[1, 1, 1], 2, &format!("{TENANT}{TRUNKS}"));
    let _callee = fleet.callee("uas-ring-answer.xml", "-d 0");
    // All of 30 calls go to one cell once in 500 million runs.
    let args = format!("-m 30 -r 100 -d 0 -t t1 {CALLER}");
    Sipp::start(&fleet.net.ns("out"), fleet.dir.path(), "caller", "uac-load.xml", &args)
        .expect_success(LONG);
    let cdrs = wait_for("the CDRs of both cells", LONG, || {
        let cdrs = [1, 2].map(|cell| fleet.holder(cell).cdrs());
        (cdrs.iter().all(|it| !it.is_empty()) && cdrs.concat().len() == 30).then(|| cdrs.concat())
    });
    for cdr in cdrs {
        assert!(cdr["source"].as_str().is_some_and(|it| it.starts_with("10.1.0.10:")), "{cdr}");
        assert!(cdr["transport"] == "tcp" && cdr["a"]["trunk"] == "outside", "{cdr}");
        assert!(cdr["b"]["peer"] == "10.1.0.20:5060" && cdr["status"] == 200, "{cdr}");
    }

    let mut bob = phone(&fleet, ("bob", "10.1.0.11:5070", "tcp"), 1_000, None);
    bob.proc.wait_output("200 OK", LONG);
    let registrations = fleet.holder(2).ctl("registrations list").to_string();
    assert!(
        registrations.contains("10.1.0.11:") && registrations.contains("\"tcp\""),
        "{registrations}"
    );
    let mut ann = phone(&fleet, ("ann", "10.1.0.11:5080", "udp"), 440, Some("sip:bob@b.example"));
    ann.wait_hears(1, LONG);
    bob.wait_hears(1, LONG);
    bob.quit();
    wait_for("the call to end", LONG, || (fleet.calls(2) == 0).then_some(()));
    ann.quit();
    ann.assert_heard(1_000.0, 0.5);
    bob.assert_heard(440.0, 0.5);
    assert_eq!(fleet.of_cells("sbc_fleet_dropped_datagrams"), 0);
}

mod clusters {
    mod template;

    use sbc_kit::command::{outcome, run};
    use sbc_kit::message::response;
    use sbc_kit::phone::Responder;
    use sbc_kit::until;
    use sbc_tests::net::socket_in;
    use sbc_tests::node::{Node, PATIENT};

    use super::peers::{Fate, Peers};
    use super::*;

    const CALLS: u64 = 40;
    const PROBED: &str = "[[trunk]]\nname = \"probed\"\ninterface = \"public\"\npeers = \"10.1.0.11\"\n\
        through-front = true\nprobe = { interval = \"1s\", timeout = \"1s\", down-after = 4 }\n";

    /// Calls that last until the test ends them.
    fn standing(fleet: &Fleet, name: &str) -> Callers {
        let from = ("10.1.0.10:5060", CALLS, 40);
        let callers = Callers::start(
            &fleet.net.ns("out"),
            fleet.dir.path(),
            name,
            "uac-bare.xml",
            from,
            CALLER,
        );
        wait_for("the calls to be answered", LONG, || {
            let log = std::fs::read_to_string(callers.log()).ok()?;
            (log.matches("READY").count() as u64 == CALLS).then_some(())
        });
        callers
    }

    #[test]
    fn the_death_of_a_node_of_the_front_or_of_a_cell_loses_no_call() {
        if !can_make_namespaces("deaths in a fleet") {
            return;
        }
        let mut fleet = Fleet::start(Shape::Floating, &[3, 3, 1], 2, TRUNKS);
        let callee = fleet.callee("uas-bare.xml", &format!("-m {CALLS}"));
        let callers = standing(&fleet, "callers");
        let in_first = fleet.calls(1);
        assert!(in_first > 0 && in_first + fleet.calls(2) == CALLS);
        for node in &fleet.clusters[FRONT] {
            wait_for("each node of the front to see the cells", LONG, || {
                (node.metric("sbc_trunk_up", "cell:") == 2).then_some(())
            });
            assert_eq!(node.metric("sbc_fleet_dropped_datagrams", ""), 0);
        }
        fleet.kill_holder(FRONT);
        fleet.holder(FRONT);
        fleet.kill_holder(1);
        wait_for("the takeover", LONG, || (fleet.calls(1) == in_first).then_some(()));
        callers.hang_up(LONG);
        // Each BYE has reached the callee.
        callee.expect_success(LONG);
        for cdr in fleet.holder(1).wait_cdrs(usize::try_from(in_first).expect("a few")) {
            assert!(
                cdr["a"]["peer"] == "10.1.0.10:5060" && cdr["b"]["peer"] == "10.1.0.20:5060",
                "{cdr}"
            );
        }
    }

    #[test]
    fn two_cells_protect_the_calls_that_their_front_spreads() {
        if !can_make_namespaces("the calls of two cells") {
            return;
        }
        let figures = sbc_tests::fleet::Saturation::measure(2, 10, Duration::from_secs(3), None);
        // One cell gets about ten calls a second.
        assert!(figures.protected_per_s > 10.0 && figures.bytes_per_call > 0.0, "{figures:?}");
    }

    #[test]
    fn a_lost_cell_costs_only_its_own_calls() {
        if !can_make_namespaces("the loss of a cell") {
            return;
        }
        let mut fleet = Fleet::start(Shape::Floating, &[1, 3, 1], 2, TRUNKS);
        let _callee = fleet.callee("uas-bare.xml", "");
        let callers = standing(&fleet, "callers");
        let in_second = fleet.calls(2);
        for node in &mut fleet.clusters[1] {
            node.proc.signal(nix::sys::signal::Signal::SIGKILL);
        }
        // These calls begin before the probes have noticed.
        let args = format!("-m 30 -r 10 -d 0 {}", CALLER.replace("-p 5060", "-p 5062"));
        Sipp::start(&fleet.net.ns("out"), fleet.dir.path(), "later", "uac-load.xml", &args)
            .expect_success(LONG);
        wait_for("only the earlier calls to be left", LONG, || {
            (fleet.calls(2) == in_second).then_some(())
        });
        callers.send_ends();
        let cdrs = fleet.holder(2).wait_cdrs(30 + usize::try_from(in_second).expect("a few"));
        assert!(cdrs.iter().all(|cdr| cdr["status"] == 200 && cdr["cause"].is_null()), "{cdrs:?}");
    }

    /// Waits until all nodes of the first cell have the records of all its calls.
    fn wait_replicated(fleet: &Fleet) {
        until("the nodes of the cell to know its calls", LONG, || {
            let states: Vec<_> =
                fleet.clusters[1].iter().map(|it| it.ctl("cluster status")).collect();
            let calls = fleet.calls(1);
            states.iter().all(|it| it["dialogs"] == calls && it["applied"] == states[0]["applied"])
        });
    }

    #[test]
    fn calls_ring_on_through_the_death_of_their_node_in_a_cell_and_then_in_the_front() {
        if !can_make_namespaces("ringing calls in a fleet") {
            return;
        }
        let mut fleet = Fleet::start(Shape::EarlyDialogs, &[3, 3, 1], 2, TRUNKS);
        let mut peers = Peers::start(&fleet);
        let calls = peers.begin(&Fate::ALL);
        wait_replicated(&fleet);
        let dead = fleet.kill_holder(1);
        peers.end(calls, &fleet, &dead);

        let calls = peers.begin(&Fate::ALL);
        fleet.holder(FRONT).order("trunks disable cell:cell2");
        let dead = fleet.kill_holder(FRONT);
        peers.end(calls, &fleet, &dead);
    }

    #[test]
    fn calls_ring_on_through_the_death_of_both_their_nodes_at_once() {
        if !can_make_namespaces("two deaths in a fleet") {
            return;
        }
        let mut fleet = Fleet::start(Shape::EarlyDialogs, &[3, 3, 1], 2, TRUNKS);
        let mut peers = Peers::start(&fleet);
        let calls = peers.begin(&Fate::ALL);
        wait_replicated(&fleet);
        let dead = fleet.kill_holder(1);
        fleet.kill_holder(FRONT);
        peers.end(calls, &fleet, &dead);
    }

    #[test]
    fn cells_without_floating_addresses_keep_their_calls_through_a_drain_and_two_deaths() {
        if !can_make_namespaces("deaths in the fleet of the template") {
            return;
        }
        let mut fleet = Fleet::start(Shape::Template, &[3, 3, 1], 2, TRUNKS);
        let mut peers = Peers::start(&fleet);
        let calls = peers.begin(&Fate::ALL);
        fleet.clusters[1][0].order("node drain");
        let dead = fleet.kill_holder(FRONT);
        until("the front to shun the node", LONG, || fleet.probed(1)[0] == "down");
        peers.end(calls, &fleet, &dead);

        fleet.clusters[1][0].order("node drain --undo");
        until("the node to get calls again", LONG, || fleet.probed(1)[0] == "up");
        // Such a cell loses the ringing calls of a node.
        let calls = peers.begin(&Fate::ANSWERED.repeat(3));
        wait_replicated(&fleet);
        assert_ne!(fleet.holder(1).ctl("status")["calls"], 0);
        let dead = fleet.kill_holder(1);
        peers.end(calls, &fleet, &dead);
    }

    #[test]
    fn a_cell_is_added_and_another_drained_under_load_without_a_failed_call() {
        if !can_make_namespaces("a further cell") {
            return;
        }
        // The harness adds this section only to the nodes' own files.
        let shared = format!("{TRUNKS}{PROBED}{PATIENT}");
        let mut fleet = Fleet::start(Shape::Template, &[1, 3, 3], 1, &shared);
        let probed = socket_in(&fleet.net.ns("phones"), "10.1.0.11:5060");
        let _probed = Responder::start(probed, |probe| vec![response(probe, "200 OK", "b").end()]);
        let _callee = fleet.callee("uas-ring-answer.xml", "-d 0");
        let load = fleet.load(10, Duration::from_secs(3_600));
        let is_busy = |node: &Node| node.metric("sbc_calls_answered_total", "") > 2;
        until("calls at each node of the first cell", LONG, || {
            fleet.clusters[1].iter().all(is_busy)
        });
        fleet.add_cell();
        until("calls at each node of the new cell", LONG, || fleet.clusters[2].iter().all(is_busy));
        run(&mut fleet.sbcctl("cell drain cell1 --timeout 60s"));
        assert_eq!(fleet.calls(1), 0);

        // A node that the command cannot reach may have ringing calls, until its cluster knows it as down.
        let unlisted = fleet.clusters[1].remove(2);
        fleet.list_nodes();
        let (code, _, errors) = outcome(&mut fleet.sbcctl("cell drain cell1 --timeout 1s"));
        assert!(code == 1 && errors.contains("no answer from c1n2"), "{errors}");
        fleet.clusters[1].insert(0, unlisted);
        fleet.list_nodes();
        fleet.kill_holder(1);
        run(&mut fleet.sbcctl("cell drain cell1 --timeout 60s"));
        // The first node of that cell in the file is dead.
        run(&mut fleet.sbcctl("callers block +4940666"));

        // SIPp then begins no further call, and waits for the others.
        load.proc.signal(nix::sys::signal::Signal::SIGUSR1);
        load.expect_success(LONG);
    }
}
