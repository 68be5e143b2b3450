//! The clock of the nodes and of Pebble, which jumps a day at a time. The test's own clocks stay real.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use sbc_kit::command::run;

pub(crate) const DAY_S: u64 = 86_400;
/// The sizes of the count and of one jump in the file, whose layout `clock.c` declares.
const COUNT_BYTES: u64 = 8;
const JUMP_BYTES: u64 = 16;

#[derive(Debug)]
pub(crate) struct Clock {
    file: File,
    jumps: AtomicU64,
    offset_s: AtomicU64,
    /// The environment of a process that follows this clock, each variable as `NAME=value`.
    pub(crate) variables: Vec<String>,
}

impl Clock {
    /// Compiles the library into `dir`, and makes room for `days` jumps.
    pub(crate) fn new(dir: &Path, days: u64) -> Clock {
        let library = dir.join("clock.so");
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O2", "-Wall", "-Wextra", "-o"]).arg(&library);
        run(compiler.arg(sbc_tests::root().join("tests/long_run/clock.c")));
        let path = dir.join("clock");
        let file = File::create(&path).expect("the clock's file");
        file.set_len(COUNT_BYTES + (days + 1) * JUMP_BYTES).expect("room for the jumps");
        let variables = vec![
            format!("LD_PRELOAD={}", library.display()),
            format!("SBC_CLOCK_FILE={}", path.display()),
        ];
        let clock = Clock { file, jumps: 0.into(), offset_s: 0.into(), variables };
        // The run begins just after midnight, so that the traffic of one day has one date. It begins
        // more than a day ahead, so that the library can tell shifted file times from real ones.
        clock.jump(2 * DAY_S - real_time().as_secs() % DAY_S + 60);
        clock
    }

    /// The environment of a Go program that follows this clock.
    pub(crate) fn variables_of_go(&self) -> Vec<String> {
        [&self.variables[..], &["SBC_CLOCK_VDSO=1".to_owned()]].concat()
    }

    pub(crate) fn jump(&self, seconds: u64) {
        let offset_s = self.offset_s.fetch_add(seconds, Ordering::Relaxed) + seconds;
        let index = self.jumps.fetch_add(1, Ordering::Relaxed);
        let real_ns = u64::try_from(real_time().as_nanos()).expect("a time before 2554");
        let jump = [real_ns.to_ne_bytes(), offset_s.to_ne_bytes()].concat();
        self.file.write_all_at(&jump, COUNT_BYTES + index * JUMP_BYTES).expect("the jump");
        self.file.write_all_at(&(index + 1).to_ne_bytes(), 0).expect("the count");
    }

    /// The time since the Unix epoch.
    pub(crate) fn now(&self) -> Duration {
        real_time() + Duration::from_secs(self.offset_s.load(Ordering::Relaxed))
    }
}

impl TimeProvider for Clock {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.now()))
    }
}

fn real_time() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970")
}
