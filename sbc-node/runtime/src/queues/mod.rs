//! Runs the dispatcher of queues (`sbc-queues`): brings it the reports of the shards and the rows of the
//! cluster, and carries out its outputs.

mod telemetry;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_base::supervisor::supervised;
use sbc_cluster::Handle;
use sbc_config::Config;
use sbc_contract::call_id::CallId;
use sbc_contract::{ComponentCommand, Event, WatchReport};
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::EventHub;
use sbc_files::time::unix_ms;
use sbc_queue_types::{
    Address, AgentChange, CallRef, CallReport, CallState, QueueCommand, QueuePlan,
};
use sbc_queues::{Dispatcher, Input, Output};
use sbc_store::feed::{Feed, WRITE_WITHIN};
use tokio::time::sleep;

use crate::assembly::Assembly;
use crate::component::{Activation, Component};
use crate::driver::{Driver, Inbox, Machine, Pace, TURN, clock};
use crate::ports::{Port, WatchedCalls};

const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The pause of a node that waits for the cluster's clock.
const CLOCK_AGAIN: Duration = Duration::from_millis(50);
/// The requests and reports of agents that may wait for a turn. Further ones are dropped.
const INBOX_MAX: usize = 1_000_000;

/// The reason why the state of an agent is not known to have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no majority of the cluster has confirmed the change")]
pub struct Unconfirmed;

pub struct Queues {
    dispatcher: Mutex<Dispatcher>,
    /// The waits in these reports begin by [`Queues::own_ms`].
    calls: WatchedCalls<CallReport>,
    inbox: Inbox<Input>,
    /// The plan in force, for the shards, which must not wait for the dispatcher.
    plan: arc_swap::ArcSwap<QueuePlan>,
    totals: Mutex<telemetry::Totals>,
    shards: Arc<Shards>,
    cluster: Option<Handle>,
    events: EventHub,
    /// The origin of [`Queues::own_ms`].
    began: (Instant, u64),
}

fn plan_of(config: &Config) -> Arc<QueuePlan> {
    config.registrar.as_ref().map(|registrar| Arc::clone(&registrar.queues)).unwrap_or_default()
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let queues = Queues {
        dispatcher: Mutex::new(Dispatcher::new(node.member_id())),
        calls: WatchedCalls::default(),
        inbox: Inbox::new(INBOX_MAX),
        plan: arc_swap::ArcSwap::default(),
        totals: Mutex::default(),
        shards: Arc::clone(&node.shards),
        cluster: node.member.clone(),
        events: node.events.clone(),
        began: (Instant::now(), unix_ms()),
    };
    queues.configure(plan_of(&node.config));
    let queues: Arc<Queues> = node.add_with_metrics(queues);
    node.add_port(queues);
    Ok(())
}

impl Queues {
    /// The dispatcher's time. A step of the time of day would end waits early, and change their order.
    pub fn now_ms(&self) -> u64 {
        self.shared_ms().unwrap_or_else(|| self.own_ms())
    }

    /// The clock of the rows. A member does not know it before its first lease.
    fn shared_ms(&self) -> Option<u64> {
        match &self.cluster {
            Some(cluster) => cluster.clock().now().cluster_ms(),
            None => Some(self.own_ms()),
        }
    }

    fn own_ms(&self) -> u64 {
        let (began, began_ms) = self.began;
        began_ms + u64::try_from(began.elapsed().as_millis()).unwrap_or(0)
    }

    fn configure(&self, plan: Arc<QueuePlan>) {
        self.totals.lock().retain(|(queue, _), _| plan.queue(queue).is_some());
        self.plan.store(Arc::clone(&plan));
        self.inbox.push(Input::Configure(plan));
    }

    fn report(&self, shard: usize, call: CallId, mut report: CallReport) {
        if let CallReport::State(CallState { waiting: Some(waiting), .. }) = &mut report {
            let day_ms = clock(self.cluster.as_ref()).unix_ms;
            let waited_ms = day_ms.saturating_sub(waiting.since_ms);
            waiting.since_ms = self.own_ms().saturating_sub(waited_ms);
        }
        let is_last = !matches!(report, CallReport::State(_));
        self.calls.report(shard, call, report, is_last);
        self.inbox.wake();
    }

    /// Changes the state of an agent, without waiting.
    pub fn request_change(&self, agent: Address, change: AgentChange) {
        if self.inbox.has_room() {
            self.inbox.push(Input::Agent(agent, change));
        }
    }

    /// Changes the state of an agent, and returns when the cluster has it.
    ///
    /// # Errors
    /// The change may still be made within some seconds.
    pub async fn change_agent(
        &self,
        agent: &Address,
        change: AgentChange,
    ) -> Result<(), Unconfirmed> {
        if self.cluster.as_ref().is_some_and(|cluster| !cluster.lease_valid()) {
            return Err(Unconfirmed);
        }
        let now_ms = self.shared_ms().ok_or(Unconfirmed)?;
        self.dispatcher.lock().handle(now_ms, [Input::Agent(agent.clone(), change)]);
        self.inbox.wake();
        let until = Instant::now() + WRITE_WITHIN;
        while self.read(|dispatcher| dispatcher.is_changing(agent)) {
            if Instant::now() > until {
                return Err(Unconfirmed);
            }
            sleep(TURN).await;
        }
        Ok(())
    }

    /// Reads the queues and agents of the cluster. The dispatcher waits meanwhile.
    pub fn read<R>(&self, look: impl FnOnce(&Dispatcher) -> R) -> R {
        look(&self.dispatcher.lock())
    }

    async fn run(self: Arc<Self>) {
        let feed = Feed::new(self.cluster.clone(), sbc_queues::KINDS);
        // The rows have times of the cluster's clock, and the node's own may be hours off.
        while self.shared_ms().is_none() {
            sleep(CLOCK_AGAIN).await;
        }
        let task = Task { queues: &self, next_sweep: Instant::now(), deadline: None };
        Driver::new(feed, Arc::clone(&self.shards)).run(task).await;
    }
}

struct Task<'q> {
    queues: &'q Queues,
    next_sweep: Instant,
    /// `None` while there are no queues.
    deadline: Option<Instant>,
}

impl Machine for Task<'_> {
    type Output = Output;

    async fn handle(&mut self, driver: &mut Driver) {
        let queues = self.queues;
        let now = Instant::now();
        let others = queues.inbox.take();
        let calls = queues.calls.take();
        let mut dispatcher = queues.dispatcher.lock();
        let now_ms = queues.now_ms();
        let own_ms = queues.own_ms();
        // The dispatcher pairs callers after any input, so empty inputs are left out.
        let mut inputs = Vec::new();
        let updates = driver.feed.updates();
        if !updates.is_empty() {
            inputs.push(Input::Rows(updates));
        }
        inputs.extend(others);
        let mut reports = Vec::new();
        for (call, mut report) in calls {
            // The start of a wait is converted from this node's clock to the cluster's.
            if let CallReport::State(CallState { waiting: Some(waiting), .. }) = &mut report {
                waiting.since_ms = now_ms.saturating_sub(own_ms.saturating_sub(waiting.since_ms));
            }
            reports.push((CallRef(call.0), report));
        }
        if !reports.is_empty() {
            inputs.push(Input::Calls(reports));
        }
        dispatcher.handle(now_ms, inputs);
        // The sweep follows the updates, which may show that another node has just adopted a callback.
        if Instant::now() >= self.next_sweep {
            self.next_sweep = Instant::now() + SWEEP_EVERY;
            let lost = vanished(&driver.feed, &dispatcher);
            dispatcher.handle(now_ms, lost);
        }
        let wait_ms = dispatcher.deadline().map(|at_ms| at_ms.saturating_sub(now_ms));
        self.deadline = wait_ms.map(|ms| now + Duration::from_millis(ms).min(SWEEP_EVERY));
    }

    fn poll(&mut self) -> Option<Output> {
        self.queues.dispatcher.lock().poll()
    }

    fn carry_out(&mut self, driver: &mut Driver, output: Output) {
        match output {
            Output::Write(write) => driver.feed.write(write),
            Output::Command(call, command) => {
                let call = CallId(call.0);
                let shard = match command {
                    // A callback has no call on any shard yet, so its id chooses one.
                    QueueCommand::CallBack(_) | QueueCommand::CallOff => {
                        usize::from(call.0.to_le_bytes()[0]).checked_rem(driver.shards().len())
                    }
                    _ => self.queues.calls.shard_of(call),
                };
                if let Some(shard) = shard {
                    driver.send_command(shard, ComponentCommand::Queue(call, command));
                }
            }
            Output::Sign(sign) => driver.command_all(|| ComponentCommand::Sign(sign.clone())),
            Output::Event(event) => telemetry::publish(&self.queues.events, event),
        }
    }

    fn end_turn(&mut self) -> Pace {
        if self.deadline.is_some() { Pace::Batched } else { Pace::Idle }
    }

    fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    async fn receive(&mut self) {
        self.queues.inbox.woken().await;
    }
}

/// The calls in the rows that have ended with their node, or after they had left it.
fn vanished(feed: &Feed, dispatcher: &Dispatcher) -> Option<Input> {
    // Without a lease, the tables may be old.
    if !feed.has_lease() {
        return None;
    }
    let live = feed.live_nodes();
    let mut calls = dispatcher.suspects(|node| live.contains(&node));
    calls.retain(|call| !feed.has_call(CallId(call.0)));
    (!calls.is_empty()).then_some(Input::Vanished(calls))
}

impl Port for Queues {
    fn event(&self, shard: usize, event: &Event) {
        match event {
            Event::Watched(report) => {
                if let WatchReport::Queued(call, report) = &**report {
                    self.report(shard, *call, report.clone());
                } else if let WatchReport::Agents(report) = &**report
                    && self.inbox.has_room()
                {
                    self.inbox.push(Input::Agents(report.clone()));
                }
            }
            Event::Agent { agent, change } => self.request_change(agent.clone(), change.clone()),
            Event::Cdr(cdr) => self.ended(cdr),
            _ => {}
        }
    }
}

impl Component for Queues {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("queues", self.run()));
    }

    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let plan = plan_of(new);
        Ok(Box::new(move || self.configure(plan)))
    }
}
