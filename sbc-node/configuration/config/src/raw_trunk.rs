//! The raw form of `[[trunk]]`, `[[group]]` and `[[route]]`; `raw.rs` has the other sections.

use std::collections::BTreeMap;
use std::path::PathBuf;

use sbc_core::media::Latch;
use sbc_core::routing::{
    CallerHeader, DialledHeader, Diversions, DtmfMode, EarlyMedia, FaxMode, Field, Hold,
    MediaSecurity, PreconditionMode, RecordMode, RedirectExtra, Redirects, SessionTimerMode,
    Strategy, Transfers,
};
use sbc_health::thresholds::CallCheck;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, MapAccess, Visitor};
use toml::Spanned;

use super::secret::{HeaderText, SecretText};
use super::value::{Pattern, PeerText, SourceText, Span, SpanOrOff, Transport_, yes};

/// `[[trunk]]`
///
/// One SIP peer, such as a carrier or a PBX: where its requests come from, where requests to it go,
/// and what may pass.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Trunk {
    /// Name of the trunk in routes, logs, metrics and CDRs.
    pub(super) name: Spanned<String>,
    /// A [`[[class]]`](#class), which gives it the keys that it does not set itself.
    pub(super) class: Option<Spanned<String>>,
    /// Name of the interface that faces the peer. Default: needed, here or in the class.
    pub(super) interface: Option<Spanned<String>>,
    /// `"teams"`, `"teams-bypass"`, `"google-voice"`, `"zoom"`, `"webex"`, `"twilio"`, `"telnyx"`,
    /// `"whatsapp"`, `"openai"`, `"livekit"` or `"mobile"`: sets the keys that this platform needs
    /// ([platforms.md](platforms.md)).
    pub(super) platform: Option<Spanned<Platform>>,
    /// The destinations of requests, tried in order: `ADDR`, `ADDR:PORT`, `NAME`, `tcp://…`. Names
    /// are resolved by RFC 3263. A trunk without peers only sends requests to the SBC.
    #[serde(default)]
    pub(super) peers: Vec<Spanned<PeerText>>,
    /// A [voice bot](bots.md) in place of `interface` and `peers`.
    pub(super) bot: Option<Spanned<super::bot::Bot>>,
    /// A [message centre](sms.md) in place of `interface` and `peers`.
    pub(super) smpp: Option<Spanned<super::interconnect::Smpp>>,
    /// An [XMPP server](xmpp.md) in place of `interface` and `peers`.
    pub(super) xmpp: Option<Spanned<super::xmpp::Xmpp>>,
    /// The sources of its requests: `ADDR`, `NET/LEN`, `ADDR:PORT` or `NET/LEN:PORT` (source
    /// port), `tcp://…`. The longest network on the interface wins. Default: the peers.
    #[serde(default)]
    pub(super) sources: Vec<Spanned<SourceText>>,
    /// The trunk has no sources, so its peers may be those of another trunk, which then gets their
    /// new requests. Default: `false`.
    #[serde(default)]
    pub(super) outbound_only: bool,
    /// In a [fleet](fleet-rules.md#the-cell-of-a-request): the cell that has its calls, registrations and limits.
    /// Default: none.
    pub(super) cell: Option<Spanned<String>>,
    /// In a [fleet](fleet-rules.md#outgoing-requests): calls, probes and registrations leave from the front's
    /// address instead of the cell's. Default: `false`.
    #[serde(default)]
    pub(super) through_front: bool,
    /// Transport for peers that name none. Default: by RFC 3263.
    pub(super) transport: Option<Transport_>,
    /// Domains in its certificates. Clients from its `sources` (or literal peers) must show one of
    /// them over TLS, and a peer given as an address must show the first.
    #[serde(default)]
    pub(super) tls_names: Vec<Spanned<String>>,
    /// Its certificates may name `*.example.com` instead of `sip.example.com`, which RFC 5922
    /// forbids and some carriers do. Default: `false`.
    #[serde(default)]
    pub(super) tls_wildcards: bool,
    /// `{ chain = "FILE", key = "FILE" }` or `{ name = "NAME" }`, shown to its peers when they ask
    /// the SBC for a certificate; or `"none"` to show them none. Trunks with the same peers share it.
    /// Default: the interface's first.
    pub(super) tls_certificate: Option<Spanned<super::secure::CertificateOrNone>>,
    /// `sbcctl trunks enable` and `disable` take its place,
    /// [on all nodes and over restarts](cluster-scope.md#where-a-command-holds). Default: `true`.
    #[serde(default = "yes")]
    pub(super) enabled: bool,
    /// `true`, or a table: sends OPTIONS to every peer. Default: `false`.
    #[serde(default)]
    pub(super) probe: ProbeSwitch,
    /// Among the trunk's sources, only those in these countries may send requests (two letters of
    /// ISO 3166-1). Needs `guard.country-file`. Default: all.
    #[serde(default)]
    pub(super) allow_countries: Vec<Spanned<String>>,
    /// Sources in these countries may not.
    #[serde(default)]
    pub(super) deny_countries: Vec<Spanned<String>>,
    /// Calls in both directions together, ringing ones included. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second in both directions; bursts of one second's worth. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
    /// The kbit/s that the media of all its calls may take in each direction
    /// ([mobile.md](mobile.md#admission-by-bandwidth)). Default: no limit.
    pub(super) max_kbps: Option<u32>,
    /// Host of R-URI and To in requests to it; a proxy changes only the R-URI. Default: the peer's host, or in a
    /// proxy the host that the request has.
    pub(super) domain: Option<String>,
    /// Host of From and identity headers in requests to it. Default: the SBC's advertised one.
    pub(super) from_domain: Option<String>,
    /// User part of From in requests to it, in place of the caller's number: a text, or `"{account}"`
    /// for the user of `register` or else of `credentials` ([dialects.md](dialects.md)). Default: the
    /// caller.
    pub(super) from_user: Option<Spanned<String>>,
    /// A further header for the caller's number: `"p-preferred-identity"`, `"p-asserted-identity"`,
    /// `"remote-party-id"` or `"none"`. Default: the first with `from-user`, else `"none"`.
    pub(super) caller_in: Option<CallerHeader>,
    /// The place of the dialled number in its calls and messages: `"ruri"`, `"to"`,
    /// `"p-called-party-id"` or `"p-preferred-identity"`. Default: `"ruri"`.
    #[serde(default)]
    pub(super) dialled_in: DialledHeader,
    /// User part of the SBC's Contact: a text, `"{account}"`, or `"{number}"` for the number on the
    /// SBC's side of the call. Default: that of `register`, else none.
    pub(super) contact_user: Option<Spanned<String>>,
    /// Host name in the SBC's Contact, by which Microsoft Teams knows a customer
    /// ([dialects.md](dialects.md#several-customers-of-teams)). Default: the SBC's advertised one.
    pub(super) contact_host: Option<Spanned<String>>,
    /// The trunk group in the SBC's Contact (RFC 4904). Default: none.
    pub(super) tgrp: Option<Spanned<String>>,
    /// The domain or number in which `tgrp` is unique. Default: none.
    pub(super) trunk_context: Option<Spanned<String>>,
    /// `true`: numbers in Request-URI, From, To and Contact towards it get `user=phone`. `false`: they lose it. Default: as
    /// the other side wrote them.
    pub(super) user_phone: Option<bool>,
    /// The Request-URI towards it names the transport, as in `;transport=tls`, even if its host is `domain`.
    /// Default: `false`.
    #[serde(default)]
    pub(super) transport_param: bool,
    /// `false`: it gets no re-INVITE and no UPDATE, and has no session timer. The SBC absorbs hold and
    /// transfers ([dialects.md](dialects.md#peers-that-take-no-re-invite)). Default: `true`.
    pub(super) reinvite: Option<Spanned<bool>>,
    /// Inside the trust domain (RFC 3325): P-Asserted-Identity, Diversion and History-Info are
    /// believed from it and sent to it, otherwise neither ([headers.md](headers.md)). Default:
    /// `false`.
    #[serde(default)]
    pub(super) trusted: bool,
    /// For the trunk of `[registrar]`: its users may call with any From, as a PBX does that forwards a
    /// call with the original caller's number. Otherwise such a call gets 403. See
    /// [phones.md](phones.md#pbxs-that-register). Default: `false`.
    #[serde(default)]
    pub(super) foreign_callers: bool,
    /// The prices of calls to it, for groups with `order = "price"`.
    pub(super) rates: Option<Spanned<Rates>>,
    /// Codecs that its calls may use. Default: all.
    #[serde(default)]
    pub(super) codecs: Codecs,
    /// Changes of the user parts in its requests, before anything else reads them. Make numbers
    /// international here: lookups, scripts, routes and prices see the result.
    #[serde(default)]
    pub(super) translate_in: Vec<Translate>,
    /// Changes of the user parts in requests to it, after the route's strip and prepend.
    #[serde(default)]
    pub(super) translate_out: Vec<Translate>,
    /// Latching: the method that finds the source of its media. `"off"`: as SDP says, from any port
    /// of that host. `"auto"`: learnt, with preference for SDP. `"force"`: learnt from packets
    /// alone (far-end NAT). See [media.md](media.md#latching). Default: `"auto"`.
    #[serde(default)]
    pub(super) latch: Latch,
    /// `"plain"`, `"sdes"`, `"dtls"`, `"optional"` or `"end-to-end"`: the encryption of its media.
    /// Without it, the SBC takes what the trunk offers and offers what the other side uses. See
    /// [srtp.md](srtp.md). Default: not set.
    pub(super) media_security: Option<MediaSecurity>,
    /// With `media-security = "sdes"`: the SBC offers and answers ICE, as a lite agent. With DTLS
    /// it always does. Default: `false`.
    #[serde(default)]
    pub(super) ice: bool,
    /// For a peer that is a lite agent of ICE, such as WhatsApp: the SBC sends the connectivity checks, and
    /// begins the DTLS handshake if it may choose. Default: `false`.
    #[serde(default)]
    pub(super) full_ice: bool,
    /// In-dialog requests go to the address that its last request came from, not to its Contact
    /// (far-end NAT). Default: `false`.
    #[serde(default)]
    pub(super) symmetric: bool,
    /// 401 and 407 of the trunk that `credentials` do not answer go on to the phones, and the
    /// phones' credentials for other realms than the SBC's go to the trunk. With `false`, the phone
    /// gets 403 instead of the challenge, and its credentials do not cross. Default: `true` for a
    /// trunk of `[[registrar.upstream]]`, else `false`.
    #[serde(default)]
    pub(super) pass_challenges: Option<Spanned<bool>>,
    /// `"ipv4"` or `"ipv6"` for its media; `"auto"` follows its SDP or signalling address. Default:
    /// `"auto"`.
    #[serde(default)]
    pub(super) media_family: MediaFamily,
    /// `"inactive"`: SDP to it says `a=inactive` instead of `sendonly` or `recvonly`. Microsoft
    /// Teams accepts no other hold; its users then hear no music on hold from the other side.
    /// Default: `"pass"`.
    #[serde(default)]
    pub(super) hold: Hold,
    /// The form of DTMF: `"auto"` (as its SDP says), `"rfc4733"`, `"info"` or `"inband"`. With any
    /// but the first, the SBC converts ([audio.md](audio.md#dtmf)). Default: `"auto"`.
    #[serde(default)]
    pub(super) dtmf: DtmfMode,
    /// `"g711"`: it has no T.38, so the SBC is the gateway if the other side asks for that
    /// ([audio.md](audio.md#fax)). Default: `"pass"`.
    #[serde(default)]
    pub(super) fax: FaxMode,
    /// The announcement (a `[[sound]]`) that its callers hear before a refusal, by status or by the
    /// words `busy`, `declined`, `unavailable`, `unknown` and `other`: `{ unknown =
    /// "no-such-number" }`. Default: none.
    #[serde(default)]
    pub(super) announce: BTreeMap<String, Spanned<String>>,
    /// The ringback tone (a `[[sound]]`) that its callers hear while the target rings. Default:
    /// none.
    pub(super) ringback: Option<Spanned<String>>,
    /// The music on hold (a `[[sound]]`) that it hears while the other side holds the call.
    /// Default: none.
    pub(super) hold_music: Option<Spanned<String>>,
    /// In an answered call, it gets a packet of silence whenever it has got no RTP for this long:
    /// from 1 s to 5 min ([media.md](media.md#rtp-keepalive)). Default: none.
    pub(super) rtp_keepalive: Option<Spanned<Span>>,
    /// It gets RTCP from the SBC whenever the other side sends none, and not only on hold and while the
    /// SBC transcodes or plays ([audio-rules.md](audio-rules.md#rtcp)). Default: `false`.
    #[serde(default)]
    pub(super) rtcp_reports: bool,
    /// SDP to it always states the bandwidth of audio, by `b=AS`, `b=RS` and `b=RR`
    /// ([media-rules.md](media-rules.md#bandwidth-in-sdp)). Default: `false`.
    #[serde(default)]
    pub(super) sdp_bandwidth: bool,
    /// If the mean MOS of the audio from it is below this for a minute, there is an event
    /// ([audio.md](audio.md#voice-quality-mos)). Default: `3.5`.
    pub(super) min_mos: Option<Spanned<f64>>,
    /// Every INVITE and re-INVITE to it has an offer, also if the other side has made none. The SBC
    /// then offers G.711, and the codecs that `codecs` of either trunk names among G722, G729 and
    /// opus. Default: `false`.
    #[serde(default)]
    pub(super) early_offer: bool,
    /// Its callers get [one early dialog](media-rules.md#one-early-dialog) and one SDP answer, however many
    /// targets ring. Default: only on WebSocket, with `media-security = "dtls"`, and with `reinvite = false`.
    pub(super) one_early_dialog: Option<bool>,
    /// REFER from it: `"pass"` gives it to the other side, `"carry-out"` lets the SBC call the
    /// transfer target itself, `"refuse"` answers 403. See [trunks.md](trunks.md#transfers).
    /// Default: `"pass"`.
    #[serde(default)]
    pub(super) transfers: Transfers,
    /// `false` is the same as `transfers = "refuse"`. Default: `true`.
    #[serde(default = "yes")]
    pub(super) refer: bool,
    /// OPTIONS from it that names a user is routed like a call; otherwise the SBC answers every
    /// OPTIONS itself. Default: `false`.
    #[serde(default)]
    pub(super) route_options: bool,
    /// NOTIFY from it without a subscription is routed like a MESSAGE (MWI of old PBXs); otherwise
    /// 481. Default: `false`.
    #[serde(default)]
    pub(super) unsolicited_notify: bool,
    /// Reliable provisional responses are offered to it. Default: `true`.
    #[serde(default = "yes")]
    pub(super) rel100: bool,
    /// Preconditions (RFC 3312) in calls to it. `"pass"`: it gets those of the caller. `"never"`: the
    /// SBC fulfils them first. `"always"`: the SBC adds its own if the caller has none
    /// ([mobile.md](mobile.md#preconditions)). Default: `"pass"`.
    #[serde(default)]
    pub(super) preconditions: PreconditionMode,
    /// `"gated"`: INVITEs to it offer P-Early-Media. In its calls, the caller is heard before the answer
    /// only if a `trusted` callee authorises that ([headers.md](headers.md#p-early-media)). Default:
    /// `"pass"`.
    #[serde(default)]
    pub(super) early_media: EarlyMedia,
    /// INVITEs to it, and the responses to its own, have
    /// [P-Charging-Vector](headers.md#p-charging-vector). Default: `false`.
    #[serde(default)]
    pub(super) charging_vector: bool,
    /// With `charging-vector`: the name of your network in `orig-ioi` and `term-ioi`. Default:
    /// `from-domain`, or the SBC's advertised host.
    pub(super) ioi: Option<Spanned<String>>,
    /// With `charging-vector`: the name, of letters and digits, that the SBC adds to `transit-ioi` in calls
    /// from other networks. Default: none.
    pub(super) transit_ioi: Option<Spanned<String>>,
    /// The name of a zone whose peers reach each other. Media between trunks of one zone does not pass
    /// the SBC ([media.md](media.md#direct-media)). Default: none.
    pub(super) direct_media: Option<String>,
    /// Media between two of its phones behind one NAT does not pass the SBC. Default: `false`.
    #[serde(default)]
    pub(super) direct_media_behind_nat: bool,
    /// Its calls need credit from [`[prepaid]`](#prepaid), also those that it forwards or transfers, and so
    /// do its SMS. Its REFER and its 3xx never pass to the other side.
    /// Default: `false`.
    #[serde(default)]
    pub(super) prepaid: bool,
    /// Headers that cross besides the SBC's own.
    #[serde(default)]
    pub(super) headers: Headers,
    /// INVITEs to it have a signed statement about the caller (`[stir]`). Default: `false`.
    #[serde(default)]
    pub(super) signed: bool,
    /// The STIR/SHAKEN attestation of calls from this trunk: `"A"`, the caller is a customer and
    /// may use its number; `"B"`, it is a customer; `"C"`, neither is known. Default: `"C"`.
    pub(super) attestation: Option<Spanned<String>>,
    /// Content types, besides SDP, that cross: `"application/isup"`, `"application/*"`,
    /// `"*"`. A body crosses if both trunks list it ([headers.md](headers.md)). Default: `"*"` if
    /// `trusted`, else none.
    pub(super) bodies: Option<Vec<Spanned<Box<str>>>>,
    /// 3xx from it: `"follow"` calls the contacts that are configured destinations, `"pass"` gives
    /// it to the caller, `"refuse"` counts as a failure. Default: `"follow"`.
    #[serde(default)]
    pub(super) redirects: Redirects,
    /// The headers that show a `trusted` trunk who forwarded a call: `"diversion"`,
    /// `"history-info"` or `"both"`. Default: `"diversion"`.
    #[serde(default)]
    pub(super) diversions: Diversions,
    /// User names and passwords for its challenges.
    #[serde(default)]
    pub(super) credentials: Vec<Credential>,
    /// Addresses that this node registers with the trunk.
    #[serde(default)]
    pub(super) register: Vec<Spanned<Register>>,
    /// The conditions under which a call goes on to the next hop.
    #[serde(default)]
    pub(super) failover: Failover,
    /// Session timer of its calls.
    #[serde(default)]
    pub(super) session_timer: SessionTimer,
    /// Whether calls from and to it are recorded: `"always"`; `"offered"`, if an application or one of the
    /// two sides asks for it; or `"required"`, which refuses or ends a call that cannot be recorded. See
    /// [recording.md](recording.md). Default: none.
    pub(super) record: Option<Spanned<RecordMode>>,
    /// The destinations of its recordings: `"file"`, and names of recorders. Default: all that
    /// `[recording]` has.
    #[serde(default)]
    pub(super) record_to: Vec<Spanned<String>>,
    /// As in `[calls]`, for this trunk. Default: `[calls]`.
    pub(super) max_duration: Option<Span>,
    /// As in `[calls]`, for this trunk. Default: `[calls]`.
    pub(super) ring_timeout: Option<Span>,
    /// The alarms about its calls that are never raised: any of `"calls-to"`, `"calls-from"`,
    /// `"asr"`, `"mos"`, `"no-audio"` ([metrics.md](metrics.md#alarms-about-calls)). Default: none.
    #[serde(default)]
    pub(super) mute_alarms: Vec<CallCheck>,
    /// The thresholds of those alarms.
    #[serde(default)]
    pub(super) alarms: super::alarms::RawAlarms,
    /// Only in a class: the [bounds of a portal](#classportal). Default: none.
    pub(super) portal: Option<Spanned<super::portal::RawBounds>>,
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
/// Keys for many trunks. A class has a `name`, and any other key of [`[[trunk]]`](#trunk) except
/// `class`. A trunk's own keys win over those of its class, and those over the keys of a
/// `platform`. Tables such as `codecs` are joined key by key; lists, `rates` and `tls-certificate`
/// are replaced as a whole. In `source` of a route, the name stands for all trunks of the class.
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
    /// Time between two probes of one peer. Default: `"10s"`.
    pub(super) interval: Span,
    /// A probe fails if there is no answer within this time. Default: `"2s"`.
    pub(super) timeout: Span,
    /// Answers in a row after which a peer is up. Its very first answer is enough. Default: `2`.
    pub(super) up_after: u32,
    /// Failures in a row after which a peer is down. Default: `3`.
    pub(super) down_after: u32,
}

impl Default for Probe {
    fn default() -> Probe {
        let p = sbc_core::routing::ProbePolicy::default();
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
/// The rate deck of the trunk: `file`, or `sql` with `database`. A file has lines
/// `prefix,price[,from[,until]]`: the price of a minute with up to six places or `blocked`, and its
/// first and last day in UTC. See [Rate decks](#rate-decks) for the forms that are read. A deck
/// may be [part of the cluster's versions](changes.md#rate-decks). Any other is read again once it has
/// changed and then stayed the same for 5 seconds.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Rates {
    /// The file.
    pub(super) file: Option<Spanned<PathBuf>>,
    /// A query for rows of prefix and price and, if wanted, beginning and end: dates, times or Unix
    /// times.
    pub(super) sql: Option<String>,
    /// PostgreSQL or MySQL, as in `[registrar.sql]`.
    pub(super) database: Option<Spanned<SecretText>>,
    /// PEM file of authorities for the database. Default: the system's.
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
    /// Only these. Default: all.
    pub(super) allow: Vec<Box<str>>,
    /// Never these; wins over `allow`.
    pub(super) deny: Vec<Box<str>>,
    /// These first, in this order.
    pub(super) prefer: Vec<Box<str>>,
    /// Offers to the trunk get these, if they lack them, and the SBC transcodes if one is chosen:
    /// PCMU, PCMA, G722, G729, opus, AMR, AMR-WB ([audio.md](audio.md#codecs)). Default: `[]`.
    pub(super) transcode: Vec<Spanned<String>>,
    /// The trunk gets packets of its `ptime` also in calls that need no transcoding. They then leave
    /// the kernel relay ([audio.md](audio.md#packet-time)). Default: `false`.
    pub(super) repacketize: bool,
    /// Bits per second of Opus that is transcoded for the trunk, 6000 to 64000. Default: `24000`.
    pub(super) opus_bit_rate: Option<Spanned<u32>>,
    /// Opus that is transcoded for the trunk has in-band forward error correction. Default: `false`.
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
    /// ([dialects.md](dialects.md#numbers-in-headers)). Default: all but `"refer-to"`.
    #[serde(default)]
    pub(super) fields: Vec<Field>,
    /// Regular expression on the user part; for a URN, on all of it: `"^urn:service:sos.*"` with
    /// `replace = "112"` gives a trunk that takes only SIP URIs `sip:112@…`.
    #[serde(rename = "match")]
    pub(super) pattern: Pattern,
    /// Further regular expressions that the user part must all match. Default: none.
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
/// A header that is not the SBC's own crosses only if the trunk that it came from accepts it and
/// the trunk that it goes to passes it. `*` at the end matches any rest. [headers.md](headers.md)
/// says what becomes of each header.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Headers {
    /// Names taken from its messages.
    pub(super) accept: Vec<Spanned<Box<str>>>,
    /// Names written into messages to it.
    pub(super) pass: Vec<Spanned<Box<str>>>,
    /// Headers added to its dialog-starting requests.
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
    /// Requested time; the registrar decides. 10 s to 7 days. Default: `"1h"`.
    pub(super) expires: Option<Spanned<Span>>,
    /// User part of the SBC's Contact. Calls from the trunk are addressed to it. Default: the AOR's
    /// user.
    pub(super) contact_user: Option<String>,
    /// The way to recognise calls from the trunk: `"source"` as with any trunk, or `"contact"`:
    /// also by the SBC's Contact, which then has a parameter that nobody can guess. Default:
    /// `"source"`.
    #[serde(default, rename = "match")]
    pub(super) matching: RegisterMatch,
    /// Pause after a failure. Each further failure doubles it, up to `retry-max`; up to half of it
    /// is taken off at random. Default: `"10s"`.
    pub(super) retry: Option<Spanned<Span>>,
    /// Longest pause. Default: `"10m"`.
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
/// Used when the trunk challenges with this realm; no other realm gets an answer.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Credential {
    /// Realm of the challenge; `"*"` answers every realm.
    pub(super) realm: Spanned<String>,
    /// User name of the digest.
    pub(super) username: String,
    /// One of this, `password-file` and `ha1-md5` is needed.
    pub(super) password: Option<SecretText>,
    /// File that holds the password.
    pub(super) password_file: Option<Spanned<PathBuf>>,
    /// Hex of MD5 of `username:realm:password`, if the password is not known. It answers only MD5.
    pub(super) ha1_md5: Option<Spanned<SecretText>>,
}

/// `[trunk.failover]`
///
/// If a name does not resolve or a connection fails, the call always goes on to the next hop.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Failover {
    /// Final statuses that go on to the next hop. Default: `[408, 500, 502, 503, 504]`.
    pub(super) codes: Option<Vec<Spanned<u16>>>,
    /// An INVITE without any response for this long counts as 408; `"off"` leaves it to timer B.
    /// Default: `"5s"`.
    pub(super) no_answer: Option<SpanOrOff>,
    /// The post-dial timer: an INVITE with no response but 100 for this long is cancelled, and counts as
    /// 408; or `"off"`. Default: `"20s"`, but only if another target is left, and not for phones.
    pub(super) no_progress: Option<SpanOrOff>,
    /// A number that [has rung](trunk-rules.md#failover-by-progress) by this trunk is rung again by the
    /// next target. Default: only if `codes` has 480, 486, 600 or 603, the answers of a phone.
    pub(super) after_ringing: Option<bool>,
}

/// `[trunk.session-timer]`
///
/// RFC 4028.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct SessionTimer {
    /// `"off"`; `"accept"`: if the peer asks for it; `"require"`: always, and refreshed by the SBC
    /// where the peer cannot. Default: `"require"`.
    pub(super) mode: Option<SessionTimerMode>,
    /// Session-Expires that the SBC asks for. Default: `"30m"`.
    pub(super) expires: Option<Spanned<Span>>,
    /// Shorter times get 422. Default: `"90s"`.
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
    /// Another order for each call. `"round-robin"`: begins with the next trunk; `"caller"`: calls
    /// of one caller begin with the same trunk; `"least-calls"`: with the least busy one for its
    /// weight; `"quality"`: at random, by weight, answer ratio and post-dial delay; `"price"`: the
    /// cheapest first, then the better one, without those that have no rate for the number.
    /// `"call-id"`, `"user"`, `"domain"`: like `"caller"`, by [another key](trunk-rules.md#hashing-orders).
    /// Default: as listed, or by `weights`.
    pub(super) order: Option<Strategy>,
    /// One number per trunk: each call draws the order in proportion to the weights; weight 0 comes
    /// last.
    pub(super) weights: Option<Spanned<Vec<u32>>>,
    /// A call tries only so many of the usable trunks. Default: all.
    pub(super) max_trunks: Option<Spanned<usize>>,
    /// Calls that the group carries. Default: no limit.
    pub(super) max_calls: Option<u32>,
    /// New calls per second. Default: no limit.
    pub(super) max_cps: Option<Spanned<f64>>,
}

/// `[[route]]`
///
/// Routes are tried in the order of the file, and the first one whose conditions all hold decides.
/// Without such a route a call gets 404. User parts are matched after the source trunk's
/// `translate-in`. A route needs exactly one of `target`, `prefixes`, `numbers` and `reject`.
///
/// A prefix file has lines `prefix,target[,strip[,prepend]]`; the target is a group, a trunk or
/// `reject` (403). A prefix is 1 to 24 of `0-9 + * # a-f`, or `any`. A million prefixes load in
/// about a second and need about 20 MB. See [Lists and tables](#lists-and-tables) for the forms that
/// are read, and [Prefix files](policy.md#prefix-files) for lists of targets and conditions.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct Route {
    /// For logs and [CDRs](call-records.md). Default: `route-N`.
    pub(super) name: Option<Spanned<String>>,
    /// Source trunks, or their classes. Default: any.
    pub(super) source: Vec<Spanned<String>>,
    /// Realms of the source's interface. Default: any.
    pub(super) realm: Vec<Spanned<String>>,
    /// Requests that open a call, a subscription or nothing: `INVITE`, `MESSAGE`, `SUBSCRIBE`,
    /// `PUBLISH`, `NOTIFY`, `REFER`, `OPTIONS`; for a proxy also `REGISTER` and unknown methods. Default: any.
    pub(super) methods: Vec<Spanned<String>>,
    /// Event packages of SUBSCRIBE, PUBLISH and NOTIFY, such as `"message-summary"`. Other requests do
    /// not match then. Default: any.
    pub(super) events: Vec<Spanned<String>>,
    /// R-URI user begins with one of these. Default: any.
    pub(super) ruri: Vec<Box<str>>,
    /// R-URI user matches. Default: any.
    pub(super) ruri_regex: Option<Spanned<Pattern>>,
    /// From user begins with one of these. Default: any.
    pub(super) from: Vec<Box<str>>,
    /// From user matches. Default: any.
    pub(super) from_regex: Option<Spanned<Pattern>>,
    /// To user begins with one of these. Default: any.
    pub(super) to: Vec<Box<str>>,
    /// To user matches. Default: any.
    pub(super) to_regex: Option<Spanned<Pattern>>,
    /// R-URI host is one of these. Default: any.
    pub(super) domain: Vec<Box<str>>,
    /// From host is one of these. Default: any.
    pub(super) from_domain: Vec<Box<str>>,
    /// The registered user that dials, forwards or transfers is one of these, whatever its From: its first
    /// address, as `name@domain` or, without `tenants`, as `name`. Default: any sender.
    pub(super) user: Vec<Spanned<String>>,
    /// The domain of that user is one of these. Default: any sender.
    pub(super) tenant: Vec<Spanned<String>>,
    /// The R-URI names a user of the registrar or an alias, whether or not a phone is registered. Users
    /// that only a database or RADIUS knows do not count. Default: `false`.
    pub(super) for_users: bool,
    /// Hours of the day, `"08:00-18:00"`, in `guard.time-zone`. Default: all.
    pub(super) hours: Option<Spanned<String>>,
    /// Days of the week on which these hours begin: `["mon", "tue"]`. Default: all.
    pub(super) days: Vec<Spanned<String>>,
    /// A group or a trunk.
    pub(super) target: Option<Spanned<String>>,
    /// A prefix file: the longest prefix of the R-URI user decides. A number that is not in it goes
    /// on to the next route.
    pub(super) prefixes: Option<Spanned<PathBuf>>,
    /// That file has numbers without `+` on purpose, so `check` does not suspect a spreadsheet.
    /// Default: `false`.
    pub(super) bare_numbers: bool,
    /// The cluster's [table of numbers](customers.md#numbers) decides. A number that is not in it
    /// goes on to the next route. Default: `false`.
    pub(super) numbers: bool,
    /// A status from 400 to 699.
    pub(super) reject: Option<Spanned<u16>>,
    /// The caller gets the targets in a [302](redirect-server.md), and calls them itself. Without `target`,
    /// `prefixes` and `numbers` it gets its own Request-URI. The route takes only calls. Default: `false`.
    pub(super) redirect: bool,
    /// Further content of the 302: `"identity"`, the caller's STIR/SHAKEN signature as a header;
    /// `"contact-identity"`, the same inside each Contact; `"routing-number"`, `npdi` and `rn` from the
    /// lookup of portability. Default: none.
    pub(super) redirect_with: Vec<Spanned<RedirectExtra>>,
    /// Number of characters to remove from the front of the R-URI user. Default: `0`.
    pub(super) strip: usize,
    /// Text to put in front after that. Default: `""`.
    pub(super) prepend: Box<str>,
    /// As `announce` of a trunk, and before that. Default: none.
    pub(super) announce: BTreeMap<String, Spanned<String>>,
    /// An `[[application]]` that decides where each call goes. If it does not, the route's own
    /// target applies. Emergency calls do not ask it. Default: none.
    pub(super) control: Option<Spanned<String>>,
    /// As for a trunk, for the calls of this route. Default: none.
    pub(super) record: Option<Spanned<RecordMode>>,
    /// As for a trunk. Default: all that `[recording]` has.
    pub(super) record_to: Vec<Spanned<String>>,
    /// For a route between interfaces with `mode = "proxy"`: the way in which it forwards.
    pub(super) proxy: Option<Spanned<super::proxy::RawOptions>>,
}
