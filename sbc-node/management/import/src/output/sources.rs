//! Gives each source to one trunk, however many tables name it.
//!
//! A gateway's own trunk takes its requests if it can. A trunk that is disabled or has a limit
//! cannot, because both would hold for incoming calls too. A trunk also has only one class, so all
//! its sources have the same roles. The other sources get trunks that no route leads to.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_contract::routing::Source;

use super::claims::{Claims, Roles, roles};
use crate::plan::{Admission, Keys, Origin, Party, Plan, Trunk};
use crate::report::{Report, RowLocation};

/// The requests that count as those of a trunk.
#[derive(Clone, Default)]
pub(super) struct Inbound {
    origins: Vec<Origin>,
    pub(super) roles: Roles,
}

/// A trunk that only takes requests.
pub(super) struct Caller {
    pub(super) name: String,
    pub(super) keys: Keys,
    pub(super) roles: Roles,
}

/// A source, or the Contact of an account, with the rows that give it its roles.
pub(super) struct Sender {
    pub(super) text: String,
    pub(super) locations: Vec<RowLocation>,
    pub(super) roles: Roles,
}

pub(super) struct Settled {
    /// One for each trunk of the plan.
    pub(super) trunks: Vec<Inbound>,
    pub(super) callers: Vec<Caller>,
    pub(super) senders: Vec<Sender>,
}

impl Inbound {
    /// The keys that make a trunk with a peer take these requests.
    pub(super) fn keys(&self) -> Keys {
        match &*self.origins {
            [] => Keys::new().with("outbound-only", true),
            [Origin::Name { .. } | Origin::Network(Source { port: None, transport: None, .. })] => {
                Keys::new()
            }
            origins => Keys::new().with_list("sources", origins.iter().map(Origin::to_string)),
        }
    }
}

pub(super) fn settle(plan: &mut Plan, report: &mut Report, old: Option<SocketAddr>) -> Settled {
    let admissions = std::mem::take(&mut plan.admissions);
    let claims = Claims::new(&admissions);
    let names = names(&admissions, report);
    let mut settling = Settling {
        trunks: &plan.trunks,
        indexes: plan.trunks.iter().zip(0..).map(|(trunk, at)| (trunk.name.as_str(), at)).collect(),
        inbound: vec![Inbound::default(); plan.trunks.len()],
        others: BTreeMap::new(),
        senders: Vec::new(),
    };
    for admission in &admissions {
        settling.add_account(admission, &claims, &names);
    }
    if let Some(old) = old {
        let text = format!("the old server {old}");
        settling.senders.push(Sender { text, locations: Vec::new(), roles: Roles::new() });
    }
    for claim in &claims.all {
        // The bridge has this source. With a row's routes, the old server's calls could loop.
        let Source { net, port, .. } = claim.source;
        if old.is_some_and(|old| net == Cidr::host(old.ip()) && port == Some(old.port())) {
            let reason = "it is the old server, whose calls reach only the phones at the SBC";
            claim.rows.iter().for_each(|row| report.note(&row.location, "", "", reason));
            continue;
        }
        let covering: Vec<_> = claims.rows(claim.source).collect();
        let roles = roles(covering.iter().copied());
        settling.add(Origin::Network(claim.source), &claim.rows, &covering, roles);
    }
    for (host, (rows, roles)) in names {
        settling.add(Origin::Name { host: host.to_owned(), port: None }, &rows, &rows, roles);
    }
    let (inbound, others, senders) = settling.finish();
    let callers = others.into_iter().map(|((preferred_name, key, roles), values)| Caller {
        name: plan.trunk_name(&preferred_name),
        keys: Keys::new().with_list(key, values),
        roles,
    });
    Settled { trunks: inbound, callers: callers.collect(), senders }
}

/// The rows and the roles of each host name.
type Names<'p> = BTreeMap<&'p str, (Vec<&'p Admission>, Roles)>;

/// The SBC knows the addresses of a name without their ports. So a name gets the roles of its rows
/// for any port, or else those that all its ports have.
fn names<'p>(admissions: &'p [Admission], report: &mut Report) -> Names<'p> {
    let mut names = Names::new();
    let mut ports: BTreeMap<&str, BTreeMap<Option<u16>, Vec<&Admission>>> = BTreeMap::new();
    for admission in admissions {
        let Some(Origin::Name { host, port }) = &admission.origin else { continue };
        names.entry(host).or_default().0.push(admission);
        if !matches!(admission.party, Party::Account { .. }) {
            ports.entry(host).or_default().entry(*port).or_default().push(admission);
        }
    }
    for (host, mut ports) in ports {
        let of_any = ports.remove(&None).map(roles);
        let of_each = ports.values().map(|rows| roles(rows.iter().copied()));
        let shared = of_any.clone().or(of_each.reduce(|a, b| &a & &b)).unwrap_or_default();
        for row in ports.values().flatten() {
            if !row.roles.iter().all(|role| shared.contains(role)) {
                let reason = "the SBC cannot tell the ports of a name apart, so its calls do not \
                              get the routes of this row: add a trunk with its addresses as sources";
                report.note(&row.location, "", host, reason);
            } else if of_any.is_none() {
                let reason = "calls from every port of the name's addresses count as its calls";
                report.note(&row.location, "", host, reason);
            }
        }
        names.entry(host).or_default().1 = shared;
    }
    names
}

/// The trunks to add: by the preferred name, a key and the roles, the values of that key.
type Others = BTreeMap<(String, &'static str, Roles), Vec<String>>;

struct Settling<'p> {
    trunks: &'p [Trunk],
    indexes: HashMap<&'p str, usize>,
    inbound: Vec<Inbound>,
    others: Others,
    senders: Vec<Sender>,
}

impl Settling<'_> {
    fn finish(self) -> (Vec<Inbound>, Others, Vec<Sender>) {
        (self.inbound, self.others, self.senders)
    }

    /// Calls to the Contact of an account have its roles, and those of its server.
    fn add_account(&mut self, account: &Admission, claims: &Claims<'_>, names: &Names<'_>) {
        let Party::Account { trunk } = &account.party else { return };
        if account.origin.is_none() {
            return;
        }
        let index = self.indexes[trunk.as_str()];
        let peer = &self.trunks[index].peer;
        let mut all = match peer.ip().map(Cidr::host) {
            Some(net) => {
                let port = Some(peer.port_or_default());
                roles(claims.rows(Source { net, port, transport: Some(peer.transport_or_udp()) }))
            }
            None => names[peer.host.as_str()].1.clone(),
        };
        all.extend(account.roles.iter().cloned());
        self.inbound[index].roles.clone_from(&all);
        let text = format!("the Contact of {trunk}");
        self.senders.push(Sender { text, locations: vec![account.location.clone()], roles: all });
    }

    /// Finds the trunk for an origin that `rows` name and `covering` let in.
    fn add(&mut self, origin: Origin, rows: &[&Admission], covering: &[&Admission], roles: Roles) {
        let mut locations: Vec<_> = covering.iter().map(|row| row.location.clone()).collect();
        locations.dedup();
        let mut sender = Sender { text: origin.to_string(), locations, roles };
        if let Some(index) = self.gateway(rows, &sender.roles) {
            self.inbound[index].roles.clone_from(&sender.roles);
            self.inbound[index].origins.push(origin);
        } else if let Some(index) = self.only_account(rows, &sender.roles) {
            sender.roles.clone_from(&self.inbound[index].roles);
            self.inbound[index].origins.push(origin);
        } else {
            let listed = rows.iter().find(|row| matches!(row.party, Party::Listed { .. }));
            let Some(row) = listed.or(rows.first()).or(covering.last()) else { return };
            let (preferred_name, peer) = match &row.party {
                Party::Listed { tag } => (format!("{}-{tag}", row.roles.concat()), None),
                Party::Gateway { trunk } | Party::Account { trunk } => {
                    (format!("{trunk}-in"), Some(&self.trunks[self.indexes[trunk.as_str()]].peer))
                }
            };
            // Only a peer is resolved.
            let (key, value) = match (origin, peer) {
                (Origin::Name { .. }, Some(peer)) => ("peers", peer.to_string()),
                (_, _) => ("sources", sender.text.clone()),
            };
            self.others.entry((preferred_name, key, sender.roles.clone())).or_default().push(value);
        }
        self.senders.push(sender);
    }

    /// The trunk of one of these rows that can take requests with these roles.
    fn gateway(&self, rows: &[&Admission], roles: &Roles) -> Option<usize> {
        let gateways = rows.iter().filter_map(|row| match &row.party {
            Party::Gateway { trunk } => Some(self.indexes[trunk.as_str()]),
            Party::Listed { .. } | Party::Account { .. } => None,
        });
        let can_take = |index: &usize| {
            let (keys, inbound) = (&self.trunks[*index].keys, &self.inbound[*index]);
            let is_two_way = keys.get("enabled").is_none() && keys.get("max-calls").is_none();
            is_two_way && (inbound.origins.is_empty() || inbound.roles == *roles)
        };
        gateways.filter(can_take).min_by_key(|index| !self.trunks[*index].keys.is_empty())
    }

    /// The trunk of an account that has a source to itself. It also takes the calls that its
    /// carrier does not address to the Contact.
    fn only_account(&self, rows: &[&Admission], roles: &Roles) -> Option<usize> {
        let [Admission { party: Party::Account { trunk }, roles: own, .. }] = rows else {
            return None;
        };
        let index = self.indexes[trunk.as_str()];
        let is_due = |role: &String| own.contains(role) || roles.contains(role);
        self.inbound[index].roles.iter().all(is_due).then_some(index)
    }
}
