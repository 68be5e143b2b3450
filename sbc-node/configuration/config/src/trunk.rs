//! Trunks, converted for the routing core.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sbc_base::secret::Secret;
use sbc_contract::charging_vector::ChargingVector;
use sbc_contract::media::Latch;
use sbc_contract::net::{Host, InterfaceId, Listener, Transport};
use sbc_contract::routing::{
    CodecPolicy, Credential, DirectMedia, FailoverPolicy, HeaderPolicy, Peer, PostDialLimit,
    ProbePolicy, RegisterConfig, SessionTimerMode, SessionTimerPolicy, Transfers, Translation,
    TrunkConfig, VectorPolicy,
};
use sbc_contract::stir::{Attestation, AttestationPolicy};
use toml::Spanned;

use super::convert::Context;
use super::interface::InterfaceParts;
use super::{CallCheck, bot, captures, decks, dialect, raw, registrar};

/// All trunks of the file, in its order.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
) -> Vec<TrunkConfig> {
    let mut inside = hashbrown::HashMap::new();
    let one = |trunk: &Spanned<raw::Trunk>| {
        let trunk = trunk.get_ref();
        let mut config = one(cx, file, trunk, interfaces);
        config.audio = super::audio::of_trunk(cx, file, trunk, &config.audio);
        if let Some(bot) = &trunk.bot {
            bot::complete(&mut config, bot.get_ref());
        } else if trunk.is_inside() {
            config.lead_inside(super::internal::peer_of(trunk.name.get_ref()));
        }
        if trunk.is_inside() {
            // Records and nodes of other releases know the address, so it cannot give way.
            let address = super::internal::peer_of(&config.name);
            let first = inside.entry(address).or_insert_with(|| config.name.clone());
            if *first != config.name {
                let message = format!(
                    "this name and that of trunk \"{first}\" lead to the same internal address: rename one"
                );
                cx.problem(trunk.name.span(), message);
                // The routes would report the address again, as a source.
                config.outbound_only = true;
            }
        }
        if config.users && trunk.latch == Latch::Auto {
            // Most phones are behind NAT, and the address in their SDP is then wrong.
            config.latch = Latch::Force;
        }
        // So is their Contact: within a dialog, requests go to the address that the phone sent
        // from.
        config.symmetric |= config.users;
        if !config.takes_reinvites {
            config.session_timer.mode = SessionTimerMode::Off;
        }
        config.core = registrar::core_of(file, trunk.name.get_ref());
        let passes = trunk.pass_challenges.as_ref().map(|p| *p.get_ref());
        if passes.unwrap_or_else(|| registrar::is_upstream(file, trunk.name.get_ref())) {
            config.pass_challenges = registrar::realms(file);
        }
        let no_phones = config.users || config.pass_challenges.is_none();
        if let Some(pass) = trunk.pass_challenges.as_ref().filter(|p| *p.get_ref() && no_phones) {
            let message = "pass-challenges is for a trunk that phones of a [registrar] call by";
            cx.dependent(pass.span(), message);
        }
        config
    };
    let trunks: Vec<TrunkConfig> = file.trunk.iter().map(one).collect();
    dialect::check_hosts(cx, file, &trunks);
    registrar::check_ims(cx, file, &trunks);
    trunks
}

pub(super) fn muted_alarms(file: &raw::File) -> hashbrown::HashMap<String, Vec<CallCheck>> {
    let trunks = file.trunk.iter().map(Spanned::get_ref);
    let muted = trunks.filter(|trunk| !trunk.mute_alarms.is_empty());
    muted.map(|trunk| (trunk.name.get_ref().clone(), trunk.mute_alarms.clone())).collect()
}

fn one(
    cx: &mut Context<'_>,
    file: &raw::File,
    raw: &raw::Trunk,
    interfaces: &[InterfaceParts],
) -> TrunkConfig {
    cx.name(&raw.name);
    if raw.compression.is_some() {
        cx.needs_full_build(raw.name.span(), "compression of bodies");
    }
    let users = registrar::domain(file, raw.name.get_ref());
    // `class.rs` reports a class that does not exist. The one that was meant may have the missing keys.
    let lacks_class = raw.class.as_ref().is_some_and(|name| {
        file.class.iter().all(|class| class.get_ref().name.get_ref() != name.get_ref())
    });
    let needs_peers = !lacks_class && !raw.is_inside();
    let parts = interfaces.iter().find(|d| *d.interface.name == *raw.interface_name());
    match &raw.interface {
        Some(name) if parts.is_none() => {
            cx.dependent(name.span(), format!("there is no interface \"{name}\""));
        }
        Some(_) => {}
        None if !needs_peers => {}
        None => cx.dependent(raw.name.span(), "missing setting \"interface\""),
    }
    if raw.peers.is_empty() && raw.sources.is_empty() && users.is_none() && needs_peers {
        cx.dependent(raw.name.span(), "the trunk has neither peers nor sources");
    }
    if raw.outbound_only && (users.is_some() || !raw.sources.is_empty()) {
        cx.dependent(raw.name.span(), "a trunk with sources or phones cannot be outbound-only");
    }
    if let (Some(platform), Some(parts), None) = (&raw.platform, parts, &raw.contact_host) {
        check_name(cx, platform, parts);
    }
    // In a fleet, either the front or the cells reach its peers.
    let sender = parts.filter(|_| raw.through_front == super::fleet::is_front(file));
    let interface = parts.map_or(InterfaceId(0), |d| d.interface.id);
    let mut config = TrunkConfig {
        realm: parts.map_or_else(|| "".into(), |d| d.interface.realm.clone()),
        mode: parts.map(|d| d.interface.mode).unwrap_or_default(),
        peers: match &users {
            Some(domain) => {
                vec![Peer { host: domain.as_str().into(), port: None, transport: None }]
            }
            None => raw.peers.iter().map(|p| peer(cx, p, raw, sender)).collect(),
        },
        users: users.is_some(),
        sources: raw.sources.iter().map(|s| s.get_ref().0).collect(),
        // The peer of the phones is their domain. If that is an address, it must not become a source.
        outbound_only: raw.outbound_only || users.is_some(),
        probe: probe(cx, raw).filter(|_| users.is_none()),
        limits: cx.limits(raw.max_calls, raw.max_cps.as_ref()),
        dialect: dialect::convert(cx, raw),
        takes_reinvites: dialect::takes_reinvites(cx, file, raw),
        foreign_callers: foreign_callers(cx, raw, users.is_some()),
        deck: raw.rates.as_ref().and_then(|rates| decks::convert(cx, rates)),
        codecs: CodecPolicy {
            allow: raw.codecs.allow.clone(),
            deny: raw.codecs.deny.clone(),
            prefer: raw.codecs.prefer.clone(),
        },
        translate_in: raw.translate_in.iter().map(|t| translation(cx, t)).collect(),
        translate_out: raw.translate_out.iter().map(|t| translation(cx, t)).collect(),
        media_ipv6: match raw.media_family {
            raw::MediaFamily::Auto => None,
            raw::MediaFamily::Ipv4 => Some(false),
            raw::MediaFamily::Ipv6 => Some(true),
        },
        transfers: if raw.refer == Some(false) { Transfers::Refuse } else { raw.transfers },
        charging_vector: charging_vector(cx, raw),
        reports_failed_texts: raw.xmpp.is_some(),
        direct_media: DirectMedia {
            zone: raw.direct_media.as_deref().filter(|zone| !zone.is_empty()).map(Arc::from),
            ..DirectMedia::default()
        },
        headers: headers(cx, &raw.headers),
        signed: raw.signed || raw.signed_by.is_some(),
        callers: super::screen::own_numbers(cx, &raw.callers),
        caller_id: raw.caller_id.as_ref().and_then(|number| super::screen::caller_id(cx, number)),
        attestation: attestation(cx, raw.attestation.as_ref()),
        expects_signatures: raw.attestation.as_ref().is_some_and(|level| level.get_ref() == "C")
            || super::stir::verifies(file, raw.name.get_ref()),
        bodies: bodies(cx, raw.bodies.as_deref()),
        credentials: credentials(cx, &raw.credentials),
        register: raw.register.iter().map(|r| register(cx, r, raw)).collect(),
        failover: failover(cx, &raw.failover),
        session_timer: session_timer(cx, &raw.session_timer),
        max_duration_warning: duration_warning(cx, file, raw),
        ..TrunkConfig::new(raw.name.get_ref(), interface)
    };
    raw.copy_plain_keys(&mut config);
    config
}

fn duration_warning(cx: &mut Context<'_>, file: &raw::File, raw: &raw::Trunk) -> Option<Duration> {
    let warning = raw.max_duration_warning.as_ref()?;
    let before = warning.get_ref().0;
    let limit = match raw.max_duration {
        Some(own) => Some(own.0),
        None => file.calls.max_duration.and_then(|common| common.0),
    };
    let is_too_long = limit.is_some_and(|limit| before >= limit);
    if before < Duration::from_secs(1) || is_too_long {
        cx.problem(
            warning.span(),
            "max-duration-warning is at least 1s, and less than max-duration",
        );
    }
    Some(before)
}

fn charging_vector(cx: &mut Context<'_>, raw: &raw::Trunk) -> Option<VectorPolicy> {
    if let Some(ioi) = &raw.ioi
        && !ChargingVector::is_value(ioi.get_ref())
    {
        cx.problem(ioi.span(), "ioi has 1 to 256 printable ASCII characters");
    }
    // RFC 7315 §5.6
    let is_name = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };
    if let Some(name) = &raw.transit_ioi
        && !is_name(name.get_ref())
    {
        cx.problem(name.span(), "transit-ioi has letters and digits, and begins with a letter");
    }
    if !raw.charging_vector {
        if let Some(name) = raw.ioi.as_ref().or(raw.transit_ioi.as_ref()) {
            cx.dependent(name.span(), "ioi and transit-ioi need charging-vector = true");
        }
        return None;
    }
    let text =
        |name: &Option<Spanned<String>>| name.as_ref().map(|it| it.get_ref().as_str().into());
    Some(VectorPolicy { ioi: text(&raw.ioi), transit_ioi: text(&raw.transit_ioi) })
}

fn foreign_callers(cx: &mut Context<'_>, raw: &raw::Trunk, users: bool) -> bool {
    if raw.foreign_callers && !users {
        let message =
            "foreign-callers is for the trunk of [registrar]: other trunks may name any caller";
        cx.dependent(raw.name.span(), message);
    }
    raw.foreign_callers
}

fn attestation(cx: &mut Context<'_>, raw: Option<&Spanned<String>>) -> AttestationPolicy {
    let Some(word) = raw else { return AttestationPolicy::GATEWAY };
    if word.get_ref() == "auto" {
        return AttestationPolicy::ByOwnership;
    }
    let known = Attestation::of_letter(word.get_ref());
    if known.is_none() {
        let message = format!("\"{word}\" is neither \"A\" nor \"B\" nor \"C\" nor \"auto\"");
        cx.problem(word.span(), message);
    }
    known.map_or(AttestationPolicy::GATEWAY, AttestationPolicy::Fixed)
}

/// Microsoft Teams refuses a Contact with an address.
fn check_name(cx: &mut Context<'_>, platform: &Spanned<raw::Platform>, parts: &InterfaceParts) {
    let named =
        |l: &Listener| l.transport != Transport::Tls || matches!(l.advertise_host, Host::Name(_));
    let teams = matches!(platform.get_ref(), raw::Platform::Teams | raw::Platform::TeamsBypass);
    if teams && !parts.interface.listeners.iter().all(named) {
        let name = &parts.interface.name;
        let message =
            format!("Teams calls an SBC only by name: set advertise of interface \"{name}\"");
        cx.dependent(platform.span(), message);
    }
}

fn peer(
    cx: &mut Context<'_>,
    peer: &Spanned<super::value::PeerText>,
    raw: &raw::Trunk,
    parts: Option<&InterfaceParts>,
) -> Peer {
    let text = peer.get_ref();
    let transport = text.transport.or(raw.transport.map(|t| t.0));
    let peer_config = Peer { host: (*text.host).into(), port: text.port, transport };
    if let Some(parts) = parts {
        let ip = peer_config.ip();
        // A literal without transport is reached by UDP (RFC 3263 §4.1).
        let wanted = transport.or(ip.map(|_| Transport::Udp));
        let fits = parts.interface.listeners.iter().any(|l| {
            wanted.is_none_or(|t| t == l.transport)
                && ip.is_none_or(|ip| ip.is_ipv4() == l.local.is_ipv4())
        });
        if !fits {
            let family = ip.map_or("", |ip| if ip.is_ipv4() { " over IPv4" } else { " over IPv6" });
            let transport = wanted.map_or(String::new(), |t| format!(" {t}"));
            let message = format!(
                "interface \"{}\" has no{transport} listener{family} to reach \"{}\" by",
                parts.interface.name, text.host
            );
            cx.dependent(peer.span(), message);
        }
    }
    peer_config
}

fn probe(cx: &mut Context<'_>, raw: &raw::Trunk) -> Option<ProbePolicy> {
    let probe = raw.probe.0.as_ref()?;
    if probe.timeout.0.is_zero() || probe.interval.0 < probe.timeout.0 {
        let message = "probe.timeout is 0 or longer than probe.interval";
        cx.problem(raw.name.span(), message);
    }
    if probe.up_after == 0 || probe.down_after == 0 {
        cx.problem(raw.name.span(), "probe.up-after and probe.down-after are 1 or more");
    }
    if raw.peers.is_empty() {
        cx.dependent(raw.name.span(), "a trunk without peers cannot be probed");
    }
    Some(ProbePolicy {
        interval: probe.interval.0,
        timeout: probe.timeout.0,
        up_after: probe.up_after,
        down_after: probe.down_after,
    })
}

fn translation(cx: &mut Context<'_>, raw: &raw::Translate) -> Translation {
    let pattern = raw.pattern.of_users();
    captures::check(cx, &pattern, &raw.replace);
    let when = raw.when.iter().map(|condition| condition.of_users()).collect();
    Translation {
        fields: raw.fields.clone(),
        pattern,
        when,
        replace: raw.replace.get_ref().clone(),
    }
}

fn headers(cx: &mut Context<'_>, raw: &raw::Headers) -> HeaderPolicy {
    for name in raw.accept.iter().chain(&raw.pass) {
        let text = name.get_ref();
        let bare = text.strip_suffix('*').unwrap_or(text);
        if !is_token(bare) {
            cx.problem(name.span(), format!("\"{text}\" is not a header name"));
        } else if !HeaderPolicy::may_name(text) {
            let message = format!("\"{text}\" names a header that the SBC writes itself");
            refuse(cx, text, name.span(), message);
        }
    }
    for (name, value) in &raw.set {
        if !is_token(name) {
            cx.problem(value.span(), format!("\"{name}\" is not a header name"));
        } else if !HeaderPolicy::may_name(name) {
            refuse(cx, name, value.span(), format!("the header \"{name}\" cannot be set"));
        }
        if value.get_ref().expose().bytes().any(|b| b < b' ' || b == 0x7f) {
            cx.problem(value.span(), format!("the value of \"{name}\" has control characters"));
        }
    }
    let names = |list: &[Spanned<Box<str>>]| list.iter().map(|n| n.get_ref().clone()).collect();
    let set = raw.set.iter().filter(|(name, _)| HeaderPolicy::may_name(name));
    HeaderPolicy {
        accept: names(&raw.accept),
        pass: names(&raw.pass),
        set: set.map(|(name, value)| (name.clone(), value.get_ref().expose().into())).collect(),
    }
}

/// Reports a policy that names one of our own headers. Earlier builds had a shorter list of them
/// and accepted the others without effect, so a node must still start with those.
fn refuse(cx: &mut Context<'_>, pattern: &str, span: Range<usize>, message: String) {
    const FIRST_LIST: [&str; 24] = [
        "Authorization",
        "Call-ID",
        "Contact",
        "Content-Length",
        "Content-Type",
        "CSeq",
        "From",
        "Max-Forwards",
        "Min-SE",
        "Path",
        "Proxy-Authenticate",
        "Proxy-Authorization",
        "Proxy-Require",
        "RAck",
        "Record-Route",
        "Require",
        "Route",
        "RSeq",
        "Service-Route",
        "Session-Expires",
        "Supported",
        "To",
        "Via",
        "WWW-Authenticate",
    ];
    let covers = |name: &&str| match pattern.strip_suffix('*') {
        Some(head) => name.get(..head.len()).is_some_and(|n| n.eq_ignore_ascii_case(head)),
        None => name.eq_ignore_ascii_case(pattern),
    };
    if FIRST_LIST.iter().any(covers) {
        cx.problem(span, message);
    } else {
        cx.mistake(span, message);
    }
}

/// Content types of `bodies`, in lower case: `type/subtype`, `type/*` or `*`.
fn bodies(cx: &mut Context<'_>, raw: Option<&[Spanned<Box<str>>]>) -> Option<Vec<Box<str>>> {
    let valid = |text: &str| match text.split_once('/') {
        Some((kind, "*")) => is_token(kind),
        Some((kind, subtype)) => is_token(kind) && is_token(subtype),
        None => text == "*",
    };
    let types = raw?.iter().map(|spanned| {
        let text = spanned.get_ref();
        if !valid(text) {
            let message = format!("\"{text}\" is not a content type like \"application/isup\"");
            cx.problem(spanned.span(), message);
        }
        text.to_ascii_lowercase().into()
    });
    Some(types.collect())
}

/// A token (RFC 3261 §25.1).
fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.!%_+`'~".contains(&b))
}

/// The first that fits answers a challenge, so those for every realm come last.
fn credentials(cx: &mut Context<'_>, raw: &[raw::Credential]) -> Vec<Credential> {
    let mut all: Vec<Credential> = raw.iter().filter_map(|raw| credential(cx, raw)).collect();
    all.sort_by_key(|credential| &*credential.realm == "*");
    all
}

fn credential(cx: &mut Context<'_>, raw: &raw::Credential) -> Option<Credential> {
    let password = match (&raw.password, &raw.password_file, &raw.ha1_md5) {
        (Some(password), None, None) => password.expose().to_owned(),
        (None, Some(file), None) => cx.text(file)?.trim_end_matches(['\r', '\n']).to_owned(),
        (None, None, Some(hash)) => super::users::ha1(cx, Some(hash), 32)?.into(),
        (_, _, Some(hash)) => {
            cx.dependent(hash.span(), "ha1-md5 is in place of a password");
            return None;
        }
        (Some(_), Some(_), None) | (None, None, None) => {
            cx.dependent(raw.realm.span(), "credentials need password or password-file");
            return None;
        }
    };
    Some(Credential {
        realm: raw.realm.get_ref().as_str().into(),
        username: raw.username.as_str().into(),
        password: Secret::new(&password),
        is_ha1: raw.ha1_md5.is_some(),
    })
}

fn register(
    cx: &mut Context<'_>,
    spanned: &Spanned<raw::Register>,
    trunk: &raw::Trunk,
) -> RegisterConfig {
    let (raw, span) = (spanned.get_ref(), spanned.span());
    let default = RegisterConfig::new(raw.aor.strip_prefix("sip:").unwrap_or(&raw.aor));
    let config = RegisterConfig {
        registrar: raw
            .registrar
            .as_deref()
            .map_or(default.registrar, |r| r.strip_prefix("sip:").unwrap_or(r).into()),
        expires: cx.span(raw.expires.as_ref(), default.expires),
        contact_user: raw.contact_user.as_deref().map_or(default.contact_user, Arc::from),
        match_contact: raw.matching == raw::RegisterMatch::Contact,
        retry: cx.span(raw.retry.as_ref(), default.retry),
        retry_max: cx.span(raw.retry_max.as_ref(), default.retry_max),
        keepalive: raw.keepalive.map_or(default.keepalive, |pause| pause.0),
        aor: default.aor,
    };
    let uri = |text: &str| {
        let parsed = sbc_contract::sip::UriRef::parse(text);
        parsed.is_ok_and(|u| u.is_sip() && u.params().iter().next().is_none())
    };
    let named = config.aor.split_once('@').is_some_and(|(user, _)| !user.is_empty());
    if !named || !uri(&format!("sip:{}", config.aor)) {
        cx.problem(span.clone(), format!("\"{}\" is not an address of record", raw.aor));
    }
    if !uri(&format!("sip:{}", config.registrar)) || config.registrar.contains('@') {
        cx.problem(span.clone(), format!("\"{}\" is not a registrar", config.registrar));
    }
    if !config.contact_user.is_empty() && !uri(&format!("sip:{}@h", config.contact_user)) {
        cx.problem(span.clone(), format!("\"{}\" is not a user part", config.contact_user));
    }
    if config.keepalive.is_some_and(|pause| pause < Duration::from_secs(1)) {
        cx.problem(span.clone(), "register: keepalive is 1s or more");
    }
    if config.retry > config.retry_max {
        cx.problem(span.clone(), "register: retry is longer than retry-max");
    }
    if config.expires < Duration::from_secs(10) || config.expires > Duration::from_secs(604_800) {
        cx.problem(span.clone(), "register: expires is 10s to 7d");
    }
    if trunk.peers.is_empty() {
        cx.dependent(span.clone(), "a trunk without peers cannot be registered with");
    }
    let same = |r: &&Spanned<raw::Register>| r.get_ref().aor == raw.aor;
    if trunk.register.iter().filter(same).count() > 1 {
        cx.problem(span, format!("\"{}\" is registered twice", raw.aor));
    }
    config
}

fn failover(cx: &mut Context<'_>, raw: &raw::Failover) -> FailoverPolicy {
    let default = FailoverPolicy::default();
    for code in raw.codes.iter().flatten() {
        if !(400..=699).contains(code.get_ref()) {
            cx.problem(code.span(), format!("{} is not a failure status", code.get_ref()));
        }
    }
    // Going on after the answer of a phone means that the next target has other phones.
    let is_hunting =
        raw.codes.iter().flatten().any(|code| matches!(code.get_ref(), 480 | 486 | 600 | 603));
    FailoverPolicy {
        codes: raw
            .codes
            .as_ref()
            .map_or(default.codes, |codes| codes.iter().map(|c| *c.get_ref()).collect()),
        no_answer: raw.no_answer.map_or(default.no_answer, |s| s.0),
        no_progress: raw.no_progress.map_or(default.no_progress, |limit| {
            limit.0.map_or(PostDialLimit::Off, PostDialLimit::Always)
        }),
        after_ringing: raw.after_ringing.unwrap_or(is_hunting),
    }
}

fn session_timer(cx: &mut Context<'_>, raw: &raw::SessionTimer) -> SessionTimerPolicy {
    let default = SessionTimerPolicy::default();
    let timer = SessionTimerPolicy {
        mode: raw.mode.unwrap_or(default.mode),
        expires: raw.expires.as_ref().map_or(default.expires, |s| s.get_ref().0),
        min_se: raw.min_se.as_ref().map_or(default.min_se, |s| s.get_ref().0),
    };
    if timer.expires < timer.min_se || timer.min_se < Duration::from_secs(1) {
        let span = raw.expires.as_ref().or(raw.min_se.as_ref()).map_or(0..0, Spanned::span);
        cx.problem(span, "session-timer: expires is shorter than min-se, or min-se below 1s");
    }
    timer
}
