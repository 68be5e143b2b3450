//! Measures what a cluster does with more calls than it can commit.
//!
//! Method: two cores are full long before the log is, so the leader gets a [`Bottleneck`]. SIPp offers `RATE`
//! calls a second for `BENCH_SECONDS`, each held for a second, to the leader or to a follower. The node's own
//! counters give the result.

use std::path::Path;
use std::time::Duration;

use sbc_tests::can_make_namespaces;
use sbc_tests::load::number;
use sbc_tests::net::run;
use sbc_tests::sipp::Sipp;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::usage::raft_thread;

/// The nodes and SIPp share the cores, so the use of them says nothing here.
const BY_DELAYS: &str = "\n[overload]\ncpu-low = 0.999\ncpu-high = 1.0\n";
const NEVER: &str = "delay-low = \"50s\"\ndelay-high = \"60s\"\n";

#[derive(Clone, Copy, Debug)]
enum Bottleneck {
    /// The leader may send `MBIT` megabits a second to the other nodes.
    Link,
    /// Its Raft thread gets `RAFT_PERCENT` of a core.
    Thread,
}

impl Bottleneck {
    fn apply(self, three: &Three, leader: usize) {
        match self {
            Bottleneck::Link => {
                let limit = format!("tbf rate {}mbit burst 64k latency 50ms", number("MBIT", "6"));
                run("tc", &format!("-n {} qdisc add dev to-swc root {limit}", three.ns(leader)));
            }
            Bottleneck::Thread => {
                let period_ns = 5_000_000;
                let share_ns = period_ns * number("RAFT_PERCENT", "4") / 100;
                let folder = raft_thread(three.node(leader));
                let thread = folder.file_name().expect("a thread's id").to_string_lossy();
                run("chrt", &format!("-R --deadline -T {share_ns} -P {period_ns} -p 0 {thread}"));
            }
        }
    }
}

fn row(bottleneck: Bottleneck, name: &str, edit: fn(&Path, String) -> String, is_leading: bool) {
    let (rate, seconds) = (number("RATE", "1000"), number("BENCH_SECONDS", "20"));
    let three = Three::with(Plan { edit, ..Plan::default() });
    let holder = three.holder();
    let leader = if is_leading { holder } else { holder % 3 + 1 };
    three.lead(leader);
    bottleneck.apply(&three, leader);
    let _callee = three.callee("uas-answer.xml", "-buff_size 4194304");
    let args = format!(
        "-i 10.1.0.10 -mi 10.1.0.10 -p 5060 -s 1234 -r {rate} -m {} -l 50000 -d 1000 \
         -buff_size 4194304 -recv_timeout 10s -default_behaviors all,-bye 10.1.0.100:5060",
        rate * seconds
    );
    let caller =
        Sipp::start(&three.net.ns("out"), three.dir.path(), "caller", "uac-load.xml", &args);
    // SIPp counts a refused call as failed.
    caller.end(Duration::from_secs(seconds) + LONG);
    let count = |metric| three.node(holder).metric(metric, "");
    let answered = count("sbc_calls_answered_total");
    let refused = count("sbc_overload_shed_requests_total");
    let unprotected = count("sbc_calls_unprotected_total");
    let lapses = count("sbc_cluster_lease_lapses_total");
    let offered = rate * seconds;
    println!(
        "| {bottleneck:?} | {name} | {offered} | {refused} | {answered} | {unprotected} | {lapses} |"
    );
}

fn main() {
    if !can_make_namespaces("overload") {
        return;
    }
    println!(
        "| bottleneck | calls go to | offered | refused | answered | of these unprotected | lapsed leases |"
    );
    println!("|---|---|---|---|---|---|---|");
    let controlled = |_: &Path, config| config + BY_DELAYS;
    let uncontrolled = |_: &Path, config| config + BY_DELAYS + NEVER;
    row(Bottleneck::Link, "the leader", controlled, true);
    row(Bottleneck::Link, "a follower", controlled, false);
    row(Bottleneck::Link, "a follower without overload control", uncontrolled, false);
    row(Bottleneck::Thread, "the leader", controlled, true);
    row(Bottleneck::Thread, "the leader without overload control", uncontrolled, true);
}
