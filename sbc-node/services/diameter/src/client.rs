//! The connections to the peers, and the failover of requests between them (RFC 6733 §5).

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_base::backoff::Backoff;
use sbc_files::time::unix_ms;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::charging::{self, VENDOR_3GPP};
use crate::message::{
    ACCT_APPLICATION_ID, AUTH_APPLICATION_ID, Avps, Code, ERROR, HEADER_BYTES, Message,
    ORIGIN_HOST, ORIGIN_REALM, PRODUCT_NAME, PROXIABLE, REPEATED, REQUEST, RESULT_CODE, SESSION_ID,
};
use crate::{
    AccountingRecord, Application, CreditAnswer, CreditRequest, OnRequest, PeerConfig, SUCCESS,
    ServerRequest,
};

const CAPABILITIES_EXCHANGE: u32 = 257;
const RE_AUTH: u32 = 258;
const ABORT_SESSION: u32 = 274;
const DEVICE_WATCHDOG: u32 = 280;
const DISCONNECT_PEER: u32 = 282;
const HOST_IP_ADDRESS: Code = Code(0, 257);
const SUPPORTED_VENDOR_ID: Code = Code(0, 265);
const VENDOR_ID: Code = Code(0, 266);
const COMMAND_UNSUPPORTED: u32 = 3001;
const UNKNOWN_SESSION_ID: u32 = 5002;

/// The interval of the watchdog (RFC 3539 §3.4.1).
const WATCHDOG: Duration = Duration::from_secs(30);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// The requests that may wait for one peer's answer.
const PENDING_MAX: usize = 4_096;

pub struct Client {
    config: PeerConfig,
    application: Application,
    peers: Vec<Peer>,
    next_id: AtomicU32,
    has_connected: Notify,
}

#[derive(Default)]
struct Peer {
    name: String,
    state: Mutex<PeerState>,
    /// A request has had no answer, so the watchdog need not wait for its turn.
    is_suspect: Notify,
}

#[derive(Default)]
struct PeerState {
    /// `None` without a connection.
    outgoing: Option<mpsc::Sender<Vec<u8>>>,
    pending: HashMap<u32, oneshot::Sender<Message>>,
    /// The reason why there is no connection; `None` before the first attempt has ended.
    fault: Option<String>,
}

impl Client {
    /// A client without connections. [`Client::run`] opens them.
    ///
    /// # Errors
    /// Only in a build without Diameter.
    pub fn new(
        config: &PeerConfig,
        node: &str,
        application: Application,
    ) -> anyhow::Result<Client> {
        let peer = |(host, port): &(String, u16)| Peer {
            name: format!("{host}:{port}"),
            ..Peer::default()
        };
        // RFC 6733 §3: an End-to-End Identifier must not come again soon after a restart.
        let first_id = u32::try_from((unix_ms() << 10) % (1 << 32)).unwrap_or(0);
        Ok(Client {
            peers: config.peers.iter().map(peer).collect(),
            config: PeerConfig {
                origin_host: config.origin_host.replace("{node}", node),
                ..config.clone()
            },
            application,
            next_id: AtomicU32::new(first_id),
            has_connected: Notify::new(),
        })
    }

    /// Keeps a connection to each peer, as long as it is polled.
    pub async fn run(&self, on_request: OnRequest<'_>) {
        let peers = self.peers.iter().zip(&self.config.peers);
        join_all(peers.map(|(peer, address)| self.keep(peer, address, on_request))).await;
    }

    /// Sends an Accounting-Request, and returns its Result-Code.
    ///
    /// # Errors
    /// The reason why no server has answered.
    pub async fn account(&self, record: &AccountingRecord) -> Result<u32, String> {
        let answer = self.request(charging::accounting(&self.config, record)).await?;
        answer.avps.result().ok_or_else(|| "the answer has no Result-Code".to_owned())
    }

    /// # Errors
    /// The reason why no server has answered.
    pub async fn credit(&self, request: &CreditRequest) -> Result<CreditAnswer, String> {
        let answer =
            self.request(charging::credit(&self.config, request, unix_ms() / 1_000)).await?;
        charging::credit_answer(&answer.avps).ok_or_else(|| "the answer is malformed".to_owned())
    }

    /// One sentence for each peer without a connection.
    pub fn faults(&self) -> Vec<String> {
        let fault =
            |peer: &Peer| Some(format!("{}: {}", peer.name, peer.state.lock().fault.as_ref()?));
        self.peers.iter().filter_map(fault).collect()
    }

    /// The number of peers that have a connection.
    pub fn connected(&self) -> usize {
        self.peers.iter().filter(|peer| peer.state.lock().outgoing.is_some()).count()
    }

    /// Sends a request to one peer after the other, until one of them brings the server's answer.
    async fn request(&self, mut request: Message) -> Result<Message, String> {
        self.wait_for_first_connection().await;
        request.end_to_end = self.next_id.fetch_add(1, Ordering::Relaxed);
        let mut fault = None;
        for peer in self.peers.iter().filter(|peer| peer.state.lock().outgoing.is_some()) {
            let why = match self.exchange(peer, request.clone()).await {
                // RFC 6733 §7.1.3: such an error is the peer's, and another one may do better.
                Ok(answer) => match answer.avps.result() {
                    Some(code @ 3000..=3999) => format!("answered {code}"),
                    Some(_) | None => return Ok(answer),
                },
                Err(error) => {
                    peer.is_suspect.notify_one();
                    error.to_string()
                }
            };
            fault = Some(format!("{}: {why}", peer.name));
            request.flags |= REPEATED;
        }
        Err(fault.or_else(|| self.faults().pop()).unwrap_or_else(|| "no peer answers".to_owned()))
    }

    /// A call that comes right after a start or a reload must not fail because the client is new.
    async fn wait_for_first_connection(&self) {
        let connected = self.has_connected.notified();
        let is_new = |peer: &Peer| {
            let state = peer.state.lock();
            state.outgoing.is_none() && state.fault.is_none()
        };
        if self.peers.iter().all(is_new) {
            let _ = timeout(self.config.timeout, connected).await;
        }
    }

    async fn exchange(&self, peer: &Peer, mut request: Message) -> anyhow::Result<Message> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        request.hop_by_hop = id;
        let (sender, answer) = oneshot::channel();
        {
            let mut state = peer.state.lock();
            if state.pending.len() >= PENDING_MAX {
                state.pending.retain(|_, waiter| !waiter.is_closed());
            }
            let outgoing = state.outgoing.as_ref().context("the connection has ended")?;
            let has_room = state.pending.len() < PENDING_MAX;
            ensure!(
                has_room && outgoing.try_send(request.encode()).is_ok(),
                "too many requests wait"
            );
            state.pending.insert(id, sender);
        }
        let answer = timeout(self.config.timeout, answer).await;
        peer.state.lock().pending.remove(&id);
        let answer =
            answer.ok().with_context(|| format!("no answer within {:?}", self.config.timeout))?;
        answer.ok().context("the connection has ended")
    }

    async fn keep(&self, peer: &Peer, (host, port): &(String, u16), on_request: OnRequest<'_>) {
        let mut pause = RECONNECT.first;
        loop {
            let error = match timeout(CONNECT_WITHIN, self.connect(host, *port)).await {
                Ok(Ok(stream)) => {
                    pause = RECONNECT.first;
                    let Err(error) = self.serve(peer, stream, on_request).await;
                    format!("{error:#}")
                }
                Ok(Err(error)) => format!("{error:#}"),
                Err(_) => format!("no connection within {CONNECT_WITHIN:?}"),
            };
            *peer.state.lock() = PeerState { fault: Some(error), ..PeerState::default() };
            sleep(pause).await;
            pause = RECONNECT.after(pause);
        }
    }

    /// Opens a connection, and exchanges the capabilities (RFC 6733 §5.3).
    async fn connect(
        &self,
        host: &str,
        port: u16,
    ) -> anyhow::Result<(OwnedReadHalf, OwnedWriteHalf)> {
        let stream: TcpStream = sbc_stream::tcp(host, port).await?;
        let application = match self.application {
            Application::Accounting => ACCT_APPLICATION_ID,
            Application::CreditControl => AUTH_APPLICATION_ID,
        };
        let mut request = self.to_peer(CAPABILITIES_EXCHANGE);
        request.avps = request
            .avps
            .address(HOST_IP_ADDRESS, stream.local_addr()?.ip())
            .number(VENDOR_ID, 0)
            .text(PRODUCT_NAME, "sbc")
            .number(SUPPORTED_VENDOR_ID, VENDOR_3GPP)
            .number(application, self.application as u32);
        let (mut reader, mut writer) = stream.into_split();
        writer.write_all(&request.encode()).await?;
        let answer = read(&mut reader).await?;
        match answer.avps.result().filter(|_| answer.command == CAPABILITIES_EXCHANGE) {
            Some(SUCCESS) => Ok((reader, writer)),
            Some(code) => bail!("it refuses {} with {code}", self.config.origin_host),
            None => bail!("it does not exchange capabilities"),
        }
    }

    async fn serve(
        &self,
        peer: &Peer,
        (mut reader, mut writer): (OwnedReadHalf, OwnedWriteHalf),
        on_request: OnRequest<'_>,
    ) -> anyhow::Result<Infallible> {
        let (outgoing, mut queue) = mpsc::channel::<Vec<u8>>(PENDING_MAX);
        *peer.state.lock() = PeerState { outgoing: Some(outgoing.clone()), ..PeerState::default() };
        self.has_connected.notify_waiters();
        let reading = async {
            loop {
                let message = read(&mut reader).await?;
                if message.flags & REQUEST != 0 {
                    outgoing.send(self.answer(&message, on_request).encode()).await?;
                } else if let Some(waiter) = peer.state.lock().pending.remove(&message.hop_by_hop) {
                    let _ = waiter.send(message);
                }
            }
        };
        let writing = async {
            loop {
                writer.write_all(&queue.recv().await.unwrap_or_default()).await?;
            }
        };
        let watching = async {
            loop {
                let _ = timeout(WATCHDOG, peer.is_suspect.notified()).await;
                self.exchange(peer, self.to_peer(DEVICE_WATCHDOG)).await.context("watchdog")?;
            }
        };
        tokio::select! {
            end = reading => end,
            end = writing => end,
            end = watching => end,
        }
    }

    /// A request for the peer itself.
    fn to_peer(&self, command: u32) -> Message {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let avps = self.signed(Avps::default());
        Message { flags: REQUEST, command, application: 0, hop_by_hop: id, end_to_end: id, avps }
    }

    fn signed(&self, avps: Avps) -> Avps {
        avps.text(ORIGIN_HOST, &self.config.origin_host)
            .text(ORIGIN_REALM, &self.config.origin_realm)
    }

    fn answer(&self, request: &Message, on_request: OnRequest<'_>) -> Message {
        let session = request.avps.find_text(SESSION_ID).unwrap_or("");
        let about = |kind| if on_request(session, kind) { SUCCESS } else { UNKNOWN_SESSION_ID };
        let result = match request.command {
            // RFC 6733 §5.4: the peer closes the connection when it has the answer.
            DEVICE_WATCHDOG | DISCONNECT_PEER => SUCCESS,
            ABORT_SESSION => about(ServerRequest::Abort),
            RE_AUTH => about(ServerRequest::Reauthorise),
            _ => COMMAND_UNSUPPORTED,
        };
        let avps =
            self.signed(Avps::default().text(SESSION_ID, session).number(RESULT_CODE, result));
        let error = if result == COMMAND_UNSUPPORTED { ERROR } else { 0 };
        Message { flags: request.flags & PROXIABLE | error, avps, ..*request }
    }
}

async fn read(reader: &mut OwnedReadHalf) -> anyhow::Result<Message> {
    let mut bytes = vec![0; HEADER_BYTES];
    reader.read_exact(&mut bytes).await.context("the connection has ended")?;
    bytes.resize(Message::length(&bytes).context("it does not speak Diameter")?, 0);
    let body = bytes.get_mut(HEADER_BYTES..).unwrap_or_default();
    reader.read_exact(body).await.context("the connection has ended")?;
    Message::decode(&bytes).context("it does not speak Diameter")
}
