//! The file as it is written: one strict serde form, nothing converted.
//!
//! `make docs` writes the tables of `docs/reference/configuration.md` from the doc comments here
//! and in the other files with raw forms. The comment of a section begins with its name, that of a
//! key ends with its default, if it has one. Where a list is expected, the file may have a single
//! value: `schema/form.rs` turns it into a list.

use std::path::PathBuf;

use media_anchor::config::BypassMode;
use media_anchor::kernel::KernelMode;
use sbc_core::net::Mode;
use sbc_core::routing::UnknownSource;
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
    pub(super) trace: Option<Spanned<Trace>>,
    pub(super) hep: Option<Spanned<Hep>>,
    pub(super) admin: Admin,
    pub(super) control: Option<Spanned<super::control::Control>>,
    pub(super) console: Option<Spanned<super::console::Console>>,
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
    /// In a [fleet](fleet-rules.md): the `[[fleet.cell]]` that the node belongs to. Default: none.
    pub(super) cell: Option<Spanned<String>>,
    /// Signalling threads, 1 to 64. Default: one per core.
    pub(super) shards: Option<Spanned<usize>>,
    /// At a stop, calls may go on for this long before they get a BYE. Default: 30 s, but 0 at SIGINT or
    /// `systemctl restart` if no other node takes over.
    pub(super) drain_time: Option<Span>,
    /// Value of the `User-Agent` and `Server` headers; `""` omits them. Default: `"sbc"`.
    pub(super) user_agent: Option<Spanned<String>>,
    /// `"cluster"`: the cluster keeps the shared sections as versions, and this file only the
    /// [machine's part](#keys-that-stay-with-the-machine). Needs `[cluster]`. Default: `"file"`.
    pub(super) configuration: Option<Spanned<Origin>>,
    /// With `configuration = "cluster"`: a reload or a start makes the next version from an
    /// [edit of this file's shared sections](changes.md#editing-the-nodes-file). Default: `false`.
    pub(super) apply_edits: bool,
    /// Without `[cluster]`: the file with [the key of the proxy](proxy.md#restarts-and-clusters), 64 hexadecimal
    /// digits. The node writes it if it is missing. Default: `/var/lib/sbc/proxy.key`, or beside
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
/// The SBC's side of one network. Messages show the advertised address of the interface that they
/// leave by, and no other address of the SBC.
///
/// A reload applies `tls`, `websocket` and `proxy-protocol` to new connections.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Interface {
    /// Name of the interface in trunks, rules, logs and metrics.
    pub(super) name: Spanned<String>,
    /// Routes and access rules can match all interfaces of one realm together. Default: the name.
    pub(super) realm: Option<String>,
    /// `"proxy"`: the SBC is a [SIP proxy](proxy.md) on this interface, and hides no topology. Only a restart
    /// changes it. Default: `"b2bua"`.
    #[serde(default)]
    pub(super) mode: Mode,
    /// `udp://`, `tcp://`, `tls://`, `ws://`, `wss://` or `sctp://` with `ADDR[:PORT]`; IPv6 in
    /// brackets. `tcp` and `ws` may share a port, and so may `tls` and `wss`. Browsers refuse 5060
    /// and 5061.
    pub(super) listen: Vec<Spanned<Listen>>,
    /// Further addresses of this node for [multihoming of SCTP](mobile.md#sip-over-sctp). Listeners get a
    /// change at the next start. Default: none.
    #[serde(default)]
    pub(super) sctp_addresses: Vec<std::net::IpAddr>,
    /// The address or name that the peers see, optionally with port. One IPv4 and one IPv6 address,
    /// or one name. Needed when listening on `0.0.0.0` or `[::]`. Default: the listen address.
    #[serde(default)]
    pub(super) advertise: Vec<Spanned<Advertise>>,
    /// Further names and addresses of a proxy, optionally with port. A URI with one of them is for the proxy
    /// itself. Default: none.
    #[serde(default)]
    pub(super) aliases: Vec<Spanned<Advertise>>,
    /// A proxy writes [CDRs](proxy-rules.md#call-records) of the calls that arrive here. Default: `false`.
    #[serde(default)]
    pub(super) proxy_cdrs: bool,
    /// Media ports and addresses. An interface without it carries signalling only: calls over it
    /// get 488, unless `calls.anchor-media` is `false`.
    pub(super) media: Option<Spanned<InterfaceMedia>>,
    /// Requests above 1,300 bytes to a UDP peer: `"tcp"` sends them by TCP where the interface
    /// listens there, and by UDP to a peer that takes no connection; `"udp"` sends IP fragments.
    /// Default: `"tcp"`.
    #[serde(default)]
    pub(super) large_requests: LargeRequests,
    /// Certificates, and rules for those of the peers. Needed by `tls` and `wss` listeners.
    pub(super) tls: Option<Spanned<super::secure::Tls>>,
    /// Rules for browsers.
    pub(super) websocket: Option<Spanned<super::secure::WebSocket>>,
    /// Networks of load balancers. Connections from there must begin with a PROXY protocol v2
    /// header, and count as coming from the source that it names.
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
    /// Address in SDP, one of each family at most. Default: the interface's, of the family.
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
    /// Threads that relay RTP in user space. Default: one per core.
    pub(super) relay_threads: Option<Spanned<usize>>,
    /// Maximum number of calls with media; further ones get 503. Default: `50000`.
    pub(super) max_sessions: Option<Spanned<usize>>,
    /// Threads that transcode. Default: one per core.
    pub(super) codec_threads: Option<Spanned<usize>>,
    /// Maximum number of transcoded calls. Further offers get no added codecs, and neither do any
    /// while those threads are more than 80 % busy. Default: `10000`.
    pub(super) transcode_max: Option<Spanned<usize>>,
    /// A released port is not used again for this long, or only for 1 s where the range would be
    /// exhausted. Default: `"10s"`.
    pub(super) quarantine: Option<Span>,
    /// A busy thread gathers packets for three quarters of this, so that few wait longer:
    /// less CPU for more latency. `"0ms"` to `"10ms"`. Default: `"2ms"`.
    pub(super) coalesce: Option<Spanned<Span>>,
    /// Whether the kernel relays media. `"auto"`: by the fastest backend that works; `"ebpf"`,
    /// `"nftables"`: by that backend or not at all; `"off"`: never; `"required"`: as `"auto"`, but
    /// the node does not start without it. Default: `"auto"`.
    pub(super) kernel: KernelMode,
    /// Network devices that the kernel relay uses from the start, besides those of the media
    /// addresses and `[[cluster.address]]`. Default: `[]`.
    pub(super) kernel_devices: Vec<Spanned<String>>,
    /// Maximum number of flows in the kernel, including those that stand by for other nodes. A flow
    /// is one direction of one stream component, so an audio call has two. 1,000 to 4,000,000.
    /// Default: `262144`.
    pub(super) kernel_flows_max: Option<Spanned<u32>>,
    /// `"auto"`: media ports have no sockets where the kernel allows that; `"each"`: every port has
    /// its own ([media.md](media.md#sockets)). Default: `"auto"`.
    pub(super) sockets: MediaSockets,
    /// Whether media in userspace [skips the network stack](media-rules.md#bypass-of-the-network-stack)
    /// where the kernel allows that. `"auto"`: while no firewall rule must see each packet;
    /// `"always"`: also then, although rules see one packet a second; `"off"`: never. Default: `"auto"`.
    pub(super) bypass: BypassMode,
    /// Lets SDP name loopback and our own addresses. For tests. Default: `false`.
    pub(super) allow_local: bool,
    /// Networks that SDP may not send media to. Default: `[]`.
    pub(super) deny: Vec<Net>,
    /// DSCP of audio (EF). Default: `46`.
    pub(super) dscp_audio: Option<Spanned<u8>>,
    /// DSCP of video (AF41). Default: `34`.
    pub(super) dscp_video: Option<Spanned<u8>>,
    /// DSCP of other media. Default: unmarked.
    pub(super) dscp_other: Option<Spanned<u8>>,
    /// Packets in a row from one source and SSRC after which the source is believed. Default: `3`.
    pub(super) learning_packets: Option<Spanned<u8>>,
    /// The time for which such a source still waits for the signalled one, or for which the former
    /// one must have been silent. Default: `"200ms"`.
    pub(super) learning_grace: Option<Span>,
    /// For this long, the signalled source can still replace a learnt one, and after an offer and
    /// answer a new port the former one. Default: `"3s"`.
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
    /// Requests from no trunk get 403 (`"reject"`) or no answer (`"silent"`). Default: `"reject"`.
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
    /// Maximum number of client transactions per shard, and of server transactions; further
    /// requests get 503. Default: `200000`.
    pub(super) max_transactions: Option<Spanned<usize>>,
    /// Start line and headers; longer ones get 513. Default: `32768`.
    pub(super) max_head_bytes: Option<Spanned<usize>>,
    /// Header lines. Default: `256`.
    pub(super) max_headers: Option<Spanned<usize>>,
    /// Longer ones get 513. Default: `65536`.
    pub(super) max_body_bytes: Option<Spanned<usize>>,
}

/// `[calls]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Calls {
    /// A call longer than this gets BYE on both sides. Default: `"off"`.
    pub(super) max_duration: Option<SpanOrOff>,
    /// A call that rings for longer is given up (timer C). Trunks can set their own. Default:
    /// `"3m"`.
    pub(super) ring_timeout: Option<Span>,
    /// A call ends after this time without RTP and RTCP from any SIP peer; `"off"` for never. The
    /// time does not run on hold. With media in the kernel it is at least 7 s. Default: `"5m"`.
    pub(super) media_timeout: Option<SpanOrOff>,
    /// `false` lets SDP pass untouched: media goes around the SBC. Default: `true`.
    pub(super) anchor_media: Option<bool>,
    /// Hops tried for one call, 1 to 16. Default: `8`.
    pub(super) max_attempts: Option<Spanned<usize>>,
    /// Retry-After of our own 503. Default: `"10s"`.
    pub(super) retry_after: Option<Span>,
}

/// `[transport]`
///
/// Limits of one shard's sockets.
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
    /// Longest time from the beginning to the end of a message. Default: `"5s"`.
    pub(super) half_message_timeout: Option<Span>,
    /// Longest time for the PROXY header and for TLS and WebSocket handshakes. Default: `"5s"`.
    pub(super) handshake_timeout: Option<Spanned<Span>>,
    /// An older connection is closed as soon as nothing waits on it. Default: `"off"`.
    pub(super) lifetime: Option<SpanOrOff>,
    /// A WebSocket that is silent for this long gets a ping, and is closed if half as long again
    /// brings nothing; `"off"`. Default: `"30s"`.
    pub(super) websocket_ping: Option<SpanOrOff>,
    /// Silence after which the kernel probes a TCP peer; `"off"`. Default: `"60s"`.
    pub(super) tcp_keepalive: Option<SpanOrOff>,
    /// STUN binding requests on UDP ports answered by each shard; 0 answers none. Default: `1000`.
    pub(super) stun_per_second: Option<u32>,
    /// Incoming and outgoing ones together. Default: `20000`.
    pub(super) max_connections: Option<Spanned<usize>>,
    /// Accepted from one address, over all shards. Default: `100`.
    pub(super) max_connections_per_source: Option<Spanned<usize>>,
    /// An accepted connection must bring a whole message within this time; pings do not count.
    /// `"off"` leaves it to `idle-timeout`. Default: `"30s"`.
    pub(super) first_message_timeout: Option<SpanOrOff>,
    /// Unfinished TLS handshakes with one address, over all shards. Default: `32`.
    pub(super) max_handshakes_per_source: Option<Spanned<usize>>,
    /// Bytes of incomplete messages and handshakes, on all connections of the node. Past it, the
    /// connection whose message has taken longest is closed. Default: `67108864`.
    pub(super) unfinished_bytes: Option<Spanned<usize>>,
    /// Bytes that may wait on one connection. Default: `1048576`.
    pub(super) write_queue_bytes: Option<Spanned<usize>>,
}

/// `[dns]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Dns {
    /// `"ADDR:PORT"`, queried in this order: the next one only if the one before does not answer.
    /// `/etc/resolv.conf` is read again when it changes; its search list and `ndots` also hold for
    /// servers configured here. If neither names a server, the log says so and `127.0.0.1:53` is
    /// queried: only names in `/etc/hosts` then resolve for certain. Default: `/etc/resolv.conf`.
    pub(super) servers: Vec<std::net::SocketAddr>,
    /// For one query. Default: `"2s"`.
    pub(super) timeout: Option<Span>,
    /// Queries to one server, 1 to 10. Default: `2`.
    pub(super) attempts: Option<Spanned<usize>>,
}

/// `[cdr]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Cdr {
    /// JSON lines, one per call attempt: [CDRs](call-records.md) has every field. Without this key
    /// none are written, except that `[history]` keeps the latest ones for itself. A record that
    /// comes alone is written at once. Records within 10 ms of the last write are written together
    /// at the end of that time, and a crash can lose those. Without `[cluster]`, answered calls are
    /// also noted in `FILE.answered`: if the process dies, the next one writes their records, with
    /// cause `crash` and the time of the last note as their end.
    pub(super) file: Option<PathBuf>,
    /// A file of this size is rotated, 4096 to 1 TiB. Default: `104857600`.
    pub(super) rotate_bytes: Option<Spanned<u64>>,
    /// A file of this age is rotated. Default: off.
    pub(super) rotate_every: Option<Span>,
    /// Rotated files that are kept. Default: `30`.
    pub(super) keep: Option<Spanned<usize>>,
    /// Billing systems that get the records.
    pub(super) sink: Vec<Spanned<super::sinks::Sink>>,
}

/// `[log]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Log {
    /// `error`, `warn`, `info`, `debug`, `trace` or `off`, also per module:
    /// `"info,sbc_core::b2bua=debug"`. The words of syslog (`warning`, `err`, `notice`, …) stand
    /// for these. Default: `"info"`.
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
/// OpenTelemetry traces of a share of the calls, by OTLP/gRPC. Without the section there are none.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Trace {
    /// `"http://HOST:PORT"` or `"https://HOST:PORT"` of a collector.
    pub(super) endpoint: Spanned<UrlText>,
    /// For `https`: PEM file of the authority that signs the collector's certificate. Default: the
    /// system's.
    pub(super) ca: Option<Spanned<PathBuf>>,
    /// Share of the calls, 0 to 1. Default: `0.01`.
    pub(super) sample: Option<Spanned<f64>>,
}

/// `[hep]`
///
/// SIP messages of a share of the calls to Homer, HEP version 3. Without the section there are
/// none.
///
/// Packets have up to 65,000 bytes; larger messages are counted and left out. heplify-server
/// before 1.53 takes only 8 kB, and closes a TCP connection at a larger packet.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Hep {
    /// `"HOST[:PORT]"`; the default port is 9060 for UDP and 9061 for TCP, as Homer has them. The
    /// node starts without the collector, and looks a name up again every minute.
    pub(super) collector: Spanned<PeerText>,
    /// `"udp"` or `"tcp"`. With TCP, 4,096 packets can wait while there is no connection; the rest
    /// is counted (`sbc_hep_errors_total`). Default: `"udp"`.
    #[serde(default)]
    pub(super) transport: sbc_edge::telemetry::hep::HepTransport,
    /// Share of the calls, 0 to 1. Default: `1.0`.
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
    /// Authority that signs the other side's certificate.
    pub(super) ca: Spanned<PathBuf>,
    /// The node's certificate, with its chain.
    pub(super) certificate: Spanned<PathBuf>,
    /// Its private key.
    pub(super) key: Spanned<PathBuf>,
}

/// `[cluster]`
///
/// Without this section the node works alone and replicates nothing. See [cluster.md](cluster.md).
/// Nodes get their ids when they join. The channel between them uses mutual TLS with the cluster's
/// own certificates.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Cluster {
    /// Directory of log, snapshots and the node's certificate.
    pub(super) data: PathBuf,
    /// `"ADDR:PORT"` of the channel between nodes; without it the cluster stays one node.
    pub(super) listen: Option<Spanned<std::net::SocketAddr>>,
    /// `HOST[:PORT]` at which the other nodes reach this one; needed when listening on all
    /// addresses. Default: `listen`.
    pub(super) advertise: Option<Spanned<PeerText>>,
    /// Makes this member a [witness](witness.md), which votes and stores the log, and takes no calls.
    /// It is fixed when the member joins. Default: `false`.
    pub(super) witness: Option<Spanned<bool>>,
    /// The settings by which a node without data finds its cluster.
    pub(super) join: Option<Spanned<Join>>,
    /// An etcd where this node keeps its address (`PREFIX` + name) under a lease of 10 s and
    /// learns where other members have moved. Default: `join.etcd`.
    pub(super) register: Option<Etcd>,
    /// Time between two heartbeats of the leader. Default: `"100ms"`, or a twelfth of `handover` if
    /// that is less.
    pub(super) heartbeat: Option<Spanned<Span>>,
    /// Without a heartbeat for this long a node stands for leader; at least two heartbeats.
    /// Default: `"400ms"`, or a third of `handover` if that is less.
    pub(super) election: Option<Spanned<Span>>,
    /// A node whose lease is not renewed for this long stops serving floating addresses; at least
    /// three heartbeats. Default: `"1050ms"`, or 30 ms less than `handover` if that is less.
    pub(super) lease: Option<Spanned<Span>>,
    /// After this time, a silent node is declared down, and its calls and addresses go to others.
    /// Longer than the lease. On a LAN, `"300ms"` alone gives a
    /// [faster takeover](failover.md#a-faster-takeover). Default: the lease and 230 ms.
    pub(super) handover: Option<Spanned<Span>>,
    /// The time for which a 2xx may wait until a majority holds its dialog. Default: `"500ms"`.
    pub(super) commit_wait: Option<Span>,
    /// New calls while there is no majority: `"serve"` accepts them and counts them as unprotected;
    /// `"reject"` answers 503. Default: `"serve"`.
    #[serde(default)]
    pub(super) on_quorum_loss: OnQuorumLoss,
    /// The method by which a node takes over the calls of one that died. `"address"`: it takes the
    /// addresses over; `"reinvite"`: it sends re-INVITEs from its own addresses. `"none"` does not
    /// turn the takeover off: it acts like `"reinvite"`. Default: `"none"`.
    pub(super) failover: Option<Spanned<FailoverMode>>,
    /// Also replicates calls that are being set up, for two or three more writes a call; needs
    /// `failover = "address"`. Default: `false`.
    pub(super) early_dialogs: Option<Spanned<bool>>,
    /// Calls re-INVITEd per second on a node after a takeover without addresses; 1 to 100000.
    /// Default: `600`.
    pub(super) reinvite_rate: Option<Spanned<u32>>,
    /// The leader moves address groups to the nodes that they prefer, and others from the node with
    /// most to the one with fewest, once all nodes have been up for a minute. Default: `false`.
    #[serde(default)]
    pub(super) balance: bool,
    /// Before a node takes a floating address that no member has just served, it
    /// [asks whether another machine has it](cluster.md#an-address-is-in-use). Turn it off where the
    /// network answers ARP for unused addresses. Default: `true`, and with a provider `false`.
    pub(super) probe_addresses: Option<bool>,
    /// Addresses that move, with `failover = "address"`.
    #[serde(default)]
    pub(super) address: Vec<Spanned<FloatingAddress>>,
    /// The provider that moves them in a public cloud.
    pub(super) cloud: Option<super::cloud::Cloud>,
}

/// `[cluster.join]`
///
/// Exactly one of `token`, `token-file` and `key-file`, and one of `seeds`, `dns` and `etcd`. With
/// a key, all nodes have the same configuration and join without an operator; see
/// [membership.md](membership.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Join {
    /// The join token that a member gave out.
    pub(super) token: Option<SecretText>,
    /// A file that holds it.
    pub(super) token_file: Option<PathBuf>,
    /// A file with a secret of 32 bytes or more that all nodes share. A node that has it may join.
    pub(super) key_file: Option<Spanned<PathBuf>>,
    /// With `key-file`: once this many nodes are there, this one included, and none has data, the
    /// first of them by name begins the cluster. Without `begin`, this node only joins.
    pub(super) begin: Option<Spanned<usize>>,
    /// The time for which the node tries to join; after that it ends. Default: `"60s"`, with a key
    /// `"10m"`.
    pub(super) within: Option<Spanned<Span>>,
    /// Members, `HOST[:PORT]`. A node that has joined also looks there for members whose address has changed.
    #[serde(default)]
    pub(super) seeds: Vec<Spanned<PeerText>>,
    /// A name whose addresses are members.
    pub(super) dns: Option<Spanned<PeerText>>,
    /// An etcd with the addresses of the members; it has the keys of `[cluster.register]`.
    pub(super) etcd: Option<Etcd>,
}

/// `[cluster.register]`
///
/// An etcd. Its files are read for each connection, so renewed ones need no restart.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Etcd {
    /// URLs, such as `"https://10.0.0.5:2379"`.
    pub(super) endpoints: Vec<UrlText>,
    /// Begins the keys of all nodes, such as `"/sbc/"`.
    pub(super) prefix: String,
    /// PEM file: the authority that signed the servers' certificates. Needed for `https://`.
    pub(super) ca: Option<Spanned<PathBuf>>,
    /// PEM file: this node's certificate, if etcd asks for one.
    pub(super) certificate: Option<Spanned<PathBuf>>,
    /// PEM file: its private key.
    pub(super) key: Option<Spanned<PathBuf>>,
    /// Name at etcd, which needs the right to read and write below `prefix`.
    pub(super) user: Option<Spanned<String>>,
    /// A file with the user's password.
    pub(super) password_file: Option<Spanned<PathBuf>>,
}

/// `[[cluster.address]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct FloatingAddress {
    /// The floating address.
    pub(super) address: std::net::IpAddr,
    /// Network device that it is added to.
    pub(super) device: String,
    /// Addresses of one group move together. Default: `1`.
    #[serde(default = "one")]
    pub(super) group: u32,
    /// Name of the node that takes the group when it is free; with `balance`, the group also returns to
    /// it. Default: any.
    pub(super) prefer: Option<Spanned<String>>,
    /// A router on the device's network, such as `"192.0.2.1"`. If it does not answer this node's ARP
    /// requests or neighbour solicitations for 3 s, a node that it answers takes over. Default: no check.
    pub(super) gateway: Option<Spanned<std::net::IpAddr>>,
    /// Its public address behind 1:1 NAT. Every listener and media port on the address advertises it,
    /// in place of an address in `advertise` of the interface; a name there stays in SIP.
    pub(super) advertise: Option<Spanned<std::net::IpAddr>>,
    /// With the provider `aws`: the route tables, such as `"rtb-0a1b"`, whose route to the address
    /// leads to its holder. Without them it is a secondary address of the device.
    #[serde(default)]
    pub(super) route_tables: Vec<Spanned<String>>,
}

fn one() -> u32 {
    1
}
