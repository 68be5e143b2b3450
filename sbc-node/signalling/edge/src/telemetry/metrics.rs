//! Metrics: counters of the shards, of the calls, of the process; encoded on demand.
//!
//! Shards count in atomics of their own (`shard_stats.rs`); this file reads and names them. The
//! text is made once per scrape; `sbcctl stats` reads the same text.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::exemplar::HistogramWithExemplars;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use sbc_base::metrics::{Kind, Sample, Source, samples};
use sbc_contract::{Cdr, EndedBy, LegAudio, MISSING_AUDIO_MOS, Proxied};

use super::trunk_family::{TrunkFamily, TrunkLabels};
use super::trunk_metrics::TrunkMetrics;

/// The labels of a finished call. Each has a limited number of values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CallLabels {
    trunk_a: String,
    trunk_b: String,
    /// `2xx`, `4xx`, ….
    class: &'static str,
    ended_by: &'static str,
    cause: &'static str,
}

impl TrunkLabels for CallLabels {
    fn trunks(&self) -> impl Iterator<Item = &str> {
        [&*self.trunk_a, &*self.trunk_b].into_iter()
    }
}

/// The labels of an INVITE through the proxy.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ProxiedLabels {
    trunk_a: Arc<str>,
    trunk_b: Arc<str>,
    class: &'static str,
}

impl TrunkLabels for ProxiedLabels {
    fn trunks(&self) -> impl Iterator<Item = &str> {
        [&*self.trunk_a, &*self.trunk_b].into_iter()
    }
}

/// The encryption of a leg's media.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Encrypted {
    encryption: &'static str,
}

/// The label of a MOS: the trunk that sent the audio.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct AudioFrom {
    trunk: String,
}

impl TrunkLabels for AudioFrom {
    fn trunks(&self) -> impl Iterator<Item = &str> {
        [&*self.trunk].into_iter()
    }
}

/// The label of an exemplar: the trace of a call.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Traced {
    trace_id: String,
}

/// Counters of finished calls.
#[derive(Debug)]
pub struct CallMetrics {
    outcomes: TrunkFamily<CallLabels, Counter>,
    proxied: TrunkFamily<ProxiedLabels, Counter>,
    legs: Family<Encrypted, Counter>,
    setup_seconds: HistogramWithExemplars<Traced>,
    duration_seconds: Histogram,
    trunks: TrunkMetrics,
    mos: TrunkFamily<AudioFrom, Histogram>,
    missing_audio: TrunkFamily<AudioFrom, Counter>,
    /// The MOS values of calls in progress.
    pub scores: super::audio_events::TrunkMos,
}

impl Default for CallMetrics {
    fn default() -> Self {
        let setup = [0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0];
        let duration = [1.0, 5.0, 15.0, 60.0, 180.0, 600.0, 1_800.0, 3_600.0, 14_400.0];
        CallMetrics {
            outcomes: TrunkFamily::default(),
            proxied: TrunkFamily::default(),
            legs: Family::default(),
            setup_seconds: HistogramWithExemplars::new(setup.into_iter()),
            duration_seconds: Histogram::new(duration),
            trunks: TrunkMetrics::default(),
            mos: TrunkFamily::new(|| Histogram::new([2.0, 2.6, 3.1, 3.6, 4.0, 4.3])),
            missing_audio: TrunkFamily::default(),
            scores: Default::default(),
        }
    }
}

impl CallMetrics {
    /// The counters of one trunk, by the names of their metrics.
    pub fn of_trunk(&self, trunk: &Arc<str>) -> [(&'static str, f64); 4] {
        self.trunks.of(trunk)
    }

    /// Deletes the series of all other trunks.
    pub fn retain_trunks(&self, is_known: impl Fn(&str) -> bool) {
        self.outcomes.retain_trunks(&is_known);
        self.proxied.retain_trunks(&is_known);
        self.trunks.retain_trunks(&is_known);
        self.mos.retain_trunks(&is_known);
        self.missing_audio.retain_trunks(&is_known);
    }

    fn count_audio(&self, cdr: &Cdr) {
        for (leg, audio) in cdr.audio() {
            let mos = match audio {
                LegAudio::Heard(mos) => mos.value(),
                LegAudio::Missing => MISSING_AUDIO_MOS,
            };
            let label = AudioFrom { trunk: leg.trunk.to_string() };
            self.mos.get_or_create(&label).observe(mos);
            // Adding 0 makes the series, so that the first missing audio shows as an increase.
            self.missing_audio.get_or_create(&label).inc_by((audio == LegAudio::Missing).into());
        }
    }

    pub fn proxied(&self, invite: &Proxied) {
        let labels = ProxiedLabels {
            trunk_a: Arc::clone(&invite.source),
            trunk_b: invite.target.clone().unwrap_or_default(),
            class: class(invite.status),
        };
        self.proxied.get_or_create(&labels).inc();
    }

    /// Counts a call attempt that has ended. `trace_id` names its trace, if it has one.
    pub fn ended(&self, cdr: &Cdr, trace_id: Option<String>) {
        let (ended_by, cause) = match cdr.ended_by {
            EndedBy::Caller => ("caller", ""),
            EndedBy::Callee => ("callee", ""),
            EndedBy::Sbc(cause) => ("sbc", cause.as_str()),
        };
        let outcome = CallLabels {
            // The caller's trunk has delivered one call, however many agents are tried for it.
            trunk_a: match cdr.leg_from_trunk() {
                Some(a) if !cdr.billing.is_offer() => a.trunk.to_string(),
                Some(_) | None => String::new(),
            },
            trunk_b: cdr.leg_to_trunk().map(|b| b.trunk.to_string()).unwrap_or_default(),
            class: class(cdr.status),
            ended_by,
            cause,
        };
        self.outcomes.get_or_create(&outcome).inc();
        self.trunks.ended(cdr);
        if let Some(answered) = cdr.answered_ms {
            let setup = seconds(answered.saturating_sub(cdr.started_ms));
            self.setup_seconds.observe(setup, trace_id.map(|trace_id| Traced { trace_id }), None);
            self.duration_seconds.observe(seconds(cdr.ended_ms.saturating_sub(answered)));
            let first = cdr.media.first().into_iter().flat_map(|stream| [&stream.a, &stream.b]);
            for encryption in first.filter_map(|side| side.encryption) {
                let label = Encrypted { encryption: encryption.scheme() };
                self.legs.get_or_create(&label).inc();
            }
            self.count_audio(cdr);
        }
    }
}

fn class(status: u16) -> &'static str {
    match status / 100 {
        1 => "1xx",
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        5 => "5xx",
        _ => "6xx",
    }
}

fn seconds(ms: u64) -> f64 {
    std::time::Duration::from_millis(ms).as_secs_f64()
}

/// Registers the metrics of finished calls. The labels are those of [`CallLabels`].
macro_rules! register {
    ($registry:ident; $(
        $(#[doc = $help:literal])+
        $kind:ident $name:literal $({$($label:ident),+})? = $metric:expr;
    )+) => {$(
        let help = concat!($($help),+).trim().trim_end_matches('.');
        $registry.register($name, help, $metric.clone());
    )+};
}

/// The durations of moves in a cloud.
#[derive(Clone, Debug)]
pub struct CloudMetrics {
    move_seconds: Histogram,
}

impl CloudMetrics {
    pub fn moved(&self, took: std::time::Duration) {
        self.move_seconds.observe(took.as_secs_f64());
    }
}

/// All metrics of the process.
pub struct Metrics {
    pub cloud: CloudMetrics,
    registry: Registry,
    sources: Sources,
}

impl Metrics {
    pub fn new(calls: &CallMetrics) -> Metrics {
        let mut registry = Registry::default();
        let move_seconds = Histogram::new([0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0]);
        register! { registry;
            /// Time that the cloud took to move a virtual IP group to this node.
            histogram "sbc_cluster_cloud_move_seconds" = move_seconds;
            /// Finished call attempts.
            counter "sbc_call_outcomes" {trunk_a, trunk_b, class, ended_by, cause} = calls.outcomes.family;
            /// Initial INVITEs through the stateful proxy, by final response. `trunk_b` is the
            /// responding trunk, or empty if the proxy responded.
            counter "sbc_proxy_outcomes" {trunk_a, trunk_b, class} = calls.proxied.family;
            /// Legs of answered calls that have ended, by how their first stream was encrypted:
            /// `none`, `sdes`, `dtls` or `end-to-end`.
            counter "sbc_call_legs" {encryption} = calls.legs;
            /// From INVITE to answer. In OpenMetrics text, buckets have the trace of a recent call
            /// as exemplar.
            histogram "sbc_call_setup_seconds" = calls.setup_seconds;
            /// From answer to end.
            histogram "sbc_call_duration_seconds" = calls.duration_seconds;
            /// Outbound attempts on a trunk, counted when the call ends. A call counts on each
            /// trunk that it tried.
            counter "sbc_trunk_attempts" {trunk} = calls.trunks.attempts.family;
            /// Attempts that the trunk answered. Divided by all attempts, this is its ASR.
            counter "sbc_trunk_answered" {trunk} = calls.trunks.answered.family;
            /// Attempts that were answered, busy, declined, not picked up or cancelled. Divided by all
            /// attempts, this is the trunk's NER.
            counter "sbc_trunk_effective" {trunk} = calls.trunks.effective.family;
            /// Total talk time of the calls that the trunk answered.
            counter "sbc_trunk_talked_seconds" {trunk} = calls.trunks.talked_seconds.family;
            /// PDD: time from INVITE to first ringing or answer, by outbound trunk.
            histogram "sbc_trunk_post_dial_delay_seconds" {trunk} = calls.trunks.delay_seconds.family;
            /// Mean MOS of the audio from each leg, counted when an answered call ends. Missing
            /// audio counts as 1.
            histogram "sbc_call_mos" {trunk} = calls.mos.family;
            /// Legs from which no audio arrived, counted when an answered call ends.
            counter "sbc_call_missing_audio" {trunk} = calls.missing_audio.family;
        }
        let sources = Sources::default();
        registry.register_collector(Box::new(sources.clone()));
        Metrics { cloud: CloudMetrics { move_seconds }, registry, sources }
    }

    /// Adds a component's metrics to every later scrape.
    pub fn register(&self, source: impl Source) {
        self.sources.0.lock().push(Box::new(source));
    }

    /// Registers a new component, and returns it.
    pub fn with<S: Source + Clone>(&self, source: S) -> S {
        self.register(source.clone());
        source
    }

    /// The OpenMetrics text.
    pub fn text(&self) -> String {
        let mut text = String::new();
        if let Err(error) = encode(&mut text, &self.registry) {
            tracing::error!(%error, "cannot encode metrics");
        }
        text
    }
}

/// The registered components.
#[derive(Clone, Default)]
struct Sources(Arc<Mutex<Vec<Box<dyn Source>>>>);

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources").finish_non_exhaustive()
    }
}

impl Collector for Sources {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let mut samples = Vec::new();
        for source in self.0.lock().iter() {
            source.samples(&mut samples);
        }
        // One descriptor per name, however many sources and labels it has.
        samples.sort_by_key(|s| s.name);
        for group in samples.chunk_by(|a, b| a.name == b.name) {
            let Some(first) = group.first() else { continue };
            let kind = match first.kind {
                Kind::Counter => MetricType::Counter,
                Kind::Gauge => MetricType::Gauge,
            };
            let mut metric = encoder.encode_descriptor(first.name, first.help, None, kind)?;
            for sample in group {
                let labels: Vec<(&str, &str)> =
                    sample.labels.iter().map(|(k, v)| (*k, v.as_str())).collect();
                let mut metric = metric.encode_family(&labels)?;
                match first.kind {
                    Kind::Counter => {
                        metric.encode_counter::<NoLabelSet, f64, u64>(&sample.value, None)?
                    }
                    Kind::Gauge => metric.encode_gauge(&sample.value)?,
                }
            }
        }
        Ok(())
    }
}

/// Numbers that were collected from shards, media and trunks just before the scrape.
#[derive(Clone, Debug, Default)]
pub struct Fetched(Arc<Mutex<Vec<Sample>>>);

impl Fetched {
    pub fn set(&self, samples: Vec<Sample>) {
        *self.0.lock() = samples;
    }
}

impl Source for Fetched {
    fn samples(&self, out: &mut Vec<Sample>) {
        out.extend(self.0.lock().iter().cloned());
    }
}

/// CPU time, memory and descriptors of the process.
#[derive(Debug)]
pub struct ProcessSource {
    pub started_ms: u64,
}

/// Use of resources by this process.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ProcessUse {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub open_fds: u64,
}

impl ProcessUse {
    /// CPU time of all threads so far.
    pub fn cpu_seconds() -> f64 {
        use nix::sys::resource::{UsageWho, getrusage};
        getrusage(UsageWho::RUSAGE_SELF).map_or(0.0, |usage| {
            let part = |t: nix::sys::time::TimeVal| {
                let micros = u64::try_from(t.tv_usec()).unwrap_or(0);
                let whole = u64::try_from(t.tv_sec()).unwrap_or(0);
                (std::time::Duration::from_secs(whole) + std::time::Duration::from_micros(micros))
                    .as_secs_f64()
            };
            part(usage.user_time()) + part(usage.system_time())
        })
    }

    /// It is not read from `statm`, which counts pages, because their size differs between kernels.
    pub fn resident_bytes() -> u64 {
        proc_bytes("/proc/self/status", "VmRSS:").unwrap_or(0)
    }

    /// The use up to now, as the kernel counts it.
    pub fn now() -> ProcessUse {
        let cpu_seconds = ProcessUse::cpu_seconds();
        let open_fds = std::fs::read_dir("/proc/self/fd").map_or(0, |dir| dir.count());
        ProcessUse {
            cpu_seconds,
            resident_bytes: ProcessUse::resident_bytes(),
            open_fds: u64::try_from(open_fds).unwrap_or(0),
        }
    }
}

/// A size in a file of `/proc` that has lines such as `VmRSS:  1234 kB`.
pub fn proc_bytes(file: &str, key: &str) -> Option<u64> {
    let text = std::fs::read_to_string(file).ok()?;
    let size = text.lines().find_map(|line| line.strip_prefix(key))?;
    size.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1_024)
}

impl Source for ProcessSource {
    fn samples(&self, out: &mut Vec<Sample>) {
        let used = ProcessUse::now();
        let fds = nix::sys::resource::getrlimit(nix::sys::resource::Resource::RLIMIT_NOFILE);
        samples! { out;
            /// User and system CPU time.
            counter "process_cpu_seconds" = used.cpu_seconds;
            /// Resident memory.
            gauge "process_resident_memory_bytes" = used.resident_bytes;
            /// Open file descriptors.
            gauge "process_open_fds" = used.open_fds;
            /// Limit of open file descriptors.
            gauge "process_max_fds" = fds.map_or(0, |(soft, _)| soft);
            /// Start of the process, Unix time.
            gauge "process_start_time_seconds" = seconds(self.started_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::shard_stats::{ShardMetrics, ShardStats};
    use super::*;

    #[test]
    fn the_series_of_a_removed_trunk_are_deleted_and_the_others_keep_their_counts() {
        let calls = CallMetrics::default();
        let metrics = Metrics::new(&calls);
        let call_to = |trunk: &str| {
            let mut call = sbc_contract::fixtures::cdr(1);
            call.attempts[0].trunk = trunk.into();
            call.b = Some(sbc_contract::CdrLeg { trunk: trunk.into(), ..Default::default() });
            calls.ended(&call, None);
        };
        let lines_of = |trunk: &str| {
            let text = metrics.text();
            let lines = text.lines().filter(|line| line.contains(&format!("\"{trunk}\"")));
            std::collections::BTreeSet::from_iter(lines.map(str::to_owned))
        };
        call_to("kept");
        // A trunk of the same name may be added and removed again.
        for _ in 0..2 {
            call_to("removed");
            let kept = lines_of("kept");
            assert!(!kept.is_empty());
            assert_eq!(lines_of("removed").len(), kept.len());
            calls.retain_trunks(|name| name != "removed");
            assert_eq!(lines_of("removed").first(), None);
            assert_eq!(lines_of("kept"), kept);
        }
    }

    #[test]
    fn every_source_shows_in_the_text_once_described() {
        let stats = vec![Arc::new(ShardStats::default()), Arc::new(ShardStats::default())];
        stats[1].udp_in.add(7);
        let calls = CallMetrics::default();
        let fetched = Fetched::default();
        let metrics = Metrics::new(&calls);
        metrics.register(ShardMetrics(stats));
        metrics.register(fetched.clone());
        let labels = vec![("trunk", "pbx".to_owned())];
        let name = "sbc_trunk_calls";
        fetched.set(vec![Sample { name, help: "Calls", kind: Kind::Gauge, labels, value: 2.0 }]);
        let text = metrics.text();
        assert!(text.contains("sbc_udp_received_datagrams_total{shard=\"1\"} 7.0\n"), "{text}");
        assert!(text.contains("sbc_trunk_calls{trunk=\"pbx\"} 2.0\n"), "{text}");
        assert_eq!(text.matches("# TYPE sbc_udp_received_datagrams counter").count(), 1);
        assert!(text.ends_with("# EOF\n"));
    }
}
