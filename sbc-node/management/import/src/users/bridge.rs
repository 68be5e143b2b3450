//! The routes to users while some of their phones are still registered at the old server.
//!
//! A call for a user tries its phones here, and then the old server. A call from the old server
//! tries only the phones here. So no call loops, and neither server relays the other's calls to a
//! carrier.

use std::net::SocketAddr;

use super::Users;
use super::domain_aliases::in_uri;
use crate::options::Options;
use crate::plan::{Keys, Member, Order, PHONES, Plan};
use crate::uri::Peer;

/// The names of the routes for the calls of the old server begin with this.
pub(crate) const FROM_OLD_SERVER: &str = "from-old-server";

pub(super) fn add_routes(users: &Users, old: SocketAddr, options: &Options, plan: &mut Plan) {
    let peer = Peer { host: old.ip().to_string(), port: Some(old.port()), transport: None };
    let name = plan.trunk_name("old-server");
    // With its port, the source is narrower than any row for the same host, and has none of its rights.
    let mut trunk = Keys::new().with("peers", peer.to_string()).with("sources", old.to_string());
    let to_users = Keys::new().with("for-users", true);

    let others = std::mem::take(&mut plan.local_routes);
    let from_old = Keys::new().with("source", &name);
    plan.local_route(
        FROM_OLD_SERVER,
        from_old.clone().and(to_users.clone()).with("target", PHONES),
    );
    plan.local_route(&format!("{FROM_OLD_SERVER}-refused"), from_old.with("reject", 404));
    plan.local_routes.extend(others);

    // The old server looks a user up by the domain of the Request-URI, which each trunk has one of.
    if let [domain] = &*users.domains {
        // It does not know a domain that is an address of the SBC.
        if options.addresses().iter().all(|own| own.ip().to_string() != *domain) {
            trunk = trunk.with("domain", domain);
        }
    } else {
        for domain in &users.domains {
            let keys = Keys::new().with("domain", domain);
            let old = plan.trunk(&format!("{name}-{domain}"), peer.clone(), keys).name.clone();
            let preferred_name = format!("users-{domain}");
            let aliases =
                options.domain_alias.iter().filter(|own| own.domain.as_ref() == Some(domain));
            let hosts = [domain].into_iter().chain(aliases.map(|alias| &alias.host));
            let route = Keys::new().with_list("domain", hosts.map(|host| in_uri(host)));
            let route = route.and(to_users.clone());
            let route = route.with("target", here_then(plan, &preferred_name, old));
            plan.local_route(&preferred_name, route);
        }
    }
    let route = to_users.with("target", here_then(plan, "users", name.clone()));
    plan.local_route("users", route);
    plan.old_server = Some((name, trunk));
}

/// The group of the phones and a trunk to the old server.
fn here_then(plan: &mut Plan, preferred_name: &str, old: String) -> String {
    let members = [PHONES.to_owned(), old].map(|trunk| Member { trunk, weight: 1 });
    plan.group(preferred_name, &members, Order::Listed)
}
