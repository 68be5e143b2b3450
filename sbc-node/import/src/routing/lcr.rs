//! Converts Kamailio's lcr: each instance becomes the set `lcr-ID`.
//!
//! A call collects the gateways of all rules that match it, from the longest prefix to the shortest
//! or to a stopper. The rows of a prefix file do the same with `on-failure = continue`.

use std::cmp::Reverse;
use std::io;

use hashbrown::HashMap;

use super::prefix_file::{self, PrefixFile, REJECT, add_step};
use super::{gateway, pcre};
use crate::import::Import;
use crate::plan::Plan;
use crate::report::{Place, Report};
use crate::row::{Row, Skip};
use crate::uri::{self, Peer};

/// The instance whose gateways belong to all instances.
const SHARED: u16 = 0;

struct Gateway {
    instance: u16,
    trunk: String,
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

    fn place(&self) -> Place {
        Place { table: "lcr_rule", id: self.id.to_string() }
    }
}

pub(super) fn convert(import: &mut Import<'_>, now_s: i64) -> anyhow::Result<()> {
    let mut gateways = HashMap::new();
    import.read("lcr_gw", &["id", "lcr_id"], |row, plan| {
        gateways.insert(needed::<u32>(row, "id")?, gateway(row, plan, now_s)?);
        Ok(())
    })?;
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

fn order<'r>(rule: &'r Rule<'_>) -> (u16, &'r str, bool, Reverse<u32>) {
    (rule.instance, &rule.prefix, rule.conditions.is_none(), Reverse(rule.id))
}

fn needed<T: std::str::FromStr>(row: &Row<'_>, column: &'static str) -> Result<T, Skip> {
    row.number(column)?.ok_or_else(|| Skip::new(column, "it is empty"))
}

fn gateway(row: &Row<'_>, plan: &mut Plan, now_s: i64) -> Result<Gateway, Skip> {
    let instance = needed(row, "lcr_id")?;
    let mut keys = gateway::strip_and_prefix(row, "prefix")?;
    let (address, name) = (host(row, "ip_addr")?, host(row, "hostname")?);
    // With both, requests go to the address and have the name in their Request-URI.
    if let (Some(_), Some(name)) = (&address, &name) {
        keys = keys.with("domain", name.as_str());
    }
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
        if defunct_until_s < i64::from(u32::MAX) {
            row.note("defunct", "the trunk stays disabled after this time, until you enable it");
        }
    }
    let wish = match row.text("gw_name") {
        "" => format!("lcr-gw-{}", row.text("id")),
        name => name.to_owned(),
    };
    let trunk = plan.trunk(&wish, Peer { host, port, transport }, keys);
    trunk.roles.insert("lcr-gateways".to_owned());
    Ok(Gateway { instance, trunk: trunk.name.clone() })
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
            report.note(&rule.place(), "stopper", "1", reason);
        }
        let mut is_tied = false;
        for target in &rule.targets {
            let first = first_with_priority.entry(target.priority).or_insert(rule.conditions());
            is_tied |= *first != rule.conditions();
        }
        if is_tied {
            let reason =
                "its gateways follow those of equal priority in other rules, and do not mix";
            report.note(&rule.place(), "prefix", &rule.prefix, reason);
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
