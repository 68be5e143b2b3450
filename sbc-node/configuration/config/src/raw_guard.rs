//! The raw form of `[admission]`, `[guard]` and `[overload]`; `raw.rs` has the other sections.

use std::path::PathBuf;

use sbc_contract::guard::{Access, OverLimit, PikeMode, RateKey};
use serde::Deserialize;
use toml::Spanned;

use super::value::{Net, Span, SpanOrOff, Transport_};

/// `[admission]`
///
/// Call admission limits per node. Excess calls are rejected with 503, plus `Retry-After: 1` for a
/// rate limit. The limits of trunks, groups and `[[admission.limit]]` apply
/// [cluster-wide](cluster.md) instead.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Admission {
    /// Maximum concurrent calls. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
    /// Emergency numbers, which are exempt from all limits. They match before or after translation,
    /// in any notation. `urn:service:sos` and its sub-services are always exempt. Emergency calls
    /// still count towards the limits. Default: `[]`.
    pub(super) emergency: Vec<Box<str>>,
    /// Limits by caller and by called number.
    pub(super) limit: Vec<Spanned<CallerLimit>>,
}

/// `[[admission.limit]]`
///
/// Cluster-wide call limits per user, domain or prefix, or for all calls. A call counts against the
/// first user limit that matches its caller, and against every prefix limit that matches its
/// translated number.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct CallerLimit {
    /// Name of the limit in metrics.
    pub(super) name: Spanned<String>,
    /// `"user"`: counts each user separately; `"domain"`: each domain; `"prefix"`: all calls to
    /// `prefixes` together; `"all"`: all calls.
    pub(super) by: CallsBy,
    /// `USER@DOMAIN`, or `@DOMAIN` for a whole domain; for `by = "user"` and `"domain"`. Default: all.
    #[serde(default)]
    pub(super) users: Vec<Spanned<Box<str>>>,
    /// Called number prefixes. Needed for `by = "prefix"`.
    #[serde(default)]
    pub(super) prefixes: Vec<Spanned<Box<str>>>,
    /// Concurrent calls, including ringing calls. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second; bursts of one second's worth. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
    /// Response to excess calls: `"unavailable"` (503), `"forbidden"` (403) or `"silence"`. The 503
    /// includes Retry-After only for `by = "user"` and `"all"`, because a peer that receives
    /// Retry-After stops sending calls to any number. Default: `"unavailable"`.
    #[serde(default)]
    pub(super) over: OverLimit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum CallsBy {
    User,
    Domain,
    Prefix,
    All,
}

/// `[guard]`
///
/// The SIP firewall, which drops unwanted traffic early; see [security.md](security.md). Its flood
/// detection works like the pike module of Kamailio and OpenSIPS.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Guard {
    /// Traffic that flood detection counts: `"all"` packets, only parsed `"requests"`, or `"off"`.
    /// Default: `"all"`.
    pub(super) mode: PikeMode,
    /// Sampling window (`sampling_time_unit`). Default: `"2s"`.
    pub(super) window: Option<Spanned<Span>>,
    /// Packets per `window` at which a source is blocked (`reqs_density_per_unit`), 4 to 60000.
    /// Default: `500`.
    pub(super) density: Option<Spanned<u16>>,
    /// Idle time after which flood detection forgets a source (`remove_latency`). Default: `"2m"`.
    pub(super) remove_after: Option<Spanned<Span>>,
    /// IPv6 sources are counted and banned by this prefix. Default: `64`.
    pub(super) ipv6_prefix: Option<Spanned<u8>>,
    /// Maximum entries in the flood detection tree, about 100 bytes each. Default: `65536`.
    pub(super) max_nodes: Option<Spanned<usize>>,
    /// Ban duration for floods, scanners and password guessers; `"off"` drops without banning.
    /// Default: `"5m"`.
    pub(super) ban_for: Option<SpanOrOff>,
    /// Maximum number of bans. When it is reached, the ban that ends soonest is lifted. Default:
    /// `100000`.
    pub(super) max_bans: Option<Spanned<usize>>,
    /// Enforces bans in nftables if the process has `CAP_NET_ADMIN`, otherwise in userspace. Needs
    /// a restart. Default: `true`.
    pub(super) kernel: Option<bool>,
    /// Network devices on which nftables enforces bans. Needs a restart. Default: all.
    pub(super) devices: Vec<String>,
    /// Files with one network per line, which are banned at each start and reload until you lift
    /// the bans.
    pub(super) ban_lists: Vec<Spanned<PathBuf>>,
    /// Messages per second from one registered phone that flood detection ignores, up to 1000.
    /// Bursts may be five times as large. With 0, every message counts. Default: `20`.
    pub(super) user_allowance: Option<Spanned<u16>>,
    /// Networks exempt from flood detection, bans and rate limits, except limits with
    /// `by = "trunk"`. Default: `[]`.
    pub(super) trusted: Vec<Net>,
    /// Also trusts the trunks' `sources`, unless wider than /16 (IPv6: /32). Default: `true`.
    pub(super) exempt_trunks: Option<bool>,
    /// Known scanners are banned at their first request. Default: `true`.
    pub(super) scanners: Option<bool>,
    /// More fingerprints, one `FIELD REGEX` a line; the field is `user-agent`, `from`, `to` or
    /// `call-id`.
    pub(super) scanner_file: Option<Spanned<PathBuf>>,
    /// Bans a source after this many failed authentications within `dictionary-period`. Default:
    /// `20`.
    pub(super) failed_auth: Option<Spanned<u16>>,
    /// Bans a source that tries this many unknown users within `dictionary-period`; at most 64.
    /// Default: `8`.
    pub(super) unknown_users: Option<Spanned<u8>>,
    /// The period of `failed-auth` and `unknown-users`. Default: `"5m"`.
    pub(super) dictionary_period: Option<Spanned<Span>>,
    /// Maximum sources tracked for `failed-auth` and `unknown-users`; the oldest is evicted.
    /// Default: `16384`.
    pub(super) max_sources: Option<Spanned<usize>>,
    /// Maximum token buckets for all rate limits together. Default: `65536`.
    pub(super) max_buckets: Option<Spanned<usize>>,
    /// New TLS handshakes per second per node, with bursts of five times as many; 0 for no limit.
    /// Trusted networks and trunks are exempt. Default: `2000`.
    pub(super) tls_handshakes: Option<Spanned<u32>>,
    /// As `tls-handshakes`, for one source (IPv6: by `ipv6-prefix`). Default: `20`.
    pub(super) tls_handshakes_per_source: Option<Spanned<u32>>,
    /// Database of countries in MaxMind's format (GeoLite2-Country, GeoIP2-City, …). A reload reads
    /// it again.
    pub(super) country_file: Option<Spanned<PathBuf>>,
    /// Sources that the country file does not list, such as private networks: `"allow"` or
    /// `"deny"`. Default: `"allow"`.
    pub(super) unknown_country: UnknownCountry,
    /// Time zone for the hours of fraud profiles and routes: a name such as `Europe/Berlin`, with
    /// its summer time, or `+HH:MM`. Default: `"UTC"`.
    pub(super) time_zone: Option<Spanned<String>>,
    /// Access rules.
    pub(super) access: Vec<Spanned<AccessRule>>,
    /// Rate limits.
    pub(super) limit: Vec<Spanned<RateLimit>>,
    /// Toll-fraud profiles.
    pub(super) fraud: Vec<Spanned<FraudProfile>>,
}

/// The treatment of sources that the country file does not list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum UnknownCountry {
    #[default]
    Allow,
    Deny,
}

/// `[[guard.access]]`
///
/// Each rule applies to one interface, realm or trunk. The first matching rule decides. A request
/// that matches no rule is allowed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct AccessRule {
    /// The rule is for this interface.
    pub(super) interface: Option<Spanned<String>>,
    /// The rule is for all interfaces of this realm.
    pub(super) realm: Option<Spanned<String>>,
    /// The rule is for this trunk.
    pub(super) trunk: Option<Spanned<String>>,
    /// Networks. Default: all.
    #[serde(default)]
    pub(super) sources: Vec<Net>,
    /// `"udp"`, `"tcp"`, … Default: all.
    #[serde(default)]
    pub(super) transports: Vec<Transport_>,
    /// SIP methods, in upper case. Default: all.
    #[serde(default)]
    pub(super) methods: Vec<Spanned<Box<str>>>,
    /// `"allow"`, `"drop"` (no answer) or `"reject"` (403).
    pub(super) access: Access,
}

/// `[[guard.limit]]`
///
/// Rate limits for out-of-dialog requests. Retransmissions do not count.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RateLimit {
    /// `"all"`, `"interface"`, `"source"`, `"trunk"`, `"aor"` (From) or `"prefix"` (of the R-URI
    /// user).
    pub(super) by: RateKey,
    /// `"bucket"`: a token bucket; `"network"`: rejects in proportion to the socket queue delay;
    /// `"feedback"`: rejects enough to hold CPU usage at `cpu`. Default: `"bucket"`.
    #[serde(default)]
    pub(super) algorithm: Algorithm,
    /// Delay at which every request is rejected; only for `network`. Default: `"100ms"`.
    pub(super) delay: Option<Spanned<Span>>,
    /// Target CPU usage, as a fraction; only for `feedback`. Default: `0.8`.
    pub(super) cpu: Option<Spanned<f64>>,
    /// Number of leading characters, for `by = "prefix"`.
    pub(super) prefix_length: Option<Spanned<u8>>,
    /// SIP methods, in upper case. Default: all.
    #[serde(default)]
    pub(super) methods: Vec<Spanned<Box<str>>>,
    /// Average rate. Needed for the algorithm `bucket`.
    pub(super) per_second: Option<Spanned<f64>>,
    /// Burst size; only for `bucket`. Default: one second's worth.
    pub(super) burst: Option<Spanned<u32>>,
    /// `"unavailable"` (503 with Retry-After), `"forbidden"` (403) or `"silence"`. Default:
    /// `"unavailable"`.
    #[serde(default)]
    pub(super) over: OverLimit,
    /// Makes `per-second` and `burst` cluster-wide, divided equally among the healthy nodes. Only
    /// for `bucket`. Default: `false`.
    #[serde(default)]
    pub(super) cluster: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Algorithm {
    #[default]
    Bucket,
    Network,
    Feedback,
}

/// The treatment of a call above a critical threshold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FraudAction {
    #[default]
    Alarm,
    Block,
}

/// `[[guard.fraud]]`
///
/// Thresholds are `[warning, critical]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct FraudProfile {
    /// Name of the profile in logs and events.
    pub(super) name: Spanned<String>,
    /// Called numbers that the profile applies to. Default: all.
    #[serde(default)]
    pub(super) prefixes: Vec<Box<str>>,
    /// `[from, to]` in `guard.time-zone`; may span midnight: `[22, 6]`. Default: all day.
    pub(super) hours: Option<Spanned<[u8; 2]>>,
    /// New calls in a minute.
    pub(super) calls_per_minute: Option<Spanned<[u32; 2]>>,
    /// Calls at the same time.
    pub(super) concurrent: Option<Spanned<[u32; 2]>>,
    /// Minutes of all calls in 24 hours.
    pub(super) total_minutes: Option<Spanned<[u32; 2]>>,
    /// Calls in a row to the same or neighbouring numbers.
    pub(super) sequential: Option<Spanned<[u32; 2]>>,
    /// Action above a critical threshold: `"alarm"` only reports the call, `"block"` rejects it
    /// with 403. Default: `"alarm"`.
    #[serde(default)]
    pub(super) critical: FraudAction,
}

/// `[overload]`
///
/// Overload control watches queue delay, CPU usage and the cluster's commit delay. Between the low
/// and high thresholds, the SBC rejects a growing fraction of new calls. It rejects new SUBSCRIBE
/// and PUBLISH requests first, and all of them from a quarter of that range. It rejects REGISTER
/// and shared line seizures only in the upper half of the range. In-dialog requests and emergency
/// calls are never rejected.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Overload {
    /// Queue delay at which the SBC starts rejecting calls. Default: `"20ms"`.
    pub(super) delay_low: Option<Span>,
    /// Queue delay at which no new call is accepted. Default: `"200ms"`.
    pub(super) delay_high: Option<Spanned<Span>>,
    /// CPU usage, as a fraction, at which the SBC starts rejecting calls. Default: `0.85`.
    pub(super) cpu_low: Option<f64>,
    /// CPU usage at which no new call is accepted. Default: `0.98`.
    pub(super) cpu_high: Option<Spanned<f64>>,
    /// Retry-After at full load, varied by a quarter. Default: `"30s"`.
    pub(super) retry_after_max: Option<Span>,
}
