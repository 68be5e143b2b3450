//! The raw form of `[[trunk]]`, `[[group]]` and `[[route]]`; `raw.rs` has the other sections.

use std::collections::BTreeMap;
use std::path::PathBuf;

use sbc_contract::media::Latch;
use sbc_contract::routing::{
    CallerHeader, Compression, DialledHeader, Diversions, DtmfMode, EarlyMedia, FaxMode, Field,
    Hold, MediaSecurity, PreconditionMode, RecordMode, RedirectExtra, Redirects, SessionTimerMode,
    Strategy, Transfers,
};
use sbc_health::thresholds::CallCheck;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, MapAccess, Visitor};
use toml::Spanned;

use super::secret::{HeaderText, SecretText};
use super::trunk_keys::trunk_keys;
use super::value::{Pattern, PeerText, SourceText, Span, SpanOrOff, Transport_};

trunk_keys! {
    /// `[[trunk]]`
    ///
    /// One SIP peer, such as a carrier or a PBX: where its requests come from, where requests to it go,
    /// and what may pass.
    struct Trunk;

    /// Name of the trunk in routes, logs, metrics and CDRs.
    name: Spanned<String>,
    /// A trunk template ([`[[class]]`](#class)) that supplies the settings omitted here.
    [Obeyed] class: Option<Spanned<String>> => class,
    /// Name of the interface that faces the peer. Default: needed, here or in the class.
    [Obeyed] interface: Option<Spanned<String>>,
    /// `"teams"`, `"teams-bypass"`, `"google-voice"`, `"zoom"`, `"webex"`, `"twilio"`, `"telnyx"`,
    /// `"whatsapp"`, `"openai"`, `"livekit"` or `"mobile"`: applies that platform's interop
    /// settings ([platforms.md](platforms.md)).
    [OnlyForwards] platform: Option<Spanned<Platform>>,
    /// Next hops for outbound requests, tried in order: `ADDR`, `ADDR:PORT`, `NAME`, `tcp://…`.
    /// Names are resolved by RFC 3263. A trunk without peers is inbound only.
    [Obeyed] peers: Vec<Spanned<PeerText>>,
    /// A [voice bot](bots.md) in place of `interface` and `peers`.
    [OnlyForwards] bot: Option<Spanned<super::bot::Bot>>,
    /// An [SMSC](sms.md) in place of `interface` and `peers`.
    [OnlyForwards] smpp: Option<Spanned<super::interconnect::Smpp>>,
    /// An [XMPP server](xmpp.md) in place of `interface` and `peers`.
    [OnlyForwards] xmpp: Option<Spanned<super::xmpp::Xmpp>>,
    /// Source addresses that identify the trunk's inbound requests: `ADDR` or `NET/LEN`, optionally
    /// with `:PORT` or `tcp://`. The most specific match on the interface wins. Default: the peers.
    [Obeyed] sources: Vec<Spanned<SourceText>>,
    /// The trunk has no sources, so it can share its peers with another trunk. New requests from
    /// those peers belong to the other trunk. Default: `false`.
    [Obeyed] outbound_only: bool,
    /// In a [fleet](fleet.md#the-cell-of-a-request): the site cluster that handles this
    /// trunk's calls, registrations and limits. Default: none.
    [OnlyForwards] cell: Option<Spanned<String>> => cell,
    /// In a [fleet](fleet.md#outgoing-requests): sends calls, OPTIONS pings and registrations
    /// through the edge proxy. Default: `false`.
    [OnlyForwards] through_front: bool => through_front,
    /// Transport for peers that specify none. Default: by RFC 3263.
    [Obeyed] transport: Option<Transport_>,
    /// Domains expected in the peer's certificate. Inbound TLS clients from `sources` must present
    /// one of them. A peer configured by IP address must present the first.
    [Obeyed] tls_names: Vec<Spanned<String>>,
    /// Accepts wildcard certificates such as `*.example.com`, which RFC 5922 forbids but some
    /// carriers use. Default: `false`.
    [Obeyed] tls_wildcards: bool,
    /// Client certificate for the trunk's peers: `{ chain = "FILE", key = "FILE" }`,
    /// `{ name = "NAME" }` or `"none"`. Trunks with the same peers share it. Default: the
    /// interface's first.
    [Obeyed] tls_certificate: Option<Spanned<super::secure::CertificateOrNone>>,
    /// The enabled state. `sbcctl trunks enable` and `disable` override it,
    /// [on all nodes and across restarts](cluster.md#where-a-command-holds). Default: `true`.
    [Obeyed] enabled: Option<bool> => enabled,
    /// `true`, or a table: sends OPTIONS pings to every peer. Default: `false`.
    [Obeyed] probe: ProbeSwitch,
    /// Accepts the trunk's requests only from these countries (two letters of ISO 3166-1). Needs
    /// `guard.country-file`. Default: all.
    [Obeyed] allow_countries: Vec<Spanned<String>>,
    /// Blocks the trunk's requests from these countries.
    [Obeyed] deny_countries: Vec<Spanned<String>>,
    /// Concurrent calls, inbound plus outbound, including ringing calls. Default: no limit.
    [NoDialogs] max_calls: Option<u32>,
    /// New calls per second in both directions; bursts of one second's worth. Default: no limit.
    [Obeyed] max_cps: Option<Spanned<f64>>,
    /// Media bandwidth limit for all its calls, in kbit/s per direction
    /// ([mobile.md](mobile.md#admission-by-bandwidth)). Default: no limit.
    [NoMedia] max_kbps: Option<u32> => max_kbps,
    /// Host in the Request-URI and To of outbound requests. A proxy changes only the Request-URI.
    /// Default: the peer's host; unchanged in a proxy.
    [Obeyed] domain: Option<String> => domain,
    /// Host in From and identity headers of outbound requests. Default: the SBC's advertised host.
    [NoChanges] from_domain: Option<String> => from_domain,
    /// Replaces the From user in outbound requests: fixed text, or `"{account}"` for the user name
    /// from `register` or else `credentials` ([trunks.md#interop-settings](trunks.md#interop-settings)). Default: the caller's
    /// number.
    [NoChanges] from_user: Option<Spanned<String>>,
    /// Additional header that carries the caller's number: `"p-preferred-identity"`,
    /// `"p-asserted-identity"`, `"remote-party-id"` or `"none"`. Default: `"p-preferred-identity"`
    /// with `from-user`, else `"none"`.
    [OnlyForwards] caller_in: Option<CallerHeader>,
    /// The field with the dialled number in inbound requests: `"ruri"`, `"to"`,
    /// `"p-called-party-id"` or `"p-preferred-identity"`. Default: `"ruri"`.
    [OnlyForwards] dialled_in: DialledHeader => dialect.dialled_in,
    /// User part of the SBC's Contact: fixed text, `"{account}"`, or `"{number}"` for the number on
    /// the SBC's side of the call. Default: taken from `register`, else none.
    [OnlyForwards] contact_user: Option<Spanned<String>>,
    /// Host name in the SBC's Contact. Microsoft Teams identifies the customer by it
    /// ([trunks.md#interop-settings](platforms.md#several-customers-of-teams)). Default: the SBC's advertised host.
    [OnlyForwards] contact_host: Option<Spanned<String>>,
    /// The trunk group in the SBC's Contact (RFC 4904). Default: none.
    [OnlyForwards] tgrp: Option<Spanned<String>>,
    /// The domain or number in which `tgrp` is unique. Default: none.
    [OnlyForwards] trunk_context: Option<Spanned<String>>,
    /// `true` adds `user=phone` to numbers in the Request-URI, From, To and Contact sent to this
    /// trunk; `false` removes it. Default: unchanged.
    [OnlyForwards] user_phone: Option<bool> => dialect.user_phone,
    /// Adds the transport, such as `;transport=tls`, to the outbound Request-URI, even with
    /// `domain`. Default: `false`.
    [OnlyForwards] transport_param: bool => dialect.has_transport_param,
    /// `false` sends this trunk no re-INVITE or UPDATE, and disables its session timer. The SBC
    /// handles hold and transfers locally
    /// ([trunks.md#interop-settings](trunks.md#peers-that-take-no-re-invite)). Default: `true`.
    [NoDialogs] reinvite: Option<Spanned<bool>>,
    /// Puts the trunk in the trust domain (RFC 3325). The SBC accepts P-Asserted-Identity,
    /// Diversion and History-Info only from trusted trunks, and passes them only to trusted trunks
    /// ([headers.md](headers.md)). Default: `false`.
    [NoChanges] trusted: bool => trusted,
    /// On the `[registrar]` trunk: lets users call with any From, as a PBX does when it forwards a
    /// call. Otherwise the SBC rejects those calls with 403. See
    /// [phones.md](phones.md#pbxs-that-register). Default: `false`.
    [NoUsers] foreign_callers: bool,
    /// The rate deck, for groups with `order = "price"`.
    [Obeyed] rates: Option<Spanned<Rates>>,
    /// Codecs that its calls may use. Default: all.
    [NoMedia] codecs: Codecs,
    /// Number translation for inbound requests. Normalise to E.164 here: lookups, scripts, routes
    /// and rates see the result.
    [Obeyed] translate_in: Vec<Translate>,
    /// Number translation for outbound requests, after the route's `strip` and `prepend`.
    [Obeyed] translate_out: Vec<Translate>,
    /// Media latching. `"off"`: trusts the SDP address, accepting any source port. `"auto"`: learns
    /// the source from packets, preferring the SDP address. `"force"`: learns only from packets
    /// (far-end NAT). See [media.md](media.md#latching). Default: `"auto"`.
    [NoMedia] latch: Latch => latch,
    /// Media encryption: `"plain"`, `"sdes"`, `"dtls"`, `"optional"` or `"end-to-end"`. If unset,
    /// the SBC accepts what the trunk offers, and offers what the other leg uses. See
    /// [srtp.md](srtp.md). Default: not set.
    [NoMedia] media_security: Option<MediaSecurity> => media_security,
    /// Enables ICE lite with `media-security = "sdes"`. With DTLS, ICE is always enabled. Default:
    /// `false`.
    [NoMedia] ice: bool => ice,
    /// For an ICE lite peer such as WhatsApp: the SBC sends the connectivity checks, and prefers to
    /// start the DTLS handshake. Default: `false`.
    [NoMedia] full_ice: bool => full_ice,
    /// Sends in-dialog requests to the source of the peer's last request instead of its Contact
    /// (far-end NAT). Default: `false`.
    [Obeyed] symmetric: bool => symmetric,
    /// Relays the trunk's 401 and 407 to the phone if `credentials` cannot answer them, and relays
    /// the phone's credentials to the trunk, except those for the SBC's own realm. With `false`,
    /// the phone receives 403. Default: `true` for a trunk of `[[registrar.upstream]]`, else
    /// `false`.
    [NoRequests] pass_challenges: Option<Spanned<bool>>,
    /// `"ipv4"` or `"ipv6"` for its media; `"auto"` follows its SDP or signalling address. Default:
    /// `"auto"`.
    [NoMedia] media_family: MediaFamily,
    /// `"inactive"` sends this trunk `a=inactive` instead of `sendonly` or `recvonly`, as Microsoft
    /// Teams requires. Its users then hear no music on hold from the other leg. Default: `"pass"`.
    [NoMedia] hold: Hold => hold,
    /// DTMF method: `"auto"` (from SDP), `"rfc4733"`, `"info"` or `"inband"`. Unless it is
    /// `"auto"`, the SBC converts DTMF ([audio.md](audio.md#dtmf)). Default: `"auto"`.
    [NoMedia] dtmf: DtmfMode => audio.dtmf,
    /// `"g711"` for a trunk without T.38: the SBC acts as gateway if the other leg requests T.38
    /// ([audio.md](audio.md#fax)). Default: `"pass"`.
    [NoMedia] fax: FaxMode => audio.fax,
    /// Prompts (`[[sound]]`) played to inbound callers before a rejection, selected by status code
    /// or by `busy`, `declined`, `unavailable`, `unknown` and `other`:
    /// `{ unknown = "no-such-number" }`. Default: none.
    [NoMedia] announce: BTreeMap<String, Spanned<String>>,
    /// Ringback tone (a `[[sound]]`) for callers from this trunk. Default: none.
    [NoMedia] ringback: Option<Spanned<String>>,
    /// Music on hold (a `[[sound]]`) played to this trunk when the other leg holds. Default: none.
    [NoMedia] hold_music: Option<Spanned<String>>,
    /// In an answered call, sends the trunk a packet of silence if the SBC has sent it no RTP for
    /// this long; 1 s to 5 min ([media.md](media.md#rtp-keepalive)). Default: none.
    [NoMedia] rtp_keepalive: Option<Spanned<Span>>,
    /// Generates RTCP for this trunk whenever the other leg sends none. With `false`, only during
    /// hold, transcoding and playback ([audio.md](audio.md#rtcp)). Default: `false`.
    [NoMedia] rtcp_reports: bool => audio.needs_rtcp,
    /// Always includes `b=AS`, `b=RS` and `b=RR` for audio in SDP to this trunk
    /// ([media.md](media.md#bandwidth-in-sdp)). Default: `false`.
    [NoMedia] sdp_bandwidth: bool => states_bandwidth,
    /// Emits an event if the mean MOS of audio from this trunk stays below this for a minute
    /// ([audio.md](audio.md#voice-quality-mos)). Default: `3.5`.
    [NoMedia] min_mos: Option<Spanned<f64>>,
    /// Includes an SDP offer in every INVITE and re-INVITE to this trunk. If the other leg made
    /// none, the SBC offers G.711, plus G722, G729 and opus if either trunk's `codecs` lists them.
    /// Default: `false`.
    [NoMedia] early_offer: bool => early_offer,
    /// Compresses the [bodies](headers.md#compressed-bodies) of requests and responses to this trunk.
    /// Default: none are compressed.
    [NoDialogs] compression: Option<Compression> => compression,
    /// Callers from this trunk see [one early dialog](media.md#one-early-dialog) and one SDP
    /// answer, however many targets ring. Default: only on WebSocket, with
    /// `media-security = "dtls"`, and with `reinvite = false`.
    [NoDialogs] one_early_dialog: Option<bool> => one_early_dialog,
    /// REFER from this trunk: `"pass"` relays it; `"carry-out"` handles it locally, so the SBC
    /// calls the transfer target; `"refuse"` answers 403. See [trunks.md](trunks.md#transfers).
    /// Default: `"pass"`.
    [NoDialogs] transfers: Transfers,
    /// `false` is the same as `transfers = "refuse"`. Default: `true`.
    [NoDialogs] refer: Option<bool>,
    /// Routes inbound OPTIONS that address a user. Otherwise the SBC answers every OPTIONS itself.
    /// Default: `false`.
    [OnlyForwards] route_options: bool => route_options,
    /// Routes inbound unsolicited NOTIFY, such as MWI from older PBXs. Otherwise the SBC
    /// answers 481. Default: `false`.
    [OnlyForwards] unsolicited_notify: bool => unsolicited_notify,
    /// Offers reliable provisional responses (PRACK) to this trunk. Default: `true`.
    [OnlyForwards] rel100: Option<bool> => rel100,
    /// Preconditions (RFC 3312) in outbound calls. `"pass"` relays the caller's; `"never"`
    /// completes them with the caller before calling the trunk; `"always"` adds them if the caller
    /// sent none ([mobile.md](mobile.md#preconditions)). Default: `"pass"`.
    [NoMedia] preconditions: PreconditionMode => preconditions,
    /// `"gated"` offers P-Early-Media in outbound INVITEs. In the trunk's calls, the caller's early
    /// media passes only if a `trusted` callee authorises it
    /// ([headers.md](headers.md#p-early-media)). Default: `"pass"`.
    [NoMedia] early_media: EarlyMedia => early_media,
    /// Adds [P-Charging-Vector](headers.md#p-charging-vector) to INVITEs and INVITE responses sent
    /// to this trunk. Default: `false`.
    [OnlyForwards] charging_vector: bool,
    /// With `charging-vector`: your network's name in `orig-ioi` and `term-ioi`. Default:
    /// `from-domain`, or the SBC's advertised host.
    [OnlyForwards] ioi: Option<Spanned<String>>,
    /// With `charging-vector`: the name, of letters and digits, that the SBC adds to `transit-ioi` in calls
    /// from other networks. Default: none.
    [OnlyForwards] transit_ioi: Option<Spanned<String>>,
    /// A zone name. Media between trunks in the same zone bypasses the SBC
    /// ([media.md](media.md#direct-media)). Default: none.
    [NoMedia] direct_media: Option<String>,
    /// Media between two phones behind the same NAT bypasses the SBC. Default: `false`.
    [NoMedia] direct_media_behind_nat: bool => direct_media.is_for_one_nat,
    /// Requires credit from [`[prepaid]`](#prepaid) for the trunk's calls, forwards, transfers and
    /// SMS. Its REFER and 3xx are never relayed. Default: `false`.
    [NoDialogs] prepaid: bool => is_prepaid,
    /// Additional headers to pass between the legs.
    [NoChanges] headers: Headers,
    /// Signs outbound INVITEs with STIR/SHAKEN (`[stir]`). Default: `false`.
    [NoChanges] signed: bool,
    /// The trunk of a [signing service](stir-shaken.md#signing-services) that signs outbound INVITEs.
    /// It implies `signed`. Default: none.
    [NoChanges] signed_by: Option<Spanned<String>> => signed_by,
    /// The STIR/SHAKEN attestation of calls from this trunk: `"A"`, the caller is a customer and
    /// may use its number; `"B"`, it is a customer; `"C"`, neither is known; `"auto"`, A for an
    /// [own number](screening.md#own-numbers) and otherwise B. Default: C, but unlike an explicit
    /// `"C"`, this does not let the signatures of an untrusted trunk cross.
    [NoChanges] attestation: Option<Spanned<String>>,
    /// Further [own numbers](screening.md#own-numbers) and blocks of the trunk's callers, such as
    /// `"+4930555*"`. Default: `[]`.
    [NoChanges] callers: Vec<Spanned<String>>,
    /// The number that a screening rule with `then = "replace"` presents. Default: none.
    [NoChanges] caller_id: Option<Spanned<String>>,
    /// Non-SDP body types to pass: `"application/isup"`, `"application/*"`, `"*"`. Both trunks must
    /// list the type ([headers.md](headers.md)). Default: `"*"` if `trusted`, else none.
    [NoChanges] bodies: Option<Vec<Spanned<Box<str>>>>,
    /// 3xx from this trunk: `"follow"` calls those contacts that are configured destinations;
    /// `"pass"` relays the response; `"refuse"` treats it as a failure. Default: `"follow"`.
    [OnlyForwards] redirects: Redirects => redirects,
    /// Headers that tell a `trusted` trunk who forwarded a call: `"diversion"`, `"history-info"` or
    /// `"both"`. Default: `"diversion"`.
    [OnlyForwards] diversions: Diversions => diversions,
    /// Credentials for the trunk's digest challenges.
    [NoRequests] credentials: Vec<Credential>,
    /// Outbound registrations with this trunk.
    [NoRequests] register: Vec<Spanned<Register>>,
    /// Conditions for failing over to the next hop.
    [Obeyed] failover: Failover,
    /// Session timer of its calls.
    [NoDialogs] session_timer: SessionTimer,
    /// Records the trunk's calls: `"always"`; `"offered"`, on request of an application or a party;
    /// or `"required"`, which rejects or ends calls that cannot be recorded. See
    /// [recording.md](recording.md). Default: none.
    [NoMedia] record: Option<Spanned<RecordMode>>,
    /// Recording destinations: `"file"` and recorder names. Default: all in `[recording]`.
    [NoMedia] record_to: Vec<Spanned<String>>,
    /// As in `[calls]`, for this trunk. Default: `[calls]`.
    [NoDialogs] max_duration: Option<Span> => max_duration,
    /// Both parties hear a short tone this long before `max-duration` ends their call. Default: none.
    [NoMedia] max_duration_warning: Option<Spanned<Span>>,
    /// As in `[calls]`, for this trunk. Default: `[calls]`.
    [Obeyed] ring_timeout: Option<Span> => ring_timeout,
    /// Call quality alarms to suppress: any of `"calls-to"`, `"calls-from"`, `"asr"`, `"mos"`,
    /// `"no-audio"` ([metrics.md](metrics.md#alarms-about-calls)). Default: none.
    [NoDialogs] mute_alarms: Vec<CallCheck>,
    /// Thresholds of the call quality alarms.
    [NoDialogs] alarms: super::alarms::RawAlarms,
    /// Only in a trunk template: the [API scope](#classportal). Default: none.
    [Obeyed] portal: Option<Spanned<super::portal::RawBounds>>,
}

impl Trunk {
    /// Whether its peer is a gateway inside the process.
    pub(super) fn is_inside(&self) -> bool {
        self.bot.is_some() || self.smpp.is_some() || self.xmpp.is_some()
    }

    /// The name of its interface; empty if it has none, which `trunk.rs` reports.
    pub(super) fn interface_name(&self) -> &str {
        if self.is_inside() {
            return super::internal::INTERFACE;
        }
        self.interface.as_ref().map_or("", |name| name.get_ref())
    }
}

/// `[[class]]`
///
/// A trunk template. It takes a `name` and any setting of [`[[trunk]]`](#trunk) except `class`. A
/// trunk's settings override the template, which overrides the `platform`. Tables such as `codecs`
/// are merged; lists, `rates` and `tls-certificate` are replaced whole. In a route's `source`, the
/// template's name matches all its trunks.
pub(super) type Class = Trunk;

/// `true` for the defaults, a table, or `false`.
#[derive(Debug, Default)]
pub(super) struct ProbeSwitch(pub(super) Option<Probe>);

impl<'de> Deserialize<'de> for ProbeSwitch {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Switch;
        impl<'de> Visitor<'de> for Switch {
            type Value = ProbeSwitch;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("true, false or a table")
            }

            fn visit_bool<E>(self, on: bool) -> Result<ProbeSwitch, E> {
                Ok(ProbeSwitch(on.then(Probe::default)))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<ProbeSwitch, A::Error> {
                Probe::deserialize(MapAccessDeserializer::new(map)).map(|p| ProbeSwitch(Some(p)))
            }
        }
        d.deserialize_any(Switch)
    }
}

/// `[trunk.probe]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Probe {
    /// Interval between OPTIONS pings to each peer. Default: `"10s"`.
    pub(super) interval: Span,
    /// Timeout for one OPTIONS ping. Default: `"2s"`.
    pub(super) timeout: Span,
    /// Consecutive replies that mark a peer up. A peer's first reply ever is enough. Default: `2`.
    pub(super) up_after: u32,
    /// Consecutive failures that mark a peer down. Default: `3`.
    pub(super) down_after: u32,
}

impl Default for Probe {
    fn default() -> Probe {
        let p = sbc_contract::routing::ProbePolicy::default();
        Probe {
            interval: Span(p.interval),
            timeout: Span(p.timeout),
            up_after: p.up_after,
            down_after: p.down_after,
        }
    }
}

/// `[trunk.rates]`
///
/// The trunk's rate deck: `file`, or `sql` with `database`. Each line of a file is
/// `prefix,price[,from[,until]]`: the price per minute (up to six decimals, or `blocked`), and the
/// first and last valid day in UTC. [Rate decks](#rate-decks) lists the accepted formats. Unless
/// the deck is [versioned by the cluster](versions.md#rate-decks), the node rereads it 5 seconds
/// after its last change.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Rates {
    /// The file.
    pub(super) file: Option<Spanned<PathBuf>>,
    /// Query that returns prefix, price and optionally start and end (dates, times or Unix times).
    pub(super) sql: Option<String>,
    /// PostgreSQL or MySQL, as in `[registrar.sql]`.
    pub(super) database: Option<Spanned<SecretText>>,
    /// CA bundle (PEM) that verifies the database. Default: the system's.
    pub(super) ca: Option<Spanned<PathBuf>>,
    /// Time between two queries. Default: `"1h"`.
    pub(super) every: Option<Spanned<Span>>,
}

/// `[trunk.codecs]`
///
/// Names as in `a=rtpmap`, in upper or lower case, optionally with clock rate
/// (`telephone-event/8000`).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Codecs {
    /// Permitted codecs. Default: all.
    pub(super) allow: Vec<Box<str>>,
    /// Forbidden codecs; overrides `allow`.
    pub(super) deny: Vec<Box<str>>,
    /// Codecs to list first, in this order.
    pub(super) prefer: Vec<Box<str>>,
    /// Codecs added to offers to this trunk, and transcoded if chosen: PCMU, PCMA, G722, G729,
    /// opus, AMR, AMR-WB ([audio.md](audio.md#codecs)). Default: `[]`.
    pub(super) transcode: Vec<Spanned<String>>,
    /// Repacketizes to the trunk's `ptime` even without transcoding. Repacketized calls cannot use
    /// the kernel relay ([audio.md](audio.md#packet-time)). Default: `false`.
    pub(super) repacketize: bool,
    /// Opus bit rate when transcoding for this trunk, 6000 to 64000. Default: `24000`.
    pub(super) opus_bit_rate: Option<Spanned<u32>>,
    /// Enables Opus in-band FEC when transcoding for this trunk. Default: `false`.
    pub(super) opus_fec: bool,
}

/// `[[trunk.translate-in]]`
///
/// `translate-out` has the same form. For each field, the first rule whose pattern matches is
/// applied, once.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Translate {
    /// Any of `"ruri"`, `"from"`, `"to"`, `"pai"`, `"diversion"` and `"refer-to"`
    /// ([trunks.md#interop-settings](routing.md#numbers-in-headers)). Default: all but `"refer-to"`.
    #[serde(default)]
    pub(super) fields: Vec<Field>,
    /// Regular expression on the user part, or on a whole URN: `"^urn:service:sos.*"` with
    /// `replace = "112"` produces `sip:112@…`.
    #[serde(rename = "match")]
    pub(super) pattern: Pattern,
    /// Additional regular expressions that the user part must all match. Default: none.
    #[serde(default)]
    pub(super) when: Vec<Pattern>,
    /// The replacement for the match; `$1` or `${1}` is the first capture, `$$` a dollar sign.
    /// Captures that do not exist are errors.
    pub(super) replace: Spanned<Box<str>>,
}

/// See `platforms.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Platform {
    Teams,
    TeamsBypass,
    GoogleVoice,
    Zoom,
    Webex,
    Twilio,
    Telnyx,
    Whatsapp,
    Openai,
    Livekit,
    Mobile,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum MediaFamily {
    #[default]
    Auto,
    Ipv4,
    Ipv6,
}

/// `[trunk.headers]`
///
/// A header that the SBC does not manage is copied between legs only if the source trunk lists it
/// in `accept` and the destination trunk in `pass`. A trailing `*` is a wildcard. See
/// [headers.md](headers.md).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Headers {
    /// Headers accepted from this trunk.
    pub(super) accept: Vec<Spanned<Box<str>>>,
    /// Headers passed to this trunk.
    pub(super) pass: Vec<Spanned<Box<str>>>,
    /// Headers added to dialog-creating requests to this trunk.
    pub(super) set: BTreeMap<Box<str>, Spanned<HeaderText>>,
}

/// `[[trunk.register]]`
///
/// Registers the SBC with the trunk (RFC 3261 §10.2); see
/// [trunks.md](trunks.md#registering-with-a-carrier). The trunk's `credentials` answer challenges.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Register {
    /// Address of record, `user@domain`.
    pub(super) aor: String,
    /// Host of the Request-URI. REGISTERs go to the trunk's `peers`. Default: the AOR's domain.
    pub(super) registrar: Option<String>,
    /// Requested expiry, 10 s to 7 days. The registrar may change it. Default: `"1h"`.
    pub(super) expires: Option<Spanned<Span>>,
    /// User part of the SBC's Contact. Calls from the trunk are addressed to it. Default: the AOR's
    /// user.
    pub(super) contact_user: Option<String>,
    /// Identifies inbound calls by `"source"` address, or with `"contact"` also by an unguessable
    /// parameter in the registered Contact. Default: `"source"`.
    #[serde(default, rename = "match")]
    pub(super) matching: RegisterMatch,
    /// Delay after a failure. It doubles with each failure up to `retry-max`, less a random part of
    /// up to half. Default: `"10s"`.
    pub(super) retry: Option<Spanned<Span>>,
    /// Longest retry delay. Default: `"10m"`.
    pub(super) retry_max: Option<Spanned<Span>>,
    /// Time between two CRLF keepalives over UDP, which hold a NAT open: 1 s or more, or `"off"`.
    /// Default: `"25s"`.
    pub(super) keepalive: Option<SpanOrOff>,
}

/// The way to recognise requests from a trunk that the SBC has registered with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum RegisterMatch {
    #[default]
    Source,
    Contact,
}

/// `[[trunk.credentials]]`
///
/// Credentials for the trunk's digest challenges. The SBC answers only the realms listed here.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Credential {
    /// Realm of the challenge; `"*"` answers every realm.
    pub(super) realm: Spanned<String>,
    /// User name of the digest.
    pub(super) username: String,
    /// Set one of `password`, `password-file` and `ha1-md5`.
    pub(super) password: Option<SecretText>,
    /// File that holds the password.
    pub(super) password_file: Option<Spanned<PathBuf>>,
    /// Hex MD5 of `username:realm:password`, instead of the password. Works only for MD5
    /// challenges.
    pub(super) ha1_md5: Option<Spanned<SecretText>>,
}

/// `[trunk.failover]`
///
/// A DNS or connection failure always causes failover to the next hop.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Failover {
    /// Final status codes that cause failover. Default: `[408, 500, 502, 503, 504]`.
    pub(super) codes: Option<Vec<Spanned<u16>>>,
    /// An INVITE without any response for this long counts as 408; `"off"` leaves it to timer B.
    /// Default: `"5s"`.
    pub(super) no_answer: Option<SpanOrOff>,
    /// PDD limit: an INVITE with no response except 100 for this long is cancelled and counts as
    /// 408; or `"off"`. Default: `"20s"`, but only if another target is left, and not for phones.
    pub(super) no_progress: Option<SpanOrOff>,
    /// Allows failover even after the call [has rung](trunks.md#failover-by-progress) on this
    /// trunk. Default: only if `codes` includes 480, 486, 600 or 603.
    pub(super) after_ringing: Option<bool>,
}

/// `[trunk.session-timer]`
///
/// RFC 4028.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct SessionTimer {
    /// `"off"`; `"accept"`: only if the peer requests a timer; `"require"`: always, with the SBC
    /// refreshing if the peer cannot. Default: `"require"`.
    pub(super) mode: Option<SessionTimerMode>,
    /// Session-Expires that the SBC asks for. Default: `"30m"`.
    pub(super) expires: Option<Spanned<Span>>,
    /// Shorter session intervals are rejected with 422. Default: `"90s"`.
    pub(super) min_se: Option<Spanned<Span>>,
}

/// `[[group]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Group {
    /// Name of the group, for routes.
    pub(super) name: Spanned<String>,
    /// Tried in this order, except those that are down, disabled or full.
    pub(super) trunks: Vec<Spanned<String>>,
    /// Trunk selection. `"round-robin"`: rotates the first trunk; `"caller"`: keeps each caller on
    /// one trunk; `"least-calls"`: least busy first, relative to weight; `"quality"`: random,
    /// weighted by `weights`, answer ratio and PDD; `"price"`: cheapest first and by quality at
    /// equal prices, skipping trunks without a rate for the number. `"call-id"`, `"user"`,
    /// `"domain"`: like `"caller"`, but [hash that field](trunks.md#hashing-orders). Default: as
    /// listed, or by `weights`.
    pub(super) order: Option<Strategy>,
    /// One weight per trunk, for weighted random order. Weight 0 comes last.
    pub(super) weights: Option<Spanned<Vec<u32>>>,
    /// Maximum trunks tried per call. Default: all.
    pub(super) max_trunks: Option<Spanned<usize>>,
    /// Concurrent calls through the group. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
}

/// `[[route]]`
///
/// The first route whose conditions all match decides. If none matches, the call is rejected
/// with 404. Numbers are matched after the source trunk's `translate-in`. A route needs exactly one
/// of `target`, `prefixes`, `numbers` and `reject`.
///
/// Each line of a prefix file is `prefix,target[,strip[,prepend]]`; the target is a group, a trunk
/// or `reject` (403). A prefix is 1 to 24 characters of `0-9 + * # a-f`, or `any`. See
/// [Lists and tables](#lists-and-tables) for the accepted formats, and
/// [Prefix files](routing.md#prefix-files) for multiple targets and conditions.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Route {
    /// For logs and [CDRs](call-records.md). Default: `route-N`.
    pub(super) name: Option<Spanned<String>>,
    /// Source trunks or trunk templates. Default: any.
    pub(super) source: Vec<Spanned<String>>,
    /// Realms of the source's interface. Default: any.
    pub(super) realm: Vec<Spanned<String>>,
    /// Out-of-dialog methods: `INVITE`, `MESSAGE`, `SUBSCRIBE`, `PUBLISH`, `NOTIFY`, `REFER`,
    /// `OPTIONS`; for a proxy also `REGISTER` and unknown methods. Default: any.
    pub(super) methods: Vec<Spanned<String>>,
    /// Event packages of SUBSCRIBE, PUBLISH and NOTIFY, such as `"message-summary"`. Other requests do
    /// not match then. Default: any.
    pub(super) events: Vec<Spanned<String>>,
    /// Request-URI user begins with one of these. Default: any.
    pub(super) ruri: Vec<Box<str>>,
    /// Regular expression for the Request-URI user. Default: any.
    pub(super) ruri_regex: Option<Spanned<Pattern>>,
    /// From user begins with one of these. Default: any.
    pub(super) from: Vec<Box<str>>,
    /// Regular expression for the From user. Default: any.
    pub(super) from_regex: Option<Spanned<Pattern>>,
    /// To user begins with one of these. Default: any.
    pub(super) to: Vec<Box<str>>,
    /// Regular expression for the To user. Default: any.
    pub(super) to_regex: Option<Spanned<Pattern>>,
    /// Request-URI host is one of these. Default: any.
    pub(super) domain: Vec<Box<str>>,
    /// From host is one of these. Default: any.
    pub(super) from_domain: Vec<Box<str>>,
    /// Matches the registered user who dials, forwards or transfers, regardless of From. Give the
    /// user's first address: `name@domain`, or `name` without `tenants`. Default: any sender.
    pub(super) user: Vec<Spanned<String>>,
    /// Matches the domain of that registered user. Default: any sender.
    pub(super) tenant: Vec<Spanned<String>>,
    /// Matches if the Request-URI is a local user or one of its `aliases`, registered or not. SQL
    /// and RADIUS users do not match. Default: `false`.
    pub(super) for_users: bool,
    /// Hours of the day, `"08:00-18:00"`, in `guard.time-zone`. Default: all.
    pub(super) hours: Option<Spanned<String>>,
    /// Days of the week on which these hours begin: `["mon", "tue"]`. Default: all.
    pub(super) days: Vec<Spanned<String>>,
    /// A group or a trunk.
    pub(super) target: Option<Spanned<String>>,
    /// A prefix file; the longest match on the Request-URI user decides. Unmatched numbers continue
    /// to the next route.
    pub(super) prefixes: Option<Spanned<PathBuf>>,
    /// Declares that the file's prefixes omit `+` on purpose, so that `sbc-node check` does not
    /// warn that a spreadsheet may have removed it. Default: `false`.
    pub(super) bare_numbers: bool,
    /// Routes by the cluster's [DID table](customers.md#numbers). Unlisted numbers continue to the
    /// next route. Default: `false`.
    pub(super) numbers: bool,
    /// Rejects with this status, 400 to 699.
    pub(super) reject: Option<Spanned<u16>>,
    /// Returns the targets in a [302](redirect-server.md) instead of calling them. Without
    /// `target`, `prefixes` or `numbers`, returns the Request-URI. The route then matches only
    /// calls. Default: `false`.
    pub(super) redirect: bool,
    /// Additional content of the 302: `"identity"`, the caller's STIR/SHAKEN signature as a header;
    /// `"contact-identity"`, the same inside each Contact; `"routing-number"`, `npdi` and `rn` from
    /// the number portability lookup. Default: none.
    pub(super) redirect_with: Vec<Spanned<RedirectExtra>>,
    /// Number of characters to remove from the front of the Request-URI user. Default: `0`.
    pub(super) strip: usize,
    /// Prefix to add after `strip`. Default: `""`.
    pub(super) prepend: Box<str>,
    /// Like a trunk's `announce`, which it overrides. Default: none.
    pub(super) announce: BTreeMap<String, Spanned<String>>,
    /// An `[[application]]` that routes each call, except emergency calls. If it makes no decision,
    /// the route's target applies. Default: none.
    pub(super) control: Option<Spanned<String>>,
    /// As for a trunk, for the calls of this route. Default: none.
    pub(super) record: Option<Spanned<RecordMode>>,
    /// As for a trunk. Default: all in `[recording]`.
    pub(super) record_to: Vec<Spanned<String>>,
    /// Forwarding options for a route between interfaces with `mode = "proxy"`.
    pub(super) proxy: Option<Spanned<super::proxy::RawOptions>>,
}
