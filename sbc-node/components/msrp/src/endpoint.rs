//! The SBC's end of the MSRP session with one peer: it listens, connects if its role is active, and carries
//! the chunks of the newest connection that has named the session.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use sbc_base::backoff::Backoff;
use sbc_contract::media::MsrpPeer;
use sbc_contract::sdp::MsrpEnd;
use sbc_stream::Stream;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};

use crate::chunk::{Chunk, Framer};
use crate::tls::{Identity, Secured};

/// The time in which a new connection must name its session.
const OPEN_WITHIN: Duration = Duration::from_secs(10);
/// The connections to one port that have not done so yet.
const OPENING_MAX: usize = 16;
const RETRY: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// The time for which chunks still cross after the end of a session. A BYE may overtake the last ones.
const LINGER: Duration = Duration::from_secs(1);
/// The transactions of the SBC's own requests begin with this.
const OWN: &str = "own.";

/// The chunks for one peer. They outlast its connections; a full queue stops the reading of the other peer.
pub(crate) struct Queue {
    sender: mpsc::Sender<Chunk>,
    receiver: tokio::sync::Mutex<mpsc::Receiver<Chunk>>,
}

impl Default for Queue {
    fn default() -> Queue {
        let (sender, receiver) = mpsc::channel(1);
        Queue { sender, receiver: receiver.into() }
    }
}

/// The numbers of all endpoints of a node.
#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) relayed: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) failed_connections: AtomicU64,
}

pub(crate) struct Endpoint {
    pub(crate) local: SocketAddr,
    pub(crate) uri: String,
    /// `None` for plain TCP.
    pub(crate) tls: Option<Arc<Identity>>,
    pub(crate) max_bytes: usize,
    pub(crate) peer: watch::Sender<Option<MsrpPeer>>,
    /// The peer's requests do not cross, and of its responses only the status does.
    pub(crate) is_muted: AtomicBool,
    /// The queues of its own peer and of the other one.
    pub(crate) queues: [Arc<Queue>; 2],
    pub(crate) counts: Arc<Counts>,
    /// The reason why it cannot listen or connect.
    pub(crate) fault: Mutex<Option<String>>,
    /// The session has ended: the port is freed at once, and the connection after [`LINGER`].
    pub(crate) has_ended: watch::Sender<bool>,
}

struct Connection {
    stream: Stream,
    framer: Framer,
}

impl Endpoint {
    /// Call it inside the runtime.
    pub(crate) fn listen(&self) -> io::Result<TcpListener> {
        let socket = self.socket()?;
        socket.set_reuseaddr(true)?;
        socket.bind(self.local)?;
        socket.listen(16)
    }

    fn socket(&self) -> io::Result<TcpSocket> {
        let socket = if self.local.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    /// Serves the peer until its session has ended. `listener` is `None` if the port was not free yet.
    pub(crate) async fn run(&self, listener: Option<TcpListener>) {
        let (opened, mut connections) = mpsc::channel(1);
        let is_connected = watch::Sender::new(false);
        let carrying = async {
            let mut next = connections.recv().await;
            while let Some(connection) = next {
                is_connected.send_replace(true);
                *self.fault.lock() = None;
                next = tokio::select! {
                    end = self.carry(connection) => {
                        self.note_failure(end.err());
                        is_connected.send_replace(false);
                        connections.recv().await
                    }
                    newer = connections.recv() => newer,
                };
            }
        };
        let serving = async {
            tokio::join!(
                self.accept_all(listener, &opened),
                self.dial(&is_connected, &opened),
                carrying
            )
        };
        let lingering = async {
            self.ended().await;
            sleep(LINGER).await;
        };
        tokio::select! {
            _ = serving => {}
            () = lingering => {}
        }
    }

    async fn ended(&self) {
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    fn note_failure(&self, error: Option<anyhow::Error>) {
        if let Some(error) = error {
            self.counts.failed_connections.fetch_add(1, Ordering::Relaxed);
            tracing::debug!(local = %self.local, error = format!("{error:#}"), "an MSRP connection has failed");
        }
    }

    async fn accept_all(
        &self,
        mut listener: Option<TcpListener>,
        opened: &mpsc::Sender<Connection>,
    ) {
        let mut pause = RETRY.first;
        // After a transfer the former call has the port for a moment, and a floating address may be late.
        let listener = loop {
            if listener.is_none() && *self.has_ended.borrow() {
                return;
            }
            match listener.take().map_or_else(|| self.listen(), Ok) {
                Ok(listener) => break listener,
                Err(error) if pause > Duration::from_secs(1) => {
                    *self.fault.lock() =
                        Some(format!("cannot listen on {}: {error}", self.local.ip()));
                }
                Err(_) => {}
            }
            sleep(pause).await;
            pause = RETRY.after(pause);
        };
        let mut opening = FuturesUnordered::new();
        loop {
            tokio::select! {
                // A connection that has come before the end is still taken.
                biased;
                Some(result) = opening.next() => self.pass_on(result, opened).await,
                accepted = listener.accept(), if opening.len() < OPENING_MAX => match accepted {
                    Ok((stream, _)) => opening.push(timeout(OPEN_WITHIN, self.admit(stream))),
                    Err(_) => sleep(RETRY.first).await,
                },
                () = self.ended() => break,
            }
        }
        drop(listener);
        while let Some(result) = opening.next().await {
            self.pass_on(result, opened).await;
        }
    }

    async fn pass_on(
        &self,
        admitted: Result<anyhow::Result<Connection>, Elapsed>,
        opened: &mpsc::Sender<Connection>,
    ) {
        match admitted.unwrap_or_else(|late| Err(late.into())) {
            Ok(connection) => _ = opened.send(connection).await,
            Err(error) => self.note_failure(Some(error)),
        }
    }

    /// Takes a connection whose first request names the session. Nothing more is read from a stranger.
    async fn admit(&self, stream: TcpStream) -> anyhow::Result<Connection> {
        let (mut stream, certificate): Secured = match &self.tls {
            Some(tls) => tls.accept(stream).await?,
            None => (Box::new(stream), None),
        };
        let mut framer = Framer::default();
        let is_ours = loop {
            match framer.first_session_id().map_err(|fault| anyhow!("{fault:?}"))? {
                Some(id) => break self.is_own_session(id),
                None => ensure!(read(&mut stream, &mut framer).await?, "it names no session"),
            }
        };
        ensure!(is_ours, "it names another session");
        let peer = self.peer_once(|_| true).await?;
        if let Some(fingerprint) = peer.fingerprint.filter(|_| self.tls.is_some()) {
            ensure!(
                certificate.is_some_and(|it| fingerprint.fits(&it)),
                "it shows another certificate"
            );
        }
        Ok(Connection { stream, framer })
    }

    fn is_own_session(&self, id: &str) -> bool {
        // The comparison takes the same time for every id of this length.
        let own = MsrpEnd::session_id_of(&self.uri);
        let difference = own.bytes().zip(id.bytes()).fold(0, |sum, (a, b)| sum | (a ^ b));
        own.len() == id.len() && difference == 0
    }

    /// Waits until the peer's SDP is known and `fits`.
    async fn peer_once(&self, fits: impl Fn(&MsrpPeer) -> bool) -> anyhow::Result<MsrpPeer> {
        let mut changes = self.peer.subscribe();
        let peer = changes.wait_for(|peer| peer.as_ref().is_some_and(&fits)).await?.clone();
        peer.context("no peer")
    }

    async fn dial(&self, is_connected: &watch::Sender<bool>, opened: &mpsc::Sender<Connection>) {
        let mut pause = RETRY.first;
        while let Ok(peer) = self.peer_once(|peer| peer.connect_to.is_some()).await {
            let Some(address) = peer.connect_to.filter(|_| !*is_connected.borrow()) else {
                let _ = is_connected.subscribe().wait_for(|is_connected| !is_connected).await;
                continue;
            };
            let result = timeout(OPEN_WITHIN, self.connect(&peer, address)).await;
            match result.unwrap_or_else(|late| Err(late.into())) {
                Ok(connection) => {
                    is_connected.send_replace(true);
                    let _ = opened.send(connection).await;
                }
                Err(error) => {
                    let is_lasting = pause > Duration::from_secs(1);
                    *self.fault.lock() = is_lasting.then(|| format!("{}: {error:#}", address.ip()));
                    self.note_failure(Some(error));
                }
            }
            sleep(pause).await;
            pause = RETRY.after(pause);
        }
    }

    async fn connect(&self, peer: &MsrpPeer, address: SocketAddr) -> anyhow::Result<Connection> {
        let socket = self.socket()?;
        socket.bind((self.local.ip(), 0).into())?;
        let tcp = socket.connect(address).await?;
        let mut stream: Stream = match &self.tls {
            None => Box::new(tcp),
            Some(tls) => {
                let fingerprint =
                    peer.fingerprint.as_ref().context("its SDP has no fingerprint")?;
                let (stream, certificate) = tls.connect(tcp, address.ip()).await?;
                ensure!(
                    certificate.is_some_and(|it| fingerprint.fits(&it)),
                    "it shows another certificate"
                );
                stream
            }
        };
        let opening = Chunk::empty_send(format!("{OWN}{:016x}", rand::random::<u64>()));
        stream.write_all(&opening.encode(&peer.path, &self.uri)).await?;
        stream.flush().await?;
        // The address may be that of another service, which must get nothing that a user has written.
        let mut framer = Framer::default();
        let is_confirmed = loop {
            match framer.confirms(&opening.transaction).ok().context("it does not speak MSRP")? {
                Some(is_confirmed) => break is_confirmed,
                None => ensure!(read(&mut stream, &mut framer).await?, "it sends no response"),
            }
        };
        ensure!(is_confirmed, "it refuses the session");
        Ok(Connection { stream, framer })
    }

    /// Passes chunks in both directions, until the peer closes the connection.
    async fn carry(&self, Connection { stream, mut framer }: Connection) -> anyhow::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(stream);
        let [own, other] = &self.queues;
        let reading = async {
            loop {
                let Some(chunk) =
                    framer.next(self.max_bytes).map_err(|fault| anyhow!("{fault:?}"))?
                else {
                    if read(&mut reader, &mut framer).await? {
                        continue;
                    }
                    return Ok(());
                };
                if chunk.is_response() && chunk.transaction.starts_with(OWN) {
                    continue;
                }
                let is_muted = self.is_muted.load(Ordering::Relaxed);
                let Some(status) = self.own_status(&chunk, is_muted) else {
                    let chunk = if is_muted { chunk.status_alone() } else { chunk };
                    self.counts.relayed.fetch_add(1, Ordering::Relaxed);
                    other.sender.send(chunk).await?;
                    continue;
                };
                self.counts.refused.fetch_add(u64::from(status != 200), Ordering::Relaxed);
                if let Some(response) = chunk.response(status) {
                    own.sender.send(response).await?;
                }
            }
        };
        let writing = async {
            let mut queue = own.receiver.lock().await;
            while let Some(chunk) = queue.recv().await {
                let path = self.peer_once(|_| true).await?.path;
                writer.write_all(&chunk.encode(&path, &self.uri)).await?;
                writer.flush().await?;
            }
            Ok(())
        };
        tokio::pin!(reading);
        let end: anyhow::Result<()> = tokio::select! {
            end = &mut reading => return end,
            end = writing => end,
        };
        // A peer may close as soon as it has written, and its last chunks are still to be read.
        let _ = timeout(LINGER, reading).await;
        end
    }

    /// The status of a chunk that does not cross (RFC 4975 §10).
    fn own_status(&self, chunk: &Chunk, is_muted: bool) -> Option<u16> {
        if !self.is_own_session(&chunk.session_id) {
            Some(481)
        } else if chunk.message_bytes() > self.max_bytes {
            Some(413)
        } else if chunk.is_empty_send() {
            Some(200)
        } else {
            (is_muted && !chunk.is_response()).then_some(403)
        }
    }
}

/// Reads more bytes; `false` at the end of the connection.
async fn read(reader: &mut (impl AsyncRead + Unpin), framer: &mut Framer) -> io::Result<bool> {
    framer.buffer.reserve(4 * 1024);
    match reader.read_buf(&mut framer.buffer).await {
        // Many peers close TLS without its alert.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        result => Ok(result? > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An endpoint on loopback for the session `id`, with its address.
    fn serve(id: &str, queues: [&Arc<Queue>; 2]) -> (Arc<Endpoint>, SocketAddr) {
        let path = "msrp://peer:1/peer;tcp".to_owned();
        let endpoint = Arc::new(Endpoint {
            local: ([127, 0, 0, 1], 0).into(),
            uri: format!("msrp://sbc:1/{id};tcp"),
            tls: None,
            max_bytes: 1_000,
            peer: watch::Sender::new(Some(MsrpPeer { path, fingerprint: None, connect_to: None })),
            is_muted: AtomicBool::new(false),
            queues: queues.map(Arc::clone),
            counts: Arc::default(),
            fault: Mutex::default(),
            has_ended: watch::Sender::new(false),
        });
        let listener = endpoint.listen().unwrap();
        let address = listener.local_addr().unwrap();
        let own = Arc::clone(&endpoint);
        tokio::spawn(async move { own.run(Some(listener)).await });
        (endpoint, address)
    }

    async fn join(endpoint: &Endpoint, address: SocketAddr) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let opening = Chunk::empty_send("first".to_owned());
        stream.write_all(&opening.encode(&endpoint.uri, "msrp://peer:1/peer;tcp")).await.unwrap();
        assert!(stream.read(&mut [0; 512]).await.unwrap() > 0);
        stream
    }

    async fn send(stream: &mut TcpStream, to: &Endpoint, kind: &str, line: u8) {
        let chunk = format!(
            "MSRP t{line} {kind}\r\nTo-Path: {}\r\nFrom-Path: msrp://peer:1/peer;tcp\r\n\
             Content-Type: text/plain\r\n\r\nline {line}\r\n-------t{line}$\r\n",
            to.uri
        );
        stream.write_all(chunk.as_bytes()).await.unwrap();
    }

    async fn receive(stream: &mut TcpStream) -> String {
        let mut bytes = Vec::new();
        while !bytes.ends_with(b"$\r\n") {
            bytes.push(stream.read_u8().await.unwrap());
        }
        String::from_utf8(bytes).unwrap()
    }

    #[tokio::test]
    async fn a_muted_peer_gets_403_and_can_only_confirm_the_messages_of_the_other() {
        let [one, other] = [(); 2].map(|()| Arc::new(Queue::default()));
        let (a, address_a) = serve("a", [&one, &other]);
        let (b, address_b) = serve("b", [&other, &one]);
        a.is_muted.store(true, Ordering::Relaxed);
        let mut writer = join(&a, address_a).await;
        let mut reader = join(&b, address_b).await;
        send(&mut writer, &a, "REPORT", 0).await;
        send(&mut writer, &a, "SEND", 1).await;
        assert!(receive(&mut writer).await.starts_with("MSRP t1 403\r\n"));
        send(&mut writer, &a, "200 line", 2).await;
        let response = receive(&mut reader).await;
        assert!(
            response.starts_with("MSRP t2 200\r\n") && !response.contains("line"),
            "{response}"
        );
        a.is_muted.store(false, Ordering::Relaxed);
        send(&mut writer, &a, "SEND", 3).await;
        assert!(receive(&mut reader).await.contains("line 3"));
    }

    #[tokio::test]
    async fn the_last_chunks_cross_after_the_end_of_a_session_and_then_it_closes() {
        let [one, other] = [(); 2].map(|()| Arc::new(Queue::default()));
        let (a, address_a) = serve("a", [&one, &other]);
        let (b, address_b) = serve("b", [&other, &one]);
        let mut writer = join(&a, address_a).await;
        let mut reader = join(&b, address_b).await;
        for line in 0..5 {
            send(&mut writer, &a, "SEND", line).await;
        }
        drop(writer);
        a.has_ended.send_replace(true);
        b.has_ended.send_replace(true);
        let mut received = String::new();
        reader.read_to_string(&mut received).await.unwrap();
        assert_eq!(received.matches("\r\nline ").count(), 5, "{received}");
    }
}
