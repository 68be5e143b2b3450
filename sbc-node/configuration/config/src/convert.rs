//! Converts the raw form into [`Config`], section by section.
//!
//! Most sections have their own files. Problems are collected, never returned early. A reference
//! to an entry that was itself wrong is not reported as a second problem.

mod cluster;
mod context;
mod sip;
mod telemetry;
mod witness;

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashSet;
use sbc_contract::CallPolicy;
use sbc_contract::routing::AdmissionConfig;
use toml::Spanned;

use super::documents::Version;
use super::documents::join::Texts;
use super::fingerprint::FileDigests;
use super::parse::texts;
use super::value::swallowed_port;
use super::{
    AdminConfig, Config, DeckFiles, NodeConfig, Origin, Problem, Surroundings, TlsFiles, class,
    console, control, diff, empty_prefix, floating, guard, history, interface, internal, lookup,
    mentioned, portal, presence, queues, raw, reach, registrar, route, rule, secure, services,
    stir, stun, trunk, variables,
};
use cluster::cluster;
pub(super) use context::{Context, name_fault};
use sip::{calls, dns, sip_limits, transactions, transport};
pub(super) use telemetry::share;
use telemetry::{cdr, hep, log, trace};

const MAX_SHARDS: usize = 64;
const DEFAULT_SOCKET: &str = "/run/sbc/admin.sock";

/// See [`super::check_in`] and [`super::documents::load_in`].
pub(super) fn convert(
    text: &str,
    version: Option<&Version<'_>>,
    surroundings: &Surroundings<'_>,
) -> Result<Config, Vec<Problem>> {
    convert_with(text, version, surroundings, false)
}

/// The problems of a text that no further entry, such as a provisioned trunk, can mend.
pub(super) fn certain_problems(text: &str, surroundings: &Surroundings<'_>) -> Vec<Problem> {
    convert_with(text, None, surroundings, true).err().unwrap_or_default()
}

fn convert_with(
    text: &str,
    version: Option<&Version<'_>>,
    surroundings: &Surroundings<'_>,
    lacks_entries: bool,
) -> Result<Config, Vec<Problem>> {
    let sources = Texts::new(text, version);
    let lines = sources.lines();
    let reading = variables::read(&sources, &lines, surroundings)?;
    let mut cx = Context {
        surroundings,
        lines,
        incomplete: lacks_entries || !reading.problems.is_empty(),
        problems: reading.problems,
        mistakes: Vec::new(),
        warnings: Vec::new(),
        with_plus: HashSet::new(),
        file_digests: FileDigests::default(),
        decks: DeckFiles::default(),
        secret_classes: class::with_secrets(&reading.shown),
        files: version.map(|version| version.files),
        travelling: reading.travelling,
    };
    let bare = reading.raw.as_ref().map(bare_addresses).unwrap_or_default();
    texts(&reading.shown, &mut |span, text| {
        if let Some(fix) = swallowed_port(text)
            && !text.parse().is_ok_and(|address| bare.contains(&address))
        {
            let message = format!("\"{text}\" is an address without a port: write \"{fix}\"");
            cx.mistake(span, message);
        }
    });
    let empty_prefixes = empty_prefix::find(&cx, &reading.shown);
    cx.mistakes.extend(empty_prefixes.iter().cloned());
    if let Some(file) = &reading.raw {
        witness::check(&mut cx, file, &reading.shown);
    }
    let shown = diff::document(&reading.shown);
    let config = reading.raw.map(|file| {
        let mut config = file_config(&mut cx, &file, shown, reading.written, &sources);
        super::proxy::check(&mut cx, &file, &reading.shown, &config.routing);
        config.mentioned.doubts.extend(cx.take_warnings());
        config
    });
    cx.problems.sort();
    cx.problems.dedup();
    cx.mistakes.sort();
    cx.mistakes.dedup();
    sources.name_provisioned(&cx.lines, &mut cx.problems);
    sources.name_provisioned(&cx.lines, &mut cx.mistakes);
    match config {
        Some(config) if cx.problems.is_empty() => {
            let Context { mistakes, file_digests, .. } = cx;
            let empty_prefixes = empty_prefixes.into_iter().map(|empty| empty.message).collect();
            Ok(Config { mistakes, empty_prefixes, file_digests, ..config })
        }
        _ => {
            cx.problems.extend(cx.mistakes);
            cx.problems.sort();
            cx.problems.dedup();
            Err(cx.problems)
        }
    }
}

/// The addresses of keys that take no port. There, `2001:db8::1:5070` is a whole address.
fn bare_addresses(file: &raw::File) -> Vec<IpAddr> {
    let media = file.interface.iter().filter_map(|i| i.get_ref().media.as_ref());
    let media = media.flat_map(|m| m.get_ref().address.iter().chain(&m.get_ref().advertise));
    let floating = file.cluster.iter().flat_map(|cluster| &cluster.get_ref().address);
    media.map(|ip| *ip.get_ref()).chain(floating.map(|row| row.get_ref().address)).collect()
}

fn file_config(
    cx: &mut Context<'_>,
    file: &raw::File,
    document: toml::Table,
    written: diff::Written,
    texts: &Texts,
) -> Config {
    let node = node(cx, &file.node);
    if let Some(origin) = &file.node.configuration
        && node.configuration == Origin::Cluster
        && file.cluster.is_none()
    {
        cx.dependent(origin.span(), "configuration = \"cluster\" needs [cluster]");
    }
    let interfaces = interface::convert(cx, file, &node.name);
    let trunks = trunk::convert(cx, file, &interfaces);
    let with_plus = file.trunk.iter().chain(&file.class).map(Spanned::get_ref).filter(|trunk| {
        trunk.translate_in.iter().any(|rule| rule.replace.get_ref().starts_with('+'))
    });
    cx.with_plus = with_plus.map(|trunk| trunk.name.get_ref().clone()).collect();
    let mut routing = sbc_contract::routing::RoutingConfig {
        trunks,
        classes: class::convert(cx, file),
        admission: AdmissionConfig {
            node: cx.limits(file.admission.max_calls, file.admission.max_cps.as_ref()),
            emergency: file.admission.emergency.clone(),
            callers: guard::callers(cx, file),
        },
        unknown_source: file.sip.unknown_source,
        zone: guard::zone(cx, &file.guard),
        ..route::convert(cx, file)
    };
    routing.screening = super::screen::convert(cx, file, &routing.trunks);
    super::proxy::resolve_relays(cx, file, &interfaces, &mut routing);
    let recording = super::recording::convert(cx, file, &node.name, &mut routing).into();
    route::check(cx, file, &routing);
    reach::check(cx, file, &interfaces, &routing);
    floating::check_routes(cx, file, &interfaces, &routing);
    let guard = guard::convert(cx, file, &interfaces, &routing);
    let ban_set = guard::ban_set(cx, file, &guard.trusted);
    let cluster = file.cluster.as_ref().map(|c| cluster(cx, c.get_ref()));
    let (mut registrar, users) = registrar::convert(cx, file, node.shards).unzip();
    let (queues, unlisted_users, unrouted_agents) =
        queues::convert(cx, file, &routing, registrar.as_ref());
    if let Some(registrar) = &mut registrar {
        registrar.queues = Arc::new(queues);
    }
    super::tenants::check(cx, file, registrar.as_ref());
    if let Some(registrar) = &registrar {
        guard::resolve_aliases(&mut routing.admission.callers, &registrar.users);
    }
    let of_users = registrar.as_ref().map(|r| r.policy.clone());
    let presence = presence::convert(cx, file, of_users.as_deref(), node.shards);
    let supervision = super::supervision::convert(cx, file, registrar.as_ref());
    let chat = super::chat::convert(cx, file, presence.as_ref());
    let cpl_zone = super::cpl::convert(cx, file, &routing.zone);
    let xcap = super::xcap::convert(cx, file, of_users.as_deref(), presence.as_ref());
    let sip_limits = sip_limits(cx, &file.sip);
    let max_subscriptions = presence::relayed_max(node.shards);
    let media = interface::media(cx, file, &interfaces, &node);
    let connection_policies = secure::connection_policies(cx, file, &interfaces);
    let portal = Arc::new(portal::convert(cx, file, &routing));
    let mentioned = mentioned::all(cx, file, &interfaces, &routing);
    let services = services::convert(cx, file, &routing);
    // No route, portal or check of the file knows this trunk.
    routing.trunks.extend(internal::waiting_room(file, interfaces.iter().map(|it| &it.interface)));
    let rules = rule::convert(cx, file, &routing);
    let mut config = Config {
        connection_policies,
        product: product(cx, &file.node),
        interfaces: interfaces.into_iter().map(|d| d.interface).collect(),
        calls: CallPolicy {
            recording,
            max_subscriptions,
            supervision,
            chat,
            cpl_zone,
            ..calls(cx, file, cluster.as_ref())
        },
        routing,
        muted_alarms: trunk::muted_alarms(file),
        alarm_thresholds: crate::alarms::convert(cx, file),
        portal,
        decks: std::mem::take(&mut cx.decks),
        rules,
        script: services::script(cx, file),
        signer: stir::keys(cx, file),
        services,
        bots: super::bot::convert(cx, file),
        speech: file.speech.as_ref().and_then(|it| super::speech::convert(cx, it)),
        interconnect: super::interconnect::convert(cx, file),
        xmpp: super::xmpp::convert(cx, file, of_users.as_deref()),
        guard,
        ban_set,
        overload: guard::overload(cx, &file.overload),
        transactions: transactions(cx, &file.sip),
        registrar,
        turn: super::turn::convert(cx, file),
        presence,
        users,
        lookup: lookup::lookup(cx, file),
        transport: transport(cx, &file.transport),
        sip_limits,
        stun: stun::convert(cx, file),
        media,
        kernel: file.media.kernel,
        kernel_devices: kernel_devices(cx, &file.media),
        kernel_flows_max: cx.bounded(
            file.media.kernel_flows_max.as_ref(),
            262_144,
            1_000..=4_000_000,
        ),
        recordings: super::recording::files(cx, file),
        dns: dns(cx, &file.dns),
        cdr: cdr(cx, &file.cdr),
        log: log(cx, &file.log),
        metrics: file.metrics.listen.as_ref().map(|l| *l.get_ref()),
        snmp: file.snmp.as_ref().map(|s| super::snmp::convert(cx, s)),
        notify: super::notify::convert(cx, &file.notify),
        trace: file.trace.as_ref().map(|t| trace(cx, t.get_ref())),
        hep: file.hep.as_ref().map(|h| hep(cx, h.get_ref())),
        admin: admin(cx, &file.admin),
        acme: super::acme::convert(cx, file),
        control: file.control.as_ref().map(|c| control::convert(cx, file, c.get_ref())),
        console: file.console.as_ref().map(|c| console::convert(cx, file, c)),
        xcap,
        history: history::convert(cx, file),
        cluster,
        node,
        document,
        written,
        texts: texts.clone(),
        file_digests: FileDigests::default(),
        mistakes: Vec::new(),
        empty_prefixes: Vec::new(),
        mentioned,
        route_lines: file.route.iter().map(|route| cx.at(&route.span(), "")).collect(),
        unlisted_users,
        unrouted_agents,
        peer_names: Arc::default(),
    };
    config.peer_names = Arc::new(internal::names(&config));
    interface::check_overlaps(cx, file);
    super::fleet::apply(cx, file, &mut config);
    if file.is_witness() {
        witness::shrink(&mut config);
    }
    config
}

/// Checks names of network devices: 1 to 15 bytes without slash, colon and white space.
fn kernel_devices(cx: &mut Context<'_>, media: &raw::Media) -> Vec<String> {
    for device in &media.kernel_devices {
        let name = device.get_ref();
        let good = (1..=15).contains(&name.len())
            && !matches!(name.as_str(), "." | "..")
            && name.bytes().all(|b| b.is_ascii_graphic() && b != b'/' && b != b':');
        if !good {
            cx.problem(device.span(), format!("{name:?} is not the name of a network device"));
        }
    }
    media.kernel_devices.iter().map(|d| d.get_ref().clone()).collect()
}

fn node(cx: &mut Context<'_>, node: &raw::Node) -> NodeConfig {
    let cores = cx.surroundings.cores.clamp(1, MAX_SHARDS);
    NodeConfig {
        name: node.name.as_deref().unwrap_or(cx.surroundings.hostname).into(),
        shards: cx.bounded(node.shards.as_ref(), cores, 1..=MAX_SHARDS),
        configuration: node.configuration.as_ref().map_or(Origin::File, |c| *c.get_ref()),
        apply_edits: node.apply_edits,
        proxy_key_file: node.proxy_key_file.as_ref().map(|file| cx.path(file.get_ref())),
        drain_time: node.drain_time.map_or(Duration::from_secs(30), |s| s.0),
        prompt_drain_time: node.drain_time.map_or(Duration::ZERO, |s| s.0),
    }
}

fn product(cx: &mut Context<'_>, node: &raw::Node) -> Arc<str> {
    let Some(product) = &node.user_agent else { return "sbc".into() };
    if !product.get_ref().bytes().all(|b| (b' '..=b'~').contains(&b)) {
        cx.problem(product.span(), "user-agent is not printable ASCII");
    }
    product.get_ref().as_str().into()
}

fn tls(cx: &mut Context<'_>, tls: &raw::Tls) -> TlsFiles {
    for file in [&tls.ca, &tls.certificate, &tls.key] {
        // Only checks that the files can be read: the component that uses them checks the contents.
        let _text = cx.text(file);
    }
    TlsFiles {
        ca: cx.path(tls.ca.get_ref()),
        certificate: cx.path(tls.certificate.get_ref()),
        key: cx.path(tls.key.get_ref()),
    }
}

fn admin(cx: &mut Context<'_>, admin: &raw::Admin) -> AdminConfig {
    let remote = match (&admin.listen, &admin.tls) {
        (Some(listen), Some(files)) => Some((*listen.get_ref(), tls(cx, files))),
        (Some(listen), None) => {
            cx.dependent(
                listen.span(),
                "admin over TCP needs [admin.tls]: it is never served without TLS",
            );
            None
        }
        (None, Some(files)) => {
            cx.dependent(files.ca.span(), "[admin.tls] without listen is never used");
            None
        }
        (None, None) => None,
    };
    let socket = admin.socket.as_deref().unwrap_or(Path::new(DEFAULT_SOCKET));
    AdminConfig { socket: cx.path(socket), remote }
}

#[cfg(test)]
mod tests {
    use super::super::check_in;
    use super::*;

    fn checked(text: &str) -> Config {
        let base = Path::new("/");
        let around =
            Surroundings { base, env: &|_| None, hostname: "n", cores: 1, interfaces: &[] };
        check_in(text, &around).unwrap_or_else(|problems| panic!("{problems:?}\n{text}"))
    }

    #[test]
    fn the_default_port_of_hep_is_that_of_its_transport() {
        for (transport, port) in [("udp", 9060), ("tcp", 9061)] {
            let hep = format!(
                "[[interface]]\nname = \"in\"\nlisten = \"udp://192.0.2.1\"\n\
                 [hep]\ncollector = \"homer.example\"\ntransport = \"{transport}\"\n"
            );
            let collector = checked(&hep).hep.unwrap().collector;
            assert_eq!(collector, format!("homer.example:{port}"));
        }
    }

    #[test]
    fn an_address_that_takes_no_port_may_end_like_one() {
        let interface = |listen: &str| {
            format!(
                "[[interface]]\nname = \"in\"\nlisten = \"udp://{listen}\"\n\
                 media = {{ ports = \"20000-29999\", address = \"2001:db8::1:2000\" }}\n"
            )
        };
        assert!(checked(&interface("[2001:db8::1]:5060")).mistakes.is_empty());
        assert_eq!(checked(&interface("2001:db8::1:5070")).mistakes.len(), 1);
    }
}
