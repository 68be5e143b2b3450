//! Runs the gateway of one centre in a task, and its connection in another.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use bytes::{Bytes, BytesMut};
use sbc_base::supervisor::supervised;
use sbc_cluster::{Events, Handle};
use sbc_config::interconnect::CentreConfig;
use sbc_core::contract::Input as ShardInput;
use sbc_core::net::{Flow, INTERNAL, Transport};
use sbc_core::shard::InternalCall;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_files::time::{offset_ms, unix_ms};
use sbc_store::feed::Feed;
use sbc_stream::{Stream, Tls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, sleep_until, timeout};

use crate::contract::{Input, Now, Origin, Output, Request, Standing, Status};
use crate::gateway::Gateway;
use crate::link::ANSWER_WITHIN;

/// The shortest time between two turns that the log causes, so that a busy node handles many entries in one.
const TURN: Duration = Duration::from_millis(4);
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

/// The ends of a [`Driver`].
pub(crate) struct Centre {
    /// `None` stops its gateway.
    pub(crate) settings: watch::Sender<Option<Arc<Settings>>>,
    pub(crate) inbox: mpsc::Sender<Input>,
    /// `None` while it has no gateway.
    pub(crate) status: watch::Receiver<Option<Status>>,
}

struct Driver {
    feed: Feed,
    shards: Arc<Shards>,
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
        let driver = Driver {
            feed,
            shards,
            settings: own_settings,
            inbox: own_inbox,
            status: own_status,
            connection: None,
        };
        runtime.spawn(supervised("message centre", driver.run()));
        Centre { settings, inbox, status }
    }
}

impl Driver {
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
        let mut gateway =
            Gateway::new(settings.config.clone(), self.feed.node(), now(), rand::random());
        if let Some(former) = former {
            gateway.inherit(former);
        }
        let mut events = self.feed.cluster().map(Handle::subscribe);
        self.feed.rewind();
        let mut is_stopping = false;
        let mut inputs = Vec::new();
        loop {
            inputs.insert(0, Input::Rows(self.feed.news()));
            let standing =
                Standing { live_nodes: self.feed.live_nodes(), has_lease: self.feed.has_lease() };
            gateway.handle(now(), &standing, inputs.drain(..));
            while let Some(output) = gateway.poll() {
                inputs.extend(self.carry_out(settings, output));
            }
            self.status.send_replace(Some(gateway.status()));
            if gateway.is_stopped() {
                return gateway;
            }
            if inputs.is_empty() {
                self.wait(
                    &mut inputs,
                    gateway.deadline(),
                    gateway.is_writing(),
                    events.as_mut(),
                    &mut is_stopping,
                )
                .await;
            }
        }
    }

    async fn wait(
        &mut self,
        inputs: &mut Vec<Input>,
        deadline: Option<Instant>,
        is_writing: bool,
        events: Option<&mut Events>,
        is_stopping: &mut bool,
    ) {
        let connection = self.connection.as_mut().map(|(_, received)| received);
        // The lease ends and returns with an event.
        let event = async { events?.next().await };
        let due = async {
            sleep_until(deadline?.into()).await;
            Some(())
        };
        let has_cluster = self.feed.cluster().is_some();
        tokio::select! {
            Ok(()) = self.settings.changed(), if !*is_stopping => {
                *is_stopping = true;
                inputs.push(Input::Stop);
            }
            // The next gateway gets the messages that come during a stop.
            1.. = self.inbox.recv_many(inputs, INBOX_MAX), if !*is_stopping => {}
            Some(input) = async { connection?.recv().await } => inputs.push(input),
            () = self.feed.changed() => {
                // The next write of a step must not wait.
                if has_cluster && !is_writing {
                    sleep(TURN).await;
                }
            }
            Some(_) = event => {}
            Some(()) = due => {}
        }
    }

    fn carry_out(&mut self, settings: &Arc<Settings>, output: Output) -> Option<Input> {
        match output {
            Output::Write(write) => self.feed.write(write),
            Output::Response(origin, data) => send_to_core(&self.shards, origin, data),
            Output::Request(request) => {
                drop(tokio::spawn(send_request(Arc::clone(&self.shards), request)))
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

fn now() -> Now {
    Now { at: Instant::now(), unix_ms: unix_ms(), offset_ms: offset_ms() }
}

fn send_to_core(shards: &Shards, Origin { shard, flow }: Origin, data: Bytes) {
    if let Some(shard) = shards.handles.get(shard) {
        let _ = shard.command(Command::Input(ShardInput::Here { flow, data }));
    }
}

async fn send_request(shards: Arc<Shards>, request: Request) -> Option<()> {
    let InternalCall { shard, interface, call_id, .. } =
        shards.ask_any(|core, _, _| core.name_internal_call()).await??;
    let flow = Flow {
        interface,
        transport: Transport::Udp,
        local: INTERNAL,
        remote: request.peer,
        conn: None,
    };
    send_to_core(
        &shards,
        Origin { shard: usize::try_from(shard).ok()?, flow },
        request.encode(&call_id),
    );
    Some(())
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
