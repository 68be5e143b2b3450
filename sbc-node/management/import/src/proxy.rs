//! Proxy mode for installations without a media relay: offers it, and with `--proxy` fits the plan to it.

use anyhow::bail;
use hashbrown::HashSet;

use crate::import::Import;
use crate::options::Options;
use crate::plan::{Order, Party, Plan};
use crate::uri::Peer;

/// The tables in which Kamailio and OpenSIPS list their media relays. A script may list them itself.
const RELAY_TABLES: [&str; 3] = ["rtpengine", "rtpproxy", "rtpproxy_sockets"];

/// Follows all converters.
pub(crate) fn adapt_or_offer(import: &mut Import<'_>, options: &Options) -> anyhow::Result<()> {
    let relays = RELAY_TABLES.into_iter().find(|table| import.has_rows(table));
    let obstacle = obstacle(import, options);
    if !options.proxy {
        if relays.is_none() && obstacle.is_none() && !import.plan.sets.is_empty() {
            let offer = "The tables name no media relay. If the script uses none either, --proxy writes \
                         a SIP proxy, which leaves Call-ID, SDP and headers as they are.";
            import.plan.tasks.push(offer.to_owned());
        }
        return Ok(());
    }
    if let Some(obstacle) = obstacle {
        bail!("--proxy: {obstacle}. Import without this option");
    }
    if let Some(table) = relays {
        import.plan.tasks.push(format!("The table {table} names media relays. A proxy uses none."));
    }
    drop_call_limits(import);
    address_gateways(&mut import.plan);
    Ok(())
}

/// The reason why the installation needs a B2BUA.
fn obstacle(import: &Import<'_>, options: &Options) -> Option<&'static str> {
    let plan = &import.plan;
    let logs_in = ["register", "credentials"];
    if plan.registrar.is_some() {
        Some("there are subscribers, and a proxy has no users of its own")
    } else if plan.trunks.iter().any(|it| logs_in.iter().any(|key| it.keys.get(key).is_some())) {
        Some("there are accounts with carriers, and a proxy does not register or log in")
    } else if !options.routing.dialplan_from.is_empty() {
        Some("--dialplan-from changes From, and a proxy changes only the Request-URI")
    } else {
        None
    }
}

/// A proxy counts no calls. The capacities of a load balancer stay as its weights.
fn drop_call_limits(import: &mut Import<'_>) {
    let Import { plan, report, .. } = import;
    let mut limited = HashSet::new();
    for trunk in plan.trunks.iter_mut().filter(|trunk| trunk.keys.get("max-calls").is_some()) {
        trunk.keys.remove("max-calls");
        limited.insert(trunk.name.clone());
    }
    for admission in &plan.admissions {
        if let Party::Gateway { trunk } = &admission.party
            && limited.contains(trunk)
        {
            let column =
                if admission.location.table == "dispatcher" { "attrs" } else { "resources" };
            let reason = "a proxy counts no calls: the limit is left out, and calls go by weight";
            report.note(&admission.location, column, "", reason);
        }
    }
    for group in plan.groups.iter_mut().filter(|group| group.order == Order::LeastCalls) {
        group.order = Order::Weighted;
        // The least busy member got calls whatever its weight.
        group.members.iter_mut().for_each(|member| member.weight = member.weight.max(1));
    }
}

/// A proxy keeps the host of the Request-URI, as `dispatcher` does. `drouting` and `lcr` write the gateway's.
fn address_gateways(plan: &mut Plan) {
    let mut routed = HashSet::new();
    for admission in &plan.admissions {
        if let ("dr_gateways" | "lcr_gw", Party::Gateway { trunk }) =
            (admission.location.table, &admission.party)
        {
            routed.insert(trunk);
        }
    }
    for trunk in &mut plan.trunks {
        if routed.contains(&trunk.name) && trunk.keys.get("domain").is_none() {
            let host = Peer { transport: None, port: None, ..trunk.peer.clone() };
            trunk.keys = trunk.keys.clone().with("domain", host.to_string());
        }
    }
}
