//! Gives gateways the account of their server. Control panels write two rows for a carrier with a
//! password: one says which calls go there, and the script answers challenges from the other.

use hashbrown::{HashMap, HashSet};

use crate::import::Import;
use crate::plan::{Login, Party};
use crate::uri::Peer;

pub(super) fn share_with_gateways(import: &mut Import<'_>) {
    let Import { plan, report, .. } = import;
    let mut gateways = HashSet::new();
    for admission in &plan.admissions {
        if let Party::Gateway { trunk } = &admission.party {
            gateways.insert(trunk.as_str());
        }
    }
    let mut by_server: HashMap<(&str, u16), Vec<&Login>> = HashMap::new();
    for login in &plan.logins {
        for server in login.servers.iter().map(server).collect::<HashSet<_>>() {
            by_server.entry(server).or_default().push(login);
        }
    }
    let mut reported = HashSet::new();
    for trunk in plan.trunks.iter_mut().filter(|trunk| gateways.contains(trunk.name.as_str())) {
        let Some(logins) = by_server.get(&server(&trunk.peer)) else { continue };
        // A guess among several accounts would bill one customer for the calls of another.
        let credentials = logins[0].credentials.to_string();
        let reason = if logins.iter().all(|login| login.credentials.to_string() == credentials) {
            trunk.keys = trunk.keys.clone().with("credentials", logins[0].credentials.clone());
            "the gateways at its server answer challenges with this account too"
        } else {
            "its server has several accounts, so the gateways there get no credentials: add them"
        };
        for login in logins.iter().filter(|login| reported.insert(login.location.clone())) {
            report.note(&login.location, "", "", reason);
        }
    }
    let unused = plan.logins.len() - reported.len();
    if unused > 0 && !gateways.is_empty() {
        plan.tasks.push(format!(
            "Accounts whose host and port no gateway has: {unused}. If a gateway challenges calls \
             under another name or address, copy the credentials to its trunk."
        ));
    }
}

/// Another port of a host may be another party, which must not get the digest.
fn server(peer: &Peer) -> (&str, u16) {
    (&peer.host, peer.port_or_default())
}
