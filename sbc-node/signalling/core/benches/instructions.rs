//! Counts the instructions of one operation: parsing, writing, SDP, a whole call (INVITE to BYE) of the
//! B2BUA and of the proxy, and a registration with digest in the core. Unlike times, they do not depend on the load of the
//! machine, so that a change of one percent is visible.
//!
//! Each operation is warmed up and then runs in `counted`, often enough to spread rare costs such
//! as growing tables. The instructions are counted in one of two ways:
//!
//! - by the hardware counter for user-mode instructions (`perf_event_open`), if the system has one;
//! - otherwise, as in most virtual machines, by `valgrind --tool=callgrind`. The program then runs
//!   itself once per operation, and callgrind collects inside `counted` only. It also counts misses
//!   of a first-level instruction cache of 32 KiB.
//!
//! The allocator is that of the node. Calls follow each other after 1 ms, so that timers and tables
//! are as full as at 1,000 calls per second.
//!
//! `cargo bench -p sbc-core --bench instructions` (a text after `--` selects operations by name).

#[path = "common/call.rs"]
mod call;
#[path = "common/callgrind.rs"]
mod callgrind;
#[path = "../../../src/global_allocator.rs"]
mod global_allocator;
#[path = "common/message.rs"]
mod message;
#[path = "common/proxy.rs"]
mod proxy;
#[path = "common/register.rs"]
mod register;

use std::fs::File;
use std::hint::black_box;
use std::io::Read;
use std::net::SocketAddr;
use std::os::fd::FromRawFd;
use std::time::Duration;

use call::{Bench, Meter, STEPS_PER_SECOND, Stream, hang_up, set_up};
use message::{b_leg, invite, rewrite_sdp, routing_headers};
use sbc_core::ids::HintKey;
use sbc_core::sip::{self, Limits};

/// Environment variable with the operation that the child process runs.
const CHILD: &str = "COUNTED_OPERATION";

/// Names of the operations.
const OPERATIONS: [&str; 14] = [
    "parse: index of a 988-byte INVITE",
    "parse with the headers that routing needs",
    "parse and validate",
    "owning shard of a message",
    "write the B-leg INVITE",
    "write a 180 response",
    "SDP parse, rewrite, write",
    "whole call, signalling only",
    "whole call, media session set up",
    "registration with digest: 401 and 200",
    "the same, 16 that came together",
    "whole call, at 2,000 a second",
    "call through the proxy, stateful",
    "call through the proxy, stateless",
];

/// The hardware counter of user-mode instructions of this thread.
struct Counter(File);

impl Counter {
    /// `None` if the machine has no such counter or the system denies access.
    fn open() -> Option<Counter> {
        /// The first version of `struct perf_event_attr`, 64 bytes.
        #[repr(C)]
        struct Attr {
            kind: u32,
            size: u32,
            config: u64,
            sampling: [u64; 3],
            flags: u64,
            rest: [u64; 2],
        }
        const HARDWARE: u32 = 0;
        const INSTRUCTIONS: u64 = 1;
        const EXCLUDE_KERNEL_AND_HYPERVISOR: u64 = 0b110_0000;
        let attr = Attr {
            kind: HARDWARE,
            size: 64,
            config: INSTRUCTIONS,
            sampling: [0; 3],
            flags: EXCLUDE_KERNEL_AND_HYPERVISOR,
            rest: [0; 2],
        };
        // SAFETY: `attr` is a complete attribute structure of the size that it declares. The other
        // arguments are numbers: this thread, any CPU, no group, no flags.
        let fd = unsafe { libc::syscall(libc::SYS_perf_event_open, &raw const attr, 0, -1, -1, 0) };
        let fd = i32::try_from(fd).ok().filter(|fd| *fd >= 0)?;
        // SAFETY: the descriptor is new, and nothing else owns it.
        Some(Counter(unsafe { File::from_raw_fd(fd) }))
    }

    fn read(&mut self) -> u64 {
        let mut count = [0; 8];
        self.0.read_exact(&mut count).expect("the counter");
        u64::from_ne_bytes(count)
    }
}

/// Counts the instructions of the work, by the hardware counter or by the surrounding callgrind.
struct Instructions {
    /// False while warming up.
    on: bool,
    counter: Option<Counter>,
    spent: u64,
}

impl Meter for Instructions {
    fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        if !self.on {
            return work();
        }
        let before = self.counter.as_mut().map_or(0, Counter::read);
        let done = callgrind::counted(work);
        self.spent += self.counter.as_mut().map_or(0, Counter::read) - before;
        done
    }
}

fn repeat<T>(meter: &mut Instructions, mut work: impl FnMut() -> T) -> u32 {
    const TIMES: u32 = 1_000;
    for _ in 0..100 {
        black_box(work());
    }
    for _ in 0..TIMES {
        meter.run(&mut work);
    }
    TIMES
}

fn calls(meter: Instructions, media: bool) -> (Instructions, u32) {
    const WARM: u32 = 200;
    const CALLS: u32 = 800;
    let mut bench = Bench::new(Instructions { on: false, ..meter }, media);
    let call = |bench: &mut Bench<Instructions>, n| {
        bench.now += Duration::from_millis(1);
        let (contact, to) = set_up(bench, n);
        hang_up(bench, n, &contact, &to);
    };
    for n in 0..WARM {
        call(&mut bench, n);
    }
    bench.meter.on = true;
    for n in WARM..WARM + CALLS {
        call(&mut bench, n);
    }
    (bench.meter, CALLS)
}

fn proxied_calls(meter: Instructions, is_stateless: bool) -> (Instructions, u32) {
    const WARM: u32 = 200;
    const CALLS: u32 = 800;
    let mut bench = proxy::bench(meter, is_stateless);
    for n in 0..WARM + CALLS {
        bench.meter.on = n >= WARM;
        bench.now += Duration::from_millis(1);
        proxy::call(&mut bench, n);
    }
    (bench.meter, CALLS)
}

/// Counts calls in batches: eight begin every four milliseconds, and each lasts a second.
fn streaming(meter: Instructions) -> (Instructions, u32) {
    let mut stream = Stream::new(Bench::new(Instructions { on: false, ..meter }, false));
    for _ in 0..2 * STEPS_PER_SECOND {
        stream.advance();
    }
    let before = stream.ended;
    stream.bench.meter.on = true;
    for _ in 0..STEPS_PER_SECOND {
        stream.advance();
    }
    let ended = stream.ended - before;
    (stream.bench.meter, ended)
}

fn registrations(meter: Instructions, together: u32) -> (Instructions, u32) {
    /// Registers every user once, so that only refreshes are counted.
    const WARM: u32 = 5_000;
    const TIMES: u32 = 4_800;
    let mut bench = register::Bench::new(Instructions { on: false, ..meter });
    bench.register(0, WARM);
    bench.meter.on = true;
    let firsts = (WARM..WARM + TIMES).step_by(together as usize);
    firsts.for_each(|first| bench.register(first, together));
    (bench.meter, TIMES)
}

/// Runs an operation repeatedly. Returns the total of instructions (0 under callgrind) and the
/// number of runs.
fn operate(name: &str, counter: Option<Counter>) -> (u64, u32) {
    let mut meter = Instructions { on: true, counter, spent: 0 };
    let limits = Limits::default();
    let data = invite();
    let message = sip::parse(data.clone(), &limits).expect("invite");
    let rtp: SocketAddr = "198.51.100.1:40000".parse().expect("address");
    let rtcp: SocketAddr = "198.51.100.1:40001".parse().expect("address");
    let body = rewrite_sdp(message.body(), rtp, rtcp);
    let hints = HintKey::new(7);
    let parse = || sip::parse(data.clone(), &limits).expect("invite");
    let at = OPERATIONS.iter().position(|o| *o == name);
    let times = match at.unwrap_or(OPERATIONS.len()) {
        0 => repeat(&mut meter, parse),
        1 => repeat(&mut meter, || routing_headers(&parse())),
        2 => repeat(&mut meter, || sip::validate(&parse()).is_ok()),
        3 => repeat(&mut meter, || hints.of_message(&data)),
        4 => repeat(&mut meter, || b_leg(&message, &body)),
        5 => repeat(&mut meter, || {
            sip::response(&message, 180, "", Some("0f1e2d3c"), Some(rtp)).finish()
        }),
        6 => repeat(&mut meter, || rewrite_sdp(message.body(), rtp, rtcp)),
        9 | 10 => {
            let (counted, times) = registrations(meter, if at == Some(10) { 16 } else { 1 });
            meter = counted;
            times
        }
        11 => {
            let (counted, times) = streaming(meter);
            meter = counted;
            times
        }
        12 | 13 => {
            let (counted, times) = proxied_calls(meter, at == Some(13));
            meter = counted;
            times
        }
        n => {
            let (counted, calls) = calls(meter, n == 8);
            meter = counted;
            calls
        }
    };
    (meter.spent, times)
}

/// Runs an operation in a child process under callgrind. Returns the instructions and the misses of
/// the first-level instruction cache; `None` without valgrind.
fn simulate(name: &str) -> Option<(u64, u64)> {
    let caches = ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=1048576,16,64"];
    // The columns are Ir, Dr, Dw, I1mr and further ones.
    callgrind::totals(&caches, (CHILD, name)).map(|totals| (totals[0], totals[3]))
}

fn main() {
    if let Ok(name) = std::env::var(CHILD) {
        operate(&name, None);
        return;
    }
    let hardware = Counter::open().is_some();
    let wanted =
        |name: &&str| std::env::args().skip(1).all(|a| a.starts_with('-') || name.contains(&a));
    for name in OPERATIONS.into_iter().filter(wanted) {
        let (spent, times) = operate(name, Counter::open());
        let each = |n: u64| n / u64::from(times);
        if hardware {
            println!("{name:<44} {:>9} instructions", each(spent));
            continue;
        }
        let Some((spent, missed)) = simulate(name) else {
            println!(
                "instructions: not counted, because this machine gives no hardware counter and valgrind is not installed"
            );
            return;
        };
        println!("{name:<44} {:>9} instructions {:>6} misses", each(spent), each(missed));
    }
    println!("counted by {}", if hardware { "the processor" } else { "callgrind" });
}
