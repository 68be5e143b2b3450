//! Fails when a call in the core becomes dearer.
//!
//! Callgrind counts the instructions, which do not depend on the load of the machine. An optimised build
//! would take too long, so the count is that of the tests' own build. `benches/instructions.rs` gives the
//! count of a release, and its parts.

#[path = "../benches/common/call.rs"]
#[expect(dead_code, reason = "only the benchmarks use the stream of calls")]
mod call;
#[path = "../benches/common/callgrind.rs"]
mod callgrind;

use std::process::Command;
use std::time::Duration;

use call::{Bench, Meter, hang_up, set_up};

/// The instructions of a call with a media session, as `.ci/run` builds it with [`COMPILER`] on x86-64.
const RECORDED: u64 = 1_427_000;
const COMPILER: &str = "rustc 1.100.";
/// The allowed change of that build's count, in percent.
const TOLERANCE: u64 = 3;
/// The allowed rise with another compiler or other settings, which make different code.
const TOLERANCE_OF_OTHER_BUILDS: u64 = 30;

const CALLS: u32 = 20;
/// Set for the process that runs under callgrind.
const CHILD: &str = "COUNTED_CALLS";

struct Callgrind {
    is_warm: bool,
}

impl Meter for Callgrind {
    fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        if self.is_warm { callgrind::counted(work) } else { work() }
    }
}

fn make_calls() {
    let mut bench = Bench::new(Callgrind { is_warm: false }, true);
    for n in 0..2 * CALLS {
        bench.meter.is_warm = n >= CALLS;
        bench.now += Duration::from_millis(1);
        let (contact, to) = set_up(&mut bench, n);
        hang_up(&mut bench, n, &contact, &to);
    }
}

fn is_the_recorded_build() -> bool {
    let version = Command::new("rustc").arg("--version").output();
    cfg!(all(target_arch = "x86_64", debug_assertions))
        && option_env!("CARGO_PROFILE_DEV_CODEGEN_UNITS") == Some("1")
        && version.is_ok_and(|version| version.stdout.starts_with(COMPILER.as_bytes()))
}

#[test]
fn a_call_takes_the_recorded_number_of_instructions() {
    if std::env::var_os(CHILD).is_some() {
        return make_calls();
    }
    let Some(totals) = callgrind::totals(&[], (CHILD, "1")) else {
        return sbc_skip::skip("instructions", "no valgrind here");
    };
    let count = totals[0] / u64::from(CALLS);
    let is_exact = is_the_recorded_build();
    let tolerance = if is_exact { TOLERANCE } else { TOLERANCE_OF_OTHER_BUILDS };
    assert!(
        count <= RECORDED * (100 + tolerance) / 100,
        "a call takes {count} instructions, over {tolerance} % more than {RECORDED}"
    );
    // Otherwise later changes could use up a gain unseen.
    assert!(
        !is_exact || count >= RECORDED * (100 - TOLERANCE) / 100,
        "a call takes only {count} instructions: lower RECORDED"
    );
}
