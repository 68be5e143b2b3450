//! Writes the plan as a configuration, and says what the operator still has to decide.

mod advice;
mod callers;
mod claims;
mod interface;
mod sources;

use std::collections::BTreeMap;
use std::io::Write as _;

use anyhow::{bail, ensure};

use self::advice::names;
use self::claims::Roles;
use self::interface::Interface;
pub(crate) use self::interface::NAME as INTERFACE;
use self::sources::{Sender, Settled};
use crate::import::Server;
use crate::options::Options;
use crate::plan::{
    CLASS_PREFIX, Group, Keys, Order, PHONES, Plan, RouteSet, USERS, create_private, is_literal,
};
use crate::report::Report;

pub(crate) const FILE: &str = "sbc.toml";
/// Stands for the set in the class of the callers that have none.
const NO_SET: &str = "no-set";

/// Writes the file, which holds the passwords of carriers. Returns the advice for the terminal.
pub(crate) fn write(
    mut plan: Plan,
    report: &mut Report,
    server: Server,
    options: &Options,
) -> anyhow::Result<String> {
    let interface = interface::create(&plan, options)?;
    let roles = roles(&plan);
    check_options(&plan, &roles, options)?;
    let mut settled = sources::settle(&mut plan, report, options.old_server);
    if plan.registrar.is_some() {
        let (text, roles) = ("phones that log in".to_owned(), Roles::from([USERS.to_owned()]));
        settled.senders.push(Sender { text, locations: Vec::new(), roles });
    }
    callers::write(&plan, &settled.senders, options)?;
    let has_class_without_set = !plan.class_without_set.is_empty();
    let mut document = Document { text: String::new(), options, has_class_without_set };
    document.comment(&format!(
        "Imported from a database of {}. CHECK marks what the database cannot say.\n\
         report.csv lists what was not carried over.",
        server.name()
    ));
    document.interface(&interface);
    document.sections(&plan);
    document.phones(&plan);
    document.trunks(&plan, &settled);
    document.routes(&plan);
    ensure!(is_literal(&document.text), "a text of the database would be read as a variable");
    create_private(&plan.path(FILE))?.write_all(document.text.trim_start().as_bytes())?;
    Ok(advice::write(&plan, &settled, &roles, interface.tasks, options))
}

/// The callers that `--route` can name.
fn roles(plan: &Plan) -> Roles {
    let of_rows = plan.admissions.iter().flat_map(|admission| &admission.roles);
    of_rows.cloned().chain(plan.registrar.iter().map(|_| USERS.to_owned())).collect()
}

/// Fails for an option that names callers or a set which the tables do not have.
fn check_options(plan: &Plan, roles: &Roles, options: &Options) -> anyhow::Result<()> {
    let of_routes = options.route.iter().map(|grant| ("--route", &grant.role));
    for (option, role) in of_routes.chain(options.any_port.iter().map(|own| ("--any-port", own))) {
        if !roles.contains(role) {
            bail!("{option}: there are no callers {role:?}, only: {}", names(roles));
        }
    }
    let of_routes = options.route.iter().map(|grant| ("--route", &grant.set));
    let early = options.before_users.iter().map(|own| ("--before-users", own));
    for (option, name) in of_routes.chain(early) {
        if !plan.sets.iter().any(|set| set.name == *name) {
            let sets = names(plan.sets.iter().map(|set| &set.name));
            bail!("{option}: there is no set {name:?}, only: {sets}");
        }
    }
    for grant in &options.route {
        let first = options.route.iter().find(|other| other.role == grant.role);
        if first.is_some_and(|first| first.set != grant.set) {
            bail!("--route: {} can use one set; add further ones in {FILE}", grant.role);
        }
    }
    for set in plan.sets.iter().filter(|set| options.before_users.contains(&set.name)) {
        let refuses = set.routes.iter().any(|route| route.get("reject").is_some());
        ensure!(!refuses, "--before-users: {} would refuse the calls to users", set.name);
    }
    Ok(())
}

struct Document<'o> {
    text: String,
    options: &'o Options,
    has_class_without_set: bool,
}

impl Document<'_> {
    /// Adds a comment above the next table.
    fn comment(&mut self, text: &str) {
        for line in text.lines() {
            self.text.push_str(&format!("\n# {line}"));
        }
    }

    fn table(&mut self, header: &str, keys: &Keys) {
        self.text.push_str(&format!("\n{header}\n{keys}"));
    }

    fn interface(&mut self, interface: &Interface) {
        self.text.push('\n');
        self.comment("CHECK: the SBC's own addresses. Behind NAT, add `advertise`.");
        for task in &interface.tasks {
            self.comment(&format!("CHECK: {task}"));
        }
        self.table("[[interface]]", &interface.keys);
    }

    fn sections(&mut self, plan: &Plan) {
        let mut sections: BTreeMap<&str, Keys> = BTreeMap::new();
        for (name, keys) in &plan.sections {
            let merged = sections.remove(name).unwrap_or_default().and(keys.clone());
            sections.insert(name, merged);
        }
        for (name, keys) in sections {
            self.table(&format!("[{name}]"), &keys);
        }
    }

    fn phones(&mut self, plan: &Plan) {
        let Some(registrar) = &plan.registrar else { return };
        self.comment("CHECK: phones must use these domains. Their HA1 values depend on the realm.");
        self.table("[registrar]", registrar);
        self.trunk(PHONES, &Roles::from([USERS.to_owned()]), Keys::new());
        if let Some((name, keys)) = &plan.old_server {
            // Without roles it has no class: the old server has applied the dialplan already.
            self.trunk(name, &Roles::new(), keys.clone());
        }
        for user in &plan.users {
            self.table("[[user]]", user);
        }
    }

    fn trunks(&mut self, plan: &Plan, settled: &Settled) {
        for (trunk, inbound) in plan.trunks.iter().zip(&settled.trunks) {
            let mut keys = Keys::new().with("peers", trunk.peer.to_string()).and(inbound.keys());
            if trunk.probe {
                keys = keys.with("probe", true);
            }
            self.trunk(&trunk.name, &inbound.roles, keys.and(trunk.keys.clone()));
        }
        for caller in &settled.callers {
            let mut keys = caller.keys.clone();
            // The server of several accounts calls, though it is in no list.
            if caller.roles.is_empty() && self.has_class_without_set {
                keys = keys.with("class", class(NO_SET));
            }
            self.trunk(&caller.name, &caller.roles, keys);
        }
        for group in &plan.groups {
            self.table("[[group]]", &group_keys(group));
        }
    }

    /// Adds a trunk. The first `--route` that names one of its roles gives it its class.
    fn trunk(&mut self, name: &str, roles: &Roles, keys: Keys) {
        let mut head = Keys::new().with("name", name).with("interface", interface::NAME);
        if let Some(grant) = callers::grant(self.options, roles) {
            head = head.with("class", class(&grant.set));
        } else if !roles.is_empty() && self.has_class_without_set {
            head = head.with("class", class(NO_SET));
        }
        if !roles.is_empty() {
            self.comment(&format!("As a caller: {}", names(roles)));
        }
        self.table("[[trunk]]", &head.and(keys));
    }

    fn routes(&mut self, plan: &Plan) {
        let is_early = |set: &&RouteSet| self.options.before_users.contains(&set.name);
        let (early, late): (Vec<_>, Vec<_>) = plan.sets.iter().partition(is_early);
        early.into_iter().for_each(|set| self.set(set));
        if self.has_class_without_set {
            let keys = Keys::new().with("name", class(NO_SET)).and(plan.class_without_set.clone());
            self.table("[[class]]", &keys);
        }
        if !plan.local_routes.is_empty() {
            self.comment("Every trunk and every user may call the users and their aliases.");
        }
        for route in &plan.local_routes {
            self.table("[[route]]", route);
        }
        late.into_iter().for_each(|set| self.set(set));
    }

    fn set(&mut self, set: &RouteSet) {
        let class = class(&set.name);
        self.comment(&format!("CHECK: only trunks with class = \"{class}\" use {}.", set.name));
        self.table("[[class]]", &Keys::new().with("name", &class).and(set.class.clone()));
        for route in &set.routes {
            self.table("[[route]]", &route.clone().with("source", &class));
        }
    }
}

fn class(set: &str) -> String {
    format!("{CLASS_PREFIX}{set}")
}

fn group_keys(group: &Group) -> Keys {
    let trunks = group.members.iter().map(|member| &member.trunk);
    let keys = Keys::new().with("name", &group.name).with_list("trunks", trunks);
    let keys = group.max_trunks.into_iter().fold(keys, |keys, most| keys.with("max-trunks", most));
    let weights = group.members.iter().map(|member| i64::from(member.weight));
    match group.order {
        Order::Listed => keys,
        Order::Weighted => keys.with_list("weights", weights),
        Order::RoundRobin => keys.with("order", "round-robin"),
        Order::Caller => keys.with("order", "caller"),
        Order::Hashed(key) => keys.with("order", key.as_str()).with_list("weights", weights),
        Order::LeastCalls => keys.with("order", "least-calls").with_list("weights", weights),
    }
}
