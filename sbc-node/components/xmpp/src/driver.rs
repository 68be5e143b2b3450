//! Runs all gateways of a node in one task, and each connection in another.

use std::collections::BTreeMap;
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;

use sbc_cluster::{Events, Handle};
use sbc_config::xmpp::XmppConfig;
use sbc_contract::Input as CoreInput;
use sbc_contract::ids::ShardHint;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::{Driver, Pace};
use sbc_runtime::ports::{Origin, flow_of, name_call};
use sbc_stream::{Connection, ConnectionEvent, PIECES_MAX, Server};
use tokio::sync::{mpsc, watch};

use crate::contract::{Input, Output, Request, Status, Turn};
use crate::gateway::Gateway;

/// The SIP messages that may wait for a turn. Further ones are lost, like datagrams.
pub(crate) const INBOX_MAX: usize = 16_384;

pub(crate) type Settings = (XmppConfig, Server);
/// The status of each gateway, with the name of its trunk.
pub(crate) type Statuses = Vec<(Arc<str>, Status)>;
/// The gateway's address, the number of its connection, and the event.
type Received = (SocketAddr, u64, ConnectionEvent);

pub(crate) struct Task {
    driver: Driver,
    settings: watch::Receiver<Vec<Settings>>,
    inbox: mpsc::Receiver<(SocketAddr, Input)>,
    statuses: watch::Sender<Statuses>,
    received: (mpsc::Sender<Received>, mpsc::Receiver<Received>),
    running: BTreeMap<SocketAddr, Running>,
    /// The number of connections so far.
    connections: u64,
}

struct Running {
    config: XmppConfig,
    server: Server,
    gateway: Gateway,
    inputs: Vec<Input>,
    connection: Option<(u64, Connection)>,
}

impl Task {
    pub(crate) fn new(
        driver: Driver,
        settings: watch::Receiver<Vec<Settings>>,
        inbox: mpsc::Receiver<(SocketAddr, Input)>,
        statuses: watch::Sender<Statuses>,
    ) -> Task {
        let (received, running) = (mpsc::channel(PIECES_MAX), BTreeMap::new());
        Task { driver, settings, inbox, statuses, received, running, connections: 0 }
    }

    pub(crate) async fn run(mut self) {
        let mut events = self.driver.feed.cluster().map(Handle::subscribe);
        self.configure();
        loop {
            self.turn();
            let count = self.running.len();
            self.running.retain(|_, it| !it.gateway.is_stopped());
            let status = |it: &Running| (Arc::clone(&it.config.trunk), it.gateway.status());
            self.statuses.send_replace(self.running.values().map(status).collect());
            if self.running.len() < count {
                self.configure();
            } else if self.running.values().all(|it| it.inputs.is_empty()) {
                self.wait(events.as_mut()).await;
            }
        }
    }

    /// A gateway whose settings have changed stops, and a new one then takes its place.
    fn configure(&mut self) {
        let wanted = self.settings.borrow_and_update().clone();
        for running in self.running.values_mut() {
            if wanted.iter().all(|(config, _)| *config != running.config) {
                running.inputs.push(Input::Stop);
            }
        }
        for (config, server) in wanted {
            // The file of authorities may have new content.
            if let Some(running) =
                self.running.get_mut(&config.peer).filter(|it| it.config == config)
            {
                running.server = server.clone();
            }
            self.running.entry(config.peer).or_insert_with(|| {
                self.driver.feed.rewind();
                let (node, now) = (self.driver.feed.node(), self.driver.now().at);
                let gateway = Gateway::new(config.clone(), node, now, rand::random());
                Running { config, server, gateway, inputs: Vec::new(), connection: None }
            });
        }
    }

    fn turn(&mut self) {
        let feed = &mut self.driver.feed;
        let (news, standing, is_draining) = (&feed.news(), &feed.standing(), feed.is_draining());
        let turn = Turn { now: self.driver.now(), standing, is_draining, news };
        let mut all = take(&mut self.running);
        for running in all.values_mut() {
            running.gateway.handle(&turn, running.inputs.drain(..));
            while let Some(output) = running.gateway.poll() {
                self.carry_out(running, output);
            }
        }
        self.running = all;
    }

    fn carry_out(&mut self, running: &mut Running, output: Output) {
        let peer = running.config.peer;
        match output {
            Output::Write(write) => self.driver.feed.write(write),
            Output::Response(Origin { shard, flow }, data) => {
                self.driver.give(shard, CoreInput::Here { flow, data });
            }
            Output::Request(request) => {
                tokio::spawn(send_request(Arc::clone(self.driver.shards()), peer, request));
            }
            Output::Connect => {
                self.connections += 1;
                let number = self.connections;
                let wrap = move |event| (peer, number, event);
                let connection =
                    Connection::open(running.server.clone(), self.received.0.clone(), wrap);
                running.connection = Some((number, connection));
            }
            Output::Send(data) => {
                let end = running.connection.as_ref().and_then(|(_, it)| it.send(data));
                running.inputs.extend(end.map(Input::Connection));
            }
            Output::Close => running.connection = None,
        }
    }

    async fn wait(&mut self, events: Option<&mut Events>) {
        let gateways = || self.running.values().map(|it| &it.gateway);
        let deadline = gateways().filter_map(Gateway::deadline).min();
        let pace = match gateways().any(Gateway::is_writing) {
            true => Pace::Urgent,
            false if self.running.is_empty() => Pace::Idle,
            false => Pace::Batched,
        };
        let (mut inputs, mut received, mut has_settings) = (Vec::new(), Vec::new(), false);
        let input = async {
            tokio::select! {
                Ok(()) = self.settings.changed() => has_settings = true,
                1.. = self.inbox.recv_many(&mut inputs, INBOX_MAX) => {}
                1.. = self.received.1.recv_many(&mut received, 16) => {}
                // The lease ends and returns with an event.
                Some(_) = async { events?.next().await } => {}
            }
        };
        self.driver.wait(pace, deadline, input).await;
        if has_settings {
            self.configure();
        }
        for (peer, input) in inputs {
            if let Some(running) = self.running.get_mut(&peer) {
                running.inputs.push(input);
            }
        }
        for (peer, number, event) in received {
            let is_open =
                |it: &&mut Running| it.connection.as_ref().is_some_and(|it| it.0 == number);
            if let Some(running) = self.running.get_mut(&peer).filter(is_open) {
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
