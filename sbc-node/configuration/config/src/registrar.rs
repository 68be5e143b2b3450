//! `[registrar]`, converted for the core's registrar.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use sbc_contract::RegistrarConfig;
use sbc_contract::charging_vector::ChargingVector;
use sbc_contract::digest::{Algorithm, NonceKey};
use sbc_contract::registrar::{
    AuthPolicy, ChangedSettings, DomainAliases, Ephemeral, FeatureCodes, Flows, Keepalive,
    KeepaliveKind, Overflow, RegistrarPolicy, Replays, SpeedDials, UpstreamMode, UpstreamPolicy,
    Users,
};
use sbc_contract::routing::{CoreRegistrar, ImsPolicy, TrunkConfig};
use sbc_contract::sip::{HeaderName, Method, UriRef};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::SecretText;
use super::value::{Span, yes};
use super::{lookup, raw, speed_dials, users};
use sbc_policy::users::Source;

/// `[registrar]`
///
/// Lets phones register with the SBC. One trunk without peers or sources holds the settings for all
/// phones on its interface (codecs, headers, limits, failover):
///
/// - A route with this trunk as `target` calls registered phones.
/// - A route with this trunk as `source` matches calls from phones.
///
/// The trunk is always `symmetric`, and its `latch` is `"force"` unless set to `"off"`. See
/// [phones.md](phones.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Registrar {
    /// The phones' trunk, or a list with one trunk per interface. A route to any of them reaches
    /// users on all of them.
    pub(super) trunk: Vec<Spanned<String>>,
    /// Domains that it serves.
    domains: Vec<Spanned<String>>,
    /// Alternative names for these domains. With `{ "192.0.2.10" = "example.com" }`,
    /// `bob@192.0.2.10` is the user `bob@example.com`. Default: none.
    #[serde(default)]
    domain_aliases: BTreeMap<String, Spanned<String>>,
    /// Makes each domain a separate tenant with its own user names, and with the domain as its
    /// digest realm. Calls stay within the tenant unless a route specifies another `domain`.
    /// Default: `false`.
    #[serde(default)]
    tenants: bool,
    /// Requires digest authentication for out-of-dialog requests from phones. Default: `true`.
    #[serde(default = "yes")]
    auth: bool,
    /// Digest realm. The users' HA1 hashes depend on it. Default: the first domain.
    realm: Option<Spanned<String>>,
    /// Digest algorithms in the order offered: `["SHA-256", "MD5"]`. Some phones fail on an
    /// algorithm that they do not know. Default: those for which any user has an HA1.
    #[serde(default)]
    algorithms: Vec<Spanned<String>>,
    /// Out-of-dialog methods that phones may send without authentication or a From check. Default:
    /// `["OPTIONS"]`.
    open_methods: Option<Vec<Spanned<String>>>,
    /// Validity of a digest nonce. Default: `"5m"`.
    nonce_lifetime: Option<Spanned<Span>>,
    /// Secrets for time-limited credentials, which web applications issue to browsers. The user
    /// name is `UNIXTIME:USER`, and the password its HMAC-SHA-1 in Base64. These users need no
    /// `[[user]]`. Default: none.
    #[serde(default)]
    pub(super) ephemeral_secrets: Vec<Spanned<SecretText>>,
    /// TURN servers for those browsers.
    pub(super) turn: Option<Spanned<super::turn::Turn>>,
    /// Shorter registrations are rejected with 423. Default: `"60s"`.
    min_expires: Option<Spanned<Span>>,
    /// Expiry for a REGISTER that requests none. Default: `"1h"`.
    default_expires: Option<Spanned<Span>>,
    /// Longer registrations are shortened. Default: `"2h"`.
    max_expires: Option<Spanned<Span>>,
    /// Per user, 1 to 100. Default: `10`.
    max_contacts: Option<Spanned<usize>>,
    /// A contact beyond `max-contacts` replaces the oldest, or is rejected with 403 (`"reject"`).
    /// Default: `"replace-oldest"`.
    #[serde(default)]
    when_full: Overflow,
    /// Maximum contacts per node; the excess is rejected with 503. Default: `1000000`.
    max_bindings: Option<Spanned<usize>>,
    /// `"<sip:host;lr>"`, sent in every 200 (RFC 3608).
    #[serde(default)]
    service_route: Vec<Spanned<String>>,
    /// For UDP phones behind NAT: `"options"`, `"stun"` (phones must answer STUN on their SIP
    /// port), `"crlf"` or `"off"`. Default: `"options"`.
    #[serde(default)]
    keepalive: KeepaliveText,
    /// Time between two keepalives. Default: `"30s"`.
    keepalive_interval: Option<Spanned<Span>>,
    /// Lets the keepalive interval grow up to this (at most 1h) if a phone's NAT allows it. Needs
    /// `"options"` or `"stun"`. Default: `keepalive-interval`.
    keepalive_longest: Option<Spanned<Span>>,
    /// Consecutive missed keepalives after which a phone counts as unreachable; 0 for never.
    /// Default: `3`.
    keepalive_misses: Option<u8>,
    /// Minimum lifetime of a replicated binding, so that frequent refreshes need fewer cluster
    /// writes. Default: `"10m"`.
    store_ahead: Option<Spanned<Span>>,
    /// File with additional users, which `sbcctl users` edits; see [users.md](users.md).
    pub(super) users_file: Option<Spanned<PathBuf>>,
    /// Speed dial file with lines `user,dialled,number`. `user` is a name or AOR; empty or `*`
    /// means all users.
    speed_dials: Option<Spanned<PathBuf>>,
    /// Star codes for forwarding, DND, queues and pickup.
    #[serde(default)]
    feature_codes: CodesText,
    /// Push notifications for sleeping phones.
    pub(super) push: Option<Spanned<super::push::Push>>,
    /// Users in a database.
    pub(super) sql: Option<Spanned<lookup::SqlText>>,
    /// RADIUS servers that check users.
    pub(super) radius: Option<Spanned<lookup::RadiusText>>,
    /// Contacts with equal q-values ring in `"parallel"` or one by one (`"serial"`). Default:
    /// `"parallel"`.
    #[serde(default)]
    fork: ForkText,
    /// Upstream registrars.
    #[serde(default)]
    upstream: Vec<Spanned<UpstreamText>>,
}

/// `[registrar.feature-codes]`
///
/// Star codes that users dial. With `always = "21"`, `*21*NUMBER#` forwards all calls and `#21#`
/// cancels that. All are disabled by default. See [office.md](office.md).
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
struct CodesText {
    /// Forwards all calls; usually `"21"`.
    always: Option<Spanned<String>>,
    /// Forwards on busy or decline; usually `"67"`.
    busy: Option<Spanned<String>>,
    /// Forwards on no answer; usually `"61"`. `*61*NUMBER*15#` also sets the ring time.
    no_answer: Option<Spanned<String>>,
    /// Forwards while no phone is registered; usually `"62"`.
    offline: Option<Spanned<String>>,
    /// Do not disturb: `*26#` and `#26#` for `"26"`.
    do_not_disturb: Option<Spanned<String>>,
    /// An [agent](queues.md#agents) logs in by `*45#` and out by `#45#`, for `"45"`; for one queue by `*45*600#`
    /// and `#45*600#`.
    agent_login: Option<Spanned<String>>,
    /// With `"46"`, an agent pauses with `*46#` and resumes with `#46#`.
    agent_pause: Option<Spanned<String>>,
    /// Picks up the call that has rung longest in the user's pickup groups. Written in full; usually `"*8"`.
    pickup: Option<Spanned<String>>,
    /// Picks up a call to the extension dialled after the code; usually `"**"`. With this or
    /// `pickup` set, the SBC also handles pickup by BLF button.
    directed_pickup: Option<Spanned<String>>,
}

/// `[[registrar.upstream]]`
///
/// Relays registrations to an upstream registrar, such as a PBX (registration cache,
/// mid-registrar); see [phones.md#phones-in-front-of-a-pbx](phones.md#phones-in-front-of-a-pbx). The SBC does not challenge these phones.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct UpstreamText {
    /// The trunk whose peers are the upstream registrars, tried in order.
    trunk: String,
    /// Domains of this upstream registrar. Default: all `registrar.domains`.
    #[serde(default)]
    domains: Vec<String>,
    /// `"contact"`: one long registration per contact; `"aor"`: one per user; `"mirror"`: every
    /// REGISTER is relayed with the phone's expiry. Default: `"contact"`; with `ims` only
    /// `"mirror"`.
    mode: Option<UpstreamMode>,
    /// Expiry requested from the upstream registrar in modes `contact` and `aor`. Default: `"1h"`.
    expires: Option<Spanned<Span>>,
    /// Declares that the upstream registrar challenges every call and message, so a phone may call
    /// from an address that it has not registered. Otherwise the SBC challenges that phone itself,
    /// or answers 403 for an unknown user. Default: `false`.
    #[serde(default)]
    challenges_all: bool,
    /// The registrar is an [IMS core](mobile.md#in-front-of-an-ims-core), and the SBC acts as its P-CSCF for SIP digest.
    /// Default: `false`.
    #[serde(default)]
    ims: bool,
    /// With `ims`: the value of P-Visited-Network-ID. Default: the phone's domain.
    visited_network: Option<String>,
}

/// The forking to contacts of equal q.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ForkText {
    #[default]
    Parallel,
    Serial,
}

/// The NAT keepalive for phones.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum KeepaliveText {
    #[default]
    Options,
    Crlf,
    Stun,
    Off,
}

/// The registrar's first domain, if `trunk` is a trunk of its users. It takes the place of a
/// peer, because the registrar finds the phones.
pub(super) fn domain(file: &raw::File, trunk: &str) -> Option<String> {
    let registrar = file.registrar.as_ref()?.get_ref();
    let first = registrar.domains.first().map_or("users.invalid", |d| d.get_ref());
    registrar.trunk.iter().any(|own| own.get_ref() == trunk).then(|| first.to_ascii_lowercase())
}

/// Whether a trunk leads to the registrar of some domain, which then challenges its phones.
pub(super) fn is_upstream(file: &raw::File, trunk: &str) -> bool {
    let registrar = file.registrar.as_ref().map(Spanned::get_ref);
    registrar.is_some_and(|r| r.upstream.iter().any(|u| u.get_ref().trunk == trunk))
}

/// Whether a trunk leads to the core registrar of a domain.
pub(super) fn is_upstream_of(file: &raw::File, trunk: &str, domain: &str) -> bool {
    let all = file.registrar.iter().flat_map(|registrar| &registrar.get_ref().upstream);
    all.map(Spanned::get_ref).any(|upstream| upstream.trunk == trunk && upstream.has(domain))
}

/// The role of a trunk that leads to the registrar of some domain.
pub(super) fn core_of(file: &raw::File, trunk: &str) -> Option<Arc<CoreRegistrar>> {
    let registrar = file.registrar.as_ref()?.get_ref();
    let first = registrar.upstream.iter().map(Spanned::get_ref).find(|it| it.trunk == trunk)?;
    let served = registrar.domains.iter().map(Spanned::get_ref);
    let domains = served.filter(|domain| is_upstream_of(file, trunk, domain));
    let visited_network = first.visited_network.as_deref().map(Into::into);
    Some(Arc::new(CoreRegistrar {
        domains: domains.map(|domain| domain.to_ascii_lowercase().into()).collect(),
        ims: first.ims.then_some(ImsPolicy { visited_network }),
    }))
}

/// Checks the keys of IMS cores, and that the trust domain ends at the SBC.
pub(super) fn check_ims(cx: &mut Context<'_>, file: &raw::File, trunks: &[TrunkConfig]) {
    let all = file.registrar.as_ref().map_or(&[][..], |registrar| &registrar.get_ref().upstream);
    for spanned in all {
        let text = spanned.get_ref();
        let mut refuse = |message: &str| cx.problem(spanned.span(), message);
        if !text.ims {
            if text.visited_network.is_some() {
                refuse("visited-network needs ims = true");
            }
            continue;
        }
        if all.iter().filter(|other| other.get_ref().trunk == text.trunk).count() > 1 {
            refuse("the trunk of an IMS core has one upstream, with all its domains");
        }
        if text.mode.is_some_and(|mode| mode != UpstreamMode::Mirror) {
            refuse("an IMS core gets every REGISTER, so its mode is \"mirror\"");
        }
        if text.challenges_all {
            refuse("only registered phones reach an IMS core, so challenges-all does not apply");
        }
        if text.visited_network.as_deref().is_some_and(|name| !ChargingVector::is_value(name)) {
            refuse("visited-network has 1 to 256 printable ASCII characters");
        }
        if trunks.iter().any(|trunk| *trunk.name == *text.trunk && !trunk.trusted) {
            refuse(&format!("trunk \"{}\" leads to an IMS core, and must be trusted", text.trunk));
        }
        for phones in trunks.iter().filter(|trunk| trunk.users && is_in_trust_domain(trunk)) {
            refuse(&format!(
                "phones are outside the trust domain of an IMS core: trunk \"{}\" must not be \
                 trusted, have charging-vector, or accept P-Asserted-Identity or P-Charging-Vector",
                phones.name
            ));
        }
    }
}

fn is_in_trust_domain(trunk: &TrunkConfig) -> bool {
    let headers = [HeaderName::PAssertedIdentity, HeaderName::PChargingVector];
    trunk.charging_vector.is_some() || headers.into_iter().any(|name| trunk.is_believed_for(name))
}

impl UpstreamText {
    fn has(&self, domain: &str) -> bool {
        self.domains.is_empty() || self.domains.iter().any(|it| it.eq_ignore_ascii_case(domain))
    }
}

/// The realms of our own challenges to phones: with tenants, one for each domain. A core registrar
/// challenges the phones of its domains itself.
pub(super) fn realms(file: &raw::File) -> Option<Arc<[Box<str>]>> {
    let registrar = file.registrar.as_ref()?.get_ref();
    let behind = |domain: &str| registrar.upstream.iter().any(|it| it.get_ref().has(domain));
    let own = registrar.domains.iter().map(Spanned::get_ref).filter(|domain| !behind(domain));
    let own: Arc<[Box<str>]> = own.map(|domain| domain.to_ascii_lowercase().into()).collect();
    if registrar.tenants || own.is_empty() {
        return Some(own);
    }
    let realm = registrar.realm.as_ref().or(registrar.domains.first())?;
    Some(Arc::new([realm.get_ref().as_str().into()]))
}

/// The registrar of a file, and the source of its users. [`super::Keys`] adds the key of its
/// nonces.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    shards: usize,
) -> Option<(RegistrarConfig, Source)> {
    let Some(raw) = &file.registrar else {
        if let Some(user) = file.user.first() {
            cx.dependent(user.span(), "there are users and no [registrar]");
        }
        return None;
    };
    let span = raw.span();
    let raw = raw.get_ref();
    trunks(cx, file, raw, span.clone());
    let mut policy = policy(cx, raw, span, shards);
    let users_file = raw.users_file.as_ref().map(|path| cx.path(path.get_ref()));
    // A missing directory is more likely a wrong path, or a volume that is not mounted.
    let is_file_new = users_file.as_ref().is_some_and(|path| {
        matches!(path.try_exists(), Ok(false)) && path.parent().is_some_and(Path::is_dir)
    });
    if let Some(path) = raw.users_file.as_ref().filter(|_| is_file_new) {
        cx.warning(path.span(), "the users file does not exist; sbcctl users add creates it");
    }
    let (fixed, editable) = users::convert(cx, file, &policy);
    let source = Source {
        fixed,
        editable,
        shared: Arc::default(),
        file: users_file,
        is_file_new,
        domains: policy.domains.clone(),
        tenants: policy.tenants,
        realm: policy.auth.as_ref().map(|auth| auth.realm.clone()),
        algorithms: policy.auth.iter().flat_map(|auth| auth.algorithms.clone()).collect(),
    };
    users::check_editable(cx, file, &source);
    let mut users = Users::default();
    match source.load() {
        Ok(loaded) => {
            if let Some(auth) = &mut policy.auth {
                auth.algorithms = loaded.algorithms;
            }
            users = loaded.users;
        }
        Err(faults) => {
            let span = raw.users_file.as_ref().map_or(0..0, Spanned::span);
            for line in faults.lines() {
                cx.problem(span.clone(), format!("users-file: {line}"));
            }
        }
    }
    Arc::make_mut(&mut policy.speed_dials).resolve_aliases(&users, &policy.domains);
    policy.upstream = upstream(cx, file, raw, &policy);
    policy.domain_aliases = Arc::new(domain_aliases(cx, raw, &policy));
    static REPLAYS: OnceLock<Arc<Replays>> = OnceLock::new();
    static FLOWS: OnceLock<Arc<Flows>> = OnceLock::new();
    let registrar = RegistrarConfig {
        policy: Arc::new(policy),
        users: Arc::new(users),
        replays: REPLAYS.get_or_init(|| Arc::new(Replays::new(1 << 20))).clone(),
        settings: changed_settings(),
        flows: FLOWS.get_or_init(|| Arc::new(Flows::new(1 << 20))).clone(),
        trunks: raw.trunk.iter().map(|name| name.get_ref().as_str().into()).collect(),
        queues: Arc::default(),
    };
    Some((registrar, source))
}

/// Checks the trunks of the phones: one for each interface, without peers.
fn trunks(cx: &mut Context<'_>, file: &raw::File, raw: &Registrar, span: Range<usize>) {
    if raw.trunk.is_empty() {
        cx.problem(span, "the registrar has no trunk for its phones");
    }
    let mut interfaces: Vec<(&str, &str)> = Vec::new();
    for name in &raw.trunk {
        let (name, span) = (name.get_ref().as_str(), name.span());
        let trunk = file.trunk.iter().map(Spanned::get_ref).find(|t| t.name.get_ref() == name);
        let Some(trunk) = trunk else {
            cx.dependent(span, format!("there is no trunk \"{name}\""));
            continue;
        };
        if !trunk.peers.is_empty() || !trunk.sources.is_empty() {
            let message =
                "the trunk of the registrar has no peers and sources: its phones register";
            cx.problem(span, message);
            continue;
        }
        let interface = trunk.interface_name();
        match interfaces.iter().find(|(known, _)| *known == interface) {
            Some((_, other)) => {
                let message = format!(
                    "the phones of \"{interface}\" have the trunk \"{other}\": an interface has one"
                );
                cx.problem(span, message);
            }
            None => interfaces.push((interface, name)),
        }
    }
}

/// Domains whose registrar is behind a trunk.
fn upstream(
    cx: &mut Context<'_>,
    file: &raw::File,
    raw: &Registrar,
    policy: &RegistrarPolicy,
) -> Vec<Arc<UpstreamPolicy>> {
    let mut all: Vec<Arc<UpstreamPolicy>> = Vec::new();
    for spanned in &raw.upstream {
        let (text, span) = (spanned.get_ref(), spanned.span());
        let trunk = file.trunk.iter().find(|t| *t.get_ref().name.get_ref() == text.trunk);
        match trunk.map(|t| t.get_ref()) {
            None => cx.dependent(span.clone(), format!("there is no trunk \"{}\"", text.trunk)),
            Some(t) if t.peers.is_empty() => {
                let message = format!("trunk \"{}\" has no peers to register with", text.trunk);
                cx.dependent(span.clone(), message);
            }
            Some(_) => {}
        }
        for domain in text.domains.iter().filter(|d| !policy.serves(d)) {
            cx.problem(span.clone(), format!("the domain \"{domain}\" is not served"));
        }
        let domains: Vec<Box<str>> =
            text.domains.iter().map(|d| d.to_ascii_lowercase().into()).collect();
        let taken = |u: &Arc<UpstreamPolicy>| {
            u.domains.is_empty()
                || domains.is_empty()
                || u.domains.iter().any(|d| domains.contains(d))
        };
        if all.iter().any(taken) {
            cx.problem(span, "a domain has one upstream");
        }
        let expires = cx.span(text.expires.as_ref(), Duration::from_secs(3_600));
        let usual_mode = if text.ims { UpstreamMode::Mirror } else { UpstreamMode::Contact };
        all.push(Arc::new(UpstreamPolicy {
            domains,
            trunk: text.trunk.as_str().into(),
            mode: text.mode.unwrap_or(usual_mode),
            expires_s: u32::try_from(expires.as_secs()).unwrap_or(u32::MAX).clamp(1, 604_800),
            challenges_all: text.challenges_all,
        }));
    }
    all
}

fn domain_aliases(
    cx: &mut Context<'_>,
    raw: &Registrar,
    policy: &RegistrarPolicy,
) -> DomainAliases {
    let mut aliases = DomainAliases::default();
    for (alias, domain) in &raw.domain_aliases {
        let (span, domain) = (domain.span(), domain.get_ref());
        let is_host = UriRef::parse(&format!("sip:{alias}")).is_ok_and(|uri| uri.host() == alias);
        if !is_host {
            cx.problem(span, format!("\"{alias}\" is not a host name or an address"));
        } else if policy.serves(alias) {
            cx.problem(span, format!("\"{alias}\" is among the domains, so it cannot be an alias"));
        } else if !policy.serves(domain) {
            cx.problem(span, format!("the domain \"{domain}\" is not served"));
        } else if policy.upstream_of(domain).is_some() {
            cx.problem(
                span,
                format!("\"{domain}\" has an upstream registrar, so it has no aliases"),
            );
        } else if !aliases.insert(alias, domain) {
            cx.problem(span, format!("the alias \"{alias}\" is there twice"));
        }
    }
    aliases
}

fn policy(
    cx: &mut Context<'_>,
    raw: &Registrar,
    span: Range<usize>,
    shards: usize,
) -> RegistrarPolicy {
    let default = RegistrarPolicy::default();
    if raw.domains.is_empty() {
        cx.dependent(span.clone(), "the registrar serves no domain");
    }
    for domain in &raw.domains {
        if domain.get_ref().is_empty() || domain.get_ref().contains(['@', ':', ' ', '/']) {
            cx.problem(domain.span(), format!("\"{}\" is not a domain", domain.get_ref()));
        }
    }
    let domains: Vec<Box<str>> =
        raw.domains.iter().map(|d| d.get_ref().to_ascii_lowercase().into()).collect();
    let mut seconds = |span: &Option<Spanned<Span>>, default: u32| {
        let span = cx.span(span.as_ref(), Duration::from_secs(u64::from(default)));
        u32::try_from(span.as_secs()).unwrap_or(u32::MAX).max(1)
    };
    let expires_min = seconds(&raw.min_expires, default.expires_min);
    let expires_max = seconds(&raw.max_expires, default.expires_max);
    let expires_default = seconds(
        &raw.default_expires,
        default.expires_default.clamp(expires_min, expires_max.max(expires_min)),
    );
    if expires_min > expires_default || expires_default > expires_max {
        cx.problem(span, "min-expires, default-expires and max-expires must not fall");
    }
    let kind = match raw.keepalive {
        KeepaliveText::Options => Some(KeepaliveKind::Options),
        KeepaliveText::Crlf => Some(KeepaliveKind::Crlf),
        KeepaliveText::Stun => Some(KeepaliveKind::Stun),
        KeepaliveText::Off => None,
    };
    let standard = Keepalive::default();
    let interval = cx.span(raw.keepalive_interval.as_ref(), standard.interval);
    let longest = raw.keepalive_longest.as_ref().map(|l| cx.span(Some(l), standard.interval));
    if let Some(text) = &raw.keepalive_longest {
        if !matches!(kind, Some(KeepaliveKind::Options | KeepaliveKind::Stun)) {
            cx.problem(
                text.span(),
                "keepalive-longest needs keepalive = \"options\" or \"stun\": CRLF is not answered",
            );
        }
        if longest.is_some_and(|l| l < interval || l > Duration::from_secs(3_600)) {
            cx.problem(text.span(), "keepalive-longest is from keepalive-interval to 1h");
        }
    }
    let misses = raw.keepalive_misses.unwrap_or(standard.misses);
    let all = cx.bounded(raw.max_bindings.as_ref(), default.bindings_max, 1..=10_000_000);
    RegistrarPolicy {
        expires_min,
        expires_default,
        expires_max,
        contacts_max: cx.bounded(raw.max_contacts.as_ref(), default.contacts_max, 1..=100),
        overflow: raw.when_full,
        bindings_max: all.div_ceil(shards.max(1)),
        service_route: routes(cx, raw),
        auth: raw.auth.then(|| auth(cx, raw, shards)),
        keepalive: kind.map(|kind| Keepalive { kind, interval, longest, misses }),
        store_ahead: cx.span(raw.store_ahead.as_ref(), default.store_ahead),
        parallel: matches!(raw.fork, ForkText::Parallel),
        gruu_key: default.gruu_key,
        replicated: default.replicated,
        speed_dials: Arc::new(dials(cx, raw)),
        codes: codes(cx, &raw.feature_codes),
        tenants: raw.tenants,
        upstream: Vec::new(),
        domain_aliases: default.domain_aliases,
        of_other_cells: default.of_other_cells,
        push: raw.push.as_ref().map(|push| super::push::policy(cx, push.get_ref())),
        domains,
    }
}

/// The digits of the feature codes, each for one purpose.
fn codes<'r>(cx: &mut Context<'_>, raw: &'r CodesText) -> FeatureCodes {
    let mut taken: Vec<&str> = Vec::new();
    let mut code = |text: &'r Option<Spanned<String>>| -> Option<Box<str>> {
        let text = text.as_ref()?;
        let digits = text.get_ref().as_str();
        if !(1..=4).contains(&digits.len()) || !digits.bytes().all(|b| b.is_ascii_digit()) {
            cx.problem(text.span(), "a feature code has 1 to 4 digits, without * and #");
        }
        if taken.contains(&digits) {
            cx.problem(text.span(), format!("the code \"{digits}\" is there twice"));
        }
        taken.push(digits);
        Some(digits.into())
    };
    let mut codes = FeatureCodes::default();
    for (text, own) in [
        (&raw.always, &mut codes.always),
        (&raw.busy, &mut codes.busy),
        (&raw.no_answer, &mut codes.no_answer),
        (&raw.offline, &mut codes.offline),
        (&raw.do_not_disturb, &mut codes.do_not_disturb),
        (&raw.agent_login, &mut codes.agent_login),
        (&raw.agent_pause, &mut codes.agent_pause),
    ] {
        *own = code(text);
    }
    codes.pickup = pickup_code(cx, raw.pickup.as_ref());
    codes.directed_pickup = pickup_code(cx, raw.directed_pickup.as_ref());
    let hidden = |digits: &&&str| {
        ['*', '#'].iter().any(|sign| codes.read_pickup(&format!("{sign}{digits}#")).is_some())
    };
    let text = raw.directed_pickup.as_ref().or(raw.pickup.as_ref());
    if let Some((text, digits)) = text.zip(taken.iter().find(hidden)) {
        cx.problem(text.span(), format!("a pickup code hides the code \"{digits}\""));
    }
    codes
}

/// A pickup code begins with `*`, so it takes no number away from the routes.
fn pickup_code(cx: &mut Context<'_>, text: Option<&Spanned<String>>) -> Option<Box<str>> {
    let text = text?;
    let rest = text.get_ref().strip_prefix('*').unwrap_or_default();
    if !(1..=4).contains(&rest.len()) || !rest.bytes().all(|b| b.is_ascii_digit() || b == b'*') {
        cx.problem(text.span(), "a pickup code is * and 1 to 4 digits or further *");
    }
    Some(text.get_ref().as_str().into())
}

fn dials(cx: &mut Context<'_>, raw: &Registrar) -> SpeedDials {
    let Some(path) = &raw.speed_dials else { return SpeedDials::default() };
    let Some(text) = cx.list(path) else { return SpeedDials::default() };
    speed_dials::read(&text).unwrap_or_else(|faults| {
        cx.faults(path, &faults);
        SpeedDials::default()
    })
}

fn routes(cx: &mut Context<'_>, raw: &Registrar) -> Vec<Box<str>> {
    for route in &raw.service_route {
        let uri = route.get_ref().strip_prefix('<').and_then(|r| r.strip_suffix('>'));
        let loose = |uri| UriRef::parse(uri).is_ok_and(|u| u.is_loose());
        if !uri.is_some_and(loose) {
            cx.problem(route.span(), "a route looks like \"<sip:host;lr>\"");
        }
    }
    raw.service_route.iter().map(|r| r.get_ref().as_str().into()).collect()
}

fn auth(cx: &mut Context<'_>, raw: &Registrar, shards: usize) -> AuthPolicy {
    let mut algorithms = Vec::new();
    for text in &raw.algorithms {
        match Algorithm::from_token(text.get_ref()) {
            Some(algorithm @ (Algorithm::Md5 | Algorithm::Sha256)) => algorithms.push(algorithm),
            Some(_) | None => cx.problem(text.span(), "algorithms are \"SHA-256\" and \"MD5\""),
        }
    }
    if let Some(realm) = raw.realm.as_ref().filter(|_| raw.tenants) {
        cx.problem(realm.span(), "with tenants, the realm of each domain is the domain itself");
    }
    if let Some(realm) = &raw.realm
        && realm.get_ref().contains(['"', '\\'])
    {
        cx.problem(realm.span(), "a realm has no quotes and backslashes");
    }
    let first = || {
        let first = raw.domains.first().map_or(String::new(), |d| d.get_ref().clone());
        if raw.tenants { first.to_ascii_lowercase() } else { first }
    };
    for secret in raw.ephemeral_secrets.iter().filter(|secret| secret.get_ref().expose().is_empty())
    {
        cx.problem(secret.span(), "the text is empty");
    }
    let ephemeral = (!raw.ephemeral_secrets.is_empty()).then(|| Ephemeral {
        secrets: raw.ephemeral_secrets.iter().map(|s| s.get_ref().expose().into()).collect(),
        domains: raw.domains.iter().map(|d| d.get_ref().to_ascii_lowercase().into()).collect(),
    });
    AuthPolicy {
        ephemeral,
        realm: raw.realm.as_ref().map_or_else(first, |r| r.get_ref().clone()),
        algorithms,
        open: open(cx, raw),
        remote: lookup::remote(cx, raw, shards),
        nonce_ttl: cx.span(raw.nonce_lifetime.as_ref(), Duration::from_secs(300)),
        key: NonceKey(rand::random()),
    }
}

/// Methods that need no digest. Neither ACK nor CANCEL ever does (RFC 3261 §22.1).
fn open(cx: &mut Context<'_>, raw: &Registrar) -> Vec<Method> {
    let Some(texts) = &raw.open_methods else { return vec![Method::Options] };
    let mut open = Vec::new();
    for text in texts {
        match Method::new(text.get_ref()) {
            Method::Other(_) | Method::Ack | Method::Cancel => {
                let message = format!("\"{}\" is not a method that is challenged", text.get_ref());
                cx.problem(text.span(), message);
            }
            method => open.push(method),
        }
    }
    open
}

/// The settings that users have changed. Every configuration of this process has the same table, so
/// it can be filled before one of them has a registrar.
pub fn changed_settings() -> Arc<ChangedSettings> {
    static SETTINGS: OnceLock<Arc<ChangedSettings>> = OnceLock::new();
    SETTINGS.get_or_init(|| Arc::new(ChangedSettings::new(1 << 20))).clone()
}
