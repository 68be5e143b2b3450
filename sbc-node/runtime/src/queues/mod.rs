//! Runs the dispatcher of queues (`sbc-queues`): brings it the reports of the shards and the rows of the
//! cluster, and carries out its outputs.

mod telemetry;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use sbc_base::supervisor::supervised;
use sbc_cluster::Handle;
use sbc_config::Config;
use sbc_core::call_id::CallId;
use sbc_core::contract::{ComponentOrder, Event, Input as ShardInput, WatchReport};
use sbc_core::queues::{Address, AgentChange, CallRef, CallReport, CallState, QueuePlan};
use sbc_core::registrar::{Change, Changed};
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::EventHub;
use sbc_files::time::unix_ms;
use sbc_queues::{Dispatcher, Input, Output};
use sbc_store::feed::{Feed, WRITE_WITHIN};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::assembly::Assembly;
use crate::component::{Activation, Component};
use crate::ports::{Port, WatchedCalls};

/// The shortest time between two turns, so that a busy node handles many changes in one.
const TURN: Duration = Duration::from_millis(4);
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// The pause of a node that waits for the cluster's clock.
const CLOCK_AGAIN_MS: u64 = 50;
/// The wishes of agents that may wait for a turn. Further ones are dropped.
const INBOX_MAX: usize = 1_000_000;

/// The reason why the state of an agent is not known to have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no majority of the cluster has confirmed the change")]
pub struct Unconfirmed;

pub struct Queues {
    dispatcher: Mutex<Dispatcher>,
    /// The waits in these reports begin by [`Queues::own_ms`].
    calls: WatchedCalls<CallReport>,
    inbox: Mutex<Vec<Input>>,
    wake: Notify,
    /// The plan in force, for the shards, which must not wait for the dispatcher.
    plan: arc_swap::ArcSwap<QueuePlan>,
    totals: Mutex<telemetry::Totals>,
    shards: Arc<Shards>,
    cluster: Option<Handle>,
    events: EventHub,
    /// The origin of [`Queues::own_ms`].
    began: (Instant, u64),
}

/// The state of the task.
struct Driver {
    queues: Arc<Queues>,
    feed: Feed,
    next_sweep: Instant,
}

fn plan_of(config: &Config) -> Arc<QueuePlan> {
    config.registrar.as_ref().map(|registrar| Arc::clone(&registrar.queues)).unwrap_or_default()
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let shards = Arc::clone(&node.shards);
    let queues = Queues::new(&node.config, shards, node.member.clone(), node.events.clone());
    let queues: Arc<Queues> = node.add_with_metrics(queues);
    node.add_port(queues);
    Ok(())
}

impl Queues {
    fn new(
        config: &Config,
        shards: Arc<Shards>,
        cluster: Option<Handle>,
        events: EventHub,
    ) -> Queues {
        let queues = Queues {
            dispatcher: Mutex::new(Dispatcher::new(
                cluster.as_ref().map_or(0, |cluster| cluster.id().0),
            )),
            calls: WatchedCalls::new(Arc::clone(&shards)),
            inbox: Mutex::default(),
            wake: Notify::new(),
            plan: arc_swap::ArcSwap::default(),
            totals: Mutex::default(),
            shards,
            cluster,
            events,
            began: (Instant::now(), unix_ms()),
        };
        queues.configure(plan_of(config));
        queues
    }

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
        self.push(Input::Configure(plan));
    }

    fn push(&self, input: Input) {
        self.inbox.lock().push(input);
        self.wake.notify_one();
    }

    fn report(&self, shard: usize, call: CallId, mut report: CallReport) {
        if let CallReport::State(CallState { waiting: Some(waiting), .. }) = &mut report {
            let day_ms = self.cluster.as_ref().map_or_else(unix_ms, |it| it.clock().now().unix_ms);
            let waited_ms = day_ms.saturating_sub(waiting.since_ms);
            waiting.since_ms = self.own_ms().saturating_sub(waited_ms);
        }
        let is_last = !matches!(report, CallReport::State(_));
        self.calls.report(shard, call, report, is_last);
        self.wake.notify_one();
    }

    /// Changes the state of an agent, without waiting.
    pub fn wish(&self, agent: Address, change: AgentChange) {
        if self.inbox.lock().len() < INBOX_MAX {
            self.push(Input::Agent(agent, change));
        }
    }

    /// Ends the pause of an agent whose phone was off.
    fn registration(&self, changed: &Changed) {
        if changed.how == Change::Registered
            && let Some(agent) = self.plan.load().agent(&changed.aor)
            && self.inbox.lock().len() < INBOX_MAX
        {
            self.push(Input::Registered(agent.clone()));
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
        self.wake.notify_one();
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
}

impl Driver {
    async fn run(mut self) {
        let queues = Arc::clone(&self.queues);
        loop {
            let (outputs, deadline_ms) = self.turn();
            for output in outputs {
                self.carry_out(output).await;
            }
            sleep(TURN).await;
            let Some(deadline_ms) = deadline_ms else {
                queues.wake.notified().await;
                continue;
            };
            let wait =
                Duration::from_millis(deadline_ms.saturating_sub(queues.now_ms())).min(SWEEP_EVERY);
            tokio::select! {
                biased;
                () = queues.wake.notified() => {}
                () = self.feed.changed() => {}
                () = sleep(wait) => {}
            }
        }
    }

    /// Gives the dispatcher all that has happened. Returns its outputs and its deadline.
    fn turn(&mut self) -> (Vec<Output>, Option<u64>) {
        // The node's own clock may be hours off, and its times would stay in the rows.
        if self.queues.shared_ms().is_none() {
            return (Vec::new(), Some(self.queues.own_ms() + CLOCK_AGAIN_MS));
        }
        let others = take(&mut *self.queues.inbox.lock());
        let calls = self.queues.calls.take();
        let mut dispatcher = self.queues.dispatcher.lock();
        let (now_ms, own_ms) = (self.queues.now_ms(), self.queues.own_ms());
        let mut inputs = Vec::new();
        let news = self.feed.news();
        if !news.is_empty() {
            inputs.push(Input::Rows(news));
        }
        if Instant::now() >= self.next_sweep {
            self.next_sweep = Instant::now() + SWEEP_EVERY;
            inputs.extend(self.vanished(&dispatcher));
        }
        inputs.extend(others);
        let mut reports = Vec::new();
        for (call, mut report) in calls {
            if let CallReport::State(CallState { waiting: Some(waiting), .. }) = &mut report {
                waiting.since_ms = now_ms.saturating_sub(own_ms.saturating_sub(waiting.since_ms));
            }
            reports.push((CallRef(call.0), report));
        }
        if !reports.is_empty() {
            inputs.push(Input::Calls(reports));
        }
        dispatcher.handle(now_ms, inputs);
        let outputs = std::iter::from_fn(|| dispatcher.poll()).collect();
        (outputs, dispatcher.deadline())
    }

    /// The calls in the rows that have ended with their node, or after they had left it.
    fn vanished(&self, dispatcher: &Dispatcher) -> Option<Input> {
        // Without a lease, the tables may be old.
        if !self.feed.has_lease() {
            return None;
        }
        let live = self.feed.live_nodes();
        let mut calls = dispatcher.suspects(|node| live.contains(&node));
        calls.retain(|call| !self.feed.has_call(CallId(call.0)));
        (!calls.is_empty()).then_some(Input::Vanished(calls))
    }

    async fn carry_out(&mut self, output: Output) {
        match output {
            Output::Write(write) => self.feed.write(write),
            Output::Order(call, order) => {
                let call = CallId(call.0);
                self.queues.calls.order(call, ComponentOrder::Queue(call, order)).await;
            }
            Output::Sign(sign) => {
                let input = || ShardInput::Order(Box::new(ComponentOrder::Sign(sign.clone())));
                self.queues.shards.broadcast(input).await;
            }
            Output::Event(event) => telemetry::publish(&self.queues.events, event),
        }
    }
}

impl Port for Queues {
    fn event(&self, shard: usize, event: &Event) {
        match event {
            Event::Watched(report) => {
                if let WatchReport::Queued(call, report) = &**report {
                    self.report(shard, *call, report.clone());
                }
            }
            Event::Agent { agent, change } => self.wish(agent.clone(), *change),
            Event::Registration(changed) => self.registration(changed),
            Event::Cdr(cdr) => self.ended(cdr),
            _ => {}
        }
    }
}

impl Component for Queues {
    fn start(self: Arc<Self>) {
        let driver = Driver {
            feed: Feed::new(self.cluster.clone(), sbc_queues::KINDS),
            queues: self,
            next_sweep: Instant::now(),
        };
        tokio::spawn(supervised("queues", driver.run()));
    }

    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let plan = plan_of(new);
        Ok(Box::new(move || self.configure(plan)))
    }
}
