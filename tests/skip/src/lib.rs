//! The one way in which a test of any crate ends early for lack of a tool or a right.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Reports that `test`, or a part of it, cannot run on this machine. The caller then returns.
///
/// The report goes to standard error and to the file that `SBC_TEST_SKIPS` names, from which
/// `make test` prints its summary.
///
/// # Panics
///
/// In CI (`CI=true`), where every test must run.
#[track_caller]
pub fn skip(test: &str, reason: &str) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    let summary = std::env::var_os("SBC_TEST_SKIPS").map(PathBuf::from);
    report(test, reason, is_ci, summary.as_deref());
}

#[track_caller]
fn report(test: &str, reason: &str, is_ci: bool, summary: Option<&Path>) {
    // The summary counts lines, and a reason may quote several lines of a tool's output.
    let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(!is_ci, "{test} must run in CI: {reason}");
    eprintln!("skipped {test}: {reason}");
    if let Some(path) = summary {
        // A single appending write keeps the lines of parallel tests apart.
        let line = format!("{test}: {reason}\n");
        let file = OpenOptions::new().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the summary of skips");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "browser must run in CI: no chromium")]
    fn a_skip_fails_in_ci() {
        report("browser", "no chromium", true, None);
    }

    #[test]
    fn elsewhere_each_skip_is_one_line_of_the_summary() {
        let path = std::env::temp_dir().join(format!("sbc-skips-{}", std::process::id()));
        report("browser", "no chromium", false, Some(&path));
        report("relay", "setcap failed:\n  not permitted\n", false, Some(&path));
        let summary = std::fs::read_to_string(&path).expect("the summary");
        std::fs::remove_file(&path).expect("removed");
        assert_eq!(summary, "browser: no chromium\nrelay: setcap failed: not permitted\n");
    }
}
