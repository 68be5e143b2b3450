//! The node's side: a task that starts the guardian, replaces it when it ends, and keeps its report up
//! to date. Nothing in the node waits for the guardian.

use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use sbc_cloud::steward::Steering;
use sbc_cluster::{Event, Events, Handle, NodeId, Status, Table};
use sbc_edge::cluster::config::ClusterConfig;
use serde::Serialize;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

use crate::commands::{Charge, GuardianCommand, Report};
use crate::mandate;

/// The shortest time between two starts of a guardian.
const START_EVERY: Duration = Duration::from_secs(1);
/// The interval at which the report is compared with the cluster.
const REVIEW_EVERY: Duration = Duration::from_secs(1);
/// The time after an event within which the cluster's status shows it.
const STATUS_LAG: Duration = Duration::from_millis(50);

/// The node's view of its guardian.
pub struct Guardian {
    handle: Handle,
    /// The guardian's process, or the reason why there is none.
    process: Mutex<Result<u32, String>>,
    ended: Notify,
}

/// The thread that adds floating addresses, as the guardian's ward.
pub struct Ward {
    thread: oneshot::Sender<io::Result<PathBuf>>,
    guardian: Arc<Guardian>,
}

impl Ward {
    /// Runs `keep_addresses` on this thread. It must return only when the cluster node has stopped, and
    /// no other thread may add a floating address.
    pub fn run(self, keep_addresses: impl FnOnce()) {
        let thread = std::fs::read_link("/proc/thread-self").map(|at| Path::new("/proc").join(at));
        // A node that does not listen has no keeper.
        let _ = self.thread.send(thread);
        keep_addresses();
        self.guardian.ended.notify_one();
    }
}

impl Guardian {
    /// Dismisses the guardian of the previous run, and starts one as soon as the ward runs. Must be
    /// called inside a runtime.
    ///
    /// # Errors
    /// If the previous guardian may still remove addresses.
    pub fn start(handle: &Handle, config: &ClusterConfig) -> io::Result<(Arc<Self>, Ward)> {
        let token = mandate::issue(&config.data)?;
        let absence = if config.listen.is_some() { "it is starting" } else { "no other member" };
        let guardian = Arc::new(Guardian {
            handle: handle.clone(),
            process: Mutex::new(Err(absence.to_owned())),
            ended: Notify::new(),
        });
        let (thread, named) = oneshot::channel();
        if config.listen.is_some() {
            let addresses = config.addresses.iter().map(|each| (each.address, each.device.clone()));
            let charge = Charge {
                pid: std::process::id(),
                thread: PathBuf::new(),
                token,
                addresses: addresses.collect(),
                is_behind_balancer: config
                    .cloud
                    .as_ref()
                    .is_some_and(|cloud| cloud.steering() == Steering::Probes),
            };
            let keeper = Keeper {
                guardian: Arc::clone(&guardian),
                events: handle.subscribe(),
                data: config.data.clone(),
                charge,
                leader: None,
            };
            tokio::spawn(keeper.run(named));
        }
        Ok((Arc::clone(&guardian), Ward { thread, guardian }))
    }

    /// The time that the other nodes would take after the death of this process, and the reason.
    pub fn cover(&self) -> Cover {
        let status = self.handle.status();
        let pid = match &*self.process.lock() {
            Ok(pid) => *pid,
            Err(reason) => return Cover::Absent(reason.clone()),
        };
        if !is_dispensable(&status) {
            return Cover::NoMajority(pid);
        }
        let earlier = status.peers.iter().filter(|peer| peer.ignores_guardians);
        let name =
            |id| status.nodes.iter().find(|(other, _)| *other == id).map(|(_, row)| &row.name);
        let earlier: Vec<String> = earlier.filter_map(|peer| name(peer.node).cloned()).collect();
        if earlier.is_empty() { Cover::Full(pid) } else { Cover::EarlierRelease(pid, earlier) }
    }

    fn set_process(&self, process: Result<u32, String>) {
        *self.process.lock() = process;
    }
}

/// The protection that the guardian with this process number gives.
#[derive(Debug, PartialEq, Eq)]
pub enum Cover {
    Full(u32),
    /// These members take no notice.
    EarlierRelease(u32, Vec<String>),
    NoMajority(u32),
    Absent(String),
}

impl Cover {
    pub fn pid(&self) -> Option<u32> {
        match self {
            Cover::Full(pid) | Cover::EarlierRelease(pid, _) | Cover::NoMajority(pid) => Some(*pid),
            Cover::Absent(_) => None,
        }
    }
}

impl fmt::Display for Cover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Cover::Full(pid) => write!(f, "pid {pid}; if this node dies, others take over at once"),
            Cover::EarlierRelease(pid, names) => write!(
                f,
                "pid {pid}; if this node dies, others may wait for `handover`: an earlier release \
                 runs on {}",
                names.join(", ")
            ),
            Cover::NoMajority(pid) => {
                write!(f, "pid {pid}; idle, as the others have no majority without this node")
            }
            Cover::Absent(reason) => {
                write!(f, "none ({reason}); if this node dies, others wait for `handover`")
            }
        }
    }
}

/// Whether the other voters are a majority. If not, the addresses had better stay for the next run.
fn is_dispensable(status: &Status) -> bool {
    let voters = &status.core.voters;
    2 * voters.iter().filter(|voter| **voter != status.core.id).count() > voters.len()
}

struct Keeper {
    guardian: Arc<Guardian>,
    events: Events,
    data: PathBuf,
    charge: Charge,
    /// The last term whose leader this node knew, and that leader.
    leader: Option<(u64, NodeId)>,
}

impl Keeper {
    async fn run(mut self, thread: oneshot::Receiver<io::Result<PathBuf>>) {
        self.charge.thread = match thread.await {
            Ok(Ok(_)) if self.charge.pid == 1 => {
                return self
                    .report_absence("the node is the first process of its container".into());
            }
            Ok(Ok(thread)) => thread,
            Ok(Err(error)) => return self.report_absence(format!("/proc: {error}")),
            // The node has failed to start.
            Err(_) => return,
        };
        loop {
            let again_at = Instant::now() + START_EVERY;
            match self.keep_one().await {
                Ok(()) => return,
                Err(reason) => self.report_absence(reason),
            }
            sleep_until(again_at).await;
        }
    }

    fn report_absence(&self, reason: String) {
        let mut process = self.guardian.process.lock();
        if process.as_ref().err() != Some(&reason) {
            tracing::warn!(
                reason,
                "no guardian: a takeover from this node waits for the hand-over"
            );
        }
        *process = Err(reason);
    }

    /// Runs one guardian until the node has ended.
    ///
    /// # Errors
    /// The reason why that guardian is gone.
    async fn keep_one(&mut self) -> Result<(), String> {
        let (mut child, socket) = spawn(&self.data).map_err(|e| format!("it cannot start: {e}"))?;
        if self.instruct(socket, child.id()).await.is_ok() {
            return Ok(());
        }
        // It has ended as a rule.
        let _ = child.kill();
        match tokio::task::spawn_blocking(move || child.wait()).await {
            Ok(Ok(status)) => Err(format!("it has ended, {status}")),
            Ok(Err(_)) | Err(_) => Err("it has ended".to_owned()),
        }
    }

    async fn instruct(&mut self, mut socket: UnixStream, pid: u32) -> io::Result<()> {
        send(&mut socket, &self.charge).await?;
        let mut sent = None;
        let mut review_at = Instant::now();
        loop {
            tokio::select! {
                biased;
                () = self.guardian.ended.notified() => return send(&mut socket, &GuardianCommand::Ended).await,
                () = sleep_until(review_at) => review_at = Instant::now() + REVIEW_EVERY,
                ready = socket.read_u8() => {
                    ready?;
                    self.guardian.set_process(Ok(pid));
                }
                Some(event) = self.events.next() => match event {
                    Event::LeaderChanged { leader: Some(leader), term } => {
                        self.leader = self.leader.max(Some((term, leader)));
                    }
                    Event::MembersChanged | Event::TableChanged(Table::Nodes) | Event::Reloaded => {
                        review_at = review_at.min(Instant::now() + STATUS_LAG);
                    }
                    _ => continue,
                },
            }
            let report = self.report();
            if report != sent {
                send(&mut socket, &GuardianCommand::Report(report.clone())).await?;
                sent = report;
            }
        }
    }

    fn report(&mut self) -> Option<Report> {
        let handle = &self.guardian.handle;
        let status = handle.status();
        self.leader = self.leader.max(status.core.leader.map(|leader| (status.core.term, leader)));
        let (term, leader) = self.leader?;
        is_dispensable(&status).then(|| Report {
            node: handle.id().0,
            boot: handle.boot(),
            term,
            led: leader == handle.id(),
            members: status.peers.into_iter().map(|peer| (peer.node.0, peer.address)).collect(),
        })
    }
}

fn spawn(data: &Path) -> io::Result<(Child, UnixStream)> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    ours.set_nonblocking(true)?;
    let ours = UnixStream::from_std(ours)?;
    // This path leads to the running program even after an update has replaced its file.
    let child = Command::new("/proc/self/exe")
        .arg0("sbc-guardian")
        .args(["guardian", "--"])
        .arg(data)
        .stdin(OwnedFd::from(theirs))
        .stdout(Stdio::null())
        .spawn()?;
    Ok((child, ours))
}

async fn send(socket: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line).await
}
