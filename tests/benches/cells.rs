//! Measures the protected calls a second of one, two and four cells behind one front.
//!
//! Method: two cores are full long before a log is, so the Raft thread of each cell's leader gets `RAFT_PERCENT`
//! of a core. SIPp offers `RATE` calls a second for each cell, more than it can then commit, for
//! `BENCH_SECONDS`. Each of `ROUNDS` rounds plays all sizes, so that a busy machine affects them alike.

use std::time::Duration;

use sbc_tests::can_make_namespaces;
use sbc_tests::fleet::Saturation;
use sbc_tests::load::{median, number};

const CELLS: [usize; 3] = [1, 2, 4];

/// The median, and the range in brackets.
fn spread(values: impl Iterator<Item = f64> + Clone) -> String {
    let least = values.clone().fold(f64::INFINITY, f64::min);
    let most = values.clone().fold(0.0, f64::max);
    format!("{:.2} ({least:.2} to {most:.2})", median(values))
}

fn main() {
    if !can_make_namespaces("cells") {
        return;
    }
    let time = Duration::from_secs(number("BENCH_SECONDS", "15"));
    let (rate, raft_percent) = (number("RATE", "450"), number("RAFT_PERCENT", "2"));
    let round = |_| CELLS.map(|cells| Saturation::measure(cells, rate, time, Some(raft_percent)));
    let rounds: Vec<[Saturation; 3]> = (0..number("ROUNDS", "9")).map(round).collect();
    println!(
        "| cells | protected calls a second | against one cell | CPU of the front / of the cells | \
         bytes of records for a call |"
    );
    println!("|---|---|---|---|---|");
    for (at, cells) in CELLS.into_iter().enumerate() {
        let of =
            |figure: fn(&Saturation) -> f64| rounds.iter().map(move |round| figure(&round[at]));
        println!(
            "| {cells} | {:.0} | {} | {} | {:.0} |",
            median(of(|it| it.protected_per_s)),
            spread(rounds.iter().map(|round| round[at].protected_per_s / round[0].protected_per_s)),
            spread(of(|it| it.front_share)),
            median(of(|it| it.bytes_per_call)),
        );
    }
}
