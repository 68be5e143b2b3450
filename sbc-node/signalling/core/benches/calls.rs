//! The cost of a whole call in the core: INVITE with SDP, 180, 200, ACK, BYE, 200, media bound on
//! both sides, dialog committed.
//!
//! Prints the CPU time per call inside `Core`: for single calls, and for 2,000 calls a second in
//! batches, without and with a sleep of the processor before each batch. Also prints the heap bytes
//! per established call, and per ended call whose transactions still exist.
//!
//! `cargo bench -p sbc-core --bench calls`

#[path = "common/call.rs"]
mod call;
#[path = "common/clock.rs"]
mod clock;

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use call::{Bench, Meter, STEPS_PER_SECOND, Stream, hang_up, set_up};
use clock::cpu_time;
use sbc_core::contract::{Input, ShardCore};

/// Counts the allocated bytes.
struct Counting;

static HEAP: AtomicUsize = AtomicUsize::new(0);

// SAFETY: every call goes to the system allocator unchanged; the counter touches none of its
// memory.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP.fetch_add(layout.size(), Ordering::Relaxed);
        // SAFETY: the caller's promise about `layout` is passed on.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, ptr: *mut u8, layout: Layout) {
        HEAP.fetch_sub(layout.size(), Ordering::Relaxed);
        // SAFETY: `ptr` came from `alloc` above with this `layout`.
        unsafe { System.dealloc(ptr, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Sums up the CPU time.
#[derive(Default)]
struct Spent(Duration);

impl Meter for Spent {
    fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let start = cpu_time();
        let done = work();
        self.0 += cpu_time() - start;
        done
    }
}

/// Advances the clock until all transactions of ended calls are gone.
fn settle(bench: &mut Bench<Spent>) {
    bench.now += Duration::from_secs(120);
    bench.core.handle(bench.now, Input::Tick, &mut bench.anchor);
    while bench.core.poll().is_some() {}
}

/// Median CPU time per call at 2,000 calls a second. The thread sleeps before each batch of four
/// milliseconds, because other programs then evict its data from the processor's caches.
fn steady(sleep: Duration) -> Duration {
    let mut stream = Stream::new(Bench::new(Spent::default(), false));
    let mut costs: Vec<_> = (0..7)
        .map(|_| {
            stream.bench.meter = Spent::default();
            let before = stream.ended;
            for _ in 0..STEPS_PER_SECOND {
                if !sleep.is_zero() {
                    std::thread::sleep(sleep);
                }
                stream.advance();
            }
            stream.bench.meter.0 / (stream.ended - before).max(1)
        })
        .skip(2)
        .collect();
    costs.sort();
    costs[costs.len() / 2]
}

/// A number from the environment, for fewer calls under a simulator.
fn number(name: &str, default: u32) -> u32 {
    std::env::var(name).ok().and_then(|n| n.parse().ok()).unwrap_or(default)
}

fn main() {
    let mut bench = Bench::new(Spent::default(), true);

    // 1,000 calls per second for 20 s fill the transaction tables as far as they get.
    let per_round = number("CALLS_PER_ROUND", 1_000);
    let rounds = 20;
    let mut costs = Vec::new();
    for round in 0..rounds {
        bench.meter = Spent::default();
        for n in 0..per_round {
            bench.now += Duration::from_millis(1);
            let id = round * per_round + n;
            let (contact, to) = set_up(&mut bench, id);
            hang_up(&mut bench, id, &contact, &to);
        }
        costs.push(bench.meter.0 / per_round);
    }
    costs.sort();
    println!("one call, INVITE to BYE: {:?} median, {:?} least", costs[costs.len() / 2], costs[0]);

    for sleep in [0, 1_000, 4_000].map(Duration::from_micros) {
        println!(
            "one of 2,000 a second, {sleep:?} of sleep before each batch: {:?}",
            steady(sleep)
        );
    }

    let ended = (rounds * per_round) as usize;
    println!(
        "ended call: {} bytes of heap until its timers run out",
        HEAP.load(Ordering::Relaxed) / ended
    );
    settle(&mut bench);
    let before = HEAP.load(Ordering::Relaxed);
    let calls = number("CALLS_UP", 20_000);
    let up: Vec<_> = (0..calls).map(|n| set_up(&mut bench, 1_000_000 + n)).collect();
    let names: usize = up.iter().map(|(a, b)| a.capacity() + b.capacity() + 48).sum();
    settle(&mut bench);
    let held = HEAP.load(Ordering::Relaxed) - before - names;
    println!("established call: {} bytes of heap (tables grown included)", held / calls as usize);
    println!("{:?}", bench.core.stats());
}
