//! The raw form of `[admission]`, `[guard]` and `[overload]`; `raw.rs` has the other sections.

use std::path::PathBuf;

use sbc_core::guard::{Access, OverLimit, PikeMode, RateKey};
use serde::Deserialize;
use toml::Spanned;

use super::value::{Net, Span, SpanOrOff, Transport_};

/// `[admission]`
///
/// Limits of one node, exact over all its shards. A call past a limit gets 503; past a rate, with
/// `Retry-After: 1`. `max-calls` and `max-cps` of trunks, of groups and of `[[admission.limit]]`
/// hold for the whole cluster instead; [cluster-scope.md](cluster-scope.md) says how exactly.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Admission {
    /// Calls of the node. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
    /// Numbers that pass every limit, before or after translation, in every spelling (`tel:`,
    /// separators, `phone-context`). `urn:service:sos` with its sub-services always does. Such
    /// calls still count. Default: `[]`.
    pub(super) emergency: Vec<Box<str>>,
    /// Limits by caller and by called number.
    pub(super) limit: Vec<Spanned<CallerLimit>>,
}

/// `[[admission.limit]]`
///
/// Limits the calls of each registered user, the calls to a set of prefixes, or all calls. A call
/// counts until it ends: in the first limit by user that applies to its caller, and in every limit
/// by prefix that its number (after translation) begins with. In a cluster, these limits hold for
/// the whole cluster.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct CallerLimit {
    /// Name of the limit in metrics.
    pub(super) name: Spanned<String>,
    /// `"user"`: the calls of each user separately; `"domain"`: those of all users of a domain together;
    /// `"prefix"`: all calls to the prefixes together; `"all"`: all calls.
    pub(super) by: CallsBy,
    /// `USER@DOMAIN`, or `@DOMAIN` for a whole domain; for `by = "user"` and `"domain"`. Default: all.
    #[serde(default)]
    pub(super) users: Vec<Spanned<Box<str>>>,
    /// Beginnings of called numbers. Needed for `by = "prefix"`.
    #[serde(default)]
    pub(super) prefixes: Vec<Spanned<Box<str>>>,
    /// Calls at the same time, ringing ones included. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second; bursts of one second's worth. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
    /// `"unavailable"` (503), `"forbidden"` (403) or `"silence"`. The 503 has a Retry-After only
    /// for `by = "user"` and `"all"`: a peer that gets one stops sending calls to any number.
    /// Default: `"unavailable"`.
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
/// Unwanted traffic is dropped before it costs anything; [security.md](security.md) says how and
/// why.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Guard {
    /// The traffic that pike counts: `"all"` that is received, junk included, before parsing; only
    /// `"requests"`, after parsing; or nothing (`"off"`). Default: `"all"`.
    pub(super) mode: PikeMode,
    /// Sampling window (`sampling_time_unit`). Default: `"2s"`.
    pub(super) window: Option<Spanned<Span>>,
    /// Datagrams per window that block their source (`reqs_density_per_unit`), 4 to 60000. Default:
    /// `500`.
    pub(super) density: Option<Spanned<u16>>,
    /// Idle nodes of pike are removed after this time (`remove_latency`). Default: `"2m"`.
    pub(super) remove_after: Option<Spanned<Span>>,
    /// IPv6 sources are counted and banned by this prefix. Default: `64`.
    pub(super) ipv6_prefix: Option<Spanned<u8>>,
    /// Nodes of pike, about 100 bytes each. Default: `65536`.
    pub(super) max_nodes: Option<Spanned<usize>>,
    /// The time for which floods, scanners and guessers are banned; `"off"` drops without banning.
    /// Default: `"5m"`.
    pub(super) ban_for: Option<SpanOrOff>,
    /// Maximum number of bans. When it is reached, the ban that ends soonest is lifted. Default:
    /// `100000`.
    pub(super) max_bans: Option<Spanned<usize>>,
    /// Bans go to an nftables set that drops at ingress, if the process may use it (CAP_NET_ADMIN);
    /// otherwise they act in userspace. Needs a restart. Default: `true`.
    pub(super) kernel: Option<bool>,
    /// Network devices at which the kernel drops. Needs a restart. Default: all.
    pub(super) devices: Vec<String>,
    /// Files of networks, one a line. They are banned at the start and at each reload, until the
    /// bans are lifted.
    pub(super) ban_lists: Vec<Spanned<PathBuf>>,
    /// Messages per second of one registered user's flow that pike does not count (five seconds'
    /// worth at once). 0 counts all; at most 1000. Default: `20`.
    pub(super) user_allowance: Option<Spanned<u16>>,
    /// Networks that are never counted, limited or banned, except by limits with `by = "trunk"`,
    /// which name them. Default: `[]`.
    pub(super) trusted: Vec<Net>,
    /// Sources of trunks are trusted too, unless wider than /16 (IPv6: /32). Default: `true`.
    pub(super) exempt_trunks: Option<bool>,
    /// Known scanners are banned at their first request. Default: `true`.
    pub(super) scanners: Option<bool>,
    /// More fingerprints, one `FIELD REGEX` a line; the field is `user-agent`, `from`, `to` or
    /// `call-id`.
    pub(super) scanner_file: Option<Spanned<PathBuf>>,
    /// A source with this many failed authentications per period is banned. Default: `20`.
    pub(super) failed_auth: Option<Spanned<u16>>,
    /// A source that tries this many different unknown users per period is banned; at most 64.
    /// Default: `8`.
    pub(super) unknown_users: Option<Spanned<u8>>,
    /// The period of `failed-auth` and `unknown-users`. Default: `"5m"`.
    pub(super) dictionary_period: Option<Spanned<Span>>,
    /// Sources that are watched for `failed-auth` and `unknown-users`; the oldest is dropped.
    /// Default: `16384`.
    pub(super) max_sources: Option<Spanned<usize>>,
    /// Buckets of all rate limits together; idle ones are replaced. Default: `65536`.
    pub(super) max_buckets: Option<Spanned<usize>>,
    /// TLS handshakes that may begin per second on the node, five seconds' worth at once; 0 is no
    /// limit. Trusted networks and trunks are not counted. Default: `2000`.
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
/// Each rule is for one interface, one realm (all of its interfaces) or one trunk. Rules are tried
/// in the order of the file, and the first one that matches decides. If none matches, the request
/// passes. A rule without sources, transports and methods matches everything.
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
    /// Upper case. Default: all.
    #[serde(default)]
    pub(super) methods: Vec<Spanned<Box<str>>>,
    /// `"allow"`, `"drop"` (no answer) or `"reject"` (403).
    pub(super) access: Access,
}

/// `[[guard.limit]]`
///
/// For requests outside dialogs. The node counts each request once; retransmissions do not count
/// again.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RateLimit {
    /// `"all"`, `"interface"`, `"source"`, `"trunk"`, `"aor"` (From) or `"prefix"` (of the R-URI
    /// user).
    pub(super) by: RateKey,
    /// `"bucket"`: a token bucket; `"network"`: refuses in proportion to how long messages wait in
    /// the sockets; `"feedback"`: refuses as much as needed to hold the CPU at `cpu`. Default:
    /// `"bucket"`.
    #[serde(default)]
    pub(super) algorithm: Algorithm,
    /// Delay at which every request is refused; only for `network`. Default: `"100ms"`.
    pub(super) delay: Option<Spanned<Span>>,
    /// Share of the cores to hold; only for `feedback`. Default: `0.8`.
    pub(super) cpu: Option<Spanned<f64>>,
    /// Symbols, for `by = "prefix"`.
    pub(super) prefix_length: Option<Spanned<u8>>,
    /// Upper case. Default: all.
    #[serde(default)]
    pub(super) methods: Vec<Spanned<Box<str>>>,
    /// Average rate. Needed for the algorithm `bucket`.
    pub(super) per_second: Option<Spanned<f64>>,
    /// Requests at once; only for `bucket`. Default: one second's worth.
    pub(super) burst: Option<Spanned<u32>>,
    /// `"unavailable"` (503 with Retry-After), `"forbidden"` (403) or `"silence"`. Default:
    /// `"unavailable"`.
    #[serde(default)]
    pub(super) over: OverLimit,
    /// `per-second` and `burst` apply to the whole cluster: each living node admits an equal part.
    /// Only for `bucket`. Default: `false`.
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
    /// `[from, to]` in `guard.time-zone`, over midnight too: `[22, 6]`. Default: all day.
    pub(super) hours: Option<Spanned<[u8; 2]>>,
    /// New calls in a minute.
    pub(super) calls_per_minute: Option<Spanned<[u32; 2]>>,
    /// Calls at the same time.
    pub(super) concurrent: Option<Spanned<[u32; 2]>>,
    /// Minutes of all calls in 24 hours.
    pub(super) total_minutes: Option<Spanned<[u32; 2]>>,
    /// Calls in a row to the same or neighbouring numbers.
    pub(super) sequential: Option<Spanned<[u32; 2]>>,
    /// The treatment of a call past a critical threshold: `"alarm"` only reports it, `"block"`
    /// refuses it with 403. Default: `"alarm"`.
    #[serde(default)]
    pub(super) critical: FraudAction,
}

/// `[overload]`
///
/// Load is the worst of queue delay, CPU, and a cluster's delay of commits. Above the low values,
/// new calls are refused in proportion to the load, and REGISTERs only in the upper half.
/// New SUBSCRIBEs and PUBLISHes are refused first, and all from a quarter of the range; the
/// seizure of a shared line counts as a REGISTER. Requests
/// inside dialogs and emergency calls are never refused.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Overload {
    /// Queue delay from which new calls are refused. Default: `"20ms"`.
    pub(super) delay_low: Option<Span>,
    /// Queue delay at which no new call is accepted. Default: `"200ms"`.
    pub(super) delay_high: Option<Spanned<Span>>,
    /// Share of the cores from which new calls are refused. Default: `0.85`.
    pub(super) cpu_low: Option<f64>,
    /// Share of the cores at which no new call is accepted. Default: `0.98`.
    pub(super) cpu_high: Option<Spanned<f64>>,
    /// Retry-After at full load, spread by a quarter. Default: `"30s"`.
    pub(super) retry_after_max: Option<Span>,
}
