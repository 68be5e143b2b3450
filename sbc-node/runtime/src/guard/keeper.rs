//! The thread that follows the guard. It passes the guard's bans on to the kernel, the cluster and
//! the log, and ends bans whose time is up. Bans of the cluster are applied to the guard.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::{Duration, Instant};

use media_anchor::kernel::{self, BanTarget, Bans};
use parking_lot::Mutex;
use sbc_base::cidr::Cidr;
use sbc_base::supervisor::SUPERVISOR;
use sbc_contract::guard::{Ban, BanEvent, BanReason, DICTIONARY_AUTHOR, Guard};
use sbc_edge::telemetry::events::EventHub;
use sbc_store::bans::{BanChange, ClusterBan, ClusterBans};

use super::announced::AnnouncedBans;

/// The kernel's timeout for a ban without an end.
const ENDLESS: Duration = Duration::from_secs(10 * 365 * 86_400);
/// The time for which the thread sleeps when nothing is due.
const IDLE: Duration = Duration::from_secs(1);
/// Maximum number of log lines per second about single bans; one more line sums up the others.
const LINES_PER_SECOND: u32 = 20;
/// Maximum number of changes that the kernel gets at once.
const BATCH: usize = 4_096;

/// The origin of a ban for lists and events. Programs compare it, so it lacks the limit that a source
/// has reached by guessing.
pub fn origin(ban: &Ban) -> &str {
    if ban.by.starts_with(DICTIONARY_AUTHOR) { "dictionary" } else { &ban.by }
}

/// The running thread.
pub struct Keeper {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    added: [AtomicU64; REASONS.len()],
    ended: AtomicU64,
}

const REASONS: [BanReason; 5] = [
    BanReason::Flood,
    BanReason::Scanner,
    BanReason::Dictionary,
    BanReason::Fraud,
    BanReason::Manual,
];

impl Keeper {
    /// Follows `guard` from now on.
    ///
    /// # Errors
    /// If no thread can be made.
    pub fn start(
        guard: Arc<Guard>,
        kernel: Arc<Bans>,
        cluster: Option<ClusterBans>,
        events: EventHub,
    ) -> io::Result<Keeper> {
        let shared = Arc::new(Shared::default());
        if let Some(cluster) = &cluster {
            let guard = Arc::clone(&guard);
            cluster.on_applied(move |change| applied(&guard, change));
        }
        let thread_state = KeeperThread {
            guard: Arc::clone(&guard),
            kernel,
            cluster,
            events,
            shared: Arc::clone(&shared),
            announced: AnnouncedBans::default(),
            lines: (Instant::now(), 0),
        };
        let body = move || {
            let _watch = SUPERVISOR.watch("bans");
            thread_state.run();
        };
        let thread = std::thread::Builder::new().name("guard".to_owned()).spawn(body)?;
        let sleeper: OnceLock<Thread> = OnceLock::from(thread.thread().clone());
        guard.on_change(Box::new(move || {
            if let Some(sleeper) = sleeper.get() {
                sleeper.unpark();
            }
        }));
        // The guard may have banned a source before it could wake the thread.
        thread.thread().unpark();
        Ok(Keeper { shared, thread: Mutex::new(Some(thread)) })
    }

    /// Number of new bans, by reason.
    pub fn added(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let value = |cell: &AtomicU64| cell.load(Ordering::Relaxed);
        REASONS.iter().zip(&self.shared.added).map(move |(r, cell)| (r.as_str(), value(cell)))
    }

    /// Bans that ran out or were lifted.
    pub fn ended(&self) -> u64 {
        self.shared.ended.load(Ordering::Relaxed)
    }

    /// Ends the thread and lifts the kernel's bans.
    pub fn stop(&self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            thread.thread().unpark();
            if thread.join().is_err() {
                tracing::error!("the thread of the guard had panicked");
            }
        }
    }
}

/// Applies the cluster's bans to the guard. They are not proposed to the cluster again.
fn applied(guard: &Guard, change: &BanChange) {
    let now = Instant::now();
    match change {
        BanChange::Added(ban) => take(guard, now, ban),
        BanChange::Removed(net) => {
            guard.lift_shared(net);
        }
        BanChange::All(bans) => {
            let wanted: std::collections::HashSet<Cidr> = bans.iter().map(|b| b.net).collect();
            for ban in guard.bans(now) {
                if ban.shared && !wanted.contains(&ban.net) {
                    guard.lift_shared(&ban.net);
                }
            }
            for ban in bans {
                take(guard, now, ban);
            }
        }
    }
}

fn take(guard: &Guard, now: Instant, ban: &ClusterBan) {
    let reason = REASONS.into_iter().find(|r| r.as_str() == ban.reason);
    let taken = guard.ban(Ban {
        net: ban.net,
        // Another release may have reasons that this one does not know.
        reason: reason.unwrap_or(BanReason::Flood),
        by: ban.by.as_str().into(),
        until: ban.left.and_then(|left| now.checked_add(left)),
        shared: true,
    });
    if let Err(error) = taken {
        tracing::debug!(net = %ban.net, %error, "cannot apply a ban of another node");
    }
}

/// The state of the thread.
struct KeeperThread {
    guard: Arc<Guard>,
    kernel: Arc<Bans>,
    cluster: Option<ClusterBans>,
    events: EventHub,
    shared: Arc<Shared>,
    announced: AnnouncedBans,
    /// The start of the current second, and the log lines since then.
    lines: (Instant, u32),
}

impl KeeperThread {
    fn run(mut self) {
        loop {
            let now = Instant::now();
            self.guard.tick(now);
            while self.changes() == BATCH {}
            if self.shared.stop.load(Ordering::Relaxed) {
                // No ban outlives the node. The kernel's table is deleted when the last handle of
                // the set is dropped.
                let _ = self.kernel.replace(Vec::new());
                return;
            }
            let due = self.guard.deadline().map(|at| at.saturating_duration_since(now));
            std::thread::park_timeout(due.unwrap_or(IDLE).clamp(Duration::from_millis(10), IDLE));
        }
    }

    /// Applies one batch of changes at most, and returns their number.
    fn changes(&mut self) -> usize {
        let (mut bans, mut lifted) = (Vec::new(), Vec::new());
        let mut count = 0;
        while count < BATCH
            && let Some(event) = self.guard.poll()
        {
            count += 1;
            match event {
                BanEvent::Added(ban) => {
                    // Order matters only for events of the same network, and this one is the
                    // latest.
                    let net = target(&ban.net);
                    if let Some(entry) = entry(&self.guard, &ban) {
                        lifted.retain(|t| *t != net);
                        bans.push(entry);
                    }
                    self.added(&ban);
                }
                BanEvent::Partial(net) => {
                    let gone = target(&net);
                    bans.retain(|b: &kernel::Ban| b.target != gone);
                    lifted.push(gone);
                }
                BanEvent::Removed { net, expired, shared } => {
                    let gone = target(&net);
                    bans.retain(|b: &kernel::Ban| b.target != gone);
                    lifted.push(gone);
                    self.removed(&net, expired, shared);
                }
                BanEvent::Lost => {
                    tracing::warn!(
                        "too many changes of bans at once: giving the kernel all bans again"
                    );
                    bans.clear();
                    lifted.clear();
                    let all = self.guard.bans(Instant::now());
                    self.announced.replace(&all);
                    let all = all.iter().filter_map(|ban| entry(&self.guard, ban)).collect();
                    self.log_refusal(self.kernel.replace(all));
                }
            }
        }
        if !lifted.is_empty() {
            self.log_refusal(self.kernel.lift(lifted));
        }
        if !bans.is_empty() {
            self.log_refusal(self.kernel.ban(bans));
        }
        count
    }

    /// Logs a refusal of the kernel. It costs CPU time, not safety: the guard drops the packets
    /// anyway.
    fn log_refusal(&self, taken: Result<(), kernel::NotTaken>) {
        match taken {
            Ok(()) | Err(kernel::NotTaken::NoKernel) => {}
            Err(error) => tracing::warn!(%error, "bans stay in userspace"),
        }
    }

    fn added(&mut self, ban: &Ban) {
        if self.announced.add(ban) {
            self.announce(ban);
        }
        if let (Some(cluster), false) = (&self.cluster, ban.shared) {
            let left = ban.until.map(|until| until.saturating_duration_since(Instant::now()));
            let proposed = cluster.propose_ban(ban.net, ban.reason.as_str(), &ban.by, left);
            if let Err(error) = proposed {
                tracing::debug!(net = %ban.net, %error, "not shared");
            }
        }
    }

    fn announce(&mut self, ban: &Ban) {
        if let Some(at) = REASONS.iter().position(|r| *r == ban.reason)
            && let Some(cell) = self.shared.added.get(at)
        {
            cell.fetch_add(1, Ordering::Relaxed);
        }
        if self.may_log() {
            let (reason, by) = (ban.reason.as_str(), &ban.by);
            tracing::warn!(net = %ban.net, reason, %by, cluster = ban.shared, "banned");
        }
        self.events.publish("ban.added", || {
            let details =
                vec![("reason", ban.reason.as_str().to_owned()), ("by", origin(ban).to_owned())];
            (ban.net.to_string(), details)
        });
    }

    fn removed(&mut self, net: &Cidr, expired: bool, shared: bool) {
        let is_time_up = self.announced.remove(Instant::now(), net);
        let expired = expired || (shared && is_time_up);
        self.shared.ended.fetch_add(1, Ordering::Relaxed);
        if self.may_log() {
            tracing::info!(%net, expired, "ban over");
        }
        self.events
            .publish("ban.over", || (net.to_string(), vec![("expired", expired.to_string())]));
        if let (Some(cluster), false, false) = (&self.cluster, expired, shared) {
            cluster.propose_unban(*net);
        }
    }

    /// Whether another line may be logged. Unknown sources cause these lines, so there is a limit
    /// per second.
    fn may_log(&mut self) -> bool {
        let now = Instant::now();
        let (since, lines) = &mut self.lines;
        if now.saturating_duration_since(*since) >= Duration::from_secs(1) {
            if *lines > LINES_PER_SECOND {
                let more = *lines - LINES_PER_SECOND;
                tracing::warn!(more, "further bans came and went within a second");
            }
            (*since, *lines) = (now, 0);
        }
        *lines = lines.saturating_add(1);
        *lines <= LINES_PER_SECOND
    }
}

fn target(net: &Cidr) -> BanTarget {
    BanTarget::prefix(net.addr(), net.prefix_len())
}

/// The kernel's form of a ban; `None` when it is over, or must let emergency calls pass.
fn entry(guard: &Guard, ban: &Ban) -> Option<kernel::Ban> {
    if guard.is_partial(Instant::now(), ban) {
        return None;
    }
    let lasts = match ban.until {
        None => ENDLESS,
        Some(until) => until.checked_duration_since(Instant::now())?,
    };
    (!lasts.is_zero()).then(|| kernel::Ban { target: target(&ban.net), lasts })
}

#[cfg(test)]
mod tests {
    use sbc_contract::guard::GuardConfig;

    use super::*;

    #[test]
    fn the_automatic_ban_of_an_office_stays_out_of_the_kernel() {
        let now = Instant::now();
        let guard = Guard::new(GuardConfig::default(), now);
        guard.note_known_host(now, [192, 0, 2, 1].into());
        for (net, reason, is_in_kernel) in [
            ("192.0.2.1", BanReason::Flood, false),
            ("192.0.2.1", BanReason::Manual, true),
            ("192.0.2.2", BanReason::Flood, true),
        ] {
            let net = net.parse().unwrap();
            let ban = Ban { net, reason, by: "test".into(), until: None, shared: true };
            assert_eq!(entry(&guard, &ban).is_some(), is_in_kernel, "{ban:?}");
        }
    }
}
