//! Measures what a cluster does with more calls than it can commit.
//!
//! Method: two cores are full long before the log is. So the leader may send only `MBIT` megabits a second
//! to the other nodes. SIPp offers `RATE` calls a second for `BENCH_SECONDS`, each held for a second, to the
//! leader or to a follower. The node's own counters give the result. The last row has overload control
//! switched off.

use std::path::Path;
use std::time::Duration;

use sbc_tests::can_make_namespaces;
use sbc_tests::load::number;
use sbc_tests::net::run;
use sbc_tests::sipp::Sipp;
use sbc_tests::three::{LONG, Plan, Three};

/// The nodes and SIPp share the cores, so the use of them says nothing here.
const BY_DELAYS: &str = "\n[overload]\ncpu-low = 0.999\ncpu-high = 1.0\n";
const NEVER: &str = "delay-low = \"50s\"\ndelay-high = \"60s\"\n";

fn row(name: &str, edit: fn(&Path, String) -> String, is_leading: bool) {
    let (rate, seconds) = (number("RATE", "1000"), number("BENCH_SECONDS", "20"));
    let three = Three::with(Plan { edit, ..Plan::default() });
    let holder = three.holder();
    let leader = if is_leading { holder } else { holder % 3 + 1 };
    three.lead(leader);
    let limit = format!("tbf rate {}mbit burst 64k latency 50ms", number("MBIT", "6"));
    run("tc", &format!("-n {} qdisc add dev to-swc root {limit}", three.ns(leader)));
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
    println!("| {name} | {} | {refused} | {answered} | {unprotected} | {lapses} |", rate * seconds);
}

fn main() {
    if !can_make_namespaces("overload") {
        return;
    }
    println!(
        "| calls go to | offered | refused | answered | of these unprotected | lapsed leases |"
    );
    println!("|---|---|---|---|---|---|");
    row("the leader", |_, config| config + BY_DELAYS, true);
    row("a follower", |_, config| config + BY_DELAYS, false);
    row("a follower without overload control", |_, config| config + BY_DELAYS + NEVER, false);
}
