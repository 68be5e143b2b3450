//! The connection to one peer: its capabilities, its watchdog, and the answers that are awaited (RFC 6733 §5).

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use parking_lot::Mutex;
use sbc_base::backoff::Backoff;
use sbc_files::tls::{authorities, certificates, key};
use sbc_stream::{Stream, Tls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::message::{
    ACCT_APPLICATION_ID, AUTH_APPLICATION_ID, Avps, Code, ERROR, HEADER_BYTES, Message,
    ORIGIN_HOST, ORIGIN_REALM, PRODUCT_NAME, PROXIABLE, REQUEST, RESULT_CODE, SESSION_ID,
    VENDOR_3GPP,
};
use crate::{
    Application, Failure, OnRequest, PeerConfig, PeerState, PeerStatus, SUCCESS, ServerRequest,
    TlsConfig, UNKNOWN_SESSION_ID,
};

const CAPABILITIES_EXCHANGE: u32 = 257;
const RE_AUTH: u32 = 258;
const ABORT_SESSION: u32 = 274;
const DEVICE_WATCHDOG: u32 = 280;
const DISCONNECT_PEER: u32 = 282;
const HOST_IP_ADDRESS: Code = Code(0, 257);
const SUPPORTED_VENDOR_ID: Code = Code(0, 265);
const VENDOR_ID: Code = Code(0, 266);
const LIMITED_SUCCESS: u32 = 2002;
const COMMAND_UNSUPPORTED: u32 = 3001;
const RELAY: u32 = u32::MAX;

/// The interval of the watchdog (RFC 3539 §3.4.1).
const WATCHDOG: Duration = Duration::from_secs(30);
const CONNECT_WITHIN: Duration = Duration::from_secs(5);
const RECONNECT: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));
/// The requests that may wait for one peer's answer.
const PENDING_MAX: usize = 16_384;

/// This end of all connections of a client.
pub(crate) struct Local {
    pub(crate) config: PeerConfig,
    /// Origin-Host.
    pub(crate) host: String,
    pub(crate) application: Application,
    pub(crate) next_id: AtomicU32,
    pub(crate) has_connected: Notify,
}

pub(crate) struct Peer {
    pub(crate) name: String,
    address: (String, u16),
    shared: Mutex<Shared>,
    /// An answer is slow, so the watchdog need not wait for its turn.
    is_doubted: Notify,
    /// The watchdog has had no answer in time.
    pub(crate) has_gone_silent: Notify,
}

#[derive(Default)]
struct Shared {
    connection: Option<Connection>,
    /// The reason why the last connection or attempt has ended.
    fault: Option<String>,
    host: String,
    is_relay: bool,
}

struct Connection {
    outgoing: mpsc::Sender<Vec<u8>>,
    pending: HashMap<u32, oneshot::Sender<Message>>,
    /// A request has had no answer in time, and no answer has come since.
    is_slow: bool,
    /// RFC 3539 §3.4.1: it gets no further requests, but its answers still count.
    is_suspect: bool,
    /// It has sent a Disconnect-Peer-Request.
    is_closing: bool,
}

/// Ends the waits for answers, also when the client is no longer polled.
struct Serving<'p>(&'p Peer);

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.0.shared.lock().connection = None;
    }
}

impl TlsConfig {
    pub(crate) fn client(&self) -> anyhow::Result<Tls> {
        let client = Tls::new(authorities(self.ca.as_deref())?)?;
        let Some((certificate, private)) = &self.identity else { return Ok(client) };
        let client = client.showing(certificates(certificate)?, key(private)?);
        client.with_context(|| certificate.display().to_string())
    }
}

impl Local {
    pub(crate) fn next_id(&self) -> u32 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }

    /// A request for the peer itself.
    fn request(&self, command: u32) -> Message {
        let id = self.next_id();
        let avps = self.signed(Avps::default());
        Message { flags: REQUEST, command, application: 0, hop_by_hop: id, end_to_end: id, avps }
    }

    fn signed(&self, avps: Avps) -> Avps {
        avps.text(ORIGIN_HOST, &self.host).text(ORIGIN_REALM, &self.config.origin_realm)
    }

    fn answer(&self, request: &Message, on_request: OnRequest<'_>) -> Message {
        let session = request.avps.find_text(SESSION_ID).unwrap_or("");
        let about =
            |kind, known| if on_request(session, kind) { known } else { UNKNOWN_SESSION_ID };
        let result = match request.command {
            // RFC 6733 §5.4: the peer closes the connection when it has the answer.
            DEVICE_WATCHDOG | DISCONNECT_PEER => SUCCESS,
            ABORT_SESSION => about(ServerRequest::Abort, SUCCESS),
            // RFC 8506 §5.5: this code announces the update request that completes the procedure.
            RE_AUTH => about(ServerRequest::Reauthorise, LIMITED_SUCCESS),
            _ => COMMAND_UNSUPPORTED,
        };
        let avps =
            self.signed(Avps::default().text(SESSION_ID, session).number(RESULT_CODE, result));
        let error = if result == COMMAND_UNSUPPORTED { ERROR } else { 0 };
        Message { flags: request.flags & PROXIABLE | error, avps, ..*request }
    }
}

impl Peer {
    pub(crate) fn new(address: &(String, u16)) -> Peer {
        Peer {
            name: format!("{}:{}", address.0, address.1),
            address: address.clone(),
            shared: Mutex::default(),
            is_doubted: Notify::new(),
            has_gone_silent: Notify::new(),
        }
    }

    pub(crate) fn status(&self) -> PeerStatus {
        let shared = self.shared.lock();
        let state = match (&shared.connection, &shared.fault) {
            (Some(it), _) if !it.is_suspect && !it.is_closing => PeerState::Open,
            (None, None) => PeerState::New,
            (Some(_), _) | (None, Some(_)) => PeerState::Down,
        };
        let (name, host) = (self.name.clone(), shared.host.clone());
        PeerStatus { name, host, is_relay: shared.is_relay, state }
    }

    pub(crate) fn is_slow(&self) -> bool {
        self.shared.lock().connection.as_ref().is_some_and(|it| it.is_slow)
    }

    pub(crate) fn fault(&self, local: &Local) -> Option<String> {
        let shared = self.shared.lock();
        let why = match &shared.connection {
            None => shared.fault.clone()?,
            Some(it) if it.is_suspect => "it does not answer the watchdog".to_owned(),
            Some(it) if it.is_slow => format!("no answer within {:?}", local.config.timeout),
            Some(_) => return None,
        };
        Some(self.named(&why))
    }

    pub(crate) fn named(&self, why: &str) -> String {
        format!("{}: {why}", self.name)
    }

    /// Sends a request once, and waits for its answer even if that is slow.
    pub(crate) async fn exchange(
        &self,
        local: &Local,
        mut request: Message,
    ) -> Result<Message, Failure> {
        request.hop_by_hop = local.next_id();
        let mut waiter = self.send(&request).map_err(|why| Failure::NotTaken(why.to_owned()))?;
        let patience = local.config.patience();
        let mut answer = timeout(local.config.timeout, &mut waiter).await;
        if answer.is_err() {
            self.note_slow(request.command);
            answer = timeout(patience.saturating_sub(local.config.timeout), waiter).await;
        }
        self.change(|it| _ = it.pending.remove(&request.hop_by_hop));
        match answer {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(Failure::Lost("the connection has ended".to_owned())),
            Err(_) => Err(Failure::Lost(format!("no answer within {patience:?}"))),
        }
    }

    fn send(&self, request: &Message) -> Result<oneshot::Receiver<Message>, &'static str> {
        let mut shared = self.shared.lock();
        let connection = shared.connection.as_mut().ok_or("the connection has ended")?;
        if connection.pending.len() >= PENDING_MAX {
            connection.pending.retain(|_, waiter| !waiter.is_closed());
        }
        let has_room = connection.pending.len() < PENDING_MAX;
        if !has_room || connection.outgoing.try_send(request.encode()).is_err() {
            return Err("too many requests wait");
        }
        let (sender, waiter) = oneshot::channel();
        connection.pending.insert(request.hop_by_hop, sender);
        Ok(waiter)
    }

    fn note_slow(&self, command: u32) {
        if command == DEVICE_WATCHDOG {
            self.change(|it| it.is_suspect = true);
            self.has_gone_silent.notify_waiters();
        } else {
            self.change(|it| it.is_slow = true);
            self.is_doubted.notify_one();
        }
    }

    fn change(&self, change: impl FnOnce(&mut Connection)) {
        if let Some(connection) = &mut self.shared.lock().connection {
            change(connection);
        }
    }

    /// Keeps a connection, as long as it is polled.
    pub(crate) async fn keep(&self, local: &Local, on_request: OnRequest<'_>) {
        let mut pause = RECONNECT.first;
        loop {
            let error = match timeout(CONNECT_WITHIN, self.connect(local)).await {
                Ok(Ok(stream)) => {
                    pause = RECONNECT.first;
                    let Err(error) = self.serve(local, stream, on_request).await;
                    error
                }
                Ok(Err(error)) => error,
                Err(_) => anyhow!("no connection within {CONNECT_WITHIN:?}"),
            };
            self.shared.lock().fault = Some(format!("{error:#}"));
            sleep(pause).await;
            pause = RECONNECT.after(pause);
        }
    }

    /// Opens a connection, and exchanges the capabilities (RFC 6733 §5.3).
    async fn connect(&self, local: &Local) -> anyhow::Result<Stream> {
        let (host, port) = &self.address;
        let tcp = sbc_stream::tcp(host, *port).await?;
        let application = match local.application {
            Application::Accounting => ACCT_APPLICATION_ID,
            Application::CreditControl => AUTH_APPLICATION_ID,
        };
        let mut request = local.request(CAPABILITIES_EXCHANGE);
        request.avps = request
            .avps
            .address(HOST_IP_ADDRESS, tcp.local_addr()?.ip())
            .number(VENDOR_ID, 0)
            .text(PRODUCT_NAME, "sbc")
            .number(SUPPORTED_VENDOR_ID, VENDOR_3GPP)
            .number(application, local.application as u32);
        let mut stream: Stream = Box::new(tcp);
        if let Some(tls) = &local.config.tls {
            stream = tls.client()?.secure(stream, host).await.context("TLS")?;
        }
        stream.write_all(&request.encode()).await?;
        stream.flush().await?;
        let answer = read(&mut stream).await?;
        match answer.avps.result().filter(|_| answer.command == CAPABILITIES_EXCHANGE) {
            Some(SUCCESS) => {}
            Some(code) => bail!("it refuses {} with {code}", local.host),
            None => bail!("it does not exchange capabilities"),
        }
        let mut shared = self.shared.lock();
        answer.avps.origin_host().unwrap_or("").clone_into(&mut shared.host);
        shared.is_relay = answer.avps.find_number(AUTH_APPLICATION_ID) == Some(RELAY);
        Ok(stream)
    }

    async fn serve(
        &self,
        local: &Local,
        stream: Stream,
        on_request: OnRequest<'_>,
    ) -> anyhow::Result<Infallible> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let (outgoing, mut queue) = mpsc::channel::<Vec<u8>>(PENDING_MAX);
        self.shared.lock().connection = Some(Connection {
            outgoing: outgoing.clone(),
            pending: HashMap::new(),
            is_slow: false,
            is_suspect: false,
            is_closing: false,
        });
        let _serving = Serving(self);
        local.has_connected.notify_waiters();
        let reading = async {
            loop {
                let message = read(&mut reader).await?;
                if message.flags & REQUEST == 0 {
                    self.change(|it| it.take_answer(message));
                } else {
                    self.change(|it| it.is_closing |= message.command == DISCONNECT_PEER);
                    outgoing.send(local.answer(&message, on_request).encode()).await?;
                }
            }
        };
        let writing = async {
            loop {
                writer.write_all(&queue.recv().await.unwrap_or_default()).await?;
                writer.flush().await?;
            }
        };
        tokio::select! {
            end = reading => end,
            end = writing => end,
            end = self.watch(local) => end,
        }
    }

    async fn watch(&self, local: &Local) -> anyhow::Result<Infallible> {
        loop {
            // A slow peer gets no new sessions while there is another, so only time can clear it.
            if timeout(WATCHDOG, self.is_doubted.notified()).await.is_err() {
                self.change(|it| it.is_slow = false);
            }
            if let Err(failure) = self.exchange(local, local.request(DEVICE_WATCHDOG)).await {
                bail!("watchdog: {}", failure.reason());
            }
        }
    }
}

impl Connection {
    fn take_answer(&mut self, answer: Message) {
        self.is_suspect = false;
        self.is_slow &= answer.command == DEVICE_WATCHDOG;
        if let Some(waiter) = self.pending.remove(&answer.hop_by_hop) {
            let _ = waiter.send(answer);
        }
    }
}

async fn read(reader: &mut (impl AsyncRead + Unpin)) -> anyhow::Result<Message> {
    let mut bytes = vec![0; HEADER_BYTES];
    reader.read_exact(&mut bytes).await.context("the connection has ended")?;
    bytes.resize(Message::length(&bytes).context("it does not speak Diameter")?, 0);
    let body = bytes.get_mut(HEADER_BYTES..).unwrap_or_default();
    reader.read_exact(body).await.context("the connection has ended")?;
    Message::decode(&bytes).context("it does not speak Diameter")
}
