//! Decides whether packets may bypass the network stack: only while the network namespace has no rule
//! that they would skip.
//!
//! ```text
//! netlink.rs   the rules of nftables and iptables-nft, and TC filters, with their notices
//! legacy.rs    the rules of iptables-legacy, of which the kernel gives no notice
//! ```
//!
//! A thread of its own reads the rules, because that may wait for the kernel's locks. It listens to
//! notices only while the bypass is in use, so an idle node pays one reading in [`IDLE_EVERY`].

mod legacy;
mod netlink;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use media_sockets::{Events, Interest, Poller, Waker};
use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;

use netlink::{Notices, RuleReader};

const READ_EVERY: Duration = Duration::from_secs(1);
/// Without media, only the status needs the rules.
const IDLE_EVERY: Duration = Duration::from_secs(10);
/// The least time between two readings, however many notices come.
const READ_GAP: Duration = Duration::from_millis(10);
/// Without the bypass, that time is also at least this multiple of a reading's CPU time. A container
/// host may have thousands of chains.
const GAP_BY_COST: u32 = 500;
/// A reading allows the bypass for this long, so it also ends if the thread hangs.
const VALID_FOR: Duration = Duration::from_secs(3);
/// Relay threads that want the bypass wake the thread this often.
const ASK_EVERY: Duration = Duration::from_secs(5);

const WAKER: u64 = 0;
const NOTICE: u64 = 1;

/// The reason why each packet must take the network stack.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BypassObstacle {
    #[error("the chain {chain:?} of the nftables table {table:?} must see each packet")]
    Nftables { table: String, chain: String },
    #[error("the table {table:?} of {program} must see each packet")]
    Legacy { program: &'static str, table: String },
    #[error("a TC ingress filter of the device with index {device} must see each packet")]
    Filter { device: u32 },
    #[error(
        "the rules of {of} cannot be read: {error}; if there are none, set media.bypass = \"always\""
    )]
    Unknown { of: &'static str, error: String },
}

impl BypassObstacle {
    fn unknown(of: &'static str, error: &io::Error) -> BypassObstacle {
        BypassObstacle::Unknown { of, error: error.to_string() }
    }
}

/// The result of the last reading, for the relay threads and the status.
pub(crate) struct Firewall {
    began: Instant,
    /// Both times are milliseconds since `began`.
    allowed_until_ms: AtomicU64,
    ask_at_ms: AtomicU64,
    obstacle: Mutex<Option<BypassObstacle>>,
    is_stopped: AtomicBool,
    waker: Waker,
}

/// The thread that reads the rules.
pub(crate) struct FirewallWatch {
    firewall: Arc<Firewall>,
    rules: RuleReader,
    poller: Poller,
    /// `Some` while the bypass is allowed.
    notices: Option<Notices>,
}

impl Firewall {
    /// Whether a relay thread that has packets for the bypass may use it now.
    pub(crate) fn ask(&self, now: Instant) -> bool {
        if self.ms(now) >= self.ask_at_ms.load(Relaxed) {
            self.ask_at_ms.store(self.ms(now + ASK_EVERY), Relaxed);
            self.waker.wake();
        }
        self.allows(now)
    }

    pub(crate) fn allows(&self, now: Instant) -> bool {
        self.ms(now) < self.allowed_until_ms.load(Relaxed)
    }

    pub(crate) fn obstacle(&self) -> Option<BypassObstacle> {
        self.obstacle.lock().clone()
    }

    /// Ends [`FirewallWatch::run`].
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, Relaxed);
        self.waker.wake();
    }

    fn is_wanted(&self, now: Instant) -> bool {
        let ask_at_ms = self.ask_at_ms.load(Relaxed);
        ask_at_ms > 0 && now < self.began + Duration::from_millis(ask_at_ms) + IDLE_EVERY
    }

    fn ms(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_millis()).unwrap_or(u64::MAX)
    }

    fn report(&self, obstacle: Option<BypassObstacle>) {
        if std::mem::replace(&mut *self.obstacle.lock(), obstacle.clone()) == obstacle {
            return;
        }
        match obstacle {
            Some(reason) => tracing::info!(%reason, "no media bypasses the network stack"),
            None => tracing::info!("media may bypass the network stack again"),
        }
    }
}

impl FirewallWatch {
    /// Reads the rules of the calling thread's network namespace for the first time.
    pub(crate) fn open() -> io::Result<FirewallWatch> {
        let firewall = Arc::new(Firewall {
            began: Instant::now(),
            allowed_until_ms: AtomicU64::new(0),
            ask_at_ms: AtomicU64::new(0),
            obstacle: Mutex::new(None),
            is_stopped: AtomicBool::new(false),
            waker: Waker::new()?,
        });
        let poller = Poller::new()?;
        poller.add_waker(&firewall.waker, WAKER)?;
        let mut watch =
            FirewallWatch { firewall, rules: RuleReader::open()?, poller, notices: None };
        watch.judge(Instant::now());
        Ok(watch)
    }

    pub(crate) fn firewall(&self) -> Arc<Firewall> {
        self.firewall.clone()
    }

    /// Runs until [`Firewall::stop`], in the namespace of [`FirewallWatch::open`].
    pub(crate) fn run(mut self) {
        self.wait(Duration::ZERO, IDLE_EVERY);
        while !self.firewall.is_stopped.load(Relaxed) {
            let (now, cpu_before) = (Instant::now(), cpu_time());
            self.judge(now);
            let gap = match self.notices {
                Some(_) => READ_GAP,
                None => READ_GAP.max(cpu_time().saturating_sub(cpu_before) * GAP_BY_COST),
            };
            self.wait(gap, if self.firewall.is_wanted(now) { READ_EVERY } else { IDLE_EVERY });
        }
    }

    /// Reads the rules, and allows or ends the bypass.
    fn judge(&mut self, now: Instant) {
        let is_wanted = self.firewall.is_wanted(now);
        let mut checked = self.check();
        if checked.is_ok() && is_wanted && self.notices.is_none() {
            // A rule may have come between the reading and the subscription.
            checked = self.subscribe().and_then(|()| self.check());
        }
        if checked.is_ok() && is_wanted {
            self.firewall.allowed_until_ms.store(self.firewall.ms(now + VALID_FOR), Relaxed);
        } else {
            self.firewall.allowed_until_ms.store(0, Relaxed);
            self.notices = None;
        }
        self.firewall.report(checked.err());
    }

    fn check(&mut self) -> Result<(), BypassObstacle> {
        self.rules.check()?;
        legacy::check()
    }

    fn subscribe(&mut self) -> Result<(), BypassObstacle> {
        let unknown = |error| BypassObstacle::unknown("nftables and TC", &error);
        let notices = Notices::open().map_err(unknown)?;
        for socket in notices.sockets() {
            self.poller.add(socket, NOTICE, Interest::READ).map_err(unknown)?;
        }
        self.notices = Some(notices);
        Ok(())
    }

    /// Waits for `gap`, and then until a wake, a notice of a rule, or the end of `period`. A stop ends
    /// it at once.
    fn wait(&mut self, gap: Duration, period: Duration) {
        let (began, mut events) = (Instant::now(), Events::new(3));
        let mut time = period.max(gap);
        while let Some(left) = time.checked_sub(began.elapsed())
            && !self.firewall.is_stopped.load(Relaxed)
        {
            if self.poller.wait(&mut events, Some(left)).is_err()
                || events.iter().any(|event| event.token == WAKER)
                || self.notices.as_mut().is_some_and(Notices::has_changed)
            {
                time = gap;
            }
        }
    }
}

/// The CPU time of the calling thread.
fn cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}
