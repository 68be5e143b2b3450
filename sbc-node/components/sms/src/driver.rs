//! Runs the gateway of one centre in a task, and its connection in another.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use sbc_base::supervisor::supervised;
use sbc_cluster::{Events, Handle};
use sbc_config::interconnect::CentreConfig;
use sbc_edge::shard::shards::Shards;
use sbc_runtime::driver::{Driver, Pace};
use sbc_runtime::ports::{flow_of, name_call, send_to_core};
use sbc_store::feed::Feed;
use sbc_stream::{Stream, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::contract::{Input, Origin, Output, Request, Standing, Status};
use crate::gateway::Gateway;
use crate::link::ANSWER_WITHIN;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// The SIP messages that may wait for a turn. Further ones are lost, like datagrams.
const INBOX_MAX: usize = 16_384;
/// The pieces that may wait in each direction of a connection.
const PIECES_MAX: usize = 1_024;
const READ_BYTES: usize = 4 * 1024;
const ENDED: &str = "the connection has ended";
const STUCK: &str = "it takes no data";

pub(crate) struct Settings {
    pub(crate) config: CentreConfig,
    tls: Option<Tls>,
}

impl Settings {
    pub(crate) fn new(config: &CentreConfig) -> anyhow::Result<Settings> {
        let tls = || anyhow::Ok(Tls::new(sbc_files::tls::authorities(config.ca.as_deref())?)?);
        Ok(Settings { config: config.clone(), tls: config.has_tls.then(tls).transpose()? })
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

struct Task {
    driver: Driver,
    settings: watch::Receiver<Option<Arc<Settings>>>,
    inbox: mpsc::Receiver<Input>,
    status: watch::Sender<Option<Status>>,
    connection: Option<(mpsc::Sender<Bytes>, mpsc::Receiver<Input>)>,
}

impl Centre {
    /// Starts the task of a centre that has no settings yet.
    pub(crate) fn spawn(
        feed: Feed,
        shards: Arc<Shards>,
        runtime: &tokio::runtime::Handle,
    ) -> Centre {
        let (settings, own_settings) = watch::channel(None);
        let (inbox, own_inbox) = mpsc::channel(INBOX_MAX);
        let (own_status, status) = watch::channel(None);
        let task = Task {
            driver: Driver::new(feed, shards),
            settings: own_settings,
            inbox: own_inbox,
            status: own_status,
            connection: None,
        };
        runtime.spawn(supervised("message centre", task.run()));
        Centre { settings, inbox, status }
    }
}

impl Task {
    async fn run(mut self) {
        let mut former = None;
        loop {
            let settings = self.settings.borrow_and_update().clone();
            if let Some(settings) = settings {
                former = Some(self.run_gateway(&settings, former.take()).await);
                self.status.send_replace(None);
                continue;
            }
            former = None;
            // The last messages for a removed centre must not wait until it returns.
            while self.inbox.try_recv().is_ok() {}
            if self.settings.changed().await.is_err() {
                // The process ends.
                pending::<()>().await;
            }
        }
    }

    /// Returns when the settings have changed, and the gateway has stopped.
    async fn run_gateway(&mut self, settings: &Arc<Settings>, former: Option<Gateway>) -> Gateway {
        let now = self.driver.now();
        let mut gateway =
            Gateway::new(settings.config.clone(), self.driver.feed.node(), now, rand::random());
        if let Some(former) = former {
            gateway.inherit(former);
        }
        let mut events = self.driver.feed.cluster().map(Handle::subscribe);
        self.driver.feed.rewind();
        let mut is_stopping = false;
        let mut inputs = Vec::new();
        loop {
            let now = self.driver.now();
            inputs.insert(0, Input::Rows(self.driver.feed.news()));
            let standing = Standing {
                live_nodes: self.driver.feed.live_nodes(),
                has_lease: self.driver.feed.has_lease(),
            };
            gateway.handle(now, &standing, inputs.drain(..));
            while let Some(output) = gateway.poll() {
                inputs.extend(self.carry_out(settings, output));
            }
            self.status.send_replace(Some(gateway.status()));
            if gateway.is_stopped() {
                return gateway;
            }
            if inputs.is_empty() {
                self.wait(&gateway, &mut inputs, events.as_mut(), &mut is_stopping).await;
            }
        }
    }

    async fn wait(
        &mut self,
        gateway: &Gateway,
        inputs: &mut Vec<Input>,
        events: Option<&mut Events>,
        is_stopping: &mut bool,
    ) {
        let connection = self.connection.as_mut().map(|(_, received)| received);
        let input = async {
            tokio::select! {
                Ok(()) = self.settings.changed(), if !*is_stopping => {
                    *is_stopping = true;
                    inputs.push(Input::Stop);
                }
                // The next gateway gets the messages that come during a stop.
                1.. = self.inbox.recv_many(inputs, INBOX_MAX), if !*is_stopping => {}
                Some(input) = async { connection?.recv().await } => inputs.push(input),
                // The lease ends and returns with an event.
                Some(_) = async { events?.next().await } => {}
                else => pending::<()>().await,
            }
        };
        let pace = if gateway.is_writing() { Pace::Urgent } else { Pace::Batched };
        self.driver.wait(pace, gateway.deadline(), input).await;
    }

    fn carry_out(&mut self, settings: &Arc<Settings>, output: Output) -> Option<Input> {
        match output {
            Output::Write(write) => self.driver.feed.write(write),
            Output::Response(Origin { shard, flow }, data) => {
                send_to_core(self.driver.shards(), shard, flow, data);
            }
            Output::Request(request) => {
                drop(tokio::spawn(send_request(Arc::clone(self.driver.shards()), request)))
            }
            Output::Connect => {
                let (unsent, own_unsent) = mpsc::channel(PIECES_MAX);
                let (own_received, received) = mpsc::channel(PIECES_MAX);
                self.connection = Some((unsent, received));
                let settings = Arc::clone(settings);
                tokio::spawn(async move {
                    if let Err(error) = run_connection(&settings, own_unsent, &own_received).await {
                        let _ = own_received.send(Input::Closed(format!("{error:#}"))).await;
                    }
                });
            }
            Output::Send(data) => {
                let sent = self.connection.as_ref()?.0.try_send(data);
                return matches!(sent, Err(mpsc::error::TrySendError::Full(_)))
                    .then(|| Input::Closed(STUCK.to_owned()));
            }
            Output::Close => self.connection = None,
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

/// Returns without an error when the gateway has closed the connection.
async fn run_connection(
    settings: &Settings,
    mut unsent: mpsc::Receiver<Bytes>,
    received: &mpsc::Sender<Input>,
) -> anyhow::Result<()> {
    let stream = timeout(CONNECT_WITHIN, connect(settings)).await.context("no connection")??;
    let _ = received.send(Input::Connected).await;
    let (mut reader, mut writer) = tokio::io::split(stream);
    let writing = async {
        while let Some(data) = unsent.recv().await {
            let write = async { writer.write_all(&data).await.and(writer.flush().await) };
            timeout(ANSWER_WITHIN, write).await.context(STUCK)??;
        }
        Ok(())
    };
    let reading = async {
        loop {
            let mut data = BytesMut::with_capacity(READ_BYTES);
            if reader.read_buf(&mut data).await.context(ENDED)? == 0 {
                bail!(ENDED);
            }
            let _ = received.send(Input::Received(data.freeze())).await;
        }
    };
    tokio::select! {
        biased;
        end = writing => end,
        end = reading => end,
    }
}

async fn connect(settings: &Settings) -> std::io::Result<Stream> {
    let (host, port) = &settings.config.server;
    let stream = Box::new(sbc_stream::tcp(host, *port).await?);
    match &settings.tls {
        Some(tls) => tls.secure(stream, host).await,
        None => Ok(stream),
    }
}
