//! Converts the guard's part of the file: pike, bans, access lists, rate limits, scanners, fraud,
//! overload.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use sbc_base::cidr::{Cidr, Networks};
use sbc_contract::guard::{
    Access, AccessList, AccessRule, Algorithm, Countries, Country, CountryRule, DictionaryConfig,
    FraudProfile, GuardConfig, OverloadConfig, PikeConfig, RateKey, RateLimit, Scanners, Threshold,
    Zone,
};
use sbc_contract::routing::{CallerLimit, CallsBy, RoutingConfig, TrunkConfig};
use sbc_contract::sip::unescaped;
use sbc_lists::{bans, scanners};
use toml::Spanned;

use super::convert::Context;
use super::directory::Directory;
use super::interface::InterfaceParts;
use super::{BanList, BanSetConfig, Origin, raw, variables};

/// A trunk's source with a shorter prefix is not trusted: it would exempt half the world.
const EXEMPT_V4: u8 = 16;
const EXEMPT_V6: u8 = 32;

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    routing: &RoutingConfig,
) -> GuardConfig {
    let raw = &file.guard;
    let default = GuardConfig::default();
    let mut trusted: Vec<Cidr> = raw.trusted.iter().map(|n| n.0).collect();
    if raw.exempt_trunks.unwrap_or(true) {
        trusted.extend(routing.trunks.iter().flat_map(sources));
    }
    trusted.extend(super::fleet::addresses(file));
    trusted.sort();
    trusted.dedup();
    let mut lists = Lists::default();
    let directory = Directory::new(routing);
    by_country(cx, file, interfaces, &directory, &mut lists);
    access(cx, raw, interfaces, &directory, &mut lists);
    check_rules_for_phones(cx, file);
    GuardConfig {
        pike_mode: raw.mode,
        pike: pike(cx, raw),
        trusted,
        access: lists.interfaces,
        trunk_access: lists.trunks,
        countries: countries(cx, raw),
        zone: zone(cx, raw),
        handshakes_per_second: raw.tls_handshakes.as_ref().map_or(2_000, |n| *n.get_ref()),
        handshakes_per_source: raw.tls_handshakes_per_source.as_ref().map_or(20, |n| *n.get_ref()),
        fraud: raw.fraud.iter().map(|p| profile(cx, p.get_ref())).collect(),
        limits: raw.limit.iter().map(|l| limit(cx, l)).collect(),
        max_buckets: cx.bounded(raw.max_buckets.as_ref(), default.max_buckets, 64..=10_000_000),
        max_bans: cx.bounded(raw.max_bans.as_ref(), default.max_bans, 1..=1_000_000),
        ban_for: raw.ban_for.map_or(default.ban_for, |s| s.0),
        scanners: scanners(cx, raw),
        dictionary: dictionary(cx, raw),
        user_allowance: cx.bounded(raw.user_allowance.as_ref(), default.user_allowance, 0..=1_000),
    }
}

/// The sources of a trunk that are narrow enough to be trusted.
fn sources(trunk: &TrunkConfig) -> Vec<Cidr> {
    let nets: Vec<Cidr> = if trunk.sources.is_empty() {
        trunk.peers.iter().filter_map(|p| p.ip()).map(Cidr::host).collect()
    } else {
        trunk.sources.iter().map(|s| s.net).collect()
    };
    let narrow =
        |n: &Cidr| n.prefix_len() >= if n.addr().is_ipv4() { EXEMPT_V4 } else { EXEMPT_V6 };
    nets.into_iter().filter(narrow).collect()
}

fn pike(cx: &mut Context<'_>, raw: &raw::Guard) -> PikeConfig {
    let default = PikeConfig::default();
    let pike = PikeConfig {
        window: cx.span(raw.window.as_ref(), default.window),
        density: cx.bounded(raw.density.as_ref(), default.density, 4..=60_000),
        remove_after: cx.span(raw.remove_after.as_ref(), default.remove_after),
        ipv6_prefix: cx.bounded(raw.ipv6_prefix.as_ref(), default.ipv6_prefix, 8..=128),
        max_nodes: cx.bounded(raw.max_nodes.as_ref(), default.max_nodes, 1_024..=10_000_000),
    };
    if pike.remove_after < pike.window * 2 {
        let span = raw.remove_after.as_ref().or(raw.window.as_ref()).map_or(0..0, Spanned::span);
        cx.problem(span, "remove-after is shorter than two windows");
    }
    pike
}

fn dictionary(cx: &mut Context<'_>, raw: &raw::Guard) -> DictionaryConfig {
    let default = DictionaryConfig::default();
    DictionaryConfig {
        failures: cx.bounded(raw.failed_auth.as_ref(), default.failures, 1..=10_000),
        users: cx.bounded(raw.unknown_users.as_ref(), default.users, 1..=64),
        period: cx.span(raw.dictionary_period.as_ref(), default.period),
        max_sources: cx.bounded(raw.max_sources.as_ref(), default.max_sources, 64..=1_000_000),
    }
}

fn scanners(cx: &mut Context<'_>, raw: &raw::Guard) -> Option<Arc<Scanners>> {
    let mut own = Vec::new();
    if let Some(path) = &raw.scanner_file {
        let text = cx.list(path)?;
        match scanners::parse(&text) {
            Ok(patterns) => own = patterns,
            Err(faults) => {
                cx.faults(path, &faults);
                return None;
            }
        }
    }
    let mut all: Vec<(usize, &str, &str)> = Vec::new();
    if raw.scanners.unwrap_or(true) {
        if own.is_empty() {
            return Scanners::usual();
        }
        all.extend(sbc_contract::guard::built_in());
    }
    all.extend(own.iter().map(|(line, field, regex)| (*line, field.as_str(), regex.as_str())));
    if all.is_empty() {
        return None;
    }
    match Scanners::new(all) {
        Ok(scanners) => Some(Arc::new(scanners)),
        Err(errors) => {
            // Each pattern is valid by itself, but together they may be too large.
            let span = raw.scanner_file.as_ref().map_or(0..0, Spanned::span);
            cx.problem(span, errors.first().map_or(String::new(), ToString::to_string));
            None
        }
    }
}

/// Access lists: those of interfaces, indexed by interface id, and those of trunks, by name.
#[derive(Default)]
struct Lists {
    interfaces: Vec<AccessList>,
    trunks: HashMap<Arc<str>, AccessList>,
}

impl Lists {
    fn of_interface(&mut self, parts: &InterfaceParts) -> &mut AccessList {
        let at = usize::from(parts.interface.id.0);
        if self.interfaces.len() <= at {
            self.interfaces.resize(at + 1, AccessList::default());
        }
        &mut self.interfaces[at]
    }
}

/// Adds the rules of `[[guard.access]]`. A rule for a realm applies to all of its interfaces.
fn access(
    cx: &mut Context<'_>,
    raw: &raw::Guard,
    interfaces: &[InterfaceParts],
    directory: &Directory<'_>,
    lists: &mut Lists,
) {
    for spanned in &raw.access {
        let rule = spanned.get_ref();
        let made = AccessRule {
            sources: rule.sources.iter().map(|n| n.0).collect(),
            transports: rule.transports.iter().map(|t| t.0).collect(),
            countries: CountryRule::All,
            methods: methods(cx, &rule.methods),
            access: rule.access,
        };
        match (&rule.interface, &rule.realm, &rule.trunk) {
            (None, None, Some(name)) => {
                let Some(trunk) = directory.trunk(name.get_ref()) else {
                    cx.dependent(name.span(), format!("there is no trunk \"{}\"", name.get_ref()));
                    continue;
                };
                lists.trunks.entry(trunk.name.clone()).or_default().rules.push(made);
            }
            (Some(name), None, None) | (None, Some(name), None) => {
                let text = name.get_ref().as_str();
                let by_realm = rule.realm.is_some();
                let of = |d: &&InterfaceParts| {
                    let own = if by_realm { &d.interface.realm } else { &d.interface.name };
                    **own == *text
                };
                let mut any = false;
                for parts in interfaces.iter().filter(of) {
                    lists.of_interface(parts).rules.push(made.clone());
                    any = true;
                }
                if !any {
                    let what = if by_realm { "interface of realm" } else { "interface" };
                    cx.dependent(name.span(), format!("there is no {what} \"{text}\""));
                }
            }
            _ => cx.problem(spanned.span(), "an access rule is for one of interface, realm, trunk"),
        }
    }
}

/// A phone belongs to the registrar's trunk only once it is authenticated, which is after the access lists
/// have decided. So the lists of that trunk would silently restrict nobody.
fn check_rules_for_phones(cx: &mut Context<'_>, file: &raw::File) {
    let Some(registrar) = &file.registrar else { return };
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        if !registrar.get_ref().trunk.contains(&trunk.name) {
            continue;
        }
        let rules = file.guard.access.iter().filter_map(|rule| rule.get_ref().trunk.as_ref());
        let rules = rules.filter(|name| **name == trunk.name);
        let countries = trunk.allow_countries.iter().chain(&trunk.deny_countries).take(1);
        for setting in rules.chain(countries) {
            let name = trunk.name.get_ref();
            let message = format!(
                "a restriction on trunk \"{name}\" does not apply to the phones that register there: \
                 set it for their interface instead"
            );
            cx.mistake(setting.span(), message);
        }
    }
}

/// Adds the country lists. They come before all other rules, so that nothing else lets a refused
/// country in.
fn by_country(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
    directory: &Directory<'_>,
    lists: &mut Lists,
) {
    let refused = file.guard.unknown_country == raw::UnknownCountry::Deny;
    let drop = |countries| AccessRule {
        sources: Vec::new(),
        transports: Vec::new(),
        countries,
        methods: Vec::new(),
        access: Access::Drop,
    };
    let rules = |cx: &mut Context<'_>, allow: &[_], deny: &[_]| {
        let (allow, deny) = (country_list(cx, file, allow), country_list(cx, file, deny));
        let mut rules = Vec::new();
        if !deny.is_empty() {
            rules.push(drop(CountryRule::In(deny, refused)));
        }
        if !allow.is_empty() {
            rules.push(drop(CountryRule::NotIn(allow, refused)));
        }
        rules
    };
    for interface in file.interface.iter().map(Spanned::get_ref) {
        let made = rules(cx, &interface.allow_countries, &interface.deny_countries);
        let parts = interfaces.iter().find(|d| *d.interface.name == **interface.name.get_ref());
        if let (Some(parts), false) = (parts, made.is_empty()) {
            lists.of_interface(parts).rules.extend(made);
        }
    }
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        let made = rules(cx, &trunk.allow_countries, &trunk.deny_countries);
        let known = directory.trunk(trunk.name.get_ref());
        if let (Some(known), false) = (known, made.is_empty()) {
            lists.trunks.entry(known.name.clone()).or_default().rules.extend(made);
        }
    }
}

fn country_list(cx: &mut Context<'_>, file: &raw::File, raw: &[Spanned<String>]) -> Vec<Country> {
    let mut list = Vec::new();
    for text in raw {
        if file.guard.country_file.is_none() {
            cx.problem(text.span(), "lists of countries need guard.country-file");
        }
        match text.get_ref().parse() {
            Ok(country) => list.push(country),
            Err(error) => cx.problem(text.span(), format!("{error}")),
        }
    }
    list
}

/// Largest country file that is read. Published files are much smaller.
const COUNTRY_BYTES_MAX: u64 = 512 << 20;

fn countries(cx: &mut Context<'_>, raw: &raw::Guard) -> Option<Arc<Countries>> {
    let path = raw.country_file.as_ref()?;
    let bytes = cx.bytes(path, COUNTRY_BYTES_MAX)?;
    match Countries::new(bytes) {
        Ok(countries) => Some(Arc::new(countries)),
        Err(error) => {
            cx.problem(path.span(), format!("{}: {error}", cx.path(path.get_ref()).display()));
            None
        }
    }
}

/// The directory of the system's time zones.
const ZONES: &str = "/usr/share/zoneinfo";

pub(super) fn zone(cx: &mut Context<'_>, raw: &raw::Guard) -> Zone {
    raw.time_zone.as_ref().map_or_else(Zone::default, |name| named_zone(cx, name))
}

pub(super) fn named_zone(cx: &mut Context<'_>, name: &Spanned<String>) -> Zone {
    let text = name.get_ref().as_str();
    load_zone(text).unwrap_or_else(|reason| {
        cx.problem(name.span(), format!("time-zone \"{text}\": {reason}"));
        Zone::default()
    })
}

/// Reads a time zone of the system, such as `Europe/Berlin`, or a fixed offset.
///
/// # Errors
/// Advice for the person who has written the name.
pub fn load_zone(text: &str) -> Result<Zone, String> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '_' | '-' | '+');
    match Zone::offset(text) {
        Some(zone) => zone.map_err(|e| e.to_string()),
        None if text == "UTC" => Ok(Zone::default()),
        None if text.is_empty() || text.starts_with('/') || !text.chars().all(plain) => {
            Err("want a name as Europe/Berlin, or +HH:MM".to_owned())
        }
        None => match std::fs::read(Path::new(ZONES).join(text)) {
            Ok(bytes) => Zone::file(&bytes).map_err(|e| e.to_string()),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(unknown_zone(Path::new(ZONES), text))
            }
            Err(error) => Err(format!("{ZONES}/{text}: {error}")),
        },
    }
}

/// The advice for a zone that the folder `zones` lacks.
fn unknown_zone(zones: &Path, name: &str) -> String {
    if !zones.is_dir() {
        return format!("{} is missing: install the package tzdata", zones.display());
    }
    let mut found = PathBuf::new();
    for part in name.split('/') {
        let entries = std::fs::read_dir(zones.join(&found)).into_iter().flatten().flatten();
        match entries.map(|entry| entry.file_name()).find(|it| it.eq_ignore_ascii_case(part)) {
            Some(spelled) => found.push(spelled),
            None => {
                return "no such zone: write a name such as Europe/Berlin, or +HH:MM".to_owned();
            }
        }
    }
    format!("names of zones are case-sensitive: write \"{}\"", found.display())
}

/// Limits of calls by caller and by called number (`[[admission.limit]]`).
pub(super) fn callers(cx: &mut Context<'_>, file: &raw::File) -> Vec<CallerLimit> {
    let mut limits: Vec<CallerLimit> = Vec::new();
    let retry_after = file.calls.retry_after.map_or(Duration::from_secs(10), |s| s.0);
    for spanned in &file.admission.limit {
        let raw = spanned.get_ref();
        cx.name(&raw.name);
        if limits.iter().any(|l| *l.name == **raw.name.get_ref()) {
            cx.problem(raw.name.span(), format!("\"{}\" is there twice", raw.name.get_ref()));
        }
        if raw.max_calls.is_none() && raw.max_cps.is_none() {
            cx.dependent(spanned.span(), "a limit needs max-calls or max-cps");
        }
        let texts = |list: &[Spanned<Box<str>>]| {
            list.iter().map(|t| t.get_ref().clone()).collect::<Vec<_>>()
        };
        let by = match raw.by {
            raw::CallsBy::All => {
                for text in raw.users.iter().chain(&raw.prefixes) {
                    cx.problem(text.span(), "a limit of all calls has neither users nor prefixes");
                }
                // The empty prefix matches every number.
                CallsBy::Prefix(vec!["".into()])
            }
            raw::CallsBy::User => {
                for prefix in &raw.prefixes {
                    cx.problem(prefix.span(), "prefixes are only for limits by prefix");
                }
                for user in raw.users.iter().filter(|u| !u.get_ref().contains('@')) {
                    cx.problem(
                        user.span(),
                        "a user is USER@DOMAIN, or @DOMAIN for all of a domain",
                    );
                }
                CallsBy::User(texts(&raw.users))
            }
            raw::CallsBy::Domain => {
                for prefix in &raw.prefixes {
                    cx.problem(prefix.span(), "prefixes are only for limits by prefix");
                }
                for user in raw.users.iter().filter(|u| !u.get_ref().starts_with('@')) {
                    cx.problem(user.span(), "a limit by domain has domains, written as @DOMAIN");
                }
                CallsBy::Domain(texts(&raw.users))
            }
            raw::CallsBy::Prefix => {
                for user in &raw.users {
                    cx.problem(user.span(), "users are only for limits by user");
                }
                if raw.prefixes.iter().all(|p| p.get_ref().is_empty()) {
                    cx.dependent(spanned.span(), "a limit by prefix needs prefixes");
                }
                CallsBy::Prefix(
                    raw.prefixes.iter().map(|p| unescaped(p.get_ref()).into()).collect(),
                )
            }
        };
        limits.push(CallerLimit {
            name: raw.name.get_ref().as_str().into(),
            by,
            limits: cx.limits(raw.max_calls, raw.max_cps.as_ref()),
            over: raw.over,
            retry_after_s: u32::try_from(retry_after.as_secs()).unwrap_or(u32::MAX),
        });
    }
    limits
}

/// Adds the users that limits name by an alias. Their calls are counted under their first address.
pub(super) fn resolve_aliases(limits: &mut [CallerLimit], users: &sbc_contract::registrar::Users) {
    for limit in limits {
        let CallsBy::User(names) = &mut limit.by else { continue };
        let aliases = names.iter().filter(|name| users.resolve(name) != &***name);
        let named =
            Vec::from_iter(aliases.map(|alias| users.main_address(users.resolve(alias)).into()));
        names.extend(named);
    }
}

fn methods(cx: &mut Context<'_>, raw: &[Spanned<Box<str>>]) -> Vec<Box<str>> {
    for method in raw {
        let text = method.get_ref();
        if text.is_empty() || !text.bytes().all(|b| b.is_ascii_uppercase()) {
            let message = format!("\"{text}\" is not a method: they are upper case, as INVITE");
            cx.problem(method.span(), message);
        }
    }
    raw.iter().map(|m| m.get_ref().clone()).collect()
}

fn limit(cx: &mut Context<'_>, raw: &Spanned<raw::RateLimit>) -> RateLimit {
    let span = raw.span();
    let raw = raw.get_ref();
    let algorithm = algorithm(cx, raw, span.clone());
    match (raw.by, &raw.prefix_length) {
        (RateKey::Prefix(_), None) => {
            cx.dependent(span.clone(), "a limit by prefix needs prefix-length");
        }
        (RateKey::Prefix(_), Some(_)) | (_, None) => {}
        (_, Some(length)) => {
            cx.problem(length.span(), "prefix-length is only for limits by prefix");
        }
    }
    let length = cx.bounded(raw.prefix_length.as_ref(), 1, 1..=24);
    if raw.cluster && raw.algorithm != raw::Algorithm::Bucket {
        cx.problem(span.clone(), "cluster is only for limits by token bucket");
    }
    RateLimit {
        key: match raw.by {
            RateKey::Prefix(_) => RateKey::Prefix(length),
            key => key,
        },
        methods: methods(cx, &raw.methods),
        algorithm,
        cluster: raw.cluster,
        over: raw.over,
    }
}

/// The algorithm of a limit. Reports keys that belong to another algorithm.
fn algorithm(
    cx: &mut Context<'_>,
    raw: &raw::RateLimit,
    span: std::ops::Range<usize>,
) -> Algorithm {
    let mut foreign = |key: &str, span: Option<std::ops::Range<usize>>, of: &str| {
        if let Some(span) = span {
            cx.problem(span, format!("{key} is only for limits by {of}"));
        }
    };
    if raw.algorithm != raw::Algorithm::Bucket {
        foreign("per-second", raw.per_second.as_ref().map(Spanned::span), "token bucket");
        foreign("burst", raw.burst.as_ref().map(Spanned::span), "token bucket");
    }
    if raw.algorithm != raw::Algorithm::Network {
        foreign("delay", raw.delay.as_ref().map(Spanned::span), "network");
    }
    if raw.algorithm != raw::Algorithm::Feedback {
        foreign("cpu", raw.cpu.as_ref().map(Spanned::span), "feedback");
    }
    match raw.algorithm {
        raw::Algorithm::Bucket => {
            let Some(rate) = &raw.per_second else {
                cx.dependent(span, "a limit by token bucket needs per-second");
                return Algorithm::Bucket { per_second: 1.0, burst: 1 };
            };
            let per_second = *rate.get_ref();
            if !(per_second.is_finite() && per_second > 0.0) {
                cx.problem(rate.span(), "per-second is not a rate above 0");
            }
            // The default burst is what the rate allows in one second.
            let second = if per_second.is_finite() { per_second.clamp(1.0, 1e6) } else { 1.0 };
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "1 to 1e6")]
            let second = second.ceil() as u32;
            let burst = cx.bounded(raw.burst.as_ref(), second, 1..=1_000_000);
            Algorithm::Bucket { per_second, burst }
        }
        raw::Algorithm::Network => {
            Algorithm::Network { delay: cx.span(raw.delay.as_ref(), Duration::from_millis(100)) }
        }
        raw::Algorithm::Feedback => {
            let cpu = raw.cpu.as_ref().map_or(0.8, |c| *c.get_ref());
            if !(cpu > 0.0 && cpu < 1.0) {
                let span = raw.cpu.as_ref().map_or(0..0, Spanned::span);
                cx.problem(span, "cpu is not a share above 0 and below 1");
            }
            Algorithm::Feedback { cpu }
        }
    }
}

/// The enforcement of bans, and the configured ban lists.
pub(super) fn ban_set(cx: &mut Context<'_>, file: &raw::File, trusted: &[Cidr]) -> BanSetConfig {
    let raw = &file.guard;
    let mut lists = Vec::new();
    for path in &raw.ban_lists {
        let Some(text) = cx.list(path) else { continue };
        let name = path.get_ref().file_name().unwrap_or_default().to_string_lossy().into_owned();
        match bans::parse(&text) {
            Ok(bans) => {
                if let Some((ban, own)) = cutting_off(file, &bans, trusted) {
                    let message = format!(
                        "{name} bans {ban}, which has this node's address {own} in the cluster: no \
                         change could reach the node any more. Add the cluster's network to guard.trusted"
                    );
                    cx.problem(path.span(), message);
                }
                lists.push(BanList { name, bans });
            }
            Err(faults) => cx.faults(path, &faults),
        }
    }
    BanSetConfig { kernel: raw.kernel.unwrap_or(true), devices: raw.devices.clone(), lists }
}

/// A ban of a version that would make the kernel drop the traffic between the nodes, and with it the
/// rollback. Each node looks for its own address.
fn cutting_off(file: &raw::File, bans: &[Cidr], trusted: &[Cidr]) -> Option<(Cidr, IpAddr)> {
    let is_version =
        file.node.configuration.as_ref().is_some_and(|c| *c.get_ref() == Origin::Cluster);
    if !is_version || file.guard.kernel == Some(false) || !file.guard.devices.is_empty() {
        return None;
    }
    let listen = file.cluster.as_ref()?.get_ref().listen.as_ref()?.get_ref().ip();
    let own = if listen.is_unspecified() { variables::own_addresses() } else { vec![listen] };
    // The guard refuses a ban that overlaps a trusted network.
    let trusted = Networks::new(trusted.to_vec());
    bans.iter().find_map(|ban| {
        let own = own.iter().find(|own| ban.contains(**own))?;
        trusted.overlapping(ban).is_none().then_some((*ban, *own))
    })
}

fn profile(cx: &mut Context<'_>, raw: &raw::FraudProfile) -> FraudProfile {
    cx.name(&raw.name);
    if let Some(hours) = &raw.hours
        && hours.get_ref().iter().any(|h| *h > 24)
    {
        cx.problem(hours.span(), "hours are [from, to], 0 to 24");
    }
    let mut threshold = |pair: &Option<Spanned<[u32; 2]>>| {
        let Some(pair) = pair else { return Threshold::default() };
        let [warning, critical] = *pair.get_ref();
        if warning > critical {
            cx.problem(pair.span(), "the warning comes after the critical threshold");
        }
        Threshold { warning: Some(warning), critical: Some(critical) }
    };
    FraudProfile {
        name: raw.name.get_ref().as_str().into(),
        prefixes: raw.prefixes.clone(),
        calls_per_minute: threshold(&raw.calls_per_minute),
        concurrent: threshold(&raw.concurrent),
        total_minutes: threshold(&raw.total_minutes),
        sequential: threshold(&raw.sequential),
        block: raw.critical == raw::FraudAction::Block,
        hours: raw.hours.as_ref().map(|h| (h.get_ref()[0], h.get_ref()[1])),
    }
}

pub(super) fn overload(cx: &mut Context<'_>, raw: &raw::Overload) -> OverloadConfig {
    let default = OverloadConfig::default();
    let config = OverloadConfig {
        delay_low: raw.delay_low.map_or(default.delay_low, |s| s.0),
        delay_high: raw.delay_high.as_ref().map_or(default.delay_high, |s| s.get_ref().0),
        cpu_low: raw.cpu_low.unwrap_or(default.cpu_low),
        cpu_high: raw.cpu_high.as_ref().map_or(default.cpu_high, |s| *s.get_ref()),
        retry_after_max: raw.retry_after_max.map_or(default.retry_after_max, |s| s.0),
    };
    if config.delay_high <= config.delay_low {
        let span = raw.delay_high.as_ref().map_or(0..0, Spanned::span);
        cx.problem(span, "overload.delay-high is not above delay-low");
    }
    let share = |v: f64| (0.0..=1.0).contains(&v);
    if !share(config.cpu_low) || !share(config.cpu_high) || config.cpu_high <= config.cpu_low {
        let span = raw.cpu_high.as_ref().map_or(0..0, Spanned::span);
        cx.problem(span, "overload.cpu-low and cpu-high are shares from 0 to 1, low first");
    }
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_access_rule_for_the_trunk_of_the_phones_is_a_mistake() {
        let mistakes = |subject: &str| {
            let text = format!(
                "[[interface]]\nname = 'outside'\nlisten = 'udp://10.0.0.1'\n\
                 [[trunk]]\nname = 'phones'\ninterface = 'outside'\n\
                 [registrar]\ntrunk = 'phones'\ndomains = 'a.example'\n\
                 [[user]]\nname = '101'\nha1-md5 = '0123456789abcdef0123456789abcdef'\n\
                 [[guard.access]]\n{subject}\ntransports = 'udp'\naccess = 'reject'\n"
            );
            let config = crate::check(&text, Path::new(".")).unwrap();
            config.mistakes.iter().map(|mistake| mistake.message.clone()).collect::<Vec<_>>()
        };
        let found = mistakes("trunk = 'phones'");
        assert!(matches!(&found[..], [one] if one.contains("their interface")), "{found:?}");
        assert_eq!(mistakes("interface = 'outside'"), Vec::<String>::new());
    }

    #[test]
    fn a_zone_in_the_wrong_case_gets_its_spelling() {
        let zones = tempfile::tempdir().unwrap();
        std::fs::create_dir(zones.path().join("Europe")).unwrap();
        std::fs::write(zones.path().join("Europe/Berlin"), "").unwrap();
        assert!(unknown_zone(zones.path(), "europe/berlin").ends_with("write \"Europe/Berlin\""));
        assert!(unknown_zone(zones.path(), "Europe/Bonn").starts_with("no such zone"));
        assert!(unknown_zone(&zones.path().join("none"), "UTC").contains("tzdata"));
    }
}
