//! Makes the spans of sampled calls: a separate `tracing` subscriber with the layer of
//! `tracing-opentelemetry`, and a bounded queue of ended spans.
//!
//! The layer reads the clock when a span is made and dropped. The messages of a ladder come a
//! little later than they happened, so their times travel as two attributes, which the queue turns
//! into the times of the span. The filter lets a single target through: no event of the node's log
//! and no span of another crate gets here.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use opentelemetry::trace::{SpanId, TraceId, TracerProvider as _};
use opentelemetry::{Context, Value};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{IdGenerator, Sampler, SdkTracerProvider, SpanData, SpanProcessor};
use parking_lot::Mutex;
use sbc_contract::call_id::CallId;
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Span, dispatcher};
use tracing_opentelemetry::OpenTelemetrySpanExt as _;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt as _;

use super::tap::TapStats;

/// Maximum number of ended spans that wait for the collector; the oldest are lost first.
const WAITING_MAX: usize = 16_384;
const TARGET: &str = "sbc::call";
/// Attributes with the ladder's times, in nanoseconds since the epoch.
const START: &str = "sbc.start";
const END: &str = "sbc.end";

/// The role of a span between two peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Server,
    Client,
    Internal,
}

/// Makes spans and holds those that ended.
pub(super) struct Source {
    dispatch: Dispatch,
    /// The call whose first span is made next: it determines the trace id.
    call: Arc<AtomicU64>,
    pub(super) waiting: SpanQueue,
    /// Kept alive, because dropping it shuts down its processors.
    _provider: SdkTracerProvider,
}

/// The ended spans that wait for the collector.
#[derive(Clone, Debug, Default)]
pub(super) struct SpanQueue(Arc<Mutex<VecDeque<SpanData>>>);

impl SpanQueue {
    /// Takes up to `max` spans, oldest first.
    pub(super) fn take(&self, max: usize) -> Vec<SpanData> {
        let mut waiting = self.0.lock();
        let count = waiting.len().min(max);
        waiting.drain(..count).collect()
    }

    /// Adds a span. Returns whether the oldest one was lost for it.
    fn add(&self, span: SpanData) -> bool {
        let mut waiting = self.0.lock();
        waiting.push_back(span);
        waiting.len() > WAITING_MAX && waiting.pop_front().is_some()
    }
}

impl Source {
    pub(super) fn new(stats: Arc<TapStats>) -> Source {
        let (call, waiting) = (Arc::default(), SpanQueue::default());
        let provider = SdkTracerProvider::builder()
            // Calls were sampled before they came here.
            .with_sampler(Sampler::AlwaysOn)
            .with_id_generator(Ids(Arc::clone(&call)))
            .with_span_processor(Queue { waiting: waiting.clone(), stats })
            .build();
        let layer = tracing_opentelemetry::layer()
            .with_tracer(provider.tracer("sbc"))
            .with_location(false)
            .with_target(false)
            .with_threads(false)
            .with_tracked_inactivity(false);
        let filter = Targets::new().with_target(TARGET, LevelFilter::INFO);
        let subscriber = tracing_subscriber::registry().with(filter).with(layer);
        Source { dispatch: Dispatch::new(subscriber), call, waiting, _provider: provider }
    }

    /// The span of a whole call.
    pub(super) fn call(&self, call: CallId, start: SystemTime) -> Span {
        self.call.store(call.0, Ordering::Relaxed);
        let id = call.to_string();
        let span = self.inside(|| {
            tracing::info_span!(
                target: TARGET, parent: None, "call",
                otel.kind = "server", sbc.start = nanos(start), sbc.call = id.as_str()
            )
        });
        // This makes the layer assign the ids now.
        drop(span.context());
        span
    }

    /// A span of a part of a call.
    pub(super) fn part(&self, call: &Span, name: &str, kind: Kind, start: SystemTime) -> Span {
        let kind = match kind {
            Kind::Server => "server",
            Kind::Client => "client",
            Kind::Internal => "internal",
        };
        self.inside(|| {
            tracing::info_span!(
                target: TARGET, parent: call, "part",
                otel.name = name, otel.kind = kind, sbc.start = nanos(start)
            )
        })
    }

    /// Ends a span at a time of the ladder.
    pub(super) fn end(&self, span: Span, at: SystemTime) {
        span.set_attribute(END, nanos(at));
        self.inside(|| drop(span));
    }

    /// Runs `work` with this subscriber as the current one. Spans must be dropped in here, because
    /// the registry looks for a span's parent in the current subscriber.
    pub(super) fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        dispatcher::with_default(&self.dispatch, work)
    }
}

fn nanos(at: SystemTime) -> i64 {
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
}

/// The trace of a call, the same on every node. The left half is the call's id. The right half
/// looks random, because collectors sample by these bits (W3C Trace Context, level 2).
pub(super) fn trace_id(call: u64) -> TraceId {
    // Mix with the finalizer of SplitMix64: the ids of sampled calls are not uniform, because all
    // are below a limit.
    let mut mixed = call.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^= mixed >> 31;
    TraceId::from((u128::from(call) << 64) | u128::from(mixed))
}

#[derive(Debug)]
struct Ids(Arc<AtomicU64>);

impl IdGenerator for Ids {
    fn new_trace_id(&self) -> TraceId {
        trace_id(self.0.load(Ordering::Relaxed))
    }

    fn new_span_id(&self) -> SpanId {
        SpanId::from(rand::random::<u64>().max(1))
    }
}

/// Queues ended spans for the exporter; never waits.
#[derive(Debug)]
struct Queue {
    waiting: SpanQueue,
    stats: Arc<TapStats>,
}

impl SpanProcessor for Queue {
    fn on_start(&self, _: &mut opentelemetry_sdk::trace::Span, _: &Context) {}

    fn on_end(&self, mut span: SpanData) {
        by_the_ladder(&mut span);
        if self.waiting.add(span) {
            self.stats.spans_lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

/// Replaces the clock's times with those of the ladder.
fn by_the_ladder(span: &mut SpanData) {
    let (mut start, mut end) = (None, None);
    span.attributes.retain(|attribute| {
        let slot = match attribute.key.as_str() {
            START => &mut start,
            END => &mut end,
            _ => return true,
        };
        if let Value::I64(nanos) = attribute.value {
            *slot = u64::try_from(nanos).ok().map(|n| UNIX_EPOCH + Duration::from_nanos(n));
        }
        false
    });
    span.start_time = start.unwrap_or(span.start_time);
    span.end_time = end.unwrap_or(span.end_time).max(span.start_time);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(ms)
    }

    #[test]
    fn spans_have_the_times_of_the_ladder_and_the_trace_of_their_call() {
        let source = Source::new(Arc::default());
        let root = source.call(CallId(7), at(1_000));
        let part = source.part(&root, "INVITE A", Kind::Server, at(1_001));
        part.set_attribute("sip.status_code", 200);
        source.end(part, at(1_250));
        source.end(root, at(2_000));
        let ended = source.waiting.take(10);
        let [part, root] = &ended[..] else { panic!("{ended:?}") };
        assert_eq!((part.name.as_ref(), root.name.as_ref()), ("INVITE A", "call"));
        assert_eq!((part.start_time, part.end_time), (at(1_001), at(1_250)));
        assert_eq!((root.start_time, root.end_time), (at(1_000), at(2_000)));
        assert_eq!(part.parent_span_id, root.span_context.span_id());
        assert_eq!(root.parent_span_id, SpanId::INVALID);
        let trace = trace_id(7);
        assert_eq!(trace.to_string()[..16], *"0000000000000007");
        assert!(ended.iter().all(|s| s.span_context.trace_id() == trace));
        let keys =
            |s: &SpanData| s.attributes.iter().map(|a| a.key.to_string()).collect::<Vec<_>>();
        assert_eq!(keys(part), ["sip.status_code"], "and nothing else");
        assert_eq!(keys(root), ["sbc.call"]);
    }

    #[test]
    fn unexported_spans_are_bounded_and_counted() {
        let stats: Arc<TapStats> = Arc::default();
        let source = Source::new(Arc::clone(&stats));
        for n in 0..=u64::try_from(WAITING_MAX).unwrap() {
            source.end(source.call(CallId(n), at(n)), at(n + 1));
        }
        assert_eq!(stats.spans_lost.load(Ordering::Relaxed), 1);
        let first = source.waiting.take(1).remove(0);
        assert_eq!(first.start_time, at(1), "the oldest went");
        assert_eq!(source.waiting.take(usize::MAX).len(), WAITING_MAX - 1);
    }

    /// A collector that keeps a share of the traces compares the last 56 bits with a limit.
    #[test]
    fn the_last_bits_of_trace_ids_are_spread_however_few_calls_are_sampled() {
        let high = |call: u64| {
            let bytes = trace_id(call).to_bytes();
            bytes[9] >= 0x80
        };
        let kept = (0..1_000).filter(|call| high(*call)).count();
        assert!((400..600).contains(&kept), "{kept} of 1000");
    }
}
