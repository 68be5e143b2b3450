//! Runs the gateway of one centre in a task, and each of its connections in another.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::FuturesUnordered;
use sbc_base::supervisor::supervised;
use sbc_cdrs::writer::CdrSink;
use sbc_cluster::{Events, Handle};
use sbc_config::interconnect::CentreConfig;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::{Driver, Pace};
use sbc_runtime::ports::{flow_of, name_call, send_to_core};
use sbc_runtime::text_credit::TextCredit;
use sbc_store::feed::Feed;
use sbc_stream::{Connection, ConnectionEvent, PIECES_MAX, Server};
use tokio::sync::{mpsc, watch};

use crate::contract::{Input, Line, Origin, Output, Request, Status};
use crate::gateway::Gateway;

/// The SIP messages that may wait for a turn. Further ones are lost, like datagrams.
const INBOX_MAX: usize = 16_384;

pub(crate) struct Settings {
    pub(crate) config: CentreConfig,
    server: Server,
}

impl Settings {
    pub(crate) fn new(config: &CentreConfig) -> anyhow::Result<Settings> {
        let server = Server::new(config.server.clone(), config.has_tls, config.ca.as_deref())?;
        Ok(Settings { config: config.clone(), server })
    }
}

/// The ends of a [`Task`].
pub(crate) struct Centre {
    /// `None` stops its gateway.
    pub(crate) settings: watch::Sender<Option<Arc<Settings>>>,
    pub(crate) inbox: mpsc::Sender<Input>,
    /// `None` while it has no gateway.
    pub(crate) status: watch::Receiver<Option<Status>>,
}

/// The parts of the node that all gateways use.
#[derive(Clone)]
pub(crate) struct NodeParts {
    pub(crate) shards: Arc<Shards>,
    pub(crate) cdrs: CdrSink,
    pub(crate) credit: Option<Arc<dyn TextCredit>>,
}

struct Task {
    driver: Driver,
    node: NodeParts,
    settings: watch::Receiver<Option<Arc<Settings>>>,
    inbox: mpsc::Receiver<Input>,
    status: watch::Sender<Option<Status>>,
    connections: Connections,
    /// The gateway bounds them by the room in its folder.
    debits: FuturesUnordered<BoxFuture<'static, Input>>,
}

/// The ends of the tasks of one session's connections. Dropping it ends them.
struct Connections {
    by_line: BTreeMap<Line, Connection>,
    received: (mpsc::Sender<Input>, mpsc::Receiver<Input>),
}

impl Connections {
    fn new() -> Connections {
        Connections { by_line: BTreeMap::new(), received: mpsc::channel(PIECES_MAX) }
    }

    fn open(&mut self, server: Server, line: Line) {
        let wrap = move |event| input_of(line, event);
        self.by_line.insert(line, Connection::open(server, self.received.0.clone(), wrap));
    }
}

fn input_of(line: Line, event: ConnectionEvent) -> Input {
    match event {
        ConnectionEvent::Connected => Input::Connected(line),
        ConnectionEvent::Received(data) => Input::Received(line, data),
        ConnectionEvent::Closed(why) => Input::Closed(why),
    }
}

impl Centre {
    /// Starts the task of a centre that has no settings yet.
    pub(crate) fn spawn(feed: Feed, node: NodeParts, runtime: &tokio::runtime::Handle) -> Centre {
        let (settings, own_settings) = watch::channel(None);
        let (inbox, own_inbox) = mpsc::channel(INBOX_MAX);
        let (own_status, status) = watch::channel(None);
        let task = Task {
            driver: Driver::new(feed, Arc::clone(&node.shards)),
            node,
            settings: own_settings,
            inbox: own_inbox,
            status: own_status,
            connections: Connections::new(),
            debits: FuturesUnordered::new(),
        };
        runtime.spawn(supervised("message centre", task.run()));
        Centre { settings, inbox, status }
    }
}

impl Task {
    async fn run(mut self) {
        loop {
            let settings = self.settings.borrow_and_update().clone();
            if let Some(settings) = settings {
                self.run_gateway(settings).await;
                self.status.send_replace(None);
                continue;
            }
            // The last messages for a removed centre must not wait until it returns.
            while self.inbox.try_recv().is_ok() {}
            if self.settings.changed().await.is_err() {
                // The process ends.
                pending::<()>().await;
            }
        }
    }

    /// Returns when the centre is removed, and its gateway has stopped.
    async fn run_gateway(&mut self, mut settings: Arc<Settings>) {
        let now = self.driver.now();
        let mut gateway =
            Gateway::new(settings.config.clone(), self.driver.feed.node(), now, rand::random());
        let mut events = self.driver.feed.cluster().map(Handle::subscribe);
        self.driver.feed.rewind();
        let mut inputs = Vec::new();
        loop {
            let now = self.driver.now();
            inputs.insert(0, Input::Rows(self.driver.feed.news()));
            let standing = self.driver.feed.standing();
            gateway.handle(now, &standing, inputs.drain(..));
            while let Some(output) = gateway.poll() {
                inputs.extend(self.carry_out(&settings, output));
            }
            self.status.send_replace(Some(gateway.status()));
            if gateway.is_stopped() {
                return;
            }
            if inputs.is_empty() {
                self.wait(&gateway, &mut inputs, events.as_mut(), &mut settings).await;
            }
        }
    }

    async fn wait(
        &mut self,
        gateway: &Gateway,
        inputs: &mut Vec<Input>,
        events: Option<&mut Events>,
        settings: &mut Arc<Settings>,
    ) {
        let input = async {
            tokio::select! {
                Ok(()) = self.settings.changed() => match self.settings.borrow().clone() {
                    Some(new) => {
                        inputs.push(Input::Configure(Box::new(new.config.clone())));
                        *settings = new;
                    }
                    None => inputs.push(Input::Stop),
                },
                1.. = self.inbox.recv_many(inputs, INBOX_MAX) => {}
                Some(input) = self.connections.received.1.recv() => inputs.push(input),
                Some(input) = self.debits.next() => inputs.push(input),
                // The lease ends and returns with an event.
                Some(_) = async { events?.next().await } => {}
            }
        };
        let pace = if gateway.is_writing() { Pace::Urgent } else { Pace::Batched };
        self.driver.wait(pace, gateway.deadline(), input).await;
    }

    fn carry_out(&mut self, settings: &Arc<Settings>, output: Output) -> Option<Input> {
        match output {
            Output::Write(write) => self.driver.feed.write(write),
            Output::Response(Origin { shard, flow }, data) => {
                send_to_core(&self.node.shards, shard, flow, data);
            }
            Output::Request(request) => {
                drop(tokio::spawn(send_request(Arc::clone(&self.node.shards), request)))
            }
            Output::Connect(line) => self.connections.open(settings.server.clone(), line),
            Output::Send(line, data) => {
                return Some(input_of(line, self.connections.by_line.get(&line)?.send(data)?));
            }
            Output::Close => self.connections = Connections::new(),
            Output::Debit(name, charge) => match &self.node.credit {
                Some(credit) => self
                    .debits
                    .push(credit.debit(charge).map(|it| Input::Debited(name, it)).boxed()),
                None => return Some(Input::Debited(name, Err(503))),
            },
            Output::Refund(debit, parts) => self.node.credit.as_ref()?.refund(debit, parts),
            Output::Record(cdr) => self.node.cdrs.push(&cdr),
        }
        None
    }
}

async fn send_request(shards: Arc<Shards>, request: Request) {
    if let Some((shard, call)) = name_call(&shards).await {
        let flow = flow_of(call.interface, request.peer);
        send_to_core(&shards, shard, flow, request.encode(&call.call_id));
    }
}
