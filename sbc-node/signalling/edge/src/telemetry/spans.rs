//! A call as a trace: spans for the call, its transactions, routing, the wait for the commit and
//! the media. `tracing-opentelemetry` makes them from the ladder of a sampled call, and OTLP/gRPC
//! exports them. Shards are not involved.
//!
//! ```text
//! call ├─ INVITE A (server)      received ─▶ final response sent
//!      ├─ routing                INVITE received on A ─▶ first INVITE sent on B
//!      ├─ INVITE B (client)      sent ─▶ final response received; one for each target
//!      ├─ commit                 2xx received on B ─▶ 2xx sent on A: the dialog goes into the log
//!      ├─ media                  answered ─▶ ended
//!      ├─ DTMF, takeover         without duration
//!      └─ BYE, UPDATE, PRACK …   both legs, and recorders (R)
//! ```
//!
//! The trace's id follows from the call's, so that the spans of a node that takes a call over
//! belong to the same trace. Users and numbers are not exported. `span_source.rs` holds the
//! subscriber and the queue. A task of its own exports them, so that a collector that does not
//! answer holds up nothing else.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use hashbrown::{HashMap, HashSet};
use opentelemetry::KeyValue;
use opentelemetry::trace::Status;
use opentelemetry_otlp::tonic_types::transport::{Certificate, ClientTlsConfig};
use opentelemetry_otlp::{WithExportConfig as _, WithTonicConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SpanExporter as _;
use sbc_base::supervisor::supervised;
use sbc_contract::call_id::CallId;
use sbc_contract::sip::{Message, Method};
use sbc_contract::{Cdr, Direction, EndedBy, Trace, TraceSide};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

pub(super) use super::span_source::trace_id;
use super::span_source::{Kind, Source, SpanQueue};
use super::tap::{Share, TapStats, TraceConfig};
use super::trace::Note;

/// Maximum number of calls at a time; further ones are counted, not traced.
const CALLS_MAX: usize = 65_536;
/// Maximum number of spans of one call; later ones are left out.
const SPANS_MAX: usize = 256;
/// Retransmissions after the end of a call stop within this time (64·T1).
const RETRANSMISSIONS: Duration = Duration::from_secs(40);
const BATCH: usize = 512;
/// The time for which answers to a BYE are awaited after the call's end.
const LAST_ANSWERS: Duration = Duration::from_secs(2);
/// When the table is full, calls without a message for this long are dropped: their end was lost,
/// or happened on another node.
const SILENT_MAX: Duration = Duration::from_secs(6 * 3_600);
const EXPORT_WITHIN: Duration = Duration::from_secs(5);
const EXPORT_EVERY: Duration = Duration::from_millis(200);

/// One transaction in a ladder.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Txn {
    side: TraceSide,
    /// The direction of the request.
    direction: Direction,
    number: u32,
    method: String,
    /// Distinguishes the targets of a fork.
    branch: String,
}

/// The open spans and the progress of a call.
struct Live {
    root: Span,
    first: SystemTime,
    last: SystemTime,
    /// The span of each transaction without a final response, and the retransmissions of its request.
    open: HashMap<Txn, (Span, i64)>,
    /// The transactions whose span has ended.
    answered: HashSet<Txn>,
    /// Number of spans of the call's parts.
    made: usize,
    routed: bool,
    answered_b: Option<SystemTime>,
    answered_a: Option<SystemTime>,
}

/// The calls that are traced.
pub(super) struct Spans {
    share: Share,
    calls: HashMap<CallId, Live>,
    ending: VecDeque<(SystemTime, Box<Cdr>)>,
    /// The calls whose spans have ended lately. Their retransmissions begin no second trace.
    finished: HashSet<CallId>,
    finished_order: VecDeque<(SystemTime, CallId)>,
    source: Source,
    stats: Arc<TapStats>,
}

impl Spans {
    /// Must be called inside a tokio runtime.
    ///
    /// # Errors
    /// If the endpoint is invalid, or its CA cannot be read.
    pub(super) fn open(
        node: &str,
        config: &TraceConfig,
        stats: Arc<TapStats>,
    ) -> anyhow::Result<Spans> {
        let mut exporter = opentelemetry_otlp::SpanExporter::builder()
            .with_tonic()
            .with_endpoint(config.endpoint.clone())
            .with_timeout(EXPORT_WITHIN);
        if let Some(ca) = &config.ca {
            let pem = std::fs::read(ca)
                .with_context(|| format!("the CA of trace.endpoint, {}", ca.display()))?;
            let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem));
            exporter = exporter.with_tls_config(tls);
        }
        let mut exporter = exporter.build().map_err(|error| {
            // The exporter's message may quote the endpoint.
            let endpoint = sbc_base::redact::url(&config.endpoint);
            let why = error.to_string().replace(&config.endpoint, &endpoint);
            anyhow::anyhow!("trace.endpoint {endpoint}: {why}")
        })?;
        let resource = Resource::builder_empty()
            .with_attributes([
                KeyValue::new("service.name", "sbc"),
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", node.to_owned()),
            ])
            .build();
        exporter.set_resource(&resource);
        let source = Source::new(Arc::clone(&stats));
        tokio::spawn(supervised(
            "export of traces",
            export(exporter, source.waiting.clone(), Arc::clone(&stats)),
        ));
        Ok(Spans {
            share: config.share,
            calls: HashMap::new(),
            ending: VecDeque::new(),
            finished: HashSet::new(),
            finished_order: VecDeque::new(),
            source,
            stats,
        })
    }

    pub(super) fn ended(&mut self, at: SystemTime, cdr: Box<Cdr>) {
        if self.share.holds(cdr.call) {
            self.ending.push_back((at, cdr));
        }
    }

    pub(super) fn message(&mut self, at: SystemTime, trace: &Trace, message: &Message) {
        if let Some((live, source)) = self.live(at, trace.call) {
            live.message(at, trace, message, source);
        }
    }

    pub(super) fn note(&mut self, at: SystemTime, call: CallId, note: Note) {
        let name = match note {
            Note::Digit(side) => format!("DTMF {}", TraceSide::from(side).letter()),
            Note::TakenOver => "takeover".to_owned(),
        };
        let Some((live, source)) = self.live(at, call) else { return };
        live.last = at;
        if let Some(span) = live.child(&name, Kind::Internal, at, source) {
            source.end(span, at);
        }
    }

    /// The spans of a call, which begin with its first message; `None` if it is not traced.
    fn live(&mut self, at: SystemTime, call: CallId) -> Option<(&mut Live, &Source)> {
        if !self.share.holds(call) || self.finished.contains(&call) {
            return None;
        }
        if self.calls.len() >= CALLS_MAX && !self.calls.contains_key(&call) {
            self.stats.spans_lost.fetch_add(1, Ordering::Relaxed);
            return None;
        }
        let source = &self.source;
        let live = self.calls.entry(call).or_insert_with(|| Live::new(source.call(call, at), at));
        Some((live, source))
    }

    /// Ends the spans of calls that are over.
    pub(super) fn turn(&mut self, now: SystemTime) {
        while let Some((at, _)) = self.ending.front()
            && now.duration_since(*at).unwrap_or_default() >= LAST_ANSWERS
        {
            let Some((_, cdr)) = self.ending.pop_front() else { break };
            let Some(live) = self.calls.remove(&cdr.call) else { continue };
            live.finish(&cdr, &self.source);
            self.finished.insert(cdr.call);
            self.finished_order.push_back((now, cdr.call));
        }
        while let Some(&(at, call)) = self.finished_order.front()
            && (now.duration_since(at).unwrap_or_default() >= RETRANSMISSIONS
                || self.finished_order.len() > CALLS_MAX)
        {
            self.finished_order.pop_front();
            self.finished.remove(&call);
        }
        if self.calls.len() >= CALLS_MAX {
            let silence = |live: &Live| now.duration_since(live.last).unwrap_or_default();
            let calls = &mut self.calls;
            self.source.inside(|| calls.retain(|_, live| silence(live) < SILENT_MAX));
        }
    }
}

/// Exports ended spans until the runtime ends. Meanwhile the queue takes further ones, and loses
/// the oldest when it is full.
async fn export(
    exporter: opentelemetry_otlp::SpanExporter,
    waiting: SpanQueue,
    stats: Arc<TapStats>,
) {
    let mut turn = tokio::time::interval(EXPORT_EVERY);
    turn.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut failing = false;
    loop {
        let batch = waiting.take(BATCH);
        if batch.is_empty() {
            turn.tick().await;
            continue;
        }
        let count = u64::try_from(batch.len()).unwrap_or(0);
        match exporter.export(batch).await {
            Ok(()) => {
                failing = false;
                stats.spans_sent.fetch_add(count, Ordering::Relaxed);
            }
            Err(error) => {
                // One warning per outage, not one a second.
                if !std::mem::replace(&mut failing, true) {
                    tracing::warn!(%error, "cannot export spans to the collector");
                }
                stats.spans_lost.fetch_add(count, Ordering::Relaxed);
                turn.tick().await;
            }
        }
    }
}

impl Live {
    fn new(root: Span, at: SystemTime) -> Live {
        Live {
            root,
            first: at,
            last: at,
            open: HashMap::new(),
            answered: HashSet::new(),
            made: 0,
            routed: false,
            answered_b: None,
            answered_a: None,
        }
    }

    fn message(&mut self, at: SystemTime, trace: &Trace, message: &Message, source: &Source) {
        self.last = at;
        let Ok(cseq) = message.cseq() else { return };
        let branch = message.via().map(|via| via.branch().to_owned()).unwrap_or_default();
        let key = Txn {
            side: trace.side,
            direction: trace.direction,
            number: cseq.number,
            method: cseq.method.to_owned(),
            branch,
        };
        match message.status() {
            None if message.method() == Some(&Method::Ack) => {}
            None => self.request(at, key, trace.remote, source),
            Some(status) => self.response(at, key, status, source),
        }
    }

    fn request(&mut self, at: SystemTime, txn: Txn, peer: SocketAddr, source: &Source) {
        let out_b = txn.side == TraceSide::B && txn.direction == Direction::Sent;
        if out_b && txn.method == Method::Invite.as_str() && !self.routed {
            self.routed = true;
            if let Some(span) = self.child("routing", Kind::Internal, self.first, source) {
                source.end(span, at);
            }
        }
        // A retransmission does not start a second span.
        if let Some((_, retransmissions)) = self.open.get_mut(&txn) {
            *retransmissions += 1;
            return;
        }
        if self.answered.contains(&txn) {
            return;
        }
        let kind = match txn.direction {
            Direction::Received => Kind::Server,
            Direction::Sent => Kind::Client,
        };
        let name = format!("{} {}", txn.method, txn.side.letter());
        let Some(span) = self.child(&name, kind, at, source) else { return };
        span.set_attribute("sip.method", txn.method.clone());
        span.set_attribute("sip.leg", txn.side.letter());
        span.set_attribute("network.peer.address", peer.ip().to_string());
        span.set_attribute("network.peer.port", i64::from(peer.port()));
        self.open.insert(txn, (span, 0));
    }

    fn response(&mut self, at: SystemTime, mut txn: Txn, status: u16, source: &Source) {
        let answer = txn.method == Method::Invite.as_str() && (200..300).contains(&status);
        match (txn.side, txn.direction) {
            (TraceSide::B, Direction::Received) if answer => {
                self.answered_b.get_or_insert(at);
            }
            (TraceSide::A, Direction::Sent) if answer && self.answered_a.is_none() => {
                self.answered_a = Some(at);
                if let Some(from) = self.answered_b
                    && let Some(span) = self.child("commit", Kind::Internal, from, source)
                {
                    source.end(span, at);
                }
            }
            (_, Direction::Received | Direction::Sent) => {}
        }
        if status < 200 {
            return;
        }
        txn.direction = match txn.direction {
            Direction::Received => Direction::Sent,
            Direction::Sent => Direction::Received,
        };
        let Some((span, retransmissions)) = self.open.remove(&txn) else { return };
        self.answered.insert(txn);
        span.set_attribute("sip.retransmissions", retransmissions);
        span.set_attribute("sip.status_code", i64::from(status));
        if status >= 300 {
            span.set_status(Status::error(status.to_string()));
        }
        source.end(span, at);
    }

    /// A span below the call's; `None` for a call that has too many.
    fn child(
        &mut self,
        name: &str,
        kind: Kind,
        start: SystemTime,
        source: &Source,
    ) -> Option<Span> {
        let fits = self.made < SPANS_MAX;
        self.made += usize::from(fits);
        fits.then(|| source.part(&self.root, name, kind, start))
    }

    /// Ends every span of the call, its own last.
    fn finish(mut self, cdr: &Cdr, source: &Source) {
        let ended = at_ms(cdr.ended_ms).max(self.last);
        for (_, (span, retransmissions)) in self.open.drain() {
            span.set_attribute("sip.retransmissions", retransmissions);
            source.end(span, ended);
        }
        if let Some(answered) = self.answered_a
            && let Some(span) = self.child("media", Kind::Internal, answered, source)
        {
            for (n, codec) in cdr.codecs.iter().enumerate() {
                span.set_attribute(format!("media.{n}.codec"), codec.clone());
            }
            source.end(span, at_ms(cdr.ended_ms).max(answered));
        }
        let root = self.root;
        root.set_attribute("sip.call_id.a", cdr.a.call_id.clone());
        root.set_attribute("sbc.trunk.a", cdr.a.trunk.to_string());
        root.set_attribute("sip.status_code", i64::from(cdr.status));
        root.set_attribute("sbc.protected", cdr.replicated);
        root.set_attribute("sbc.ended_by", ended_by(cdr.ended_by));
        if let Some(b) = &cdr.b {
            root.set_attribute("sip.call_id.b", b.call_id.clone());
            root.set_attribute("sbc.trunk.b", b.trunk.to_string());
        }
        if cdr.status >= 400 {
            root.set_status(Status::error(cdr.status.to_string()));
        }
        source.end(root, ended);
    }
}

fn ended_by(by: EndedBy) -> &'static str {
    match by {
        EndedBy::Caller => "caller",
        EndedBy::Callee => "callee",
        EndedBy::Sbc(cause) => cause.as_str(),
    }
}

fn at_ms(ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(ms)
}
