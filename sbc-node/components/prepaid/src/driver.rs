//! Runs the charger: brings it the queries and reports of the shards, the rows of the cluster and the answers
//! of the server, and carries out its outputs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_cluster::{Handle, Tables};
use sbc_config::Config;
use sbc_contract::call_id::CallId;
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::{ChargedCall, ComponentCommand, Event, WallClock, WatchReport};
use sbc_diameter::{CreditRequest, Failure, PeerConfig, PeerState, PeerStatus, SUCCESS};
use sbc_edge::shard::shards::Shards;
use sbc_policy::services::PendingQuery;
use sbc_runtime::driver::{Driver, Inbox, Machine, Pace, TURN, clock};
use sbc_runtime::ports::{Port, WatchedCalls};
use sbc_runtime::text_credit::TextCredit;
use sbc_runtime::{Activation, Assembly, Component};
use sbc_store::feed::Feed;
use sbc_store::table::Row;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::charger::Charger;
use crate::contract::{Cluster, Input, Output, Ticket};
use crate::server::{Connect, Server, diameter};
use crate::session::{NOT_APPLICABLE, Session};
use crate::texts::Texts;

const STOP_WITHIN: Duration = Duration::from_secs(2);
/// The queries and the requests of the server that may wait for a turn. The sessions bound its answers.
const INBOX_MAX: usize = 200_000;

/// The component of prepaid calls.
pub struct Prepaid {
    charger: Mutex<Charger>,
    calls: WatchedCalls<(ChargedCall, WallClock)>,
    inbox: Arc<Inbox<Input>>,
    texts: Arc<Texts>,
    connect: Connect,
    /// The server in force, and the task that keeps its connections.
    running: Mutex<Option<(Arc<Configured>, JoinSet<()>)>>,
    /// Requests that were granted, that were refused, and that had no answer.
    counts: [AtomicU64; 3],
    unsettled: AtomicU64,
    shards: Arc<Shards>,
    cluster: Option<Handle>,
    runtime: tokio::runtime::Handle,
}

struct Configured {
    /// With the Origin-Host of this node.
    peers: PeerConfig,
    server: Arc<dyn Server>,
    /// The reason why a connected peer has not answered the last request.
    failure: Mutex<Option<String>>,
}

/// The server speaks Diameter, unless the node has a [`Connect`].
///
/// # Errors
/// The server cannot be used as configured.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let cluster = node.member.clone();
    let connect: Connect = node.take().unwrap_or_else(|_| Box::new(diameter) as Connect);
    let inbox = Arc::new(Inbox::new(INBOX_MAX));
    let texts = Arc::new(Texts::new(Arc::clone(&inbox)));
    node.put(Arc::clone(&texts) as Arc<dyn TextCredit>);
    let prepaid: Arc<Prepaid> = node.add_with_metrics(Prepaid {
        charger: Mutex::new(Charger::new(node.member_id(), clock(cluster.as_ref()))),
        calls: WatchedCalls::default(),
        inbox,
        texts,
        connect,
        running: Mutex::default(),
        counts: Default::default(),
        unsettled: AtomicU64::new(0),
        shards: Arc::clone(&node.shards),
        cluster,
        runtime: tokio::runtime::Handle::current(),
    });
    Arc::clone(&prepaid).prepare(&node.config, &node.config)?();
    node.add_port(prepaid);
    Ok(())
}

impl Prepaid {
    fn has_reported_all(&self) -> bool {
        let charger = self.charger.lock();
        self.inbox.is_empty() && charger.has_reported_all()
    }

    /// Reports the calls that no other node will carry on. Must be called after the shards have ended.
    pub async fn report_last_calls(&self) {
        self.inbox.push(Input::Stop);
        let reported = async {
            while !self.has_reported_all() {
                sleep(TURN).await;
            }
        };
        _ = timeout(STOP_WITHIN, reported).await;
    }

    /// Whether no node has a session.
    pub fn is_idle(&self) -> bool {
        self.charger.lock().is_idle()
    }

    fn configured(&self) -> Option<Arc<Configured>> {
        self.running.lock().as_ref().map(|(configured, _)| Arc::clone(configured))
    }

    fn change_server(self: &Arc<Self>, configured: Option<Arc<Configured>>) {
        *self.running.lock() = configured.map(|configured| {
            let (prepaid, server) = (Arc::clone(self), Arc::clone(&configured.server));
            let connections = async move {
                let on_request = |session: &str, request| {
                    let is_known = prepaid.charger.lock().has_session(session);
                    if is_known && prepaid.inbox.has_room() {
                        prepaid.inbox.push(Input::Server(session.to_owned(), request));
                    }
                    is_known
                };
                server.run(&on_request).await;
            };
            let mut task = JoinSet::new();
            task.spawn_on(supervised("charging system", connections), &self.runtime);
            (configured, task)
        });
    }

    async fn run(self: Arc<Self>) {
        let feed = Feed::new(self.cluster.clone(), const { &[Session::KIND] });
        let mut driver = Driver::new(feed, Arc::clone(&self.shards));
        driver.run(Task { prepaid: self, follows_log: false }).await;
    }

    async fn send(self: Arc<Self>, request: Box<CreditRequest>) {
        let mut answer = Err(Failure::NotTaken(String::new()));
        if let Some(configured) = self.configured() {
            answer = configured.server.credit(&request).await;
            let [granted, refused, unanswered] = &self.counts;
            let count = match &answer {
                Ok(answer) if matches!(answer.result, SUCCESS | NOT_APPLICABLE) => granted,
                Ok(_) => refused,
                Err(_) => unanswered,
            };
            count.fetch_add(1, Ordering::Relaxed);
            // A peer without a connection has its own fault, which ends when it is back.
            let is_open =
                |peer: &PeerStatus| peer.name == request.peer && peer.state == PeerState::Open;
            *configured.failure.lock() = match &answer {
                Err(failure) if configured.server.peers().iter().any(is_open) => {
                    Some(failure.reason().to_owned())
                }
                Ok(_) | Err(_) => None,
            };
        }
        self.inbox.push(Input::Answer { session: request.session, number: request.number, answer });
    }
}

struct Task {
    prepaid: Arc<Prepaid>,
    /// A node that has never had `[prepaid]` does not follow the log.
    follows_log: bool,
}

impl Machine for Task {
    type Output = Output;

    async fn handle(&mut self, driver: &mut Driver) {
        let prepaid = &self.prepaid;
        self.follows_log |= prepaid.running.lock().is_some();
        let mut charger = prepaid.charger.lock();
        let peers = prepaid.configured().map(|it| it.server.peers()).unwrap_or_default();
        // The reports are taken last, so that they have all that has happened before a stop.
        let others = prepaid.inbox.take();
        let calls = prepaid.calls.take().into_iter();
        let calls = calls.map(|(id, (report, clock))| Input::Call(id, report, clock));
        let rows = self.follows_log.then(|| Input::Rows(driver.feed.updates()));
        let inputs = rows.into_iter().chain([Input::Peers(peers)]).chain(calls).chain(others);
        // The clock is read after the reports, so that none of them lies in the future.
        charger.handle(driver.now(), &driver.feed, inputs);
    }

    fn poll(&mut self) -> Option<Output> {
        self.prepaid.charger.lock().poll()
    }

    fn carry_out(&mut self, driver: &mut Driver, output: Output) {
        let prepaid = &self.prepaid;
        match output {
            Output::Write(write) => driver.feed.write(write),
            Output::Request(request) => _ = tokio::spawn(Arc::clone(prepaid).send(request)),
            Output::Reply(Ticket { shard, id }, result) => {
                driver.reply(shard, id, Reply::Credited(result));
            }
            Output::Unsettled(call, reason) => {
                prepaid.unsettled.fetch_add(1, Ordering::Relaxed);
                tracing::warn!(%call, reason, "compare the charge of a call or text with its CDR");
            }
            Output::Paid(id, payment) => prepaid.texts.reply(id, payment),
            Output::NoCredit(call) => {
                if let Some(shard) = prepaid.calls.shard_of(call) {
                    driver.send_command(shard, ComponentCommand::NoCredit(call));
                }
            }
        }
    }

    fn end_turn(&mut self) -> Pace {
        if self.follows_log { Pace::Batched } else { Pace::Idle }
    }

    fn deadline(&self) -> Option<Instant> {
        self.prepaid.charger.lock().deadline()
    }

    async fn receive(&mut self) {
        self.prepaid.inbox.woken().await;
    }
}

impl Cluster for Feed {
    fn has_lease(&self) -> bool {
        Feed::has_lease(self)
    }

    fn live_nodes(&self) -> Vec<u64> {
        Feed::live_nodes(self)
    }

    fn has_call(&self, call: CallId) -> bool {
        Feed::has_call(self, call)
    }

    fn unserved_since(&self, known_ms: u64) -> Option<u64> {
        let cluster = self.cluster()?;
        let now = cluster.clock().now();
        cluster.read(Tables::outages).unserved_since_in(now.offset_ms?, known_ms, now.cluster_ms()?)
    }
}

impl Port for Prepaid {
    fn event(&self, shard: usize, event: &Event) {
        if let Event::Watched(report) = event
            && let WatchReport::Charged(id, call, clock) = &**report
        {
            self.calls.report(shard, *id, (call.clone(), *clock), call.end.is_some());
            self.inbox.wake();
        }
    }

    fn ask(&self, pending: PendingQuery) -> Option<PendingQuery> {
        let ticket = Ticket { shard: pending.shard, id: pending.id };
        match &*pending.query {
            // A call gets credit only if its end will be known.
            ServiceQuery::Credit(charge)
                if self.inbox.has_room() && self.calls.admit(ticket.shard, charge.id) =>
            {
                self.inbox.push(Input::Credit(ticket, charge.clone(), rand::random()));
            }
            ServiceQuery::CreditUnused(charge) if self.inbox.has_room() => {
                self.inbox.push(Input::CreditUnused(ticket, charge.clone()));
            }
            _ => return Some(pending),
        }
        None
    }
}

impl Component for Prepaid {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("prepaid calls", self.run()));
    }

    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let mut config = new.interconnect.prepaid.clone();
        if let Some(config) = &mut config {
            config.peers.origin_host = config.peers.host_of(&new.node.name);
        }
        // The connections stay if their settings do, and with them the answers that are under way.
        let peers = config.as_ref().map(|config| &config.peers);
        let are_new = peers != self.configured().as_ref().map(|known| &known.peers);
        let mut configured = None;
        if let Some(peers) = peers.filter(|_| are_new).cloned() {
            let server = (self.connect)(&peers, &new.node.name)?;
            configured = Some(Arc::new(Configured { peers, server, failure: Mutex::default() }));
        }
        Ok(Box::new(move || {
            if are_new {
                self.change_server(configured);
            }
            self.inbox.push(Input::Configure(config));
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        let Some(configured) = self.configured() else { return Vec::new() };
        let mut problems = configured.server.faults();
        problems.extend(configured.failure.lock().clone().filter(|why| !problems.contains(why)));
        problems.iter().map(|why| Alarm::new(AlarmKind::Billing, "prepaid", why)).collect()
    }

    fn stop(&self, runtime: &Runtime) {
        runtime.block_on(self.report_last_calls());
    }
}

impl Source for Prepaid {
    fn samples(&self, out: &mut Vec<Sample>) {
        if self.configured().is_none() {
            return;
        }
        let mut counts = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        counts[2] += self.charger.lock().unsent();
        for (result, count) in ["granted", "refused", "unanswered"].into_iter().zip(counts) {
            samples! { out;
                /// Credit-Control-Requests of `[prepaid]`.
                counter "sbc_credit_requests" {result} = count;
            }
        }
        samples! { out;
            /// Prepaid calls or SMS that may have been
            /// [charged wrongly](charging.md#charges-in-doubt). Each is logged.
            counter "sbc_credit_doubts" = &self.unsettled;
            /// Credit sessions of prepaid calls on this node.
            gauge "sbc_credit_sessions" = self.charger.lock().sessions();
        }
    }
}
