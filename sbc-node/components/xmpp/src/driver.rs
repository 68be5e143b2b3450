//! Runs all gateways of a node in one task, and each connection in another.

use std::collections::BTreeMap;
use std::iter::from_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use sbc_base::supervisor::supervised;
use sbc_config::xmpp::XmppConfig;
use sbc_contract::Input as CoreInput;
use sbc_contract::ids::ShardHint;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::{Driver, Machine, Pace};
use sbc_runtime::ports::{Origin, flow_of, name_call};
use sbc_stream::{Connection, ConnectionEvent, PIECES_MAX, Server};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::contract::{Input, Output, Request, Status, Turn};
use crate::gateway::Gateway;

/// The SIP messages that may wait for a turn. Further ones are lost, like datagrams.
const INBOX_MAX: usize = 16_384;
/// The events of connections that one turn handles.
const EVENTS_MAX: usize = 16;

pub(crate) type Settings = (XmppConfig, Server);
/// The status of each gateway, with the name of its trunk.
pub(crate) type Statuses = Vec<(Arc<str>, Status)>;
/// The address of a gateway, and the number of its connection.
pub type ConnectionId = (SocketAddr, u64);
/// Sends data, and returns the end of the connection if too much is queued. Dropping it closes the connection.
pub type ConnectionWriter = Box<dyn Fn(Bytes) -> Option<ConnectionEvent> + Send>;
/// Opens a connection, whose events go to the channel. The simulation replaces TCP with its own server.
pub type Connect =
    fn(Server, ConnectionId, mpsc::Sender<(ConnectionId, ConnectionEvent)>) -> ConnectionWriter;

pub(crate) const TCP: Connect = |server, id, events| {
    let connection = Connection::open(server, events, move |event| (id, event));
    Box::new(move |data| connection.send(data))
};

/// The component's ends of the channels to a [`Task`].
pub(crate) struct TaskEnds {
    pub(crate) settings: watch::Sender<Vec<Settings>>,
    pub(crate) inbox: mpsc::Sender<(SocketAddr, Input)>,
    pub(crate) statuses: watch::Receiver<Statuses>,
}

struct Task {
    settings: watch::Receiver<Vec<Settings>>,
    /// The next turn compares the gateways with the settings.
    is_outdated: bool,
    inbox: mpsc::Receiver<(SocketAddr, Input)>,
    statuses: watch::Sender<Statuses>,
    connect: Connect,
    event_sender: mpsc::Sender<(ConnectionId, ConnectionEvent)>,
    events: mpsc::Receiver<(ConnectionId, ConnectionEvent)>,
    running: BTreeMap<SocketAddr, Running>,
    /// The number of connections so far.
    connections: u64,
}

struct Running {
    config: XmppConfig,
    server: Server,
    gateway: Gateway,
    inputs: Vec<Input>,
    connection: Option<(u64, ConnectionWriter)>,
}

impl TaskEnds {
    /// Starts the task, which has no settings yet.
    pub(crate) fn spawn(mut driver: Driver, connect: Connect, runtime: &Handle) -> TaskEnds {
        let (settings, own_settings) = watch::channel(Vec::new());
        let (inbox, own_inbox) = mpsc::channel(INBOX_MAX);
        let (own_statuses, statuses) = watch::channel(Vec::new());
        let (event_sender, events) = mpsc::channel(PIECES_MAX);
        let task = Task {
            settings: own_settings,
            is_outdated: true,
            inbox: own_inbox,
            statuses: own_statuses,
            connect,
            event_sender,
            events,
            running: BTreeMap::new(),
            connections: 0,
        };
        runtime.spawn(supervised("XMPP", async move { driver.run(task).await }));
        TaskEnds { settings, inbox, statuses }
    }
}

impl Task {
    /// A gateway whose settings have changed stops, and a new one then takes its place.
    fn configure(&mut self, driver: &mut Driver) {
        let wanted = self.settings.borrow_and_update().clone();
        for running in self.running.values_mut() {
            if wanted.iter().all(|(config, _)| *config != running.config) {
                running.inputs.push(Input::Stop);
            }
        }
        for (config, server) in wanted {
            // The file of authorities may have new content.
            if let Some(running) = self.running.get_mut(&config.peer)
                && running.config == config
            {
                running.server = server.clone();
            }
            self.running.entry(config.peer).or_insert_with(|| {
                // A new gateway needs all rows.
                driver.feed.rewind();
                let node = driver.feed.node();
                let gateway = Gateway::new(config.clone(), node, driver.now().at, rand::random());
                Running { config, server, gateway, inputs: Vec::new(), connection: None }
            });
        }
    }
}

impl Machine for Task {
    /// An output with the address of its gateway.
    type Output = (SocketAddr, Output);

    const FOLLOWS_LEASE: bool = true;

    async fn handle(&mut self, driver: &mut Driver) {
        if std::mem::take(&mut self.is_outdated) {
            self.configure(driver);
        }
        let updates = &driver.feed.updates();
        let membership = &driver.feed.membership();
        let is_draining = driver.feed.is_draining();
        let turn = Turn { now: driver.now(), membership, is_draining, updates };
        for running in self.running.values_mut() {
            running.gateway.handle(&turn, running.inputs.drain(..));
        }
    }

    fn poll(&mut self) -> Option<(SocketAddr, Output)> {
        self.running.iter_mut().find_map(|(peer, running)| Some((*peer, running.gateway.poll()?)))
    }

    fn carry_out(&mut self, driver: &mut Driver, (peer, output): (SocketAddr, Output)) {
        let Some(running) = self.running.get_mut(&peer) else { return };
        match output {
            Output::Write(write) => driver.feed.write(write),
            Output::Response(Origin { shard, flow }, data) => {
                driver.give(shard, CoreInput::Here { flow, data });
            }
            Output::Request(request) => {
                tokio::spawn(send_request(Arc::clone(driver.shards()), peer, request));
            }
            Output::Connect => {
                self.connections += 1;
                let id = (peer, self.connections);
                let writer = (self.connect)(running.server.clone(), id, self.event_sender.clone());
                running.connection = Some((self.connections, writer));
            }
            Output::Send(data) => {
                let end = running.connection.as_ref().and_then(|(_, write)| write(data));
                running.inputs.extend(end.map(Input::Connection));
            }
            Output::Close => running.connection = None,
        }
    }

    fn end_turn(&mut self) -> Pace {
        // A gateway that has stopped may have a successor in the settings.
        let count = self.running.len();
        self.running.retain(|_, it| !it.gateway.is_stopped());
        self.is_outdated = self.running.len() < count;
        let status = |it: &Running| (Arc::clone(&it.config.trunk), it.gateway.status());
        self.statuses.send_replace(self.running.values().map(status).collect());
        if self.is_outdated || self.running.values().any(|it| !it.inputs.is_empty()) {
            Pace::Immediate
        } else if self.running.values().any(|it| it.gateway.is_writing()) {
            Pace::Urgent
        } else if self.running.is_empty() {
            Pace::Idle
        } else {
            Pace::Batched
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.running.values().filter_map(|it| it.gateway.deadline()).min()
    }

    async fn receive(&mut self) {
        let mut messages = Vec::new();
        let mut events = Vec::new();
        // The simulation needs a fixed order.
        tokio::select! {
            biased;
            Ok(()) = self.settings.changed() => self.is_outdated = true,
            1.. = self.events.recv_many(&mut events, EVENTS_MAX) => {
                // In that order, a busy connection would otherwise starve the SIP messages.
                messages.extend(from_fn(|| self.inbox.try_recv().ok()).take(INBOX_MAX));
            }
            1.. = self.inbox.recv_many(&mut messages, INBOX_MAX) => {}
        }
        for (peer, input) in messages {
            if let Some(running) = self.running.get_mut(&peer) {
                running.inputs.push(input);
            }
        }
        for ((peer, number), event) in events {
            // The last events of a connection that the gateway has closed are dropped.
            if let Some(running) = self.running.get_mut(&peer)
                && running.connection.as_ref().is_some_and(|(open, _)| *open == number)
            {
                running.inputs.push(Input::Connection(event));
            }
        }
    }
}

async fn send_request(shards: Arc<Shards>, peer: SocketAddr, request: Box<Request>) {
    let Some((shard, call)) = name_call(&shards).await else { return };
    let (flow, data) = (flow_of(call.interface, peer), request.encode(peer, &call.call_id));
    let hint = request.dialog.as_ref().and_then(|it| ShardHint::of_tag(it.tag.as_bytes()));
    let count = u32::try_from(shards.handles.len()).unwrap_or(u32::MAX);
    let (shard, input) = match hint {
        // With this input the core also finds a subscription that only has its row.
        Some(hint) => (hint.shard(count) as usize, CoreInput::Message { flow, data }),
        None => (shard, CoreInput::Here { flow, data }),
    };
    if let Some(handle) = shards.handles.get(shard) {
        handle.put(Command::Input(input)).await;
    }
}
