//! Runs the [`Steward`] of this node: gives it the tables and the packets, makes its requests to the
//! cloud, and passes its verdict on to the takeover machine and the shards.
//!
//! It is a task of the shared runtime, so the thread that keeps the addresses never waits for a cloud.

mod facts;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use facts::FactsReader;
use sbc_base::supervisor::supervised;
use sbc_cloud::steward::{Output, Reply, Request, Steward};
use sbc_cloud::{CloudConfig, Failure, Group, Node, Notes, Operation, Peers, Provider};
use sbc_cluster::{Command, Event, Events, Handle, NodeId, Table};
use sbc_contract::elsewhere::Elsewhere;
use sbc_edge::telemetry::metrics::CloudMetrics;
use tokio::task::{AbortHandle, JoinSet};

use crate::takeover::TakeoverHandle;

pub use facts::report_of;
use watches::Watches;

/// The interval of steps, and that during a planned move, where it adds to the silence.
const TICK: Duration = Duration::from_millis(50);
const MOVE_TICK: Duration = Duration::from_millis(5);
/// The time that the cloud has for an answer, and for all those of a check.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
pub const CHECK_WITHIN: Duration = Duration::from_secs(10);
/// A report ends this long after its node has last written it.
const REPORT_LASTS: Duration = Duration::from_secs(60);

/// This node's provider, as the rest of the node sees it.
pub struct Cloud {
    provider: Arc<dyn Provider>,
    groups: Vec<Group>,
    is_hurried: AtomicBool,
}

/// The parts of the node that the task works with.
pub struct Parts<'a> {
    pub name: &'a str,
    pub handle: Handle,
    pub takeover: Arc<TakeoverHandle>,
    pub elsewhere: Arc<Elsewhere>,
    pub metrics: CloudMetrics,
}

impl Cloud {
    /// Opens the provider and starts the task. Must be called inside the runtime.
    ///
    /// # Errors
    /// If the provider cannot be opened.
    pub fn start(config: &CloudConfig, parts: Parts<'_>) -> Result<Arc<Cloud>, Failure> {
        let Parts { name, handle, takeover, elsewhere, metrics } = parts;
        let (lease, shared) = (handle.clone(), Arc::clone(&takeover));
        let is_wanted = move |group| lease.lease_valid() && shared.cloud().wanted.contains(&group);
        let provider =
            config.open(Node { name: name.to_owned(), is_wanted: Arc::new(is_wanted) })?;
        let groups = config.groups.clone();
        let cloud = Arc::new(Cloud { provider, groups, is_hurried: AtomicBool::new(false) });
        let steering = config.steering();
        let driver = Driver {
            steward: Steward::new(
                handle.id().0,
                &config.groups,
                steering,
                Instant::now(),
                rand::random(),
            ),
            cloud: Arc::clone(&cloud),
            reader: FactsReader::default(),
            watches: Watches::new(&config.groups, steering),
            requests: JoinSet::new(),
            under_way: BTreeMap::new(),
            handle,
            takeover,
            elsewhere,
            metrics,
        };
        tokio::spawn(supervised("cloud", driver.run()));
        Ok(cloud)
    }

    /// Tries this node's credentials and its routes to the peers, and moves nothing.
    ///
    /// # Errors
    /// The reason why this node could not take an address.
    pub async fn check(&self, peers: &Peers) -> Result<Notes, Failure> {
        let check = async {
            let mut notes = self.provider.check(&self.groups).await?;
            notes.extend(sbc_cloud::check_return_paths(&self.groups, peers).await?);
            Ok(notes)
        };
        within(CHECK_WITHIN, Box::pin(check)).await
    }

    /// Lets the moves of this node's drain go on without the cloud, because the node must stop.
    pub fn hurry(&self) {
        self.is_hurried.store(true, Ordering::Relaxed);
    }

    async fn request(&self, request: Request, handle: &Handle) -> Reply {
        let group = |number| {
            let group = self.groups.iter().find(|group| group.number == number);
            group.ok_or_else(|| Failure::new("the group is not configured"))
        };
        match request {
            Request::Check => self.check(&Peers::new()).await.map(|_| None),
            Request::Locate(number) => {
                within(ANSWER_WITHIN, self.provider.locate(group(number)?)).await.map(Some)
            }
            Request::Assign(number) => {
                // The process may have stalled since the steward's step.
                let status = handle.status();
                if !status.lease_valid {
                    return Err(Failure::new("not sent: the lease has ended"));
                }
                let assign = self.provider.assign(group(number)?, status.core.applied);
                within(ANSWER_WITHIN, assign).await.map(|()| None)
            }
        }
    }
}

async fn within<T>(time: Duration, operation: Operation<'_, T>) -> Result<T, Failure> {
    let result = tokio::time::timeout(time, operation).await;
    result.unwrap_or_else(|_| Err(Failure::new(format!("no answer in {} s", time.as_secs()))))
}

struct Driver {
    steward: Steward,
    cloud: Arc<Cloud>,
    reader: FactsReader,
    watches: Watches,
    requests: JoinSet<Reply>,
    /// The task of each request, by the steward's id.
    under_way: BTreeMap<u64, AbortHandle>,
    handle: Handle,
    takeover: Arc<TakeoverHandle>,
    elsewhere: Arc<Elsewhere>,
    metrics: CloudMetrics,
}

impl Driver {
    /// Runs until the cluster node has stopped.
    async fn run(mut self) {
        let mut events = self.handle.subscribe();
        loop {
            self.step();
            let tick = if self.steward.verdict().is_moving { MOVE_TICK } else { TICK };
            tokio::select! {
                goes_on = next_change(&mut events) => if !goes_on { return },
                Some(ended) = self.requests.join_next_with_id() => match ended {
                    Ok((task, reply)) => self.note_reply(task, reply),
                    Err(error) => self.note_reply(error.id(), Err(Failure::of(&error))),
                },
                () = tokio::time::sleep(tick) => {}
            }
        }
    }

    fn note_reply(&mut self, task: tokio::task::Id, reply: Reply) {
        let found = self.under_way.iter().find(|(_, handle)| handle.id() == task);
        if let Some(id) = found.map(|(id, _)| *id) {
            self.under_way.remove(&id);
            self.steward.note_reply(Instant::now(), id, reply);
        }
    }

    fn step(&mut self) {
        let now = Instant::now();
        for ip in self.watches.seen() {
            self.steward.note_packet(now, ip);
        }
        let facts = self.reader.read(&self.handle, self.cloud.is_hurried.load(Ordering::Relaxed));
        self.steward.step(now, &facts);
        for (_, task) in self.under_way.extract_if(.., |id, _| !self.steward.awaits(*id)) {
            task.abort();
        }
        // A provider may read the verdict, and the first packet may follow a request at once.
        let verdict = self.steward.verdict();
        self.watches.keep(&verdict.watched);
        if *self.takeover.cloud() != *verdict {
            self.elsewhere.set_undelivered(now, verdict.undelivered.iter().copied().collect());
            self.takeover.set_cloud(verdict.clone());
        }
        while let Some(output) = self.steward.poll() {
            self.carry_out(output);
        }
    }

    fn carry_out(&mut self, output: Output) {
        let command = match output {
            Output::Request { id, request } => {
                let (cloud, handle) = (Arc::clone(&self.cloud), self.handle.clone());
                let task =
                    self.requests.spawn(async move { cloud.request(request, &handle).await });
                self.under_way.insert(id, task);
                return;
            }
            Output::Moved(took) => return self.metrics.moved(took),
            Output::Publish(report) => {
                let name = facts::item_name(self.handle.id());
                Command::put_item(name.as_bytes(), Some(REPORT_LASTS), report.encode().into())
            }
            Output::Move { group, to } => Command::move_addresses(group, NodeId(to)),
        };
        // The steward repeats a write until the tables show it.
        self.handle.submit(command, ANSWER_WITHIN, |_| {});
    }
}

/// Waits for a change of the holders or the members. False once the cluster node has stopped.
async fn next_change(events: &mut Events) -> bool {
    while let Some(event) = events.next().await {
        if matches!(event, Event::Stopped { .. }) {
            break;
        }
        if matches!(event, Event::TableChanged(Table::Addresses | Table::Nodes) | Event::QuorumLost)
        {
            return true;
        }
    }
    false
}
