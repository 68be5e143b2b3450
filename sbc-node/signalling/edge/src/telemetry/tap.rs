//! The tap: passes messages and ends of sampled calls from the shards to HEP and to the traces, and
//! the messages of all calls to history. Its queues are bounded: messages that do not fit are counted
//! and lost, and a shard never waits. If none of the three is configured, there is no tap, and the
//! core reports no messages for it.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_contract::call_id::CallId;
use sbc_contract::media::Side;
use sbc_contract::registrar::Changed;
use sbc_contract::sip::{self, Limits};
use sbc_contract::{Cdr, RefusedRequest, Trace};
use sbc_files::tables::Text;
use sbc_files::time::unix_ms;
use tokio::sync::mpsc;

use super::hep::{Hep, HepConfig};
use super::mask::without_digits;
use super::spans::{Spans, trace_id};
use super::trace::Note;

/// Maximum number of messages that wait: about a second of 2,000 calls/s.
const QUEUE: usize = 32_768;
/// Maximum number of messages that are taken at once.
const BATCH: usize = 256;
/// Waiting spans are checked at least this often.
const TURN: Duration = Duration::from_millis(200);

/// A message, a note or the end of a call, with its time.
#[derive(Debug)]
pub enum Tapped {
    Message(SystemTime, Arc<Trace>),
    /// A message of the proxy. Only HEP takes it: spans and the history wait for a CDR.
    Proxied(SystemTime, Arc<Trace>),
    Note(SystemTime, CallId, Note),
    Ended(SystemTime, Box<Cdr>),
}

/// A report of a shard to history. Times are Unix milliseconds.
#[derive(Debug)]
pub enum Observed {
    Message(Arc<Trace>),
    /// A side sent a DTMF digit.
    Digit {
        at_ms: u64,
        call: CallId,
        side: Side,
    },
    Registration {
        at_ms: u64,
        changed: Box<Changed>,
    },
    RegistrationRefused {
        at_ms: u64,
        refused: Box<RefusedRequest>,
    },
}

/// The queue from the shards to history. Its receiver polls, so that no shard has to wake a thread.
#[derive(Clone, Debug)]
pub struct HistoryFeed {
    pub queue: SyncSender<Observed>,
    /// Whether history wants the messages of calls.
    pub ladders: bool,
    /// The Unix time in milliseconds at which the queue was last full; 0 if it never was.
    pub overflowed_ms: Arc<AtomicU64>,
}

/// A share of all calls, chosen by their id: every node, HEP and the traces choose the same calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Share(u64);

impl Share {
    /// The share for a fraction `part` from 0 to 1.
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "a share needs no more digits; the ends are exact"
    )]
    pub fn of(part: f64) -> Share {
        if part >= 1.0 { Share(u64::MAX) } else { Share((part.max(0.0) * u64::MAX as f64) as u64) }
    }

    /// The share holds the calls whose id is below this number; 0 holds none.
    pub fn below(self) -> u64 {
        self.0
    }

    pub fn holds(self, call: CallId) -> bool {
        self.0 == u64::MAX || call.0 < self.0
    }
}

/// `[trace]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// `http://HOST:PORT` or `https://HOST:PORT` of a collector that takes OTLP/gRPC.
    pub endpoint: String,
    /// CA certificates (PEM) that must have signed the collector's; `None` without TLS.
    pub ca: Option<std::path::PathBuf>,
    pub share: Share,
}

/// Counts of messages, packets and spans.
#[derive(Debug, Default)]
pub struct TapStats {
    pub lost: AtomicU64,
    pub history_lost: AtomicU64,
    pub hep_sent: AtomicU64,
    pub hep_errors: AtomicU64,
    pub spans_sent: AtomicU64,
    pub spans_lost: AtomicU64,
}

impl Source for TapStats {
    fn samples(&self, out: &mut Vec<Sample>) {
        samples! { out;
            /// Messages of sampled calls lost because the queue to HEP and traces was full.
            counter "sbc_tap_lost_messages" = &self.lost;
            /// Messages and changes of registrations lost because the queue to history was full.
            counter "sbc_history_lost_messages" = &self.history_lost;
            /// HEP packets sent.
            counter "sbc_hep_sent_packets" = &self.hep_sent;
            /// HEP packets that could not be sent.
            counter "sbc_hep_errors" = &self.hep_errors;
            /// Spans taken by the collector.
            counter "sbc_spans_sent" = &self.spans_sent;
            /// Spans that no collector took.
            counter "sbc_spans_lost" = &self.spans_lost;
        }
    }
}

/// The sending side of the tap; each shard has a clone.
#[derive(Clone, Debug)]
pub struct Tap {
    sender: mpsc::Sender<Tapped>,
    /// The calls for HEP or traces.
    share: Share,
    /// The part of `share` that is traced.
    traced: Share,
    history: Option<HistoryFeed>,
    pub stats: Arc<TapStats>,
}

impl Tap {
    /// Starts HEP and the traces on the current runtime; `None` without them and without history.
    ///
    /// # Errors
    /// If a socket or an exporter cannot be made.
    pub fn start(
        node: &str,
        hep: Option<&HepConfig>,
        trace: Option<&TraceConfig>,
        history: Option<HistoryFeed>,
    ) -> anyhow::Result<Option<Tap>> {
        let shares = [hep.map(|h| h.share), trace.map(|t| t.share)];
        let share = shares.into_iter().flatten().max().unwrap_or_default();
        if share == Share::default() && history.is_none() {
            return Ok(None);
        }
        let stats = Arc::new(TapStats::default());
        let hep = match hep {
            Some(config) => Some(Hep::open(node, config, Arc::clone(&stats))?),
            None => None,
        };
        let spans =
            trace.map(|config| Spans::open(node, config, Arc::clone(&stats))).transpose()?;
        let (sender, receiver) = mpsc::channel(QUEUE);
        if share != Share::default() {
            tokio::spawn(supervised("HEP and traces", watch(receiver, hep, spans)));
        }
        let traced = trace.map(|config| config.share).unwrap_or_default();
        Ok(Some(Tap { sender, share, traced, history, stats }))
    }

    /// The share of calls whose messages the core must report.
    pub fn share(&self) -> Share {
        if self.has_ladders() { Share(u64::MAX) } else { self.share }
    }

    /// The share of the proxy's ladders that the core must report.
    pub fn proxied_share(&self) -> Share {
        self.share
    }

    pub fn proxied(&self, trace: &Arc<Trace>) {
        if self.share.holds(trace.call) {
            self.offer(Tapped::Proxied(SystemTime::now(), Arc::clone(trace)));
        }
    }

    fn has_ladders(&self) -> bool {
        self.history.as_ref().is_some_and(|history| history.ladders)
    }

    /// The id of a call's trace, if it has one.
    pub fn trace_id(&self, call: CallId) -> Option<String> {
        self.traced.holds(call).then(|| trace_id(call.0).to_string())
    }

    pub fn message(&self, trace: &Arc<Trace>) {
        if self.share.holds(trace.call) {
            // The shard's clock has only milliseconds, and stands still during a batch.
            let at = match trace.was_held {
                true => UNIX_EPOCH + Duration::from_millis(trace.at_ms),
                false => SystemTime::now(),
            };
            self.offer(Tapped::Message(at, Arc::clone(trace)));
        }
        if self.has_ladders() {
            self.observe(|| Observed::Message(Arc::clone(trace)));
        }
    }

    /// Adds a note to the ladder of a call.
    pub fn note(&self, call: CallId, note: Note) {
        if self.share.holds(call) {
            self.offer(Tapped::Note(SystemTime::now(), call, note));
        }
        match note {
            Note::Digit(side) if self.has_ladders() => {
                self.observe(|| Observed::Digit { at_ms: unix_ms(), call, side });
            }
            // The history learns of a takeover from the cluster, with the names of both nodes.
            Note::Digit(_) | Note::TakenOver => {}
        }
    }

    /// Reports to history that the contacts of a user have changed.
    pub fn registration(&self, changed: &Changed) {
        self.observe(|| Observed::Registration {
            at_ms: unix_ms(),
            changed: changed.clone().into(),
        });
    }

    /// Reports a refused request to history, if it is a REGISTER.
    pub fn refused(&self, refused: &RefusedRequest) {
        if &*refused.method == "REGISTER" {
            self.observe(|| Observed::RegistrationRefused {
                at_ms: unix_ms(),
                refused: refused.clone().into(),
            });
        }
    }

    fn observe(&self, make: impl FnOnce() -> Observed) {
        if let Some(history) = &self.history
            && history.queue.try_send(make()).is_err()
        {
            self.stats.history_lost.fetch_add(1, Ordering::Relaxed);
            history.overflowed_ms.store(unix_ms(), Ordering::Relaxed);
        }
    }

    pub fn ended(&self, cdr: &Cdr) {
        if self.share.holds(cdr.call) {
            self.offer(Tapped::Ended(SystemTime::now(), Box::new(cdr.clone())));
        }
    }

    fn offer(&self, what: Tapped) {
        if self.sender.try_send(what).is_err() {
            self.stats.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn watch(
    mut receiver: mpsc::Receiver<Tapped>,
    mut hep: Option<Hep>,
    mut spans: Option<Spans>,
) {
    let mut turn = tokio::time::interval(TURN);
    turn.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut batch = Vec::with_capacity(BATCH);
    loop {
        tokio::select! {
            count = receiver.recv_many(&mut batch, BATCH) => if count == 0 { return },
            _ = turn.tick() => {}
        }
        for tapped in batch.drain(..) {
            let spans = if matches!(tapped, Tapped::Proxied(..)) { None } else { spans.as_mut() };
            match (tapped, spans) {
                (Tapped::Message(at, trace) | Tapped::Proxied(at, trace), spans) => {
                    let mut trace = Arc::unwrap_or_clone(trace);
                    trace.data.edit(without_digits);
                    let message = sip::parse(trace.data.redacted(), &Limits::default()).ok();
                    if let Some(hep) = &mut hep {
                        hep.send(at, &trace, message.as_ref());
                    }
                    if let (Some(spans), Some(message)) = (spans, &message) {
                        spans.message(at, &trace, message);
                    }
                }
                (Tapped::Note(at, call, note), spans) => {
                    if let Some(hep) = &mut hep {
                        hep.send_note(at, call, note);
                    }
                    if let Some(spans) = spans {
                        spans.note(at, call, note);
                    }
                }
                (Tapped::Ended(at, cdr), Some(spans)) => spans.ended(at, cdr),
                (Tapped::Ended(..), None) => {}
            }
        }
        if let Some(spans) = &mut spans {
            spans.turn(SystemTime::now());
        }
    }
}

/// The first line of a file that holds a secret, such as an API key.
///
/// # Errors
/// If the file cannot be read or is not UTF-8.
pub fn secret(path: &Path) -> std::io::Result<String> {
    let text = Text::certain(std::fs::read(path)?).map_err(std::io::Error::other)?;
    Ok(text.lines().next().unwrap_or_default().trim().to_owned())
}

/// The unspecified address in the family of `like`. It stands for a local address that is not
/// known.
pub fn unspecified(like: SocketAddr) -> SocketAddr {
    let any: std::net::IpAddr = match like {
        SocketAddr::V4(_) => std::net::Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => std::net::Ipv6Addr::UNSPECIFIED.into(),
    };
    SocketAddr::new(any, 0)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;
    use std::sync::mpsc as std_mpsc;

    use bytes::Bytes;
    use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
        TraceService, TraceServiceServer,
    };
    use opentelemetry_proto::tonic::collector::trace::v1::{
        ExportTraceServiceRequest, ExportTraceServiceResponse,
    };
    use sbc_contract::net::Transport;
    use sbc_contract::{Direction, TraceSide};
    use tokio::sync::Semaphore;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::{Request, Response, Status};

    use super::super::hep::HepTransport;
    use super::*;

    /// A collector that reports each request and answers it when there is a permit.
    struct Slow(std_mpsc::Sender<()>, Arc<Semaphore>);

    #[tonic::async_trait]
    impl TraceService for Slow {
        async fn export(
            &self,
            _: Request<ExportTraceServiceRequest>,
        ) -> Result<Response<ExportTraceServiceResponse>, Status> {
            self.0.send(()).unwrap();
            let _permit = self.1.acquire().await.unwrap();
            Ok(Response::new(ExportTraceServiceResponse::default()))
        }
    }

    fn message(call: u64) -> Arc<Trace> {
        let text = "OPTIONS sip:a SIP/2.0\r\nVia: SIP/2.0/UDP a;branch=z9hG4bK1\r\n\
                    Call-ID: a\r\nCSeq: 1 OPTIONS\r\nContent-Length: 0\r\n\r\n";
        Arc::new(Trace {
            call: CallId(call),
            side: TraceSide::A,
            direction: Direction::Received,
            local: None,
            remote: "192.0.2.1:5060".parse().unwrap(),
            transport: Transport::Udp,
            at_ms: 0,
            was_held: false,
            data: Bytes::from_static(text.as_bytes()).into(),
            rules: Default::default(),
        })
    }

    #[test]
    fn hep_goes_on_while_the_collector_of_traces_does_not_answer() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (request_sender, requests) = std_mpsc::channel();
        let permits = Arc::new(Semaphore::new(0));
        let service = TraceServiceServer::new(Slow(request_sender, Arc::clone(&permits)));
        let server = tonic::transport::Server::builder().add_service(service);
        runtime.spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
        let homer = UdpSocket::bind("127.0.0.1:0").unwrap();
        let hep = HepConfig {
            collector: homer.local_addr().unwrap().to_string(),
            transport: HepTransport::Udp,
            share: Share::of(1.0),
            capture_id: 1,
            key_file: None,
        };
        let trace = TraceConfig { endpoint, ca: None, share: Share::of(1.0) };
        let tap = runtime.block_on(async { Tap::start("n1", Some(&hep), Some(&trace), None) });
        let tap = tap.unwrap().unwrap();

        tap.message(&message(1));
        homer.recv(&mut [0; 1_500]).unwrap();
        // A call that ended long ago, so that its spans leave at once.
        let ended = Tapped::Ended(UNIX_EPOCH, sbc_contract::fixtures::cdr(1));
        tap.sender.blocking_send(ended).unwrap();
        requests.recv().unwrap();
        tap.message(&message(2));
        homer.recv(&mut [0; 1_500]).unwrap();

        permits.add_permits(1);
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        while count(&tap.stats.spans_sent) + count(&tap.stats.spans_lost) == 0 {
            std::thread::yield_now();
        }
        assert_eq!(count(&tap.stats.spans_lost), 0, "HEP did not wait for the export to time out");
    }

    #[test]
    fn history_gets_all_calls_and_its_full_queue_is_counted() {
        let (queue, observed) = std_mpsc::sync_channel(1);
        let feed = HistoryFeed { queue, ladders: true, overflowed_ms: Arc::default() };
        let tap = Tap::start("n1", None, None, Some(feed)).unwrap().unwrap();
        assert_eq!(tap.share(), Share::of(1.0));
        tap.message(&message(u64::MAX));
        tap.message(&message(2));
        assert!(matches!(observed.try_recv(), Ok(Observed::Message(m)) if m.call.0 == u64::MAX));
        assert_eq!(tap.stats.history_lost.load(Ordering::Relaxed), 1);
        assert_eq!(tap.stats.lost.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_share_is_of_ids_and_its_ends_are_exact() {
        for call in [0, 1, u64::MAX / 2, u64::MAX] {
            assert!(Share::of(1.0).holds(CallId(call)));
            assert!(!Share::of(0.0).holds(CallId(call)));
        }
        assert!(Share::of(0.5).holds(CallId(u64::MAX / 4)));
        assert!(!Share::of(0.5).holds(CallId(u64::MAX / 4 * 3)));
        assert!(Share::of(0.1) < Share::of(0.2));
    }
}
