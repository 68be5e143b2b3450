//! Converts Kamailio's lcr: each instance becomes the set `lcr-ID`.
//!
//! A call collects the gateways of all rules that match it, from the longest prefix to the shortest
//! or to a stopper. The rows of a prefix file do the same with `on-failure = continue`.

use std::cmp::Reverse;
use std::io;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_contract::net::Transport;
use sbc_contract::routing::Source;

use super::prefix_file::{self, PrefixFile, REJECT, add_step};
use super::{gateway, local, pcre};
use crate::import::Import;
use crate::plan::{Admission, Origin, Party, Plan};
use crate::report::{Report, RowLocation};
use crate::row::{Row, Skip};
use crate::uri::{self, Peer};

/// The instance whose gateways belong to all instances.
const SHARED: u16 = 0;
/// The value of `defunct` with which Kamailio does not load a gateway at all.
const FOREVER_S: i64 = u32::MAX as i64;

struct Gateway {
    instance: u16,
    trunk: String,
    /// An index into the admissions of the plan.
    admission: usize,
    /// Kamailio loads it, and has only its name.
    lacks_address: bool,
}

struct Rule<'g> {
    id: u32,
    instance: u16,
    prefix: Box<str>,
    /// The expressions for From and for the Request-URI, if it has any.
    conditions: Option<Box<[String; 2]>>,
    is_stopper: bool,
    targets: Vec<Target<'g>>,
}

struct Target<'g> {
    trunk: &'g String,
    priority: u8,
    weight: u8,
}

impl Rule<'_> {
    fn conditions(&self) -> [&str; 2] {
        self.conditions.as_deref().map_or(["", ""], |[from, ruri]| [from, ruri])
    }

    fn location(&self) -> RowLocation {
        RowLocation { table: "lcr_rule", id: self.id.to_string() }
    }
}

pub(super) fn convert(import: &mut Import<'_>, now_s: i64) -> anyhow::Result<()> {
    let mut gateways = HashMap::new();
    let mut transports = Transports::new();
    import.read("lcr_gw", &["id", "lcr_id"], |row, plan| {
        gateways.insert(needed::<u32>(row, "id")?, gateway(row, plan, &mut transports, now_s)?);
        Ok(())
    })?;
    close_instances_with_names(&mut import.plan, &gateways);
    let mut rules = Vec::new();
    let mut patterns = Patterns::new();
    import.read("lcr_rule", &["id", "lcr_id", "prefix"], |row, _| {
        rules.push(rule(row, &mut patterns)?);
        Ok(())
    })?;
    rules.sort_by_key(|rule| rule.id);
    import.read("lcr_rule_target", &["lcr_id", "rule_id", "gw_id"], |row, _| {
        add_target(row, &mut rules, &gateways)
    })?;
    // A rule for some calls comes before one for all, so that it can stop them.
    rules.sort_unstable_by(|a, b| order(a).cmp(&order(b)));
    for rules in rules.chunk_by(|a, b| a.instance == b.instance) {
        let name = format!("lcr-{}", rules[0].instance);
        note_priorities(&mut import.report, &name, rules);
        note_weights(&mut import.report, &name, rules);
        for at in local::hidden(&import.plan, rules, |rule| &rule.prefix) {
            import.report.note(&rules[at].location(), "prefix", &rules[at].prefix, local::HIDDEN);
        }
        let mut file = PrefixFile::new(&name, ["if-from", "if-ruri"]);
        for rules in rules.chunk_by(|a, b| a.prefix == b.prefix) {
            note_rivals(&mut import.report, rules);
            write_prefix(&mut file, &mut import.plan, rules)?;
        }
        let set = import.plan.route_set(&name);
        if let Some(route) = file.finish()? {
            import.plan.route(set, &name, route);
        }
    }
    Ok(())
}

/// `from_gw` knows no gateway of an instance in which one has no address.
fn close_instances_with_names(plan: &mut Plan, gateways: &HashMap<u32, Gateway>) {
    let mut is_closed: HashMap<u16, bool> = HashMap::new();
    for gateway in gateways.values() {
        *is_closed.entry(gateway.instance).or_default() |= gateway.lacks_address;
    }
    let has_shared_name = is_closed.remove(&SHARED) == Some(true);
    let are_all_closed = !is_closed.is_empty() && is_closed.values().all(|closed| *closed);
    for gateway in gateways.values() {
        if has_shared_name || *is_closed.get(&gateway.instance).unwrap_or(&are_all_closed) {
            plan.admissions[gateway.admission].origin = None;
        }
    }
}

/// Reports an instance whose order depends on the parameter `priority_ordering`: a gateway of a
/// shorter prefix has a priority that is as good as one of a longer prefix.
fn note_priorities(report: &mut Report, set: &str, rules: &[Rule<'_>]) {
    // The prefixes that the current one begins with, each with its best priority.
    let mut shorter: Vec<(&str, u8)> = Vec::new();
    for rules in rules.chunk_by(|a, b| a.prefix == b.prefix) {
        let prefix = &*rules[0].prefix;
        shorter.retain(|(start, _)| prefix.starts_with(start));
        let priorities = || rules.iter().flat_map(|rule| &rule.targets).map(|own| own.priority);
        if priorities().any(|own| shorter.iter().any(|(_, best)| *best <= own)) {
            let reason = "the longer prefix comes first, whatever the priorities; with \
                          priority_ordering = 1, Kamailio had another order";
            let location = RowLocation { table: "lcr_rule_target", id: String::new() };
            return report.note(&location, "priority", set, reason);
        }
        shorter.extend(priorities().min().map(|best| (prefix, best)));
    }
}

/// Reports an instance in which weights decide. Kamailio orders gateways by their weights times a
/// random number, which gives the weights 1 and 2 a quarter and three quarters of the calls.
fn note_weights(report: &mut Report, set: &str, rules: &[Rule<'_>]) {
    for rules in rules.chunk_by(|a, b| a.prefix == b.prefix) {
        let mut weights = HashMap::new();
        let mut targets = rules.iter().flat_map(|rule| &rule.targets);
        if targets.any(|own| *weights.entry(own.priority).or_insert(own.weight) != own.weight) {
            let reason =
                "the SBC shares calls in proportion, while Kamailio favoured the larger weight";
            let location = RowLocation { table: "lcr_rule_target", id: String::new() };
            return report.note(&location, "weight", set, reason);
        }
    }
}

fn order<'r>(rule: &'r Rule<'_>) -> (u16, &'r str, bool, Reverse<u32>) {
    (rule.instance, &rule.prefix, rule.conditions.is_none(), Reverse(rule.id))
}

fn needed<T: std::str::FromStr>(row: &Row<'_>, column: &'static str) -> Result<T, Skip> {
    row.number(column)?.ok_or_else(|| Skip::new(column, "it is empty"))
}

/// The transport of the first gateway with each instance, address and port.
type Transports = HashMap<(u16, Cidr, Option<u16>), Option<Transport>>;

/// The column for which `from_gw` without an address refuses a gateway, and the reason. It finds the
/// first gateway with the request's address and port, and then compares the transport.
fn mismatch(
    instance: u16,
    Source { net, transport, port }: Source,
    transports: &mut Transports,
) -> Option<(&'static str, &'static str)> {
    const EMPTY: &str = "empty, so the gateway cannot call, as with from_any_gw() (see --any-port)";
    const HIDDEN: &str = "an earlier row has its address and port with another transport, so the \
                          gateway cannot call, as with from_any_gw() (see --any-port)";
    let first = *transports.entry((instance, net, port)).or_insert(transport);
    match (port, transport) {
        (None, _) => Some(("port", EMPTY)),
        (_, None) => Some(("transport", EMPTY)),
        (Some(_), Some(_)) => (first != transport).then_some(("transport", HIDDEN)),
    }
}

fn gateway(
    row: &Row<'_>,
    plan: &mut Plan,
    transports: &mut Transports,
    now_s: i64,
) -> Result<Gateway, Skip> {
    let instance = needed(row, "lcr_id")?;
    let mut keys = gateway::strip_and_prefix(row, "prefix")?;
    let (address, name) = (host(row, "ip_addr")?, host(row, "hostname")?);
    // With both, requests go to the address and have the name in their Request-URI.
    if let (Some(_), Some(name)) = (&address, &name) {
        keys = keys.with("domain", name.as_str());
    }
    let net = address.as_deref().and_then(|text| text.parse().ok()).map(Cidr::host);
    let host = address.or(name).ok_or(Skip::new("ip_addr", "it has neither address nor name"))?;
    let transport = match (row.number::<u8>("uri_scheme")?, row.number::<u8>("transport")?) {
        (Some(2), _) | (_, Some(3)) => Some("tls"),
        (_, None | Some(0)) => None,
        (_, Some(1)) => Some("udp"),
        (_, Some(2)) => Some("tcp"),
        (_, Some(_)) => Some("sctp"),
    };
    let transport = transport.map(uri::transport).transpose();
    let transport = transport.map_err(|reason| Skip::new("transport", reason))?;
    let port = row.number::<u16>("port")?.filter(|port| *port != 0);
    if !row.text("params").is_empty() {
        row.note("params", "requests go to it without these parameters");
    }
    let defunct_until_s: i64 = row.number("defunct")?.unwrap_or(0);
    if defunct_until_s > now_s {
        keys = keys.with("enabled", false);
        if defunct_until_s < FOREVER_S {
            row.note("defunct", "the trunk stays disabled after this time, until you enable it");
        }
    }
    let preferred_name = match row.text("gw_name") {
        "" => format!("lcr-gw-{}", row.text("id")),
        name => name.to_owned(),
    };
    let is_loaded = defunct_until_s < FOREVER_S;
    let source = net.filter(|_| is_loaded).map(|net| Source { net, transport, port });
    let lacks_address = is_loaded && net.is_none();
    if lacks_address {
        row.note("ip_addr", "empty, so no gateway of its instance may call, as with from_gw");
    }
    let needs_any_port = source.and_then(|source| mismatch(instance, source, transports));
    let trunk = plan.trunk(&preferred_name, Peer { host, port, transport }, keys).name.clone();
    let (origin, party) = (source.map(Origin::Network), Party::Gateway { trunk: trunk.clone() });
    let admission = plan.admissions.len();
    let new = Admission::new(row, origin, "lcr-gateways".to_owned(), party);
    plan.admissions.push(Admission { needs_any_port, ..new });
    Ok(Gateway { instance, trunk, admission, lacks_address })
}

fn host(row: &Row<'_>, column: &'static str) -> Result<Option<String>, Skip> {
    match row.text(column) {
        "" => Ok(None),
        text => uri::host(text).map(Some).ok_or(Skip::new(column, "not an address or host name")),
    }
}

/// The translations so far: most rules with a condition share it with many others.
type Patterns = HashMap<String, Result<String, &'static str>>;

fn rule<'g>(row: &Row<'_>, patterns: &mut Patterns) -> Result<Rule<'g>, Skip> {
    if row.number::<u32>("enabled")? == Some(0) {
        return Err(Skip::new("enabled", "the rule is disabled"));
    }
    if !row.text("mt_tvalue").is_empty() {
        return Err(Skip::new("mt_tvalue", "the SBC has no mtree; its calls take the other rules"));
    }
    let conditions =
        [condition(row, "from_uri", patterns)?, condition(row, "request_uri", patterns)?];
    Ok(Rule {
        id: needed(row, "id")?,
        instance: needed(row, "lcr_id")?,
        prefix: prefix_file::prefix(row)?,
        conditions: conditions.iter().any(|c| !c.is_empty()).then(|| Box::new(conditions)),
        is_stopper: row.number::<u32>("stopper")? == Some(1),
        targets: Vec::new(),
    })
}

fn condition(row: &Row<'_>, column: &'static str, patterns: &mut Patterns) -> Result<String, Skip> {
    let text = row.exact(column);
    let pattern = patterns.entry_ref(text).or_insert_with(|| pcre::translate(text, false)).clone();
    let pattern = pattern
        .map_err(|reason| Skip::new(column, format!("{reason}; its calls take the other rules")))?;
    let has_port =
        text.split_once('@').is_some_and(|(_, host)| host.replace("(?:", "").contains(':'));
    if has_port || [";", "%", "sips:", "tel:"].iter().any(|part| text.contains(part)) {
        row.note(column, "it is compared with sip:user@host, without port, parameters or escapes");
    }
    Ok(pattern)
}

fn add_target<'g>(
    row: &Row<'_>,
    rules: &mut [Rule<'g>],
    gateways: &'g HashMap<u32, Gateway>,
) -> Result<(), Skip> {
    let instance: u16 = needed(row, "lcr_id")?;
    let found = rules.binary_search_by_key(&needed(row, "rule_id")?, |rule| rule.id);
    let Some(rule) = found.ok().map(|at| &mut rules[at]).filter(|rule| rule.instance == instance)
    else {
        return Err(Skip::new("rule_id", "the instance has no such rule, or it was left out"));
    };
    let found = gateways.get(&needed::<u32>(row, "gw_id")?);
    let Some(gateway) = found.filter(|gateway| [instance, SHARED].contains(&gateway.instance))
    else {
        return Err(Skip::new("gw_id", "the instance has no such gateway, or it was left out"));
    };
    rule.targets.push(Target {
        trunk: &gateway.trunk,
        priority: row.number("priority")?.unwrap_or(0),
        weight: row.number("weight")?.unwrap_or(1),
    });
    Ok(())
}

/// Reports where the rules of one prefix do not combine exactly as in Kamailio.
fn note_rivals(report: &mut Report, rules: &[Rule<'_>]) {
    if rules.len() < 2 {
        return;
    }
    let mut first_with_priority = HashMap::new();
    for rule in rules {
        if rule.is_stopper {
            let reason =
                "it also stops the rules of its own prefix that are older or have no condition";
            report.note(&rule.location(), "stopper", "1", reason);
        }
        let mut is_tied = false;
        for target in &rule.targets {
            let first = first_with_priority.entry(target.priority).or_insert(rule.conditions());
            is_tied |= *first != rule.conditions();
        }
        if is_tied {
            let reason =
                "its gateways follow those of equal priority in other rules, and do not mix";
            report.note(&rule.location(), "prefix", &rule.prefix, reason);
        }
    }
}

/// Writes the rows of one prefix.
fn write_prefix(file: &mut PrefixFile<'_>, plan: &mut Plan, rules: &[Rule<'_>]) -> io::Result<()> {
    for rules in rules.split_inclusive(|rule| rule.is_stopper) {
        let Some(last) = rules.last() else { continue };
        let mut rows = rows(rules);
        // The row that ends the calls of a stopper has its conditions.
        if last.is_stopper && rows.last().is_none_or(|row| row.0 != last.conditions()) {
            rows.push((last.conditions(), REJECT.to_owned()));
        }
        for (count, (conditions, list)) in (1..).zip(&rows) {
            let stops = last.is_stopper && count == rows.len();
            file.add(plan, &last.prefix, list, *conditions, !stops)?;
        }
        if last.is_stopper && last.conditions.is_none() {
            break;
        }
    }
    Ok(())
}

/// The gateways of some rules by priority, in a row for each run with the same conditions.
fn rows<'r>(rules: &'r [Rule<'_>]) -> Vec<([&'r str; 2], String)> {
    let mut targets = Vec::new();
    for rule in rules {
        targets.extend(rule.targets.iter().map(|target| (rule.conditions(), target)));
    }
    targets.sort_by_key(|(_, target)| target.priority);
    let mut rows = Vec::new();
    for run in targets.chunk_by(|a, b| a.0 == b.0) {
        let mut list = String::new();
        for step in run.chunk_by(|a, b| a.1.priority == b.1.priority) {
            let step: Vec<(&str, u32)> = step
                .iter()
                .map(|(_, target)| (target.trunk.as_str(), target.weight.into()))
                .collect();
            add_step(&mut list, &step);
        }
        rows.push((run[0].0, list));
    }
    rows
}
