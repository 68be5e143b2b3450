//! Runs the gateway of one SMSC in a task, and each of its connections in another.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::time::Instant;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::FuturesUnordered;
use sbc_base::supervisor::supervised;
use sbc_cdrs::writer::CdrSink;
use sbc_config::interconnect::SmscConfig;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::{Driver, Machine, Pace};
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
    pub(crate) config: SmscConfig,
    server: Server,
}

impl Settings {
    pub(crate) fn new(config: &SmscConfig) -> anyhow::Result<Settings> {
        let server = Server::new(config.server.clone(), config.has_tls, config.ca.as_deref())?;
        Ok(Settings { config: config.clone(), server })
    }
}

/// The ends of a [`Task`].
pub(crate) struct SmscHandle {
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
    node: NodeParts,
    settings: watch::Receiver<Option<Arc<Settings>>>,
    inbox: mpsc::Receiver<Input>,
    status: watch::Sender<Option<Status>>,
    connections: Connections,
    /// The gateway bounds them by the room in its queue.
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

impl SmscHandle {
    /// Starts the task of an SMSC that has no settings yet.
    pub(crate) fn spawn(
        feed: Feed,
        node: NodeParts,
        runtime: &tokio::runtime::Handle,
    ) -> SmscHandle {
        let (settings, own_settings) = watch::channel(None);
        let (inbox, own_inbox) = mpsc::channel(INBOX_MAX);
        let (own_status, status) = watch::channel(None);
        let driver = Driver::new(feed, Arc::clone(&node.shards));
        let task = Task {
            node,
            settings: own_settings,
            inbox: own_inbox,
            status: own_status,
            connections: Connections::new(),
            debits: FuturesUnordered::new(),
        };
        runtime.spawn(supervised("message centre", task.run(driver)));
        SmscHandle { settings, inbox, status }
    }
}

impl Task {
    async fn run(mut self, mut driver: Driver) {
        loop {
            let settings = self.settings.borrow_and_update().clone();
            if let Some(settings) = settings {
                let config = settings.config.clone();
                let gateway =
                    Gateway::new(config, driver.feed.node(), driver.now(), rand::random());
                // A new gateway needs all rows. It runs until its SMSC is removed.
                driver.feed.rewind();
                driver
                    .run(Running { task: &mut self, gateway, settings, inputs: Vec::new() })
                    .await;
                self.status.send_replace(None);
                continue;
            }
            // The last messages for a removed SMSC must not wait until it returns.
            while self.inbox.try_recv().is_ok() {}
            if self.settings.changed().await.is_err() {
                // The process ends.
                pending::<()>().await;
            }
        }
    }
}

/// A gateway, from its start until it has stopped.
struct Running<'t> {
    task: &'t mut Task,
    gateway: Gateway,
    settings: Arc<Settings>,
    /// The inputs for the next turn.
    inputs: Vec<Input>,
}

impl Machine for Running<'_> {
    type Output = Output;

    const FOLLOWS_LEASE: bool = true;

    async fn handle(&mut self, driver: &mut Driver) {
        let now = driver.now();
        self.inputs.insert(0, Input::Rows(driver.feed.updates()));
        self.gateway.handle(now, &driver.feed.membership(), self.inputs.drain(..));
    }

    fn poll(&mut self) -> Option<Output> {
        self.gateway.poll()
    }

    fn carry_out(&mut self, driver: &mut Driver, output: Output) {
        let Task { node, connections, debits, .. } = &mut *self.task;
        match output {
            Output::Write(write) => driver.feed.write(write),
            Output::Response(Origin { shard, flow }, data) => {
                send_to_core(&node.shards, shard, flow, data);
            }
            Output::Request(request) => {
                tokio::spawn(send_request(Arc::clone(&node.shards), request));
            }
            Output::Connect(line) => connections.open(self.settings.server.clone(), line),
            Output::Send(line, data) => {
                // A connection whose queue is full counts as closed.
                let end = connections.by_line.get(&line).and_then(|it| it.send(data));
                self.inputs.extend(end.map(|event| input_of(line, event)));
            }
            Output::Close => *connections = Connections::new(),
            Output::Debit(name, charge) => match &node.credit {
                Some(credit) => {
                    debits.push(credit.debit(charge).map(|it| Input::Debited(name, it)).boxed());
                }
                None => self.inputs.push(Input::Debited(name, Err(503))),
            },
            Output::Refund(debit, parts) => {
                if let Some(credit) = &node.credit {
                    credit.refund(debit, parts);
                }
            }
            Output::Record(cdr) => node.cdrs.push(&cdr),
        }
    }

    fn end_turn(&mut self) -> Pace {
        self.task.status.send_replace(Some(self.gateway.status()));
        if self.gateway.is_stopped() {
            Pace::Stopped
        } else if !self.inputs.is_empty() {
            Pace::Immediate
        } else if self.gateway.is_writing() {
            Pace::Urgent
        } else {
            Pace::Batched
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.gateway.deadline()
    }

    async fn receive(&mut self) {
        let Running { task, settings, inputs, .. } = self;
        tokio::select! {
            Ok(()) = task.settings.changed() => match task.settings.borrow().clone() {
                Some(new) => {
                    inputs.push(Input::Configure(Box::new(new.config.clone())));
                    *settings = new;
                }
                None => inputs.push(Input::Stop),
            },
            1.. = task.inbox.recv_many(inputs, INBOX_MAX) => {}
            Some(input) = task.connections.received.1.recv() => inputs.push(input),
            Some(input) = task.debits.next() => inputs.push(input),
        }
    }
}

async fn send_request(shards: Arc<Shards>, request: Request) {
    if let Some((shard, call)) = name_call(&shards).await {
        let flow = flow_of(call.interface, request.peer);
        send_to_core(&shards, shard, flow, request.encode(&call.call_id));
    }
}
