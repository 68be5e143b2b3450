//! The task that owns the core. It takes messages from its mailbox, gives the core the time, and
//! hands its outputs to disk, channel and callers. It shares its thread with the streams to the
//! peers, so that a message costs one wake-up, and must not block.
//!
//! A panic of raft-rs is contained here: the node stops taking part in the cluster, and reports the
//! failure to its process. A failed or full disk suspends the node only until the disk recovers.
//! The node then continues from the log on the disk.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::TryRecvError;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::sync::{broadcast, watch};

use crate::channel::Channel;
use crate::clock;
use crate::error::{DiskFault, StartError};
use crate::event::Event;
use crate::mailbox::{Burst, Inbox, Message, Reply};
use crate::priority::raise_priority;
use crate::raft_node::{
    Counters, Input, LeaseCell, Output, ProposeError, RaftNode, RaftNodeError, RaftNodeStatus,
    ReplyId, Time,
};
use crate::store::{self, Job, Scrubber, StoreError, Writer};
use crate::time_of_day::Clock;
use crate::timer::Timer;

/// The driver's state.
pub(crate) struct Driver {
    pub(crate) core: RaftNode,
    pub(crate) dir: PathBuf,
    pub(crate) inbox: Inbox,
    pub(crate) timer: Timer,
    pub(crate) writer: Writer,
    pub(crate) scrubber: Scrubber,
    pub(crate) repair: Repair,
    pub(crate) channel: Option<Channel>,
    pub(crate) events: broadcast::Sender<Event>,
    /// Changed rows. They have a queue of their own, so that a flood of them cannot displace
    /// changes of ownership.
    pub(crate) changes: broadcast::Sender<Event>,
    pub(crate) published: Arc<Published>,
    pub(crate) lease: LeaseCell,
    pub(crate) replies: HashMap<ReplyId, Reply>,
    pub(crate) next_reply: u64,
    pub(crate) reopen: Reopen,
}

/// Opens the node's directory again and makes a new core and the threads of its disk.
pub(crate) type Reopen =
    Arc<dyn Fn() -> Result<(RaftNode, Writer, Scrubber), StartError> + Send + Sync>;

/// The repair of files that the [`Scrubber`] has found damaged.
#[derive(Default)]
pub(crate) struct Repair {
    /// Whether the log is to be rewritten after the next snapshot, when few entries are left in it.
    awaits_snapshot: bool,
    /// The last damage, and the time until which it is reported.
    fault: Option<(DiskFault, Time)>,
}

/// The time for which damage is reported after its repair. A disk that loses data will lose more.
const DAMAGE_REPORTED_FOR: Duration = Duration::from_secs(3_600);

/// Time between two attempts to use a disk that failed.
pub(crate) const DISK_RETRY: Duration = Duration::from_millis(if cfg!(test) { 10 } else { 2_000 });

/// State that the driver publishes to other threads.
#[derive(Default)]
pub(crate) struct Published {
    pub(crate) status: ArcSwap<RaftNodeStatus>,
    pub(crate) counters: ArcSwap<Counters>,
    pub(crate) clock: Clock,
    /// Changes when entries have been applied.
    pub(crate) written: watch::Sender<()>,
    pub(crate) disk_fault: Mutex<Option<DiskFault>>,
    pub(crate) damages_found: AtomicU64,
    /// The reason why the node has stopped by itself.
    pub(crate) failure: OnceLock<String>,
}

/// The reason why the driver no longer serves.
enum End {
    Stopped,
    Failed(String),
    Disk(StoreError),
}

impl Driver {
    /// Runs on this thread, with the other tasks of `runtime`, until [`Message::Stop`] or until it
    /// cannot go on.
    pub(crate) fn run(self, runtime: Runtime) {
        if !raise_priority() {
            tracing::info!("no privilege to raise priorities: a busy machine may delay the lease");
        }
        // Unlike the future of `block_on`, a task is woken by its own thread without a system call.
        let _ = runtime.block_on(runtime.spawn(self.serve_and_report()));
        runtime.shutdown_background();
    }

    async fn serve_and_report(mut self) {
        let ended = AssertUnwindSafe(self.serve_until_stopped()).catch_unwind().await;
        let failure = ended.unwrap_or_else(|panic| Some(panic_text(&*panic)));
        match &failure {
            Some(reason) => tracing::error!(%reason, "the cluster node has stopped"),
            None => tracing::info!("cluster node stops"),
        }
        self.suspend();
        while let Ok(message) = self.inbox.try_recv() {
            if let Message::Propose { reply, .. } = message {
                reply(Err(ProposeError::Stopped));
            }
        }
        let reason = match failure {
            Some(reason) => self.published.failure.get_or_init(|| reason).clone(),
            None => "asked to".to_owned(),
        };
        self.publish_event(Event::Stopped { reason });
    }

    /// Serves, also after failures of the disk. Returns the failure that stops the node, or `None`
    /// if it was asked to stop.
    async fn serve_until_stopped(&mut self) -> Option<String> {
        loop {
            match self.serve().await {
                End::Stopped => return None,
                End::Failed(reason) => return Some(reason),
                End::Disk(error) => {
                    if let Some(reason) = self.wait_for_disk(&error).await {
                        return Some(reason);
                    }
                }
            }
        }
    }

    /// Ends the lease and refuses the proposals that wait for an answer.
    fn suspend(&mut self) {
        self.lease.revoke();
        for (_, reply) in self.replies.drain() {
            reply(Err(ProposeError::Stopped));
        }
    }

    /// Waits until the disk takes writes again. Meanwhile the node has no lease and refuses
    /// proposals. Returns a reason if the node must stop instead.
    async fn wait_for_disk(&mut self, error: &StoreError) -> Option<String> {
        tracing::error!(
            %error,
            "writing to the disk failed: this node takes no part in the cluster, and holds no floating \
             address, until the disk takes writes again"
        );
        *self.published.disk_fault.lock() = Some(error.into());
        self.suspend();
        self.publish_event(Event::QuorumLost);
        // The log can be opened only once.
        self.writer.close();
        let mut retry_at = clock::now() + DISK_RETRY;
        loop {
            match self.next_message(retry_at, false).await {
                Ok(Message::Propose { reply, .. }) => reply(Err(ProposeError::Stopped)),
                Ok(Message::Stop) | Err(TryRecvError::Disconnected) => {
                    return Some(error.to_string());
                }
                Ok(Message::Refused(reason)) => return Some(reason),
                Ok(Message::Input(_) | Message::StorageFailed(_) | Message::Damaged { .. }) => {}
                Err(TryRecvError::Empty) => {}
            }
            if clock::now() < retry_at {
                continue;
            }
            let reopen = Arc::clone(&self.reopen);
            let opened = match tokio::task::spawn_blocking(move || reopen()).await {
                Ok(opened) => opened,
                Err(error) => {
                    return Some(
                        error
                            .try_into_panic()
                            .map_or_else(|e| e.to_string(), |panic| panic_text(&*panic)),
                    );
                }
            };
            match opened {
                Ok((mut core, writer, scrubber)) => {
                    core.continue_from(&self.core);
                    (self.core, self.writer, self.scrubber) = (core, writer, scrubber);
                    tracing::info!("the disk takes writes: the cluster node is back");
                    return None;
                }
                Err(StartError::Store(StoreError::DiskFull | StoreError::Io { .. })) => {}
                Err(error) => return Some(error.to_string()),
            }
            retry_at = clock::now() + DISK_RETRY;
        }
    }

    async fn serve(&mut self) -> End {
        let mut published_at = Time::ZERO;
        let mut applied = None;
        loop {
            if let Err(e) = self.core.flush() {
                return self.fail(&e);
            }
            // Before the events: a call that is adopted needs the clock.
            self.published.clock.follow(self.core.origins());
            self.drain();
            if applied.replace(self.core.applied()) != applied {
                self.published.written.send_replace(());
            }
            let now = clock::now();
            if now >= published_at {
                published_at = now + Duration::from_millis(20);
                self.core.set_wall_origin(clock::wall_origin_ms());
                self.publish_status();
            }
            let is_gathering = self.core.gathers_until().is_some();
            let first = match self.next_message(self.core.deadline(), is_gathering).await {
                Ok(message) => message,
                Err(TryRecvError::Empty) => Message::Input(Input::Tick),
                Err(TryRecvError::Disconnected) => return End::Stopped,
            };
            let mut burst = Burst::new(first);
            while let Some(message) = burst.next(&self.inbox) {
                if let Some(end) = self.receive(message) {
                    return end;
                }
            }
        }
    }

    async fn next_message(
        &mut self,
        deadline: Time,
        is_gathering: bool,
    ) -> Result<Message, TryRecvError> {
        let wait = deadline.saturating_sub(clock::now());
        let sleep = async {
            if is_gathering {
                // This timer rounds up to whole milliseconds, and the sizes of batches count on that.
                tokio::time::sleep(wait).await;
            } else {
                self.timer.sleep_until_uptime(deadline).await;
            }
        };
        self.inbox.recv((!wait.is_zero()).then_some(sleep), is_gathering).await
    }

    fn receive(&mut self, message: Message) -> Option<End> {
        let input = match message {
            // The peer may have refused the file because it is damaged.
            Message::Input(input @ Input::SnapshotSent { ok: false, .. }) => {
                self.scrubber.hasten();
                input
            }
            Message::Input(input) => input,
            Message::Damaged { fault, is_new } => {
                self.begin_repair(fault, is_new);
                return None;
            }
            Message::Propose { command, timeout, reply } => {
                let id = ReplyId(self.next_reply);
                self.next_reply += 1;
                self.replies.insert(id, reply);
                Input::Propose { id, command, timeout }
            }
            Message::StorageFailed(e) => return Some(End::Disk(e)),
            Message::Refused(reason) => return Some(End::Failed(reason)),
            Message::Stop => return Some(End::Stopped),
        };
        let result = self.core.handle(clock::now(), input);
        result.err().map(|e| self.fail(&e))
    }

    fn begin_repair(&mut self, fault: String, is_new: bool) {
        self.published.damages_found.fetch_add(u64::from(is_new), Ordering::Relaxed);
        let fault = Some((DiskFault::Damaged(fault), clock::now() + DAMAGE_REPORTED_FOR));
        self.repair = Repair { awaits_snapshot: true, fault };
        self.core.renew_snapshot();
    }

    fn fail(&self, error: &RaftNodeError) -> End {
        let reason = error.to_string();
        if matches!(error, RaftNodeError::Outdated(_)) {
            self.lease.revoke();
            if let Err(error) = store::mark_outdated(&self.dir, &reason) {
                tracing::error!(%error, "cannot mark the data directory as outdated");
            }
        }
        End::Failed(reason)
    }

    fn drain(&mut self) {
        let mut is_rewrite_due = false;
        while let Some(output) = self.core.poll() {
            match output {
                Output::Send { to, bytes } => {
                    if let Some(channel) = &self.channel {
                        channel.send(to, bytes);
                    }
                }
                Output::SendSnapshot { to, message, index } => {
                    if let Some(channel) = &self.channel {
                        channel.send_snapshot(to, message, index);
                    }
                }
                Output::Persist(persist) => self.writer.submit(Job::Persist(persist)),
                Output::TakeSnapshot { rows, position } => {
                    self.writer.submit(Job::Snapshot { rows, position });
                }
                Output::Compact { snapshot, entries } => {
                    self.writer.submit(Job::Compact { snapshot, entries });
                    is_rewrite_due |= std::mem::take(&mut self.repair.awaits_snapshot);
                }
                Output::Reply { id, result } => {
                    if let Some(reply) = self.replies.remove(&id) {
                        reply(result);
                    }
                }
                Output::Event(event) => self.publish_event(event),
            }
        }
        // Only now has the writer got every entry that the core has.
        if is_rewrite_due {
            self.writer.submit(Job::Rewrite(self.core.stored_entries()));
        }
    }

    fn publish_event(&mut self, event: Event) {
        let peers_may_change = matches!(
            event,
            Event::TableChanged(crate::Table::Nodes) | Event::MembersChanged | Event::Reloaded
        );
        if let Some(channel) = self.channel.as_ref().filter(|_| peers_may_change) {
            let leaving = self.core.leaving();
            let tables = self.core.tables();
            let tables = tables.read();
            channel.set_peers(&tables, leaving);
        }
        // Sending fails only if nobody subscribes.
        match event {
            Event::BanChanged { .. } | Event::BindingChanged { .. } => {
                let _ = self.changes.send(event);
            }
            Event::Reloaded | Event::Stopped { .. } => {
                let _ = self.changes.send(event.clone());
                let _ = self.events.send(event);
            }
            event => {
                let _ = self.events.send(event);
            }
        }
    }

    fn publish_status(&mut self) {
        store_changed(&self.published.status, self.core.progress());
        self.inbox.note_published();
        store_changed(&self.published.counters, self.core.counters());
        self.repair.fault.take_if(|(_, until)| *until <= clock::now());
        let damaged = self.repair.fault.as_ref().map(|(fault, _)| fault.clone());
        let fault = if self.core.is_disk_hung() { Some(DiskFault::Hung) } else { damaged };
        *self.published.disk_fault.lock() = fault;
    }
}

/// A store visits every thread that has ever read such a value.
fn store_changed<T: PartialEq>(published: &ArcSwap<T>, value: T) {
    if **published.load() != value {
        published.store(Arc::new(value));
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or_else(|| panic.downcast_ref::<&str>().copied());
    format!("consensus panicked: {}", text.unwrap_or("no message"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::config::Config;
    use crate::mailbox::Mailbox;
    use crate::raft_node::{Persist, RaftNodeConfig};
    use crate::state::{FORMAT_VERSION, Node, Position, Tables};
    use crate::store::{self, Identity, LogStore};
    use crate::types::NodeId;

    /// A disk on which every write fails.
    struct Broken;

    impl LogStore for Broken {
        fn write(&mut self, _: &[Persist]) -> Result<(), StoreError> {
            Err(StoreError::io(Path::new("log.redb"), std::io::Error::other("broken")))
        }

        fn compact(&mut self, _: u64, _: u64) -> Result<(), StoreError> {
            self.write(&[])
        }
    }

    #[test]
    fn a_panic_while_the_disk_is_opened_again_is_reported() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config::new(dir.path(), "a");
        let id = NodeId(1);
        let row = Node::founder("a".to_owned(), "a:1".to_owned(), FORMAT_VERSION);
        let tables = Tables::genesis(b"test", &[(id, row)]);
        let identity = Identity { cluster_id: b"test".to_vec(), node: id };
        let position = Position::genesis(&[id]);
        store::create(&config.dir, &identity, Some((&tables, &position))).expect("created");
        let opened = store::open(&config.dir, FORMAT_VERSION).expect("readable").expect("a node");
        let core = RaftNodeConfig { id, boot: opened.boot, ..crate::raft_node::tests::config() };
        let lease = LeaseCell::default();
        let core =
            RaftNode::new(core, opened.recovered, lease.clone(), clock::now()).expect("a core");
        // Other parts of a node go on sending while the disk is broken.
        let (mailbox, inbox) = Mailbox::new();
        let report = mailbox.clone();
        let snapshots = opened.snapshots.clone();
        let scrubber =
            Scrubber::start(&config.dir, &opened.log, snapshots, config.scrub_every, drop);
        let writer = Writer::start(Broken, opened.snapshots, move |done| report.report(done));
        let (events, mut received) = broadcast::channel(64);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let driver = Driver {
            timer: Timer::new(&runtime).expect("a timer"),
            core,
            dir: config.dir,
            inbox,
            writer: writer.expect("a writer"),
            scrubber: scrubber.expect("a scrubber"),
            repair: Repair::default(),
            channel: None,
            events,
            changes: broadcast::channel(64).0,
            published: Arc::default(),
            lease,
            replies: HashMap::new(),
            next_reply: 1,
            reopen: Arc::new(|| panic!("the log contradicts itself")),
        };
        driver.run(runtime);
        drop(mailbox);
        let stopped = std::iter::from_fn(|| received.try_recv().ok()).last();
        let reason = "consensus panicked: the log contradicts itself".to_owned();
        assert_eq!(stopped, Some(Event::Stopped { reason }));
    }
}
