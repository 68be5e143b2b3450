//! Three nodes live through 90 days: `make test-long-run`.
//!
//! Each day has a burst of traffic in real time. Then all clocks of all nodes jump 24 hours, and the
//! test checks what has expired. `LONG_RUN_DAYS` sets the days, and `LONG_RUN_PHONES` the phones of
//! each day, which make five calls each.

mod audio;
mod clock;
mod config;
mod levels;
mod metrics;
mod operator;
mod party;
mod retention;
mod traffic;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_tests::authority::{self, Authority};
use sbc_tests::load::number;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::usage::Usage;
use sbc_tests::{can_make_namespaces, wait_for};

use crate::clock::{Clock, DAY_S};
use crate::config::{DOMAIN, OUTSIDE, SNAPSHOT_LOG_BYTES};
use crate::levels::Levels;
use crate::metrics::Metrics;
use crate::operator::Session;
use crate::party::Party;
use crate::retention::Morning;

const TEST: &str = "a long run";
const NODES: [usize; 3] = [1, 2, 3];
/// The lifetime of Pebble's certificates. The leader renews them after two thirds of it.
const ACME_LIFE_DAYS: u64 = 30;
const ACME_RENEWAL_DAYS: u64 = 20;
/// A node renews its own certificate 30 days before the end of its 90 days.
const NODE_RENEWAL_DAYS: u64 = 60;

/// The node that holds the floating addresses on a day, and so carries its traffic.
fn holder_on(day: u64) -> usize {
    NODES[usize::try_from(day % 3).expect("a remainder")]
}

/// Waits until `read` returns the expected value, and otherwise fails with both values.
#[track_caller]
fn wait_equal<T: PartialEq + Debug>(what: &str, expected: &T, mut read: impl FnMut() -> T) {
    let began = Instant::now();
    wait_for(what, LONG * 2, || {
        let found = read();
        let is_equal = found == *expected;
        assert!(is_equal || began.elapsed() < LONG, "{what}: {found:?}, expected {expected:?}");
        is_equal.then_some(())
    });
}

struct Run {
    authority: Authority,
    three: Three,
    clock: Arc<Clock>,
    carrier: Party,
    phones: u64,
    levels: Levels,
    /// The certificate that each node presents to the other members.
    node_certificates: [String; 3],
    acme_certificate: Vec<u8>,
}

impl Run {
    fn start(days: u64, phones: u64) -> Run {
        let mut three = Three::without_nodes(Plan { edit: config::of_node, ..Plan::default() });
        let clock = Arc::new(Clock::new(three.dir.path(), days));
        let authority = Authority::start_on_clock(
            &three.net.ns("out"),
            three.dir.path(),
            Duration::from_secs(ACME_LIFE_DAYS * DAY_S),
            &clock.variables_of_go(),
            clock.clone(),
        );
        for variables in &mut three.variables {
            variables.clone_from(&clock.variables);
            variables.push(format!("SBC_TEST_SNAPSHOT_BYTES={SNAPSHOT_LOG_BYTES}"));
            // Resident memory then follows the memory in use without a delay, and in small pages.
            variables.extend(["MIMALLOC_PURGE_DELAY=0", "MIMALLOC_ALLOW_THP=0"].map(str::to_owned));
        }
        let three = three.with_nodes();
        operator::add_account(three.node(1));
        let carrier = Party::carrier(&three.net.ns("in"));
        let node_certificates = NODES.map(|number| node_certificate(&three, number));
        let levels = Levels::default();
        let acme_certificate = Vec::new();
        Run {
            authority,
            three,
            clock,
            carrier,
            phones,
            levels,
            node_certificates,
            acme_certificate,
        }
    }

    /// Waits until every node has a lease of today, and moves the floating addresses.
    fn wait_ready(&self, day: u64) {
        for number in NODES {
            self.three.node(number).wait_committed();
        }
        self.three.wait_up(3);
        let holder = holder_on(day);
        wait_for("the floating addresses to move", LONG, || {
            if self.three.holder() == holder {
                return Some(());
            }
            self.three.node(holder).try_ctl(&format!("cluster move 1 n{holder}"));
            None
        });
    }

    /// Checks that each certificate is replaced on the day that it is due, and on no other day.
    fn check_certificates(&mut self, day: u64) {
        let issued = usize::try_from(1 + day / ACME_RENEWAL_DAYS).expect("a few");
        wait_equal("the certificates from Pebble", &issued, || self.authority.certificates());
        let is_due = day.is_multiple_of(ACME_RENEWAL_DAYS);
        self.acme_certificate = wait_for("today's certificate from Pebble", LONG, || {
            let presented = self.authority.presented(&format!("{OUTSIDE}:5061"), DOMAIN)?.to_vec();
            ((presented != self.acme_certificate) == is_due).then_some(presented)
        });
        let is_due = day > 0 && day.is_multiple_of(NODE_RENEWAL_DAYS);
        for (number, known) in NODES.into_iter().zip(&mut self.node_certificates) {
            wait_equal(&format!("a renewal by n{number} on day {day}"), &is_due, || {
                node_certificate(&self.three, number) != *known
            });
            *known = node_certificate(&self.three, number);
        }
    }

    /// Plays the traffic and the operator's work. The phones must stay open during the night.
    fn work(&mut self, day: u64) -> (Vec<Party>, Session) {
        let node = self.three.node(holder_on(day));
        operator::change_configuration(self.three.node(1), day, self.phones);
        operator::ban(node, day);
        let outside = self.three.net.ns("out");
        let phones = traffic::play(day, self.phones, &outside, &self.authority, &mut self.carrier);
        wait_equal("the CDRs by status", &traffic::expected_cdrs(self.phones), || {
            let mut counts = BTreeMap::new();
            for cdr in retention::cdrs_of_day(&node.cdrs(), day) {
                *counts.entry(cdr["status"].as_u64().expect("a status")).or_default() += 1;
            }
            counts
        });
        traffic::provoke_ban(day, &outside);
        let session = Session::log_in(&self.authority, holder_on(day));
        for page in ["/", "/search", "/registrations"] {
            assert_eq!(session.visit(&self.authority, page), 200, "{page}");
        }
        let evening = [
            ("sbc_registered_contacts", self.phones),
            ("sbc_presence_subscriptions", self.phones),
            // The operator's bans of today and yesterday, and the ban of the scanner.
            ("sbc_cluster_bans", day.min(1) + 2),
            ("sbc_config_version", 1 + (day + 1) * operator::CHANGES_PER_DAY),
            // A jump would turn work that is under way into a timeout.
            ("sbc_cluster_cdrs_unsettled", 0),
            ("sbc_recording_files_open", 0),
        ];
        Metrics::wait(&format!("the evening of day {day}"), node, &evening);
        (phones, session)
    }

    fn check_and_measure(&mut self, day: u64) {
        for number in NODES {
            let node = self.three.node(number);
            let metrics = Morning { node, number, day, phones: self.phones }.check();
            wait_equal(&format!("the alarms of n{number}"), &"[]".to_owned(), || {
                node.ctl("status")["alarms"].to_string()
            });
            eprintln!("day {day} n{number}: {}", self.levels.measure(number, node, &metrics));
        }
    }

    /// Checks the logs, and prints the processor time. All three processes are still the first ones.
    fn check_processes(&self) {
        for number in NODES {
            let node = self.three.node(number);
            let log = node.proc.output();
            // Each jump ends the leases, so the nodes report the loss of their quorum.
            let lines = log.lines().filter(|line| !line.contains("no quorum"));
            let errors =
                Vec::from_iter(lines.filter(|it| it.contains("ERROR") || it.contains("panic")));
            assert!(errors.is_empty(), "n{number}: {errors:#?}");
            eprintln!("n{number} has used {:.0} s of processor time", Usage::of(node).all() / 1e6);
        }
    }
}

fn node_certificate(three: &Three, number: usize) -> String {
    let file = three.node(number).dir.join("raft/pki/node.pem");
    let text = std::fs::read_to_string(file).expect("the node's key and certificate");
    text.split_once("BEGIN CERTIFICATE").expect("a certificate").1.to_owned()
}

#[test]
fn a_cluster_renews_deletes_and_levels_off() {
    if !can_make_namespaces(TEST) || !authority::is_installed(TEST) {
        return;
    }
    let days = number("LONG_RUN_DAYS", "90");
    let began = Instant::now();
    let mut run = Run::start(days, number("LONG_RUN_PHONES", "3"));
    run.wait_ready(0);
    run.check_certificates(0);
    for day in 1..=days {
        let (_silent_phones, session) = run.work(day - 1);
        run.clock.jump(DAY_S);
        run.wait_ready(day);
        run.check_certificates(day);
        assert_eq!(session.visit(&run.authority, "/"), 303, "yesterday's session has ended");
        run.check_and_measure(day);
    }
    eprintln!("{days} days took {:.0?}", began.elapsed());
    let growing = run.levels.growing();
    run.check_processes();

    // The first certificates have expired, so only renewed ones admit a node that starts again. It
    // also has to read a log that was compacted many times.
    run.three.nodes[1].take().expect("the second node runs").stop();
    run.three.restart(2);
    run.wait_ready(days);
    run.work(days);

    assert!(growing.is_empty(), "resources that have not levelled off: {growing:#?}");
}
