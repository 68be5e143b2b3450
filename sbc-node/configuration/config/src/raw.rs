//! The file as it is written: one strict serde form, nothing converted.
//!
//! `make docs` writes the tables of `docs/reference/configuration.md` from the doc comments here
//! and in the other files with raw forms. The comment of a section begins with its name, that of a
//! key ends with its default, if it has one. Where a list is expected, the file may have a single
//! value: `schema/form.rs` turns it into a list.

use std::path::PathBuf;

use media_anchor::config::BypassMode;
use media_anchor::kernel::KernelMode;
use sbc_contract::net::Mode;
use sbc_contract::routing::UnknownSource;
use sbc_edge::cluster::config::{FailoverMode, OnQuorumLoss};
use serde::Deserialize;
use toml::Spanned;

pub(super) use super::raw_guard::{
    Admission, Algorithm, CallsBy, FraudAction, FraudProfile, Guard, Overload, RateLimit,
    UnknownCountry,
};
pub(super) use super::raw_trunk::{
    Class, Credential, Failover, Group, Headers, MediaFamily, Platform, Rates, Register,
    RegisterMatch, Route, SessionTimer, Translate, Trunk,
};
use super::secret::{SecretText, UrlText};
use super::value::{Advertise, Listen, Net, PeerText, Ports, Span, SpanOrOff};

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct File {
    pub(super) node: Node,
    pub(super) interface: Vec<Spanned<Interface>>,
    pub(super) acme: Option<Spanned<super::acme::Acme>>,
    pub(super) certificate: Vec<Spanned<super::acme::OrderedCertificate>>,
    pub(super) media: Media,
    pub(super) recording: super::recording::Recording,
    pub(super) sip: Sip,
    pub(super) calls: Calls,
    pub(super) transport: Transport,
    pub(super) stun: Option<Spanned<super::stun::Stun>>,
    pub(super) dns: Dns,
    pub(super) trunk: Vec<Spanned<Trunk>>,
    pub(super) class: Vec<Spanned<Class>>,
    pub(super) registrar: Option<Spanned<super::registrar::Registrar>>,
    pub(super) user: Vec<Spanned<super::users::UserText>>,
    pub(super) presence: Option<Spanned<super::presence::Presence>>,
    pub(super) ring_group: Vec<Spanned<super::queues::raw::RingGroupText>>,
    pub(super) pickup_group: Vec<Spanned<super::queues::raw::PickupGroupText>>,
    pub(super) queue: Vec<Spanned<super::queues::raw::QueueText>>,
    pub(super) park: Vec<Spanned<super::queues::raw::ParkText>>,
    pub(super) sound: Vec<Spanned<super::audio::SoundText>>,
    pub(super) group: Vec<Spanned<Group>>,
    pub(super) route: Vec<Spanned<Route>>,
    pub(super) rule: Vec<Spanned<super::rule::Rule>>,
    pub(super) script: Option<Spanned<super::services::Script>>,
    pub(super) lookup: Vec<Spanned<super::services::Lookup>>,
    pub(super) application: Vec<Spanned<super::services::Application>>,
    pub(super) stir: Option<Spanned<super::stir::Stir>>,
    pub(super) screen: Vec<Spanned<super::screen::Screen>>,
    pub(super) prepaid: Option<Spanned<super::interconnect::Prepaid>>,
    pub(super) msrp: Option<Spanned<super::interconnect::Msrp>>,
    pub(super) admission: Admission,
    pub(super) guard: Guard,
    pub(super) overload: Overload,
    pub(super) cdr: Cdr,
    pub(super) log: Log,
    pub(super) metrics: Metrics,
    pub(super) speech: Option<Spanned<super::speech::Speech>>,
    pub(super) snmp: Option<Spanned<super::snmp::Snmp>>,
    pub(super) notify: Vec<Spanned<super::notify::Notify>>,
    pub(super) trace: Option<Spanned<Trace>>,
    pub(super) hep: Option<Spanned<Hep>>,
    pub(super) admin: Admin,
    pub(super) control: Option<Spanned<super::control::Control>>,
    pub(super) console: Option<Spanned<super::console::Console>>,
    pub(super) chat: Option<Spanned<super::chat::Chat>>,
    pub(super) supervision: Option<Spanned<super::supervision::Supervision>>,
    pub(super) cpl: Option<Spanned<super::cpl::Cpl>>,
    pub(super) xcap: Option<Spanned<super::xcap::Xcap>>,
    pub(super) history: Option<Spanned<super::history::History>>,
    pub(super) cluster: Option<Spanned<Cluster>>,
    pub(super) fleet: Option<Spanned<super::fleet::FleetText>>,
}

/// `[node]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Node {
    /// Name in logs, CDRs and the cluster. Default: the host name.
    pub(super) name: Option<String>,
    /// In a [fleet](fleet.md): the site cluster (`[[fleet.cell]]`) that the node belongs to.
    /// Default: none.
    pub(super) cell: Option<Spanned<String>>,
    /// Signalling threads (shards), 1 to 64. Default: one per core.
    pub(super) shards: Option<Spanned<usize>>,
    /// Time that calls may continue at shutdown before the SBC sends BYE. Default: 30 s, but 0 at
    /// SIGINT or `systemctl restart` if no other node takes over.
    pub(super) drain_time: Option<Span>,
    /// Value of the `User-Agent` and `Server` headers; `""` omits them. Default: `"sbc"`.
    pub(super) user_agent: Option<Spanned<String>>,
    /// `"cluster"`: the cluster stores the shared configuration as versions, and this file supplies
    /// only the [node's own settings](#keys-that-stay-with-the-machine). Needs `[cluster]`.
    /// Default: `"file"`.
    pub(super) configuration: Option<Spanned<Origin>>,
    /// With `configuration = "cluster"`: a reload or start applies
    /// [edits to this file's shared sections](versions.md#editing-the-nodes-file) as a new version.
    /// Default: `false`.
    pub(super) apply_edits: bool,
    /// Without `[cluster]`: file with [the proxy's secret key](proxy.md#restarts-and-clusters), 64
    /// hexadecimal digits. Created if missing. Default: `/var/lib/sbc/proxy.key`, or beside
    /// `admin.socket` if that is not in `/run`.
    pub(super) proxy_key_file: Option<Spanned<PathBuf>>,
}

/// The source of the shared sections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Origin {
    /// The node's own file.
    #[default]
    File,
    /// The version that is in force in the cluster.
    Cluster,
}

/// `[[interface]]`
///
/// The SBC's addresses on one network. Outgoing messages reveal only the advertised address of the
/// interface that sends them.
///
/// A reload applies `tls`, `websocket` and `proxy-protocol` to new connections.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Interface {
    /// Name of the interface in trunks, rules, logs and metrics.
    pub(super) name: Spanned<String>,
    /// A label by which routes and access rules match several interfaces. Default: the name.
    pub(super) realm: Option<String>,
    /// `"proxy"` makes the SBC a [SIP proxy](proxy.md) on this interface, without topology hiding.
    /// Changes need a restart. Default: `"b2bua"`.
    #[serde(default)]
    pub(super) mode: Mode,
    /// `udp://`, `tcp://`, `tls://`, `ws://`, `wss://` or `sctp://` with `ADDR[:PORT]`; IPv6 in
    /// brackets. `tcp` and `ws` may share a port, and so may `tls` and `wss`. Browsers refuse 5060
    /// and 5061.
    pub(super) listen: Vec<Spanned<Listen>>,
    /// Additional local addresses for [SCTP multihoming](mobile.md#sip-over-sctp). Changes apply at
    /// the next start. Default: none.
    #[serde(default)]
    pub(super) sctp_addresses: Vec<std::net::IpAddr>,
    /// The address or name that the peers see, optionally with port. One IPv4 and one IPv6 address,
    /// or one name. Needed when listening on `0.0.0.0` or `[::]`. Default: the listen address.
    #[serde(default)]
    pub(super) advertise: Vec<Spanned<Advertise>>,
    /// Additional `HOST[:PORT]` values that the proxy recognises as its own in a URI. Default:
    /// none.
    #[serde(default)]
    pub(super) aliases: Vec<Spanned<Advertise>>,
    /// In proxy mode, writes [CDRs](proxy.md#call-records) for calls that arrive on this
    /// interface. Default: `false`.
    #[serde(default)]
    pub(super) proxy_cdrs: bool,
    /// Media ports and addresses. Without them, calls on this interface are rejected with 488,
    /// unless `calls.anchor-media` is `false`.
    pub(super) media: Option<Spanned<InterfaceMedia>>,
    /// Transport for requests above 1,300 bytes to a UDP peer. `"tcp"` uses TCP if the interface
    /// listens on TCP, and falls back to UDP if the peer accepts no connection; `"udp"` sends IP
    /// fragments. Default: `"tcp"`.
    #[serde(default)]
    pub(super) large_requests: LargeRequests,
    /// Certificates and peer verification. Needed by `tls` and `wss` listeners.
    pub(super) tls: Option<Spanned<super::secure::Tls>>,
    /// Rules for browsers.
    pub(super) websocket: Option<Spanned<super::secure::WebSocket>>,
    /// Networks of load balancers. Their connections must begin with a PROXY protocol v2 header,
    /// which supplies the real source address.
    #[serde(default)]
    pub(super) proxy_protocol: Vec<Net>,
    /// Only sources in these countries are accepted (two letters of ISO 3166-1): `["DE", "AT"]`.
    /// Trusted networks and trunks are always accepted. Needs `guard.country-file`. Default: all.
    #[serde(default)]
    pub(super) allow_countries: Vec<Spanned<String>>,
    /// Sources in these countries are dropped.
    #[serde(default)]
    pub(super) deny_countries: Vec<Spanned<String>>,
}

/// The transport of requests above the UDP size limit (RFC 3261 §18.1.1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum LargeRequests {
    /// By TCP where the interface has a TCP listener, and by UDP where the peer refuses TCP.
    #[default]
    Tcp,
    /// In IP fragments.
    Udp,
}

/// `[interface.media]`
#[derive(Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    rename_all = "kebab-case",
    expecting = "a table such as { ports = \"20000-29999\" }"
)]
pub(super) struct InterfaceMedia {
    /// `"FIRST-LAST"`. RTP takes even ports, RTCP the odd ones after them.
    pub(super) ports: Spanned<Ports>,
    /// One address of each family at most. Default: the listen addresses.
    #[serde(default)]
    pub(super) address: Vec<Spanned<std::net::IpAddr>>,
    /// Address in SDP, at most one per IP family. Default: the interface's advertised address.
    #[serde(default)]
    pub(super) advertise: Vec<Spanned<std::net::IpAddr>>,
    /// `"full"`: the SBC sends connectivity checks itself. For an SBC behind a NAT that does not
    /// forward the media ports ([srtp.md](srtp.md#ice)). Default: `"lite"`.
    #[serde(default)]
    pub(super) ice: Ice,
}

/// The SBC's ICE mode (RFC 8445).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Ice {
    /// It only answers connectivity checks.
    #[default]
    Lite,
    /// It sends them, too.
    Full,
}

/// `[media]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Media {
    /// Threads that relay RTP in user space, and transcode between G.711 and G.722. Default: one per core.
    pub(super) relay_threads: Option<Spanned<usize>>,
    /// Maximum calls with media; the excess is rejected with 503. Default: `50000`.
    pub(super) max_sessions: Option<Spanned<usize>>,
    /// Threads that transcode G.729, Opus and AMR. Default: one per core.
    pub(super) codec_threads: Option<Spanned<usize>>,
    /// Maximum transcoded calls. At this limit, or while the codec threads or the relay threads are
    /// over 80 % busy, the SBC adds no codecs to offers. Default: `10000`.
    pub(super) transcode_max: Option<Spanned<usize>>,
    /// Time before a released port is reused; only 1 s if ports run out. Default: `"10s"`.
    pub(super) quarantine: Option<Span>,
    /// Batches packets on a busy relay thread for up to about this time, trading latency for CPU.
    /// `"0ms"` to `"10ms"`. Default: `"2ms"`.
    pub(super) coalesce: Option<Spanned<Span>>,
    /// Relays media in the kernel. `"auto"`: with the fastest working backend; `"ebpf"`,
    /// `"nftables"`: only with that backend; `"off"`: never; `"required"`: like `"auto"`, but the
    /// node does not start without one. Default: `"auto"`.
    pub(super) kernel: KernelMode,
    /// Network devices for the kernel relay, in addition to the devices of media addresses and
    /// virtual IPs. Default: `[]`.
    pub(super) kernel_devices: Vec<Spanned<String>>,
    /// Maximum kernel flows, including standby flows for other nodes' calls; 1,000 to 4,000,000. An
    /// audio call uses two. Default: `262144`.
    pub(super) kernel_flows_max: Option<Spanned<u32>>,
    /// `"auto"`: avoids a socket per media port where the kernel allows; `"each"`: opens one per
    /// port ([media.md](media.md#sockets)). Default: `"auto"`.
    pub(super) sockets: MediaSockets,
    /// Lets the userspace relay
    /// [bypass the network stack](kernel-relay.md#bypass-of-the-network-stack). `"auto"`: unless a
    /// firewall rule must see every packet; `"always"`: even then, so rules see only one packet per
    /// second; `"off"`: never. Default: `"auto"`.
    pub(super) bypass: BypassMode,
    /// Accepts loopback and the SBC's own addresses in SDP. For tests. Default: `false`.
    pub(super) allow_local: bool,
    /// Networks that SDP may not send media to. Default: `[]`.
    pub(super) deny: Vec<Net>,
    /// DSCP of audio (EF). Default: `46`.
    pub(super) dscp_audio: Option<Spanned<u8>>,
    /// DSCP of video (AF41). Default: `34`.
    pub(super) dscp_video: Option<Spanned<u8>>,
    /// DSCP of other media. Default: unmarked.
    pub(super) dscp_other: Option<Spanned<u8>>,
    /// Consecutive packets with the same source and SSRC needed for latching. Default: `3`.
    pub(super) learning_packets: Option<Spanned<u8>>,
    /// Time that the SBC waits for media from the SDP address before it latches to another source.
    /// A previous source must have been silent for this long. Default: `"200ms"`.
    pub(super) learning_grace: Option<Span>,
    /// Period after an offer/answer exchange in which the SBC can still switch from the latched source
    /// to a new one. Default: `"3s"`.
    pub(super) learning_window: Option<Span>,
}

/// The assignment of sockets to media ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum MediaSockets {
    /// One socket for all ports of a relay thread, where the kernel permits it.
    #[default]
    Auto,
    /// One socket for each port.
    Each,
}

/// `[sip]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Sip {
    /// Requests that match no trunk are rejected with 403 (`"reject"`) or dropped (`"silent"`).
    /// Default: `"reject"`.
    pub(super) unknown_source: UnknownSource,
    /// RFC 3261 T1. The other timers follow from T1, T2 and T4. Default: `"500ms"`.
    pub(super) t1: Option<Spanned<Span>>,
    /// T2. Default: `"4s"`.
    pub(super) t2: Option<Spanned<Span>>,
    /// T4. Default: `"5s"`.
    pub(super) t4: Option<Spanned<Span>>,
    /// Longest wait for any response to an INVITE. Default: 64·T1.
    pub(super) timer_b: Option<Spanned<Span>>,
    /// Longest wait for the final response to other requests. Default: 64·T1.
    pub(super) timer_f: Option<Spanned<Span>>,
    /// Maximum client transactions, and maximum server transactions, per shard. The excess is
    /// rejected with 503. Default: `200000`.
    pub(super) max_transactions: Option<Spanned<usize>>,
    /// Maximum size of start line and headers; larger requests are rejected with 513. Default:
    /// `32768`.
    pub(super) max_head_bytes: Option<Spanned<usize>>,
    /// Maximum header lines. Default: `256`.
    pub(super) max_headers: Option<Spanned<usize>>,
    /// Maximum body size; larger requests are rejected with 513. Default: `65536`.
    pub(super) max_body_bytes: Option<Spanned<usize>>,
}

/// `[calls]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Calls {
    /// Maximum call duration; the SBC then sends BYE to both sides. Default: `"off"`.
    pub(super) max_duration: Option<SpanOrOff>,
    /// Maximum ringing time (timer C). Trunks can override it. Default: `"3m"`.
    pub(super) ring_timeout: Option<Span>,
    /// Ends a call after this time without RTP or RTCP from any SIP peer, except on hold; `"off"`
    /// for never. At least 7 s with the kernel relay. Default: `"5m"`.
    pub(super) media_timeout: Option<SpanOrOff>,
    /// `false` passes SDP unchanged, so media bypasses the SBC. Default: `true`.
    pub(super) anchor_media: Option<bool>,
    /// Maximum next hops tried per call, 1 to 16. Default: `8`.
    pub(super) max_attempts: Option<Spanned<usize>>,
    /// Retry-After in the SBC's own 503 responses. Default: `"10s"`.
    pub(super) retry_after: Option<Span>,
}

/// `[transport]`
///
/// Socket limits, per shard (signalling thread).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Transport {
    /// Receive and send buffer of a UDP socket. Default: `8388608`.
    pub(super) udp_buffer_bytes: Option<Spanned<usize>>,
    /// Datagrams that may wait while a socket is full. Default: `8192`.
    pub(super) udp_queue: Option<Spanned<usize>>,
    /// DSCP of signalling (CS3). Default: `24`.
    pub(super) dscp: Option<Spanned<u8>>,
    /// Longest time to set up a TCP connection. Default: `"4s"`.
    pub(super) connect_timeout: Option<Span>,
    /// A connection without traffic for this long is closed, unless a phone is registered on it.
    /// Default: `"10m"`.
    pub(super) idle_timeout: Option<Span>,
    /// Timeout for receiving the rest of a partial message. Default: `"5s"`.
    pub(super) half_message_timeout: Option<Span>,
    /// Longest time for the PROXY header and for TLS and WebSocket handshakes. Default: `"5s"`.
    pub(super) handshake_timeout: Option<Spanned<Span>>,
    /// Closes a connection of this age once nothing is pending on it. Default: `"off"`.
    pub(super) lifetime: Option<SpanOrOff>,
    /// Idle time before a WebSocket ping, or `"off"`. Without a reply in half this time, the
    /// connection is closed. Default: `"30s"`.
    pub(super) websocket_ping: Option<SpanOrOff>,
    /// Idle time before TCP keepalives, or `"off"`. Default: `"60s"`.
    pub(super) tcp_keepalive: Option<SpanOrOff>,
    /// STUN binding requests answered per second on SIP UDP ports, per shard; 0 disables them.
    /// Default: `1000`.
    pub(super) stun_per_second: Option<u32>,
    /// Maximum connections, inbound and outbound together. Default: `20000`.
    pub(super) max_connections: Option<Spanned<usize>>,
    /// Maximum inbound connections from one address, across all shards. Default: `100`.
    pub(super) max_connections_per_source: Option<Spanned<usize>>,
    /// Timeout for the first complete message on an inbound connection, or `"off"`. Keepalives do
    /// not count. Default: `"30s"`.
    pub(super) first_message_timeout: Option<SpanOrOff>,
    /// Unfinished TLS handshakes with one address, over all shards. Default: `32`.
    pub(super) max_handshakes_per_source: Option<Spanned<usize>>,
    /// Node-wide buffer limit for incomplete messages and handshakes. Above it, the connection with
    /// the oldest incomplete message is closed. Default: `67108864`.
    pub(super) unfinished_bytes: Option<Spanned<usize>>,
    /// Maximum bytes queued for sending on one connection. Default: `1048576`.
    pub(super) write_queue_bytes: Option<Spanned<usize>>,
}

/// `[dns]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Dns {
    /// Name servers as `"ADDR:PORT"`, tried in order until one answers. The search list and `ndots`
    /// of `/etc/resolv.conf` always apply, and that file is reread when it changes. If neither
    /// lists a server, the node queries `127.0.0.1:53`. Default: `/etc/resolv.conf`.
    pub(super) servers: Vec<std::net::SocketAddr>,
    /// Timeout for one query. Default: `"2s"`.
    pub(super) timeout: Option<Span>,
    /// Queries to one server, 1 to 10. Default: `2`.
    pub(super) attempts: Option<Spanned<usize>>,
}

/// `[cdr]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Cdr {
    /// File for [CDRs](call-records.md): one JSON line per call, which includes all its attempts.
    /// Writes are batched for up to 10 ms, and a crash can lose that batch. Without `[cluster]`,
    /// answered calls are tracked in `FILE.answered`, so that their CDRs are written after a crash,
    /// with cause `crash`. Default: no file; `[history]` still keeps recent CDRs.
    pub(super) file: Option<PathBuf>,
    /// Rotates the file at this size, 4096 to 1 TiB. Default: `104857600`.
    pub(super) rotate_bytes: Option<Spanned<u64>>,
    /// Rotates the file at this age. Default: off.
    pub(super) rotate_every: Option<Span>,
    /// Rotated files that are kept. Default: `30`.
    pub(super) keep: Option<Spanned<usize>>,
    /// Billing systems that receive the CDRs.
    pub(super) sink: Vec<Spanned<super::sinks::Sink>>,
}

/// `[log]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Log {
    /// `error`, `warn`, `info`, `debug`, `trace` or `off`, also per module:
    /// `"info,sbc_b2bua=debug"`. Syslog level names also work. Default: `"info"`.
    pub(super) level: Option<Spanned<String>>,
    /// `"pretty"` or `"json"`. Default: `"pretty"`.
    pub(super) format: LogFormat,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LogFormat {
    #[default]
    Pretty,
    Json,
}

/// `[metrics]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Metrics {
    /// `"ADDR:PORT"` that Prometheus scrapes at `/metrics`.
    pub(super) listen: Option<Spanned<std::net::SocketAddr>>,
}

/// `[trace]`
///
/// Exports OpenTelemetry traces for a sample of calls, over OTLP/gRPC.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Trace {
    /// `"http://HOST:PORT"` or `"https://HOST:PORT"` of a collector.
    pub(super) endpoint: Spanned<UrlText>,
    /// CA bundle (PEM) that verifies an `https` collector. Default: the system's.
    pub(super) ca: Option<Spanned<PathBuf>>,
    /// Fraction of calls to trace, 0 to 1. Default: `0.01`.
    pub(super) sample: Option<Spanned<f64>>,
}

/// `[hep]`
///
/// Mirrors SIP messages to Homer, with HEP version 3.
///
/// Messages that exceed the packet limit of 65,000 bytes are skipped and counted. heplify-server
/// before 1.53 accepts only 8 kB, and closes a TCP connection on a larger packet.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Hep {
    /// `"HOST[:PORT]"`; the default port is 9060 for UDP and 9061 for TCP. A name is resolved every
    /// minute.
    pub(super) collector: Spanned<PeerText>,
    /// `"udp"` or `"tcp"`. While TCP is disconnected, 4,096 packets are queued; drops count in
    /// `sbc_hep_errors_total`. Default: `"udp"`.
    #[serde(default)]
    pub(super) transport: sbc_edge::telemetry::hep::HepTransport,
    /// Fraction of calls to mirror, 0 to 1. Default: `1.0`.
    pub(super) sample: Option<Spanned<f64>>,
    /// Capture agent id. Default: `1`.
    #[serde(default = "one")]
    pub(super) capture_id: u32,
    /// A file with the collector's authentication key.
    pub(super) key_file: Option<PathBuf>,
}

/// `[admin]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Admin {
    /// Unix socket of `sbcctl`. Default: `"/run/sbc/admin.sock"`.
    pub(super) socket: Option<PathBuf>,
    /// `"ADDR:PORT"` for gRPC over mutual TLS; needs `tls`.
    pub(super) listen: Option<Spanned<std::net::SocketAddr>>,
    /// Certificates for `listen`.
    pub(super) tls: Option<Tls>,
}

/// `[admin.tls]`
///
/// PEM files.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Tls {
    /// CA that signs the clients' certificates.
    pub(super) ca: Spanned<PathBuf>,
    /// The node's certificate, with its chain.
    pub(super) certificate: Spanned<PathBuf>,
    /// Its private key.
    pub(super) key: Spanned<PathBuf>,
}

/// `[cluster]`
///
/// Replicates state between nodes, over mutual TLS with the cluster's own certificates. Without
/// this section the node runs standalone. See [cluster.md](cluster.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Cluster {
    /// Directory for the Raft log, snapshots and the node's certificate.
    pub(super) data: PathBuf,
    /// `"ADDR:PORT"` for traffic between nodes. Without it, no other node can join.
    pub(super) listen: Option<Spanned<std::net::SocketAddr>>,
    /// `HOST[:PORT]` at which the other nodes reach this one; needed when listening on all
    /// addresses. Default: `listen`.
    pub(super) advertise: Option<Spanned<PeerText>>,
    /// Makes this node a [witness](membership.md#two-nodes-and-a-witness), which votes and stores
    /// the Raft log, but carries no calls. Cannot change after joining. Default: `false`.
    pub(super) witness: Option<Spanned<bool>>,
    /// Tells a new node how to find its cluster.
    pub(super) join: Option<Spanned<Join>>,
    /// An etcd in which this node publishes its address (under `prefix` plus the node's name, with
    /// a 10 s lease) and finds the other members' addresses. Default: `join.etcd`.
    pub(super) register: Option<Etcd>,
    /// Time between two heartbeats of the leader. Default: `"100ms"`, or a twelfth of `handover` if
    /// that is less.
    pub(super) heartbeat: Option<Spanned<Span>>,
    /// Election timeout: time without a heartbeat before a node starts an election. At least two
    /// heartbeats. Default: `"400ms"`, or a third of `handover` if that is less.
    pub(super) election: Option<Spanned<Span>>,
    /// A node releases its virtual IPs if the leader does not renew its lease for this long. At
    /// least three heartbeats. Default: `"1050ms"`, or 30 ms less than `handover` if that is less.
    pub(super) lease: Option<Spanned<Span>>,
    /// Time after which a silent node is declared down, and other nodes take over its calls and
    /// addresses. Must exceed `lease`. On a LAN, set just this to `"300ms"` for a
    /// [faster takeover](failover.md#a-faster-takeover). Default: `lease` plus 230 ms.
    pub(super) handover: Option<Spanned<Span>>,
    /// Maximum time that a 2xx is delayed until its dialog is replicated to a majority.
    /// At least 8 s for a ringing call at virtual IPs that is already replicated. Default: `"500ms"`.
    pub(super) commit_wait: Option<Span>,
    /// New calls without a quorum: `"serve"` accepts them without failover protection; `"reject"`
    /// answers 503. Default: `"serve"`.
    #[serde(default)]
    pub(super) on_quorum_loss: OnQuorumLoss,
    /// Takeover method for a failed node's calls. `"address"` moves its virtual IPs; `"reinvite"`
    /// sends re-INVITEs from the new node's addresses. `"none"` acts like `"reinvite"`; it does not
    /// disable takeover. Default: `"none"`.
    pub(super) failover: Option<Spanned<FailoverMode>>,
    /// Also replicates unanswered calls, at two or three extra writes per call. Needs
    /// `failover = "address"`. Default: `false`.
    pub(super) early_dialogs: Option<Spanned<bool>>,
    /// Re-INVITEs per second per node during a takeover by re-INVITE, 1 to 100000. Default: `600`.
    pub(super) reinvite_rate: Option<Spanned<u32>>,
    /// Moves virtual IP groups to their preferred nodes and spreads the rest evenly, once all nodes
    /// have been up for a minute. Default: `false`.
    #[serde(default)]
    pub(super) balance: bool,
    /// [Checks for an address conflict](cluster.md#an-address-is-in-use) before claiming a virtual
    /// IP that no member was just serving. Disable it if the network answers ARP for unused
    /// addresses. Default: `true`, but `false` with `[cluster.cloud]`.
    pub(super) probe_addresses: Option<bool>,
    /// Virtual IPs (floating addresses), for `failover = "address"`.
    #[serde(default)]
    pub(super) address: Vec<Spanned<FloatingAddress>>,
    /// Moves virtual IPs in a public cloud.
    pub(super) cloud: Option<super::cloud::Cloud>,
}

/// `[cluster.join]`
///
/// Set exactly one of `token`, `token-file` and `key-file`, and one of `seeds`, `dns` and `etcd`.
/// With `key-file`, identically configured nodes join automatically; see
/// [membership.md](membership.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Join {
    /// A join token issued by a member.
    pub(super) token: Option<SecretText>,
    /// File that contains the join token.
    pub(super) token_file: Option<PathBuf>,
    /// File with a shared secret of at least 32 bytes. Any node with this secret may join.
    pub(super) key_file: Option<Spanned<PathBuf>>,
    /// With `key-file`: creates a new cluster once this many nodes, including this one, are present
    /// and none has data. Without `begin`, the node only joins.
    pub(super) begin: Option<Spanned<usize>>,
    /// Time for which the node tries to join before it exits. Default: `"60s"`, with `key-file`
    /// `"10m"`.
    pub(super) within: Option<Spanned<Span>>,
    /// Existing members, as `HOST[:PORT]`. Also used to find members whose address has changed.
    #[serde(default)]
    pub(super) seeds: Vec<Spanned<PeerText>>,
    /// A DNS name that resolves to the members.
    pub(super) dns: Option<Spanned<PeerText>>,
    /// An etcd that lists the members. Takes the same settings as `[cluster.register]`.
    pub(super) etcd: Option<Etcd>,
}

/// `[cluster.register]`
///
/// The connection to etcd. Renewed certificate files need no restart.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Etcd {
    /// URLs, such as `"https://10.0.0.5:2379"`.
    pub(super) endpoints: Vec<UrlText>,
    /// Key prefix for all nodes, such as `"/sbc/"`.
    pub(super) prefix: String,
    /// CA bundle (PEM) that verifies the servers. Needed for `https://`.
    pub(super) ca: Option<Spanned<PathBuf>>,
    /// PEM file: this node's certificate, if etcd asks for one.
    pub(super) certificate: Option<Spanned<PathBuf>>,
    /// PEM file: its private key.
    pub(super) key: Option<Spanned<PathBuf>>,
    /// The etcd user, with read and write access below `prefix`.
    pub(super) user: Option<Spanned<String>>,
    /// A file with the user's password.
    pub(super) password_file: Option<Spanned<PathBuf>>,
}

/// `[[cluster.address]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct FloatingAddress {
    /// The virtual IP.
    pub(super) address: std::net::IpAddr,
    /// Network device that it is added to.
    pub(super) device: String,
    /// Addresses of one group move together. Default: `1`.
    #[serde(default = "one")]
    pub(super) group: u32,
    /// The preferred node for the group. With `balance`, the group also moves back to this node.
    /// Default: any.
    pub(super) prefer: Option<Spanned<String>>,
    /// A router on the device's network, such as `"192.0.2.1"`. If it ignores this node's ARP or
    /// neighbour solicitations for 3 s, a node that can reach it takes over. Default: no check.
    pub(super) gateway: Option<Spanned<std::net::IpAddr>>,
    /// The virtual IP's public address behind 1:1 NAT. In SIP and SDP it replaces an IP address in
    /// the interface's `advertise`, but not a host name.
    pub(super) advertise: Option<Spanned<std::net::IpAddr>>,
    /// For `aws`: route tables, such as `"rtb-0a1b"`, in which to point the virtual IP at its
    /// current node. Default: the virtual IP is a secondary address.
    #[serde(default)]
    pub(super) route_tables: Vec<Spanned<String>>,
}

fn one() -> u32 {
    1
}
