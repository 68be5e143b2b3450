//! Converts `dispatcher`: each set becomes a group with a route.
//!
//! The script chose the algorithm, so the columns that a set uses stand in for it: limits, then
//! weights, then priorities, and otherwise round robin.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use hashbrown::HashSet;

use super::{note_socket, peer, trunk_name};
use crate::import::{Import, Server};
use crate::plan::{Admission, HashKey, Keys, Member, Order, Origin, Party};
use crate::report::RowLocation;
use crate::row::{Row, Skip};

/// The bits of Kamailio's `flags`.
const INACTIVE: u32 = 1;
const TRYING: u32 = 2;
const DISABLED: u32 = 4;
const PROBING: u32 = 8;
const NO_DNS_AT_START: u32 = 16;
const INACTIVE_AND_PROBING: u32 = INACTIVE | PROBING;

#[derive(Default)]
struct Settings {
    is_disabled: bool,
    probe: bool,
    /// The old server does not look up its address, and so does not know its requests.
    is_unresolved: bool,
    weight: Option<u32>,
    /// The weight is meant as a share of 100.
    is_percentage: bool,
    max_calls: Option<u32>,
}

struct Destination {
    location: RowLocation,
    trunk: String,
    priority: i64,
    settings: Settings,
}

pub(super) fn convert(import: &mut Import<'_>, hash: Option<HashKey>) -> anyhow::Result<()> {
    let mut sets: BTreeMap<i64, Vec<Destination>> = BTreeMap::new();
    let mut seen = HashSet::new();
    import.read("dispatcher", &["setid", "destination"], |row, plan| {
        let set = row.number::<i64>("setid")?.ok_or(Skip::new("setid", "the row is in no set"))?;
        let peer = peer(row, "destination")?;
        let priority = row.number::<i64>("priority")?.unwrap_or(0);
        let is_of_opensips = row.has("weight");
        let settings = if is_of_opensips { of_opensips(row)? } else { of_kamailio(row)? };
        let origin =
            if is_of_opensips { Origin::with_default_port(&peer) } else { Origin::of(&peer) };
        let origin = (!settings.is_unresolved).then_some(origin);
        if !seen.insert((set, peer.clone().normalized(), settings.is_disabled)) {
            row.note("destination", "an earlier row of its set has this server too");
        }
        let name = trunk_name(row, &peer);
        let keys =
            if settings.is_disabled { Keys::new().with("enabled", false) } else { Keys::new() };
        let trunk = match settings.max_calls {
            Some(limit) => plan.own_trunk(&name, peer, keys.with("max-calls", i64::from(limit))),
            None => plan.trunk(&name, peer, keys),
        };
        trunk.probe |= settings.probe;
        let trunk = trunk.name.clone();
        let party = Party::Gateway { trunk: trunk.clone() };
        plan.admissions.push(Admission::new(row, origin, format!("dispatcher-{set}"), party));
        sets.entry(set).or_default().push(Destination {
            location: row.location(),
            trunk,
            priority,
            settings,
        });
        Ok(())
    })?;
    for (set, destinations) in sets {
        add_set(import, &format!("dispatcher-{set}"), destinations, hash);
    }
    Ok(())
}

fn add_set(
    import: &mut Import<'_>,
    name: &str,
    mut destinations: Vec<Destination>,
    hash: Option<HashKey>,
) {
    // The highest priority comes first. Among equals, Kamailio begins with the last row.
    if import.server == Server::Kamailio {
        destinations.reverse();
    }
    destinations.sort_by_key(|destination| Reverse(destination.priority));
    let has_priorities = destinations.windows(2).any(|two| two[0].priority != two[1].priority);
    let has_weights =
        destinations.windows(2).any(|two| two[0].settings.weight != two[1].settings.weight);
    let order = if let Some(key) = hash {
        Order::Hashed(key)
    } else if destinations.iter().any(|own| own.settings.max_calls.is_some()) {
        Order::LeastCalls
    } else if has_weights && destinations.iter().any(|own| own.settings.weight > Some(0)) {
        Order::Weighted
    } else if has_priorities {
        Order::Listed
    } else {
        Order::RoundRobin
    };
    let total: u32 = destinations.iter().filter_map(|own| own.settings.weight).sum();
    let mut members = Vec::new();
    for Destination { location, trunk, priority, settings } in destinations {
        if has_priorities && order != Order::Listed && priority != 0 {
            let reason = match hash {
                Some(_) => "the set is ordered by a hash instead",
                None => "the set is ordered by its weights or limits instead",
            };
            import.report.note(&location, "priority", &priority.to_string(), reason);
        }
        if import.server == Server::Kamailio
            && let Some(reason) = other_share(&settings, order, total)
        {
            import.report.note(&location, "attrs", "", reason);
        }
        // Kamailio's hashes ignore the weights, and those of OpenSIPS do not.
        let is_weighed = has_weights && (hash.is_none() || import.server == Server::OpenSips);
        let weight = if is_weighed { settings.weight.unwrap_or(0) } else { 1 };
        members.push(Member { trunk, weight });
    }
    let group = import.plan.group(name, &members, order);
    let set = import.plan.route_set(name);
    import.plan.route(set, name, Keys::new().with("target", group));
}

/// The reason why the calls of a set are not shared as Kamailio's algorithms for weights did.
fn other_share(settings: &Settings, order: Order, total: u32) -> Option<&'static str> {
    let weight = settings.weight?;
    if matches!(order, Order::Hashed(_)) {
        None
    } else if matches!(order, Order::Listed | Order::LeastCalls) {
        Some("the set is ordered by its priorities or limits instead of its weights")
    } else if weight > 100 {
        Some("the SBC counts a weight above 100, while Kamailio ignored it")
    } else if settings.is_percentage && total != 100 {
        Some(
            "the weights of its set are not 100 in all: the SBC shares calls in proportion, while \
             Kamailio read them as percentages",
        )
    } else if settings.is_percentage && settings.is_disabled {
        Some("its share goes to all others of its set, while Kamailio gave it to the next one")
    } else {
        None
    }
}

fn of_kamailio(row: &Row<'_>) -> Result<Settings, Skip> {
    let flags = row.number::<u32>("flags")?.unwrap_or(0);
    if flags & !(INACTIVE | TRYING | DISABLED | PROBING | NO_DNS_AT_START) != 0 {
        row.note("flags", "it has bits that are not known");
    }
    match flags & (INACTIVE | PROBING | DISABLED) {
        INACTIVE => row.note(
            "flags",
            "inactive, so the trunk is disabled; if ds_probing_mode = 1 revived it, enable it with a probe",
        ),
        INACTIVE_AND_PROBING => row.note("flags", "inactive, but it is called until its probes fail"),
        _ => {}
    }
    let mut settings = Settings {
        // An inactive destination comes back only if it is probed.
        is_disabled: flags & DISABLED != 0 || flags & (INACTIVE | PROBING) == INACTIVE,
        probe: flags & (TRYING | PROBING) != 0,
        is_unresolved: flags & NO_DNS_AT_START != 0,
        ..Settings::default()
    };
    let mut has_others = false;
    for attribute in row.text("attrs").split(';').filter(|text| !text.trim().is_empty()) {
        let (name, value) = attribute.split_once('=').unwrap_or((attribute, ""));
        match (name.trim().to_ascii_lowercase().as_str(), value.trim().parse::<u16>()) {
            (name @ ("weight" | "rweight"), Ok(weight)) => {
                settings.weight = Some(weight.into());
                settings.is_percentage = name == "weight";
            }
            ("maxload", Ok(limit)) => settings.max_calls = Some(limit.into()).filter(|l| *l > 0),
            ("duid", _) => {}
            (_, _) => has_others = true,
        }
    }
    if has_others {
        row.note("attrs", "only weight, rweight and maxload are carried over");
    }
    Ok(settings)
}

fn of_opensips(row: &Row<'_>) -> Result<Settings, Skip> {
    note_socket(row, "socket");
    let state = row.number::<u8>("state")?.unwrap_or(0);
    if state > 2 {
        return Err(Skip::new("state", "none of 0 (active), 1 (disabled) and 2 (probing)"));
    }
    let weight = row.number::<u16>("weight").unwrap_or_else(|_| {
        row.note(
            "weight",
            "not a number, so it counts as 1: the SBC asks no FreeSWITCH for its load",
        );
        None
    });
    let probe_mode = row.number::<u8>("probe_mode")?.unwrap_or(0);
    Ok(Settings {
        is_disabled: state == 1,
        probe: state == 2 || probe_mode != 0,
        weight: Some(weight.unwrap_or(1).into()),
        ..Settings::default()
    })
}
