//! Runs the ban set on its own thread, so that the guard never waits for netlink.
//!
//! The guard decides whom to ban, and shares bans between nodes. `nft/ban.rs` implements the set.
//! If the kernel cannot be used, [`Bans::start`] logs this once, and the caller's own check in
//! userspace remains.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, TryRecvError, sync_channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::nft::{Ban, BanConfig, BanError, BanSet, BanTarget};

/// Maximum number of commands waiting for the thread.
const COMMANDS_MAX: usize = 4_096;
/// Maximum number of bans that are sent to the kernel together.
const ROUND_MAX: usize = 20_000;
const POLL_EVERY: Duration = Duration::from_millis(500);
/// Time limit for the answer to a listing.
const ANSWER_TIME: Duration = Duration::from_secs(5);

/// The status of the ban set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BanStatus {
    /// Whether bans are in the kernel. If not, only the caller's own check applies them.
    pub kernel: bool,
    /// The reason, as a sentence for operators.
    pub reason: String,
    /// Number of bans in force.
    pub bans: u64,
    /// Number of packets that the kernel dropped since the start.
    pub dropped: u64,
    /// Bans that the kernel does not hold: the set was full, the prefix too wide, or the kernel
    /// refused.
    pub refused: u64,
    /// Commands refused because the queue was full.
    pub overflows: u64,
}

/// The reason why a command was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotTaken {
    #[error("bans wait: the kernel takes them more slowly than they come")]
    Behind,
    #[error("bans are not kept in the kernel here")]
    NoKernel,
}

enum BanCommand {
    Ban(Vec<Ban>),
    Lift(Vec<BanTarget>),
    Replace(Vec<Ban>),
    List(SyncSender<Vec<Ban>>),
    Stop,
}

/// The running ban set, shared by all who ban. Dropping it lifts all bans and removes the table.
pub struct Bans {
    commands: Option<SyncSender<BanCommand>>,
    status: Arc<Mutex<BanStatus>>,
    thread: Option<JoinHandle<()>>,
}

impl Bans {
    /// A ban set without a kernel: all commands are refused. `reason` is shown in the status.
    pub fn off(reason: &str) -> Bans {
        let status = BanStatus { reason: reason.to_owned(), ..BanStatus::default() };
        Bans { commands: None, status: Arc::new(Mutex::new(status)), thread: None }
    }

    /// Creates the table in the calling thread's network namespace, replacing one that a dead
    /// process left. Never fails: without CAP_NET_ADMIN or nftables, the reason is logged once and
    /// shown in the status.
    pub fn start(config: BanConfig) -> Bans {
        match BanSet::open(config) {
            Ok(set) => Bans::run(set),
            Err(error) => {
                tracing::info!(%error, "bans are kept in userspace only");
                Bans::off(&error.to_string())
            }
        }
    }

    fn run(set: BanSet) -> Bans {
        let status = Arc::new(Mutex::new(BanStatus {
            kernel: true,
            reason: "nftables drops at ingress".to_owned(),
            ..BanStatus::default()
        }));
        let (commands, inbox) = sync_channel(COMMANDS_MAX);
        let keeper = Keeper { set, inbox, status: Arc::clone(&status) };
        let body = move || keeper.run();
        match std::thread::Builder::new().name("bans".to_owned()).spawn(body) {
            Ok(thread) => Bans { commands: Some(commands), status, thread: Some(thread) },
            Err(error) => Bans::off(&format!("no thread: {error}")),
        }
    }

    /// Bans sources or changes the end of their bans. Returns at once; the kernel follows within
    /// moments.
    pub fn ban(&self, bans: Vec<Ban>) -> Result<(), NotTaken> {
        self.command(BanCommand::Ban(bans))
    }

    /// Lifts bans. Targets that are not banned are ignored.
    pub fn lift(&self, targets: Vec<BanTarget>) -> Result<(), NotTaken> {
        self.command(BanCommand::Lift(targets))
    }

    /// Replaces all bans. An empty list lifts all.
    pub fn replace(&self, bans: Vec<Ban>) -> Result<(), NotTaken> {
        self.command(BanCommand::Replace(bans))
    }

    /// The bans in force with their remaining time. Waits up to five seconds for earlier commands, so
    /// signalling shards must not call it.
    pub fn list(&self) -> Result<Vec<Ban>, NotTaken> {
        let (answer, listed) = sync_channel(1);
        self.command(BanCommand::List(answer))?;
        listed.recv_timeout(ANSWER_TIME).map_err(|_| NotTaken::Behind)
    }

    /// The current status. Counters are up to a second old.
    pub fn status(&self) -> BanStatus {
        self.status.lock().clone()
    }

    fn command(&self, command: BanCommand) -> Result<(), NotTaken> {
        let Some(commands) = &self.commands else { return Err(NotTaken::NoKernel) };
        commands.try_send(command).map_err(|_| {
            self.status.lock().overflows += 1;
            NotTaken::Behind
        })
    }
}

impl Drop for Bans {
    fn drop(&mut self) {
        if let Some(commands) = self.commands.take() {
            // If the queue is full, the thread ends when the last sender is dropped.
            let _ = commands.try_send(BanCommand::Stop);
        }
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread of the drop set had panicked");
        }
    }
}

/// The state of the thread.
struct Keeper {
    set: BanSet,
    inbox: Receiver<BanCommand>,
    status: Arc<Mutex<BanStatus>>,
}

impl Keeper {
    fn run(mut self) {
        let mut next_poll = Instant::now() + POLL_EVERY;
        loop {
            let wait = next_poll.saturating_duration_since(Instant::now());
            match self.inbox.recv_timeout(wait) {
                Ok(command) => {
                    if !self.round(command) {
                        return;
                    }
                }
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if Instant::now() >= next_poll {
                next_poll = Instant::now() + POLL_EVERY;
                self.poll();
            }
            let bans = u64::try_from(self.set.len()).unwrap_or(u64::MAX);
            self.status.lock().bans = bans;
        }
    }

    /// Executes a command and the ones waiting behind it. Consecutive bans go to the kernel
    /// together. Returns false if the thread must end.
    fn round(&mut self, first: BanCommand) -> bool {
        let mut gathered = Vec::new();
        let mut command = Some(first);
        while let Some(now) = command.take() {
            match now {
                BanCommand::Ban(bans) => {
                    gathered.extend(bans);
                    if gathered.len() < ROUND_MAX {
                        match self.inbox.try_recv() {
                            Ok(next) => command = Some(next),
                            Err(TryRecvError::Empty | TryRecvError::Disconnected) => {}
                        }
                    }
                    continue;
                }
                BanCommand::Lift(targets) => {
                    self.ban(std::mem::take(&mut gathered));
                    if let Err(error) = self.set.lift(&targets) {
                        tracing::warn!(%error, "bans not lifted in the kernel");
                    }
                }
                BanCommand::Replace(bans) => {
                    // The replacement also covers the bans collected so far.
                    gathered.clear();
                    if let Err(error) = self.set.flush() {
                        tracing::warn!(%error, "bans not lifted in the kernel");
                    }
                    self.ban(bans);
                }
                BanCommand::List(answer) => {
                    self.ban(std::mem::take(&mut gathered));
                    // The caller may have given up waiting.
                    let _ = answer.try_send(self.set.list());
                }
                BanCommand::Stop => return false,
            }
        }
        self.ban(gathered);
        true
    }

    fn ban(&mut self, bans: Vec<Ban>) {
        // Prefixes have a much lower limit, which must not keep addresses out.
        let (hosts, prefixes): (Vec<Ban>, Vec<Ban>) =
            bans.into_iter().partition(|ban| ban.target.is_host());
        self.ban_alike(&hosts);
        self.ban_alike(&prefixes);
    }

    /// Adds bans of one kind together. If the kernel refuses, adds each half by itself, so that a
    /// bad one does not affect the others.
    fn ban_alike(&mut self, bans: &[Ban]) {
        if bans.is_empty() {
            return;
        }
        let mut refused = 0;
        let mut why = None;
        let mut parts = vec![bans];
        while let Some(part) = parts.pop() {
            let Err(error) = self.set.ban(part) else { continue };
            if part.len() > 1 {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
                continue;
            }
            refused += 1;
            if matches!(error, BanError::Full) {
                // If there is no space for one, there is none for the others.
                refused += parts.drain(..).map(|part| part.len() as u64).sum::<u64>();
            }
            why = Some(error);
        }
        if let Some(error) = why {
            tracing::warn!(%error, refused, "bans not kept in the kernel");
            self.status.lock().refused += refused;
        }
    }

    fn poll(&mut self) {
        let polled = self.set.poll();
        let dropped = self.set.dropped();
        let mut status = self.status.lock();
        match polled {
            Ok(()) if !status.kernel => {
                status.kernel = true;
                status.reason = "nftables came back".to_owned();
                tracing::info!("bans are kept in the kernel again");
            }
            Ok(()) => {}
            Err(error) => {
                if std::mem::replace(&mut status.kernel, false) {
                    tracing::warn!(%error, "bans are kept in userspace only");
                }
                status.reason = format!("nftables was lost: {error}");
            }
        }
        if let Ok(dropped) = dropped {
            status.dropped = dropped;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_kernel_it_says_so_and_takes_nothing() {
        let bans = Bans::off("switched off");
        let one = BanTarget::host("192.0.2.1".parse().expect("address"));
        assert_eq!(bans.lift(vec![one]), Err(NotTaken::NoKernel));
        assert_eq!(bans.list(), Err(NotTaken::NoKernel));
        let status = bans.status();
        assert!(!status.kernel);
        assert_eq!((status.reason.as_str(), status.overflows), ("switched off", 0));
    }
}
