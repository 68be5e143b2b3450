//! Measures what the copies of calls cost: the CPU per call of each node of a cluster of three, thread
//! by thread, beside that of a node without a cluster.
//!
//! Method: SIPp offers `RATE` calls a second (INVITE with SDP, 180, 200, ACK, hold 1 s, BYE, 200) for
//! `BENCH_SECONDS`, each with a media session and a CDR. Each of `ROUNDS` rounds offers them to a single
//! node, then to one node of the cluster, then in thirds to all three. One active node is measured
//! twice: while it leads, and while another node leads. The time that each thread was on a processor is
//! read from /proc before and after, and divided by the calls of the whole system. Machines differ, and
//! this one changes its speed: compare the row "ratio", the median of each round's ratio to the node
//! without a cluster. A round before the first is not counted, because the nodes' memory grows in it.
//!
//! A call costs more at a lower rate. The last column shows this: the single node with a third of the
//! calls, which is the least that one of three active nodes could take.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use sbc_tests::bed::{Bed, V4};
use sbc_tests::can_make_namespaces;
use sbc_tests::groups;
use sbc_tests::load::{delays, median, number};
use sbc_tests::node::Node;
use sbc_tests::sipp::{Sipp, filled};
use sbc_tests::three::{Plan, Three};
use sbc_tests::usage::Usage;

/// The parts that nodes have in a round, as columns of the table.
const PARTS: [&str; 10] = [
    "no cluster",
    "active and leader",
    "its majority",
    "its follower",
    "active",
    "leader",
    "follower",
    "busiest of three active",
    "the next",
    "no cluster, a third",
];
const BUSIEST: usize = 7;
/// The time over which an idle node is measured.
const IDLE: Duration = Duration::from_secs(3);

/// The result of one node in one round.
struct Sample {
    per_call: Usage,
    /// Median and 99th percentile of INVITE to 200, in milliseconds.
    delays: (f64, f64),
}

/// Offers calls in equal parts to the addresses `to`. The delays are those of the slowest address.
fn load(
    (from, dir, to): (&str, &Path, &[&str]),
    (rate, seconds): (u64, u64),
    nodes: &[&Node],
) -> Vec<Sample> {
    let rate = rate / to.len() as u64;
    let calls = rate * seconds;
    let before: Vec<Usage> = nodes.iter().map(|node| Usage::of(node)).collect();
    // SIPp writes the delays beside its scenario, so it gets a copy.
    let scenario = filled(dir, "uac-load.xml", "load/1.0", "copies/1.0");
    let start = |(n, to): (usize, &&str)| {
        let args = format!(
            "-i 10.1.0.10 -mi 10.1.0.10 -p {} -s 1234 -r {rate} -m {calls} -l 20000 -d 1000 \
             -buff_size 4194304 -trace_rtt -rtt_freq {rate} {to}:5060",
            5060 + n
        );
        Sipp::start(from, dir, &format!("caller{n}"), &scenario, &args)
    };
    let callers: Vec<Sipp> = to.iter().enumerate().map(start).collect();
    let traces: Vec<String> =
        callers.iter().map(|caller| format!("uac-load_{}_rtt.csv", caller.proc.pid())).collect();
    for caller in callers {
        caller.expect_success(Duration::from_secs(seconds + 60));
    }
    let all_calls = (calls * to.len() as u64) as f64;
    let used = nodes.iter().zip(&before).map(|(node, was)| Usage::of(node).since(was, all_calls));
    let used: Vec<Usage> = used.collect();
    let each = traces.iter().map(|trace| delays(&dir.join(trace)));
    let delays = each.fold((0.0, 0.0), |a: (f64, f64), b| (a.0.max(b.0), a.1.max(b.1)));
    used.into_iter().map(|per_call| Sample { per_call, delays }).collect()
}

fn main() {
    if !can_make_namespaces("copies") {
        return;
    }
    let rounds = number("ROUNDS", "3");
    let size = (number("RATE", "1200"), number("BENCH_SECONDS", "10"));
    let bed = Bed::new(V4, "");
    let edit = |_: &Path, config: String| groups::configured(&config, 3);
    let three = Three::with(Plan { edit, ..Plan::default() });
    three.spread(3);
    three.lead(2);
    let members = [1, 2, 3].map(|n| three.node(n));
    let _callees = [
        bed.callee("uas-answer.xml", "-buff_size 4194304"),
        three.callee("uas-answer.xml", "-buff_size 4194304"),
    ];
    print_idle(&[bed.node(), members[1], members[2]]);
    let floating = ["10.1.0.100", "10.1.0.101", "10.1.0.102"];
    let mut runs: [Vec<Sample>; PARTS.len()] = Default::default();
    let busiest_first = |a: &Sample, b: &Sample| b.per_call.all().total_cmp(&a.per_call.all());
    for round in 0..=rounds {
        three.lead(1);
        let to_single = (&*bed.net.ns("out"), bed.dir.path(), &["203.0.113.5"][..]);
        let mut third = load(to_single, (size.0 / 3, size.1), &[bed.node()]).remove(0);
        third.per_call = third.per_call.since(&Usage::default(), 3.0);
        let alone = load(to_single, size, &[bed.node()]);
        let outside = three.net.ns("out");
        let mut leading = load((&outside, three.dir.path(), &floating[..1]), size, &members);
        leading[1..].sort_by(busiest_first);
        three.lead(2);
        let one_active = load((&outside, three.dir.path(), &floating[..1]), size, &members);
        let mut all_active = load((&outside, three.dir.path(), &floating), size, &members);
        all_active.sort_by(busiest_first);
        assert_eq!([1, 2, 3].map(|group| three.holder_of(group)), [1, 2, 3], "addresses moved");
        let samples = alone.into_iter().chain(leading).chain(one_active);
        let samples = samples.chain(all_active.into_iter().take(2)).chain([third]);
        if round > 0 {
            runs.iter_mut().zip(samples).for_each(|(run, sample)| run.push(sample));
        }
    }
    print(size.0, &runs);
}

fn print_idle(nodes: &[&Node; 3]) {
    let before = nodes.map(Usage::of);
    std::thread::sleep(IDLE);
    let percent = |n: usize| Usage::of(nodes[n]).since(&before[n], IDLE.as_secs_f64()).all() / 1e4;
    let [alone, leader, follower] = [0, 1, 2].map(percent);
    println!(
        "idle, % of a core: no cluster {alone:.1}, leader {leader:.1}, follower {follower:.1}"
    );
}

fn print(rate: u64, runs: &[Vec<Sample>; PARTS.len()]) {
    println!("CPU us per call at {rate} calls/s, medians of {} rounds", runs[0].len());
    println!("| thread | {} |", PARTS.join(" | "));
    println!("|---|{}", "---|".repeat(PARTS.len()));
    let medians = |value: &dyn Fn(&Sample) -> f64| {
        runs.each_ref().map(|samples| median(samples.iter().map(value)))
    };
    let row = |name: &str, digits: usize, values: [f64; PARTS.len()]| {
        println!("| {name} | {} |", values.map(|value| format!("{value:.digits$}")).join(" | "));
    };
    let samples = runs.iter().flatten();
    let names: BTreeSet<&String> = samples.flat_map(|one| one.per_call.threads.keys()).collect();
    for name in names {
        let times = medians(&|sample| *sample.per_call.threads.get(name).unwrap_or(&0.0));
        if times.iter().any(|us| *us >= 1.0) {
            row(name, 0, times);
        }
    }
    row("all", 0, medians(&|sample| sample.per_call.all()));
    let ratios = runs.each_ref().map(|samples| {
        let rounds = samples.iter().zip(&runs[0]);
        median(rounds.map(|(own, alone)| own.per_call.all() / alone.per_call.all()))
    });
    row("ratio", 2, ratios);
    row("wake-ups", 1, medians(&|sample| sample.per_call.wake_ups));
    row("INVITE to 200, p50 in ms", 0, medians(&|sample| sample.delays.0));
    row("p99", 0, medians(&|sample| sample.delays.1));
    println!("three active nodes carry {:.2} times as much as one alone", 1.0 / ratios[BUSIEST]);
}
