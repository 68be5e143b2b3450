//! The configuration of the SBC: one trunk and one route for each party.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::secret::Secret;
use sbc_core::contract::{CallPolicy, Config, RegistrarConfig};
use sbc_core::fixtures;
use sbc_core::guard::{Guard, GuardConfig};
use sbc_core::net::{Flow, INTERNAL, Interface, InterfaceId, Transport};
use sbc_core::registrar::{
    ChangedSettings, Flows, RegistrarPolicy, Replays, UpstreamMode, UpstreamPolicy,
};
use sbc_core::routing::{
    Credential, DtmfMode, FaxMode, MediaSecurity, Peer, RecordMode, RecorderConfig,
    RecordingConfig, RouteConfig, RouteMatch, RouteTarget, RoutingConfig, SessionTimerMode, Table,
    Transfers, TrunkConfig, UserMatch,
};

use crate::failover;
use crate::message::Message;
use crate::relay;
use crate::script::{BOT, Feature, Party, RECORDER, name};
use crate::session::Scheme;
use crate::session_timer::LONG_INTERVAL_S;
use crate::shared_lines;
use crate::transports;

/// The realm of every peer's challenges.
pub(crate) const REALM: &str = "peers.example";

/// The domain of the phones that register.
pub(crate) const DOMAIN: &str = "phones.example";

pub(crate) const PICKUP_CODE: &str = "*8";

const BOT_INTERFACE: InterfaceId = InterfaceId(2);

pub(crate) fn sbc_address(interface: InterfaceId) -> SocketAddr {
    if interface == BOT_INTERFACE {
        return INTERNAL;
    }
    let ip = if interface.0 == 0 { [10, 0, 0, 9] } else { [203, 0, 113, 9] };
    SocketAddr::from((ip, 5060))
}

/// The parties are on the two interfaces in turn.
fn interface(party: usize) -> InterfaceId {
    InterfaceId(u16::from(party % 2 == 1))
}

pub(crate) fn peer_address(party: usize) -> SocketAddr {
    let host = u8::try_from(party + 1).expect("a few parties");
    let ip = if interface(party).0 == 0 { [10, 0, 0, host] } else { [192, 0, 2, host] };
    SocketAddr::from((ip, 5060))
}

pub(crate) fn number(party: usize) -> String {
    format!("70{party}")
}

/// The URI by which one party calls another.
pub(crate) fn uri(from: usize, to: usize) -> String {
    format!("sip:{}@{}", number(to), sbc_address(interface(from)).ip())
}

pub(crate) fn flow(party: usize) -> Flow {
    let interface = interface(party);
    let local = sbc_address(interface);
    Flow { interface, transport: Transport::Udp, local, remote: peer_address(party), conn: None }
}

pub(crate) fn flow_of_bot() -> Flow {
    Flow { interface: BOT_INTERFACE, local: INTERNAL, ..flow(BOT) }
}

/// The REGISTER of a party. Its binding outlasts every script.
pub(crate) fn register(party: usize) -> Message {
    let user = number(party);
    let address = peer_address(party);
    Message::request("REGISTER", &format!("sip:{DOMAIN}"))
        .with("Via", format_args!("SIP/2.0/UDP {address};branch=z9hG4bKregister{party}"))
        .with("Max-Forwards", 70)
        .with("From", format_args!("<sip:{user}@{DOMAIN}>;tag=register"))
        .with("To", format_args!("<sip:{user}@{DOMAIN}>"))
        .with("Call-ID", format_args!("register-{party}"))
        .with("CSeq", "1 REGISTER")
        .with("Contact", format_args!("<sip:{user}@{address}>;expires=7200"))
}

/// `None` if no party registers.
fn registrar(parties: &[Party]) -> Option<RegistrarConfig> {
    let users = parties.iter().enumerate().filter(|(_, party)| party.has(Feature::Registers));
    let trunks: Vec<Arc<str>> = users.map(|(at, _)| name(at).to_string().into()).collect();
    if trunks.is_empty() {
        return None;
    }
    let mut policy = RegistrarPolicy {
        domains: vec![DOMAIN.into()],
        keepalive: None,
        replicated: false,
        ..RegistrarPolicy::default()
    };
    if parties[1].has(Feature::RegistersAtCaller) {
        policy.upstream = vec![Arc::new(UpstreamPolicy {
            domains: Vec::new(),
            trunk: name(0).to_string().into(),
            mode: UpstreamMode::Contact,
            expires_s: 7_200,
            challenges_all: false,
        })];
    }
    policy.codes.pickup = Some(PICKUP_CODE.into());
    Some(RegistrarConfig {
        queues: Arc::default(),
        policy: Arc::new(policy),
        users: Arc::new(shared_lines::users(parties)),
        replays: Arc::new(Replays::new(64)),
        settings: Arc::new(ChangedSettings::new(64)),
        flows: Arc::new(Flows::new(1_024)),
        trunks,
    })
}

fn trunk(index: usize, party: &Party, recording: &RecordingConfig) -> TrunkConfig {
    let mut trunk = TrunkConfig::new(&name(index).to_string(), interface(index));
    let host = peer_address(index).ip().to_string().into();
    trunk.peers = vec![Peer { host, port: Some(5060), transport: Some(transports::of(party)) }];
    let password = Secret::new("password");
    trunk.credentials =
        vec![Credential { realm: REALM.into(), username: "sbc".into(), password, is_ha1: false }];
    trunk.transfers = Transfers::CarryOut;
    trunk.session_timer.expires = Duration::from_secs(120);
    let security = match Scheme::preferred_by(party) {
        Scheme::Plain => MediaSecurity::Plain,
        Scheme::Sdes => MediaSecurity::Sdes,
        Scheme::Dtls => MediaSecurity::Dtls,
    };
    if index == RECORDER && security == MediaSecurity::Sdes {
        trunk.media_security = Some(security);
    }
    for feature in &party.features {
        match feature {
            Feature::Registers => {
                trunk.users = true;
                trunk.peers = vec![Peer { host: DOMAIN.into(), port: None, transport: None }];
            }
            Feature::TrunkSecurity => trunk.media_security = Some(security),
            Feature::TrunkOptionalSrtp => trunk.media_security = Some(MediaSecurity::Optional),
            Feature::TrunkTranscodes => {
                trunk.audio.transcode =
                    party.codecs.iter().map(|c| relay::audio_codec(*c)).collect();
            }
            Feature::TrunkRfc4733 => trunk.audio.dtmf = DtmfMode::Rfc4733,
            Feature::TrunkInfo => trunk.audio.dtmf = DtmfMode::Info,
            Feature::TrunkInband => trunk.audio.dtmf = DtmfMode::Inband,
            Feature::TrunkRecords => trunk.record = Some(recording.everywhere(RecordMode::Always)),
            Feature::TrunkRequiresRecording => {
                trunk.record = Some(recording.everywhere(RecordMode::Required));
            }
            Feature::TrunkPassesRefer => trunk.transfers = Transfers::Pass,
            Feature::TrunkRefusesRefer => trunk.transfers = Transfers::Refuse,
            Feature::TrunkRingback => trunk.audio.ringback = Some("ringback".into()),
            Feature::TrunkHoldMusic => trunk.audio.hold_music = Some("music".into()),
            Feature::TrunkFaxGateway => trunk.audio.fax = FaxMode::G711,
            Feature::TrunkEarlyOffer => trunk.early_offer = true,
            Feature::TrunkOneDialog => trunk.one_early_dialog = Some(true),
            Feature::TrunkTrusted => trunk.trusted = true,
            Feature::TrunkAcceptsTimer => trunk.session_timer.mode = SessionTimerMode::Accept,
            Feature::TrunkLongInterval => {
                trunk.session_timer.min_se = Duration::from_secs(LONG_INTERVAL_S.into());
                trunk.session_timer.expires = trunk.session_timer.min_se;
            }
            Feature::TrunkKnowsPreconditions if party.has_preconditions() => {
                trunk.preconditions = sbc_core::routing::PreconditionMode::Always;
            }
            Feature::TrunkKnowsPreconditions => {
                trunk.preconditions = sbc_core::routing::PreconditionMode::Never;
            }
            Feature::TrunkDirectMedia => trunk.direct_media.zone = Some("zone".into()),
            // The other features are those of the peer.
            _ => {}
        }
    }
    crate::dialects::configure(&mut trunk, party);
    crate::no_reinvite::configure(&mut trunk, party);
    crate::mobile::configure(&mut trunk, party);
    if party.has(Feature::Bot) {
        trunk.interface = BOT_INTERFACE;
        trunk.lead_to_bot(peer_address(BOT), relay::audio_codec(party.codecs[0]));
    }
    trunk
}

fn route(party: usize) -> RouteConfig {
    fixtures::route(
        &number(party),
        RouteMatch {
            ruri: Some(UserMatch::Prefix(vec![number(party).into()])),
            ..RouteMatch::default()
        },
        RouteTarget::To(name(party).to_string().into()),
    )
}

fn listening(id: InterfaceId) -> Interface {
    let all = [Transport::Udp, Transport::Tcp, Transport::Tls];
    let transports = if id == BOT_INTERFACE { &all[..1] } else { &all[..] };
    let listeners = transports.iter().map(|it| fixtures::listener(*it, sbc_address(id))).collect();
    let plain = fixtures::interface(id.0, &format!("net{}", id.0), listeners);
    Interface { realm: "".into(), media_groups: vec![0], ..plain }
}

pub(crate) fn config(parties: &[Party], now: Instant) -> Config {
    let trunks = vec![name(RECORDER).to_string().into()];
    let recorders = vec![RecorderConfig { name: "archive".into(), trunks, user: "srs".into() }];
    let recording = RecordingConfig { recorders, ..RecordingConfig::default() };
    let trunks = parties.iter().enumerate().map(|(index, party)| trunk(index, party, &recording));
    let routing = RoutingConfig {
        trunks: trunks.collect(),
        groups: vec![failover::group()],
        routes: (0..RECORDER).map(route).chain([failover::route()]).collect(),
        ..RoutingConfig::default()
    };
    let mut interfaces = vec![listening(InterfaceId(0)), listening(InterfaceId(1))];
    interfaces.extend(parties[BOT].has(Feature::Bot).then(|| listening(BOT_INTERFACE)));
    let routing = Arc::new(Table::build(routing, None, now).expect("a routing table"));
    let calls = CallPolicy { recording: Arc::new(recording), ..CallPolicy::default() };
    let registrar = registrar(parties);
    // Only a node with a guard traces the refused calls of phones without a password.
    let guard = registrar.as_ref().map(|_| Arc::new(Guard::new(GuardConfig::default(), now)));
    let presence = shared_lines::are_among(parties).then(Arc::default);
    Config {
        product: "".into(),
        calls,
        registrar,
        guard,
        presence,
        ..fixtures::config(interfaces, routing)
    }
}
