//! Counts instructions by running this program again under `valgrind --tool=callgrind`.

use std::hint::black_box;
use std::process::Command;

/// Callgrind collects while this function runs. It is selected by name, so it must not be inlined.
#[inline(never)]
pub(crate) fn counted<T>(work: impl FnOnce() -> T) -> T {
    black_box(work())
}

/// Runs this program with one more variable in its environment. Returns callgrind's totals for all calls of
/// [`counted`], the instructions first; `None` without valgrind.
pub(crate) fn totals(options: &[&str], (variable, value): (&str, &str)) -> Option<Vec<u64>> {
    let run = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null", "--collect-atstart=no"])
        .arg("--toggle-collect=*callgrind::counted*")
        .args(options)
        .arg(std::env::current_exe().expect("the path of this program"))
        .env(variable, value)
        .output()
        .ok()?;
    let report = String::from_utf8_lossy(&run.stderr);
    let line = report.lines().find_map(|line| line.split_once("Collected :"));
    let columns = line.into_iter().flat_map(|(_, columns)| columns.split_whitespace());
    let totals: Vec<u64> = columns.filter_map(|column| column.parse().ok()).collect();
    let has_counted = totals.first().is_some_and(|instructions| *instructions > 0);
    assert!(run.status.success() && has_counted, "callgrind: {report}");
    Some(totals)
}
