//! A trunk: one neighbour on one interface, with everything that calls need to know about it.
//!
//! `group.rs` orders the trunks of a group; `health.rs` has the state of the peers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use media_types::{AudioCodec, Latch};
use sbc_base::cidr::Cidr;

use super::admission::{CallLimits, Gate};
use super::audio::{AudioPolicy, DtmfMode};
use super::bandwidth::Bandwidth;
use super::core_registrar::{CoreRegistrar, ImsPolicy};
use super::dialect::Dialect;
use super::health::{Health, PeerHealth, ProbePolicy};
use super::number::{Numbers, Translation};
use super::number_set::NumberSet;
use super::policy::{
    CodecPolicy, Compression, Credential, DirectMedia, Diversions, EarlyMedia, FailoverPolicy,
    HeaderPolicy, Hold, MediaSecurity, PreconditionMode, Redirects, SessionTimerPolicy, Transfers,
    VectorPolicy,
};
use super::quality::Quality;
use super::rates::{Deck, Price};
use super::recording::RecordPolicy;
use super::registration::{Account, RegisterConfig, Registration};
use crate::net::{InterfaceId, Mode, ResolveQuery, Transport, WAITING_ROOM};
use crate::sip::HeaderName;
use crate::stir::{AttestationPolicy, SigningCounts};

/// Identifies a trunk while the process runs: a trunk keeps its id across reloads, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TrunkId(pub u32);

/// One destination of requests to the trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Address literal without brackets, or a domain name for RFC 3263.
    pub host: Arc<str>,
    /// `None` for the port of the SRV records (names, RFC 3263) or the default port (literals).
    pub port: Option<u16>,
    /// `None` to select it by RFC 3263.
    pub transport: Option<Transport>,
}

impl Peer {
    /// The address if the host is a literal.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok()
    }

    /// The query for the resolver, which answers at once for literals.
    pub fn resolve_query(&self, interface: InterfaceId) -> ResolveQuery {
        ResolveQuery {
            host: self.host.to_string(),
            port: self.port,
            transport: self.transport,
            sips: false,
            interface,
            affinity: None,
        }
    }
}

/// A network that requests of the trunk come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    pub net: Cidr,
    /// Restricts the source to one transport; `None` for all.
    pub transport: Option<Transport>,
    /// Restricts the source to one port; `None` for all. It distinguishes trunks that share an
    /// address.
    pub port: Option<u16>,
}

/// Declares a struct together with its `Default`. A field such as `pub enabled: bool = true` has
/// that default; a field without `=` has the default of its type.
macro_rules! with_defaults {
    ($(#[$meta:meta])* pub struct $name:ident {
        $($(#[$doc:meta])* pub $field:ident: $type:ty $(= $default:expr)?,)*
    }) => {
        $(#[$meta])*
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> $name {
                $name { $($field: with_defaults!(@value $($default)?),)* }
            }
        }
    };
    (@value) => { Default::default() };
    (@value $default:expr) => { $default };
}

with_defaults! {
    /// The configuration of a trunk.
    #[derive(Clone, Debug)]
    pub struct TrunkConfig {
        pub name: Arc<str>,
        /// A name by which routes take the calls of many trunks.
        pub class: Option<Arc<str>>,
        pub interface: InterfaceId = InterfaceId(0),
        /// OPTIONS for a user is routed like a call instead of being answered by the SBC.
        pub route_options: bool,
        /// NOTIFY without a subscription is routed like a MESSAGE (MWI of old PBXs).
        pub unsolicited_notify: bool,
        /// Realm of the interface, for route matches.
        pub realm: Arc<str>,
        /// Mode of the interface.
        pub mode: Mode,
        /// Empty for a trunk that only calls the SBC.
        pub peers: Vec<Peer>,
        /// The trunk represents the phones of the registrar: calls go to the contacts of the called
        /// user. Its only peer is the served domain, which is never resolved.
        pub users: bool,
        /// If empty, the addresses of the peers are the sources. [`super::Routing::learn`] sets those
        /// of peers with a domain name.
        pub sources: Vec<Source>,
        /// The trunk has no sources, not even its peers.
        pub outbound_only: bool,
        /// The tenant that the trunk's bot belongs to. The bot reaches users as a phone of that tenant does.
        pub bot_tenant: Option<Box<str>>,
        /// The cell of a fleet that has all its calls.
        pub cell: Option<Arc<str>>,
        /// New requests to it leave through the front of the fleet.
        pub through_front: bool,
        /// Initial state; `sbcctl trunks disable` changes the current one.
        pub enabled: bool = true,
        pub probe: Option<ProbePolicy>,
        pub limits: CallLimits,
        /// The limit for the media of all its calls, in each direction.
        pub max_kbps: Option<u32>,
        /// Host of R-URI and To in requests to the trunk; `None` for the peer's host.
        pub domain: Option<Arc<str>>,
        /// Host of From and identity headers in requests to the trunk; `None` for the SBC's advertised
        /// one.
        pub from_domain: Option<Arc<str>>,
        pub dialect: Dialect,
        /// `false`: the peer gets no re-INVITE and no UPDATE, so the SBC absorbs every change of the call.
        pub takes_reinvites: bool = true,
        /// The trunk is inside the trust domain (RFC 3325): the SBC accepts identity, Diversion and
        /// History-Info headers from it and sends them to it. Untrusted trunks neither set nor get
        /// them.
        pub trusted: bool,
        /// Registered users may call with any From, as a PBX does that forwards calls.
        pub foreign_callers: bool,
        /// The prices of calls to the trunk.
        pub deck: Option<Arc<Deck>>,
        pub codecs: CodecPolicy,
        pub audio: AudioPolicy,
        pub translate_in: Vec<Translation>,
        pub translate_out: Vec<Translation>,
        pub latch: Latch,
        /// `None` takes what the trunk offers, and offers it what the other side of the call uses.
        pub media_security: Option<MediaSecurity>,
        /// Whether ICE is used with SDES-SRTP, in offers and answers. DTLS-SRTP always offers ICE.
        pub ice: bool,
        /// We send connectivity checks, whatever the interface says, and begin DTLS with a lite agent.
        pub full_ice: bool,
        /// The peer is behind NAT: requests inside a dialog go to the source of its last request, not
        /// to its Contact.
        pub symmetric: bool,
        /// Whether media uses IPv6; `None` follows the SDP of the trunk or its signalling address.
        pub media_ipv6: Option<bool>,
        pub transfers: Transfers,
        pub hold: Hold,
        /// Every INVITE to the trunk has an offer. The SBC makes one if the other side has made none.
        pub early_offer: bool,
        /// The bodies of requests and responses to the trunk are compressed.
        pub compression: Option<Compression>,
        /// Whether its callers get all responses in one dialog. `None`: only browsers do.
        pub one_early_dialog: Option<bool>,
        /// Reliable provisional responses (RFC 3262) are offered to the trunk.
        pub rel100: bool = true,
        pub preconditions: PreconditionMode,
        pub early_media: EarlyMedia,
        /// `None` unless the SBC writes P-Charging-Vector for the trunk.
        pub charging_vector: Option<VectorPolicy>,
        /// Each audio stream in our SDP has `b=AS`, `b=RS` and `b=RR`.
        pub states_bandwidth: bool,
        pub direct_media: DirectMedia,
        /// Its calls need credit, also those that it forwards or transfers.
        pub is_prepaid: bool,
        /// Its gateway tells the sender of a text about a failure. The SMS gateway cannot, because it has
        /// confirmed the text to the SMSC already.
        pub reports_failed_texts: bool,
        pub headers: HeaderPolicy,
        /// INVITEs to the trunk get an Identity header with a signed PASSporT (RFC 8224).
        pub signed: bool,
        /// The trunk of the service that signs these INVITEs in place of our key.
        pub signed_by: Option<Arc<str>>,
        /// The attestation level in the PASSporTs for callers of this trunk.
        pub attestation: AttestationPolicy = AttestationPolicy::GATEWAY,
        /// The operator expects other providers' signatures here: it has set attestation C, or verifies them.
        pub expects_signatures: bool,
        /// The numbers that its callers own, besides those that the table of numbers gives it.
        pub callers: Option<Arc<NumberSet>>,
        /// The number that a screening rule presents in place of a caller's.
        pub caller_id: Option<Arc<str>>,
        /// Types of bodies other than SDP that may cross; `None` for all if the trunk is trusted,
        /// otherwise for none.
        pub bodies: Option<Vec<Box<str>>>,
        /// Reaction to a 3xx response of the trunk to an INVITE.
        pub redirects: Redirects,
        pub diversions: Diversions,
        /// Credentials for 401 and 407 challenges, each for its realm only.
        pub credentials: Vec<Credential>,
        /// The SBC's own realms, if challenges are relayed. Challenges of the trunk that `credentials`
        /// do not answer then go to the phones, and the phones' credentials go to the trunk, except
        /// those for these realms. `None` turns such challenges into 403.
        pub pass_challenges: Option<Arc<[Box<str>]>>,
        /// Set if phones register with its peers through the SBC.
        pub core: Option<Arc<CoreRegistrar>>,
        /// Addresses of record that the SBC registers with the trunk.
        pub register: Vec<RegisterConfig>,
        pub failover: FailoverPolicy,
        pub session_timer: SessionTimerPolicy,
        /// `None` if the trunk does not ask for its calls to be recorded.
        pub record: Option<RecordPolicy>,
        /// Maximum duration of a call; then both sides get a BYE.
        pub max_duration: Option<Duration>,
        /// The time before the maximum duration at which both sides hear [`TrunkConfig::WARNING_TONE`].
        pub max_duration_warning: Option<Duration>,
        /// Maximum time that an INVITE to the trunk may ring. Then it is cancelled, and the call fails
        /// over or ends.
        pub ring_timeout: Option<Duration>,
    }
}

impl TrunkConfig {
    /// Whether targets of this trunk also have the numbers before `translate-out`. The contacts of a
    /// user may belong to several trunks of phones, which translate them differently.
    pub(crate) fn keeps_plain_numbers(&self) -> bool {
        self.signed || (self.users && !self.translate_out.is_empty())
    }

    /// A trunk with the defaults of `docs/reference/configuration.md`.
    pub fn new(name: &str, interface: InterfaceId) -> TrunkConfig {
        TrunkConfig { name: name.into(), interface, ..TrunkConfig::default() }
    }

    /// The configured sources, or the addresses of literal peers if none are configured.
    pub fn effective_sources(&self) -> Vec<Source> {
        if !self.sources.is_empty() || self.outbound_only {
            return self.sources.clone();
        }
        let literal = self.peers.iter().filter_map(Peer::ip);
        literal.map(|ip| Source { net: Cidr::host(ip), transport: None, port: None }).collect()
    }

    /// See [`Trunk::is_open`].
    pub fn is_open(&self) -> bool {
        // The widest private network is fc00::/7.
        let is_wide = |source: &Source| source.net.prefix_len() < 7;
        self.users || (self.mode == Mode::Proxy && self.sources.iter().any(is_wide))
    }

    /// Whether it is an open trunk of the proxy.
    pub fn is_open_proxy(&self) -> bool {
        self.mode == Mode::Proxy && self.is_open()
    }

    /// The name of the trunk of [`WAITING_ROOM`]. No trunk of a file can have it.
    pub const WAITING_ROOM: &str = "(queues)";

    /// The name of the built-in sound for `max_duration_warning`.
    pub const WARNING_TONE: &'static str = "(warning)";

    /// The trunk of [`WAITING_ROOM`], on the internal interface.
    pub fn waiting_room(interface: InterfaceId) -> TrunkConfig {
        let host = WAITING_ROOM.ip().to_string().into();
        let peer = Peer { host, port: Some(WAITING_ROOM.port()), transport: Some(Transport::Udp) };
        TrunkConfig {
            peers: vec![peer],
            outbound_only: true,
            media_security: Some(MediaSecurity::Plain),
            latch: Latch::Internal,
            early_offer: true,
            preconditions: PreconditionMode::Never,
            ..TrunkConfig::new(TrunkConfig::WAITING_ROOM, interface)
        }
    }

    /// Whether its peers are another system, and neither registered phones nor a part of the SBC.
    pub fn leads_to_network(&self) -> bool {
        !self.users && self.latch != Latch::Internal
    }

    pub fn is_bot(&self) -> bool {
        self.latch == Latch::Internal && !self.is_waiting_room()
    }

    pub fn is_waiting_room(&self) -> bool {
        *self.name == *TrunkConfig::WAITING_ROOM
    }

    /// Gives the trunk a peer inside the process.
    pub fn lead_inside(&mut self, peer: SocketAddr) {
        let host = peer.ip().to_string().into();
        self.peers = vec![Peer { host, port: Some(peer.port()), transport: Some(Transport::Udp) }];
    }

    /// Gives the trunk the peer and the media of the gateway to bots, which takes only `codec`.
    pub fn lead_to_bot(&mut self, peer: SocketAddr, codec: AudioCodec) {
        self.lead_inside(peer);
        self.codecs.allow = vec![codec.name().into()];
        self.audio.transcode = [codec].into_iter().collect();
        self.audio.dtmf = DtmfMode::Rfc4733;
        self.media_security = Some(MediaSecurity::Plain);
        self.latch = Latch::Internal;
        self.early_offer = true;
        self.preconditions = PreconditionMode::Never;
        if self.transfers == Transfers::Pass {
            self.transfers = Transfers::CarryOut;
        }
        // The context of a call crosses, unless the trunk names other headers.
        for names in [&mut self.headers.accept, &mut self.headers.pass] {
            if names.is_empty() {
                *names = ["X-*", "User-to-User"].into_iter().map(Into::into).collect();
            }
        }
    }

    /// `None` unless the trunk leads to an IMS core.
    pub fn ims(&self) -> Option<&ImsPolicy> {
        self.core.as_ref()?.ims.as_ref()
    }

    /// Whether the SBC believes a header by which networks speak to each other, if it comes from this trunk.
    pub fn is_believed_for(&self, name: HeaderName) -> bool {
        self.trusted || self.headers.accepts(name)
    }

    /// Whether this trunk gets the Identity headers of a request from the trunk `from` without any header
    /// policy (RFC 8224 §6.2). We sign for our customers, so theirs must not take the place of our signature.
    pub fn gets_signatures_of(&self, from: &TrunkConfig) -> bool {
        if self.signed { from.is_transit() } else { !from.users && from.trusted && self.trusted }
    }

    /// Whether the trunk leads to another provider, whose signatures replace our signature. Attestation C
    /// alone does not show that, because it is the default.
    pub fn is_transit(&self) -> bool {
        !self.users
            && self.attestation == AttestationPolicy::GATEWAY
            && (self.trusted || self.expects_signatures)
    }

    /// Whether a body of type `kind` (such as `application/isup`) may cross to or from the trunk.
    pub fn passes_body(&self, kind: &str) -> bool {
        let Some(types) = &self.bodies else { return self.trusted };
        types.iter().any(|listed| match listed.strip_suffix('*') {
            Some(head) => super::policy::begins(kind, head),
            None => listed.eq_ignore_ascii_case(kind),
        })
    }
}

/// A trunk of the running table. A call keeps its `Arc` until it ends, so that a reload does not
/// change the rules of a call in progress.
#[derive(Debug)]
pub struct Trunk {
    pub id: TrunkId,
    pub config: TrunkConfig,
    pub(super) state: Arc<TrunkState>,
    pub(super) is_open: bool,
    /// Addresses of the peers, in the order of `config.peers`; `None` for names.
    pub(super) literals: Vec<Option<IpAddr>>,
    /// Health of the peers, in the order of `config.peers`. A peer that does not change keeps it
    /// across reloads.
    pub(super) health: Vec<Arc<Health>>,
    /// Registrations, in the order of `config.register`. They are kept across reloads by address of
    /// record.
    pub(super) registrations: Vec<Arc<Registration>>,
}

/// State of a trunk that is kept across reloads, by name.
#[derive(Debug)]
pub(super) struct TrunkState {
    pub(super) enabled: AtomicBool,
    pub(super) gate: Arc<Gate>,
    pub(super) quality: Quality,
    bandwidth: Arc<Bandwidth>,
    signing: SigningCounts,
}

impl Trunk {
    /// The results of this trunk as a signing service.
    pub fn signing_counts(&self) -> &SigningCounts {
        &self.state.signing
    }
}

impl TrunkState {
    pub(super) fn new(is_enabled: bool, gate: Arc<Gate>) -> TrunkState {
        let enabled = AtomicBool::new(is_enabled);
        TrunkState {
            enabled,
            gate,
            quality: Quality::default(),
            bandwidth: Arc::default(),
            signing: SigningCounts::default(),
        }
    }
}

/// A trunk as `sbcctl trunks list` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrunkStatus {
    pub name: Arc<str>,
    pub enabled: bool,
    pub calls: u32,
    pub max_calls: Option<u32>,
    /// Peers with their state, in the configured order.
    pub peers: Vec<(Peer, PeerHealth)>,
}

impl Trunk {
    /// A stand-in with the default settings, for an adopted call whose trunk is not configured. It is
    /// in no table, and keeps the name for the CDR.
    pub fn removed(name: &str, interface: InterfaceId) -> Trunk {
        let state = TrunkState::new(true, Arc::default());
        Trunk {
            id: TrunkId(u32::MAX),
            config: TrunkConfig::new(name, interface),
            state: Arc::new(state),
            is_open: false,
            literals: Vec::new(),
            health: Vec::new(),
            registrations: Vec::new(),
        }
    }

    /// Whether the addresses that a peer's name resolves to are sources of the trunk.
    pub(super) fn learns(&self, peer: usize) -> bool {
        self.config.sources.is_empty()
            && !self.config.outbound_only
            && self.config.peers.get(peer).is_some_and(|p| p.ip().is_none())
    }

    pub(super) fn health_of(&self, peer: &Peer) -> Option<Arc<Health>> {
        let at = self.config.peers.iter().position(|p| p == peer)?;
        self.health.get(at).cloned()
    }

    /// The registrations with their state, in the configured order.
    pub fn registrations(&self) -> impl Iterator<Item = (&RegisterConfig, &Arc<Registration>)> {
        self.config.register.iter().zip(&self.registrations)
    }

    /// The state of the registration of an address of record.
    pub fn registration(&self, aor: &str) -> Option<&Arc<Registration>> {
        self.registrations().find(|(config, _)| *config.aor == *aor).map(|(_, state)| state)
    }

    /// The registration of the account that a call belongs to: the account with the caller's
    /// number, otherwise the first. `None` if it is not registered.
    pub fn account(&self, caller: &str) -> Option<Arc<Account>> {
        self.registrations.get(self.config.account_of(caller))?.account()
    }

    /// Whether anybody may send as this trunk: it stands for phones, or it belongs to a proxy and its sources
    /// take in the Internet. The guard treats its senders as strangers.
    pub fn is_open(&self) -> bool {
        self.is_open
    }

    pub fn name(&self) -> &Arc<str> {
        &self.config.name
    }

    pub fn is_enabled(&self) -> bool {
        self.state.enabled.load(Ordering::Relaxed)
    }

    /// Enables or disables new calls in both directions; calls in progress continue.
    pub fn set_enabled(&self, enabled: bool) {
        self.state.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Calls in progress or in set-up, in both directions.
    pub fn calls(&self) -> u32 {
        self.state.gate.calls()
    }

    /// It counts only while the trunk has a limit.
    pub fn bandwidth(&self) -> &Arc<Bandwidth> {
        &self.state.bandwidth
    }

    /// Notes that a call to the trunk was answered or not.
    pub fn note_end(&self, answered: bool) {
        self.state.quality.note_end(answered);
    }

    /// Notes how long a call took from our INVITE until it rang.
    pub fn note_delay(&self, delay: Duration) {
        self.state.quality.note_delay(delay);
    }

    /// Share of the last calls that were answered, 0 to 1, and their post-dial delay.
    pub fn quality(&self) -> (f64, Duration) {
        (self.state.quality.answer_ratio(), self.state.quality.delay())
    }

    pub(super) fn score(&self) -> u32 {
        self.state.quality.score()
    }

    /// The price of a call with these numbers. `None` if the trunk must not get it.
    pub(super) fn price(&self, numbers: &Numbers, unix_s: u64) -> Option<Price> {
        let price = numbers.price(self.config.deck.as_ref()?, unix_s);
        price.filter(|price| *price != Price::Blocked)
    }

    /// The health of a peer by its index; `None` if there is no such peer.
    pub fn peer_health(&self, peer: usize) -> Option<&Health> {
        self.health.get(peer).map(Arc::as_ref)
    }

    /// Whether the trunk is enabled and not all of its peers are down. One without peers only
    /// sends calls, or leads to registered phones.
    pub fn is_up(&self) -> bool {
        self.is_up_by(Health::is_usable)
    }

    /// Like [`is_up`](Self::is_up), without the peers that only another node can reach at present.
    pub fn is_reachable_from_this_node(&self) -> bool {
        self.is_up_by(|peer| peer.is_usable() && !peer.is_suspended())
    }

    fn is_up_by(&self, is_peer_up: impl Fn(&Health) -> bool) -> bool {
        self.is_enabled() && (self.health.is_empty() || self.health.iter().any(|h| is_peer_up(h)))
    }

    /// Whether another node probes a peer in place of this one.
    pub fn has_suspended_probes(&self) -> bool {
        self.health.iter().any(|peer| peer.is_suspended())
    }

    pub fn status(&self) -> TrunkStatus {
        TrunkStatus {
            name: self.config.name.clone(),
            enabled: self.is_enabled(),
            calls: self.calls(),
            max_calls: self.config.limits.max_calls,
            peers: self
                .config
                .peers
                .iter()
                .cloned()
                .zip(self.health.iter().map(|h| h.state()))
                .collect(),
        }
    }
}
