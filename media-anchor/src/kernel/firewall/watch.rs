//! The thread that reads the host's rules, and its verdict on the bypass.
//!
//! Reading may wait for the kernel's locks, so neither a relay thread nor the driver does it. The thread
//! polls, because the kernel gives no notice of iptables-legacy, nor of set elements that packets add.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;

use super::legacy;
use super::nftables::Nftables;
use super::packet::Packet;
use super::ruleset::{Ruleset, Unseen};
use super::tc::IngressFilters;
use super::trace::Age;
use crate::offload::{Firewall, MediaPorts};

const READ_EVERY: Duration = Duration::from_secs(1);
/// Without media, only the status needs the rules.
const IDLE_EVERY: Duration = Duration::from_secs(10);
/// The time between two readings is at least this multiple of a reading's CPU time. A container host
/// may have thousands of chains.
const GAP_BY_COST: u32 = 50;
/// A reading allows the bypass for this much longer than the time until the next one. So the bypass also
/// ends if the thread hangs.
const GRACE: Duration = Duration::from_secs(2);
/// Threads with media wake the reading thread this often.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// Maximum number of further readings that confirm a change.
const CONFIRMATIONS_MAX: usize = 2;
/// A reading fails if a table or set is deleted meanwhile, so this many failures in a row are ignored.
const FAILURES_MAX: u8 = 3;

/// The last reading, for the kernel relay, the relay threads and the status.
pub(super) struct Rules {
    began: Instant,
    /// Both times are milliseconds since `began`.
    valid_until_ms: AtomicU64,
    ask_at_ms: AtomicU64,
    has_obstacle: AtomicBool,
    is_stopped: AtomicBool,
    ruleset: ArcSwap<Ruleset>,
    bypass: Mutex<BypassVerdict>,
    reader: std::sync::OnceLock<Thread>,
}

#[derive(Default)]
struct BypassVerdict {
    ports: Vec<MediaPorts>,
    /// The reason why no packet may bypass the stack.
    obstacle: Option<String>,
}

/// The running thread. Dropping it ends the thread.
pub(super) struct Watch {
    pub(super) rules: Arc<Rules>,
    thread: Option<JoinHandle<()>>,
}

struct Reader {
    rules: Arc<Rules>,
    nftables: Nftables,
    filters: IngressFilters,
    /// The number of further updates in which a failed reading leaves the last one in force.
    failures_left: u8,
}

impl Watch {
    /// Reads the rules of the calling thread's network namespace, and starts the thread there.
    pub(super) fn start() -> io::Result<Watch> {
        let rules = Arc::new(Rules {
            began: Instant::now(),
            valid_until_ms: AtomicU64::new(0),
            ask_at_ms: AtomicU64::new(0),
            has_obstacle: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            ruleset: ArcSwap::default(),
            bypass: Mutex::default(),
            reader: std::sync::OnceLock::new(),
        });
        let mut reader = Reader {
            rules: rules.clone(),
            nftables: Nftables::open()?,
            filters: IngressFilters::open()?,
            failures_left: 0,
        };
        reader.update();
        let thread = std::thread::Builder::new().name("media-firewall".to_owned());
        let thread = thread.spawn(move || reader.run())?;
        rules.reader.get_or_init(|| thread.thread().clone());
        Ok(Watch { rules, thread: Some(thread) })
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.rules.is_stopped.store(true, Relaxed);
        self.rules.wake_reader();
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that reads the firewall had panicked");
        }
    }
}

impl Reader {
    fn run(mut self) {
        let mut read_at = Instant::now();
        let mut gap = Duration::ZERO;
        while !self.rules.is_stopped.load(Relaxed) {
            let now = Instant::now();
            let period = if self.rules.is_wanted(now) { gap } else { gap.max(IDLE_EVERY) };
            if let Some(left) = (read_at + period).checked_duration_since(now) {
                std::thread::park_timeout(left);
                continue;
            }
            let cpu_before = cpu_time();
            self.update();
            gap = READ_EVERY.max(cpu_time().saturating_sub(cpu_before) * GAP_BY_COST);
            read_at = Instant::now();
            self.rules.valid_until_ms.store(self.rules.ms(read_at + gap + GRACE), Relaxed);
        }
    }

    fn update(&mut self) {
        let ruleset = self.read_confirmed();
        if !ruleset.lacks_nftables {
            self.failures_left = FAILURES_MAX;
        } else if self.failures_left > 0 {
            self.failures_left -= 1;
            return;
        }
        if ruleset != *self.rules.ruleset() {
            self.rules.ruleset.store(Arc::new(ruleset));
            self.rules.judge_bypass();
        }
    }

    fn read_confirmed(&mut self) -> Ruleset {
        let mut ruleset = self.read();
        if ruleset == *self.rules.ruleset() {
            return ruleset;
        }
        // A reading takes several requests. If the operator replaces the rules between two of them, it
        // may have a policy of `drop` without the rules that accept media.
        for _ in 0..CONFIRMATIONS_MAX {
            let previous = std::mem::replace(&mut ruleset, self.read());
            if previous == ruleset {
                break;
            }
        }
        ruleset
    }

    fn read(&mut self) -> Ruleset {
        let mut ruleset = self.nftables.read().unwrap_or_else(|error| Ruleset {
            unseen: Some(Unseen::unreadable("nftables", &error)),
            lacks_nftables: true,
            ..Ruleset::default()
        });
        let legacy = legacy::read(&mut ruleset).err();
        ruleset.unseen = ruleset.unseen.or(legacy).or_else(|| self.filters.find_foreign());
        ruleset.base_chains.sort_by_key(|base| (base.hook, base.priority));
        ruleset
    }
}

impl Rules {
    pub(super) fn ruleset(&self) -> Arc<Ruleset> {
        self.ruleset.load_full()
    }

    /// Tells the thread that media depends on the rules now.
    pub(super) fn keep_fresh(&self, now: Instant) {
        if self.ms(now) >= self.ask_at_ms.load(Relaxed) {
            self.ask_at_ms.store(self.ms(now + ASK_EVERY), Relaxed);
            self.wake_reader();
        }
    }

    fn wake_reader(&self) {
        self.reader.get().into_iter().for_each(Thread::unpark);
    }

    fn is_wanted(&self, now: Instant) -> bool {
        let ask_at_ms = self.ask_at_ms.load(Relaxed);
        ask_at_ms > 0 && now < self.began + Duration::from_millis(ask_at_ms) + IDLE_EVERY
    }

    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_millis()).unwrap_or(u64::MAX)
    }

    fn judge_bypass(&self) {
        let mut verdict = self.bypass.lock();
        let obstacle = self.ruleset().bypass_obstacle(&verdict.ports);
        self.has_obstacle.store(obstacle.is_some(), Relaxed);
        if obstacle == verdict.obstacle {
            return;
        }
        match &obstacle {
            Some(reason) => tracing::info!(%reason, "no media bypasses the network stack"),
            None => tracing::info!("media may bypass the network stack again"),
        }
        verdict.obstacle = obstacle;
    }
}

impl Ruleset {
    /// In the bypass, one packet a second passes the stack and stands for the others. That is right for
    /// rules that drop, translate or rewrite all packets of a flow alike. It is wrong for rules that tell
    /// packets apart, and for marks, which a shaper needs on each packet.
    fn bypass_obstacle(&self, ports: &[MediaPorts]) -> Option<String> {
        let directions = ports.iter().flat_map(|ports| [(ports, false), (ports, true)]);
        let mut reasons = directions.filter_map(|(ports, is_outbound)| {
            let packet = Packet {
                is_outbound,
                local: ports.address,
                local_ports: ports.range.clone(),
                peer: None,
                device: None,
                dscp: None,
            };
            let effects = self.trace(&packet, Age::New);
            let chain = &self.chains[effects.inspects.or(effects.marks)?];
            Some(format!("{} must see each packet", chain.title))
        });
        reasons.next().or_else(|| self.unseen.as_ref().map(ToString::to_string))
    }
}

impl Firewall for Rules {
    fn set_media_ports(&self, ports: Vec<MediaPorts>) {
        self.bypass.lock().ports = ports;
        self.judge_bypass();
    }

    fn ask(&self, now: Instant) -> bool {
        self.keep_fresh(now);
        self.allows(now)
    }

    fn allows(&self, now: Instant) -> bool {
        self.ms(now) < self.valid_until_ms.load(Relaxed) && !self.has_obstacle.load(Relaxed)
    }

    fn obstacle(&self) -> Option<String> {
        self.bypass.lock().obstacle.clone()
    }
}

/// The CPU time of the calling thread.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}
